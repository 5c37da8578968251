//! The handshake with which a connection between nodes begins.

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use proglog_wire::parts::Parts;
use proglog_wire::socket::BoxStream;
use proglog_wire::threads::lock;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::frame::{ANSWER, Frame, GATHERED_BYTES, HELLO, NO_ANSWER};
use super::refusal::{HelloRefusal, RefusalCode};

/// Nodes with another version do not understand each other.
const VERSION: u16 = 1;
/// A new connection says hello within this time.
const HELLO_TIME: Duration = Duration::from_secs(5);
/// The same refusal is logged once in this time, and no more than so many.
const SAY_AGAIN_AFTER: Duration = Duration::from_secs(60);
const SAID_MAX: usize = 100;
/// The largest frame before hello, and from a node without a number.
pub(super) const STRANGER_BYTES: usize = 64 << 10;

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
pub(super) fn is_news(reason: &str) -> bool {
    static SAID: Mutex<BTreeMap<String, std::time::Instant>> = Mutex::new(BTreeMap::new());
    let mut said = lock(&SAID);
    said.retain(|_, at| at.elapsed() < SAY_AGAIN_AFTER);
    let is_news = said.len() < SAID_MAX && !said.contains_key(reason);
    if is_news {
        said.insert(reason.to_string(), std::time::Instant::now());
    }
    is_news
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

impl Hello {
    /// Whether this node speaks to another one that says so.
    pub(super) fn check(self, cluster: &str, node: u64) -> Result<Hello, HelloRefusal> {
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
pub(super) async fn read_hello(stream: &mut BoxStream) -> io::Result<Option<Result<Hello, String>>> {
    let greeting = timeout(HELLO_TIME, Frame::read(stream, STRANGER_BYTES)).await??;
    Ok(greeting.map(|greeting| match greeting.kind {
        HELLO => Hello::decode(greeting.into_body()),
        other => Err(format!("a connection begins with a frame of kind {other}")),
    }))
}

/// Answers hello: yes, or why not.
pub(super) async fn answer_hello(stream: &mut BoxStream, refusal: Option<&HelloRefusal>) -> io::Result<()> {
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
