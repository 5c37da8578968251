//! Reads what a client sends into memory of its own, which is taken from the budget as the bytes come: a length alone costs its
//! sender nothing.

use std::io;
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
/// A large request that is half there waits this long for the memory of the rest.
const MORE_TIME: Duration = Duration::from_secs(4);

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
                // Meanwhile it holds what others need to begin. It may well be one of those that send slowly.
                let more = timeout(MORE_TIME, budget.take_more(&mut taken, STEP_BYTES)).await;
                more.map_err(|_| NotReceived::Busy)?;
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
