//! Reads what a client sends into memory of its own, which is taken from the budget as the bytes come: a length alone costs its
//! sender nothing.

use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, timeout, timeout_at};

use super::budget::{Budget, Taken};

/// Memory is taken in steps: none for the first bytes, then some, and then as much again and again. Each step must arrive within
/// this time, which is Kafka's `connections.max.idle.ms`.
pub(super) const FREE_BYTES: usize = 8 << 10;
const FIRST_BYTES: usize = 64 << 10;
const STEP_BYTES: usize = 256 << 10;
const STEP_TIME: Duration = Duration::from_secs(600);
/// A sender counts as stalled once a step has taken this long, or as much less as the step is shorter.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// So does a large request that has waited this long for the memory of its next step.
const MORE_TIME: Duration = Duration::from_secs(4);
/// It waits longer than the requests before it wait for a leader.
const MORE_TIME_MAX: Duration = Duration::from_secs(40);

/// Why a request did not arrive.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotReceived {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the client sends too slowly")]
    Slow,
    #[error("there is no memory for the rest of a large request; the client can send it again")]
    Busy,
}

/// The memory of a request that is arriving.
pub(super) struct Arrival<'a> {
    budget: &'a Budget,
    pub(super) taken: Taken,
    length_max: usize,
    /// The request may grow to this length. Its first bytes are free: else those who send no more would keep others from beginning.
    paid: usize,
    step_begun: Instant,
}

impl<'a> Arrival<'a> {
    pub(super) async fn new(budget: &'a Budget, length_max: usize) -> Arrival<'a> {
        let taken = budget.take_request(0).await;
        Arrival { budget, taken, length_max, paid: FREE_BYTES, step_begun: Instant::now() }
    }

    /// Waits until the request may have so many bytes.
    pub(super) async fn reserve(&mut self, bytes: usize) -> Result<(), NotReceived> {
        while self.paid < bytes {
            if self.paid == FREE_BYTES {
                self.taken = self.budget.take_request(self.length_max.min(FIRST_BYTES)).await;
                self.paid = FIRST_BYTES;
            } else {
                self.take_step().await?;
                self.paid += STEP_BYTES;
            }
            // Waiting for memory is not the client's slowness.
            self.step_begun = Instant::now();
        }
        Ok(())
    }

    /// Waits for the memory of one more step. Meanwhile the request holds what others need to begin, and its client may well be one of
    /// those that send slowly.
    async fn take_step(&mut self) -> Result<(), NotReceived> {
        let (budget, rest) = (self.budget, self.length_max.saturating_sub(self.paid));
        // One future for both waits keeps its place in the queue.
        let mut more = pin!(budget.take_more(&mut self.taken, STEP_BYTES, rest));
        if timeout(MORE_TIME, &mut more).await.is_ok() {
            return Ok(());
        }
        tokio::select! {
            biased;
            () = more => Ok(()),
            _or_late = timeout(MORE_TIME_MAX - MORE_TIME, budget.first_bytes_evicted(FIRST_BYTES)) => Err(NotReceived::Busy),
        }
    }

    /// Waits for the client's next bytes.
    pub(super) async fn read<T>(&self, reading: impl Future<Output = T>) -> Result<T, NotReceived> {
        let stalled_after = STALLED_AFTER.mul_f64(self.paid.min(STEP_BYTES) as f64 / STEP_BYTES as f64);
        let mut reading = pin!(reading);
        if let Ok(read) = timeout_at(self.step_begun + stalled_after, &mut reading).await {
            return Ok(read);
        }
        tokio::select! {
            biased;
            _or_late = timeout_at(self.step_begun + STEP_TIME, self.budget.request_evicted(&self.taken)) => Err(NotReceived::Slow),
            read = reading => Ok(read),
        }
    }
}

/// Reads so many bytes, of which the first are there already.
pub(super) async fn receive(
    reader: &mut (impl AsyncRead + Unpin),
    first: &[u8],
    length: usize,
    budget: &Budget,
) -> Result<(Bytes, Taken), NotReceived> {
    let mut arrival = Arrival::new(budget, length).await;
    let mut body = if first.len() >= FREE_BYTES && length > FREE_BYTES {
        arrival.reserve(first.len().max(FREE_BYTES + 1)).await?;
        BytesMut::with_capacity(length)
    } else {
        BytesMut::with_capacity(length.min(FREE_BYTES))
    };
    body.extend_from_slice(first);
    while body.len() < length {
        if body.len() >= arrival.paid {
            arrival.reserve(body.len() + 1).await?;
            body.reserve(length - body.len());
        }
        let mut step = (&mut *reader).take((length.min(arrival.paid) - body.len()) as u64);
        if arrival.read(step.read_buf(&mut body)).await?? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
    }
    Ok((body.freeze(), arrival.taken))
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::io::{AsyncWriteExt, duplex};
    use tokio::time::sleep;

    use super::*;

    /// A request whose client pauses for a minute before its last bytes.
    async fn pausing(budget: &Budget, length: usize) -> Result<(), NotReceived> {
        let (mut client, mut server) = duplex(length);
        client.write_all(&vec![7; length - 10]).await?;
        tokio::spawn(async move {
            sleep(Duration::from_secs(60)).await;
            client.write_all(&[7; 10]).await
        });
        receive(&mut server, &[], length, budget).await.map(drop)
    }

    #[tokio::test(start_paused = true)]
    async fn senders_that_pause_outlast_a_bulk_load() {
        let (budget, sent) = (Budget::new(32 << 20), vec![7; 900_000]);
        let bulk = join_all((0..30).map(|_| async {
            for _ in 0..20 {
                let _until_durable = receive(&mut &sent[..], &[], sent.len(), &budget).await.unwrap();
                sleep(Duration::from_secs(1)).await;
            }
        }));
        let (_, paused) =
            tokio::join!(bulk, join_all([100, 60_000, 900_000].map(|length| pausing(&budget, length))));
        assert!(paused.iter().all(Result::is_ok), "{paused:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn senders_that_stall_with_all_memory_make_way() {
        let budget = Budget::new(1 << 20);
        let paused = join_all([60_000; 5].map(|length| pausing(&budget, length))).await;
        assert!(matches!(paused[..], [Err(NotReceived::Slow), .., Ok(())]), "{paused:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_request_waits_for_those_before_it_unless_others_need_its_memory() {
        let (budget, sent) = (Budget::new(4 << 20), vec![7; 400_000]);
        let send = async || receive(&mut &sent[..], &[], sent.len(), &budget).await;
        // This one waits for a leader, with all memory and the overdraft.
        let mut before = budget.take_request(FIRST_BYTES).await;
        budget.take_more(&mut before, 1 << 20, 2 << 20).await;
        budget.take_more(&mut before, STEP_BYTES, 1 << 20).await;

        let others = async {
            sleep(MORE_TIME / 2).await;
            timeout(MORE_TIME, budget.take_request(1 << 20)).await.is_ok()
        };
        // They need all that is for first bytes.
        before.shrink_to(0);
        assert!(matches!(tokio::join!(send(), others), (Err(NotReceived::Busy), true)));
        assert!(matches!(send().await, Err(NotReceived::Busy)), "nobody waits for ever");

        let mut waiting = pin!(send());
        assert!(timeout(Duration::from_secs(30), &mut waiting).await.is_err(), "it was refused");
        drop(before);
        assert!(waiting.await.unwrap().0 == sent);
    }
}
