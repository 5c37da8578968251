//! How often something is asked of the store that may pass the next time.

use std::time::Duration;

use crate::chance::random;
use crate::error::Result;

/// How often a request is sent, and how long to wait between.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retries {
    /// At most so often, and at least once.
    pub attempts: u32,
    /// The wait before the second time. It doubles for each further one.
    pub first_wait: Duration,
}

impl Default for Retries {
    fn default() -> Self {
        Retries { attempts: 3, first_wait: Duration::from_millis(100) }
    }
}

impl Retries {
    /// The waits between attempts. They differ, so that those who failed together do not come back together.
    pub(crate) fn waits(self) -> impl Iterator<Item = Duration> + Send {
        (1..self.attempts).map(move |attempt| {
            let part = 0.5 + (random() >> 11) as f64 / (1u64 << 54) as f64;
            self.first_wait.saturating_mul(1 << (attempt - 1).min(10)).mul_f64(part)
        })
    }

    /// Tries until it succeeds, or an error stays.
    pub(crate) async fn run<T, F: Future<Output = Result<T>>>(
        self,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T> {
        for wait in self.waits() {
            match attempt().await {
                Err(error) if error.may_pass() => tracing::debug!(%error, "requesting again"),
                done => return done,
            }
            tokio::time::sleep(wait).await;
        }
        attempt().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_grow_and_differ() {
        let retries = Retries { attempts: 4, first_wait: Duration::from_millis(100) };
        for _ in 0..100 {
            let waits: Vec<u128> = retries.waits().map(|wait| wait.as_millis()).collect();
            assert_eq!(waits.len(), 3);
            for (wait, most) in waits.iter().zip([100, 200, 400]) {
                assert!((most / 2..=most).contains(wait), "{waits:?}");
            }
        }
        assert_ne!(retries.waits().next(), retries.waits().next());
        assert_eq!(Retries { attempts: 0, ..retries }.waits().count(), 0);
    }
}
