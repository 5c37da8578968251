//! Brings the markers of decided transactions to their partitions. A marker can be sent any number of times.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::{BoxFuture, join_all};
use proglog_replication::raft::Bug;
use proglog_wire::batch::Marker;
use tokio::time::timeout;

use super::{MARK_TIME, Question, Transactions};
use crate::meta::{Place, Step, TransactionFault};
use crate::node::layout::group_of;
use crate::node::rpc::MarkRpc;

impl Transactions {
    /// Tries once to end a decided transaction in all of its partitions. If that succeeds, it is closed in the background.
    pub(crate) fn finish<'a>(self: &'a Arc<Self>, id: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Ok((Some(marker), places)) = self.look(id, |one| (one.marker(), one.partitions.clone()))
            else {
                return;
            };
            let marked =
                timeout(MARK_TIME, join_all(places.into_iter().map(|place| self.mark(place, marker)))).await;
            if marked.is_ok_and(|marked| marked.iter().all(Option::is_some))
                || Bug::ClosesUnmarked.is_planted()
            {
                let (this, id) = (Arc::clone(self), id.to_string());
                tokio::spawn(async move { this.write(&id, Step::Close { number: marker.number }).await });
            }
        })
    }

    /// `None` unless the partition has the marker for sure, or is gone.
    pub(crate) async fn mark(&self, place: Place, marker: Marker) -> Option<()> {
        let membership = &self.replicas.membership;
        match self.router.leader_of(place.0, place.1) {
            _ if self.meta.read(|state| state.name_of(place.0).is_none()) => Some(()),
            Some((leader, _)) if leader != membership.identity.id => {
                membership.rpc.call::<MarkRpc>(leader, group_of(place), marker).await.ok()
            }
            _ => self.mark_here(place, marker).await,
        }
    }

    /// Also on a disk that takes no records any more: readers wait for it.
    pub(crate) async fn mark_here(&self, place: Place, marker: Marker) -> Option<()> {
        if self.replicas.lacks_room(place) && self.replicas.is_dormant_now(place).await.ok()? {
            // No batch was enlisted, since that needs a log.
            return Some(());
        }
        self.replicas.wake(place).await.ok()?;
        self.replicas.partition_of(place.0, place.1).ok()?.mark(marker).await.ok()
    }

    /// Writes the marker for a transaction that is open in a partition, if the coordinator never will. That takes a loss of entries.
    pub(crate) async fn abort_if_orphaned(self: &Arc<Self>, place: Place, marker: Marker) -> Option<()> {
        let Marker { producer_id, first_offset, .. } = marker;
        self.ask(Question::Owed { producer_id, place })
            .await
            .err()
            .filter(|fault| *fault == TransactionFault::NotOpen)?;
        let partition = self.replicas.partition_of(place.0, place.1).ok()?;
        // It may have been closed since it was seen.
        partition
            .group()
            .confirm_lead()
            .await
            .ok()
            .filter(|()| partition.open_transactions().contains(&marker))?;
        partition.mark(marker).await.ok()?;
        let dir = partition.dir().display();
        tracing::error!(%dir, producer_id, first_offset, "the outcome of a transaction is lost, and its records here are aborted");
        self.orphaned.fetch_add(1, Ordering::Relaxed);
        Some(())
    }
}
