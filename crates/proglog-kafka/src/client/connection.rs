//! A connection to one node. Requests go out as they come, and answers come in the same order.

use std::collections::HashMap;
use std::io;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use proglog_wire::scram::{First, Hash, nonce};
use proglog_wire::socket::BoxStream;
use proglog_wire::threads::lock;
use proglog_wire::tls::{ALERT, ClientTls, explain};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::{CLIENT_ID, ClientError, Credentials, Security, accept};
use crate::protocol::access::{SaslAuthenticateRequest, SaslHandshakeRequest};
use crate::protocol::cluster::ApiVersionsRequest;
use crate::protocol::groups::{OffsetCommitRequest, OffsetFetchRequest};
use crate::protocol::records::ProduceRequest;
use crate::protocol::{ErrorCode, REQUEST_BYTES_MAX, Request, decode_response, encode_request};

/// In later versions, these requests name topics only by their ids.
const LAST_BY_NAME: [(i16, i16); 3] =
    [(ProduceRequest::API.key, 12), (OffsetCommitRequest::API.key, 9), (OffsetFetchRequest::API.key, 9)];
/// A server that does not take a connection within this time is not there.
const CONNECT_TIME: Duration = Duration::from_secs(5);
/// A server that does not answer within this time is gone. Fetches and joins wait for less.
const ANSWER_TIME: Duration = Duration::from_secs(120);
/// After this time without an answer, the client looks whether the server is still there.
const SILENT_AFTER: Duration = Duration::from_secs(2);
/// What a server said before it closed a connection is read within this time.
const LAST_WORD_TIME: Duration = Duration::from_millis(500);

type Answer = oneshot::Sender<Bytes>;

/// A connection to one node.
pub(super) struct Connection {
    address: String,
    tls: Option<ClientTls>,
    writer: Mutex<(WriteHalf<BoxStream>, mpsc::UnboundedSender<Answer>)>,
    next_id: AtomicI32,
    is_broken: Arc<AtomicBool>,
    /// The server reads no request before this time (KIP-219), so its silence until then is no failure.
    throttled_until: std::sync::Mutex<Instant>,
    /// The time and result of the last probe, which all waiting requests share.
    last_probe: Mutex<Option<(Instant, bool)>>,
    /// The versions of requests that the server understands.
    versions: HashMap<i16, (i16, i16)>,
    /// It returns the error of TLS that has ended the connection, if one has.
    reader: JoinHandle<Option<String>>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

impl Connection {
    /// Connects to an address, asks which versions are spoken there, and logs in.
    pub(super) fn open<'a>(
        address: &'a str,
        security: &'a Security,
    ) -> BoxFuture<'a, Result<Connection, ClientError>> {
        Box::pin(async move {
            if let Some(unmarked) = security.without_byte_order_mark() {
                match Connection::open_once(address, &unmarked).await {
                    Err(ClientError::Refused { code, .. })
                        if code == ErrorCode::SASL_AUTHENTICATION_FAILED.0 => {}
                    opened => return opened,
                }
            }
            Connection::open_once(address, security).await
        })
    }

    async fn open_once(address: &str, security: &Security) -> Result<Connection, ClientError> {
        let insecure = |reason| ClientError::Insecure { address: address.to_string(), reason };
        let failed = |source: io::Error| match explain(&source) {
            Some(reason) => insecure(reason),
            None => ClientError::Connect { address: address.to_string(), source: Arc::new(source) },
        };
        let stream = timeout(CONNECT_TIME, security.connect(address)).await;
        let stream = stream.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(failed)?;
        let mut connection = Connection::over(stream, address, security.tls.clone());
        let request = ApiVersionsRequest {
            client_software_name: CLIENT_ID.to_string(),
            client_software_version: env!("CARGO_PKG_VERSION").to_string(),
            ..Default::default()
        };
        // Every server understands the first version.
        let response = match connection.call_soon(&request, 0).await {
            Ok(response) => response,
            // A server refuses a certificate only when the client thinks that the handshake is over.
            Err(broken) => match timeout(LAST_WORD_TIME, &mut connection.reader).await {
                Ok(Ok(Some(reason))) => return Err(insecure(reason)),
                _ => return Err(broken),
            },
        };
        connection.versions = response
            .api_keys
            .into_iter()
            .map(|api| (api.api_key, (api.min_version, api.max_version)))
            .collect();
        if let Some(credentials) = &security.credentials {
            connection.log_in(credentials).await?;
        }
        Ok(connection)
    }

    fn over(stream: BoxStream, address: &str, tls: Option<ClientTls>) -> Connection {
        let (read_half, write_half) = tokio::io::split(stream);
        let (sender, answers) = mpsc::unbounded_channel();
        let is_broken = Arc::new(AtomicBool::new(false));
        let reader = tokio::spawn(read_answers(read_half, answers, Arc::clone(&is_broken)));
        Connection {
            address: address.to_string(),
            tls,
            writer: Mutex::new((write_half, sender)),
            next_id: AtomicI32::new(0),
            is_broken,
            throttled_until: Instant::now().into(),
            last_probe: Mutex::default(),
            versions: HashMap::new(),
            reader,
        }
    }

    /// Extends the timeouts of this connection by a response's `throttle_time_ms`.
    pub(super) fn note_throttle(&self, throttle_time_ms: i32) {
        if let Ok(ms @ 1..) = u64::try_from(throttle_time_ms) {
            let mut until = lock(&self.throttled_until);
            *until = (*until).max(Instant::now() + Duration::from_millis(ms));
        }
    }

    /// Returns when the server is taken to be gone: if a probe fails, or after [`ANSWER_TIME`] without a throttle.
    async fn server_lost(&self) {
        let begun = Instant::now();
        loop {
            sleep(SILENT_AFTER).await;
            let unthrottled_since = begun.max(*lock(&self.throttled_until));
            if unthrottled_since.elapsed() > ANSWER_TIME || !self.is_there().await {
                return;
            }
        }
    }

    /// Sends a request that every server answers at once.
    async fn call_soon<R: Request>(&self, request: &R, version: i16) -> Result<R::Response, ClientError> {
        let mut asked = self.ask_in(request, version).await?;
        let answer = timeout(CONNECT_TIME, &mut asked.answer).await;
        let answer =
            answer.map_err(|_| self.broken("who listens there does not speak Kafka's protocol, or hangs"))?;
        self.read(&asked, answer.ok())
    }

    async fn log_in(&self, credentials: &Credentials) -> Result<(), ClientError> {
        let mechanism =
            if matches!(credentials, Credentials::Token(_)) { "OAUTHBEARER" } else { "SCRAM-SHA-256" };
        let chosen = self.call_soon(&SaslHandshakeRequest { mechanism: mechanism.to_string() }, 1).await?;
        accept(mechanism, chosen, |chosen| (chosen.error_code, None))?;
        let (first, password) = match credentials {
            Credentials::Token(token) => {
                let challenge = self.say(format!("n,,\u{1}auth=Bearer {token}\u{1}\u{1}")).await?;
                if challenge.is_empty() {
                    return Ok(());
                }
                // A challenge is a refusal. The server gives its error once that is acknowledged (RFC 7628).
                self.say("\u{1}".to_string()).await?;
                return Err(self.broken("the server has refused the token"));
            }
            Credentials::Password { user, password } => (First::new(user, nonce()), password),
        };
        let challenge = self.say(first.message()).await?;
        if let Some((proof, expected)) = first.prove(Hash::Sha256, password, &challenge)
            && self.say(proof).await? == expected
        {
            return Ok(());
        }
        let reason = "the server does not prove that it knows the password".to_string();
        Err(ClientError::Insecure { address: self.address.clone(), reason })
    }

    /// Sends a message of SASL, and returns the answer.
    async fn say(&self, message: String) -> Result<String, ClientError> {
        let said = self.call_soon(&SaslAuthenticateRequest { auth_bytes: message.into() }, 0).await?;
        let said = accept("could not log in", said, |said| (said.error_code, said.error_message.clone()))?;
        Ok(String::from_utf8_lossy(&said.auth_bytes).into_owned())
    }

    /// Whether it can still be used.
    pub(super) fn is_whole(&self) -> bool {
        !self.is_broken.load(Ordering::Relaxed)
    }

    fn broken(&self, reason: impl ToString) -> ClientError {
        self.is_broken.store(true, Ordering::Relaxed);
        ClientError::Broken { address: self.address.clone(), reason: reason.to_string() }
    }

    /// The newest version of a request that both sides speak.
    fn version_of<R: Request>(&self) -> Result<i16, ClientError> {
        let ours = R::API.versions;
        let common = self.versions.get(&R::API.key).and_then(|(oldest, newest)| {
            let by_name = LAST_BY_NAME.iter().find(|(key, _)| *key == R::API.key);
            let version = (*newest).min(by_name.map_or(*ours.end(), |(_, last)| *last));
            (version >= *oldest && version >= *ours.start()).then_some(version)
        });
        common.ok_or_else(|| ClientError::Version { address: self.address.clone(), request: R::API.name })
    }

    /// Sends a request, and returns the answer.
    pub(super) async fn call<R: Request>(&self, request: &R) -> Result<R::Response, ClientError> {
        let mut asked = self.ask(request).await?;
        self.answer(&mut asked).await
    }

    /// Sends a request. [`Connection::answer`] waits for what comes back.
    pub(super) async fn ask<R: Request>(&self, request: &R) -> Result<Asked<R>, ClientError> {
        self.ask_in(request, self.version_of::<R>()?).await
    }

    async fn ask_in<R: Request>(&self, request: &R, version: i16) -> Result<Asked<R>, ClientError> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let mut frame = encode_request(request, version, id, CLIENT_ID);
        let (sender, answer) = oneshot::channel();
        let mut writer = self.writer.lock().await;
        writer.1.send(sender).map_err(|_| self.broken("the server has closed it"))?;
        // If the caller gives up before the end, the next request would be taken for the rest of this one.
        let unfinished = BreaksOnDrop(&self.is_broken);
        let sending = async {
            writer.0.write_all_buf(&mut frame).await?;
            writer.0.flush().await
        };
        let sent = tokio::select! {
            biased;
            sent = sending => sent,
            () = self.server_lost() => Err(io::ErrorKind::TimedOut.into()),
        };
        std::mem::forget(unfinished);
        sent.map_err(|error| self.broken(error))?;
        Ok(Asked { answer, id, version, _request: PhantomData })
    }

    /// Waits for the answer to a request that was sent here. Who gives up can wait again later.
    pub(super) async fn answer<R: Request>(&self, asked: &mut Asked<R>) -> Result<R::Response, ClientError> {
        tokio::select! {
            biased;
            answer = &mut asked.answer => self.read(asked, answer.ok()),
            () = self.server_lost() => Err(self.broken("the server does not answer")),
        }
    }

    /// Whether the server answers on another connection.
    fn is_there(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let mut last = self.last_probe.lock().await;
            if let Some((_, is_there)) = last.filter(|(at, _)| at.elapsed() < SILENT_AFTER) {
                return is_there;
            }
            let nameless = Security { tls: self.tls.clone(), credentials: None };
            let opened = timeout(SILENT_AFTER, Connection::open(&self.address, &nameless)).await;
            let is_there = opened.is_ok_and(|opened| opened.is_ok());
            *last = Some((Instant::now(), is_there));
            is_there
        })
    }

    /// Takes an answer apart. There is none if the connection has ended.
    fn read<R: Request>(&self, asked: &Asked<R>, answer: Option<Bytes>) -> Result<R::Response, ClientError> {
        let (id, version) = (asked.id, asked.version);
        let frame = answer.ok_or_else(|| self.broken("the server has closed it"))?;
        let (answered, response) = decode_response::<R>(frame, version)
            .map_err(|fault| self.broken(format!("{}: {fault}", R::API.name)))?;
        match answered == id {
            true => Ok(response),
            false => Err(self.broken(format!("expected an answer to request {id}, found one to {answered}"))),
        }
    }
}

/// Marks a connection as broken when it is dropped.
struct BreaksOnDrop<'a>(&'a AtomicBool);

impl Drop for BreaksOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A request that was sent.
pub(super) struct Asked<R> {
    answer: oneshot::Receiver<Bytes>,
    id: i32,
    version: i16,
    _request: PhantomData<fn() -> R>,
}

/// Hands the answers over until the connection ends.
async fn read_answers(
    mut reader: ReadHalf<BoxStream>,
    mut answers: mpsc::UnboundedReceiver<Answer>,
    is_broken: Arc<AtomicBool>,
) -> Option<String> {
    let _at_the_end = BreaksOnDrop(&is_broken);
    loop {
        let length = match reader.read_u32().await {
            Ok(length) if ALERT.starts_with(&length.to_be_bytes()) => {
                return Some("it speaks only TLS, so the client needs its CA file".to_string());
            }
            Ok(length) => Some(length as usize).filter(|length| *length <= REQUEST_BYTES_MAX)?,
            Err(error) => return explain(&error),
        };
        let mut frame = BytesMut::with_capacity(length);
        while frame.len() < length {
            let mut rest = (&mut reader).take((length - frame.len()) as u64);
            rest.read_buf(&mut frame).await.ok().filter(|count| *count > 0)?;
        }
        // Whoever asked may have given up.
        let _gone = answers.try_recv().ok()?.send(frame.freeze());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a request to a server that reads nothing for five minutes.
    async fn call_muted_server(
        buffer_bytes: usize,
        throttle_time_ms: i32,
        is_up: bool,
    ) -> Result<(), ClientError> {
        let (near, mut far) = tokio::io::duplex(buffer_bytes);
        tokio::spawn(async move {
            sleep(Duration::from_secs(300)).await;
            let mut request = vec![0; far.read_u32().await? as usize];
            far.read_exact(&mut request).await?;
            // The length, then zeros for the correlation id, the error code and the count of APIs.
            far.write_all(&[&10u32.to_be_bytes()[..], &[0; 10]].concat()).await
        });
        let connection = Connection::over(Box::new(near), "", None);
        *connection.last_probe.lock().await = Some((Instant::now() + Duration::from_secs(3600), is_up));
        connection.note_throttle(throttle_time_ms);
        // A response that is handled late does not shorten it.
        connection.note_throttle(1);
        let mut asked = connection.ask_in(&ApiVersionsRequest::default(), 0).await?;
        connection.answer(&mut asked).await.map(drop)
    }

    #[tokio::test(start_paused = true)]
    async fn a_throttle_extends_the_timeouts_while_the_server_is_up() {
        // The first makes the write wait, and the second the read.
        for buffer_bytes in [1, 1024] {
            call_muted_server(buffer_bytes, 300_000, true).await.unwrap();
            for (ms, is_up) in [(-1, true), (0, true), (100_000, true), (300_000, false)] {
                let failed = call_muted_server(buffer_bytes, ms, is_up).await;
                assert!(
                    matches!(failed, Err(ClientError::Broken { .. })),
                    "{buffer_bytes}, {ms}: {failed:?}"
                );
            }
        }
    }
}
