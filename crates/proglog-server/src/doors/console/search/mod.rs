//! Searches all partitions of a topic: docs/http.md.
//!
//! `reader` finds where the partitions end and reads their batches. `newest` filters them and keeps the newest matches, while `export`
//! sends every match. Searches have their own low-priority thread, and count against their caller's consumer quota.
//!
//! **Invariants.** Memory does not grow with the number of records or matches. What was not searched is reported.

mod export;
mod newest;
mod reader;

use std::ops::{Range, RangeInclusive};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use axum::http::StatusCode;
use proglog_node::access::{ANONYMOUS, Action, Caller, Resource};
use proglog_node::meta::Topic;
use proglog_wire::threads::lock;
use serde::Deserialize;

use super::{ALL_PARTITIONS, Watcher, chosen};
use crate::doors::http::Failed;

pub(super) use export::export;
pub(super) use newest::search;

/// Searches and exports that a node runs at the same time.
pub(super) const SEARCHES_MAX: usize = 8;
/// Those of one user. A quota can make a search last for hours, and others must still find room.
const USER_SEARCHES_MAX: usize = SEARCHES_MAX / 2;
/// A client that reads nothing for this long gives up its place among them.
const STALL_TIME: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SearchQuery {
    partition: Option<String>,
    #[serde(rename = "where")]
    filter: Option<String>,
    /// The earliest and the latest timestamp.
    time: Option<i64>,
    until: Option<i64>,
    /// Not for exports: the `next` of an earlier search, and the number of records.
    next: Option<String>,
    limit: Option<usize>,
    /// Only for exports: succeed although records were deleted meanwhile, or the filter could not be applied to some.
    #[serde(default)]
    partial: bool,
}

/// The user of each running search.
#[derive(Default)]
pub(super) struct Searchers(Mutex<Vec<Weak<str>>>);

impl Searchers {
    /// Counts a search of this user until the result is dropped. On a node without users, all callers are anonymous.
    fn admit(&self, user: &str) -> Result<Arc<str>, Failed> {
        let mut running = lock(&self.0);
        running.retain(|other| other.strong_count() > 0);
        let own = running.iter().filter_map(Weak::upgrade).filter(|other| **other == *user).count();
        if own >= USER_SEARCHES_MAX && user != ANONYMOUS {
            let reason = format!("{user} runs {own} searches on this node: cancel one, or try again later");
            return Err(Failed(StatusCode::TOO_MANY_REQUESTS, reason));
        }
        let permit = Arc::<str>::from(user);
        running.push(Arc::downgrade(&permit));
        Ok(permit)
    }
}

/// What a search or an export reads, and for whom.
struct Scope {
    watcher: Arc<Watcher>,
    caller: Arc<Caller>,
    name: String,
    topic: Topic,
    partitions: Range<u32>,
    times: RangeInclusive<i64>,
    _permit: Arc<str>,
}

impl Scope {
    fn new(
        watcher: Arc<Watcher>,
        caller: Arc<Caller>,
        name: String,
        query: &SearchQuery,
    ) -> Result<Scope, Failed> {
        let topic = watcher.topic(&name)?;
        let named = query.partition.as_deref().unwrap_or(ALL_PARTITIONS);
        let partitions = chosen(&name, &topic, Some(named), u32::MAX)?;
        let times = query.time.unwrap_or(i64::MIN)..=query.until.unwrap_or(i64::MAX);
        if times.is_empty() {
            return Err(Failed(StatusCode::BAD_REQUEST, "until is earlier than time".to_string()));
        }
        let permit = watcher.searchers.admit(&caller.principal)?;
        Ok(Scope { watcher, caller, name, topic, partitions, times, _permit: permit })
    }

    /// Fails once the caller has lost its right, or the topic has been deleted.
    fn check_access(&self) -> Result<(), Failed> {
        let node = &self.watcher.context.node;
        node.authorizer().authorize(&self.caller, Action::Consume, Resource::topic(&self.name))?;
        if node.meta().read(|state| state.topic(&self.name).map(|topic| topic.id)) != Some(self.topic.id) {
            return Err(Failed(
                StatusCode::GONE,
                format!("topic {} was deleted during the search", self.name),
            ));
        }
        Ok(())
    }
}
