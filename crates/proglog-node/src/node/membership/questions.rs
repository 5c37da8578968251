//! Waits until this node has the metadata that the leader has.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;

use super::Membership;
use crate::meta::MetaState;
use crate::node::layout::META_GROUP;
use crate::node::rpc::ChangesRpc;

/// How long a caller waits for this node to apply the changes.
const APPLY_TIME: Duration = Duration::from_secs(2);

impl Membership {
    /// How many changes of topics and nodes there are, if this node leads the meta log.
    pub(crate) async fn changes_here(&self) -> Option<u64> {
        self.meta.group().confirm_lead().await.ok()?;
        Some(self.meta.read(MetaState::changes))
    }

    /// The same, whichever node leads. `None` if that one does not answer.
    pub(crate) async fn changes_now(&self) -> Option<u64> {
        match self.meta.group().leader() {
            Some((leader, _)) if leader != self.identity.id => {
                self.rpc.call::<ChangesRpc>(leader, META_GROUP, ()).await.ok()
            }
            _ => self.changes_here().await,
        }
    }

    /// Waits until this node knows of all topics, nodes, users and rules that there are now. `false` if that takes too long.
    pub(crate) async fn hear_all(&self) -> bool {
        let Some(changes) = self.changes_now().await else { return false };
        let mut progress = self.meta.group().progress();
        let heard = progress.wait_for(|_| self.meta.read(MetaState::changes) >= changes);
        timeout(APPLY_TIME, heard).await.is_ok_and(|heard| heard.is_ok())
    }

    /// The same for many callers at once. Those that come during one question share the next.
    pub async fn hear_all_together(&self) -> bool {
        let (rounds, last) = &self.hearing;
        let (before, mut last) = (rounds.load(Ordering::SeqCst), last.lock().await);
        if last.0 <= before {
            *last = (rounds.fetch_add(1, Ordering::SeqCst) + 1, self.hear_all().await);
        }
        last.1
    }
}
