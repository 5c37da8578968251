//! The meta log, open on this node.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lsfs_raft::{FieldReader, FieldWriter};
use proglog_replication::raft::{
    Group, GroupError, GroupOptions, HEALING_LEVEL, Replication, State, WriteError, deadline_after,
    final_state, unreadable,
};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::activation::Activation;
use super::answer::{MetaAnswer, Refused};
use super::audit::sign;
use super::captured::CapturedState;
use super::change::{Change, decode_change};
use super::command::MetaCommand;
use super::id_skip::{IdSkip, Rollback};
use super::limits::ACCESS_LEVEL;
use super::partitions::PartitionChange;
use super::rollback::RollbackGate;
use super::schemas::{SchemaChange, SchemaEdit, Schemas};
use super::state::MetaState;

/// The log begins anew after this many bytes, or as many as the state has if that is more.
const BASE_EVERY_BYTES: u64 = 1 << 20;
/// The largest command, and the largest state that still grows. The schema registry has its own limit. Final data takes 256 MiB.
const COMMAND_BYTES_MAX: usize = 32 << 20;
const STATE_BYTES_MAX: usize = 64 << 20;

/// Among older nodes, a restore writes up to so many of their fixed skips.
const FIXED_SKIPS_MAX: u64 = 100;

/// A command waits this long for a leader.
const LEADER_TIME: Duration = Duration::from_secs(10);
/// Time between two tries.
const TRY_AGAIN_AFTER: Duration = Duration::from_millis(20);

/// The meta log of a node, and what it leads to.
pub struct MetaLog {
    group: Group<Replayed>,
    env: lsfs::Env,
    node_id: u64,
    /// Changes have events, though there are no users or rules yet.
    pub(crate) wants_events: AtomicBool,
    pub(crate) rollback: RollbackGate,
}

/// Why a command was not carried out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetaError {
    /// The state does not allow it.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// It would make the state too large.
    #[error("the metadata log is full: delete consumer groups or topics")]
    Full,
    /// The change would have no room for its event.
    #[error(
        "too many events wait for the topic _audit, so only admins can change anything: try again, or see `lsfs cluster status`"
    )]
    EventsWait,
    /// Nobody leads the log.
    #[error(
        "the cluster has no leader, so topics and groups cannot change: start the nodes that are down. If most are lost for good, stop \
         one that is left, and run `lsfs cluster rescue` on its directory"
    )]
    NoLeader,
    /// The log did not take it.
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// Where the audit event of a change is written.
enum Audit<C> {
    None,
    /// In the entry of the change, which this replaces.
    Inline(C),
    /// In an entry before the change, so that no crash leaves a change without its event.
    Before(String),
}

/// The state after some entry, and an earlier one from which the log is kept.
#[derive(Clone, Debug)]
pub(crate) struct Replayed {
    pub(crate) state: MetaState,
    next_index: u64,
    log_bytes: u64,
    /// The state where the log begins.
    base: Arc<CapturedState>,
    base_index: u64,
    base_log_bytes: u64,
    /// The size of the state without its schemas, and `log_bytes` when that was measured.
    measured_bytes: usize,
    measured_at: u64,
}

impl Replayed {
    pub(crate) fn new(state: MetaState, next_index: u64, log_bytes: u64) -> Replayed {
        let base = Arc::new(state.capture());
        Replayed {
            measured_bytes: base.bytes_without_schemas(),
            measured_at: log_bytes,
            state,
            next_index,
            log_bytes,
            base,
            base_index: next_index,
            base_log_bytes: log_bytes,
        }
    }

    fn is_full(&self) -> bool {
        self.measured_bytes > STATE_BYTES_MAX
    }

    /// Measures the state, and lets the log begin here if it has outgrown the state.
    fn measure(&mut self) {
        let (captured, was_full) = (self.state.capture(), self.is_full());
        let state_bytes = self.measured_bytes + self.state.schemas().bytes();
        (self.measured_bytes, self.measured_at) = (captured.bytes_without_schemas(), self.log_bytes);
        if self.log_bytes - self.base_log_bytes >= state_bytes as u64 || was_full {
            (self.base, self.base_index, self.base_log_bytes) =
                (Arc::new(captured), self.next_index, self.log_bytes);
        }
    }
}

impl Default for Replayed {
    fn default() -> Self {
        Replayed::new(MetaState::default(), 0, 0)
    }
}

fn encode(state: &CapturedState, next_index: u64, log_bytes: u64) -> Vec<u8> {
    let mut out = FieldWriter::default();
    out.put_u64(next_index);
    out.put_u64(log_bytes);
    out.put_bytes(&state.to_bytes());
    out.into_bytes()
}

impl State for Replayed {
    /// Numbers of topics and nodes are counted.
    const NEEDS_ALL: bool = true;

    fn apply(&mut self, index: u64, command: &Bytes) -> io::Result<Bytes> {
        let decoded = decode_change(command).map_err(unreadable)?;
        let may_make_room = decoded.may_make_room();
        let answer = decoded.apply(&mut self.state)?;
        (self.next_index, self.log_bytes) = (index + 1, self.log_bytes + command.len() as u64);
        let due = BASE_EVERY_BYTES.max(self.measured_bytes as u64);
        // Nothing is added to a full state. What frees some of it counts at once.
        if self.log_bytes - self.measured_at >= due || may_make_room && self.is_full() {
            self.measure();
        }
        Ok(answer.into())
    }

    fn takes(command: &Bytes) -> bool {
        decode_change(command).is_ok()
    }

    fn skip(&mut self, index: u64) {
        self.next_index = index + 1;
    }

    /// After a crash, the node must know that there are rules before a leader tells it what is committed.
    fn landmarks(&self) -> u64 {
        self.state.events().have_begun().into()
    }

    fn skip_lost(_: std::ops::Range<u64>, _: u64, _: u64) -> Option<Vec<u8>> {
        Some(MetaCommand::SkipNumbers.encode())
    }

    fn leap(&mut self) {
        if self.state.level() >= HEALING_LEVEL {
            let _never_refused = self.state.apply(MetaCommand::SkipNumbers);
        }
    }

    fn base_index(&self) -> u64 {
        self.base_index
    }

    fn log_bytes(&self) -> u64 {
        self.log_bytes
    }

    fn at_base(&self) -> Vec<u8> {
        self.deferred_at_base()()
    }

    fn encode(&self) -> Vec<u8> {
        self.deferred_encode()()
    }

    fn deferred_at_base(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        let (base, next_index, log_bytes) = (Arc::clone(&self.base), self.base_index, self.base_log_bytes);
        Box::new(move || encode(&base, next_index, log_bytes))
    }

    fn deferred_encode(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        let (state, next_index, log_bytes) = (self.state.capture(), self.next_index, self.log_bytes);
        Box::new(move || encode(&state, next_index, log_bytes))
    }

    /// The log may begin where a state was saved.
    fn decode(bytes: &[u8]) -> io::Result<Self> {
        let mut fields = FieldReader::new(bytes);
        let next_index = fields.u64("index of the next entry").map_err(unreadable)?;
        let log_bytes = fields.u64("bytes of the log").map_err(unreadable)?;
        let state = MetaState::decode(fields.bytes("meta state").map_err(unreadable)?).map_err(unreadable)?;
        fields.end().map_err(unreadable)?;
        Ok(Replayed::new(state, next_index, log_bytes))
    }
}

impl MetaLog {
    /// Opens the meta log in `dir`, or creates it. If this node is the only one, it can write to it then.
    ///
    /// # Errors
    /// If its files are damaged, or another process has them open.
    pub async fn open(
        dir: &Path,
        options: GroupOptions,
        replication: Option<Replication>,
    ) -> Result<MetaLog, GroupError> {
        let (env, node_id) = (options.env.clone(), options.node_id);
        let group = Group::open(dir, options, replication).await?;
        Ok(MetaLog {
            rollback: RollbackGate::new(&env),
            group,
            env,
            node_id,
            wants_events: AtomicBool::new(false),
        })
    }

    /// Whether this node may have the only replica of a partition. It waits for the disk.
    ///
    /// Unapplied entries count, too: after a crash, only the leader can tell which of them were committed.
    pub(crate) fn may_have_only_replica(&self) -> bool {
        let has_one = |state: &MetaState| {
            state.topics().flat_map(|(_, topic)| &topic.replicas).any(|nodes| nodes[..] == [self.node_id])
        };
        self.read(has_one) || self.group.final_state().ok().is_none_or(|last| has_one(&last.state))
    }

    /// The state after all entries of a log that is not open.
    pub(crate) fn read_stopped(env: &lsfs::Env, dir: &Path) -> Result<MetaState, GroupError> {
        final_state::<Replayed>(env, dir).map(|replayed| replayed.state)
    }

    /// Notes that the log may be older than what clients have seen. This node writes nothing to it until that is resolved.
    pub(crate) fn suspect(&self, rollback: Rollback) {
        self.rollback.suspect(rollback);
    }

    /// Returns when no rollback is suspected any more. The only member of the log skips ids for that by itself.
    pub(crate) async fn wait_for_safe_ids(&self) -> Result<(), MetaError> {
        match self.rollback.suspected() {
            None => Ok(()),
            Some(rollback) if self.group.is_alone() => self.skip_ids(rollback).await,
            Some(_) => {
                let open = Box::pin(tokio::time::timeout(LEADER_TIME, self.rollback.until_open()));
                open.await.map_err(|_| MetaError::NoLeader)
            }
        }
    }

    pub(crate) fn skip_ids(&self, rollback: Rollback) -> BoxFuture<'_, Result<(), MetaError>> {
        Box::pin(async move {
            self.group
                .write_here(IdSkip::After { rollback, random: self.env.runtime.random() }.encode().into())
                .await?;
            self.rollback.clear(rollback);
            let cause = match rollback {
                Rollback::Downtime { .. } => {
                    "the disk may have been rolled back to a snapshot while the node was down"
                }
                Rollback::Unknown => "the data directory may be a copy",
                Rollback::Restored => "the data directory is a copy, so transactional producers are fenced",
            };
            tracing::info!(
                "{cause}; new producers, topics, schemas and nodes skip the ids that may have been given out since"
            );
            Ok(())
        })
    }

    /// Older nodes know only a fixed skip, which also fences producers. A follower forwards it to the leader.
    pub(crate) async fn skip_ids_for_older_nodes(&self) -> Result<(), MetaError> {
        for _ in 0..=self.env.runtime.random() % FIXED_SKIPS_MAX {
            self.group.write(MetaCommand::SkipNumbers.encode().into()).await?;
        }
        tracing::info!(
            "the data directory may have been restored while a node runs an older release; ids are skipped, and transactional producers are fenced"
        );
        Ok(())
    }

    /// The replicated log.
    pub fn group(&self) -> &Group<impl State> {
        &self.group
    }

    /// The term in which this node leads the log and knows everything that was written before. `None` also if the others have not
    /// answered it lately.
    pub(crate) fn leading_term(&self) -> Option<u64> {
        let term = self.group.leading_term().ok().filter(|_| self.group.is_heard())?;
        self.group.with_state_of_term(term, |_| term)
    }

    /// The same for the coordinator of groups, which outlasts a pause of the others.
    #[doc(hidden)]
    pub fn coordinating_term(&self) -> Option<u64> {
        let term = self.group.leading_term().ok().filter(|_| self.group.is_heard_within(LEADER_TIME))?;
        self.group.with_state_of_term(term, |_| term)
    }

    /// Writes a command, whichever node leads. What it has changed is durable then, and known here. Waits for a leader if there is
    /// none.
    ///
    /// # Errors
    /// See [`MetaError`].
    pub async fn write(&self, command: &MetaCommand) -> Result<MetaAnswer, MetaError> {
        Ok(self.change(command).await??)
    }

    /// The same for a command of any table.
    pub(crate) async fn change<C: Change>(&self, change: &C) -> Result<C::Answer, MetaError> {
        let audit = self.admit(change)?;
        self.wait_for_safe_ids().await?;
        let ((before, bytes), deadline) = (self.entries(change, audit)?, deadline_after(LEADER_TIME));
        for entry in before {
            self.write_at_leader(entry, deadline).await?;
        }
        Ok(read_answer(&self.write_at_leader(bytes, deadline).await?))
    }

    fn activation_before(&self, change: &impl Change) -> Option<Bytes> {
        self.read(|state| state.can_activate() && change.wants_activation(state))
            .then(|| Activation::Level10.encode().into())
    }

    fn write_at_leader(&self, bytes: Bytes, deadline: Instant) -> BoxFuture<'_, Result<Bytes, MetaError>> {
        Box::pin(async move {
            loop {
                match self.group.write(bytes.clone()).await {
                    Err(WriteError::NotLeader { .. }) if Instant::now() < deadline => {
                        tokio::time::sleep(TRY_AGAIN_AFTER).await;
                    }
                    Err(WriteError::NotLeader { .. }) => return Err(MetaError::NoLeader),
                    written => return Ok(written?),
                }
            }
        })
    }

    /// Writes a command only if this node leads, at once: it depends on what this node knows, and a later leader may know more.
    ///
    /// # Errors
    /// See [`MetaError`].
    pub(crate) async fn write_here(&self, command: &MetaCommand) -> Result<MetaAnswer, MetaError> {
        Ok(self.change_here(command).await??)
    }

    /// The same for a command of any table.
    pub(crate) async fn change_here<C: Change>(&self, change: &C) -> Result<C::Answer, MetaError> {
        let audit = self.admit(change)?;
        if self.rollback.suspected().is_some() {
            self.group.leading_term().map_err(|_| MetaError::NoLeader)?;
            self.wait_for_safe_ids().await?;
        }
        let failed = |error: WriteError| match error {
            WriteError::NotLeader { .. } => MetaError::NoLeader,
            error => error.into(),
        };
        let (before, bytes) = self.entries(change, audit)?;
        for entry in before {
            self.group.write_here(entry).await.map_err(failed)?;
        }
        let answer = self.group.write_here(bytes).await.map_err(failed)?;
        Ok(read_answer(&answer))
    }

    pub(crate) async fn change_partitions(&self, change: &PartitionChange) -> Result<(), MetaError> {
        Ok(self.change(change).await??)
    }

    /// Makes the edits with their event. Returns `false` if the registry is no longer the one that they were planned for.
    #[doc(hidden)]
    pub async fn change_schemas(
        &self,
        planned_for: Arc<Schemas>,
        edits: Vec<SchemaEdit>,
        event: serde_json::Value,
    ) -> Result<bool, MetaError> {
        let event = self.has_events().then(|| self.signed(event)).transpose()?;
        let change = SchemaChange { revision: planned_for.revision(), edits, event };
        // Metadata and rules hold any JSON, and an entry that cannot be read back would stop the log on all nodes.
        let bytes = change.encode();
        if !decode_change(&bytes).is_ok_and(|read| read.encode() == bytes) {
            return Err(Refused::Setting(
                "the metadata or rules have JSON that cannot be stored".to_string(),
            )
            .into());
        }
        self.change(&change).await
    }

    /// Whether changes are written with their events.
    pub(crate) fn has_events(&self) -> bool {
        let is_wanted = self.wants_events.load(Ordering::Relaxed);
        self.read(|state| state.events().have_begun() || is_wanted && state.level() >= ACCESS_LEVEL)
    }

    /// Writes a command that has no event as a client's daily work, but has one when somebody gives it by hand.
    #[doc(hidden)]
    pub async fn write_with_event(
        &self,
        command: &MetaCommand,
        event: serde_json::Value,
    ) -> Result<MetaAnswer, MetaError> {
        match self.has_events() {
            true => self.write(&self.audited(event, Some(command))?).await,
            false => self.write(command).await,
        }
    }

    /// Writes the event of a change that is no command of this log, if changes have events.
    #[doc(hidden)]
    pub async fn write_event(&self, event: serde_json::Value) -> Result<(), MetaError> {
        if self.has_events() {
            self.write(&self.audited(event, None)?).await?;
        }
        Ok(())
    }

    fn audited(
        &self,
        event: serde_json::Value,
        command: Option<&MetaCommand>,
    ) -> Result<MetaCommand, MetaError> {
        Ok(MetaCommand::Audited { event: self.signed(event)?, command: command.cloned().map(Box::new) })
    }

    fn signed(&self, event: serde_json::Value) -> Result<String, MetaError> {
        if !self.read(|state| state.events().have_room(state.access())) {
            return Err(MetaError::EventsWait);
        }
        Ok(sign(event, self.node_id, self.env.runtime.wall_clock_ms()))
    }

    /// Checks that all nodes can read a change, and signs its audit event.
    fn admit<C: Change>(&self, change: &C) -> Result<Audit<C>, MetaError> {
        let event =
            self.read(|state| change.check_level(state.level()).map(|()| change.audit_event(state)))?;
        let Some(event) = event.filter(|_| change.starts_audit() || self.has_events()) else {
            return Ok(Audit::None);
        };
        let event = self.signed(event)?;
        Ok(change.with_event(&event).map_or(Audit::Before(event), Audit::Inline))
    }

    /// The entries that must precede a change, and its own.
    fn entries<C: Change>(&self, change: &C, audit: Audit<C>) -> Result<(Vec<Bytes>, Bytes), MetaError> {
        let before: Vec<Bytes> = match audit {
            Audit::None => self.activation_before(change).into_iter().collect(),
            Audit::Inline(audited) => return self.entries(&audited, Audit::None),
            Audit::Before(event) => {
                let event = MetaCommand::Audited { event, command: None };
                let first = self.activation_before(&event);
                let last = self.activation_before(change).filter(|_| first.is_none());
                [first, Some(self.encode(&event)?), last].into_iter().flatten().collect()
            }
        };
        Ok((before, self.encode(change)?))
    }

    /// Whether changes that add to the state are refused.
    pub(crate) fn is_full(&self) -> bool {
        self.group.with_state(Replayed::is_full)
    }

    fn encode(&self, change: &impl Change) -> Result<Bytes, MetaError> {
        let bytes = change.encode();
        match bytes.len() > COMMAND_BYTES_MAX || self.is_full() && change.adds_to_state() {
            true => Err(MetaError::Full),
            false => Ok(bytes.into()),
        }
    }

    /// Looks at the state.
    pub fn read<T>(&self, look: impl FnOnce(&MetaState) -> T) -> T {
        self.group.with_state(|replayed| look(&replayed.state))
    }

    /// Why the log has stopped, if it has.
    pub fn fault(&self) -> Option<String> {
        self.group.fault()
    }

    /// Ends the log in good order.
    ///
    /// # Errors
    /// If something could not be written.
    pub async fn stop(&self) -> Result<(), GroupError> {
        self.group.stop().await
    }
}

fn read_answer<A: DeserializeOwned>(answer: &Bytes) -> A {
    serde_json::from_slice(answer).expect("the answer is what the state has written")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::{ClusterNode, CommittedOffset, FIRST_NODE, ForgetPassword, Generation};

    async fn open() -> MetaLog {
        let env = lsfs::Env { disk: Arc::new(lsfs::io::SimDisk::new(1)), ..lsfs::Env::default() };
        let options = GroupOptions {
            env,
            node_id: FIRST_NODE,
            stream: Default::default(),
            metrics: Default::default(),
        };
        MetaLog::open(Path::new("/meta"), options, None).await.unwrap()
    }

    #[tokio::test]
    async fn changes_are_audited_and_checked_for_their_level() {
        let meta = open().await;
        let set_level = |level: u32| {
            let mut node = ClusterNode::default();
            node.contact.level = level;
            MetaCommand::SetNode { id: FIRST_NODE, node }
        };
        let next_index = || meta.group.log().next_index().unwrap();
        let assign = PartitionChange::Assign {
            command: Box::new(create()),
            topic: "t".to_string(),
            first: 0,
            nodes: vec![vec![FIRST_NODE]],
        };
        let reassign = PartitionChange::Reassign { targets: [((0, 0), None)].into() };
        let forget = ForgetPassword { user: "u".to_string(), hash: proglog_wire::scram::Hash::Sha512 };
        meta.wants_events.store(true, Ordering::Relaxed);

        meta.write(&set_level(6)).await.unwrap();
        let start = next_index();
        assert!(matches!(meta.change(&assign).await, Err(MetaError::Refused(_))));
        assert!(matches!(meta.change(&reassign).await, Err(MetaError::Refused(_))));
        assert!(matches!(meta.change_here(&forget).await, Err(MetaError::Refused(_))));
        assert_eq!(next_index(), start);

        meta.write(&set_level(7)).await.unwrap();
        let start = next_index();
        meta.change_partitions(&assign).await.unwrap();
        assert_eq!(next_index(), start + 1, "the event shares the entry");
        meta.change_partitions(&reassign).await.unwrap();
        meta.change_here(&forget).await.unwrap();
        assert_eq!(next_index(), start + 5, "each event has its own entry");

        let events: Vec<serde_json::Value> = meta.read(|state| {
            state.events().waiting().map(|(_, event)| serde_json::from_str(event).unwrap()).collect()
        });
        let names: Vec<&str> = events.iter().map(|event| event["event"].as_str().unwrap()).collect();
        assert_eq!(names, ["topic.create", "partition.reassign", "user.remove"]);
        assert_eq!(events[1]["partitions"], serde_json::json!({"t/0": null}));
        assert_eq!(events[2]["mechanism"], "SCRAM-SHA-512");
        meta.stop().await.unwrap();
    }

    #[tokio::test]
    async fn an_unapplied_topic_counts_for_the_only_replica() {
        let meta = open().await;
        meta.group.write_here(MetaCommand::SkipNumbers.encode().into()).await.unwrap();
        assert!(!meta.may_have_only_replica());

        let log = meta.group.log();
        let last = log.id_of(log.next_index().unwrap() - 1).unwrap().unwrap();
        let command =
            MetaCommand::CreateTopic { name: "t".to_string(), partitions: 1, settings: Vec::new() }.encode();
        let kind = lsfs_raft::EntryKind::Command;
        log.append(&lsfs_raft::NewEntry { term: last.term, leader: 0, serial: 0, kind, command: &command })
            .unwrap();
        assert!(meta.read(|state| state.topic("t").is_none()));
        assert!(meta.may_have_only_replica());
        meta.stop().await.unwrap();
    }

    /// What groups say when they commit an offset of topic 0, with this much of their own.
    fn commit(group: usize, metadata_bytes: usize) -> MetaCommand {
        let metadata = "m".repeat(metadata_bytes);
        MetaCommand::CommitOffsets {
            group: group.to_string(),
            generation: None,
            time_ms: 1,
            offsets: vec![(0, 0, CommittedOffset { offset: 7, leader_epoch: 0, metadata })],
        }
    }

    fn create() -> MetaCommand {
        MetaCommand::CreateTopic { name: "t".to_string(), partitions: 1, settings: Vec::new() }
    }

    #[test]
    fn the_base_and_the_entries_after_it_lead_to_the_same_state() {
        let (mut replayed, mut log) = (Replayed::default(), Vec::new());
        for command in [create()].into_iter().chain((0..30).map(|group| commit(group, 100 << 10))) {
            log.push(Bytes::from(command.encode()));
            replayed.apply(log.len() as u64 - 1, &log[log.len() - 1]).unwrap();
        }
        assert!(replayed.base_index() > 5, "the log begins anew");
        let mut rebuilt = Replayed::decode(&replayed.at_base()).unwrap();
        for (index, command) in log.iter().enumerate().skip(replayed.base_index() as usize) {
            rebuilt.apply(index as u64, command).unwrap();
        }
        assert_eq!((&rebuilt.state, rebuilt.next_index), (&replayed.state, replayed.next_index));
    }

    #[test]
    fn a_full_state_has_room_again_once_something_is_deleted() {
        let mut replayed = Replayed::default();
        let mut apply = |command: MetaCommand| {
            replayed.apply(replayed.next_index, &command.encode().into()).unwrap();
            replayed.measured_bytes
        };
        apply(create());
        let bytes = (0..6).map(|group| apply(commit(group, 24 << 20))).max();
        assert!(bytes.unwrap() > STATE_BYTES_MAX);
        let empty =
            MetaCommand::SetGeneration { group: "new".to_string(), generation: Generation::default() };
        assert!(!empty.adds_to_state(), "members can leave a group");
        let left: Vec<usize> =
            (0..5).map(|group| apply(MetaCommand::DeleteGroup { group: group.to_string() })).collect();
        assert!(left[4] < STATE_BYTES_MAX, "{left:?}");
    }
}
