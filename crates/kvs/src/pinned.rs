//! Views of a store that is open for writing. Each keeps its segments from being reclaimed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::error::Result;
use crate::inner::{CallGuard, Inner, Owner};
use crate::runs::{Keeper, Part, View};

/// Keeps the segments up to a number from being reclaimed.
#[derive(Debug)]
struct Pin {
    inner: Arc<Inner>,
    segment: u32,
}

impl Pin {
    /// Keeps all segments.
    fn all(inner: &Arc<Inner>) -> Pin {
        // Held so that no segment is reclaimed between the choice of segments and the pin.
        let _reclaimable = inner.reclaimable();
        *inner.runs.pins().entry(u32::MAX).or_default() += 1;
        Pin { inner: Arc::clone(inner), segment: u32::MAX }
    }

    /// Keeps the segments up to this one only.
    fn lower_to(&mut self, segment: u32) {
        *self.inner.runs.pins().entry(segment).or_default() += 1;
        self.let_go();
        self.segment = segment;
    }

    fn let_go(&self) {
        let mut pins = self.inner.runs.pins();
        if let Some(count) = pins.get_mut(&self.segment) {
            *count -= 1;
            if *count == 0 {
                pins.remove(&self.segment);
            }
        }
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.let_go();
    }
}

/// A view of a writer keeps its segments from being reclaimed, and the store open.
#[derive(Debug)]
struct StoreKeeper {
    // Dropped before `_owner`, whose drop may close the store. The close then finds the segments free.
    pin: Pin,
    _owner: Arc<Owner>,
}

impl Keeper for StoreKeeper {
    fn mended(&self, part: &Part) {
        let order = &self.pin.inner.runs;
        let mut state = order.state();
        let damaged = state.parts.iter_mut().find(|other| (other.from, other.to) == (part.from, part.to));
        if let Some(damaged) = damaged {
            order.obsolete().extend(damaged.run_id());
            *damaged = part.clone();
        }
    }
}

/// A view of the store as it is now.
pub(crate) fn view_of(owner: &Arc<Owner>) -> Result<Arc<View>> {
    let _call = CallGuard::enter();
    let inner = owner.inner();
    inner.runs.is_wanted.store(true, Ordering::Relaxed);
    inner.remove_obsolete_runs();
    let mut pin = Pin::all(inner);
    let (parts, end) = {
        let mut state = inner.runs.state();
        let end = inner.catch_up_runs(&mut state)?;
        state.merge_small()?;
        (state.parts.clone(), end)
    };
    pin.lower_to(end.segment);
    let keeper = Box::new(StoreKeeper { pin, _owner: Arc::clone(owner) });
    Ok(Arc::new(View::new(parts, Arc::new(inner.log.clone()), keeper)?))
}
