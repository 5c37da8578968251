//! How transactions begin and end in a partition that this node leads.

use std::collections::BTreeMap;

use proglog_replication::raft::{Bug, WriteError};
use proglog_wire::batch::{Marker, Producer};

use super::Partition;

/// With so many aborted transactions in its log, a partition takes no new one. Each takes about 40 bytes of memory.
pub const ABORTED_MAX: usize = 1_000_000;

/// What a partition knows of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActiveProducer {
    pub epoch: i16,
    /// -1 if it has no batch of that epoch.
    pub last_sequence: i32,
    pub last_time_ms: i64,
    pub has_marker: bool,
    /// Where its open transaction begins.
    pub open_from: Option<i64>,
}

impl Partition {
    /// Whether a batch goes on with an open transaction, and so needs no number.
    #[doc(hidden)]
    pub async fn continues_transaction(&self, producer: Producer) -> Result<bool, WriteError> {
        Ok(self.sequencer().await?.is_open(producer))
    }

    #[doc(hidden)]
    pub fn has_transactions(&self) -> bool {
        self.group.with_state(|state| state.has_transactions())
    }

    #[doc(hidden)]
    pub fn aborted_transactions(&self) -> usize {
        self.group.with_state(|state| state.aborted.len())
    }

    /// Ends a transaction, unless it has ended. That is durable on return.
    #[doc(hidden)]
    pub async fn mark(&self, marker: Marker) -> Result<(), WriteError> {
        let has_ended =
            self.group.with_state(|state| state.transactions.has_ended(marker.producer_id, marker.number));
        if has_ended && marker.first_offset.is_none() && !Bug::TakesLateMarkers.is_planted() {
            return Ok(());
        }
        let (sequencer, batch) =
            (self.sequencer().await?, marker.encode(self.env.runtime.wall_clock_ms() as i64));
        self.group.put(sequencer.term(), batch[..].into(), sequencer).await?.answer().await.map(drop)
    }

    /// For each open transaction, a marker that aborts just that one, and fences its producer.
    #[doc(hidden)]
    pub fn open_transactions(&self) -> Vec<Marker> {
        self.group.with_state(|state| {
            let markers = state.transactions.open.iter().map(|(id, open)| Marker {
                producer_id: *id,
                epoch: open.epoch.saturating_add(1),
                commits: false,
                number: state.transactions.marked.get(id).map_or(0, |last| last.number),
                first_offset: Some(open.first.offset),
            });
            markers.collect()
        })
    }

    /// Those that have written lately, by id.
    #[doc(hidden)]
    pub fn active_producers(&self) -> BTreeMap<i64, ActiveProducer> {
        self.group.with_state(|state| {
            let mut all: BTreeMap<_, _> = state.producers().active().collect();
            for (id, last) in &state.transactions.marked {
                let sent = all.get(id).filter(|sent| sent.epoch >= last.epoch);
                let (epoch, last_sequence) =
                    sent.map_or((last.epoch, -1), |sent| (sent.epoch, sent.last_sequence));
                let last_time_ms = sent.map_or(last.time_ms, |sent| sent.last_time_ms.max(last.time_ms));
                all.insert(
                    *id,
                    ActiveProducer { epoch, last_sequence, last_time_ms, has_marker: true, open_from: None },
                );
            }
            for (id, open) in &state.transactions.open {
                all.entry(*id).and_modify(|one| one.open_from = Some(open.first.offset));
            }
            all
        })
    }
}
