//! A replicated log that runs.

use std::ops::Range;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use lsfs_raft::RaftLog;
use proglog_wire::threads::{blocking, lock};
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};

use super::consensus::{Command, Consensus, Surroundings};
use super::entry::Sequencer;
use super::error::GroupError;
use super::liveness::in_sync::Followers;
use super::liveness::lease::Liveness;
use super::liveness::timer::Timer;
use super::options::{GroupOptions, Replication};
use super::recovery::broken::GIVEN_UP;
use super::recovery::gate::Gate;
use super::recovery::opening::{Opening, exchange_lost, open_alone};
use super::recovery::repair::RepairError;
use super::recovery::restorer::Restorer;
use super::recovery::steward::Steward;
use super::service::GroupService;
use super::state::checkpoint::Checkpoint;
use super::state::files::Opened;
use super::state::loading::load;
use super::state::machine::{STOPPED, Shared, State};
use super::state::stopped::apply_rest;
use super::state::upkeep::Upkeep;
use super::transport::network::write_at;
use super::writer::Writing;
use super::written::{WriteError, Written};
use crate::supervisor::Supervisor;

/// A node that has passed a command on waits this long until it has heard of it itself.
const HEAR_TIME: Duration = Duration::from_secs(5);

/// A replicated log, and the state that its entries lead to.
pub struct Group<S: State> {
    pub(super) consensus: Arc<Consensus>,
    pub(super) followers: Mutex<Followers>,
    /// Members change one after the other.
    pub(super) changing: Arc<tokio::sync::Mutex<()>>,
    log: RaftLog,
    pub(super) shared: Arc<Shared<S>>,
    replication: Option<Replication>,
    supervisor: Supervisor,
    pub(super) gate: Arc<Gate>,
    /// It ends with the group.
    steward: Mutex<JoinSet<()>>,
    /// `None` once the group is stopped.
    upkeep: Mutex<Option<(oneshot::Sender<()>, JoinHandle<Checkpoint>)>>,
}

impl<S: State + Default> Group<S> {
    /// Opens the group in `dir`, or creates it. Without replication, this node is its only member. If it is, it leads on return.
    ///
    /// # Errors
    /// If the files are damaged, or another process has them open.
    pub async fn open(
        dir: &Path,
        options: GroupOptions,
        replication: Option<Replication>,
    ) -> Result<Group<S>, GroupError> {
        let raft_fault = |reason: String| GroupError::Raft { dir: dir.to_path_buf(), reason };
        let node_id = options.node_id;
        let (group, ledger) = replication
            .as_ref()
            .map(|it| (it.group, Arc::clone(&it.local_groups.ledger)))
            .unwrap_or_default();
        let (promise, ledger) = blocking(move || (ledger.promise(group), ledger)).await;
        let opening = replication.clone().map(|replication| Opening {
            dir: dir.to_path_buf(),
            options: options.clone(),
            replication,
            promise: Arc::clone(&promise),
        });
        let Opened { log, mut checkpoint, applied, has_lost_end } = match &opening {
            Some(opening) => opening.open::<S>().await?,
            None => open_alone(dir, &options).await?,
        };
        let (is_new, base) = (log.next_index()? == 1, applied.state.offsets().start);
        let shared = Arc::new(Shared::new(applied));
        if has_lost_end {
            tracing::error!(dir = %dir.display(), "the end of a log is lost, and no other node has it");
            // The old one knows of entries that others will take the place of.
            checkpoint.save(&log, &shared)?;
        }
        let replica = match load(node_id, &log, &shared, &promise).await {
            Ok(replica) => replica,
            Err(error) => {
                let received_compacted = shared.applied().state.compacted_before();
                let restored = match &replication {
                    Some(replication) => exchange_lost(&log, received_compacted, replication).await,
                    None => Ok(0),
                };
                // The next open would not know of it either, and end here again.
                let is_given_up = restored.as_ref().is_err_and(RepairError::is_final)
                    && replication.as_ref().is_some_and(|replication| replication.has_others);
                if is_given_up {
                    tracing::error!(dir = %dir.display(), %error, "a log cannot be repaired, and begins anew");
                    log.set_broken(GIVEN_UP)?;
                } else if let Some(opening) = &opening {
                    let log = log.clone();
                    opening.on_disk(move |opening| opening.note_waiting::<S>(&log, base)).await?;
                }
                checkpoint.close()?;
                log.stop()?;
                return match is_given_up || restored? > 0 {
                    true => Box::pin(Self::open(dir, options, replication)).await,
                    false => Err(raft_fault(error.to_string())),
                };
            }
        };
        let peers = replication.as_ref().map(|replication| Arc::clone(&replication.peers));
        let restorer = Restorer::new(log.clone(), Arc::clone(&shared), Some(group).zip(peers.clone()));
        let (local_groups, heartbeat) = replication
            .as_ref()
            .map(|it| (Arc::clone(&it.local_groups), Duration::from_millis(it.heartbeat_ms.max(1))))
            .unwrap_or_default();
        let around = Surroundings {
            machine: shared.clone(),
            restorer,
            peers,
            throttles: Arc::clone(&local_groups.throttles),
            env: options.env.clone(),
            metrics: options.metrics,
        };
        let consensus = Consensus::start(replica, &local_groups.drivers, around, |timer| {
            let liveness = Liveness::new(Arc::clone(&local_groups.pings), group, heartbeat, timer);
            Gate::new(log.clone(), promise, ledger, liveness)
        });
        consensus.set_cache_bytes(options.stream.cache_bytes);
        let (gate, led) = (Arc::clone(&consensus.gate), consensus.lead_if_alone().await);
        let changing = Arc::<tokio::sync::Mutex<()>>::default();
        let supervisor = Supervisor::default();
        let mut steward = JoinSet::new();
        if let Some(replication) = replication.clone() {
            let (consensus, log, changing) = (Arc::clone(&consensus), log.clone(), Arc::clone(&changing));
            let service = Arc::new(GroupService {
                gate: Arc::clone(&gate),
                shared: Arc::clone(&shared),
                opened_at: gate.promise.get().next_offset,
                consensus,
                log,
                changing,
                receiving: tokio::sync::Mutex::default(),
            });
            replication.local_groups.add(group, service.clone());
            replication.local_groups.end_waiting(group);
            let recovery = Steward { service, replication, env: options.env.clone() };
            steward.spawn(supervisor.watch("replica recovery", recovery.run()));
        }

        if !checkpoint.damaged.is_empty() {
            // The log learns of damage by reading it.
            let (log, damaged) = (log.clone(), checkpoint.damaged.clone());
            blocking(move || damaged.into_iter().for_each(|index| drop(log.read(index)))).await;
        }
        let (stop_upkeep, stop) = oneshot::channel();
        let upkeep = Upkeep {
            consensus: Arc::clone(&consensus),
            log: log.clone(),
            shared: Arc::clone(&shared),
            checkpoint,
        };
        let upkeep = tokio::spawn(supervisor.watch("checkpoints", upkeep.run(stop)));
        let upkeep = Mutex::new(Some((stop_upkeep, upkeep)));
        let group = Group {
            consensus,
            followers: Mutex::default(),
            changing,
            log,
            shared,
            replication,
            supervisor,
            gate,
            steward: Mutex::new(steward),
            upkeep,
        };
        if let Err(WriteError::Stopped(reason)) = led {
            // Its files must be free when it is opened again.
            let _known = group.stop().await;
            return Err(raft_fault(reason));
        }
        if let Some(Replication { group: number, begins_with, .. }) = &group.replication {
            let first = begins_with.first().copied().filter(|_| is_new);
            let preferred = local_groups.take_preferred_leader(*number).or(first);
            group.consensus.set_timer(Some(Timer::new(Arc::clone(&group.gate), preferred)));
        }
        Ok(group)
    }
}

impl<S: State> Group<S> {
    /// The term in which this node leads.
    ///
    /// # Errors
    /// [`WriteError::NotLeader`] if it does not.
    pub fn leading_term(&self) -> Result<u64, WriteError> {
        let term = self.consensus.leading_term()?;
        self.gate
            .leader_after(term)
            .map_or(Ok(term), |(leader, _)| Err(WriteError::NotLeader { leader: Some(leader) }))
    }

    /// What this replica has promised, and whether it has that.
    #[doc(hidden)]
    pub fn promised(&self) -> super::Promised {
        self.gate.promise.get()
    }

    /// Returns when this node leads the log and can write to it.
    ///
    /// # Errors
    /// [`WriteError::Stopped`] if it never will.
    pub async fn wait_for_lead(&self) -> Result<(), WriteError> {
        self.consensus.wait_for_lead().await
    }

    /// Puts a command into the log, after those that were put in before. It gets its final bytes from the sequencer, and
    /// only in this term.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn put(
        &self,
        term: u64,
        command: BytesMut,
        sequencer: Arc<dyn Sequencer>,
    ) -> Result<Writing<S>, WriteError> {
        Writing::begin(&self.consensus, term, Command::Sequenced(command, sequencer))
    }

    /// Writes a command that has its final bytes already, and returns the answer of the state to it. It is durable then,
    /// and applied. If another node leads, it is passed on, and applied here, too.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn write(&self, command: Bytes) -> Result<Bytes, WriteError> {
        match (self.write_here(command.clone()).await, &self.replication) {
            (Err(WriteError::NotLeader { leader: Some(leader) }), Some(Replication { group, peers, .. })) => {
                let Written { index, answer } = write_at(peers, leader, *group, command).await?;
                let mut progress = self.progress();
                let heard = progress.wait_for(|next| *next > index);
                // If it takes longer, the command is written all the same.
                let _late = tokio::time::timeout(HEAR_TIME, heard).await;
                Ok(answer)
            }
            (written, _) => written,
        }
    }

    /// The same, but only if this node leads.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn write_here(&self, command: Bytes) -> Result<Bytes, WriteError> {
        Ok(Writing::<S>::write(&self.consensus, command).await?.answer)
    }

    /// The same, but only in this term.
    #[doc(hidden)]
    pub async fn write_in(&self, term: u64, command: Bytes) -> Result<(), WriteError> {
        Writing::<S>::begin(&self.consensus, term, Command::Final(command))?.written().await.map(drop)
    }

    /// Whether a checkpoint has the applied entries before an index. If not, one is written soon.
    #[doc(hidden)]
    pub fn want_checkpoint(&self, index: u64) -> bool {
        if self.shared.wanted_index.fetch_max(index, Ordering::SeqCst) < index {
            self.shared.upkeep.notify_one();
        }
        self.shared.saved_index.load(Ordering::SeqCst) >= index
    }

    /// Lets the state say that it needs less of this node's log. The rest is purged then.
    #[doc(hidden)]
    pub fn release(&self, release: impl FnOnce(&mut S)) {
        release(&mut self.shared.applied().state);
        self.shared.upkeep.notify_one();
    }

    /// Whether the log has stopped because a majority continued without its last entries. The next open copies it from them.
    #[doc(hidden)]
    pub fn has_given_way(&self) -> bool {
        self.gate.has_given_way()
    }

    /// Why the log has stopped, if it has.
    pub fn fault(&self) -> Option<String> {
        if self.gate.has_given_way() {
            let reason = "the other nodes have gone on without its last entries, or have compacted past them, so it is copied from them";
            return Some(reason.to_string());
        }
        // Raft hears of a failed compaction or rotation only with the next entry, which may never come.
        let of_log = || self.log.failure().map(|failure| failure.to_string());
        self.consensus.fault().or_else(of_log).or_else(|| self.supervisor.failure())
    }

    /// Puts back the entries that are known to be lost, as other nodes have them. Returns how many these were.
    ///
    /// # Errors
    /// If no other node has them now.
    pub async fn restore_lost(&self) -> Result<u64, RepairError> {
        let restored = self.consensus.around.restorer.restore().await;
        if self.log.lost().is_ok_and(|lost| !lost.is_empty()) {
            // The next checkpoint lists what stays lost.
            self.shared.upkeep.notify_one();
        }
        restored
    }

    /// How often other nodes were asked for lost entries since the group was opened.
    #[doc(hidden)]
    pub fn restores(&self) -> u64 {
        self.consensus.around.restorer.attempts.load(Ordering::SeqCst)
    }

    /// Looks at the state.
    pub fn with_state<T>(&self, look: impl FnOnce(&S) -> T) -> T {
        look(&self.shared.applied().state)
    }

    /// The state after all entries of this replica, committed or not. It waits for the disk.
    #[doc(hidden)]
    pub fn final_state(&self) -> Result<S, GroupError>
    where
        S: Clone,
    {
        let applied = self.shared.applied().clone();
        apply_rest(&self.log, applied)
    }

    /// Looks at the state, if an entry of this term is applied already.
    pub fn with_state_of_term<T>(&self, term: u64, look: impl FnOnce(&S) -> T) -> Option<T> {
        let applied = self.shared.applied();
        applied.last.is_some_and(|last| last.term == term).then(|| look(&applied.state))
    }

    /// Index of the next entry to be applied; changes whenever that does.
    pub fn progress(&self) -> watch::Receiver<u64> {
        self.shared.progress.subscribe()
    }

    /// The commands of the first of these entries, if memory has them. An entry of Raft's own has none.
    #[doc(hidden)]
    pub fn recent(&self, indexes: Range<u64>, enough_bytes: usize) -> Option<Vec<Option<Bytes>>> {
        // The cache counts the memory of entries, which is up to four times that of their commands.
        self.consensus.cached_commands(indexes, enough_bytes.saturating_mul(4).max(4096))
    }

    /// Sets the memory for the newest entries.
    #[doc(hidden)]
    pub fn set_cache_bytes(&self, bytes: usize) {
        self.consensus.set_cache_bytes(bytes);
    }

    /// The log, for reading.
    pub fn log(&self) -> &RaftLog {
        &self.log
    }

    /// Ends the group in good order. Commands on their way fail or are written. The second call does nothing.
    ///
    /// # Errors
    /// If something could not be written.
    pub async fn stop(&self) -> Result<(), GroupError> {
        let upkeep = lock(&self.upkeep).take();
        let Some((stop_upkeep, upkeep)) = upkeep else { return Ok(()) };
        if let Some(Replication { group, local_groups, .. }) = &self.replication {
            local_groups.remove(*group);
        }
        lock(&self.steward).abort_all();
        self.consensus.set_timer(None);
        // It may have ended with its runtime.
        let _ended = stop_upkeep.send(());
        let raft_fault = |reason: String| GroupError::Raft { dir: self.log.dir().to_path_buf(), reason };
        let checkpoint = upkeep.await.map_err(|error| raft_fault(error.to_string()));
        self.consensus.stop().await;
        // Readers that wait for entries should not wait for ever.
        self.shared.progress.send_replace(STOPPED);
        let (log, shared) = (self.log.clone(), Arc::clone(&self.shared));
        let close = move || {
            // All of it is closed, whatever fails: somebody may open it again.
            let closed = checkpoint.and_then(|mut checkpoint| {
                let saved = checkpoint.save(&log, &shared);
                let closed = checkpoint.close();
                saved?;
                closed
            });
            log.stop()?;
            closed
        };
        blocking(close).await
    }
}

impl<S: State> Drop for Group<S> {
    /// The pings of the node must not vouch for a group that nobody has.
    fn drop(&mut self) {
        self.consensus.set_timer(None);
    }
}
