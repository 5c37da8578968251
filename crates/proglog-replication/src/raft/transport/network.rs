//! Requests about a log whose caller waits for the response.

use bytes::Bytes;

use super::request_kind::RequestKind;
use super::wire::Message;
use crate::cluster::Peers;
use crate::raft::written::{WriteError, Written};

/// Asks another node about a log. `None` if it does not answer.
pub(crate) async fn call(
    peers: &Peers,
    node: u64,
    kind: RequestKind,
    group: u64,
    body: Bytes,
) -> Option<Bytes> {
    peers.link(node, kind.lane())?.ask(kind.code(), group, body.into()).await.ok()?.wait().await.ok()
}

/// Has the leader of a log write a command.
///
/// # Errors
/// See [`WriteError`].
pub async fn write_at(peers: &Peers, leader: u64, group: u64, command: Bytes) -> Result<Written, WriteError> {
    let nobody = WriteError::NotLeader { leader: None };
    let link = peers.link(leader, RequestKind::Write.lane()).ok_or(nobody.clone())?;
    let asked = link.ask(RequestKind::Write.code(), group, command.into()).await.map_err(|_| nobody)?;
    let answer = asked.wait().await.map_err(|_| WriteError::Unknown)?;
    Message::decode(answer).unwrap_or(Err(WriteError::Unknown))
}
