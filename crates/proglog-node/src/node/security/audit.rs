//! Writes the topic `_audit`: the changes that wait in the meta state, and the denials of this node.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use proglog_wire::batch::{BatchBuilder, Compression, NewRecord, Producer};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::Authorizer;
use super::denials::Denial;
use crate::meta::{AUDIT_TOPIC, MetaCommand};
use crate::node::clock::now_ms;

/// A write is given up after this time, and tried again later.
const WRITE_TIME: Duration = Duration::from_secs(2);
/// Events that are written together, and their bytes.
const BATCH_EVENTS: usize = 2000;
const BATCH_BYTES: usize = 1_000_000;

impl Authorizer {
    /// Has the topic made, though there are no users or rules yet.
    pub fn want_audit(&self) {
        self.meta.wants_events.store(true, Ordering::Relaxed);
    }

    /// Appends as many events as fit into a batch, and returns how many those are.
    async fn append_events(&self, events: impl Iterator<Item = Value>) -> usize {
        if let Err(error) = self.replicas.check_clock(AUDIT_TOPIC) {
            tracing::debug!(%error, "audit events wait for the clocks to agree");
            return 0;
        }
        let (mut builder, timestamp) = (BatchBuilder::new(Compression::None, BATCH_BYTES), now_ms(&self.env));
        let fits = |event: &Value| {
            let text = event.to_string();
            builder
                .push(&NewRecord { timestamp, value: Some(text.as_bytes()), ..NewRecord::default() })
                .is_ok()
        };
        let count = events.take_while(fits).count();
        let batch = BytesMut::from(builder.finish(Producer::NONE).unwrap_or_default());
        self.replicas.open_partitions();
        match timeout(WRITE_TIME, self.router.append_at_leader(AUDIT_TOPIC, 0, batch)).await {
            Ok(Ok(_)) => count,
            failed => {
                tracing::debug!(?failed, "events wait for their topic");
                0
            }
        }
    }

    pub(crate) async fn copy_changes(&self) {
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
    pub(crate) fn report_denials(&self, after: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let due = self.denials.due(after);
            let events = due.iter().map(|(Denial { principal, address, action, resource, reason }, count)| {
                let mut event = json!({
                    "event": "denied", "node": self.membership.identity.id, "time_ms": now_ms(&self.env), "count": count,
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
        })
    }
}
