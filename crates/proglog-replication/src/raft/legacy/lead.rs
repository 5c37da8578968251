//! Whether a replica leads, and how it comes to.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, LinearizableReadError, RaftError};
use openraft::raft::TransferLeaderRequest;
use openraft::{LinearizerOption, RaftMetrics};

use super::entry::Types;
use super::lease::HEARD_WITHIN;
use super::machine::{Raft, State};
use crate::raft::deadline::deadline_after;
use crate::raft::written::WriteError;

/// No node has this number. A vote for it stands for one that may be forgotten.
pub(crate) const NOBODY: u64 = 0;

/// Asks the others whether they would elect this replica, and stands if so.
pub(crate) async fn stand<S: State>(raft: &Raft<S>) -> Result<(), Fatal<Types>> {
    let vote = raft.metrics().borrow_watched().vote;
    // A hand-over to nobody ends openraft's lease of this term.
    let _of_no_use = raft.handle_transfer_leader(TransferLeaderRequest::new(vote, NOBODY, None)).await?;
    raft.trigger().elect(true).await
}

pub(crate) async fn wait_for_lead<S: State>(raft: &Raft<S>) -> Result<(), WriteError> {
    // From the first applied entry of its term on, the leader knows all entries before.
    let leads = |metrics: &RaftMetrics<Types>| {
        metrics.state.is_leader()
            && metrics.last_applied.is_some_and(|last| *last.leader_id == metrics.current_term)
    };
    let Err(error) = raft.wait(None).metrics(leads, "this node leads").await else { return Ok(()) };
    // The wait does not know why openraft has stopped. Each call to it does.
    raft.is_initialized().await.map_err(|fatal| WriteError::stopped(&fatal))?;
    Err(WriteError::Stopped(error.to_string()))
}

pub(crate) async fn confirm_lead<S: State>(raft: &Raft<S>) -> Result<(), WriteError> {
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
