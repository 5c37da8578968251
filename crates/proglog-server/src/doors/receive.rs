//! Reads what a client sends into memory of its own, which is taken from the budget as the bytes come: a length alone costs its
//! sender nothing.

use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, timeout};

use super::budget::{Budget, Taken};

/// Memory is taken in steps: none for the first bytes, then some, and then as much again and again. Each step must arrive within
/// this time.
pub(super) const FREE_BYTES: usize = 8 << 10;
const FIRST_BYTES: usize = 64 << 10;
const STEP_BYTES: usize = 256 << 10;
const STEP_TIME: Duration = Duration::from_secs(10);
/// And within this one, if others wait for memory to send large requests.
const BUSY_STEP_TIME: Duration = Duration::from_secs(2);
/// A large request that is half there waits this long for the memory of the rest, if others need what it holds.
const MORE_TIME: Duration = Duration::from_secs(4);
/// If nobody does, it waits longer than the requests before it wait for a leader.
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

/// Reads so many bytes, of which the first are there already.
pub(super) async fn receive(
    reader: &mut (impl AsyncRead + Unpin),
    first: &[u8],
    length: usize,
    budget: &Budget,
) -> Result<(Bytes, Taken), NotReceived> {
    let mut taken = budget.take_request(0).await;
    let mut body = BytesMut::with_capacity(length.min(FREE_BYTES));
    body.extend_from_slice(first);
    // The first bytes are free: else those who send no more would keep others from beginning.
    let (mut paid, mut begun) = (FREE_BYTES, Instant::now());
    while body.len() < length {
        if body.len() >= paid {
            if paid == FREE_BYTES {
                taken = budget.take_request(length.min(FIRST_BYTES)).await;
                paid = FIRST_BYTES;
                body.reserve(length - body.len());
            } else {
                take_step(budget, &mut taken).await?;
                paid += STEP_BYTES;
            }
            // Waiting for memory is not the client's slowness.
            begun = Instant::now();
            continue;
        }
        let step = length.min(paid) - body.len();
        let mut rest = (&mut *reader).take(step as u64);
        if let Ok(read) = timeout(BUSY_STEP_TIME, rest.read_buf(&mut body)).await
            && read? == 0
        {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        // As much slower as the step is shorter.
        let busy_time = BUSY_STEP_TIME.mul_f64(paid.min(STEP_BYTES) as f64 / STEP_BYTES as f64);
        let is_slow = begun.elapsed() > busy_time && paid > FREE_BYTES && budget.is_crowded();
        if begun.elapsed() > STEP_TIME || is_slow {
            return Err(NotReceived::Slow);
        }
    }
    Ok((body.freeze(), taken))
}

/// Waits for the memory of one more step. Meanwhile the request holds what others need to begin, and its client may well be one of
/// those that send slowly.
async fn take_step(budget: &Budget, taken: &mut Taken) -> Result<(), NotReceived> {
    // One future for all waits keeps its place in the queue.
    let (mut more, begun) = (pin!(budget.take_more(taken, STEP_BYTES)), Instant::now());
    while timeout(MORE_TIME, &mut more).await.is_err() {
        if budget.is_short_of_requests() || begun.elapsed() >= MORE_TIME_MAX {
            return Err(NotReceived::Busy);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_large_request_waits_for_those_before_it_unless_others_need_its_memory() {
        let (budget, sent) = (Budget::new(4 << 20), vec![7; 400_000]);
        let send = async || receive(&mut &sent[..], &[], sent.len(), &budget).await;
        // This one waits for a leader, with all memory and the overdraft.
        let mut before = budget.take_request(FIRST_BYTES).await;
        budget.take_more(&mut before, 1 << 20).await;
        budget.take_more(&mut before, STEP_BYTES).await;

        let (others, begun) = (budget.take_request(600 << 10).await, Instant::now());
        assert!(matches!(send().await, Err(NotReceived::Busy)) && begun.elapsed() < 2 * MORE_TIME);
        drop(others);
        assert!(matches!(send().await, Err(NotReceived::Busy)), "nobody waits for ever");

        let mut waiting = pin!(send());
        assert!(timeout(Duration::from_secs(30), &mut waiting).await.is_err(), "it was refused");
        drop(before);
        assert!(waiting.await.unwrap().0 == sent);
    }
}
