//! The side of a connection that answers.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Buf;
use futures_util::future::BoxFuture;
use proglog_wire::parts::Parts;
use proglog_wire::socket::BoxStream;
use tokio::io::BufReader;
use tokio::sync::{Notify, mpsc};

use super::frame::{
    ANSWER, BODY_BYTES_MAX, FRAME_BYTES, Frame, NO_ANSWER, PROGRESS, READ_BYTES, ROOM_BYTES, write_frames,
};
use super::hello::{Hello, STRANGER_BYTES, answer_hello, is_news, read_hello};
use super::refusal::{HelloRefusal, RefusalCode};

/// Answers the questions of one connection.
pub trait Answers: Send {
    /// Takes a question. The next one is read when this returns.
    fn take<'a>(&'a mut self, question: Frame, reply: Reply) -> BoxFuture<'a, ()>;

    /// Hears that the next question has been in transit for so long, and still arrives.
    fn note_transit(&mut self, _time: Duration) {}
}

/// Answers that wait until they are written.
struct Queue {
    frames: mpsc::UnboundedSender<Frame>,
    /// Their bytes.
    waiting: AtomicUsize,
}

/// Where an answer goes. If it is dropped, the other side hears that there is none.
pub struct Reply {
    queue: Option<Arc<Queue>>,
    number: u32,
    group: u64,
}

impl Reply {
    fn put(&mut self, kind: u8, body: Parts) {
        if let Some(queue) = self.queue.take() {
            queue.waiting.fetch_add(body.remaining() + FRAME_BYTES, Ordering::Relaxed);
            let _broken = queue.frames.send(Frame { kind, number: self.number, group: self.group, body });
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
    let (queue, drained) = (Arc::new(Queue { frames, waiting: AtomicUsize::new(0) }), Notify::new());
    let written = |bytes: usize| {
        queue.waiting.fetch_sub(bytes, Ordering::Relaxed);
        drained.notify_one();
    };
    let (reader, writer) = tokio::io::split(stream);
    let reading = async {
        let mut reader = BufReader::with_capacity(READ_BYTES, reader);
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
            while queue.waiting.load(Ordering::Relaxed) >= ROOM_BYTES {
                drained.notified().await;
            }
            // Buffered frames would not let the thread's other tasks run.
            tokio::task::coop::consume_budget().await;
        }
        Ok(None)
    };
    // Answers go first, since reading uses up the task's budget for as long as questions arrive.
    tokio::select! {
        biased;
        ended = write_frames(writer, to_write, written) => ended.map(|()| None),
        ended = reading => ended,
    }
}
