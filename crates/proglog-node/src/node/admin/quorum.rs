//! How far the members of the meta log are.

use super::Admin;
use crate::node::layout::META_GROUP;
use crate::node::rpc::QuorumRpc;
use crate::node::rpc::messages::Quorum;

impl Admin {
    /// What the leader says. `None` if there is none.
    pub async fn quorum(&self) -> Option<Quorum> {
        match self.meta.group().leader()? {
            (leader, _) if leader == self.membership.identity.id => self.quorum_here(),
            (leader, _) => self.membership.rpc.call::<QuorumRpc>(leader, META_GROUP, ()).await.ok(),
        }
    }

    pub(crate) fn quorum_here(&self) -> Option<Quorum> {
        let group = self.meta.leading_term().map(|_| self.meta.group())?;
        let committed = *group.progress().borrow();
        Some(Quorum { status: group.status(), entries: group.log().next_index().ok()?, committed })
    }
}
