//! Reports the panics of background tasks, which nobody joins.

use std::any::Any;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::{Arc, OnceLock};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    formatted.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}

/// Remembers the first panic among the tasks of a node or of a Raft group. Its owner reports that as its fault, and is stopped.
#[derive(Clone, Debug, Default)]
pub struct Supervisor {
    first_panic: Arc<OnceLock<String>>,
}

impl Supervisor {
    /// Wraps a task before it is spawned. A task that returns or is aborted has not failed.
    ///
    /// It is boxed, so that all watched tasks share one copy of Tokio's task code.
    pub fn watch<F: Future + Send + 'static>(
        &self,
        name: &'static str,
        task: F,
    ) -> BoxFuture<'static, F::Output> {
        let first_panic = Arc::clone(&self.first_panic);
        let watched = AssertUnwindSafe(task).catch_unwind().map(move |outcome| {
            outcome.unwrap_or_else(|panic| {
                let message = panic_message(&*panic);
                first_panic.get_or_init(|| format!("the background task \"{name}\" panicked: {message}"));
                resume_unwind(panic)
            })
        });
        Box::pin(watched)
    }

    /// The first task that panicked, with its message.
    pub fn failure(&self) -> Option<String> {
        self.first_panic.get().cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_panic_is_a_failure_and_the_first_is_kept() {
        let supervisor = Supervisor::default();
        assert_eq!(tokio::spawn(supervisor.watch("returns", async { 7 })).await.unwrap(), 7);
        let aborted = tokio::spawn(supervisor.watch("aborted", std::future::pending::<()>()));
        aborted.abort();
        assert!(aborted.await.unwrap_err().is_cancelled());
        assert_eq!(supervisor.failure(), None);

        for name in ["first", "second"] {
            let task = supervisor.watch(name, async move { assert!(name.is_empty(), "in {name}") });
            assert!(tokio::spawn(task).await.unwrap_err().is_panic());
        }
        assert_eq!(supervisor.failure().unwrap(), "the background task \"first\" panicked: in first");
    }
}
