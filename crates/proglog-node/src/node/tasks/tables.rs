//! Starts the updates of the tables that this node writes, and keeps their namespace in order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proglog_wire::threads::lock;
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::{Instant, sleep};

use crate::meta::MetaState;
use crate::node::tables::{ConfirmedCursors, Tables};

/// They build their files one after the other, but share their versions of the namespace.
const UPDATES_AT_ONCE: usize = 32;
/// Turns between two updates that free disk space.
const FREE_SPACE_AFTER: u32 = 10;
/// Turns between two looks at the cursors for which retention waits.
const HOLDS_EVERY: u32 = 3;
/// Turns between two looks for a table to scrub.
const SCRUB_EVERY: u32 = 3;
/// Turns after a sweep that has failed.
const SWEEP_AGAIN_AFTER: u32 = 16;

pub(super) async fn keep_updating(tables: Arc<Tables>, turn: Duration) {
    let (mut updates, mut running) = (JoinSet::new(), BTreeMap::<u32, AbortHandle>::new());
    loop {
        tokio::select! {
            biased;
            Some(ended) = updates.join_next() => {
                if let Err(Ok(panic)) = ended.map_err(JoinError::try_into_panic) {
                    std::panic::resume_unwind(panic);
                }
            }
            () = tables.wished.notified() => {}
            () = sleep(turn) => {}
        }
        let with_delay =
            |(name, id)| Some((name, id, tables.with_topic(id, |_, topic| topic.settings.table_delay())?));
        let mut here = Vec::from_iter(tables.written_here().into_iter().filter_map(with_delay));
        let ids = BTreeSet::from_iter(here.iter().map(|(_, id, _)| *id));
        running.iter().filter(|(id, _)| !ids.contains(id)).for_each(|(_, update)| update.abort());
        running.retain(|_, update| !update.is_finished());
        let (mut wishes, mut progress) = (lock(&tables.wishes), lock(&tables.progress));
        wishes
            .retain(|wish| ids.contains(&wish.topic) && (wish.rebuild.is_some() || !wish.answer.is_closed()));
        progress.retain(|id, _| ids.contains(id));

        here.retain(|(_, id, _)| !running.contains_key(id));
        here.sort_by_cached_key(|(_, id, _)| {
            (wishes.iter().all(|it| it.topic != *id), progress.get(id).and_then(|it| it.looked_at))
        });
        for (name, id, delay) in here {
            let (progress, wish) =
                (progress.entry(id).or_default(), wishes.iter().position(|it| it.topic == id));
            let is_due = progress.is_due(delay, turn)
                || progress.is_due(turn * FREE_SPACE_AFTER, turn) && tables.can_free_space(id, progress);
            if running.len() < UPDATES_AT_ONCE && (wish.is_some() || is_due) {
                progress.looked_at = Some(Instant::now());
                running.insert(
                    id,
                    updates.spawn(Arc::clone(&tables).tend(name, id, wish.map(|at| wishes.remove(at)))),
                );
            }
        }
    }
}

/// Tells this node's retention how far the tables that outlive their records have come.
pub(super) async fn keep_holding(tables: Arc<Tables>, turn: Duration) {
    let mut confirmed = ConfirmedCursors::new();
    loop {
        sleep(turn * HOLDS_EVERY).await;
        tables.refresh_holds(&mut confirmed).await;
    }
}

pub(super) async fn keep_scrubbing(tables: Arc<Tables>, turn: Duration) {
    loop {
        sleep(turn * SCRUB_EVERY).await;
        tables.scrub().await;
    }
}

/// Sweeps once at the start, and while this node leads the metadata log, after each change of topics.
pub(super) async fn keep_sweeping(tables: Arc<Tables>, turn: Duration) {
    let (meta, mut swept, mut collected_at) = (&tables.replicas.meta, None, Instant::now());
    loop {
        sleep(turn).await;
        // No other node can sweep an own object store.
        let term = if tables.replicas.has_own_store() { Some(0) } else { meta.leading_term() };
        let leading = term.map(|term| (term, meta.read(MetaState::changes)));
        if !meta.read(MetaState::has_had_tables) {
            continue;
        }
        let collects = leading.is_some()
            && tables.tier().is_ok_and(|tier| {
                collected_at.elapsed() >= tier.collection_interval() || tier.is_collection_urgent()
            });
        if swept == Some(leading) && !collects {
            continue;
        }
        match tables.sweep(collects).await {
            Ok(()) => {
                (swept, collected_at) = (Some(leading), if collects { Instant::now() } else { collected_at })
            }
            Err(error) => {
                tracing::warn!(%error, "the old files of tables were not removed");
                sleep(turn * SWEEP_AGAIN_AFTER).await;
            }
        }
    }
}
