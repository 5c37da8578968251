//! Lists the misfits of a table from its published files. Any node can do that, and reads only row groups with wanted misfits.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use proglog_table::{Misfit, MisfitGroup};
use tokio::time::timeout;

use super::Tables;
use super::error::{Fallible, TableError};
use super::stored::read_state;

/// The time for one page, including its wait for earlier requests.
const PAGE_TIME: Duration = Duration::from_secs(30);

/// Some of a table's misfits, the newest first.
#[derive(Default)]
#[non_exhaustive]
#[doc(hidden)]
pub struct MisfitPage {
    /// How many the table has.
    pub total: u64,
    pub misfits: Vec<Misfit>,
}

impl Tables {
    /// Up to `limit` misfits after the newest `skip`, with values cut to `prefix_bytes`. `None` if there is no such table.
    #[doc(hidden)]
    pub fn misfits<'a>(
        &'a self,
        name: &'a str,
        skip: u64,
        limit: usize,
        prefix_bytes: usize,
    ) -> BoxFuture<'a, Fallible<Option<MisfitPage>>> {
        Box::pin(async move {
            self.replicas.membership.hear_all_together().await;
            let Some(id) = self.id_of(name) else { return Ok(None) };
            match timeout(PAGE_TIME, self.read_misfits(name, id, skip, limit, prefix_bytes)).await {
                Ok(page) => page.map(Some),
                Err(_) => Err(TableError::Timeout(PAGE_TIME)),
            }
        })
    }

    async fn read_misfits(
        &self,
        name: &str,
        id: u32,
        mut skip: u64,
        limit: usize,
        prefix_bytes: usize,
    ) -> Fallible<MisfitPage> {
        let (tier, mut decoder) = (self.store()?, self.misfit_decoder.lock().await);
        let Some(view) = tier.present().await? else { return Ok(MisfitPage::default()) };
        let state = read_state(tier, &view, name).await?.filter(|state| state.topic_id == id);
        let Some(table) = state.map(|state| state.current) else { return Ok(MisfitPage::default()) };
        let mut misfits = Vec::new();
        for data in table.files.iter().rev() {
            if misfits.len() == limit || skips_all(&mut skip, data.misfits) {
                continue;
            }
            let [path, _] = data.paths();
            let path = format!("{name}/{path}");
            let file = view.file(&path).map_err(|_| TableError::Missing(path))?;
            let tail =
                tier.read(&file, data.bytes.saturating_sub(MisfitGroup::TAIL_BYTES)..data.bytes).await?;
            let footer = tier.read(&file, MisfitGroup::footer_range(data.bytes, &tail)?).await?;
            let groups = decoder.run(move || MisfitGroup::list(&footer)).await??;
            for group in groups {
                if misfits.len() == limit || skips_all(&mut skip, group.misfits) {
                    continue;
                }
                let mut chunks: [Bytes; 5] = Default::default();
                for (chunk, range) in chunks.iter_mut().zip(group.chunk_ranges()) {
                    *chunk = tier.read(&file, range).await?;
                }
                let (skipped, wanted) = (std::mem::take(&mut skip) as usize, limit - misfits.len());
                let read = move || group.read(&chunks, skipped, wanted, prefix_bytes);
                misfits.extend(decoder.run(read).await??);
            }
        }
        Ok(MisfitPage { total: table.total(|file| file.misfits), misfits })
    }
}

/// Whether all of `count` misfits are to be skipped. If so, they are subtracted from `skip`.
fn skips_all(skip: &mut u64, count: u64) -> bool {
    skip.checked_sub(count).map(|left| *skip = left).is_some()
}
