//! Whether a replica leads, and which others it has heard.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{Instant, LinearizerOption};

use super::deadline::deadline_after;
use super::entry::Types;
use super::machine::{Raft, State};
use super::written::WriteError;

/// A member that was not heard of for this long, or so many heartbeats, is no successor.
pub(super) const HEARD_WITHIN: Duration = Duration::from_secs(1);
const HEARTBEATS: u32 = 3;

/// A member was heard of lately if that was not longer ago.
fn lately<S: State>(raft: &Raft<S>) -> Duration {
    HEARD_WITHIN.max(Duration::from_millis(raft.config().heartbeat_interval) * HEARTBEATS)
}

/// The other members that have answered this leader lately.
pub(super) fn heard<S: State>(raft: &Raft<S>) -> BTreeSet<u64> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let heartbeats = metrics.heartbeat.iter().flatten();
    let recent = heartbeats.filter(|(_, at)| at.is_some_and(|at| at.elapsed() < lately(raft)));
    recent.map(|(node, _)| *node).collect()
}

pub(super) fn is_heard<S: State>(raft: &Raft<S>) -> bool {
    is_heard_within(&raft.metrics().borrow_watched(), lately(raft))
}

/// Whether most voters have answered this leader no longer ago.
pub(super) fn is_heard_within(metrics: &openraft::RaftMetrics<Types>, time: Duration) -> bool {
    let voters = metrics.membership_config.voter_ids().count();
    voters == 1 || metrics.last_quorum_acked.is_some_and(|at| at.elapsed() < time)
}

pub(super) fn leading_term<S: State>(raft: &Raft<S>) -> Result<u64, WriteError> {
    match raft.as_leader() {
        Ok(leader) => Ok(leader.term()),
        Err(forward) => Err(WriteError::NotLeader { leader: forward.leader_id }),
    }
}

pub(super) async fn confirm_lead<S: State>(raft: &Raft<S>) -> Result<(), WriteError> {
    let time = deadline_after(HEARD_WITHIN) - tokio::time::Instant::now();
    // The others are asked each time. A lease is not enough: a follower forgets it when it is restarted.
    let asking = LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(time);
    let linearizer = raft.get_read_linearizer(asking).await;
    let linearizer = linearizer.map_err(|error| match error {
        RaftError::Fatal(fatal) => WriteError::stopped(&fatal),
        RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => {
            WriteError::NotLeader { leader: forward.leader_id }
        }
        RaftError::APIError(_) => WriteError::NotLeader { leader: None },
    })?;
    linearizer.await_ready(raft).await.map(drop).map_err(|fatal| WriteError::stopped(&fatal))
}
