//! Counts equal denials, so that each is reported once a minute.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::access::{Action, Caller, Denied};

/// Equal denials are reported once in this time.
pub(crate) const REPORT_EVERY: Duration = Duration::from_secs(60);
/// Different denials that are told apart in that time. Beyond that, as many are told apart by caller alone, and the rest is only counted.
const DENIALS_MAX: usize = 500;
/// One caller has this many of them, so that it cannot blur those of others.
const DENIALS_OF_ONE_MAX: usize = 50;

/// What equal denials have in common. Fields are empty when there are too many.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Denial {
    pub(crate) principal: Option<String>,
    pub(crate) address: Option<IpAddr>,
    pub(crate) action: Option<Action>,
    pub(crate) resource: Option<String>,
    pub(crate) reason: Option<String>,
}

#[derive(Default)]
struct Tally {
    /// Denials that the topic does not have.
    count: u64,
    reported_at: Option<Instant>,
}

/// The denials of the last minute.
#[derive(Default)]
pub(super) struct Denials(Mutex<BTreeMap<Denial, Tally>>);

impl Denial {
    fn log(&self, count: u64, subject: Option<&str>) {
        let Denial { principal, address, action, resource, reason } = self;
        let (address, action) = (address.map(tracing::field::display), action.map(tracing::field::display));
        tracing::warn!(principal, address, action, resource, reason, count, subject, "access is denied");
    }
}

impl Denials {
    fn all(&self) -> MutexGuard<'_, BTreeMap<Denial, Tally>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a denial. The first of its kind is logged at once.
    pub(crate) fn note(&self, caller: &Caller, denied: &Denied) {
        match denied {
            Denied::Forbidden { action, resource, .. } => {
                self.count(
                    caller,
                    Denial { action: Some(*action), resource: Some(resource.clone()), ..Denial::default() },
                );
            }
            other => self.note_reason(caller, other.to_string()),
        }
    }

    /// The same for a failed authentication, whose reason the client need not be told.
    pub(crate) fn note_reason(&self, caller: &Caller, reason: String) {
        self.count(caller, Denial { reason: Some(reason), ..Denial::default() });
    }

    fn count(&self, caller: &Caller, what: Denial) {
        let (principal, address) = (Some(caller.principal.clone()), Some(caller.address.ip()));
        let who = Denial { principal: principal.clone(), address, ..Denial::default() };
        let whole = Denial { principal, address, ..what };
        let mut all = self.all();
        let is_own =
            |(denial, _): &(&Denial, _)| (&denial.principal, denial.address) == (&who.principal, who.address);
        let has_many = all.range(&who..).take_while(is_own).nth(DENIALS_OF_ONE_MAX - 1).is_some();
        let mut kinds = [(whole, if has_many { 0 } else { DENIALS_MAX }), (who, 2 * DENIALS_MAX)].into_iter();
        let kind = kinds.find(|(denial, most)| all.len() < *most || all.contains_key(denial));
        let tally = all.entry(kind.unwrap_or_default().0).or_insert_with_key(|denial| {
            denial.log(1, caller.logged_subject.as_deref());
            Tally::default()
        });
        tally.count += 1;
    }

    /// Those that are new, or were not reported for this long, with their numbers.
    pub(crate) fn due(&self, after: Duration) -> Vec<(Denial, u64)> {
        let is_due = |tally: &Tally| tally.reported_at.is_none_or(|at| at.elapsed() >= after);
        let mut all = self.all();
        all.retain(|_, tally| tally.count > 0 || !is_due(tally));
        all.iter()
            .filter(|(_, tally)| is_due(tally))
            .map(|(denial, tally)| (denial.clone(), tally.count))
            .collect()
    }

    pub(crate) fn note_reported(&self, denial: &Denial, count: u64) {
        if let Some(tally) = self.all().get_mut(denial) {
            tally.count = tally.count.saturating_sub(count);
            let is_first = tally.reported_at.replace(Instant::now()).is_none();
            let unlogged = count - u64::from(is_first);
            if unlogged > 0 {
                denial.log(unlogged, None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn equal_denials_are_reported_once_a_minute_and_a_flood_hides_nobody() {
        let (denials, caller) = (Denials::default(), Caller::anonymous(([127, 0, 0, 1], 1).into()));
        let report = || {
            let due = denials.due(REPORT_EVERY);
            due.iter().for_each(|(denial, count)| denials.note_reported(denial, *count));
            due.into_iter().map(|(_, count)| count).collect::<Vec<u64>>()
        };
        denials.note(&caller, &Denied::Wrong);
        assert_eq!(report(), [1]);
        (0..7).for_each(|_| denials.note(&caller, &Denied::Wrong));
        assert!(report().is_empty());
        tokio::time::sleep(REPORT_EVERY).await;
        assert_eq!(report(), [7]);
        tokio::time::sleep(REPORT_EVERY).await;
        assert!(report().is_empty() && denials.all().is_empty());

        for number in 0..5000 {
            let (principal, resource) = (String::new(), number.to_string());
            denials.note(&caller, &Denied::Forbidden { principal, action: Action::Consume, resource });
        }
        denials.note(&caller.named("other", caller.proof), &Denied::Wrong);
        assert!(denials.all().keys().any(|denial| denial.reason.is_some()), "that of the other one is whole");
        let counts = report();
        assert_eq!((counts.len(), counts.iter().sum()), (DENIALS_OF_ONE_MAX + 2, 5001u64));
        for number in 0..5000 {
            denials.note(&caller.named(&number.to_string(), caller.proof), &Denied::Wrong);
        }
        assert_eq!(denials.all().len(), 2 * DENIALS_MAX + 1);
    }
}
