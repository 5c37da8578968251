//! How long the records of a partition have waited for their upload. No clock that can be set counts here.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// Records share a mark if they arrive within one such part of the delay. So they may be uploaded that much too early.
const PARTS: u32 = 8;
/// Only a partition whose uploads are overdue has this many.
const MARKS_MAX: usize = 2 * PARTS as usize;

/// The records before each offset have waited since its time at most. Both rise.
#[derive(Default)]
pub(super) struct UploadDelay(VecDeque<(i64, Instant)>);

impl UploadDelay {
    /// Notes the offsets that are not uploaded now, and returns whether one of them has waited for the delay.
    pub(super) fn is_over(&mut self, waiting: std::ops::Range<i64>, delay: Duration) -> bool {
        self.0.retain(|(end, _)| *end > waiting.start);
        let is_full = self.0.len() == MARKS_MAX;
        match self.0.back_mut() {
            _ if waiting.is_empty() => {}
            Some((end, _)) if *end >= waiting.end => {}
            Some((end, since)) if is_full || since.elapsed() < delay / PARTS => *end = waiting.end,
            _ => self.0.push_back((waiting.end, Instant::now())),
        }
        self.0.front().is_some_and(|(_, since)| since.elapsed() >= delay)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const DELAY: Duration = Duration::from_secs(80);

    #[tokio::test(start_paused = true)]
    async fn an_upload_of_earlier_records_does_not_restart_the_wait_of_later_ones() {
        let mut delay = UploadDelay::default();
        for second in 0..100 {
            // Record 25 arrives at second 25, and shares a mark from second 20.
            let uploaded = if second < 70 { 0 } else { 25 };
            assert!(!delay.is_over(uploaded..second + 1, DELAY), "{second}");
            advance(SECOND).await;
        }
        assert!(delay.is_over(25..100, DELAY));
        assert!(!delay.is_over(100..100, DELAY));
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_takes_bounded_memory_and_ends_with_its_backlog() {
        let mut delay = UploadDelay::default();
        for second in 0..1000 {
            assert_eq!(delay.is_over(0..second + 1, DELAY), second >= 80);
            advance(SECOND).await;
        }
        assert_eq!(delay.0.len(), MARKS_MAX);
        assert!(!delay.is_over(1000..1001, DELAY));
    }
}
