//! A node: what one process holds open, and everything that doors ask of it.
//!
//! [`Node`] opens and stops the meta log ([`crate::meta`]), the consumer groups and eight parts: `membership`, `replicas`, `routing`,
//! `transactions`, `share`, `security`, `admin` and `tables`. A part holds only those before it, and never the node. `tasks` has the loops that run by themselves,
//! `rpc` the requests between nodes, and `offline` all that is done to a stopped node. None of them knows a protocol of clients.
//!
//! **Invariants.** What a topic is, the meta log says; its partitions are opened and removed to match. Only a deletion that
//! is in the meta log removes files. Nothing is appended when the disk is nearly full, so there is room for what gives
//! space back.

mod admin;
mod backup_label;
mod clock;
mod deprecated;
mod layout;
mod membership;
mod offline;
mod opening;
mod options;
mod replicas;
mod routing;
mod rpc;
mod security;
mod share;
mod stamp;
mod tables;
mod tasks;
mod transactions;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use lsfs::Env;
use proglog_partition::partition::{Partition, Producing};
use proglog_partition::tier::StoreOptions;
use proglog_replication::metrics::Metrics;
use proglog_replication::supervisor::Supervisor;
use proglog_wire::threads::Threads;
use tokio::task::JoinSet;

use crate::access::Policy;
use crate::api::{ClusterFigures, ClusterPartitions, Explained, Health, NodeInfo};
use crate::groups::Coordinator;
use crate::meta::{MetaError, MetaLog, Topic};
use clock::now_ms;
use membership::identity::IdentityFile;
use opening::open_replicas;

pub use admin::Admin;
pub use admin::consumer_lag::{LAG_REQUEST_TIME, PartitionBacklog, TopicLag};
pub use admin::defaults::Defaults;
pub use admin::figures::PartitionFigures;
pub use admin::group_offsets::OffsetError;
pub use admin::reviving::NotRecovered;
pub use admin::topics::TopicFault;
pub use deprecated::AppendFault;
pub use layout::{
    BACKUP_HOLD_FILE, BACKUP_SYNC_FILE, BACKUP_SYNCING_FILE, COPIED_FILE, DEFAULT_TOPIC, HISTORY_DIR,
    JOURNAL_DIR, NEEDS_JOURNAL_FILE, OBSERVERS_DIR, TOPICS_DIR, partition_of,
};
pub use membership::META_VOTERS;
pub use membership::Membership;
pub use membership::identity::Identity;
pub use offline::backup_cut::{BackupCut, BackupMetadata, NotedEnd};
pub use offline::files::{
    NodeFiles, create_closed_dir, files_of, is_in_use, is_node, lost_logs, missing_logs, only_stored,
    short_logs,
};
pub use offline::former_ends::{clamp_to_former_ends, stored_restores};
pub use offline::journal::{
    JOURNAL_MISSING, is_journal_missing, is_journal_missing_after_reboot, mark_partitions, replay_journal,
    replay_journal_with,
};
pub use offline::logs::{open_repaired, open_stopped};
pub use offline::recovery::{RecoveredPartition, Recovery, stored_tables};
pub use offline::rescue::{leave_old_cluster, rewind_readers};
pub use options::{ClusterOptions, NodeError, NodeOptions};
pub use replicas::Replicas;
pub use replicas::appending::AppendError;
pub use replicas::fault::PartitionFault;
#[cfg(test)]
pub(crate) use replicas::wake_window::WAKING_MAX;
pub use routing::reader::Reader;
pub use routing::{ENDS_AT_ONCE, Router, info};
pub use rpc::messages::{Glance, Pulse, Quorum, Rebuild};
#[cfg(test)]
pub(crate) use rpc::messages::{ReadRequest, ReadResponse};
pub use security::Authorizer;
pub use share::{
    Acknowledgement, Acquired, Delivery, Demand, ShareError, SharePartitions, ShareSession, ShareTurn,
};
pub use stamp::STAMP_FILE;
pub use tables::Tables;
pub use transactions::{TRANSACTION_MS_MAX, Transactions};

/// A node that is open.
pub struct Node {
    env: Env,
    dir: PathBuf,
    threads: Threads,
    metrics: Arc<Metrics>,
    meta: Arc<MetaLog>,
    groups: Arc<Coordinator>,
    membership: Arc<Membership>,
    replicas: Arc<Replicas>,
    router: Arc<Router>,
    transactions: Arc<Transactions>,
    share_partitions: Arc<SharePartitions>,
    authorizer: Arc<Authorizer>,
    admin: Arc<Admin>,
    tables: Arc<Tables>,
    /// What it does by itself. It ends with the node.
    tasks: Mutex<JoinSet<()>>,
    supervisor: Supervisor,
    /// The right to use the directory. No task holds it, so it ends with the node.
    identity_file: Mutex<Option<IdentityFile>>,
}

/// [`Node::open`] for a node with named listeners. Its first greeting already has their advertised addresses.
// An `async fn` is compiled in each crate that awaits it. Behind the box, the node is compiled once.
#[inline(never)]
pub fn open_node(
    options: NodeOptions,
    listeners: BTreeMap<String, String>,
) -> BoxFuture<'static, Result<Arc<Node>, NodeError>> {
    Box::pin(Node::open_inner(options, listeners))
}

impl Node {
    /// Opens the node in a directory, or makes a new one there. Its partitions are opened in the background.
    ///
    /// # Errors
    /// See [`NodeError`].
    pub async fn open(options: NodeOptions) -> Result<Arc<Node>, NodeError> {
        open_node(options, BTreeMap::new()).await
    }

    async fn open_inner(
        mut options: NodeOptions,
        listeners: BTreeMap<String, String>,
    ) -> Result<Arc<Node>, NodeError> {
        let (identity_file, replicas) = open_replicas(&mut options, listeners).await?;
        let NodeOptions { env, dir, threads, scrub_days, cluster, .. } = options;
        let replicas = Arc::new(replicas);
        let groups = Coordinator::new(Arc::clone(&replicas.meta), Arc::clone(&env.runtime));
        let router = Arc::new(Router::new(&replicas));
        let transactions = Arc::new(Transactions::new(&replicas, &router));
        let authorizer = Arc::new(Authorizer::new(&replicas, &router));
        let share_partitions = Arc::new(SharePartitions::new(&replicas, &router));
        let admin =
            Arc::new(Admin::new(&replicas, &router, Arc::clone(&groups), Arc::clone(&share_partitions)));
        let tables = Arc::new(Tables::new(&replicas, &router, &admin));
        let watched = Arc::downgrade(&tables);
        admin.watch_part("lsfs tables list", move || watched.upgrade()?.alarm());
        let watched = Arc::downgrade(&tables);
        admin.warn_of_part("lsfs tables list", move || watched.upgrade()?.warning());
        let watched = Arc::downgrade(&share_partitions);
        admin.warn_of_part("lsfs groups list", move || watched.upgrade()?.warning());
        let tasks = tasks::start(
            &replicas,
            &router,
            &authorizer,
            &admin,
            (&groups, &transactions, &tables, &share_partitions),
            scrub_days,
            cluster,
        );
        Ok(Arc::new(Node {
            env,
            dir,
            threads,
            metrics: Arc::clone(&replicas.metrics),
            meta: Arc::clone(&replicas.meta),
            groups,
            membership: Arc::clone(&replicas.membership),
            replicas,
            router,
            transactions,
            share_partitions,
            authorizer,
            admin,
            tables,
            identity_file: Mutex::new(Some(identity_file)),
            tasks: Mutex::new(tasks.running),
            supervisor: tasks.supervisor,
        }))
    }

    /// Who this node is.
    pub fn identity(&self) -> &Identity {
        &self.membership.identity
    }

    /// Whether it was taken out of the cluster. Its directory is of no use then.
    pub fn has_left(&self) -> bool {
        self.membership.has_left.load(Ordering::Relaxed)
    }

    /// Why the node should not go on, if its logs or its place in the cluster are wrong, or a background task has panicked.
    pub fn fault(&self) -> Option<String> {
        let of_log = self.meta.fault().map(|fault| {
            format!("the log of the topics has stopped, and the server with it: {fault}; start it again")
        });
        of_log.or_else(|| self.membership.wrong_cluster.get().cloned()).or_else(|| {
            let failure = self.supervisor.failure()?;
            Some(format!("{failure}; the node stops. Start it again, and report this bug"))
        })
    }

    #[doc(hidden)]
    pub fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    /// What this node counts.
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    /// Where its data is.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    #[doc(hidden)]
    pub fn env(&self) -> &Env {
        &self.env
    }

    /// Where its logs and connections do their work.
    #[doc(hidden)]
    pub fn threads(&self) -> &Threads {
        &self.threads
    }

    /// Its store for old records.
    pub fn store(&self) -> Option<&StoreOptions> {
        self.replicas.tier.as_ref().map(|tier| tier.options())
    }

    /// The meta log.
    pub fn meta(&self) -> &MetaLog {
        &self.meta
    }

    /// Milliseconds since 1970.
    pub fn now_ms(&self) -> i64 {
        now_ms(&self.env)
    }

    #[doc(hidden)]
    pub fn groups(&self) -> &Arc<Coordinator> {
        &self.groups
    }

    /// Sets how long a replica that cannot know whether it is whole waits for the last of the others. Only the first call counts.
    pub fn set_replica_wait(&self, time: Duration) {
        self.replicas.local_groups.ledger.set_patience(time);
    }

    /// Whether its [`Node::fault`] ends if it is opened again: the others have gone on without the end of its meta log.
    pub fn heals_by_restart(&self) -> bool {
        self.meta.group().has_given_way()
    }

    /// Ends the node in good order. Batches on their way are written or fail.
    ///
    /// # Errors
    /// The first thing that could not be written.
    pub async fn stop(&self) -> Result<(), NodeError> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner).abort_all();
        self.authorizer.report_denials(Duration::ZERO).await;
        // Each writes down where it is.
        self.replicas.room.need();
        let partitions = self.replicas.partitions.stop().await;
        let meta = self.meta.stop().await;
        self.membership.note_contacts().await;
        // Their directories may still be removed after the last save.
        tasks::promises::forget_deleted(&self.meta, &self.replicas.local_groups);
        let promises = self.replicas.local_groups.close();
        let identity = self.identity_file.lock().unwrap_or_else(PoisonError::into_inner).take();
        if identity.is_some() {
            if partitions.is_ok() {
                // A marker that stays only makes the node report the loss of an empty journal.
                let _harmless = self.replicas.partitions.storage.mark_clean_stop();
            }
            stamp::renew(&self.env, &self.dir, self.meta.rollback.suspected());
        }
        let identity = identity.map_or(Ok(()), IdentityFile::close);
        partitions?;
        meta?;
        promises?;
        Ok(identity?)
    }

    #[doc(hidden)]
    pub fn membership(&self) -> &Arc<Membership> {
        &self.membership
    }

    #[doc(hidden)]
    pub fn replicas(&self) -> &Arc<Replicas> {
        &self.replicas
    }

    #[doc(hidden)]
    pub fn router(&self) -> &Arc<Router> {
        &self.router
    }

    #[doc(hidden)]
    pub fn transactions(&self) -> &Arc<Transactions> {
        &self.transactions
    }

    #[doc(hidden)]
    pub fn share_partitions(&self) -> &Arc<SharePartitions> {
        &self.share_partitions
    }

    #[doc(hidden)]
    pub fn authorizer(&self) -> &Arc<Authorizer> {
        &self.authorizer
    }

    #[doc(hidden)]
    pub fn admin(&self) -> &Arc<Admin> {
        &self.admin
    }

    #[doc(hidden)]
    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Serves nobody until [`Node::set_policy`] has succeeded.
    pub fn expect_policy(&self) {
        self.authorizer.expect_policy();
    }

    /// Replaces what policy files have said, on all nodes, unless this is the file that this node has read last.
    ///
    /// # Errors
    /// If the meta log does not take it now.
    pub async fn set_policy(&self, policy: Policy) -> Result<(), MetaError> {
        self.authorizer.set_policy(policy).await
    }

    /// Appends a batch to a partition, after those that came before.
    ///
    /// # Errors
    /// See [`AppendFault`].
    pub async fn append(
        &self,
        topic: &str,
        partition: i32,
        batch: BytesMut,
    ) -> Result<Producing, AppendFault> {
        self.replicas.append(topic, partition, batch).await.map_err(AppendFault::of)
    }

    /// The figures of all nodes that answer soon.
    pub async fn cluster_figures(self: &Arc<Self>) -> ClusterFigures {
        self.admin.cluster_figures().await
    }

    /// The health of the cluster, as this node sees it. A node that has just started waits a moment for the first leaders.
    pub async fn health(&self) -> Health {
        self.admin.health().await
    }

    /// Hands all logs over that this node leads, so that nobody waits for an election when it stops.
    pub async fn hand_over(&self) {
        self.replicas.hand_over().await;
    }

    /// A partition. If it has no log yet or is being opened, waits for that.
    ///
    /// # Errors
    /// See [`PartitionFault`].
    pub async fn partition(&self, topic: &str, partition: i32) -> Result<Arc<Partition>, PartitionFault> {
        self.replicas.partition(topic, partition).await
    }

    /// A new id for an idempotent producer.
    ///
    /// # Errors
    /// If the meta log gives none.
    pub async fn producer_id(&self) -> Result<i64, MetaError> {
        self.router.producer_id().await
    }

    /// Returns when the default partition is open, or at once if it is not here.
    ///
    /// # Errors
    /// See [`PartitionFault`].
    pub async fn wait_until_ready(&self) -> Result<(), PartitionFault> {
        self.replicas.wait_until_ready().await
    }

    /// Waits until its partitions are open, and returns whether none has failed or lost entries, and the store has what has left them.
    pub async fn has_lost_nothing(&self) -> bool {
        self.replicas.has_lost_nothing().await
    }

    /// Opens again what has failed. The node does so every ten seconds.
    pub async fn open_again(&self) {
        self.replicas.open_again().await;
    }

    /// All nodes of the cluster. `address` is where the client has reached this one.
    pub fn nodes(&self, address: &str) -> Vec<NodeInfo> {
        self.admin.nodes(address)
    }

    /// Appends a batch, whichever node leads its partition, and returns the offset of its first record.
    ///
    /// # Errors
    /// See [`AppendFault`].
    pub async fn append_at_leader(
        &self,
        topic: &str,
        partition: i32,
        batch: BytesMut,
    ) -> Result<i64, AppendFault> {
        self.router.append_at_leader(topic, partition, batch).await.map_err(AppendFault::of)
    }

    /// Which nodes have which partition, and how many may fail.
    pub async fn cluster_partitions(&self) -> ClusterPartitions {
        self.admin.cluster_partitions().await
    }

    /// Takes a node out of the cluster. One that runs first gives up its copies. One that is away is removed only if the others can do without
    /// them. Returns whether it has left already.
    ///
    /// # Errors
    /// If something would be lost.
    pub async fn remove_node(&self, node: &str) -> Result<bool, TopicFault> {
        self.admin.remove_node(node).await
    }

    /// Moves copies from nodes that have many to nodes that have few, and returns how many are on their way.
    ///
    /// # Errors
    /// If the meta log does not take it.
    pub async fn rebalance(&self) -> Result<u32, MetaError> {
        self.admin.rebalance().await
    }

    /// Lets a node lead a partition that it has.
    ///
    /// # Errors
    /// If it does not have the partition.
    pub async fn transfer(&self, topic: &str, partition: u32, node: &str) -> Result<(), TopicFault> {
        self.admin.transfer(topic, partition, node).await
    }

    /// Where a record is on each node.
    ///
    /// # Errors
    /// If there is no such partition.
    pub async fn explain(
        &self,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> Result<Explained, PartitionFault> {
        self.admin.explain(topic, partition, offset).await
    }

    /// Makes a topic. With `only_check` it is only said whether that would work.
    ///
    /// # Errors
    /// If there is one of this name, or it cannot be as was asked.
    pub async fn create_topic(
        &self,
        name: &str,
        partitions: u32,
        settings: Vec<(String, String)>,
        only_check: bool,
    ) -> Result<Topic, TopicFault> {
        self.admin.create_topic(name, partitions, Vec::new(), settings, only_check).await
    }

    /// Changes settings of a topic; `None` goes back to the default.
    ///
    /// # Errors
    /// If one is refused. Then none is changed.
    pub async fn set_topic(
        &self,
        name: &str,
        settings: Vec<(String, Option<String>)>,
        only_check: bool,
    ) -> Result<(), TopicFault> {
        self.admin.set_topic(name, settings, only_check).await
    }

    /// Gives a topic more partitions.
    ///
    /// # Errors
    /// If it has as many already.
    pub async fn add_partitions(
        &self,
        name: &str,
        partitions: u32,
        only_check: bool,
    ) -> Result<(), TopicFault> {
        self.admin.add_partitions(name, partitions, Vec::new(), only_check).await
    }

    /// Deletes a topic with its records.
    ///
    /// # Errors
    /// If there is none.
    pub async fn delete_topic(&self, name: &str) -> Result<(), TopicFault> {
        self.admin.delete_topic(name).await
    }

    /// Deletes the records of a partition before an offset; -1 is its end. Returns the first offset that is left.
    ///
    /// # Errors
    /// If there is no such offset.
    pub async fn trim(&self, topic: &str, partition: i32, offset: i64) -> Result<i64, TopicFault> {
        let offset = self.tables.prepare_trim(topic, partition, offset).await?;
        self.admin.trim(topic, partition, offset).await
    }
}
