//! Maintenance in the background, and the close. Each step applies pending commands, writes a checkpoint, compacts a
//! segment, or writes a sorted run. The close does what is due.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lsfs::FinalData;
use lsfs::io::{Background, Step};

use crate::error::{Error, Result};
use crate::hint;
use crate::inner::{CallGuard, Inner, Maintenance, Rest};
use crate::options::Sorting;
use crate::policy::{self, Aim};

/// Idle time before a checkpoint or a run is written.
const IDLE_BEFORE_REST: Duration = Duration::from_secs(1);
/// Between two steps of an idle store. A close that waits for the lock gets it then.
const PAUSE_AT_REST: Duration = Duration::from_millis(2);
/// While one unit is written, writers check this often whether maintenance is due.
const CHECKS_PER_UNIT: u64 = 4;

impl Inner {
    /// Starts the background, if the options ask for it.
    pub(crate) fn start_background(self: &Arc<Self>) -> Result<Option<Box<dyn Background>>> {
        if !self.options.background {
            return Ok(None);
        }
        let weak = Arc::downgrade(self);
        let task = Box::new(move || weak.upgrade().map_or(Step::Idle, |inner| inner.maintain()));
        let spawned = self.options.env.runtime.spawn("kvs", task);
        let background = spawned.map_err(|error| Error::io("start a thread for", &self.dir, 0, error))?;
        if self.has_opened.load(Ordering::Relaxed) || self.options.sorting != Sorting::OnDemand {
            background.wake();
        }
        Ok(Some(background))
    }

    /// Whether enough was written to wake the background. `body_bytes` are those of a commit.
    pub(crate) fn wants_maintenance(&self, body_bytes: u64) -> bool {
        let unwatched = self.unwatched_bytes.fetch_add(body_bytes, Ordering::Relaxed) + body_bytes;
        // Read before it is changed: the change costs as much as the rest of this function.
        let was_postponed =
            || self.is_postponed.load(Ordering::Relaxed) && self.is_postponed.swap(false, Ordering::Relaxed);
        let is_time = unwatched >= self.options.unit_bytes() / CHECKS_PER_UNIT || was_postponed();
        if is_time {
            self.unwatched_bytes.store(0, Ordering::Relaxed);
        }
        is_time
    }

    /// A step of the background.
    pub(crate) fn maintain(&self) -> Step {
        if CallGuard::is_held() {
            self.is_postponed.store(true, Ordering::Relaxed);
            return Step::Idle;
        }
        let _call = CallGuard::enter();
        let mut maintenance = self.maintenance();
        if maintenance.final_data.is_none() {
            return Step::Idle;
        }
        match self.maintain_once(&mut maintenance) {
            Ok(step) => step,
            Err(error) => {
                // The next step tries again. If the log has failed, writes return the error.
                tracing::warn!(dir = %self.dir.display(), %error, "maintenance failed");
                Step::Idle
            }
        }
    }

    fn maintain_once(&self, maintenance: &mut Maintenance) -> Result<Step> {
        maintenance.check(&self.dir)?;
        match self.apply_step() {
            Ok(false) => {}
            Err(error) if error.index_damage().is_some() => drop(self.rebuild_within(maintenance, &error)?),
            other => return other.map(|_applied| Step::Again),
        }
        // Before compaction, which may go on as long as the store is written.
        let recorded = match self.checkpoint_is_due() {
            true => self.write_checkpoint(maintenance),
            false => self.write_hint(maintenance),
        };
        let recorded = recorded.and(self.choose_source_for_sets()).and(self.sort_load(maintenance));
        // A set compares its key with that of the frame which it replaces.
        if self.fits_memory() && self.log.load_missed() {
            return recorded.map(|()| Step::Again);
        }
        // Even if the disk is full, because compaction gives space back.
        if let Some(victim) = self.victim(maintenance, Aim::Usual) {
            self.compact(maintenance, victim)?;
            return recorded.map(|()| Step::Again);
        }
        recorded?;
        self.tend_runs(maintenance)?;
        self.rest(maintenance)
    }

    /// When nothing else is due and the store is idle: writes a checkpoint, so that an open after a kill has no log to
    /// read, and sorted runs, so that a scan has none. Otherwise returns when to check again.
    fn rest(&self, maintenance: &mut Maintenance) -> Result<Step> {
        let log_end = self.writer().log_end;
        let (uncovered, index_bytes) = self.uncovered();
        let wants_checkpoint = uncovered.is_worth_idle_checkpoint(index_bytes, self.options.unit_bytes());
        if !wants_checkpoint && self.bytes_to_sort_at_rest(maintenance)?.is_none() {
            maintenance.rest = None;
            return Ok(Step::Idle);
        }
        let now = self.options.env.runtime.now();
        let since = match maintenance.rest {
            Some(rest) if rest.log_end == log_end => rest.since,
            _ => now,
        };
        maintenance.rest = Some(Rest { log_end, since });
        match IDLE_BEFORE_REST.checked_sub(now.saturating_sub(since)) {
            Some(left) if !left.is_zero() => return Ok(Step::After(left)),
            _ if wants_checkpoint => self.write_checkpoint(maintenance)?,
            _ => self.sort_some(maintenance)?,
        }
        Ok(Step::After(PAUSE_AT_REST))
    }

    pub(crate) fn close(&self) -> Result<()> {
        let _call = CallGuard::enter();
        let mut maintenance = self.maintenance();
        if maintenance.final_data.is_none() {
            return Ok(());
        }
        let checkpointed = self.last_checkpoint(&mut maintenance);
        let final_data = maintenance.final_data.take();
        let closed = final_data.map_or(Ok(()), FinalData::close);
        self.log.close()?;
        checkpointed?;
        Ok(closed?)
    }

    fn last_checkpoint(&self, maintenance: &mut Maintenance) -> Result<()> {
        self.log.sync()?;
        // Without a background, only the close compacts. Everything written is durable already, so a failure is only
        // logged.
        if self.is_overdue_for_a_close()
            && let Err(error) = self.try_catch_up(maintenance, Inner::is_overdue_for_a_close)
        {
            tracing::warn!(dir = %self.dir.display(), %error, "maintenance failed");
        }
        if self.options.background
            && let Err(error) = self.come_to_rest(maintenance)
        {
            tracing::warn!(dir = %self.dir.display(), %error, "maintenance failed");
        }
        let (uncovered, _) = self.uncovered();
        if uncovered.is_worth_last_checkpoint(self.options.background, self.options.unit_bytes()) {
            self.checkpoint_if_room(maintenance)?;
            self.release_index_space(1);
        }
        if self.writer().uncovered_bytes == 0
            && let Err(error) = hint::remove(&self.options.env, &self.dir)
        {
            tracing::warn!(dir = %self.dir.display(), %error, "what is not needed any more was not removed");
        }
        if let Err(error) = self.sort_at_close(maintenance) {
            tracing::warn!(dir = %self.dir.display(), %error, "no sorted run was written");
        }
        self.reclaim_compacted()
    }

    /// Compacts further than the background does, because nothing is written any more.
    fn come_to_rest(&self, maintenance: &mut Maintenance) -> Result<()> {
        self.complete_or_rebuild(maintenance)?;
        let mut left_bytes =
            policy::moved_by_close(self.log.stats().appended_bytes, self.options.unit_bytes());
        while let Some(victim) = self.victim(maintenance, Aim::Rest) {
            let infos = self.log.segments();
            let live_bytes =
                infos.iter().find(|info| info.number == victim).map_or(0, |info| info.live_bytes);
            let Some(left) = left_bytes.checked_sub(live_bytes) else { break };
            left_bytes = left;
            self.compact(maintenance, victim)?;
            // A close is a call of the owner, so it may reclaim.
            self.reclaim_compacted()?;
        }
        Ok(())
    }
}
