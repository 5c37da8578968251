//! How long the request that a task serves may wait for other nodes.

use std::time::Duration;

use tokio::time::Instant;

tokio::task_local! {
    static DEADLINE: Instant;
}

/// Does the work of a request. All its writes and confirmations wait for late nodes until the deadline, if that is longer than usual.
pub fn waiting_until<F: Future>(deadline: Instant, work: F) -> impl Future<Output = F::Output> {
    DEADLINE.scope(deadline, work)
}

/// When a wait for other nodes ends that begins now.
pub fn deadline_after(usual: Duration) -> Instant {
    let usual = Instant::now() + usual;
    DEADLINE.try_with(|deadline| usual.max(*deadline)).unwrap_or(usual)
}
