//! A replicated log that runs.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use lsfs::{Env, StreamOptions};
use lsfs_raft::openraft::{LogStore, SnapshotData, SnapshotStore, Stored};
use lsfs_raft::{EntryKind, LogOptions, RaftLog};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::impls::EmptyNode;
use openraft::{Config, Membership, RaftMetrics, SnapshotPolicy};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::checkpoint::Checkpoint;
use super::entry::{Sequencer, Types};
use super::error::GroupError;
use super::in_sync::Followers;
use super::local_groups::{DamagedLog, GroupService, LocalGroups};
use super::machine::{Applied, Machine, STOPPED, Shared, State, read_snapshot};
use super::membership::{leading_term, put_members};
use super::network::{Network, write_at};
use super::repair::{RepairError, begin_copy, do_without_lost, end_copy, is_doubtful, readmit, restore};
use super::upkeep::Upkeep;
use super::writer::{Writer, Writing};
use super::written::{WriteError, Written};
use crate::cluster::Peers;
use crate::metrics::Metrics;
use crate::threads::{blocking, lock};

/// Settings of a group.
#[derive(Clone, Debug)]
pub struct GroupOptions {
    /// Disk and clock.
    pub env: Env,
    /// The number of this node.
    pub node_id: u64,
    /// Settings of the stream of entries.
    pub stream: StreamOptions,
    /// Where it counts.
    pub metrics: Arc<Metrics>,
}

/// How a group is replicated.
#[derive(Clone)]
pub struct Replication {
    /// The number of the group: every node has the same one for it.
    pub group: u64,
    /// The nodes that have it at first, if this one may begin its log. All of them have the same list then. Empty if somebody has begun it: a
    /// log without entries is new here then, or was lost.
    pub begins_with: Vec<u64>,
    /// Whether other nodes should have it, too. They help if it is damaged; else somebody has to repair it by hand.
    pub has_others: bool,
    /// Its leader says this often that it lives, in milliseconds. A follower that hears nothing for 4 to 5 times as much stands for election, and
    /// not before 300 ms.
    pub heartbeat_ms: u64,
    /// How the other nodes are reached.
    pub peers: Arc<Peers>,
    /// Where they reach the group.
    pub local_groups: Arc<LocalGroups>,
}

/// A short heartbeat may be late several times before there is an election: this is the random part of the time until then, in milliseconds.
pub(super) const ELECTION_MS: u64 = 100;
/// The heartbeat of a node that is alone: nobody hears it.
const ALONE_HEARTBEAT_MS: u64 = 20_000;
/// A node that has passed a command on waits this long until it has heard of it itself.
const HEAR_TIME: Duration = Duration::from_secs(5);

pub(super) type Raft<S> = openraft::Raft<Types, Machine<S>>;

/// A replicated log, and the state that its entries lead to.
pub struct Group<S: State> {
    pub(super) raft: Raft<S>,
    writer: Arc<Writer<S>>,
    pub(super) followers: Mutex<Followers>,
    /// Members change one after the other.
    pub(super) changing: Arc<tokio::sync::Mutex<()>>,
    log: RaftLog,
    shared: Arc<Shared<S>>,
    replication: Option<Replication>,
    restores: AtomicU64,
    /// `None` once the group is stopped.
    upkeep: Mutex<Option<(oneshot::Sender<()>, JoinHandle<Checkpoint>)>>,
}

/// What is on the disk.
struct Opened<S> {
    log: RaftLog,
    snapshots: SnapshotStore<Types>,
    checkpoint: Checkpoint,
    applied: Applied<S>,
    /// The checkpoint knows of entries that are not there any more.
    has_lost_end: bool,
}

impl<S: State> Opened<S> {
    fn close(self) -> Result<(), GroupError> {
        self.checkpoint.close()?;
        Ok(self.log.stop()?)
    }

    /// The entry after the last one that is lost; 0 if none is.
    fn lost_until(&self) -> lsfs_raft::Result<u64> {
        Ok(self.log.lost()?.last().map_or(0, |lost| lost.indexes.end))
    }

    /// The present members. `None` if a change of them may be among the entries that are lost.
    fn newest_members(&self, has_others: bool) -> Result<Option<BTreeSet<u64>>, GroupError> {
        let nodes_of =
            |members: &Membership<u64, EmptyNode>| members.nodes().map(|(node, _)| *node).collect();
        let (applied, lost_until) = (self.applied.next_index(), self.lost_until()?);
        for index in (applied.max(lost_until)..self.log.next_index()?).rev() {
            let entry = self.log.read(index)?;
            if entry.kind == EntryKind::Configuration {
                let members = Membership::decode(&entry.command);
                let fault = |source| GroupError::State { dir: self.log.dir().to_path_buf(), source };
                return Ok(Some(nodes_of(&members.map_err(fault)?)));
            }
        }
        let last = self.applied.memberships.last().filter(|_| lost_until <= applied || !has_others);
        Ok(last.map(|last| nodes_of(last.membership())))
    }

    /// Whether this node is the only member for sure.
    fn is_only_member(&self, node: u64, has_others: bool) -> Result<bool, GroupError> {
        let members = self.newest_members(has_others)?;
        Ok(members.map_or(!has_others, |members| members == BTreeSet::from([node])))
    }
}

async fn open_files<S: State + Default>(dir: &Path, options: &GroupOptions) -> Result<Opened<S>, GroupError> {
    let (path, options) = (dir.to_path_buf(), options.clone());
    blocking(move || read_files::<S>(&path, &options)).await
}

fn read_files<S: State + Default>(dir: &Path, options: &GroupOptions) -> Result<Opened<S>, GroupError> {
    let log_options = LogOptions { first_index: 0, stream: options.stream.clone(), ..LogOptions::default() };
    let log = RaftLog::open_in(options.env.clone(), dir, log_options)?;
    let snapshots = SnapshotStore::new(&log)?;
    let (checkpoint, saved) = Checkpoint::open::<S>(&options.env, dir)?;
    let state_fault = |source| GroupError::State { dir: dir.to_path_buf(), source };
    let snapshot = match snapshots.current().map_err(state_fault)? {
        Some(snapshot) => match snapshot.snapshot {
            SnapshotData::Stored(reader) => {
                Some(read_snapshot::<S>(&snapshot.meta, reader).map_err(state_fault)?)
            }
            SnapshotData::Received(_) => None,
        },
        None => None,
    };
    let known = log.next_index()?.max(snapshot.as_ref().map_or(0, Applied::next_index));
    let has_lost_end = saved.as_ref().is_some_and(|saved| saved.next_index() > known);
    // With it, openraft would take the entries for purged, and all before them.
    let mut saved = saved.filter(|_| !has_lost_end);
    if let (Some(saved), Some(snapshot)) = (&mut saved, &snapshot) {
        saved.state.begin_as(&snapshot.state);
    }
    // The newer one. A checkpoint that is older than the log's first entry is of no use.
    let applied = saved.into_iter().chain(snapshot).max_by_key(Applied::next_index).unwrap_or_default();
    Ok(Opened { log, snapshots, checkpoint, applied, has_lost_end })
}

/// Whether the checkpoint in `dir` knows of entries that its log does not have.
#[cfg(test)]
pub(crate) fn is_checkpoint_ahead<S: State + Default>(dir: &Path, env: Env) -> bool {
    let options = GroupOptions { env, node_id: 0, stream: StreamOptions::default(), metrics: Arc::default() };
    read_files::<S>(dir, &options).is_ok_and(|opened| opened.has_lost_end)
}

/// Gives up this node's place in the group, and everything that it has of it. The leader takes it in again as a new member.
async fn begin_anew<S: State + Default>(
    dir: &Path,
    options: &GroupOptions,
    replication: &Replication,
) -> Result<Opened<S>, GroupError> {
    let Some(last) = readmit(replication.group, &replication.peers).await else {
        return Err(RepairError::NotReadmitted.into());
    };
    let removed = options.env.disk.remove_dir_all(dir);
    removed.map_err(|source| GroupError::State { dir: dir.to_path_buf(), source })?;
    let opened = open_files::<S>(dir, options).await?;
    let log = opened.log.clone();
    blocking(move || begin_copy(&log, last)).await?;
    Ok(opened)
}

/// Puts back what a log has lost before it runs, and helps others meanwhile that wait for the same.
async fn exchange_lost(log: &RaftLog, replication: &Replication) -> Result<u64, RepairError> {
    const TRIES: usize = 10;
    const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);

    let Replication { group, peers, local_groups, has_others, .. } = replication;
    local_groups.add(*group, Arc::new(DamagedLog(log.clone())));
    let mut restored = restore(log, *group, peers).await;
    for _ in 0..TRIES {
        if *has_others && matches!(restored, Err(RepairError::Missing { .. })) {
            tokio::time::sleep(ASK_AGAIN_AFTER).await;
            restored = restore(log, *group, peers).await;
        }
    }
    local_groups.remove(*group);
    restored
}

/// The mark of a log that is going to be copied from other nodes.
const GIVEN_UP: &str = "it is given up";

/// Opens a log, and brings it in order before openraft sees it: with fewer entries than it had, this node could elect a leader that lacks
/// some.
async fn open_in_order<S: State + Default>(
    dir: &Path,
    options: &GroupOptions,
    replication: Option<&Replication>,
) -> Result<Opened<S>, GroupError> {
    let mut opened = open_files::<S>(dir, options).await;
    let Some(replication) = replication else {
        let opened = opened?;
        if opened.log.next_index()? == 0 {
            put_members(&opened.log, 0, [options.node_id])?;
        }
        let log = opened.log.clone();
        blocking(move || do_without_lost(&log)).await?;
        return Ok(opened);
    };
    let mut has_begun = replication.begins_with.is_empty();
    let needs_help = |error: &GroupError| replication.has_others && error.is_damage();
    if let Some(error) = opened.as_ref().err().filter(|error| needs_help(error)) {
        tracing::error!(dir = %dir.display(), %error, "a log is damaged, and repaired with the help of other nodes");
        has_begun = true;
        let (env, path) = (options.env.clone(), dir.to_path_buf());
        // What it could not repair shows when the log is opened.
        let _repaired = blocking(move || lsfs_raft::repair(&env, &path)).await;
        opened = open_files::<S>(dir, options).await;
    }
    let opened = match opened {
        Err(error) if needs_help(&error) => return begin_anew(dir, options, replication).await,
        opened => opened?,
    };
    let log = &opened.log;
    let is_empty = log.next_index()? == 0;
    if is_empty && !has_begun && !opened.has_lost_end {
        // All of them write the same entry, whoever leads first.
        put_members(log, 0, replication.begins_with.iter().copied())?;
        return Ok(opened);
    }
    let is_marked = is_doubtful(log)? || opened.has_lost_end;
    let restored = match is_empty || is_marked && replication.has_others {
        true => None,
        false => Some(exchange_lost(log, replication).await),
    };
    let is_whole = match restored {
        None => false,
        Some(Ok(_)) if !is_marked => true,
        Some(Err(error)) if error.is_final() => {
            tracing::error!(dir = %dir.display(), %error, "a log cannot be repaired, and begins anew");
            false
        }
        // Later commands may mean something else without those that are lost.
        Some(Err(error))
            if S::NEEDS_ALL && opened.lost_until()? > opened.applied.next_index()
                || !opened.is_only_member(options.node_id, replication.has_others)? =>
        {
            return Err(error.into());
        }
        Some(restored) => {
            let log = log.clone();
            blocking(move || do_without_lost(&log)).await?;
            if restored.is_err() && opened.newest_members(false)?.is_none() {
                put_members(&opened.log, opened.log.last_term()?, [options.node_id])?;
            }
            true
        }
    };
    if is_whole {
        return Ok(opened);
    }
    tracing::info!(
        node = options.node_id,
        dir = %dir.display(),
        entries = log.next_index()?,
        has_lost_end = opened.has_lost_end,
        mark = log.broken()?,
        "a log is copied from other nodes"
    );
    // If only a part of it is removed, the mark tells.
    log.set_broken(GIVEN_UP)?;
    opened.close()?;
    begin_anew(dir, options, replication).await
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
        let Opened { log, snapshots, mut checkpoint, applied, has_lost_end } =
            open_in_order::<S>(dir, &options, replication.as_ref()).await?;
        let is_new = log.next_index()? == 1;
        let may_vote = end_copy(&log)?;
        let heartbeat_ms =
            replication.as_ref().map_or(ALONE_HEARTBEAT_MS, |replication| replication.heartbeat_ms);
        let config = Config {
            cluster_name: "proglog".to_string(),
            // The state says where the log begins: a snapshot is built when that has moved.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: 0,
            purge_batch_size: 1,
            heartbeat_interval: heartbeat_ms,
            // A follower waits as long as the longest time, and then a random one.
            election_timeout_min: (heartbeat_ms * 3 / 2).max(ELECTION_MS),
            election_timeout_max: (heartbeat_ms * 5 / 2).max(2 * ELECTION_MS),
            enable_elect: may_vote,
            enable_pre_vote: Some(replication.is_some()),
            // Each start leads in a new term. So what an earlier life wrote is applied when the first entry of the term is.
            enable_leader_restore: Some(false),
            // An old copy of a directory may have been put back. It gets what it lacks.
            allow_log_reversion: Some(true),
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
        let store = LogStore::new(&log)?.timed(move |time| metrics.sync.record(time));
        let network = Network {
            peers: replication.as_ref().map(|replication| Arc::clone(&replication.peers)),
            group: replication.as_ref().map_or(0, |replication| replication.group),
        };
        let raft = match Raft::new(node_id, Arc::new(config), network, store, machine).await {
            Ok(raft) => raft,
            Err(error) => {
                // openraft has read the log, and may have met damage that nobody knew of.
                let restored = match &replication {
                    Some(replication) => exchange_lost(&log, replication).await,
                    None => Ok(0),
                };
                // The next open would not know of it either, and end here again.
                let is_given_up = restored.as_ref().is_err_and(RepairError::is_final)
                    && replication.as_ref().is_some_and(|replication| replication.has_others);
                if is_given_up {
                    tracing::error!(dir = %dir.display(), %error, "a log cannot be repaired, and begins anew");
                    log.set_broken(GIVEN_UP)?;
                }
                checkpoint.close()?;
                log.stop()?;
                return match is_given_up || restored? > 0 {
                    true => Box::pin(Self::open(dir, options, replication)).await,
                    false => Err(raft_fault(error.to_string())),
                };
            }
        };
        let writer = Writer::new(raft.clone());
        let changing = Arc::<tokio::sync::Mutex<()>>::default();
        if let Some(Replication { group, local_groups, .. }) = &replication {
            let (raft, log, changing) = (raft.clone(), log.clone(), Arc::clone(&changing));
            let service = GroupService {
                raft,
                writer: Arc::clone(&writer),
                snapshots,
                log,
                changing,
                receiving: tokio::sync::Mutex::default(),
            };
            local_groups.add(*group, Arc::new(service));
        }

        let (stop_upkeep, stop) = oneshot::channel();
        let upkeep = Upkeep {
            raft: raft.clone(),
            log: log.clone(),
            shared: Arc::clone(&shared),
            checkpoint,
            metrics: options.metrics,
        };
        let upkeep = Mutex::new(Some((stop_upkeep, tokio::spawn(upkeep.run(stop)))));
        let group = Group {
            raft,
            writer,
            followers: Mutex::default(),
            changing,
            log,
            shared,
            replication,
            restores: AtomicU64::new(0),
            upkeep,
        };
        if let Err(error) = group.begin(is_new).await {
            // Its files must be free when it is opened again.
            let _known = group.stop().await;
            return Err(raft_fault(error));
        }
        Ok(group)
    }

    /// Leads a log that nobody else can lead, and one that is new if this node should.
    async fn begin(&self, is_new: bool) -> Result<(), String> {
        // Once it answers, it has said who the members are.
        self.raft.is_initialized().await.map_err(|error| error.to_string())?;
        let is_alone = self.is_alone();
        if is_alone {
            // Nobody needs heartbeats.
            self.raft.runtime_config().tick(false);
        }
        let begins_with = self.replication.iter().flat_map(|replication| &replication.begins_with);
        if is_alone || is_new && begins_with.take(1).eq([self.raft.node_id()]) {
            self.raft.trigger().elect(false).await.map_err(|error| error.to_string())?;
        }
        match is_alone {
            true => self.wait_for_lead().await.map_err(|error| error.to_string()),
            false => Ok(()),
        }
    }
}

impl<S: State> Group<S> {
    /// The term in which this node leads.
    ///
    /// # Errors
    /// [`WriteError::NotLeader`] if it does not.
    pub fn leading_term(&self) -> Result<u64, WriteError> {
        leading_term(&self.raft)
    }

    /// Returns when this node leads the log and can write to it.
    ///
    /// # Errors
    /// [`WriteError::Stopped`] if it never will.
    pub async fn wait_for_lead(&self) -> Result<(), WriteError> {
        // From the first applied entry of its term on, the leader knows all entries before.
        let leads = |metrics: &RaftMetrics<Types>| {
            metrics.state.is_leader()
                && metrics.last_applied.is_some_and(|last| *last.leader_id == metrics.current_term)
        };
        let Err(error) = self.raft.wait(None).metrics(leads, "this node leads").await else { return Ok(()) };
        // The wait does not know why openraft has stopped. Each call to it does.
        self.raft.is_initialized().await.map_err(|fatal| WriteError::stopped(&fatal))?;
        Err(WriteError::Stopped(error.to_string()))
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
        self.writer.begin(term, move || sequencer.place(command)).await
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
        Ok(self.writer.write(command).await?.answer)
    }

    /// The same, but only in this term.
    pub(crate) async fn write_in(&self, term: u64, command: Bytes) -> Result<(), WriteError> {
        self.writer.begin(term, move || command).await?.written().await.map(drop)
    }

    /// Lets the state say that it needs less of this node's log. The rest is purged then.
    pub(crate) fn release(&self, release: impl FnOnce(&mut S)) {
        release(&mut self.shared.applied().state);
        // It wakes the upkeep.
        self.shared.progress.send_modify(|_| {});
    }

    /// Why the log has stopped, if it has.
    pub fn fault(&self) -> Option<String> {
        let mut metrics = self.raft.metrics();
        let fatal = metrics.borrow_and_update().running_state.as_ref().err().map(ToString::to_string);
        // A task that has panicked says nothing more, not even that.
        let has_ended = matches!(metrics.changed().now_or_never(), Some(Err(_)));
        // Raft hears of a failed compaction or rotation only with the next entry, which may never come.
        let fatal = fatal.or_else(|| self.log.failure().map(|failure| failure.to_string()));
        fatal.or_else(|| has_ended.then(|| "its task has ended".to_string()))
    }

    /// Puts back the entries that are known to be lost, as other nodes have them. Returns how many these were.
    ///
    /// # Errors
    /// If no other node has them now.
    pub async fn restore_lost(&self) -> Result<u64, RepairError> {
        match &self.replication {
            Some(Replication { group, peers, .. }) if !self.log.lost()?.is_empty() => {
                self.restores.fetch_add(1, Ordering::SeqCst);
                restore(&self.log, *group, peers).await
            }
            _ => Ok(0),
        }
    }

    /// How often other nodes were asked for lost entries since the group was opened.
    pub(crate) fn restores(&self) -> u64 {
        self.restores.load(Ordering::SeqCst)
    }

    /// Looks at the state.
    pub fn with_state<T>(&self, look: impl FnOnce(&S) -> T) -> T {
        look(&self.shared.applied().state)
    }

    /// Looks at the state, if an entry of this term is applied already.
    pub fn with_state_of_term<T>(&self, term: u64, look: impl FnOnce(&S) -> T) -> Option<T> {
        let applied = self.shared.applied();
        applied.last.is_some_and(|last| *last.leader_id == term).then(|| look(&applied.state))
    }

    /// Index of the next entry to be applied; changes whenever that does.
    pub fn progress(&self) -> watch::Receiver<u64> {
        self.shared.progress.subscribe()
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
        // It may have ended with its runtime.
        let _ended = stop_upkeep.send(());
        let raft_fault = |reason: String| GroupError::Raft { dir: self.log.dir().to_path_buf(), reason };
        let mut checkpoint = upkeep.await.map_err(|error| raft_fault(error.to_string()))?;
        let ended = self.raft.shutdown().await.map_err(|error| raft_fault(error.to_string()));
        // Readers that wait for entries should not wait for ever.
        self.shared.progress.send_replace(STOPPED);
        let (log, shared) = (self.log.clone(), Arc::clone(&self.shared));
        let close = move || {
            // All of it is closed, whatever fails: somebody may open it again.
            let saved = checkpoint.save(&log, &shared);
            let closed = checkpoint.close();
            log.stop()?;
            saved?;
            closed
        };
        ended.and(blocking(close).await)
    }
}
