//! One connection: requests take effect and are answered in their order, and several may be on their way.
//!
//! Batches go into their logs when they are read. Any other request acts when all before it are answered, and later batches wait for that.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::poll_immediate;
use futures_util::{FutureExt, StreamExt, stream};
use proglog_kafka::protocol::records::ProduceRequest;
use proglog_kafka::protocol::{PLAIN_REQUEST_BYTES_MAX, REQUEST_BYTES_MAX, Request};
use proglog_replication::metrics::{Door, Metrics};
use proglog_wire::socket::BoxStream;
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::login::Login;
use super::requests::begin;
use super::{Answer, Context, Response};
use crate::doors::budget::{Budget, Taken};
use crate::doors::context::stopping;
use crate::doors::lobby::Seat;
use crate::doors::receive::{FREE_BYTES, NotReceived, receive};
use crate::doors::share_session::ShareSessions;

/// Requests of one connection that wait for their answers.
const ON_THEIR_WAY_MAX: usize = 64;
/// A connection without requests is closed after this time, as in Kafka.
const IDLE_MAX: Duration = Duration::from_secs(600);
/// The longest request of a stranger that is not logging in. Its answer can be many times as long.
const STRANGER_BYTES_MAX: usize = 2 << 10;
/// The longest request that may carry a JWT.
const JWT_REQUEST_BYTES_MAX: usize = 64 << 10;
/// A client counts as stalled when it has taken nothing of its answer for this long.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// What was begun is answered within this time after the client has closed its side.
const LAST_ANSWERS_TIME: Duration = Duration::from_secs(10);
/// What is read at once: a length and the bytes that need no budget. Larger requests are read into their own memory.
const INBOX_BYTES: usize = 4 + FREE_BYTES;
/// A response of less than this is sent together with the next one, if that is ready and has no budget, as for a produce.
const JOINED_BYTES_MAX: usize = 16 << 10;

/// Why a connection was ended from this side.
#[derive(Debug, thiserror::Error)]
pub(in crate::doors) enum Ended {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Refused(#[from] super::Refused),
    #[error("the client sends a request of {0} bytes, which is over the limit")]
    TooLarge(usize),
    #[error(transparent)]
    NotReceived(#[from] NotReceived),
    #[error("the client reads too slowly")]
    Slow,
}

impl Ended {
    fn count(&self, metrics: &Metrics) {
        let reason = match self {
            Ended::Io(_) | Ended::NotReceived(NotReceived::Io(_)) => return,
            Ended::Refused(super::Refused::Meta(_)) => return,
            Ended::Slow | Ended::NotReceived(NotReceived::Slow) => &metrics.refused.slow,
            Ended::Refused(super::Refused::Busy) | Ended::NotReceived(NotReceived::Busy) => {
                &metrics.refused.busy
            }
            Ended::Refused(_) | Ended::TooLarge(_) => &metrics.refused.invalid,
        };
        reason.inc();
    }
}

/// Serves a connection until the client ends it, or the server stops. What was begun is answered then.
pub(in crate::doors) async fn serve(
    mut context: Context,
    seat: &Seat,
    stream: BoxStream,
) -> Result<(), Ended> {
    let (reader, writer) = tokio::io::split(stream);
    let (begun, answers) = mpsc::channel(ON_THEIR_WAY_MAX);
    context.budget = context.budget.for_connection();
    let budget = context.budget.clone();
    let share_sessions = Arc::clone(&context.share_sessions);
    let requests = Requests {
        reader,
        inbox: BytesMut::new(),
        acting: None,
        share_sessions: Arc::clone(&share_sessions),
    };
    let metrics = Arc::clone(context.node.metrics());
    let writing = write_answers(writer, answers, &budget, &metrics);
    tokio::pin!(writing);
    let read = tokio::select! {
        written = &mut writing => return written.inspect_err(|ended| ended.count(&metrics)),
        read = read_requests(context, seat, requests, begun) => read,
    };
    share_sessions.close();
    // Also if a later request was none: who does not hear of a batch sends it again.
    let written = timeout(LAST_ANSWERS_TIME, writing).await.unwrap_or(Err(Ended::Slow));
    read.and(written).inspect_err(|ended| ended.count(&metrics))
}

/// Reads requests, and begins each before the next one is read.
async fn read_requests(
    mut context: Context,
    seat: &Seat,
    mut requests: Requests,
    begun: mpsc::Sender<Response>,
) -> Result<(), Ended> {
    let mut stop = context.stop.clone();
    let mut login = Login::default();
    let mut is_known = false;
    while !login.has_failed {
        is_known = is_known || context.node.authorizer().verify(&context.caller).is_ok();
        // A stranger gets no memory of the budget, and no queue of requests.
        let bytes_max = match is_known {
            true => REQUEST_BYTES_MAX,
            false if begun.reserve_many(ON_THEIR_WAY_MAX).await.is_err() => break,
            false if login.expects_jwt(&context) => JWT_REQUEST_BYTES_MAX,
            false if login.has_begun() => FREE_BYTES,
            false => STRANGER_BYTES_MAX,
        };
        // The lobby bounds how many large tokens arrive at once.
        let unshared = (bytes_max == JWT_REQUEST_BYTES_MAX).then(|| Budget::new(REQUEST_BYTES_MAX));
        // One that was sent in part when the server stops was not begun.
        let next = tokio::select! {
            next = requests.next(unshared.as_ref().unwrap_or(&context.budget), bytes_max, context.pace.mute.wait(&context)) => next?,
            () = stopping(&mut stop) => None,
        };
        let Some((request, taken)) = next else { return Ok(()) };
        let mut taken = Some(taken);
        let acting = (!request.starts_with(&ProduceRequest::API.key.to_be_bytes())).then(|| {
            let (acting, acted) = oneshot::channel();
            requests.acting = Some(acted);
            acting
        });
        let checking = seat.guessing.try_lock();
        let answered = login.take(&mut context, &request).await?;
        if seat.is_stranger() && context.node.authorizer().verify(&context.caller).is_ok() {
            seat.admit();
        }
        drop(checking);
        let response: Response = match answered {
            Some(frame) => Box::pin(async { Ok(Some(frame.into())) }),
            // Its state is large, and an idle connection should not have room for it.
            None => Box::pin(begin(&context, request, &mut taken)).await?,
        };
        // In one box: the queue has room for 32, also while the connection is idle.
        let response = match (taken, acting) {
            (None, None) => response,
            held => Box::pin(response.inspect(|_| drop(held))),
        };
        if begun.send(response).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Writes answers in the order of their requests.
async fn write_answers(
    mut writer: WriteHalf<BoxStream>,
    answers: mpsc::Receiver<Response>,
    budget: &Budget,
    metrics: &Metrics,
) -> Result<(), Ended> {
    let mut answers = pin!(stream::unfold(answers, async |mut answers| {
        next_answer(&mut answers).await.transpose().map(|answer| (answer, answers))
    }));
    let mut next = answers.next().await;
    while let Some(mut answer) = next.transpose()? {
        // One sync ends several requests. Each write costs a packet, and wakes the client.
        let mut ready = None;
        while answer.frame.remaining() < JOINED_BYTES_MAX && ready.is_none() {
            match poll_immediate(answers.next()).await {
                Some(Some(Ok(later))) if later.memory.is_none() => answer.frame.append(later.frame),
                None => break,
                other => ready = other,
            }
        }
        metrics.door(Door::Kafka).sent_bytes.inc_by(answer.frame.remaining() as u64);
        // Only one answer is made ahead: it holds memory as long as this one waits.
        let making = async {
            match ready {
                Some(ready) => Ok(ready),
                None => Ok(answers.next().await),
            }
        };
        ((), next) = tokio::try_join!(write(&mut writer, answer, budget), making)?;
    }
    Ok(())
}

/// The answer to the next request that wants one. `None` if there are no more.
async fn next_answer(answers: &mut mpsc::Receiver<Response>) -> Result<Option<Answer>, Ended> {
    while let Some(response) = answers.recv().await {
        if let Some(answer) = response.await? {
            return Ok(Some(answer));
        }
    }
    Ok(None)
}

async fn write(writer: &mut WriteHalf<BoxStream>, mut answer: Answer, budget: &Budget) -> Result<(), Ended> {
    let (frame, mut paused) = (&mut answer.frame, Duration::ZERO);
    loop {
        let writing = async {
            match frame.has_remaining() {
                true => writer.write_buf(frame).await.map(Some),
                false => writer.flush().await.map(|()| None),
            }
        };
        let written = tokio::select! {
            biased;
            // The next answer and the requests after it hold memory, too.
            () = budget.connection_evicted(), if !paused.is_zero() => return Err(Ended::Slow),
            written = timeout(PAUSE_MAX, writing) => written,
        };
        match written.ok().transpose()? {
            Some(None) => return Ok(()),
            Some(Some(0)) => return Err(io::Error::from(io::ErrorKind::WriteZero).into()),
            Some(Some(_)) => paused = Duration::ZERO,
            None if paused >= IDLE_MAX => return Err(Ended::Slow),
            None => paused += PAUSE_MAX,
        }
    }
}

/// `None` if the client is silent for too long. A worker may be so while it has locks, which would end with its connection.
async fn unless_idle<T>(next: impl Future<Output = T>, has_locks: impl Fn() -> bool) -> Option<T> {
    let mut next = pin!(next);
    loop {
        match timeout(IDLE_MAX, &mut next).await {
            Err(_) if has_locks() => {}
            next => return next.ok(),
        }
    }
}

/// The requests of a connection, each after its length.
struct Requests {
    reader: ReadHalf<BoxStream>,
    /// What was read and is not part of an earlier request. Without any, it has no memory.
    inbox: BytesMut,
    /// It closes when the last request that brings no records has had its effect.
    acting: Option<oneshot::Receiver<()>>,
    share_sessions: Arc<ShareSessions>,
}

impl Requests {
    /// The next request. `None` if the client has closed its side, or is silent for so long that it is gone.
    ///
    /// Its body takes no memory before `unmuted` ends.
    async fn next(
        &mut self,
        budget: &Budget,
        bytes_max: usize,
        unmuted: impl Future<Output = ()>,
    ) -> Result<Option<(Bytes, Taken)>, Ended> {
        let share_sessions = Arc::clone(&self.share_sessions);
        match unless_idle(self.next_length(), || share_sessions.have_locks()).await.unwrap_or(Ok(None)) {
            Ok(Some(length)) if length > bytes_max => Err(Ended::TooLarge(length)),
            Ok(Some(length)) => {
                unmuted.await;
                self.body(length, budget).await.map(Some)
            }
            Ok(None) | Err(Ended::Io(_)) => Ok(None),
            Err(ended) => Err(ended),
        }
    }

    /// The length of the next request. `None` at the end of the connection.
    async fn next_length(&mut self) -> Result<Option<usize>, Ended> {
        // Enough for the length and the kind of request.
        while self.inbox.len() < 6 {
            if self.inbox.is_empty() {
                // While it is silent, a connection takes no buffer.
                self.inbox = BytesMut::new();
            }
            let reading = poll_fn(|context| {
                let mut bytes = [MaybeUninit::uninit(); INBOX_BYTES];
                let mut read = ReadBuf::uninit(&mut bytes);
                let polled = Pin::new(&mut self.reader).poll_read(context, &mut read);
                self.inbox.extend_from_slice(read.filled());
                polled.map_ok(|()| read.filled().len())
            });
            if reading.await? == 0 {
                return match self.inbox.is_empty() {
                    true => Ok(None),
                    false => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                };
            }
        }
        let length = self.inbox.get_u32() as usize;
        let kind = i16::from_be_bytes([self.inbox[0], self.inbox[1]]);
        let has_records = kind == ProduceRequest::API.key;
        // Before its body is read, so that it holds no memory meanwhile.
        if let Some(acting) = self.acting.take_if(|_| has_records) {
            let _closed = acting.await;
        }
        let limit = if has_records { REQUEST_BYTES_MAX } else { PLAIN_REQUEST_BYTES_MAX };
        if length > limit { Err(Ended::TooLarge(length)) } else { Ok(Some(length)) }
    }

    /// The bytes of the next request, in memory of their own: then a batch in it gets its offset without a copy.
    async fn body(&mut self, length: usize, budget: &Budget) -> Result<(Bytes, Taken), Ended> {
        let first = self.inbox.split_to(length.min(self.inbox.len()));
        Ok(receive(&mut self.reader, &first, length, budget).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_worker_keeps_its_connection_while_it_has_locks() {
        let begun = tokio::time::Instant::now();
        let has_locks = || begun.elapsed() < 3 * IDLE_MAX;
        assert_eq!(unless_idle(tokio::time::sleep(2 * IDLE_MAX), has_locks).await, Some(()));
        assert_eq!(unless_idle(tokio::time::sleep(2 * IDLE_MAX), has_locks).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_that_pauses_is_ended_only_if_its_memory_is_what_others_lack() {
        for (bytes, is_ended) in [(200 << 10, false), (2 << 20, true)] {
            let budget = Budget::new(8 << 20);
            let (own, (_client, server)) = (budget.for_connection(), tokio::io::duplex(10));
            let (_, mut writer) = tokio::io::split(Box::new(server) as BoxStream);
            let answer =
                Answer::holding(Bytes::from(vec![7; 100]).into(), Some(own.take_answer(bytes).await));
            let _bulk = (budget.take_request(2 << 20).await, budget.take_answer((3 << 20) - bytes).await);
            tokio::spawn(async move { tokio::join!(budget.take_request(1), budget.take_answer(1)) });
            let written = timeout(IDLE_MAX / 2, write(&mut writer, answer, &own)).await;
            assert_eq!(matches!(written, Ok(Err(Ended::Slow))), is_ended);
        }
    }

    /// Checks that `stream`, which delivers `sent`, yields its requests up to the first oversized or truncated one.
    async fn check_framing(stream: BoxStream, mut sent: &[u8]) {
        let (budget, bytes_max) = (Budget::new(64 << 20), 2 * PLAIN_REQUEST_BYTES_MAX);
        let (reader, _writer) = tokio::io::split(stream);
        let mut requests =
            Requests { reader, inbox: BytesMut::new(), acting: None, share_sessions: Arc::default() };
        while sent.len() >= 6 {
            let length = sent.get_u32() as usize;
            let is_produce = sent.starts_with(&ProduceRequest::API.key.to_be_bytes());
            let fits = length <= if is_produce { bytes_max } else { PLAIN_REQUEST_BYTES_MAX };
            match requests.next(&budget, bytes_max, async {}).await {
                Ok(Some((request, _))) if fits => assert_eq!(&request[..], &sent[..length]),
                Err(Ended::TooLarge(found)) if !fits && found == length => return,
                Err(Ended::NotReceived(NotReceived::Io(_))) if fits && sent.len() < length => return,
                other => panic!("a request of {length} bytes gave {other:?}"),
            }
            sent = &sent[length..];
        }
        assert!(requests.next(&budget, bytes_max, async {}).await.unwrap().is_none());
    }

    /// The first byte sets how many bytes arrive at a time.
    #[test]
    fn fuzz_length_prefixes() {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let request = |key: u8, length: usize| {
            let mut bytes = (length as u32).to_be_bytes().to_vec();
            bytes.extend_from_slice(&[0, key]);
            bytes.extend((2..length).map(|at| at as u8));
            bytes
        };
        let seeds = [(1u8, 12), (8, 40), (100, FREE_BYTES + 1)]
            .map(|(step, length)| [vec![step], request(18, 10), request(0, length), request(3, 14)].concat());
        lsfs_proof::fuzz_target(&seeds, |input| {
            let [step, sent @ ..] = input else { return };
            let (mut client, server) = tokio::io::duplex(1 + usize::from(*step).pow(2));
            let sending = async move {
                // This fails if the server has rejected a request and closed the connection.
                let _written = client.write_all(sent).await;
                drop(client);
            };
            runtime.block_on(futures_util::future::join(sending, check_framing(Box::new(server), sent)));
        });
    }
}
