//! What a node is opened with, and why that can fail.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use lsfs::Env;
use proglog_partition::tier::{StoreOptions, TierError};
use proglog_replication::cluster::{Contact, Net};
use proglog_replication::raft::GroupError;
use proglog_wire::socket::BoxStream;
use proglog_wire::threads::Threads;
use tokio::sync::mpsc;

use crate::meta::MetaError;

/// How a node takes part in a cluster.
pub struct ClusterOptions {
    /// The way to other nodes.
    pub net: Arc<dyn Net>,
    /// Connections of other nodes to this one.
    pub accepted: mpsc::Receiver<BoxStream>,
    /// What this node says of itself.
    pub contact: Contact,
    /// Where some nodes of the cluster may be. A new node asks them to take it in.
    pub join: Vec<String>,
    /// Whether a new node listens for a moment before it begins a cluster: one may miss it. Else it stops only once that calls.
    pub may_be_missed: bool,
    /// A node that is away for this long is removed, if three others are there and nothing is lost.
    pub remove_after: Option<Duration>,
}

/// Settings of a node.
pub struct NodeOptions {
    /// Disk and clock.
    pub env: Env,
    /// Where its data is.
    pub dir: PathBuf,
    /// Its name. Without one, a new node gets that of the machine.
    pub name: Option<String>,
    /// Where its logs and connections do their work.
    pub threads: Threads,
    /// All records are read once in so many days, to find damage while other nodes have what is lost. 0 for never.
    pub scrub_days: u32,
    /// Without it, the node is always alone.
    pub cluster: Option<ClusterOptions>,
    /// Without it, all records stay on the nodes.
    pub store: Option<StoreOptions>,
}

/// Why a node cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// One of its logs.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// A file of the engine.
    #[error(transparent)]
    Engine(#[from] lsfs::Error),
    /// The directory is not one of this node.
    #[error("{}: {reason}", dir.display())]
    Directory {
        /// The directory.
        dir: PathBuf,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// The directory cannot be read or changed.
    #[error("could not use {}: {source}", dir.display())]
    Io {
        /// The directory.
        dir: PathBuf,
        /// What the system says.
        source: std::io::Error,
    },
    /// It was in a cluster, and has no data any more.
    #[error("{0}")]
    Missed(String),
    /// The node cannot become part of a cluster.
    #[error("could not join the cluster: {0}")]
    Join(String),
    /// The store cannot be used as it was named.
    #[error(transparent)]
    Store(#[from] TierError),
    /// The meta log did not take what a new node writes.
    #[error("the metadata log is unavailable: {0}")]
    Meta(#[from] MetaError),
}
