//! Questions to another node, and their answers, on one connection.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use proglog_wire::parts::Parts;
use proglog_wire::socket::BoxStream;
use proglog_wire::threads::lock;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use super::frame::{BODY_BYTES_MAX, FRAME_BYTES, Frame};
use super::net::Net;
use super::refusal::{HelloRefusal, RefusalCode};

/// Nodes with another version do not understand each other.
const VERSION: u16 = 1;
/// Kinds of frames that are none of the caller's. `refusal.rs` has 3 to 6.
const ANSWER: u8 = 0;
const NO_ANSWER: u8 = 1;
const HELLO: u8 = 2;
/// No question has this number. A frame with it says that one is still arriving, and in place of a group for how many milliseconds.
/// Older releases pass it over, and it ends their silence, too.
const PROGRESS: u32 = 0;
/// An answer is given up, and its connection with it, when nothing has come for this long.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// A new connection says hello within this time.
const HELLO_TIME: Duration = Duration::from_secs(5);
/// A node that could not be reached is tried again after this time.
const DIAL_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// What may be on its way to a node that is slow.
const ROOM_BYTES: usize = 32 << 20;
/// Frames that are written together.
const GATHERED_BYTES: usize = 1 << 20;
/// Twice the questions that one log has on their way.
const CROWD: usize = 16;
/// The largest frame before hello, and from a node without a number.
const STRANGER_BYTES: usize = 64 << 10;
/// The same refusal is logged once in this time, and no more than so many.
const SAY_AGAIN_AFTER: Duration = Duration::from_secs(60);
const SAID_MAX: usize = 100;

/// What a connection is for. Votes have their own, so that they do not wait until megabytes of entries are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Entries and snapshots.
    Entries = 0,
    /// Votes, heartbeats and hand-overs.
    Votes = 1,
}

/// The first frame of a connection: who speaks to whom. A node that has no number yet is 0, and so is one that is known by its
/// address alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    pub cluster: String,
    pub from: u64,
    pub to: u64,
    /// Another number each time that the node starts.
    pub incarnation: u64,
    pub lane: Lane,
}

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

impl Hello {
    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_u16_le(VERSION);
        bytes.put_u64_le(self.from);
        bytes.put_u64_le(self.to);
        bytes.put_u64_le(self.incarnation);
        bytes.put_u8(self.lane as u8);
        bytes.put_slice(self.cluster.as_bytes());
        bytes.freeze()
    }

    /// Reads what another node says. Its version comes first, so that every version can be refused in words.
    pub(super) fn decode(mut bytes: Bytes) -> Result<Hello, String> {
        let cut_short = |_: bytes::TryGetError| "the first frame is cut short".to_string();
        let version = bytes.try_get_u16_le().map_err(cut_short)?;
        if version != VERSION {
            return Err(format!(
                "the nodes speak versions {version} and {VERSION} of the protocol: install the same proglog on both"
            ));
        }
        let mut number = || bytes.try_get_u64_le().map_err(cut_short);
        let (from, to, incarnation) = (number()?, number()?, number()?);
        let lane = bytes.try_get_u8().map_err(cut_short)?;
        let lane = match lane {
            0 => Lane::Entries,
            1 => Lane::Votes,
            other => return Err(format!("there is no lane {other}")),
        };
        Ok(Hello { cluster: String::from_utf8_lossy(&bytes).into_owned(), from, to, incarnation, lane })
    }
}

/// Whether the log does not say this already. Strangers can think of many reasons.
fn is_news(reason: &str) -> bool {
    static SAID: Mutex<BTreeMap<String, std::time::Instant>> = Mutex::new(BTreeMap::new());
    let mut said = lock(&SAID);
    said.retain(|_, at| at.elapsed() < SAY_AGAIN_AFTER);
    let is_news = said.len() < SAID_MAX && !said.contains_key(reason);
    if is_news {
        said.insert(reason.to_string(), std::time::Instant::now());
    }
    is_news
}

/// Asks one other node. It is connected to when there is something to ask.
pub struct Link {
    net: Arc<dyn Net>,
    address: String,
    hello: Hello,
    dialled: tokio::sync::Mutex<Dialled>,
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
    answers: BTreeMap<u32, oneshot::Sender<Option<Bytes>>>,
    /// When a question was last asked while no other one waited.
    busy_since: Option<Instant>,
    crowded_at: Option<Instant>,
    /// See [`Link::take_transit`].
    transit: Duration,
}

impl Waiting {
    /// The number of a new question.
    fn add(&self, answer: oneshot::Sender<Option<Bytes>>) -> Option<u32> {
        let mut numbered = lock(&self.0);
        let numbered = numbered.as_mut()?;
        numbered.next = numbered.next.wrapping_add(1).max(PROGRESS + 1);
        if numbered.answers.is_empty() {
            numbered.busy_since = Some(Instant::now());
        }
        if numbered.answers.len() >= CROWD {
            numbered.crowded_at = Some(Instant::now());
        }
        numbered.answers.insert(numbered.next, answer);
        Some(numbered.next)
    }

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
    answered: oneshot::Receiver<Option<Bytes>>,
    _room: OwnedSemaphorePermit,
    node: u64,
}

impl Answer {
    /// Waits for it.
    pub async fn wait(self) -> Result<Bytes, LinkError> {
        let node = self.node;
        self.answered.await.map_err(|_| LinkError::Disconnected { node })?.ok_or(LinkError::NoAnswer { node })
    }
}

impl Link {
    pub fn new(net: Arc<dyn Net>, address: String, hello: Hello) -> Link {
        Link { net, address, hello, dialled: tokio::sync::Mutex::default() }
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
        let open = self.open().await?;
        let broken = || self.unreachable("the connection broke");
        let bytes = body.remaining().min(ROOM_BYTES) as u32;
        let room = Arc::clone(&open.room).acquire_many_owned(bytes).await.map_err(|_| broken())?;
        let (answer, answered) = oneshot::channel();
        let number = open.waiting.add(answer).ok_or_else(broken)?;
        open.frames.send(Frame { kind, number, group, body }).map_err(|_| broken())?;
        Ok(Answer { answered, _room: room, node: self.hello.to })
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
            let mut stream =
                self.net.connect(&self.address).await.map_err(|error| self.unreachable(error))?;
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
            tokio::spawn(carry(stream, queue, Arc::clone(&waiting)));
            Ok(Arc::new(Open { frames, room: Arc::new(Semaphore::new(ROOM_BYTES)), waiting }))
        })
    }
}

/// Writes a single frame.
async fn send(stream: &mut BoxStream, frame: Frame) -> io::Result<()> {
    let mut bytes = Parts::default();
    frame.put(&mut bytes);
    stream.write_all_buf(&mut bytes).await?;
    stream.flush().await
}

/// Says hello, and returns the answer.
pub(super) async fn say_hello(stream: &mut BoxStream, hello: &Hello) -> io::Result<Option<Frame>> {
    send(stream, Frame { kind: HELLO, body: hello.encode().into(), ..Frame::default() }).await?;
    timeout(HELLO_TIME, Frame::read(stream, STRANGER_BYTES)).await?
}

/// Sends questions and hands answers out, until the connection breaks or nobody asks any more.
async fn carry(stream: BoxStream, questions: mpsc::UnboundedReceiver<Frame>, waiting: Arc<Waiting>) {
    let (reader, writer) = tokio::io::split(stream);
    let ended = tokio::select! {
        biased;
        ended = read_answers(BufReader::new(reader), &waiting) => ended,
        ended = write_frames(writer, questions, |_| {}) => ended,
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection to another node broke");
    }
    lock(&waiting.0).take();
}

async fn read_answers(mut reader: impl AsyncRead + Unpin, waiting: &Waiting) -> io::Result<()> {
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
        if let Some(answer) = answer {
            let _gave_up = answer.send((frame.kind == ANSWER).then(|| frame.into_body()));
        }
    }
}

async fn write_frames(
    mut writer: impl AsyncWrite + Unpin,
    mut frames: mpsc::UnboundedReceiver<Frame>,
    written: impl Fn(usize),
) -> io::Result<()> {
    let mut out = Parts::default();
    while let Some(frame) = frames.recv().await {
        frame.put(&mut out);
        // Those that wait go along.
        while out.remaining() < GATHERED_BYTES
            && let Ok(frame) = frames.try_recv()
        {
            frame.put(&mut out);
        }
        let bytes = out.remaining();
        while out.has_remaining() {
            // A reader that takes nothing for so long never will.
            timeout(SILENCE_MAX, writer.write_buf(&mut out)).await??;
        }
        timeout(SILENCE_MAX, writer.flush()).await??;
        written(bytes);
    }
    Ok(())
}

/// Answers the questions of one connection.
pub trait Answers: Send {
    /// Takes a question. The next one is read when this returns.
    fn take<'a>(&'a mut self, question: Frame, reply: Reply) -> BoxFuture<'a, ()>;

    /// Hears that the next question has been in transit for so long, and still arrives.
    fn note_transit(&mut self, _time: Duration) {}
}

/// Answers that wait until they are written.
#[derive(Clone)]
struct Queue {
    frames: mpsc::UnboundedSender<Frame>,
    /// Their bytes.
    waiting: watch::Sender<usize>,
}

/// Where an answer goes. If it is dropped, the other side hears that there is none.
pub struct Reply {
    queue: Option<Queue>,
    number: u32,
    group: u64,
}

impl Reply {
    fn put(&mut self, kind: u8, body: Parts) {
        if let Some(Queue { frames, waiting }) = self.queue.take() {
            waiting.send_modify(|bytes| *bytes += body.remaining() + FRAME_BYTES);
            let _broken = frames.send(Frame { kind, number: self.number, group: self.group, body });
        }
    }

    /// Answers.
    pub fn send(mut self, body: impl Into<Parts>) {
        self.put(ANSWER, body.into());
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        self.put(NO_ANSWER, Parts::default());
    }
}

impl Hello {
    /// Whether this node speaks to another one that says so.
    fn check(self, cluster: &str, node: u64) -> Result<Hello, HelloRefusal> {
        let from = self.from;
        if from != 0 && self.cluster != cluster {
            let reason =
                format!("node {from} is of cluster {}, and node {node} of cluster {cluster}", self.cluster);
            return Err(HelloRefusal { code: RefusalCode::OtherCluster, reason });
        }
        if self.to != 0 && self.to != node {
            Err(HelloRefusal::other_member(from, self.to, node))
        } else if from == node {
            Err(HelloRefusal::unspecified(format!(
                "two nodes have the number {node}: one has a copy of the other's directory, or it calls itself"
            )))
        } else {
            Ok(self)
        }
    }
}

/// Reads who speaks on a new connection. `None` if it ends before.
async fn read_hello(stream: &mut BoxStream) -> io::Result<Option<Result<Hello, String>>> {
    let greeting = timeout(HELLO_TIME, Frame::read(stream, STRANGER_BYTES)).await??;
    Ok(greeting.map(|greeting| match greeting.kind {
        HELLO => Hello::decode(greeting.into_body()),
        other => Err(format!("a connection begins with a frame of kind {other}")),
    }))
}

/// Answers hello: yes, or why not.
async fn answer_hello(stream: &mut BoxStream, refusal: Option<&HelloRefusal>) -> io::Result<()> {
    let frame = refusal.map_or_else(|| Frame { kind: ANSWER, ..Frame::default() }, HelloRefusal::to_frame);
    send(stream, frame).await
}

/// Refuses the node on a new connection, and returns what it said of itself.
pub async fn refuse(mut stream: BoxStream, refusal: &HelloRefusal) -> Option<Hello> {
    let hello = read_hello(&mut stream).await.ok()??.ok()?;
    // It may have gone.
    let _told = answer_hello(&mut stream, Some(refusal)).await;
    Some(hello)
}

/// Lets the node on a new connection speak, whomever it means, and answers nothing. Returns its first question of a kind.
pub async fn overhear(mut stream: BoxStream, kind: u8) -> Option<Bytes> {
    read_hello(&mut stream).await.ok()??.ok().filter(|hello| hello.lane == Lane::Votes)?;
    answer_hello(&mut stream, None).await.ok()?;
    loop {
        let question = Frame::read(&mut stream, GATHERED_BYTES).await.ok()??;
        if question.kind == kind {
            return Some(question.into_body());
        }
        send(&mut stream, Frame { kind: NO_ANSWER, body: Parts::default(), ..question }).await.ok()?;
    }
}

/// Answers another node as long as its connection lives, if it is of this cluster and means this node. `begin` is told who it is, and may
/// refuse it. Returns who it was if that is of another cluster.
pub async fn serve(
    mut stream: BoxStream,
    (cluster, node): (&str, u64),
    begin: impl FnOnce(&Hello) -> Result<Box<dyn Answers>, String>,
) -> io::Result<Option<Hello>> {
    let Some(hello) = read_hello(&mut stream).await? else { return Ok(None) };
    let caller = hello.clone().ok();
    let checked = hello.map_err(HelloRefusal::unspecified).and_then(|hello| hello.check(cluster, node));
    let begun = checked.and_then(|hello| {
        let most = if hello.from == 0 { STRANGER_BYTES } else { BODY_BYTES_MAX };
        Ok((begin(&hello).map_err(HelloRefusal::unspecified)?, most))
    });
    answer_hello(&mut stream, begun.as_ref().err()).await?;
    let (mut answers, most) = match begun {
        Ok(begun) => begun,
        Err(HelloRefusal { code, reason }) => {
            if is_news(&reason) {
                tracing::warn!(reason, "another node was refused");
            }
            return Ok(caller.filter(|_| code == RefusalCode::OtherCluster));
        }
    };
    let (frames, to_write) = mpsc::unbounded_channel();
    let queue = Queue { frames, waiting: watch::Sender::new(0) };
    let (reader, writer) = tokio::io::split(stream);
    let reading = async {
        let mut reader = BufReader::new(reader);
        let mut waiting = queue.waiting.subscribe();
        loop {
            let progress = |transit: Duration| {
                answers.note_transit(transit);
                drop(Reply {
                    queue: Some(queue.clone()),
                    number: PROGRESS,
                    group: transit.as_millis() as u64,
                });
            };
            let Some(question) = Frame::read_with_progress(&mut reader, most, progress).await? else { break };
            let reply = Reply { queue: Some(queue.clone()), number: question.number, group: question.group };
            answers.take(question, reply).await;
            // A node that does not read answers gets no more of them.
            let _written = waiting.wait_for(|bytes| *bytes < ROOM_BYTES).await;
        }
        Ok(None)
    };
    tokio::select! {
        biased;
        ended = reading => ended,
        ended = write_frames(writer, to_write, |bytes| queue.waiting.send_modify(|left| *left -= bytes)) => ended.map(|()| None),
    }
}
