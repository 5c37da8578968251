//! Writes the topic `_audit`: the changes that wait in the meta state, and the denials of this node.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::BytesMut;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::Node;
use crate::access::{Action, Caller, Denied};
use crate::batch::{BatchBuilder, Compression, NewRecord, Producer};
use crate::meta::{AUDIT_TOPIC, MetaCommand};

const WRITE_EVERY: Duration = Duration::from_millis(500);
/// A write is given up after this time, and tried again later.
const WRITE_TIME: Duration = Duration::from_secs(2);
/// Events that are written together, and their bytes.
const BATCH_EVENTS: usize = 2000;
const BATCH_BYTES: usize = 1_000_000;
/// Equal denials are reported once in this time.
const REPORT_EVERY: Duration = Duration::from_secs(60);
/// Different denials that are told apart in that time. Beyond that, as many are told apart by caller alone, and the rest is only counted.
const DENIALS_MAX: usize = 500;
/// One caller has this many of them, so that it cannot blur those of others.
const DENIALS_OF_ONE_MAX: usize = 50;

/// What equal denials have in common. Fields are empty when there are too many.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Denial {
    principal: Option<String>,
    address: Option<IpAddr>,
    action: Option<Action>,
    resource: Option<String>,
    reason: Option<String>,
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
    fn log(&self, count: u64) {
        let Denial { principal, address, action, resource, reason } = self;
        let (address, action) = (address.map(tracing::field::display), action.map(tracing::field::display));
        tracing::warn!(principal, address, action, resource, reason, count, "access is denied");
    }
}

impl Denials {
    fn all(&self) -> MutexGuard<'_, BTreeMap<Denial, Tally>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a denial. The first of its kind is logged at once.
    pub(super) fn note(&self, caller: &Caller, denied: &Denied) {
        let who = Denial {
            principal: Some(caller.principal.clone()),
            address: Some(caller.address.ip()),
            ..Denial::default()
        };
        let whole = match denied {
            Denied::Forbidden { action, resource, .. } => {
                Denial { action: Some(*action), resource: Some(resource.clone()), ..who.clone() }
            }
            other => Denial { reason: Some(other.to_string()), ..who.clone() },
        };
        let mut all = self.all();
        let is_own =
            |(denial, _): &(&Denial, _)| (&denial.principal, denial.address) == (&who.principal, who.address);
        let has_many = all.range(&who..).take_while(is_own).nth(DENIALS_OF_ONE_MAX - 1).is_some();
        let mut kinds = [(whole, if has_many { 0 } else { DENIALS_MAX }), (who, 2 * DENIALS_MAX)].into_iter();
        let kind = kinds.find(|(denial, most)| all.len() < *most || all.contains_key(denial));
        let tally = all.entry(kind.unwrap_or_default().0).or_insert_with_key(|denial| {
            denial.log(1);
            Tally::default()
        });
        tally.count += 1;
    }

    /// Those that are new, or were not reported for this long, with their numbers.
    fn due(&self, after: Duration) -> Vec<(Denial, u64)> {
        let is_due = |tally: &Tally| tally.reported_at.is_none_or(|at| at.elapsed() >= after);
        let mut all = self.all();
        all.retain(|_, tally| tally.count > 0 || !is_due(tally));
        all.iter()
            .filter(|(_, tally)| is_due(tally))
            .map(|(denial, tally)| (denial.clone(), tally.count))
            .collect()
    }

    fn note_reported(&self, denial: &Denial, count: u64) {
        if let Some(tally) = self.all().get_mut(denial) {
            tally.count = tally.count.saturating_sub(count);
            let is_first = tally.reported_at.replace(Instant::now()).is_none();
            let unlogged = count - u64::from(is_first);
            if unlogged > 0 {
                denial.log(unlogged);
            }
        }
    }
}

impl Node {
    /// Has the topic made, though there are no users or rules yet.
    pub(crate) fn want_audit(&self) {
        self.meta.wants_events.store(true, Ordering::Relaxed);
    }

    /// Appends as many events as fit into a batch, and returns how many those are.
    async fn append_events(&self, events: impl Iterator<Item = Value>) -> usize {
        let (mut builder, timestamp) = (BatchBuilder::new(Compression::None, BATCH_BYTES), self.now_ms());
        let fits = |event: &Value| {
            let text = event.to_string();
            builder
                .push(&NewRecord { timestamp, value: Some(text.as_bytes()), ..NewRecord::default() })
                .is_ok()
        };
        let count = events.take_while(fits).count();
        let batch = BytesMut::from(builder.finish(Producer::NONE).unwrap_or_default());
        self.open_partitions();
        match timeout(WRITE_TIME, self.append_at_leader(AUDIT_TOPIC, 0, batch)).await {
            Ok(Ok(_)) => count,
            failed => {
                tracing::debug!(?failed, "events wait for their topic");
                0
            }
        }
    }

    async fn copy_changes(&self) {
        let waiting: Vec<(u64, String)> = self.meta.read(|state| {
            state
                .events()
                .waiting()
                .take(BATCH_EVENTS)
                .map(|(number, event)| (number, event.clone()))
                .collect()
        });
        let Some((first, _)) = waiting.first() else { return };
        let events = waiting.iter().map(|(number, event)| {
            let mut event = Value::Object(serde_json::from_str(event).unwrap_or_default());
            event["number"] = (*number).into();
            event
        });
        let next = first + self.append_events(events).await as u64;
        if next > *first {
            let _copied_again = self.meta.write_here(&MetaCommand::NoteCopied { next }).await;
        }
    }

    /// Writes the denials that are new, or were not reported for this long.
    pub(super) async fn report_denials(&self, after: Duration) {
        let due = self.denials.due(after);
        let events = due.iter().map(|(Denial { principal, address, action, resource, reason }, count)| {
            let mut event = json!({
                "event": "denied", "node": self.identity.id, "time_ms": self.now_ms(), "count": count,
                "principal": principal, "address": address, "reason": reason,
                "action": action.map(|action| action.to_string()), "resource": resource,
            });
            event.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, field| !field.is_null()));
            event
        });
        let count = if !due.is_empty() && self.meta.has_events() {
            self.append_events(events).await
        } else {
            due.len()
        };
        due[..count].iter().for_each(|(denial, count)| self.denials.note_reported(denial, *count));
    }
}

/// Writes the topic as long as the node is open.
pub(super) async fn keep_audit(node: Weak<Node>) {
    loop {
        sleep(WRITE_EVERY).await;
        let Some(node) = node.upgrade() else { return };
        if node.meta.leading_term().is_some() {
            if !node.meta.read(|state| state.events().have_begun()) {
                let _tried_again = node.meta.write_event(json!({"event": "audit.begin"})).await;
            }
            node.copy_changes().await;
        }
        node.report_denials(REPORT_EVERY).await;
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
        sleep(REPORT_EVERY).await;
        assert_eq!(report(), [7]);
        sleep(REPORT_EVERY).await;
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
