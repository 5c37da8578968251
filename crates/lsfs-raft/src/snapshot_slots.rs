//! Slots: numbered directories for the bytes of snapshots.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use lsfs::Env;

use crate::error::{Error, Result};
use crate::state::State;

/// The lowest free slot is taken first, so more slots than these are hardly ever in use.
const SLOTS_LOOKED_AT: u32 = 4;

/// The slots of a log, and how many readers and writers each has in this process.
#[derive(Debug)]
pub(crate) struct Slots {
    env: Env,
    dir: PathBuf,
    held: Mutex<BTreeMap<u32, usize>>,
}

/// Keeps a slot's files from being removed.
#[derive(Debug)]
pub(crate) struct SlotGuard {
    slots: Arc<Slots>,
    pub(crate) slot: u32,
}

impl Slots {
    pub(crate) fn new(env: &Env, log_dir: &Path) -> Arc<Slots> {
        Arc::new(Slots { env: env.clone(), dir: log_dir.join("snapshots"), held: Mutex::default() })
    }

    fn held(&self) -> MutexGuard<'_, BTreeMap<u32, usize>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn dir(&self, slot: u32) -> PathBuf {
        self.dir.join(format!("{slot:08}"))
    }

    pub(crate) fn hold(self: &Arc<Self>, slot: u32) -> SlotGuard {
        *self.held().entry(slot).or_default() += 1;
        SlotGuard { slots: Arc::clone(self), slot }
    }

    /// Holds a slot that nobody reads or writes.
    pub(crate) fn hold_unused(self: &Arc<Self>, slot: u32) -> Option<SlotGuard> {
        match self.held().entry(slot) {
            Entry::Occupied(_) => None,
            Entry::Vacant(unused) => {
                unused.insert(1);
                Some(SlotGuard { slots: Arc::clone(self), slot })
            }
        }
    }

    /// Holds the lowest slot that is neither in use nor named by the state.
    pub(crate) fn hold_free(self: &Arc<Self>, state: &State) -> SlotGuard {
        let mut held = self.held();
        let is_free = |slot: &u32| !held.contains_key(slot) && state.slots().all(|named| named != *slot);
        let slot = (0..).find(is_free).expect("few are in use");
        *held.entry(slot).or_default() += 1;
        SlotGuard { slots: Arc::clone(self), slot }
    }

    /// Empties the slots that the state does not name.
    pub(crate) fn clear_unnamed(self: &Arc<Self>, state: &State) {
        if !self.env.disk.exists(&self.dir) {
            return;
        }
        let is_named = |slot: u32| state.slots().any(|named| named == slot);
        (0..SLOTS_LOOKED_AT).filter(|&slot| !is_named(slot)).for_each(|slot| self.clear_unused(slot));
    }

    /// Empties a slot, unless it is in use: then it is emptied when it is taken again.
    pub(crate) fn clear_unused(self: &Arc<Self>, slot: u32) {
        // Held meanwhile, so that nobody takes it and writes a new snapshot there.
        let Some(guard) = self.hold_unused(slot) else { return };
        if let Err(error) = self.clear(guard.slot) {
            tracing::warn!(dir = %self.dir.display(), slot, %error, "could not remove an old snapshot");
        }
    }

    pub(crate) fn clear(&self, slot: u32) -> Result<()> {
        let (dir, disk) = (self.dir(slot), &self.env.disk);
        if !disk.exists(&dir) {
            return Ok(());
        }
        let failed = |action, source: io::Error| {
            Error::Engine(lsfs::Error::Io { action, path: dir.clone(), source: Arc::new(source) })
        };
        for entry in disk.list(&dir).map_err(|error| failed("list", error))? {
            disk.remove(&dir.join(entry.name)).map_err(|error| failed("empty", error))?;
        }
        disk.sync_dir(&dir).map_err(|error| failed("sync", error))
    }
}

impl SlotGuard {
    /// Whether the slot is one of these.
    pub(crate) fn is_of(&self, slots: &Arc<Slots>) -> bool {
        Arc::ptr_eq(&self.slots, slots)
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        let mut held = self.slots.held();
        match held.get_mut(&self.slot) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(held.remove(&self.slot)),
        }
    }
}
