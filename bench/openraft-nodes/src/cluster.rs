//! Openraft nodes in one process: each has a log on the disk, a state machine that counts, and calls the others directly.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures_util::{Stream, StreamExt};
use lsfs_raft::openraft::LogStore;
use lsfs_raft::{LogOptions, RaftLog};
use openraft::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft::entry::{RaftEntry, RaftPayload};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::EmptyNode;
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{Config, OptionalSend, SnapshotPolicy};

use crate::command::{Command, Types};
use crate::memory_log::MemoryLog;

/// How long an election may take.
const ELECTION_LIMIT: Duration = Duration::from_secs(20);

/// A node.
pub type Raft = openraft::Raft<Types, Machine>;

// ---- the state machine ----

/// Knows what was applied, and nothing else.
#[derive(Clone, Debug, Default)]
pub struct Machine(Arc<Mutex<Applied>>);

#[derive(Clone, Debug, Default)]
struct Applied {
    last: Option<LogIdOf<Types>>,
    membership: StoredMembershipOf<Types>,
}

impl Machine {
    fn applied(&self) -> MutexGuard<'_, Applied> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn no_snapshots() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "this benchmark takes no snapshots")
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = ();
    type SnapshotBuilder = Machine;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let applied = self.applied();
        Ok((applied.last, applied.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            {
                let mut applied = self.applied();
                applied.last = Some(entry.log_id());
                if let Some(membership) = entry.payload.get_membership() {
                    applied.membership = StoredMembershipOf::<Types>::new(applied.last, membership);
                }
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Machine {
        self.clone()
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMetaOf<Types>, _data: ()) -> io::Result<()> {
        Err(no_snapshots())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, ()>>> {
        Ok(None)
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, ()>> {
        Err(no_snapshots())
    }
}

// ---- the network ----

/// All nodes by id; a call to one is a call of its function.
#[derive(Clone, Default)]
struct Network(Arc<Mutex<BTreeMap<u64, Raft>>>);

impl Network {
    fn nodes(&self) -> MutexGuard<'_, BTreeMap<u64, Raft>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Connection {
    network: Network,
    target: u64,
}

fn unreachable(reason: impl ToString) -> Unreachable<Types> {
    Unreachable::from_string(reason)
}

impl Connection {
    fn target(&self) -> Result<Raft, Unreachable<Types>> {
        let node = self.network.nodes().get(&self.target).cloned();
        node.ok_or_else(|| unreachable(format!("node {} is not started", self.target)))
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> Connection {
        Connection { network: self.clone(), target }
    }
}

impl RaftNetworkV2<Types> for Connection {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let response = self.target()?.append_entries(request).await;
        response.map_err(|error| RPCError::Unreachable(unreachable(error)))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let response = self.target()?.vote(request).await;
        response.map_err(|error| RPCError::Unreachable(unreachable(error)))
    }

    async fn full_snapshot(
        &mut self,
        _vote: VoteOf<Types>,
        _snapshot: SnapshotOf<Types, ()>,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Err(StreamingError::Unreachable(unreachable(no_snapshots())))
    }
}

// ---- the cluster ----

/// Where nodes keep their logs.
#[derive(Clone, Copy, Debug)]
pub enum Storage {
    /// On the disk, each in a directory of its own.
    LsfsRaft,
    /// In memory, each with a file that takes as many bytes: what any log on this disk could reach at most.
    RawFile,
    /// In memory.
    Memory,
}

/// Nodes that have elected a leader.
pub struct Cluster {
    network: Network,
    /// The node that leads.
    pub leader: Raft,
}

impl Cluster {
    /// Starts new nodes and waits until one of them leads.
    pub async fn start(dir: &Path, node_count: u64, storage: Storage) -> Result<Cluster> {
        let config = Config {
            // The disk is busy: nobody should be taken for dead.
            heartbeat_interval: 200,
            election_timeout_min: 3000,
            election_timeout_max: 6000,
            snapshot_policy: SnapshotPolicy::Never,
            ..Config::default()
        };
        let config = Arc::new(config.validate()?);
        let network = Network::default();
        for id in 1..=node_count {
            let (config, peers, machine) = (Arc::clone(&config), network.clone(), Machine::default());
            let node = match storage {
                Storage::LsfsRaft => {
                    let options = LogOptions { first_index: 0, ..LogOptions::default() };
                    let log = RaftLog::open(dir.join(format!("node-{id}")), options)?;
                    Raft::new(id, config, peers, LogStore::new(&log)?, machine).await?
                }
                Storage::RawFile => {
                    std::fs::create_dir_all(dir)?;
                    let log = MemoryLog::on_raw_file(&dir.join(format!("node-{id}")))?;
                    Raft::new(id, config, peers, log, machine).await?
                }
                Storage::Memory => Raft::new(id, config, peers, MemoryLog::default(), machine).await?,
            };
            network.nodes().insert(id, node);
        }
        let first = network.nodes().get(&1).cloned().context("a cluster has at least one node")?;
        let members: BTreeMap<u64, EmptyNode> = (1..=node_count).map(|id| (id, EmptyNode::new())).collect();
        first.initialize(members).await?;
        // A node may name a leader before that one takes commands.
        let begun = Instant::now();
        let leader = loop {
            let wait = first.wait(Some(ELECTION_LIMIT));
            let metrics = wait.metrics(|metrics| metrics.current_leader.is_some(), "a leader").await?;
            let leader = metrics.current_leader.and_then(|id| network.nodes().get(&id).cloned());
            let leader = leader.context("the leader is not one of the nodes")?;
            match leader.client_write(Command(Arc::new([]))).await {
                Ok(_) => break leader,
                Err(error) if begun.elapsed() > ELECTION_LIMIT => return Err(error.into()),
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        };
        Ok(Cluster { leader, network })
    }

    /// Ends all nodes; their logs are closed.
    pub async fn stop(self) -> Result<()> {
        let nodes = std::mem::take(&mut *self.network.nodes());
        for node in nodes.into_values() {
            node.shutdown().await?;
        }
        Ok(())
    }
}
