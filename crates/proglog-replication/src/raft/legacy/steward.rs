//! Brings a replica that doubts its log back into its group. docs/design/0026-healing.md says why each way is safe.

use std::sync::Arc;
use std::time::Duration;

use lsfs::Env;
use openraft::Vote;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::VoteRequest;
use proglog_wire::threads::{blocking, lock};
use tokio::time::{Instant, sleep};

use super::conflict::give_way;
use super::entry::log_id;
use super::lead::NOBODY;
use super::machine::State;
use super::service::{GroupService, LocalGroup};
use crate::raft::error::GroupError;
use crate::raft::options::Replication;
use crate::raft::planted::Bug;
use crate::raft::recovery::broken::{GIVEN_UP, SHORT};
use crate::raft::recovery::leap::leap_from;
use crate::raft::recovery::losses::{Cause, Loss};
use crate::raft::recovery::promise::{End, Promised, Trust};
use crate::raft::recovery::repair::readmit;
use crate::raft::recovery::standing::{Detail, Standings, answers};

/// The others are asked again after the first time, and then less and less often.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));
/// After this time, the last voters are not just about to answer.
const START_TIME: Duration = Duration::from_secs(3);

pub(crate) struct Steward<S: State> {
    pub(crate) service: Arc<GroupService<S>>,
    pub(crate) replication: Replication,
    pub(crate) env: Env,
}

impl<S: State> Steward<S> {
    pub(crate) async fn run(self) {
        let gate = &self.service.gate;
        while !gate.has_given_way() {
            self.heal().await;
            if gate.log.broken().is_ok_and(|mark| mark.as_deref() == Some(SHORT)) {
                let log = gate.log.clone();
                let _at_next_start = blocking(move || log.set_fixed()).await;
            }
            gate.promise.trouble.notified().await;
        }
    }

    /// Returns when the replica has all and follows, or must be opened again.
    async fn heal(&self) {
        let gate = &self.service.gate;
        let (dir, begun) = (gate.log.dir().display(), Instant::now());
        let (mut pause, mut most_since, mut is_said, mut was_led) = (PAUSES.0, None, false, false);
        loop {
            let stepped = self.step(&mut most_since).await;
            let promised = gate.promise.get();
            gate.liveness.timer.notify_one();
            was_led |= self.is_led();
            if self.is_led() || was_led && promised.is_kept() {
                let (Replication { group, local_groups, .. }, env) =
                    (self.replication.clone(), self.env.clone());
                blocking(move || {
                    local_groups.losses.drop_remains(&env, group, promised.term, promised.is_kept())
                })
                .await;
            }
            if promised.is_kept() && lock(&gate.rival).is_none() || gate.has_given_way() {
                return;
            }
            if (stepped.is_err() || !self.is_led() && begun.elapsed() > START_TIME)
                && !std::mem::replace(&mut is_said, true)
            {
                let error = stepped.err().map(tracing::field::display);
                tracing::warn!(%dir, error, "a replica cannot show that it has all it has acknowledged, and waits for the others");
            }
            sleep(pause).await;
            pause = PAUSES.1.min(2 * pause);
        }
    }

    /// Whether the leader of the present term has called.
    fn is_led(&self) -> bool {
        let gate = &self.service.gate;
        let promised = gate.promise.get();
        promised.takes_part() && gate.leader_after(promised.term.saturating_sub(1)).is_some()
    }

    /// Asks the others once. `most_since` is the time at which a majority first answered, and was not enough.
    async fn step(&self, most_since: &mut Option<Instant>) -> Result<(), GroupError> {
        let (gate, Replication { group, peers, local_groups, has_others, .. }) =
            (&self.service.gate, &self.replication);
        let rival = *lock(&gate.rival);
        if let Some(rival) = rival {
            give_way(&self.service, &self.replication, &self.env, rival).await?;
        }
        if gate.promise.get().is_kept() || gate.has_given_way() {
            return Ok(());
        }
        let here = peers.node();
        let own = self.service.standing(Detail::Promises).await;
        let is_restored = own.as_ref().is_some_and(|own| self.is_restored(&own.promised));
        let detail = if is_restored { Detail::Compaction } else { Detail::Promises };
        let mut heard = Standings::ask(peers, &local_groups.pings, *group, detail, own).await;
        heard.0.retain(|node, one| one.runs && gate.ledger.has_met(*node));
        let Some(own) = heard.0.get(&here) else { return Ok(()) };
        let (Promised { trust, floor, borrowed, .. }, silent) = (own.promised, heard.silent());
        if !is_restored && self.is_restored(&own.promised) {
            // A peer has only now said so, and the answers lack how far the logs are compacted.
            return Ok(());
        }
        let is_outdated =
            is_restored && heard.have_compacted_past(&own.promised) && !Bug::KeepsRestoredLog.is_planted();
        let is_proven = silent.is_empty() && heard.remember_without(here);
        let held = heard.newest_beside(here, |other| other.held);
        let promised = heard.newest_beside(here, |other| other.held.max(other.floor));
        if borrowed.is_some_and(|borrowed| borrowed <= held) {
            *most_since = None;
            return Ok(());
        }
        let waited = heard.are_most().then(|| most_since.get_or_insert_with(Instant::now).elapsed());
        match trust {
            // What only this replica had was never committed.
            Trust::Sure if is_proven && promised < floor => self.settle(trust, promised, 0).await,
            Trust::Sure => Ok(()),
            Trust::Blind if is_proven && is_outdated => self.copy_again(promised, heard.term()).await,
            Trust::Blind if is_proven => self.settle(trust, promised, heard.term()).await,
            Trust::Blind if !has_others && own.leads && own.voters.iter().flatten().eq([&here]) => {
                let loss = Loss::new(&self.env, *group, Cause::OldCopy, self.service.opened_at, None);
                local_groups.note(loss).await?;
                self.settle(trust, floor, 0).await
            }
            Trust::Unsure
                if !heard.voters().is_empty() && silent.iter().all(|node| !answers(peers, *node)) =>
            {
                self.settle(trust, held, heard.term()).await
            }
            Trust::Unsure if waited >= Some(gate.ledger.patience()) => {
                tracing::warn!(dir = %gate.log.dir().display(), ?silent, "a replica looks whole, and goes on without the word of these nodes");
                self.settle(trust, held, leap_from(heard.term(), &self.env)).await
            }
            Trust::Unsure if waited < Some(START_TIME) || borrowed.is_some() => Ok(()),
            Trust::Unsure | Trust::Blind => {
                let may_lead = |node: &u64| heard.0.get(node).map_or(!answers(peers, *node), |one| one.leads);
                for leader in peers.others().filter(may_lead) {
                    if let Some(floor) = readmit(peers, leader, *group).await {
                        // A leader that cannot be asked may have compacted, too.
                        return match is_outdated || is_restored && !answers(peers, leader) {
                            true => self.copy_again(floor, floor.term).await,
                            false => self.settle(trust, floor, floor.term).await,
                        };
                    }
                }
                Ok(())
            }
        }
    }

    /// A log whose state needs all commands is never compacted, so a restore is like any other loss of its end.
    fn is_restored(&self, promised: &Promised) -> bool {
        !S::NEEDS_ALL && self.service.gate.ledger.is_restored(promised)
    }

    /// Discards a restored log. Catching up would skip the tombstones and transaction markers that the others have removed
    /// since, and keep the records that those deleted.
    async fn copy_again(&self, floor: End, term: u64) -> Result<(), GroupError> {
        let GroupService { consensus, gate, .. } = &*self.service;
        tracing::warn!(dir = %gate.log.dir().display(), "a restored replica is older than the last compaction, and is copied from the other nodes");
        let log = gate.log.clone();
        blocking(move || log.set_broken(GIVEN_UP)).await?;
        let released = gate.change(|promised| {
            (promised.trust, promised.floor, promised.held) = (Trust::Sure, floor, End::default());
            promised.term = promised.term.max(term);
            gate.give_way();
        });
        let saved = released.await;
        let _ended = consensus.stop().await;
        Ok(saved?)
    }

    /// Lets the replica act as if it had this log and had voted in this term, unless it has new doubts since it had that trust.
    async fn settle(&self, trust: Trust, floor: End, term: u64) -> Result<(), GroupError> {
        let GroupService { consensus, gate, .. } = &*self.service;
        if consensus.metrics().borrow_watched().current_term < term {
            let mut request = VoteRequest::new(Vote::new(term, NOBODY), Some(log_id(term, 0)));
            request.leadership_transfer = true;
            let stopped =
                |fatal: _| GroupError::Raft { dir: gate.log.dir().to_path_buf(), reason: format!("{fatal}") };
            async { consensus.raft().await?.vote(request).await }.await.map_err(stopped)?;
        }
        tracing::debug!(node = consensus.node, dir = %gate.log.dir().display(), ?trust, ?floor, term, "a replica knows its promises");
        let settled = gate.change(|promised| match trust {
            _ if promised.trust != trust => {}
            Trust::Unsure => promised.borrowed = Some(floor),
            Trust::Blind | Trust::Sure => (promised.trust, promised.floor) = (Trust::Sure, floor),
        });
        Ok(settled.await?)
    }
}
