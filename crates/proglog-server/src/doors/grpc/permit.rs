//! A stream ends when its caller may not go on.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use proglog_node::access::{Action, Caller, Resource};
use proglog_node::node::{DEFAULT_TOPIC, Node};
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tonic::Status;

use crate::doors::guard::codes_of;

/// How often a stream looks whether its token has expired. A change of rules or users counts for the next message.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Whether a caller may still do this with the default topic. Only a denial is a new decision.
pub(super) fn check(node: &Node, caller: &Caller, action: Action) -> Result<(), Status> {
    let topic = Resource::topic(DEFAULT_TOPIC);
    if node.authorizer().permits(caller, action, topic) {
        return Ok(());
    }
    node.authorizer()
        .authorize(caller, action, topic)
        .map_err(|denied| Status::new(codes_of(&denied).1, denied.to_string()))
}

/// The same messages as long as the caller may do this with the default topic, and an error after that.
pub(super) fn while_permitted<T: Send>(
    node: Arc<Node>,
    caller: Arc<Caller>,
    action: Action,
    messages: impl Stream<Item = Result<T, Status>> + Send,
) -> impl Stream<Item = Result<T, Status>> + Send {
    let mut changes = node.meta().group().progress();
    changes.mark_changed();
    let mut looks = interval_at(Instant::now() + LOOK_EVERY, LOOK_EVERY);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut messages = Some(Box::pin(messages));
    stream::poll_fn(move |context| {
        let Some(rest) = &mut messages else { return None.into() };
        let mut is_due = changes.has_changed().unwrap_or(true);
        while looks.poll_tick(context).is_ready() {
            is_due = true;
        }
        if is_due {
            changes.mark_unchanged();
            if let Err(status) = check(&node, &caller, action) {
                messages = None;
                return Some(Err(status)).into();
            }
        }
        rest.poll_next_unpin(context)
    })
}
