//! Questions to another node, and their answers, on one connection.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use proglog_wire::parts::Parts;
use proglog_wire::socket::BoxStream;
use proglog_wire::threads::lock;
use tokio::io::{AsyncRead, BufReader};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::frame::{
    ANSWER, BODY_BYTES_MAX, FRAME_BYTES, Frame, PROGRESS, ROOM_BYTES, SILENCE_MAX, write_frames,
};
use super::hello::{Hello, is_news, say_hello};
use super::net::Net;
use super::refusal::{HelloRefusal, RefusalCode};

/// A node that could not be reached is tried again after this time.
const DIAL_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// Twice the questions that one log has on their way.
const CROWD: usize = 16;
/// What may wait for a connection or for room on it, without a caller that waits.
const BACKLOG_BYTES: usize = 128 << 20;
/// What all replicas that catch up may have in flight. The rest of the room is for those that are in sync.
pub(crate) const CATCH_UP_BYTES: usize = ROOM_BYTES / 2;

/// Why there is no answer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LinkError {
    #[error("{} at {address} cannot be reached: {reason}", called(*node))]
    Unreachable { node: u64, address: String, reason: String },
    #[error("{} does not answer this now", called(*node))]
    NoAnswer { node: u64 },
    #[error("{address} is of another cluster: {reason}")]
    OtherCluster { address: String, reason: String },
    #[error("{} at {address} cannot be reached: {reason}", called(*node))]
    Refused { node: u64, address: String, code: RefusalCode, reason: String },
    #[error("the connection to {} ended before the response", called(*node))]
    Disconnected { node: u64 },
}

impl LinkError {
    /// The address, if another member of the cluster has answered there than the one that was meant.
    #[doc(hidden)]
    pub fn address_of_other_member(&self) -> Option<&String> {
        match self {
            LinkError::Refused { address, code: RefusalCode::OtherMember, .. } => Some(address),
            _ => None,
        }
    }
}

/// A node that is known by its address alone has no number.
fn called(node: u64) -> String {
    if node == 0 { "the node".to_string() } else { format!("node {node}") }
}

/// Asks one other node. It is connected to when there is something to ask.
pub struct Link {
    net: Arc<dyn Net>,
    address: String,
    hello: Hello,
    dialled: tokio::sync::Mutex<Dialled>,
    backlog: Mutex<Backlog>,
    catch_up: Arc<Semaphore>,
    /// Where the connection runs. Without one, it is the thread that dials.
    thread: Option<Handle>,
}

type OnAnswer = Box<dyn FnOnce(Result<Bytes, LinkError>) + Send>;

struct Question {
    kind: u8,
    group: u64,
    body: Parts,
    on_answer: OnAnswer,
}

impl Question {
    fn bytes(&self) -> usize {
        FRAME_BYTES + self.body.remaining()
    }
}

/// Questions that could not be sent at once. One task sends them, for as long as `bytes` is not 0.
#[derive(Default)]
struct Backlog {
    questions: VecDeque<Question>,
    /// With the question that the task has taken.
    bytes: usize,
}

#[derive(Default)]
struct Dialled {
    open: Option<Arc<Open>>,
    failed: Option<(Instant, LinkError)>,
}

/// A connection that was made.
struct Open {
    frames: mpsc::UnboundedSender<Frame>,
    room: Arc<Semaphore>,
    waiting: Arc<Waiting>,
}

/// The questions that wait for answers, by their numbers. `None` once the connection is broken.
struct Waiting(Mutex<Option<Numbered>>);

#[derive(Default)]
struct Numbered {
    next: u32,
    answers: BTreeMap<u32, (OnAnswer, OwnedSemaphorePermit)>,
    /// When a question was last asked while no other one waited.
    busy_since: Option<Instant>,
    crowded_at: Option<Instant>,
    /// See [`Link::take_transit`].
    transit: Duration,
}

impl Open {
    /// Gives the question back if the connection is broken.
    fn push(&self, question: Question, room: OwnedSemaphorePermit) -> Result<(), Question> {
        let mut numbered = lock(&self.waiting.0);
        let Some(numbered) = numbered.as_mut() else { return Err(question) };
        let Question { kind, group, body, on_answer } = question;
        numbered.next = numbered.next.wrapping_add(1).max(PROGRESS + 1);
        if numbered.answers.is_empty() {
            numbered.busy_since = Some(Instant::now());
        }
        if numbered.answers.len() >= CROWD {
            numbered.crowded_at = Some(Instant::now());
        }
        numbered.answers.insert(numbered.next, (on_answer, room));
        // A connection that is ending fails all questions that wait.
        let _ending = self.frames.send(Frame { kind, number: numbered.next, group, body });
        Ok(())
    }
}

impl Waiting {
    fn note_transit(&self, time: Duration) {
        if let Some(numbered) = lock(&self.0).as_mut() {
            numbered.transit = numbered.transit.max(time);
        }
    }

    /// How long answers have been waited for without a break.
    fn busy_time(&self) -> Duration {
        let numbered = lock(&self.0);
        let busy = numbered.as_ref().filter(|numbered| !numbered.answers.is_empty());
        busy.and_then(|numbered| numbered.busy_since).map_or(Duration::ZERO, |since| since.elapsed())
    }
}

/// An answer that will come.
pub struct Answer {
    answered: oneshot::Receiver<Result<Bytes, LinkError>>,
    node: u64,
}

impl Answer {
    /// Waits for it.
    pub async fn wait(self) -> Result<Bytes, LinkError> {
        let node = self.node;
        self.answered.await.map_err(|_| LinkError::Disconnected { node })?
    }
}

impl Link {
    pub fn new(net: Arc<dyn Net>, address: String, hello: Hello) -> Link {
        let (dialled, backlog, thread) = Default::default();
        Link {
            net,
            address,
            hello,
            dialled,
            backlog,
            catch_up: Arc::new(Semaphore::new(CATCH_UP_BYTES)),
            thread,
        }
    }

    pub(super) fn on_thread(self, thread: Option<Handle>) -> Link {
        Link { thread, ..self }
    }

    /// Whether many questions have waited for their answers at once, no longer ago than this.
    pub(crate) fn was_crowded_within(&self, time: Duration) -> bool {
        let crowded_at = |open: &Open| lock(&open.waiting.0).as_ref()?.crowded_at;
        let at = self.dialled.try_lock().ok().and_then(|dialled| crowded_at(dialled.open.as_ref()?));
        at.is_some_and(|at| at.elapsed() < time)
    }

    /// The longest time that a slow frame was in transit, in either direction, since the last call.
    pub(crate) fn take_transit(&self) -> Duration {
        let take = |open: &Open| {
            lock(&open.waiting.0).as_mut().map(|numbered| std::mem::take(&mut numbered.transit))
        };
        self.dialled.try_lock().ok().and_then(|dialled| take(dialled.open.as_ref()?)).unwrap_or_default()
    }

    /// That an answer took too long.
    pub fn silent(&self) -> LinkError {
        self.unreachable("it does not answer")
    }

    fn unreachable(&self, reason: impl ToString) -> LinkError {
        let (node, address) = (self.hello.to, self.address.clone());
        LinkError::Unreachable { node, address, reason: reason.to_string() }
    }

    /// Sends a question, after those that were sent before it.
    pub async fn ask(&self, kind: u8, group: u64, body: Parts) -> Result<Answer, LinkError> {
        let (answer, answered) = oneshot::channel();
        let question = Question { kind, group, body, on_answer: Box::new(|body| drop(answer.send(body))) };
        let (open, room) = self.reserve(question.bytes()).await?;
        open.push(question, room).map_err(|_| self.broken())?;
        Ok(Answer { answered, node: self.hello.to })
    }

    /// Sends a question without waiting, after those that were sent in this way. `on_answer` is called once, and never from
    /// within this call.
    pub(crate) fn send(self: &Arc<Self>, kind: u8, group: u64, body: Parts, on_answer: OnAnswer) {
        let (mut question, mut backlog) = (Question { kind, group, body, on_answer }, lock(&self.backlog));
        if backlog.bytes == 0
            && let Some(open) = self.dialled.try_lock().ok().and_then(|dialled| dialled.open.clone())
            && let Ok(room) =
                Arc::clone(&open.room).try_acquire_many_owned(question.bytes().min(ROOM_BYTES) as u32)
        {
            match open.push(question, room) {
                Ok(()) => return,
                Err(unsent) => question = unsent,
            }
        }
        if backlog.bytes == 0 {
            tokio::spawn(Arc::clone(self).send_backlog());
        }
        backlog.bytes += question.bytes();
        backlog.questions.push_back(question);
    }

    /// Whether so much waits that callers of [`Link::send`] must hold back.
    pub(crate) fn is_congested(&self) -> bool {
        lock(&self.backlog).bytes >= BACKLOG_BYTES
    }

    async fn send_backlog(self: Arc<Self>) {
        let mut next = lock(&self.backlog).questions.pop_front();
        while let Some(question) = next {
            let bytes = question.bytes();
            match self.reserve(bytes).await {
                Ok((open, room)) => {
                    open.push(question, room).unwrap_or_else(|unsent| (unsent.on_answer)(Err(self.broken())))
                }
                Err(error) => (question.on_answer)(Err(error)),
            }
            let mut backlog = lock(&self.backlog);
            backlog.bytes -= bytes;
            next = backlog.questions.pop_front();
        }
    }

    /// Waits until so many bytes may be read from the disk for this node. The permit is held until the node has answered them.
    pub(crate) async fn reserve_catch_up(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.catch_up).acquire_many_owned(bytes as u32).await.ok()
    }

    async fn reserve(&self, bytes: usize) -> Result<(Arc<Open>, OwnedSemaphorePermit), LinkError> {
        let open = self.open().await?;
        let room = Arc::clone(&open.room).acquire_many_owned(bytes.min(ROOM_BYTES) as u32).await;
        Ok((open, room.map_err(|_| self.broken())?))
    }

    fn broken(&self) -> LinkError {
        self.unreachable("the connection broke")
    }

    async fn open(&self) -> Result<Arc<Open>, LinkError> {
        let mut dialled = self.dialled.lock().await;
        if let Some(open) = dialled.open.as_ref().filter(|open| lock(&open.waiting.0).is_some()) {
            return Ok(Arc::clone(open));
        }
        if let Some((at, error)) = &dialled.failed
            && at.elapsed() < DIAL_AGAIN_AFTER
        {
            return Err(error.clone());
        }
        match self.dial().await {
            Ok(open) => Ok(Arc::clone(dialled.open.insert(open))),
            Err(error) => {
                dialled.failed = Some((Instant::now(), error.clone()));
                Err(error)
            }
        }
    }

    fn dial(&self) -> BoxFuture<'_, Result<Arc<Open>, LinkError>> {
        Box::pin(async move {
            // A socket is polled by the thread that has made it.
            let thread = self.thread.clone().unwrap_or_else(Handle::current);
            let (net, address) = (Arc::clone(&self.net), self.address.clone());
            let connected = thread.spawn(async move { net.connect(&address).await }).await;
            let mut stream = connected
                .unwrap_or_else(|ended| Err(ended.into()))
                .map_err(|error| self.unreachable(error))?;
            match say_hello(&mut stream, &self.hello).await.map_err(|error| self.unreachable(error))? {
                Some(Frame { kind: ANSWER, .. }) => {}
                Some(refused) => {
                    let HelloRefusal { code, reason } = HelloRefusal::from_frame(refused);
                    if is_news(&reason) {
                        let (node, address) = (self.hello.to, &self.address);
                        tracing::warn!(node, address, reason, "another node refuses this one");
                    }
                    let address = self.address.clone();
                    return Err(match code {
                        RefusalCode::OtherCluster => LinkError::OtherCluster { address, reason },
                        _ => LinkError::Refused { node: self.hello.to, address, code, reason },
                    });
                }
                None => {
                    return Err(self.unreachable(
                        "it hangs up; is this the port for nodes, and not the one for clients?",
                    ));
                }
            }
            let (frames, queue) = mpsc::unbounded_channel();
            let waiting = Arc::new(Waiting(Mutex::new(Some(Numbered::default()))));
            thread.spawn(carry(
                stream,
                queue,
                Carrier { waiting: Arc::clone(&waiting), node: self.hello.to },
            ));
            Ok(Arc::new(Open { frames, room: Arc::new(Semaphore::new(ROOM_BYTES)), waiting }))
        })
    }
}

/// Fails the questions that still wait when a connection ends, also if its thread does.
struct Carrier {
    waiting: Arc<Waiting>,
    node: u64,
}

impl Drop for Carrier {
    fn drop(&mut self) {
        let unanswered = lock(&self.waiting.0).take().unwrap_or_default().answers;
        for (on_answer, _room) in unanswered.into_values() {
            on_answer(Err(LinkError::Disconnected { node: self.node }));
        }
    }
}

/// Sends questions and hands answers out, until the connection breaks or nobody asks any more.
async fn carry(stream: BoxStream, questions: mpsc::UnboundedReceiver<Frame>, carrier: Carrier) {
    let (reader, writer) = tokio::io::split(stream);
    let ended = tokio::select! {
        biased;
        ended = read_answers(BufReader::new(reader), &carrier) => ended,
        ended = write_frames(writer, questions, |_| {}) => ended,
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection to another node broke");
    }
}

async fn read_answers(
    mut reader: impl AsyncRead + Unpin,
    Carrier { waiting, node }: &Carrier,
) -> io::Result<()> {
    loop {
        let frame = {
            let has_moved = AtomicBool::new(false);
            let progress = |transit| {
                has_moved.store(true, Ordering::Relaxed);
                waiting.note_transit(transit);
            };
            let mut reading = pin!(Frame::read_with_progress(&mut reader, BODY_BYTES_MAX, progress));
            let mut patience = SILENCE_MAX;
            loop {
                if let Ok(frame) = timeout(patience, reading.as_mut()).await {
                    break frame?;
                }
                // Silence counts only while something is asked.
                patience = match has_moved.swap(false, Ordering::Relaxed) {
                    true => SILENCE_MAX,
                    false => SILENCE_MAX.saturating_sub(waiting.busy_time()),
                };
                if patience.is_zero() {
                    return Err(io::ErrorKind::TimedOut.into());
                }
            }
        };
        let Some(frame) = frame else { return Ok(()) };
        if frame.number == PROGRESS {
            waiting.note_transit(Duration::from_millis(frame.group));
        }
        let answer = lock(&waiting.0).as_mut().and_then(|numbered| numbered.answers.remove(&frame.number));
        if let Some((on_answer, _room)) = answer {
            on_answer(
                (frame.kind == ANSWER).then(|| frame.into_body()).ok_or(LinkError::NoAnswer { node: *node }),
            );
        }
    }
}
