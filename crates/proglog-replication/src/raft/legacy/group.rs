//! A replicated log that runs.

use std::ops::Range;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use lsfs_raft::RaftLog;
use lsfs_raft::openraft::{LogReader, LogStore};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::storage::RaftLogStorage;
use openraft::{Config, SnapshotPolicy};
use proglog_wire::threads::{blocking, lock};
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};

use super::consensus::{Consensus, Parts};
use super::entry::{Entry, Sequencer, Types};
use super::gate::Gate;
use super::lead::wait_for_lead;
use super::lease::Liveness;
use super::machine::{Machine, STOPPED, Shared, State};
use super::network::{Network, write_at};
use super::restorer::Restorer;
use super::service::GroupService;
use super::steward::Steward;
use super::store::Store;
use super::timer::Timer;
use super::upkeep::Upkeep;
use super::writer::{Writer, Writing};
use crate::raft::error::GroupError;
use crate::raft::liveness::in_sync::Followers;
use crate::raft::options::{GroupOptions, Replication};
use crate::raft::recovery::broken::GIVEN_UP;
use crate::raft::recovery::opening::{Opening, exchange_lost, open_alone};
use crate::raft::recovery::repair::RepairError;
use crate::raft::state::checkpoint::Checkpoint;
use crate::raft::state::files::Opened;
use crate::raft::state::stopped::apply_rest;
use crate::raft::written::{WriteError, Written};
use crate::supervisor::Supervisor;

/// openraft waits this long for the answer to a heartbeat, and twice as long for a vote.
const ANSWER_MS: u64 = 1000;
/// Its lease is longer than any pause between heartbeats. [`Liveness`] decides in its place.
const LEASE_MS: u64 = 24 * 60 * 60 * 1000;
/// A node that has passed a command on waits this long until it has heard of it itself.
const HEAR_TIME: Duration = Duration::from_secs(5);

/// A replicated log, and the state that its entries lead to.
pub(crate) struct Group<S: State> {
    pub(crate) consensus: Arc<Consensus<S>>,
    writer: Arc<Writer<S>>,
    pub(crate) followers: Mutex<Followers>,
    /// Members change one after the other.
    pub(crate) changing: Arc<tokio::sync::Mutex<()>>,
    log: RaftLog,
    /// For the newest entries. `None` once the group is stopped, since it keeps files open.
    reader: Mutex<Option<LogReader<Types>>>,
    shared: Arc<Shared<S>>,
    replication: Option<Replication>,
    restorer: Arc<Restorer>,
    supervisor: Supervisor,
    pub(crate) gate: Arc<Gate>,
    /// It ends with the group, and so does the timer.
    steward: Mutex<JoinSet<()>>,
    /// `None` once the group is stopped.
    upkeep: Mutex<Option<(oneshot::Sender<()>, JoinHandle<Checkpoint>)>>,
}

impl<S: State + Default> Group<S> {
    /// Opens the group in `dir`, or creates it. Without replication, this node is its only member. If it is, it leads on return.
    ///
    /// # Errors
    /// If the files are damaged, or another process has them open.
    pub(crate) async fn open(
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
        let snapshots = lsfs_raft::openraft::SnapshotStore::new(&log)?;
        let (is_new, base) = (log.next_index()? == 1, applied.state.offsets().start);
        let (pings, heartbeat_ms) = replication
            .as_ref()
            .map(|it| (Arc::clone(&it.local_groups.pings), it.heartbeat_ms.max(1)))
            .unwrap_or_default();
        let gate = Gate::new(
            log.clone(),
            promise,
            ledger,
            Liveness::new(pings, group, Duration::from_millis(heartbeat_ms)),
        );
        let config = Config {
            cluster_name: "proglog".to_string(),
            // The state says where the log begins: a snapshot is built when that has moved.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: 0,
            purge_batch_size: 1,
            enable_tick: false,
            heartbeat_interval: ANSWER_MS,
            election_timeout_min: 2 * ANSWER_MS,
            election_timeout_max: LEASE_MS,
            // Each start leads in a new term. So what an earlier life wrote is applied when the first entry of the term is.
            enable_leader_restore: Some(false),
            // A follower may have lost the end of its log. It gets that again.
            allow_log_reversion: Some(true),
            // Nothing records these statistics, and the default reserves 160 KiB for each group.
            log_stage_capacity: Some(1),
            ..Config::default()
        };
        let config = config.validate().map_err(|error| raft_fault(error.to_string()))?;
        let shared = Arc::new(Shared::new(applied));
        if has_lost_end {
            tracing::error!(dir = %dir.display(), "the end of a log is lost, and no other node has it");
            // The old one knows of entries that others will take the place of.
            checkpoint.save(&log, &shared)?;
        }
        let machine = Machine { shared: Arc::clone(&shared), snapshots: snapshots.clone(), log: log.clone() };
        let metrics = Arc::clone(&options.metrics);
        let mut store = LogStore::new(&log)?.timed(move |time| metrics.sync.record(time));
        let reader = Mutex::new(Some(store.get_log_reader().await));
        let others = replication.as_ref().map(|replication| (group, Arc::clone(&replication.peers)));
        let restorer = Arc::new(Restorer::new(log.clone(), Arc::clone(&shared), others));
        let store = Store {
            log: store,
            restorer: Arc::clone(&restorer),
            gate: Arc::clone(&gate),
            offsets_of: S::offsets_of,
        };
        let network = Network {
            peers: replication.as_ref().map(|replication| Arc::clone(&replication.peers)),
            group,
            gate: Some(Arc::clone(&gate)),
        };
        let parts = Parts { node: node_id, config, network, store, machine };
        let raft = match parts.start().await {
            Ok(raft) => raft,
            Err(error) => {
                // openraft has read the log, and may have met damage that nobody knew of.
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
        let consensus = Consensus::new(raft, parts, options.metrics).await;
        let writer = Writer::new(Arc::clone(&consensus), Arc::clone(&gate));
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
                writer: Arc::clone(&writer),
                snapshots,
                log,
                changing,
                receiving: tokio::sync::Mutex::default(),
            });
            replication.local_groups.add(group, service.clone());
            replication.local_groups.end_waiting(group);
            let recovery = Steward { service, replication, env: options.env.clone() };
            steward.spawn(supervisor.watch("replica recovery", recovery.run()));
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
            writer,
            followers: Mutex::default(),
            changing,
            log,
            reader,
            shared,
            replication,
            restorer,
            supervisor,
            gate,
            steward: Mutex::new(steward),
            upkeep,
        };
        if let Some(raft) = group.consensus.running()
            && let Err(error) = raft.is_initialized().await
        {
            // Its files must be free when it is opened again.
            let _known = group.stop().await;
            return Err(raft_fault(error.to_string()));
        }
        if let Some(replication) = &group.replication {
            let is_first = is_new && replication.begins_with.first() == Some(&node_id);
            let timer = Timer::new(Arc::clone(&group.consensus), Arc::clone(&group.gate), is_first);
            lock(&group.steward).spawn(group.supervisor.watch("election timer", timer.run()));
        }
        Ok(group)
    }
}

impl<S: State> Group<S> {
    /// The term in which this node leads.
    ///
    /// # Errors
    /// [`WriteError::NotLeader`] if it does not.
    pub(crate) fn leading_term(&self) -> Result<u64, WriteError> {
        let term = self.consensus.leading_term()?;
        self.gate
            .leader_after(term)
            .map_or(Ok(term), |(leader, _)| Err(WriteError::NotLeader { leader: Some(leader) }))
    }

    /// What this replica has promised, and whether it has that.
    #[doc(hidden)]
    pub(crate) fn promised(&self) -> crate::raft::Promised {
        self.gate.promise.get()
    }

    /// Returns when this node leads the log and can write to it.
    ///
    /// # Errors
    /// [`WriteError::Stopped`] if it never will.
    pub(crate) async fn wait_for_lead(&self) -> Result<(), WriteError> {
        match self.consensus.running() {
            Some(raft) => wait_for_lead(raft).await,
            None => self.consensus.check(),
        }
    }

    /// Puts a command into the log, after those that were put in before. It gets its final bytes from the sequencer, and
    /// only in this term.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub(crate) async fn put(
        &self,
        term: u64,
        command: BytesMut,
        sequencer: Arc<dyn Sequencer>,
    ) -> Result<Writing<S>, WriteError> {
        self.writer.begin(term, move || sequencer.place(command)).await
    }

    /// Writes a command that has its final bytes already, and returns the answer of the state to it. It is durable then,
    /// and applied. If another node leads, it is passed on, and applied here, too.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub(crate) async fn write(&self, command: Bytes) -> Result<Bytes, WriteError> {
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
    pub(crate) async fn write_here(&self, command: Bytes) -> Result<Bytes, WriteError> {
        Ok(self.writer.write(command).await?.answer)
    }

    /// The same, but only in this term.
    #[doc(hidden)]
    pub(crate) async fn write_in(&self, term: u64, command: Bytes) -> Result<(), WriteError> {
        self.writer.begin(term, move || command).await?.written().await.map(drop)
    }

    /// Whether a checkpoint has the applied entries before an index. If not, one is written soon.
    #[doc(hidden)]
    pub(crate) fn want_checkpoint(&self, index: u64) -> bool {
        if self.shared.wanted_index.fetch_max(index, Ordering::SeqCst) < index {
            self.shared.upkeep.notify_one();
        }
        self.shared.saved_index.load(Ordering::SeqCst) >= index
    }

    /// Lets the state say that it needs less of this node's log. The rest is purged then.
    #[doc(hidden)]
    pub(crate) fn release(&self, release: impl FnOnce(&mut S)) {
        release(&mut self.shared.applied().state);
        self.shared.upkeep.notify_one();
    }

    /// Whether the log has stopped because a majority continued without its last entries. The next open copies it from them.
    #[doc(hidden)]
    pub(crate) fn has_given_way(&self) -> bool {
        self.gate.has_given_way()
    }

    /// Why the log has stopped, if it has.
    pub(crate) fn fault(&self) -> Option<String> {
        if self.gate.has_given_way() {
            let reason = "the other nodes have gone on without its last entries, or have compacted past them, so it is copied from them";
            return Some(reason.to_string());
        }
        let mut metrics = self.consensus.metrics();
        let fatal = metrics.borrow_and_update().running_state.as_ref().err().map(ToString::to_string);
        // A task that has panicked says nothing more, not even that.
        let has_ended = matches!(metrics.changed().now_or_never(), Some(Err(_)));
        // Raft hears of a failed compaction or rotation only with the next entry, which may never come.
        let fatal = fatal.or_else(|| self.log.failure().map(|failure| failure.to_string()));
        let fatal = fatal.or_else(|| self.supervisor.failure());
        fatal.or_else(|| has_ended.then(|| "its task has ended".to_string()))
    }

    /// Puts back the entries that are known to be lost, as other nodes have them. Returns how many these were.
    ///
    /// # Errors
    /// If no other node has them now.
    pub(crate) async fn restore_lost(&self) -> Result<u64, RepairError> {
        self.restorer.restore().await
    }

    /// How often other nodes were asked for lost entries since the group was opened.
    #[doc(hidden)]
    pub(crate) fn restores(&self) -> u64 {
        self.restorer.attempts.load(Ordering::SeqCst)
    }

    /// Looks at the state.
    pub(crate) fn with_state<T>(&self, look: impl FnOnce(&S) -> T) -> T {
        look(&self.shared.applied().state)
    }

    /// The state after all entries of this replica, committed or not. It waits for the disk.
    #[doc(hidden)]
    pub(crate) fn final_state(&self) -> Result<S, GroupError>
    where
        S: Clone,
    {
        let applied = self.shared.applied().clone();
        apply_rest(&self.log, applied)
    }

    /// Looks at the state, if an entry of this term is applied already.
    pub(crate) fn with_state_of_term<T>(&self, term: u64, look: impl FnOnce(&S) -> T) -> Option<T> {
        let applied = self.shared.applied();
        applied.last.is_some_and(|last| last.term == term).then(|| look(&applied.state))
    }

    /// Index of the next entry to be applied; changes whenever that does.
    pub(crate) fn progress(&self) -> watch::Receiver<u64> {
        self.shared.progress.subscribe()
    }

    /// The commands of the first of these entries, if memory has them. An entry of Raft's own has none.
    #[doc(hidden)]
    pub(crate) fn recent(&self, indexes: Range<u64>, enough_bytes: usize) -> Option<Vec<Option<Bytes>>> {
        // The cache counts the memory of entries, which is up to four times that of their commands.
        let entries =
            lock(&self.reader).as_ref()?.cached(indexes, enough_bytes.saturating_mul(4).max(4096))?;
        Some(entries.iter().map(Entry::command).collect())
    }

    /// Sets the memory for the newest entries.
    #[doc(hidden)]
    pub(crate) fn set_cache_bytes(&self, bytes: usize) {
        lock(&self.reader).iter().for_each(|reader| reader.set_cache_bytes(bytes));
    }

    /// The log, for reading.
    pub(crate) fn log(&self) -> &RaftLog {
        &self.log
    }

    /// Ends the group in good order. Commands on their way fail or are written. The second call does nothing.
    ///
    /// # Errors
    /// If something could not be written.
    pub(crate) async fn stop(&self) -> Result<(), GroupError> {
        let upkeep = lock(&self.upkeep).take();
        let Some((stop_upkeep, upkeep)) = upkeep else { return Ok(()) };
        if let Some(Replication { group, local_groups, .. }) = &self.replication {
            local_groups.remove(*group);
        }
        lock(&self.steward).abort_all();
        lock(&self.reader).take();
        // It may have ended with its runtime.
        let _ended = stop_upkeep.send(());
        let raft_fault = |reason: String| GroupError::Raft { dir: self.log.dir().to_path_buf(), reason };
        let checkpoint = upkeep.await.map_err(|error| raft_fault(error.to_string()));
        let ended = self.consensus.stop().await.map_err(|error| raft_fault(error.to_string()));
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
        ended.and(blocking(close).await)
    }
}
