//! Uploads that end early leave no parts in the object store.

use std::time::Duration;

use anyhow::anyhow;
use lsfs_terminal::stop::StopRequest;
use seekfs::publish::Publisher;
use seekfs::store::abort_unfinished;
use tokio::time::{sleep, timeout};

use super::settings::Settings;

const LOOK_EVERY: Duration = Duration::from_millis(50);
const ABORT_TIME: Duration = Duration::from_secs(20);

/// Runs uploads until they are done, one fails, or a signal comes. After that, it takes a second signal to end the command.
pub(super) async fn unless_stopped<T>(
    publisher: &Publisher,
    uploads: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let stop = StopRequest::install()?;
    let stopped = async {
        while !stop.is_made() {
            sleep(LOOK_EVERY).await;
        }
    };
    let done = tokio::select! {
        done = uploads => done,
        () = stopped => Err(anyhow!("stopped before anything was published; the same command reuses the files that have arrived")),
    };
    if timeout(ABORT_TIME, publisher.settle()).await.is_err() {
        tracing::warn!("multipart uploads are left in the object store; `lsfs seekfs gc` aborts them");
    }
    done
}

/// Aborts the multipart uploads that killed publishers have left. It takes rights that nothing else needs, so a failure is a warning.
pub(super) async fn abort_left(
    settings: &Settings,
    namespace: &str,
    older_than: Duration,
) -> anyhow::Result<u64> {
    let Some(store) = settings.with_store().await?.s3_store() else { return Ok(0) };
    Ok(abort_unfinished(&store, namespace, older_than).await.unwrap_or_else(|error| {
        tracing::warn!("unfinished multipart uploads may be left; let a lifecycle rule abort them: {error}");
        0
    }))
}
