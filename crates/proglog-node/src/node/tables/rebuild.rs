//! Writes a second set of files beside those that readers see, and swaps the two in one snapshot.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use proglog_partition::tier::TierError;
use proglog_schema::ColumnType;
use proglog_table::{COLUMNS_MAX, Change, Columns, Evolution, Generation, UNIFORM_WEIGHT_MAX};
use tokio::time::{Instant, timeout};

use super::error::{Fallible, TableError};
use super::update::Update;
use crate::node::rpc::messages::Rebuild;

const CHECKS_AT_ONCE: usize = 8;
/// New records and the caller wait for the check. A damaged file that it has not reached goes with its snapshots.
const CHECK_TIME: Duration = Duration::from_secs(20);

impl Rebuild {
    pub(super) fn choose(&self, chosen: &mut BTreeMap<String, ColumnType>) -> Fallible<()> {
        chosen.retain(|field, _| !self.types.contains_key(field));
        chosen.extend(self.types.iter().filter_map(|(field, of)| Some((field.clone(), (*of)?))));
        if chosen.len() > COLUMNS_MAX { Err(TableError::TooManyTypes) } else { Ok(()) }
    }
}

impl Update<'_> {
    /// Begins a rebuild that decides all types anew, if a user asks for it or the settings have changed.
    pub(super) async fn begin_rebuild(&mut self, asked: Option<&Rebuild>) -> Fallible<()> {
        let (spec, state) = (self.writing.settings.spec.clone(), &mut self.state);
        if self.writing.evolution == Evolution::Split {
            state.next = None;
            state.current.columns.spec.schema_ids.clone_from(&spec.schema_ids);
        }
        let latest = &state.next.as_ref().unwrap_or(&state.current).columns;
        if asked.is_none() && latest.spec == spec {
            return Ok(());
        }
        if self.writing.evolution == Evolution::Split || asked.is_some() && state.is_only_copy {
            self.problem = Some(TableError::OnlyCopy);
            return Ok(());
        }
        let mut chosen = latest.chosen.clone();
        asked.map(|rebuild| rebuild.choose(&mut chosen)).transpose()?;
        chosen.retain(|field, _| !spec.types.contains_key(field));
        if state.is_legacy() || asked.is_some() && self.has_damaged_file().await? {
            self.restart(Columns::new(spec, chosen, None));
        } else {
            let columns = Columns::new(spec, chosen, Some(&self.state.current.columns));
            self.start_next(columns, false);
        }
        Ok(())
    }

    /// Such a file must go at once, and not with its snapshots, since no backup succeeds while it is there.
    async fn has_damaged_file(&self) -> Fallible<bool> {
        let (tier, prefix) = (self.writing.tables.store()?, format!("{}/", self.writing.name));
        let files = self.writing.publication.view.tree().files_from(&prefix);
        let files = files.map_while(|file| Some((file.path.strip_prefix(&prefix)?, file)));
        // Those in `data/` are the same objects as those in `files/`.
        let checks = Vec::from_iter(
            files.filter(|(path, _)| !path.starts_with("data/")).map(|(_, it)| tier.check(it)),
        );
        match timeout(CHECK_TIME, stream::iter(checks).buffered(CHECKS_AT_ONCE).try_collect::<()>()).await {
            Ok(Err(TierError::Damaged { .. })) => Ok(true),
            checked => Ok(checked.unwrap_or(Ok(())).map(|()| false)?),
        }
    }

    fn start_next(&mut self, columns: Columns, is_informed: bool) {
        self.state.current.columns.last_id = columns.last_id;
        (self.state.next, self.state.is_next_informed) =
            (Some(Generation::new(columns, self.topic.len())), is_informed);
    }

    /// Whether the records call for other types than the table has, and a rebuild can give it those.
    pub(super) fn needs_retyping(&self) -> bool {
        self.writing.evolution == Evolution::Rewrite && self.state.current.columns.is_outgrown()
    }

    /// Takes a rebuild some files further. A small table is swapped at once.
    pub(super) async fn advance_rebuild(&mut self) -> Fallible<()> {
        let (tables, id) = (self.writing.tables, self.state.topic_id);
        let has_rested = self.is_wished || tables.note(id, |progress| progress.rebuild_rest.is_over());
        if self.state.next.is_none() && has_rested && self.needs_retyping() {
            let columns = &self.state.current.columns;
            // The counts of an upsert table include replaced values.
            self.start_next(columns.retyped(columns), !columns.spec.is_upsert);
        }
        if !has_rested && self.state.next.as_ref().is_some_and(|next| next.columns.spec.is_upsert) {
            self.is_resting = true;
            return Ok(());
        }
        let (begun, mut weight) = (Instant::now(), 0);
        while let Some(mut next) = self.state.next.clone().filter(|_| weight <= UNIFORM_WEIGHT_MAX) {
            self.writing.earlier = Some(self.state.current.columns.clone());
            let stepped = self.step(&mut next).await;
            self.writing.earlier = None;
            let (written, has_caught_up) = match stepped {
                Ok(stepped) => stepped,
                Err(error) => {
                    self.problem = Some(error);
                    break;
                }
            };
            weight += written;
            self.state.current.columns.last_id = self.state.current.columns.last_id.max(next.columns.last_id);
            if has_caught_up && next.columns.is_outgrown() && !self.state.is_next_informed {
                self.start_next(next.columns.retyped(&self.state.current.columns), true);
                continue;
            }
            self.state.next = Some(next);
            if has_caught_up {
                self.swap().await?;
            }
        }
        tables.note(id, |progress| {
            progress.rebuild_rest.add_work(begun);
            if self.has_swapped || self.problem.is_some() {
                progress.rebuild_rest.begin();
            }
        });
        Ok(())
    }

    /// Returns the weight that it has written, and whether `next` has caught up.
    async fn step(&mut self, next: &mut Generation) -> Fallible<(u64, bool)> {
        next.cursors.resize(self.topic.len(), Default::default());
        if next.columns.spec.is_upsert {
            self.writing.upsert(next, &mut self.topic).await?;
            return Ok((next.total(|file| file.weight), true));
        }
        // It stays behind the current table. So that one shows a divergence, and the swap adds no row that a stream would miss.
        let mut goal = self.topic.clone();
        if self.serves_current() {
            goal.iter_mut()
                .zip(&self.state.current.cursors)
                .for_each(|(offsets, cursor)| offsets.end = cursor.next);
        }
        Ok((self.writing.append(next, &goal).await?, next.unread(&goal).is_empty()))
    }

    async fn swap(&mut self) -> Fallible<()> {
        let rows = |table: &Generation| table.total(|file| file.rows);
        // A trim during this update may have taken records whose rows are nowhere else.
        if self.state.is_only_copy
            && self.serves_current()
            && self.state.next.as_ref().map(rows) < Some(rows(&self.state.current))
        {
            self.state.next = None;
            return Ok(());
        }
        self.state.swap();
        self.has_swapped = true;
        self.commit(Change::Rows).await
    }
}
