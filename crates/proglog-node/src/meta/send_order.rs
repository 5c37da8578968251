//! The order in which open transactions have sent offsets for the same partition of a group.
//!
//! An offset ranks by the number of its transaction, unless it was sent after one with a higher rank. Only those exceptions are stored.

use std::collections::BTreeMap;

use super::stored::stored;
use super::topic::Place;

/// Of one group. The offset with the highest rank was sent last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SendOrder {
    /// By the number of the transaction.
    ranks: BTreeMap<u64, BTreeMap<Place, u64>>,
}

stored!(struct SendOrder { ranks });

impl SendOrder {
    pub(super) fn rank(&self, transaction: u64, place: &Place) -> u64 {
        self.ranks.get(&transaction).and_then(|ranks| ranks.get(place)).copied().unwrap_or(transaction)
    }

    /// Ranks the offsets that a transaction sends now above the pending ones of all others.
    pub(super) fn note<T>(
        &mut self,
        transaction: u64,
        sent: &BTreeMap<Place, T>,
        pending: &BTreeMap<u64, BTreeMap<Place, T>>,
    ) {
        for (other, theirs) in pending.iter().filter(|(other, _)| **other != transaction) {
            for place in sent.keys().filter(|place| theirs.contains_key(place)) {
                let rank = self.rank(*other, place);
                if rank >= self.rank(transaction, place) {
                    self.ranks.entry(transaction).or_default().insert(*place, rank.saturating_add(1));
                }
            }
        }
    }

    pub(super) fn remove(&mut self, transaction: u64) {
        self.ranks.remove(&transaction);
    }
}
