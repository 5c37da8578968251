//! Calls of a server's HTTP interface.

use std::collections::VecDeque;
use std::net::ToSocketAddrs;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::SendRequest;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use proglog_kafka::client::{Credentials, Security};
use proglog_wire::socket::BoxStream;
use proglog_wire::tls::explain;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::exit::{No, WrongUsage};
use super::server_arg::ServerArg;

/// A server that does not answer within this time is gone.
const ANSWER_TIME: Duration = Duration::from_secs(60);
/// Who does not take a connection within this time is not there.
const CONNECT_TIME: Duration = Duration::from_secs(5);
/// One of several servers that is silent for this long is asked last.
const PROBE_TIME: Duration = Duration::from_secs(2);
/// The largest answer.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// What a server has answered.
pub(super) struct Answer(pub(super) Bytes);

impl Answer {
    /// An answer that is put together here.
    pub(super) fn of(told: &impl Serialize) -> anyhow::Result<Answer> {
        Ok(Answer(serde_json::to_vec(told)?.into()))
    }

    /// The answer as what it says.
    pub(super) fn read<T: DeserializeOwned>(&self) -> anyhow::Result<T> {
        serde_json::from_slice(&self.0).context("the server has answered something else than expected")
    }
}

/// An idle connection, with the address of its server.
type Idle = Option<(String, SendRequest<Full<Bytes>>)>;

/// Sends many requests over one connection. A request is sent again if that has failed, so it must be safe to repeat.
pub(super) struct Session<'a> {
    server: &'a ServerArg,
    idle: Idle,
}

impl<'a> Session<'a> {
    pub(super) fn new(server: &'a ServerArg) -> Session<'a> {
        Session { server, idle: None }
    }

    pub(super) async fn call(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&(impl Serialize + Sync)>,
    ) -> anyhow::Result<Answer> {
        match method {
            Method::GET => {}
            Method::DELETE | Method::PATCH => self.server.confirm_change()?,
            _ => self.server.announce_change()?,
        }
        let body = body.map(serde_json::to_vec).transpose()?.unwrap_or_default();
        exchange(self.server, method, path, body.into(), &mut self.idle).await
    }
}

/// Calls a method on a path, with a body if there is one.
pub(super) async fn call(
    server: &ServerArg,
    method: Method,
    path: &str,
    body: Option<&(impl Serialize + Sync)>,
) -> anyhow::Result<Answer> {
    Session::new(server).call(method, path, body).await
}

/// Posts a request that changes nothing, such as a dry run, or whose change the user has confirmed already.
pub(super) async fn post_unannounced(
    server: &ServerArg,
    path: &str,
    body: &(impl Serialize + Sync),
) -> anyhow::Result<Answer> {
    exchange(server, Method::POST, path, serde_json::to_vec(body)?.into(), &mut None).await
}

async fn exchange(
    server: &ServerArg,
    method: Method,
    path: &str,
    body: Bytes,
    idle: &mut Idle,
) -> anyhow::Result<Answer> {
    let security = server.security()?;
    let unmarked = security.without_byte_order_mark();
    let first = unmarked.as_ref().unwrap_or(security);
    let mut answer =
        timeout(ANSWER_TIME, send(server, first, method.clone(), path, body.clone(), idle)).await;
    if unmarked.is_some() && matches!(&answer, Ok(Err(error)) if error.is::<Unauthenticated>()) {
        answer = timeout(ANSWER_TIME, send(server, security, method, path, body, idle)).await;
    }
    answer.map_err(|_| anyhow!("{} does not answer", server.server))?
}

/// Gets a path.
pub(super) async fn get<T: DeserializeOwned>(server: &ServerArg, path: &str) -> anyhow::Result<T> {
    call(server, Method::GET, path, None::<&()>).await?.read()
}

/// Makes sure that nobody on the way can read a password.
pub(super) fn check_private(servers: &ServerArg) -> anyhow::Result<()> {
    let mut addresses = servers.server.split(',').flat_map(str::to_socket_addrs).flatten();
    if servers.security()?.tls.is_none() && addresses.any(|address| !address.ip().is_loopback()) {
        bail!(WrongUsage(
            "a password goes to another machine only by TLS: add --tls-ca-file, or use a token".to_string()
        ));
    }
    Ok(())
}

/// Asks a server, or the first of several that can be reached and serves.
async fn send(
    servers: &ServerArg,
    security: &Security,
    method: Method,
    path: &str,
    body: Bytes,
    idle: &mut Idle,
) -> anyhow::Result<Answer> {
    let request = Request::builder().method(method).uri(path).header("Content-Type", "application/json");
    let request = match &security.credentials {
        Some(Credentials::Token(token)) => request.header("Authorization", format!("Bearer {token}")),
        Some(Credentials::Password { user, password }) => {
            check_private(servers)?;
            request.header(
                "Authorization",
                format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}"))),
            )
        }
        None => request,
    };
    let request = request.body(Full::new(body)).context("a token is one line of text")?;
    if let Some((server, mut sender)) = idle.take()
        && sender.ready().await.is_ok()
        && let Ok(response) = sender.send_request(with_host(request.clone(), &server)?).await
        && response.status() != StatusCode::SERVICE_UNAVAILABLE
    {
        let answer = read_answer(&server, response).await;
        *idle = Some((server, sender));
        return answer;
    }
    let mut failed = None;
    let has_choice = servers.server.contains(',');
    let mut queue = VecDeque::from_iter(servers.server.split(',').map(|server| (server, has_choice)));
    while let Some((server, is_probed)) = queue.pop_front() {
        if is_probed && is_silent(server, security).await {
            queue.push_back((server, false));
            continue;
        }
        let connected = timeout(CONNECT_TIME, security.connect(server)).await;
        match connected.unwrap_or_else(|late| Err(late.into())) {
            Ok(stream) => match send_to(server, stream, request.clone(), idle).await {
                Err(error) if error.is::<Unavailable>() => failed = Some(error),
                answered => return answered,
            },
            Err(error) => {
                let unreached = anyhow!("could not connect to {server}: {error}; is the server running?");
                failed = Some(insecure(server, &error.into()).unwrap_or(unreached));
            }
        }
    }
    Err(failed.unwrap_or_else(|| anyhow!("no server is named")))
}

/// Whether a server neither answers nor refuses. A frozen one still takes connections, and a change that it has received cannot
/// be sent to another.
async fn is_silent(server: &str, security: &Security) -> bool {
    let probe = async {
        let request = Request::get("/healthz").body(Full::default())?;
        send_to(server, security.connect(server).await?, request, &mut None).await
    };
    timeout(PROBE_TIME, probe).await.is_err()
}

/// A server that does not serve now.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Unavailable(String);

/// Credentials that are missing or wrong.
#[derive(Debug, thiserror::Error)]
#[error("{0}: see --tls-cert-file, --token-file and --user")]
struct Unauthenticated(String);

/// A request that a server does not allow.
#[derive(Debug, thiserror::Error)]
#[error("{1}")]
pub(super) struct Refusal(pub(super) StatusCode, pub(super) String);

/// An error of the server, or of its schema registry. A node that is starting sends both.
#[derive(serde::Deserialize)]
struct Said {
    error: Option<String>,
    message: Option<String>,
}

fn reason_in(body: &[u8]) -> Option<String> {
    serde_json::from_slice(body).ok().and_then(|Said { error, message }| error.or(message))
}

/// The same error in other words, if it is one of TLS.
fn insecure(server: &str, error: &anyhow::Error) -> Option<anyhow::Error> {
    let reason = error.chain().find_map(|cause| explain(cause.downcast_ref()?))?;
    Some(anyhow!("no secure connection to {server}: {reason}"))
}

fn with_host(mut request: Request<Full<Bytes>>, server: &str) -> anyhow::Result<Request<Full<Bytes>>> {
    request.headers_mut().insert("Host", server.parse()?);
    Ok(request)
}

/// The connection ends when `idle` is dropped.
async fn send_to(
    server: &str,
    stream: BoxStream,
    request: Request<Full<Bytes>>,
    idle: &mut Idle,
) -> anyhow::Result<Answer> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let connection = tokio::spawn(connection);
    let response = match sender.send_request(with_host(request, server)?).await {
        Ok(response) => response,
        Err(error) => {
            // If the connection has failed before the request was sent, it knows more.
            drop(sender);
            let error =
                anyhow::Error::from(connection.await?.err().filter(|_| error.is_canceled()).unwrap_or(error));
            return Err(insecure(server, &error).unwrap_or(error.context(format!("{server} speaks no HTTP"))));
        }
    };
    *idle = Some((server.to_string(), sender));
    read_answer(server, response).await
}

async fn read_answer(server: &str, response: Response<Incoming>) -> anyhow::Result<Answer> {
    let status = response.status();
    let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await;
    let body = body.map_err(|error| anyhow!("the answer of {server} was cut short: {error}"))?.to_bytes();
    if status.is_success() {
        return Ok(Answer(body));
    }
    let said = reason_in(&body).unwrap_or_else(|| format!("{server} has answered {status}"));
    match status {
        StatusCode::NOT_FOUND => Err(No(said).into()),
        StatusCode::SERVICE_UNAVAILABLE => Err(Unavailable(said).into()),
        StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY => Err(WrongUsage(said).into()),
        StatusCode::UNAUTHORIZED => Err(Unauthenticated(said).into()),
        _ if status.is_client_error() => Err(Refusal(status, said).into()),
        _ => bail!(said),
    }
}

/// A name as part of a path.
pub(super) fn in_path(name: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'-');
    utf8_percent_encode(name, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_of_an_error_is_in_either_field_or_both() {
        for body in [r#"{"error":"no"}"#, r#"{"message":"no"}"#, r#"{"error":"no","message":"no"}"#] {
            assert_eq!(reason_in(body.as_bytes()).as_deref(), Some("no"), "{body}");
        }
    }
}
