//! The transactional ids without an open transaction, least recently used first. It is derived from their table, and not stored.

use std::collections::{BTreeMap, BTreeSet};

use super::transaction::Transaction;

/// An id is safe from eviction for this long after its last use, so that a flood of new ids cannot push out working producers.
pub(super) const PROTECTED_MS: i64 = 60 * 60_000;
/// The same for an id that never had a transaction.
pub(super) const UNUSED_PROTECTED_MS: i64 = 60_000;

/// The time of the last use, and the id.
pub(super) type IdleId = (i64, String);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct IdleIds {
    unused: BTreeSet<IdleId>,
    used: BTreeSet<IdleId>,
}

/// Where an id is in the index.
#[derive(Clone, Copy)]
pub(super) struct IdleKey {
    is_unused: bool,
    used_ms: i64,
}

impl IdleKey {
    /// `None` while the transaction is open or ending.
    pub(super) fn of(one: &Transaction) -> Option<IdleKey> {
        (!one.phase.is_busy()).then_some(IdleKey { is_unused: one.number == 0, used_ms: one.used_ms })
    }
}

fn idle_for(ids: &BTreeSet<IdleId>, idle_ms: i64, now_ms: i64) -> impl Iterator<Item = &IdleId> {
    ids.iter().take_while(move |(used_ms, _)| now_ms.saturating_sub(*used_ms) >= idle_ms)
}

impl IdleIds {
    pub(super) fn of(table: &BTreeMap<String, Transaction>) -> IdleIds {
        let mut idle = IdleIds::default();
        table.iter().for_each(|(id, one)| idle.update(id, None, IdleKey::of(one)));
        idle
    }

    fn queue(&mut self, key: IdleKey) -> &mut BTreeSet<IdleId> {
        if key.is_unused { &mut self.unused } else { &mut self.used }
    }

    pub(super) fn update(&mut self, id: &str, before: Option<IdleKey>, after: Option<IdleKey>) {
        if let Some(key) = before {
            let was_indexed = self.queue(key).remove(&(key.used_ms, id.to_string()));
            debug_assert!(was_indexed, "the idle id {id} is not in the index");
        }
        if let Some(key) = after {
            self.queue(key).insert((key.used_ms, id.to_string()));
        }
    }

    /// The ids that are no longer protected, oldest first.
    pub(super) fn evictable(&self, now_ms: i64) -> impl Iterator<Item = &IdleId> {
        let mut unused = idle_for(&self.unused, UNUSED_PROTECTED_MS, now_ms).peekable();
        let mut used = idle_for(&self.used, PROTECTED_MS, now_ms).peekable();
        std::iter::from_fn(move || {
            unused.next_if(|one| used.peek().is_none_or(|other| one < other)).or_else(|| used.next())
        })
    }
}
