//! One group's window in one partition, for as long as this node leads that in one term and owns the group's state.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use proglog_partition::partition::{Isolation, Partition};
use proglog_replication::metrics::{Metrics, ShareEvent};
use proglog_wire::batch::BATCH_HEADER_BYTES;
use proglog_wire::threads::lock;
use tokio::sync::{Notify, OwnedMutexGuard, watch};
use tokio::time::Instant;

use super::batches::{Batches, Segment};
use super::error::ShareError;
use super::window::{Acquired, Demand, Window, Worker};
use crate::meta::{Place, ShareSave};

/// A partition and a group.
pub(super) type Key = (Place, Arc<str>);

/// The share partitions of a node that have changed since their last save.
#[derive(Default)]
pub(super) struct Unsaved {
    pub(super) keys: Mutex<BTreeSet<Key>>,
    pub(super) added: Notify,
}

/// What a fetch gets of one partition.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Delivery {
    /// Whole batches, of which only some records may be acquired.
    pub batches: Vec<Bytes>,
    pub acquired: Vec<Acquired>,
}

/// The right to acquire records. Fetches get it in the order in which they have asked, so new records wake only one of them.
pub(super) type Turn = OwnedMutexGuard<Batches>;

pub(super) struct SharePartition {
    pub(super) key: Key,
    pub(super) log: Arc<Partition>,
    pub(super) term: u64,
    pub(super) owner: u64,
    pub(super) window: Mutex<Window>,
    pub(super) batches: Arc<tokio::sync::Mutex<Batches>>,
    /// The window's last saved version. `None` once the partition is closed.
    pub(super) saved: watch::Sender<Option<u64>>,
    /// The window may have more to acquire.
    pub(super) changed: Notify,
    pub(super) unsaved: Arc<Unsaved>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) redeliveries: AtomicU64,
    pub(super) delivered_at: Mutex<Instant>,
    pub(super) is_moving_dead_letters: AtomicBool,
    /// Why its dead letters wait.
    pub(super) trouble: Mutex<Option<String>>,
}

impl SharePartition {
    /// Changes the window, and has that saved.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Window) -> T) -> T {
        let mut window = lock(&self.window);
        let before = (window.version(), window.rules, window.is_constrained);
        let result = change(&mut window);
        let after = (window.version(), window.rules, window.is_constrained);
        let events = std::mem::take(&mut window.events);
        drop(window);
        if after.0 != before.0 {
            lock(&self.unsaved.keys).insert(self.key.clone());
            self.unsaved.added.notify_one();
        }
        if after != before {
            self.changed.notify_waiters();
        }
        for (counter, records) in
            self.metrics.share_records.iter().zip(events).filter(|(_, records)| *records > 0)
        {
            counter.inc_by(records);
        }
        self.redeliveries.fetch_add(events[ShareEvent::Redelivered as usize], Ordering::Relaxed);
        result
    }

    /// What the metadata log lacks of an open partition.
    pub(super) fn unsaved_state(&self) -> Option<ShareSave> {
        let (window, (place, group)) = (lock(&self.window), &self.key);
        let (number, owner) = (window.version(), self.owner);
        let is_unsaved = self.saved.borrow().is_some_and(|saved| saved < number);
        is_unsaved.then(|| ShareSave {
            group: group.to_string(),
            place: *place,
            owner,
            number,
            state: window.durable(),
        })
    }

    pub(super) fn note_saved(&self, version: u64) {
        lock(&self.window).note_saved(version);
        self.saved.send_modify(|saved| *saved = saved.map(|_| version));
        self.changed.notify_waiters();
    }

    /// Returns when this version of the window is durable.
    pub(super) async fn until_saved(&self, version: u64) -> Result<(), ShareError> {
        let mut saved = self.saved.subscribe();
        let saved = saved.wait_for(|saved| saved.is_none_or(|saved| saved >= version)).await;
        saved.ok().and_then(|saved| saved.map(drop)).ok_or(ShareError::NotLeader)
    }

    /// Gives up the window. The next fetch takes the saved state again, without locks.
    pub(super) fn close(&self) {
        self.saved.send_replace(None);
        self.changed.notify_waiters();
    }

    pub(super) fn is_open(&self) -> bool {
        self.saved.borrow().is_some()
            && !self.log.is_stopped()
            && self.log.group().leading_term() == Ok(self.term)
    }

    /// Makes sure that no other node has led the partition since this one took the window.
    pub(super) async fn confirm_lead(&self) -> Result<(), ShareError> {
        if self.log.group().confirm_lead().await.is_err() || !self.is_open() {
            self.close();
            return Err(ShareError::NotLeader);
        }
        Ok(())
    }

    /// The first offset from `from` on that the window offers and the log has, and how it is read.
    fn next_available(&self, from: i64) -> Option<(i64, Isolation)> {
        let log_start = self.log.start_offset();
        let (offset, rules) = self.change(|window| {
            window.trim(log_start);
            (window.next_available(from), window.rules)
        });
        let isolation = if rules.reads_committed { Isolation::Plain } else { Isolation::Uncommitted };
        Some((offset.filter(|offset| *offset < self.log.end_for(isolation))?, isolation))
    }

    fn is_ready(&self) -> bool {
        !self.is_open() || self.next_available(0).is_some()
    }

    /// Waits until it is the caller's turn, and there are records or the partition is closed.
    pub(super) async fn turn(&self) -> Turn {
        let mut turn = Arc::clone(&self.batches).lock_owned().await;
        loop {
            let (mut progress, mut changed) = (self.log.progress(), pin!(self.changed.notified()));
            changed.as_mut().enable();
            if self.is_ready() {
                return turn;
            }
            // A waiting fetch keeps the sweep from doing this.
            turn.forget_before(lock(&self.window).start());
            tokio::select! {
                biased;
                () = changed => {}
                _stopped = progress.changed() => {}
            }
        }
    }

    /// The same without waiting.
    pub(super) fn try_turn(&self) -> Option<Turn> {
        Arc::clone(&self.batches).try_lock_owned().ok().filter(|_| self.is_ready())
    }

    /// Acquires records. The window is not locked during a read, which may go to the object store.
    pub(super) async fn deliver(
        &self,
        mut turn: Turn,
        worker: &Worker,
        demand: &mut Demand,
    ) -> Result<Delivery, ShareError> {
        if !self.is_open() {
            return Err(ShareError::NotLeader);
        }
        let (mut delivery, mut from) = (Delivery::default(), 0);
        while let Some((offset, isolation)) = self.next_available(from).filter(|_| !demand.is_met()) {
            // The locks of what it has got would run meanwhile.
            if demand.has_batch && self.log.is_only_stored(offset) && !turn.has(offset, isolation) {
                break;
            }
            match turn.segments_from(&self.log, offset, isolation).await {
                Ok(segments) => {
                    self.change(|window| acquire(window, segments, worker, demand, &mut delivery));
                    from = segments[segments.len() - 1].offsets.end;
                }
                Err(_) if self.log.start_offset() > offset => {}
                // The next fetch meets the error again.
                Err(_) if !delivery.acquired.is_empty() => break,
                Err(error) => return Err(error),
            }
        }
        turn.forget_before(lock(&self.window).start());
        *lock(&self.delivered_at) = Instant::now();
        Ok(delivery)
    }
}

fn acquire(
    window: &mut Window,
    segments: &[Segment],
    worker: &Worker,
    demand: &mut Demand,
    delivery: &mut Delivery,
) {
    let now = Instant::now();
    for Segment { offsets, batch } in segments {
        let Some(next) = window.next_available(offsets.start) else { return };
        match batch {
            // Also after the last batch, so that a marker does not count as backlog.
            None => window.skip(offsets.clone()),
            Some(_) if demand.is_met() => return,
            Some(_) if !offsets.contains(&next) => {}
            Some(batch) => {
                // A batch with gaps has several segments.
                let header = |batch: &Bytes| batch.slice(..BATCH_HEADER_BYTES);
                let is_new = delivery.batches.last().map(header) != Some(header(batch));
                if is_new && demand.has_batch && batch.len() > demand.bytes {
                    demand.records = 0;
                } else if window.acquire(offsets.clone(), worker, now, demand, &mut delivery.acquired)
                    && is_new
                {
                    (demand.bytes, demand.has_batch) = (demand.bytes.saturating_sub(batch.len()), true);
                    delivery.batches.push(batch.clone());
                }
            }
        }
    }
}
