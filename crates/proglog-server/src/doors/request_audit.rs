//! Audits HTTP requests that any user may repeat: produce requests and sign-ins. Each event is a write to the metadata log, so a busy
//! sender gets one summary a minute instead.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use proglog_node::access::Caller;
use proglog_node::meta::{MetaError, on_behalf_of};
use proglog_node::node::Node;
use proglog_wire::threads::lock;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

const SUMMARY_INTERVAL: Duration = Duration::from_secs(60);
const LAST_SUMMARY_TIME: Duration = Duration::from_secs(2);
/// A sender's first requests in an interval have an event each.
const SINGLE_EVENTS_MAX: u32 = 10;
/// Further senders have an event for every request.
const SENDERS_MAX: usize = 10_000;

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum AuditedRequest {
    Produce { topic: String },
    SignIn,
}

impl AuditedRequest {
    fn event(&self, records: u64) -> Value {
        match self {
            AuditedRequest::Produce { topic } => {
                json!({"event": "record.send", "topic": topic, "records": records})
            }
            AuditedRequest::SignIn => json!({"event": "user.login"}),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Sender {
    principal: String,
    address: IpAddr,
    request: AuditedRequest,
}

struct Activity {
    caller: Arc<Caller>,
    single_events: u32,
    /// What no event has reported yet.
    requests: u64,
    records: u64,
}

#[derive(Default)]
pub(super) struct RequestAudit(Mutex<HashMap<Sender, Activity>>);

impl RequestAudit {
    /// Writes the event of a request, or counts the request for its sender's next summary. Only a single event names
    /// the partition, if all records have the same.
    pub(super) async fn record(
        &self,
        node: &Node,
        caller: &Arc<Caller>,
        request: AuditedRequest,
        records: u64,
        partition: Option<u32>,
    ) -> Result<(), MetaError> {
        let (principal, address) = (caller.principal.clone(), caller.address.ip());
        let sender = Sender { principal, address, request };
        if let Some(activity) = lock(&self.0).get_mut(&sender)
            && activity.single_events >= SINGLE_EVENTS_MAX
        {
            activity.requests += 1;
            activity.records += records;
            return Ok(());
        }
        let mut event = sender.request.event(records);
        if let Some(partition) = partition {
            event["partition"] = json!(partition);
        }
        node.meta().write_event(event).await?;
        let mut senders = lock(&self.0);
        if senders.len() < SENDERS_MAX || senders.contains_key(&sender) {
            let new = Activity { caller: Arc::clone(caller), single_events: 0, requests: 0, records: 0 };
            senders.entry(sender).or_insert(new).single_events += 1;
        }
        Ok(())
    }

    /// Writes summaries while the server runs, and the last ones when it has answered its last request.
    pub(super) async fn summarize_during(&self, node: &Node, serving: impl Future<Output = ()>) {
        let summarize = |time_max: Duration| async move {
            if let Err(error) =
                timeout(time_max, self.summarize(node)).await.unwrap_or(Err(MetaError::NoLeader))
            {
                tracing::warn!(%error, "the audit log lacks the latest counts of HTTP requests");
            }
        };
        let periodically = async {
            loop {
                sleep(SUMMARY_INTERVAL).await;
                summarize(SUMMARY_INTERVAL).await;
            }
        };
        tokio::select! {
            () = serving => summarize(LAST_SUMMARY_TIME).await,
            () = periodically => {}
        }
    }

    /// After an error, the counts stay for the next summary.
    async fn summarize(&self, node: &Node) -> Result<(), MetaError> {
        let mut due = Vec::new();
        // A sender without a summary starts over with single events.
        lock(&self.0).retain(|sender, Activity { caller, requests, records, .. }| {
            due.extend((*requests > 0).then(|| (sender.clone(), Arc::clone(caller), *requests, *records)));
            *requests > 0
        });
        for (sender, caller, requests, records) in due {
            let mut event = sender.request.event(records);
            event["count"] = json!(requests);
            on_behalf_of(caller, node.meta().write_event(event)).await?;
            if let Some(activity) = lock(&self.0).get_mut(&sender) {
                activity.requests -= requests;
                activity.records -= records;
            }
        }
        Ok(())
    }
}
