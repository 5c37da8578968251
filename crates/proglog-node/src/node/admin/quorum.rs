//! How far the members of the meta log are.

use bytes::Bytes;
use proglog_replication::raft::GroupStatus;
use serde::{Deserialize, Serialize};

use super::Admin;
use crate::node::layout::META_GROUP;
use crate::node::membership::questions::QUORUM;

#[derive(Serialize, Deserialize)]
pub struct Quorum {
    pub status: GroupStatus,
    /// How many entries the leader has, and how many of them are committed.
    pub entries: u64,
    pub committed: u64,
}

impl Admin {
    /// What the leader says. `None` if there is none.
    pub async fn quorum(&self) -> Option<Quorum> {
        match self.meta.group().leader()? {
            (leader, _) if leader == self.membership.identity.id => self.quorum_here(),
            (leader, _) => self.membership.ask(leader, QUORUM, META_GROUP, Bytes::new()).await,
        }
    }

    pub(crate) fn quorum_here(&self) -> Option<Quorum> {
        let group = self.meta.leading_term().map(|_| self.meta.group())?;
        let committed = *group.progress().borrow();
        Some(Quorum { status: group.status(), entries: group.log().next_index().ok()?, committed })
    }
}
