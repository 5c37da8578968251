//! The share sessions of a Kafka connection (KIP-932). They end with it, which releases the records of a worker that has died.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::share::{SESSION_CLOSE_EPOCH, SESSION_OPEN_EPOCH};
use proglog_node::node::{Node, ShareSession};
use proglog_wire::threads::lock;
use tokio::sync::{Notify, watch};

/// Of one connection. Clients have one.
const SESSIONS_MAX: usize = 16;
pub(super) const PARTITIONS_MAX: usize = 20_000;

/// A topic's id and the number of a partition, as the client has named them.
pub(super) type TopicIdPartition = (u128, i32);

pub(super) struct Session {
    /// The group and the member.
    key: (String, String),
    /// That of the next request.
    epoch: i32,
    pub(super) partitions: BTreeSet<TopicIdPartition>,
    pub(super) locks: ShareSession,
    stop: watch::Receiver<bool>,
}

impl Session {
    pub(super) fn group(&self) -> &str {
        &self.key.0
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if *self.stop.borrow() {
            self.locks.abandon();
        }
    }
}

#[derive(Default)]
pub(super) struct ShareSessions {
    /// Requests act one after the other, and take their session out of here meanwhile.
    idle: Mutex<BTreeMap<(String, String), Session>>,
    is_closed: AtomicBool,
    closed: Notify,
}

impl ShareSessions {
    /// The session for a request with this epoch. A member that opens it again keeps its locks.
    pub(super) fn take(
        &self,
        node: &Node,
        stop: &watch::Receiver<bool>,
        key: (String, String),
        epoch: i32,
    ) -> Result<Session, ErrorCode> {
        let mut idle = lock(&self.idle);
        let mut session = match (idle.remove(&key), epoch) {
            (None, SESSION_OPEN_EPOCH) if idle.len() >= SESSIONS_MAX => {
                return Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED);
            }
            (None, SESSION_OPEN_EPOCH) => {
                let locks = ShareSession::new(node.share_partitions(), &key.0, &key.1);
                Session { key, epoch, partitions: BTreeSet::new(), locks, stop: stop.clone() }
            }
            (None, _) => return Err(ErrorCode::SHARE_SESSION_NOT_FOUND),
            (Some(session), _)
                if [SESSION_OPEN_EPOCH, SESSION_CLOSE_EPOCH, session.epoch].contains(&epoch) =>
            {
                session
            }
            (Some(session), _) => {
                idle.insert(key, session);
                return Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH);
            }
        };
        if epoch == SESSION_OPEN_EPOCH {
            session.partitions.clear();
        }
        session.epoch = if epoch == SESSION_CLOSE_EPOCH { epoch } else { epoch.checked_add(1).unwrap_or(1) };
        Ok(session)
    }

    /// Keeps a session for the next request, or ends it if that was the last.
    pub(super) async fn put_back(&self, mut session: Session) {
        match session.epoch {
            SESSION_CLOSE_EPOCH => session.locks.close().await,
            _ => drop(lock(&self.idle).insert(session.key.clone(), session)),
        }
    }

    pub(super) fn have_locks(&self) -> bool {
        lock(&self.idle).values().any(|session| session.locks.has_locks())
    }

    /// Notes that the client sends no more. Its acknowledgements are still taken, but nothing is locked to it.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.closed.notify_waiters();
    }

    pub(super) async fn until_closed(&self) {
        let mut closed = pin!(self.closed.notified());
        closed.as_mut().enable();
        if !self.is_closed.load(Ordering::Acquire) {
            closed.await;
        }
    }
}
