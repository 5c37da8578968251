//! Gets the number with which a batch opens a transaction in its partition.

use std::collections::BTreeSet;
use std::sync::Arc;

use proglog_partition::partition::ABORTED_MAX;
use proglog_wire::batch::Producer;

use super::{Question, Transactions};
use crate::meta::{Changed, Holder, Phase, Place, Step, Transaction, TransactionFault};

impl Transactions {
    /// Asks the coordinator once for the partitions of all batches of a request. Returns the number of the
    /// transaction, and the partitions in which it may be opened. Those that have it open need none.
    pub async fn enlist(
        self: &Arc<Self>,
        id: &str,
        holder: Holder,
        batches: Vec<Place>,
        adds: bool,
    ) -> Result<(u64, BTreeSet<Place>), TransactionFault> {
        let mut places = BTreeSet::new();
        for place in batches {
            // A batch for a partition that is not led here gets its own error.
            let Ok(partition) = self.replicas.partition_here(place.0, place.1).await else { continue };
            let producer = Producer { id: holder.id, epoch: holder.epoch, ..Producer::NONE };
            if partition.continues_transaction(producer).await == Ok(false) {
                if partition.aborted_transactions() >= ABORTED_MAX {
                    return Err(TransactionFault::TooManyAborted);
                }
                places.insert(place);
            }
        }
        if places.is_empty() {
            return Ok((0, places));
        }
        let (_, number) =
            self.ask(Question::Enlist { id: id.to_string(), holder, places: places.clone(), adds }).await?;
        Ok((number, places))
    }

    /// The partitions of a producer's open transaction, if this node coordinates.
    pub async fn enlisted(&self, id: &str, holder: Holder) -> Result<BTreeSet<Place>, TransactionFault> {
        self.confirm().await?;
        self.look(id, |one| {
            one.check(holder)
                .map(|()| if one.phase == Phase::Open { one.partitions.clone() } else { BTreeSet::new() })
        })?
    }

    pub(super) async fn enlist_here(
        &self,
        id: &str,
        holder: Holder,
        partitions: BTreeSet<Place>,
        adds: bool,
    ) -> Changed {
        let find = |one: &Transaction| {
            one.check(holder)?;
            let has_all = one.phase == Phase::Open && one.partitions.is_superset(&partitions);
            has_all.then_some((holder, one.number)).ok_or(TransactionFault::NotOpen)
        };
        // An old number does no harm: the partition has its marker, or will get it. Only a refusal must be of the present.
        if let Ok(Ok(found)) = self.look(id, find) {
            return Ok(found);
        }
        if adds {
            return self.write_in_turn(id, Step::Add { holder, partitions, group: None }).await;
        }
        self.confirm().await?;
        self.look(id, find)?
    }
}
