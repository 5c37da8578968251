//! What only a leader does: confirmed reads and changes of members.

use std::collections::BTreeSet;

use tokio::time::timeout_at;

use super::Consensus;
use super::proposals::not_leader;
use crate::raft::configuration::Configuration;
use crate::raft::deadline::deadline_after;
use crate::raft::entry::LogId;
use crate::raft::liveness::lease::HEARD_WITHIN;
use crate::raft::replica::Replica;
use crate::raft::written::WriteError;

impl Consensus {
    /// A leader that has stopped keeps its term here, and says why when it is used.
    pub(crate) fn leading_term(&self) -> Result<u64, WriteError> {
        self.read(|replica| if replica.is_leader() { Ok(replica.term()) } else { Err(not_leader(replica)) })
    }

    pub(crate) async fn wait_for_lead(&self) -> Result<(), WriteError> {
        self.wait_for(|replica| replica.is_established().then_some(())).await
    }

    /// Elects the only member of a group, and waits until it can write.
    pub(crate) async fn lead_if_alone(&self) -> Result<(), WriteError> {
        if self.gate.may_stand() && self.read(Replica::is_only_member) {
            self.step(Replica::pre_campaign)?;
            self.wait_for_lead().await?;
        }
        Ok(())
    }

    /// Raft's read index. A quorum is asked each time: a lease is not enough, since a follower forgets it when it restarts.
    pub(crate) async fn confirm_lead(&self) -> Result<(), WriteError> {
        let (term, committed) = self.read(|replica| (replica.term(), replica.committed()));
        self.confirm_quorum(term, None).await?;
        self.wait_as_leader(term, |replica| replica.is_established() && replica.log().applied() >= committed)
            .await
    }

    /// Waits until a quorum of `members`, or of the present ones, has answered a request that is sent from now on.
    pub(crate) async fn confirm_quorum(
        &self,
        term: u64,
        members: Option<&Configuration>,
    ) -> Result<(), WriteError> {
        let round = self.step(|replica| match replica.takes_proposals() {
            true => Ok(replica.heartbeat(|_| true)),
            false => Err(not_leader(replica)),
        })??;
        let confirmed = self.wait_as_leader(term, |replica| {
            members.unwrap_or(replica.members()).is_quorum(|node| replica.has_acked(node, round))
        });
        let in_time = timeout_at(deadline_after(HEARD_WITHIN), confirmed).await;
        in_time.unwrap_or(Err(WriteError::NotLeader { leader: None }))
    }

    /// Waits for a condition, as long as this replica leads in `term`.
    pub(crate) async fn wait_as_leader(
        &self,
        term: u64,
        is_met: impl Fn(&Replica) -> bool,
    ) -> Result<(), WriteError> {
        let decided = self.wait_for(|replica| match replica.is_leader() && replica.term() == term {
            true => is_met(replica).then_some(Ok(())),
            false => Some(Err(not_leader(replica))),
        });
        decided.await?
    }

    /// Changes the members, through a joint configuration if the voters change, and returns the last entry of the change once it
    /// is applied. `edit` gets the voters and all nodes. It also completes a change that an earlier leader has begun.
    pub(crate) async fn reconfigure(
        &self,
        edit: impl FnOnce(&mut BTreeSet<u64>, &mut BTreeSet<u64>),
    ) -> Result<LogId, WriteError> {
        let term = self.leading_term()?;
        self.wait_as_leader(term, Replica::is_established).await?;
        let mut present = self.read(|replica| replica.members().clone());
        let (mut voters, mut nodes) = (present.new_voters(), present.nodes.clone());
        edit(&mut voters, &mut nodes);
        loop {
            let mut next = present.toward(&voters);
            next.nodes = next.voters().chain(nodes.iter().copied()).collect();
            let (id, outcome) = self.update(|core| {
                let replica = &mut core.replica;
                let is_unchanged = replica.term() == term && *replica.members() == present;
                if !(is_unchanged
                    && next.is_valid()
                    && replica.can_reconfigure()
                    && self.gate.liveness.has_lease(replica))
                {
                    return Err(not_leader(replica));
                }
                let id = replica.propose_configuration(&next);
                Ok((id, core.proposals.await_entry(id)))
            })??;
            outcome.await.map_err(|_| self.stop_reason())??;
            if !next.is_joint() {
                return Ok(id);
            }
            present = next;
        }
    }
}
