//! How many partitions a node wakes at a time.
//!
//! With too many, votes wait behind the creation of logs until their elections time out. That point depends on the machines and
//! their load, so the window follows the outcomes of the elections.

pub(crate) const WAKING_MAX: usize = if cfg!(test) { 4 } else { 64 };
const WAKING_MIN: usize = WAKING_MAX.div_ceil(16);
const WAKING_AT_FIRST: usize = WAKING_MAX / 4;
/// So many clean elections widen the window by one, and a contested one narrows it by one.
const CREDITS_PER_PARTITION: usize = 6;

#[derive(Clone, Copy)]
pub(super) enum FirstElection {
    /// The preferred leader has won the first term, or another node has in its absence.
    Clean,
    Contested,
    /// There is no leader. That says nothing about the load.
    Inconclusive,
}

pub(super) struct WakeWindow {
    credits: usize,
}

impl WakeWindow {
    pub(super) fn new() -> WakeWindow {
        WakeWindow { credits: WAKING_AT_FIRST * CREDITS_PER_PARTITION }
    }

    pub(super) fn size(&self) -> usize {
        self.credits / CREDITS_PER_PARTITION
    }

    pub(super) fn record(&mut self, election: FirstElection) {
        let credits = match election {
            FirstElection::Clean => self.credits + 1,
            FirstElection::Contested => self.credits - CREDITS_PER_PARTITION,
            FirstElection::Inconclusive => self.credits,
        };
        self.credits = credits.clamp(WAKING_MIN * CREDITS_PER_PARTITION, WAKING_MAX * CREDITS_PER_PARTITION);
    }
}

#[cfg(test)]
mod tests {
    use super::FirstElection::{Clean, Contested, Inconclusive};
    use super::*;

    #[test]
    fn the_window_is_wide_only_while_most_elections_are_clean() {
        let mut window = WakeWindow::new();
        let mut size_after = |elections: &[FirstElection]| {
            elections.repeat(1000).into_iter().for_each(|election| window.record(election));
            window.size()
        };
        assert_eq!(size_after(&[Clean, Inconclusive]), WAKING_MAX);
        assert_eq!(size_after(&[Clean, Clean, Clean, Contested]), WAKING_MIN);
    }
}
