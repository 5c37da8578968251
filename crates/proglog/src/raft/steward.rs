//! Brings a replica that doubts its log back into its group. docs/design/0026-healing.md says why each way is safe.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use lsfs::Env;
use openraft::Vote;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::VoteRequest;
use tokio::time::{Instant, sleep};

use super::conflict::give_way;
use super::entry::log_id;
use super::error::GroupError;
use super::group::Replication;
use super::losses::{Cause, Loss};
use super::machine::State;
use super::network::write_at;
use super::opening::{NOBODY, SHORT};
use super::promise::{End, Trust};
use super::repair::readmit;
use super::service::{GroupService, LocalGroup};
use super::standing::{LEAP, Standings, answers, leap_from};
use super::written::WriteError;
use crate::threads::{blocking, lock};

/// The others are asked again after the first time, and then less and less often.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));
/// After this time, the last voters are not just about to answer.
const START_TIME: Duration = Duration::from_secs(3);

pub(super) struct Steward<S: State> {
    pub(super) service: Arc<GroupService<S>>,
    pub(super) replication: Replication,
    pub(super) env: Env,
    /// What the log must say after a leap, since the missing replicas may have given out numbers.
    pub(super) unwritten: Mutex<Option<Bytes>>,
}

impl<S: State> Steward<S> {
    pub(super) async fn run(self) {
        let gate = &self.service.gate;
        let mut opened_in = Some(gate.promise.get().term);
        while gate.closed_by.get().is_none() {
            self.heal(&mut opened_in).await;
            if gate.log.broken().is_ok_and(|mark| mark.as_deref() == Some(SHORT)) {
                let log = gate.log.clone();
                let _at_next_start = blocking(move || log.set_fixed()).await;
            }
            match self.write_unwritten().await {
                Ok(()) => gate.promise.trouble.notified().await,
                Err(_) => sleep(PAUSES.0).await,
            }
        }
    }

    /// Returns when the replica has all and follows, or must be opened again.
    async fn heal(&self, opened_in: &mut Option<u64>) {
        let GroupService { raft, gate, .. } = &*self.service;
        let (dir, begun) = (gate.log.dir().display(), Instant::now());
        let (mut pause, mut most_since, mut is_said) = (PAUSES.0, None, false);
        loop {
            let stepped = self.step(&mut most_since).await;
            let promised = gate.promise.get();
            raft.runtime_config().elect(gate.may_stand());
            if self.is_led() && opened_in.take().is_some_and(|term| promised.term < term + LEAP) {
                // A leader that was elected in the usual way has all.
                let (Replication { group, local_groups, .. }, env) =
                    (self.replication.clone(), self.env.clone());
                blocking(move || local_groups.losses.drop_remains(&env, group)).await;
            }
            if promised.is_kept() && lock(&gate.rival).is_none() || gate.closed_by.get().is_some() {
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

    async fn write_unwritten(&self) -> Result<(), WriteError> {
        let Some(command) = lock(&self.unwritten).clone() else { return Ok(()) };
        let Replication { group, peers, .. } = &self.replication;
        match self.service.writer.write(command.clone()).await {
            Err(WriteError::NotLeader { leader: Some(leader) }) => {
                write_at(peers, leader, *group, command).await
            }
            written => written,
        }?;
        lock(&self.unwritten).take();
        Ok(())
    }

    /// Whether the leader of the present term has called.
    fn is_led(&self) -> bool {
        let gate = &self.service.gate;
        let promised = gate.promise.get();
        promised.trust == Trust::Sure && gate.leader_after(promised.term.saturating_sub(1)).is_some()
    }

    /// Asks the others once. `most_since` is the time from which on a majority has answered.
    async fn step(&self, most_since: &mut Option<Instant>) -> Result<(), GroupError> {
        let (gate, Replication { group, peers, local_groups, has_others, .. }) =
            (&self.service.gate, &self.replication);
        let rival = *lock(&gate.rival);
        if let Some(rival) = rival {
            give_way(self, rival).await?;
        }
        if gate.promise.get().is_kept() || gate.closed_by.get().is_some() {
            return Ok(());
        }
        let here = peers.node();
        let mut heard = Standings::ask(peers, *group, self.service.standing().await).await;
        heard.0.retain(|node, one| one.runs && gate.ledger.has_met(*node));
        let Some(own) = heard.0.get(&here) else { return Ok(()) };
        let (trust, floor, silent) = (own.promised.trust, own.promised.floor, heard.silent());
        *most_since = heard.are_most().then(|| most_since.unwrap_or_else(Instant::now));
        let has_waited = |time: Duration| most_since.is_some_and(|since| since.elapsed() >= time);
        let is_proven = silent.is_empty() && heard.remember_without(here);
        let held = heard.newest_beside(here, |other| other.held);
        let promised = heard.newest_beside(here, |other| other.held.max(other.floor));
        match trust {
            // What only this replica had was never committed.
            Trust::Sure if is_proven && promised < floor => self.settle(trust, promised, 0).await,
            Trust::Sure => Ok(()),
            Trust::Blind if is_proven => self.settle(trust, promised, heard.term()).await,
            Trust::Blind if !has_others && own.leads && own.voters.iter().flatten().eq([&here]) => {
                let loss = Loss::new(&self.env, *group, Cause::OldCopy, self.service.opened_at, None);
                local_groups.note(loss).await?;
                self.settle(trust, floor, 0).await
            }
            Trust::Unsure
                if !heard.voters().is_empty() && silent.iter().all(|node| !answers(peers, *node)) =>
            {
                self.settle(trust, floor.max(held), heard.term()).await
            }
            Trust::Unsure if has_waited(gate.ledger.patience()) => {
                tracing::warn!(dir = %gate.log.dir().display(), ?silent, "a replica looks whole, and goes on without the word of these nodes");
                self.settle(trust, floor.max(held), leap_from(heard.term(), &self.env)).await?;
                *lock(&self.unwritten) = S::skip_lost(0..0, 0, 0).map(Bytes::from);
                Ok(())
            }
            Trust::Unsure if !has_waited(START_TIME) => Ok(()),
            Trust::Unsure | Trust::Blind => {
                let may_lead = |node: &u64| heard.0.get(node).map_or(!answers(peers, *node), |one| one.leads);
                for leader in peers.others().filter(may_lead) {
                    if let Some(floor) = readmit(peers, leader, *group).await {
                        return self.settle(trust, floor, floor.term).await;
                    }
                }
                Ok(())
            }
        }
    }

    /// Lets the replica act as if it had this log and had voted in this term, unless it has new doubts since it had that trust.
    async fn settle(&self, trust: Trust, floor: End, term: u64) -> Result<(), GroupError> {
        let GroupService { raft, gate, .. } = &*self.service;
        if raft.metrics().borrow_watched().current_term < term {
            let mut request = VoteRequest::new(Vote::new(term, NOBODY), Some(log_id(term, 0)));
            request.leadership_transfer = true;
            let stopped =
                |fatal: _| GroupError::Raft { dir: gate.log.dir().to_path_buf(), reason: format!("{fatal}") };
            raft.vote(request).await.map_err(stopped)?;
        }
        tracing::debug!(node = raft.node_id(), dir = %gate.log.dir().display(), ?trust, ?floor, term, "a replica knows its promises");
        let settled = gate.change(|promised| {
            if promised.trust == trust {
                (promised.trust, promised.floor) = (Trust::Sure, floor);
            }
        });
        Ok(settled.await?)
    }
}
