//! Sees to it that every transaction ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use proglog_wire::threads::lock;
use tokio::time::{Instant, sleep};

use crate::meta::{Phase, Step};
use crate::node::clock::now_ms;
use crate::node::transactions::Transactions;

const LOOK_EVERY: Duration = Duration::from_millis(200);
const SWEEP_EVERY: Duration = Duration::from_secs(3);
const ENDED_AT_ONCE: usize = 1024;

/// Aborts those whose time is over, and sends the markers that requests have left.
pub(super) async fn keep_ending(transactions: Arc<Transactions>) {
    // All nodes note when they first see one, by a clock that cannot be set. So a new leader does not begin again.
    let mut seen = BTreeMap::<u64, (Instant, Phase)>::new();
    loop {
        sleep(LOOK_EVERY).await;
        let (before, mut due) = (std::mem::take(&mut seen), Vec::new());
        transactions.meta.read(|state| {
            for (id, one) in state.transactions().busy() {
                let (since, was) = before.get(&one.number).copied().unwrap_or((Instant::now(), Phase::Open));
                seen.insert(one.number, (since, one.phase));
                let is_late =
                    one.phase == Phase::Open && since.elapsed().as_millis() >= one.timeout_ms as u128;
                if is_late || was != Phase::Open {
                    due.push((id.clone(), is_late.then_some(one.number)));
                }
            }
            lock(&transactions.connections).retain(|number, _| seen.contains_key(number));
        });
        if !due.is_empty() && transactions.meta.leading_term().is_some() {
            transactions.replicas.room.need();
            stream::iter(due)
                .for_each_concurrent(ENDED_AT_ONCE, |(id, late)| end(&transactions, id, late))
                .await;
        }
    }
}

async fn end(transactions: &Arc<Transactions>, id: String, late: Option<u64>) {
    if let Some(number) = late
        && transactions.write(&id, Step::Abort { number }).await.is_ok()
    {
        tracing::warn!(
            id,
            "a transaction has exceeded its timeout, and is aborted; its producer is told that it is fenced"
        );
        transactions.timed_out.fetch_add(1, Ordering::Relaxed);
    }
    transactions.finish(&id).await;
}

/// Forgets idle ids, and looks for transactions that stay open in the partitions that this node leads.
pub(super) async fn keep_sweeping(transactions: Arc<Transactions>) {
    let (Transactions { meta, replicas, .. }, mut open) = (&*transactions, BTreeMap::new());
    loop {
        sleep(SWEEP_EVERY).await;
        if meta.leading_term().is_some()
            && meta.read(|state| state.has_expired_transactional_ids(now_ms(&replicas.env)))
            && replicas.membership.clock.is_confirmed()
        {
            let _next_time = transactions.write("", Step::Expire).await;
        }
        let before = std::mem::take(&mut open);
        for (place, partition) in replicas.partitions.all() {
            // Readers wait for the oldest. The next is looked at only if that one was an orphan.
            let mut markers = partition.open_transactions();
            markers.sort_by_key(|marker| marker.first_offset);
            open.extend(markers.first().map(|oldest| (place, *oldest)));
            let is_held = before.get(&place) == markers.first() && partition.leader_epoch().is_ok();
            for marker in markers.into_iter().filter(|_| is_held) {
                let Some(()) = transactions.abort_if_orphaned(place, marker).await else { break };
            }
        }
    }
}
