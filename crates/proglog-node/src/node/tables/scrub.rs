//! Finds the damaged data files of the tables that this node writes. An update then writes them again, if the topic has their records.

use std::time::Duration;

use proglog_partition::tier::{TierError, topic_of};
use proglog_wire::threads::lock;
use tokio::time::{Instant, sleep};

use super::Tables;
use super::error::Fallible;

/// A table is also scrubbed when a node begins to write it, and when a reader or `lsfs verify` finds damage.
const SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);
/// Files in a directory are read at this rate. A bucket is only asked whether it has them.
const SCRUB_BYTES_PER_SECOND: f64 = 16e6;
const FILE_PAUSE_MIN: Duration = Duration::from_millis(20);

impl Tables {
    /// Has the table with this file scrubbed next, or all tables.
    #[doc(hidden)]
    pub fn scrub_soon(&self, path: Option<&str>) {
        let only = path.map(|path| topic_of(path).and_then(|name| self.id_of(name)));
        for (id, progress) in lock(&self.progress).iter_mut() {
            // Readers of a file that cannot be repaired would keep the scrub running.
            if only.is_none() || only == Some(Some(*id)) && progress.damaged.is_empty() {
                progress.scrubbed_at = None;
            }
        }
    }

    /// Scrubs the tables that are due, and checks the damaged files of the others again.
    pub(in crate::node) async fn scrub(&self) {
        for (name, id) in self.written_here() {
            let (is_due, has_damage) = self.note(id, |progress| {
                let is_due = progress.scrubbed_at.is_none_or(|at| at.elapsed() >= SCRUB_INTERVAL);
                progress.scrubbed_at = if is_due { Some(Instant::now()) } else { progress.scrubbed_at };
                (is_due, !progress.damaged.is_empty())
            });
            // Updates report a store that fails.
            let has_failed = (is_due || has_damage) && self.scrub_table(&name, id, is_due).await.is_err();
            if is_due && has_failed {
                self.note(id, |progress| progress.scrubbed_at = None);
            }
        }
    }

    async fn scrub_table(&self, name: &str, id: u32, is_whole: bool) -> Fallible<()> {
        let (tier, prefix) = (self.store()?, format!("{name}/data/"));
        let Some(view) = tier.present().await? else { return Ok(()) };
        let known = self.note(id, |progress| {
            progress.damaged.retain(|path, _| view.tree().file(&format!("{name}/{path}")).is_some());
            progress.damaged.clone()
        });
        for file in view.tree().files_from(&prefix).take_while(|file| file.path.starts_with(&prefix)) {
            let path = &file.path[name.len() + 1..];
            if !is_whole && !known.contains_key(path) {
                continue;
            }
            match tier.check(file).await {
                Ok(()) => self.note(id, |progress| drop(progress.damaged.remove(path))),
                // Garbage collection may have taken a file that was replaced meanwhile.
                Err(TierError::Damaged { .. })
                    if tier.present().await?.is_none_or(|now| now.tree().file(&file.path).is_none()) => {}
                Err(TierError::Damaged { object, .. }) => self.note(id, |progress| {
                    if progress.damaged.insert(path.to_string(), object.clone()).is_none() {
                        tracing::warn!(topic = name, object, "a file of the table is damaged");
                        progress.pause = Some(0);
                    }
                }),
                Err(error) => return Err(error.into()),
            }
            let read_bytes = if tier.options().is_directory() { file.size } else { 0 };
            sleep(FILE_PAUSE_MIN.max(Duration::from_secs_f64(read_bytes as f64 / SCRUB_BYTES_PER_SECOND)))
                .await;
        }
        Ok(())
    }
}
