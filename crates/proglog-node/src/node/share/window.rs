//! The records of a share partition from its start offset to the last one that was acquired. A pure state machine.
//!
//! **Invariants.** The spans cover `start..end` without a gap, and the first is not finished. Each change of what
//! [`Window::durable`] returns raises the version, and a record that it has released or given up is used only once that is saved.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use proglog_replication::metrics::ShareEvent;
use tokio::time::Instant;

use super::error::ShareError;
use crate::meta::{RecordState, ShareState, StateRange};

/// A batch is acquired whole even beyond the group's limit of locks, but by no more than this.
const OVERSHOOT_MAX: i64 = 10_000;

/// The settings of a group, as they are now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rules {
    pub(super) lock_duration: Duration,
    pub(super) delivery_limit: i16,
    /// How far the window reaches beyond its start.
    pub(super) max_locks: i64,
    pub(super) allows_renewal: bool,
    pub(super) has_dead_letters: bool,
    pub(super) reads_committed: bool,
}

/// What a worker says of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Acknowledgement {
    /// The offsets have no records.
    Gap,
    Accept,
    Release,
    Reject,
    Renew,
}

/// What a fetch still wants.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    pub records: i64,
    pub bytes: usize,
    /// Whether `records` holds within a batch, too.
    pub is_strict: bool,
    /// The first batch of a response is sent however large it is.
    pub has_batch: bool,
}

impl Demand {
    pub(super) fn is_met(&self) -> bool {
        self.records <= 0
    }
}

/// Offsets that are locked to a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Acquired {
    pub offsets: Range<i64>,
    pub delivery_count: i16,
}

/// A member can acknowledge its records from any session. They are released when the one that acquired them ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Worker {
    pub(super) member: Arc<str>,
    pub(super) session: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Locked {
        worker: Worker,
        until: Instant,
    },
    /// `version` is that of the change, until it is saved, and then 0.
    Unlocked {
        state: RecordState,
        version: u64,
    },
}

const AVAILABLE: State = State::Unlocked { state: RecordState::Available, version: 0 };
const FINISHED: State = State::Unlocked { state: RecordState::Finished, version: 0 };

#[derive(Clone, Debug, PartialEq, Eq)]
struct Span {
    first: i64,
    end: i64,
    state: State,
    deliveries: i16,
}

impl Span {
    fn len(&self) -> u64 {
        (self.end - self.first) as u64
    }

    fn finish(&mut self) {
        (self.state, self.deliveries) = (FINISHED, 0);
    }

    fn is_locked_to(&self, is_meant: impl Fn(&Worker) -> bool) -> bool {
        matches!(&self.state, State::Locked { worker, .. } if is_meant(worker))
    }
}

#[derive(Debug)]
pub(super) struct Window {
    pub(super) rules: Rules,
    /// Whether the metadata log is short of room for ranges. The window then grows to one record at most.
    pub(super) is_constrained: bool,
    start: i64,
    end: i64,
    spans: Vec<Span>,
    version: u64,
    /// Records by [`ShareEvent`], since they were last taken.
    pub(super) events: [u64; ShareEvent::ALL.len()],
}

impl Window {
    pub(super) fn new(saved: &ShareState, rules: Rules) -> Window {
        let (start, events) = (saved.start_offset, Default::default());
        let mut window =
            Window { rules, is_constrained: false, start, end: start, spans: Vec::new(), version: 0, events };
        for &StateRange { first, end, state, deliveries } in &saved.ranges {
            window.extend(first, AVAILABLE, 0);
            window.extend(end, State::Unlocked { state, version: 0 }, deliveries);
        }
        window.tidy();
        window
    }

    pub(super) fn start(&self) -> i64 {
        self.start
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// Has the window saved as it is.
    pub(super) fn touch(&mut self) {
        self.version += 1;
    }

    pub(super) fn locked_records(&self) -> u64 {
        self.spans.iter().filter(|span| span.is_locked_to(|_| true)).map(Span::len).sum()
    }

    pub(super) fn has_locks_of(&self, session: u64) -> bool {
        self.spans.iter().any(|span| span.is_locked_to(|worker| worker.session == session))
    }

    /// What outlives the leader. A delivery counts once it has ended.
    pub(super) fn durable(&self) -> ShareState {
        let mut ranges = Vec::<StateRange>::new();
        for span in &self.spans {
            let (state, deliveries) = match span.state {
                State::Locked { .. } => (RecordState::Available, span.deliveries - 1),
                State::Unlocked { state, .. } => (state, span.deliveries),
            };
            match ranges.last_mut() {
                _ if state == RecordState::Available && deliveries == 0 => {}
                Some(last) if (last.end, last.state, last.deliveries) == (span.first, state, deliveries) => {
                    last.end = span.end;
                }
                _ => ranges.push(StateRange { first: span.first, end: span.end, state, deliveries }),
            }
        }
        ShareState { start_offset: self.start, ranges }
    }

    pub(super) fn note_saved(&mut self, saved: u64) {
        for span in &mut self.spans {
            if let State::Unlocked { version, .. } = &mut span.state
                && *version <= saved
            {
                *version = 0;
            }
        }
        self.tidy();
    }

    /// The first offset from `from` on that can be acquired. The log may not have it yet.
    pub(super) fn next_available(&self, from: i64) -> Option<i64> {
        let later = &self.spans[self.spans.partition_point(|span| span.end <= from)..];
        let released = later.iter().find(|span| span.state == AVAILABLE).map(|span| span.first.max(from));
        released.or((self.room() > 0).then_some(self.end))
    }

    fn room(&self) -> i64 {
        match self.is_constrained {
            true => self.spans.is_empty().into(),
            false => self.rules.max_locks - (self.end - self.start),
        }
    }

    /// Locks what is available of one batch, and appends that to `acquired`. Returns whether there was any.
    pub(super) fn acquire(
        &mut self,
        batch: Range<i64>,
        worker: &Worker,
        now: Instant,
        demand: &mut Demand,
        acquired: &mut Vec<Acquired>,
    ) -> bool {
        let (mut from, mut has_any) = (batch.start, false);
        while let Some(first) = self.next_available(from).filter(|first| batch.contains(first))
            && (!demand.is_met() || has_any && !demand.is_strict)
        {
            let (mut end, deliveries) = match self.spans.get(self.index_of(first)) {
                Some(span) => (span.end, span.deliveries),
                None if demand.is_strict || self.is_constrained => (first.saturating_add(self.room()), 0),
                None => (first.saturating_add(self.room() + OVERSHOOT_MAX), 0),
            };
            end = end.min(batch.end);
            if demand.is_strict {
                end = end.min(first.saturating_add(demand.records));
            }
            // A record that kills its workers must not use up the last try of others.
            let comes_alone = self.rules.delivery_limit > 2 && deliveries + 1 >= self.rules.delivery_limit;
            if comes_alone {
                if demand.has_batch || !acquired.is_empty() {
                    demand.records = 0;
                    break;
                }
                end = first + 1;
            }
            let lock = State::Locked { worker: worker.clone(), until: now + self.rules.lock_duration };
            let delivery_count = deliveries.saturating_add(1);
            match first == self.end {
                true => self.extend(end, lock, delivery_count),
                false => self.update(first..end, |span| {
                    (span.state, span.deliveries) = (lock.clone(), delivery_count)
                }),
            }
            match acquired.last_mut() {
                Some(last) if (last.offsets.end, last.delivery_count) == (first, delivery_count) => {
                    last.offsets.end = end
                }
                _ => acquired.push(Acquired { offsets: first..end, delivery_count }),
            }
            let event = if deliveries == 0 { ShareEvent::Delivered } else { ShareEvent::Redelivered };
            self.events[event as usize] += (end - first) as u64;
            (from, has_any, demand.records) = (end, true, demand.records - (end - first));
            if comes_alone {
                demand.records = 0;
                break;
            }
        }
        has_any
    }

    /// Finishes the available offsets of a range that has no records for workers: markers, aborted records, and what is compacted.
    pub(super) fn skip(&mut self, offsets: Range<i64>) {
        if self.next_available(offsets.start).is_some_and(|first| offsets.contains(&first)) {
            self.update(offsets.clone(), |span| {
                if span.state == AVAILABLE {
                    span.finish();
                }
            });
            self.extend(offsets.end, FINISHED, 0);
            self.version += 1;
            self.tidy();
        }
    }

    /// Applies all acknowledgements, which are in the order of their offsets, or none.
    pub(super) fn acknowledge(
        &mut self,
        member: &str,
        acknowledgements: &[(Range<i64>, Acknowledgement)],
        now: Instant,
    ) -> Result<(), ShareError> {
        self.expire(now);
        for (offsets, kind) in acknowledgements.iter().filter(|(offsets, _)| offsets.end > self.start) {
            let mut spans =
                self.spans[self.index_of(offsets.start)..].iter().take_while(|span| span.first < offsets.end);
            if offsets.end > self.end {
                return Err(if self.spans.is_empty() {
                    ShareError::NotLocked
                } else {
                    ShareError::NeverAcquired
                });
            } else if !spans.all(|span| span.is_locked_to(|worker| *worker.member == *member)) {
                return Err(ShareError::NotLocked);
            } else if *kind == Acknowledgement::Renew && !self.rules.allows_renewal {
                return Err(ShareError::RenewalDisabled);
            }
        }
        let (rules, version, mut events, mut has_changed) =
            (self.rules, self.version + 1, self.events, false);
        for (offsets, kind) in acknowledgements {
            self.update(offsets.clone(), |span| {
                let event = match kind {
                    Acknowledgement::Renew => {
                        if let State::Locked { until, .. } = &mut span.state {
                            *until = now + rules.lock_duration;
                        }
                        return;
                    }
                    Acknowledgement::Gap | Acknowledgement::Accept => {
                        span.finish();
                        (*kind == Acknowledgement::Accept).then_some(ShareEvent::Accepted)
                    }
                    Acknowledgement::Release => Some(release(span, &rules, version, ShareEvent::Released)),
                    Acknowledgement::Reject => {
                        give_up(span, &rules, version, RecordState::Rejected);
                        Some(ShareEvent::Rejected)
                    }
                };
                event.into_iter().for_each(|event| events[event as usize] += span.len());
                has_changed = true;
            });
        }
        (self.events, self.version) = (events, self.version + u64::from(has_changed));
        self.tidy();
        Ok(())
    }

    /// Ends the locks whose time is over.
    pub(super) fn expire(&mut self, now: Instant) {
        self.unlock(|_, until| until <= now);
    }

    /// Ends the locks of a session.
    pub(super) fn release_session(&mut self, session: u64) {
        self.unlock(|worker, _| worker.session == session);
    }

    fn unlock(&mut self, is_meant: impl Fn(&Worker, Instant) -> bool) {
        let version = self.version + 1;
        for span in &mut self.spans {
            if matches!(&span.state, State::Locked { worker, until } if is_meant(worker, *until)) {
                self.events[release(span, &self.rules, version, ShareEvent::Expired) as usize] += span.len();
                self.version = version;
            }
        }
        if self.version == version {
            self.tidy();
        }
    }

    /// Follows the start of the log, which retention or a trim has moved.
    pub(super) fn trim(&mut self, log_start: i64) {
        if log_start > self.start {
            self.update(self.start..log_start, Span::finish);
            self.extend(log_start, FINISHED, 0);
            self.version += 1;
            self.tidy();
        }
    }

    /// The records that are saved as dead letters, in order.
    pub(super) fn dead_letters(&self) -> impl Iterator<Item = StateRange> {
        self.spans.iter().filter_map(|&Span { first, end, ref state, deliveries }| match *state {
            State::Unlocked { state, version: 0 } if state.is_dead_letter() => {
                Some(StateRange { first, end, state, deliveries })
            }
            _ => None,
        })
    }

    /// Finishes dead letters that are in their topic.
    pub(super) fn finish_dead_letters(&mut self, offsets: impl IntoIterator<Item = Range<i64>>) {
        offsets.into_iter().for_each(|offsets| self.update(offsets, Span::finish));
        self.version += 1;
        self.tidy();
    }

    /// The span that has an offset, or else the next one.
    fn index_of(&self, offset: i64) -> usize {
        self.spans.partition_point(|span| span.end <= offset)
    }

    /// Lets the window end at `end`, unless it reaches further.
    fn extend(&mut self, end: i64, state: State, deliveries: i16) {
        match self.spans.last_mut() {
            _ if end <= self.end => return,
            Some(last) if last.state == state && last.deliveries == deliveries => last.end = end,
            _ => self.spans.push(Span { first: self.end, end, state, deliveries }),
        }
        self.end = end;
    }

    /// Changes the spans of those offsets that are in the window.
    fn update(&mut self, offsets: Range<i64>, change: impl FnMut(&mut Span)) {
        let [first, end] = [offsets.start, offsets.end].map(|offset| {
            let index = self.index_of(offset);
            let Some(span) = self.spans.get_mut(index).filter(|span| span.first < offset) else {
                return index;
            };
            let before = Span { end: offset, ..span.clone() };
            span.first = offset;
            self.spans.insert(index, before);
            index + 1
        });
        self.spans[first..end].iter_mut().for_each(change);
    }

    /// Joins equal neighbours, and moves the start past what is finished.
    fn tidy(&mut self) {
        self.spans.dedup_by(|next, kept| {
            let is_equal = kept.state == next.state && kept.deliveries == next.deliveries;
            if is_equal {
                kept.end = next.end;
            }
            is_equal
        });
        if self.spans.first().is_some_and(|span| span.state == FINISHED) {
            self.start = self.spans.remove(0).end;
        }
        let covered = self
            .spans
            .iter()
            .try_fold(self.start, |at, span| (span.first == at && at < span.end).then_some(span.end));
        assert_eq!(covered, Some(self.end), "the spans cover the window");
    }
}

/// Ends a delivery that has failed, and returns the event: `usual`, unless it was the last one.
fn release(span: &mut Span, rules: &Rules, version: u64, usual: ShareEvent) -> ShareEvent {
    if span.deliveries >= rules.delivery_limit {
        give_up(span, rules, version, RecordState::Exhausted);
        return ShareEvent::Exhausted;
    }
    span.state = State::Unlocked { state: RecordState::Available, version };
    usual
}

fn give_up(span: &mut Span, rules: &Rules, version: u64, state: RecordState) {
    match rules.has_dead_letters {
        true => span.state = State::Unlocked { state, version },
        false => span.finish(),
    }
}

#[cfg(test)]
mod tests;
