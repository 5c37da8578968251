//! What the nodes replicate, and how openraft is told of it.

use std::io;
use std::sync::Arc;

use lsfs_raft::openraft::Stored;
use openraft::impls::EmptyNode;

/// A command: bytes that nobody looks into. Copies share them, as the messages of a network library would.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command(pub Arc<[u8]>);

impl std::fmt::Display for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Stored for Command {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn decode(bytes: &[u8]) -> io::Result<Self> {
        Ok(Command(bytes.into()))
    }
}

openraft::declare_raft_types!(
    /// Bytes for commands, nothing for responses.
    pub Types:
        D = Command,
        R = (),
        Node = EmptyNode,
        AsyncRuntime = openraft_rt_tokio::TokioRuntime,
);
