//! What the console reads, and scripts may: docs/http.md. `guard` has checked what each path needs.
//!
//! `status` says in words whether all is well, `history` and `lags` remember, `storage` says where records lie, and `records` shows
//! them, `tail` as they arrive. All of it runs as a `guest`. `search` reads whole topics, and so has a thread of its own.
//!
//! **Invariants.** Nothing here is counted a second time, or as a consumer's read. Work ends when its client has gone. A stream checks
//! its caller's rights before each event.

mod decoded;
mod guest;
mod history;
mod lags;
mod records;
mod scan;
mod search;
mod status;
mod storage;
mod tail;

use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use console::Parts;
use proglog_node::access::{ANONYMOUS, Action, Caller, Operation, Resource};
use proglog_node::api::{PartitionNodes, ReplicaReport, Status};
use proglog_node::meta::{MetaError, Refused, Topic};
use proglog_node::node::{DEFAULT_TOPIC, Glance, HISTORY_DIR};
use proglog_wire::threads::blocking;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::context::Context;
use super::http::{Asked, Called, Failed, Page};
use guest::Guest;
use history::{History, Sample, Samples};
use lags::{Lag, Lags, PartitionLag};
use status::{Survey, add_outages, spell_as_released, status_of};

/// The partitions of a request that names none, and the most that a listing merges.
const PARTITIONS_MAX: u32 = 128;
const ALL_PARTITIONS: &str = "all";
/// All who ask within this time get the same survey of the cluster.
const SURVEY_EVERY: Duration = Duration::from_millis(500);
const LAG_ROWS: usize = 50;
const MAP_PARTITIONS: usize = 1000;

/// What all who watch a node share.
struct Watcher {
    context: Arc<Context>,
    guest: Guest,
    searches: Guest,
    searchers: search::Searchers,
    /// What the program is called, and the parts that it adds.
    program: &'static str,
    other_parts: Vec<&'static str>,
    started_ms: i64,
    history: Mutex<History>,
    lags: Lags,
    survey: tokio::sync::Mutex<Option<Arc<Survey>>>,
    map: tokio::sync::Mutex<Option<(Instant, ReplicaReport)>>,
}

type Shared = State<Arc<Watcher>>;

/// The routes. From now on until the server stops, history is kept.
pub(super) fn routes(
    context: Arc<Context>,
    program: &'static str,
    other_parts: Vec<&'static str>,
) -> io::Result<Router> {
    let observers = Arc::downgrade(&context.observers);
    context.node.admin().watch_part("lsfs proglog observer list", move || {
        Some(format!("The observer {} fails", observers.upgrade()?.failing().first()?))
    });
    let watcher = Arc::new(Watcher {
        guest: Guest::start(context.stop.clone())?,
        searches: Guest::start_named(
            "proglog-search",
            search::SEARCHES_MAX,
            "searches are running on this node: cancel one, or try again later",
            context.stop.clone(),
        )?,
        searchers: search::Searchers::default(),
        program,
        other_parts,
        started_ms: context.node.now_ms(),
        context,
        history: Mutex::default(),
        lags: Lags::default(),
        survey: tokio::sync::Mutex::default(),
        map: tokio::sync::Mutex::default(),
    });
    let own = Arc::clone(&watcher);
    watcher.guest.spawn(async move {
        tokio::join!(own.keep_history(), own.lags.keep_surveying(&own.context.node, &own.guest));
    });
    let as_guest = async |State(watcher): Shared, request: Request, next: Next| {
        watcher.guest.answer(next.run(request)).await.into_response()
    };
    Ok(Router::new()
        .route("/v1/cluster/map", get(map))
        .route("/v1/storage", get(storage::of_topics))
        .route("/v1/topics/{name}/storage", get(storage::of_partitions))
        .route("/v1/topics/{name}/timeline", get(storage::timeline))
        .route("/v1/topics/{name}/offsets", get(records::offsets))
        .route("/v1/topics/{name}/records", get(records::records))
        .route("/v1/topics/{name}/records/{partition}/{offset}", get(records::record))
        .route("/v1/topics/{name}/records/{partition}/{offset}/value", get(records::value))
        .route("/v1/topics/{name}/tail", get(tail::tail))
        .route_layer(from_fn_with_state(Arc::clone(&watcher), as_guest))
        // These do not wait for their turn: they say what is wrong.
        .route("/v1/parts", get(parts))
        .route(
            "/v1/status",
            get(async |State(watcher): Shared, caller: Called| Json(watcher.live(&caller).await.status)),
        )
        .route("/v1/live", get(live))
        .route("/v1/history", get(history))
        .route("/v1/lags", get(lags))
        .route("/v1/topics/{name}/search", get(search::search))
        .route("/v1/topics/{name}/export", get(search::export))
        .route_layer(from_fn_with_state(Arc::clone(&watcher.context), super::quotas::enforce))
        .with_state(watcher))
}

/// The partitions that a request names, up to `most`: one, `FIRST-LAST`, `all`, or by default the first ones.
fn chosen(name: &str, topic: &Topic, named: Option<&str>, most: u32) -> Result<Range<u32>, Failed> {
    let Some(named) = named else { return Ok(0..topic.partitions.min(PARTITIONS_MAX)) };
    let ((first, last), last_of_topic) =
        (named.split_once('-').unwrap_or((named, named)), topic.partitions - 1);
    let bounds = match named {
        ALL_PARTITIONS => Some((0, last_of_topic)),
        _ => first.parse::<u32>().ok().zip(last.parse::<u32>().ok()),
    };
    let reason = match bounds.filter(|(first, last)| first <= last && *last <= last_of_topic) {
        Some((first, last)) if last - first < most => return Ok(first..last + 1),
        Some(_) => format!("a listing merges up to {most} partitions; /v1/topics/{name}/search covers all"),
        None => format!("topic {name} has the partitions 0 to {last_of_topic}; name one, FIRST-LAST or all"),
    };
    Err(Failed(StatusCode::BAD_REQUEST, reason))
}

/// The number of partitions that are left out because a request has named none.
fn omitted_partitions(topic: &Topic, named: Option<&str>) -> u32 {
    if named.is_some() { 0 } else { topic.partitions.saturating_sub(PARTITIONS_MAX) }
}

/// An event of `GET /v1/live`.
#[derive(Serialize)]
struct Live {
    time_ms: i64,
    /// The last second. `None` for who may not see the cluster.
    sample: Option<Sample>,
    status: Status,
    topics: usize,
    groups: usize,
    nodes: Option<usize>,
}

impl Watcher {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn topic(&self, name: &str) -> Result<Topic, Failed> {
        let topic = self.context.node.meta().read(|state| state.topic(name).cloned());
        Ok(topic.ok_or_else(|| MetaError::Refused(Refused::NoTopic(name.to_string())))?)
    }

    async fn glance<T: DeserializeOwned>(
        &self,
        topic: &Topic,
        number: u32,
        question: Glance,
    ) -> Result<T, Failed> {
        let answer = self.context.node.admin().glance((topic.id, number), question).await;
        answer.map_err(|reason| Failed::unavailable(format!("partition {number}: {reason}")))
    }

    fn sees(&self, caller: &Caller, resource: Resource<'_>) -> bool {
        self.context.node.authorizer().permits(caller, Action::Describe, resource)
    }

    fn sees_lag(&self, caller: &Caller, lag: &Lag) -> bool {
        self.sees(caller, Resource::group(&lag.group)) && self.sees(caller, Resource::topic(&lag.topic))
    }

    async fn keep_history(&self) {
        let node = &self.context.node;
        let (env, dir) = (node.env().clone(), node.dir().join(HISTORY_DIR));
        let (env_there, dir_there) = (env.clone(), dir.clone());
        match blocking(move || history::load(&env_there, &dir_there)).await {
            Ok(minutes) => self.history().restore(minutes),
            Err(error) => tracing::warn!(%error, "cannot load the console's history, so it starts empty"),
        }
        let (mut ticks, mut noted_at, mut is_said) =
            (interval(Duration::from_secs(1)), Instant::now(), false);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let elapsed = std::mem::replace(&mut noted_at, Instant::now()).elapsed();
            let pulses = node.admin().pulses().await;
            let minute = self.history().note(node.now_ms(), elapsed.as_millis() as i64, pulses);
            // The last room on the disk is for what gives space back.
            let Some(minute) = minute.filter(|_| !node.replicas().is_nearly_full()) else { continue };
            let (env, dir) = (env.clone(), dir.clone());
            let saved = blocking(move || history::save(&env, &dir, &minute)).await;
            if let Some(error) = saved.as_ref().err().filter(|_| !is_said) {
                tracing::warn!(%error, "cannot save the console's history");
            }
            is_said = saved.is_err();
        }
    }

    async fn survey(&self) -> Arc<Survey> {
        let (mut last, node) = (self.survey.lock().await, &self.context.node);
        if let Some(survey) = last.as_ref().filter(|survey| survey.at.elapsed() < SURVEY_EVERY) {
            return Arc::clone(survey);
        }
        let (health, figures) = (node.health().await, node.cluster_figures().await);
        let copies = node
            .meta()
            .read(|state| state.topics().flat_map(|(_, topic)| &topic.replicas).map(Vec::len).min());
        let before = last.as_deref().filter(|before| before.at.elapsed() < 10 * SURVEY_EVERY);
        let mut survey = Survey::new(node.nodes(""), figures, copies.unwrap_or(1), before);
        survey.health = health;
        survey.shared_bytes = node.replicas().shared_bytes_in_cluster();
        survey.topics = self.count_topics().await;
        survey.damaged_places = node.replicas().count_findings();
        survey.health.findings.extend(super::registry::Capacity::of(node).finding());
        survey.health.findings.extend(node.authorizer().inheritance_finding());
        survey.health.findings.extend(node.authorizer().deny_findings());
        Arc::clone(last.insert(Arc::new(survey)))
    }

    /// Each cluster has the default topic, so that counts only if somebody uses it.
    async fn count_topics(&self) -> u64 {
        let all = self.context.node.meta().read(|state| state.topics().count() as u64);
        let Ok(default) = self.topic(DEFAULT_TOPIC) else { return all };
        let ends = timeout(SURVEY_EVERY, self.glance::<(i64, i64)>(&default, 0, Glance::Ends)).await;
        all.saturating_sub(u64::from(!matches!(ends, Ok(Ok((start, next))) if start < next)))
    }

    async fn live(&self, caller: &Caller) -> Live {
        let node = &self.context.node;
        let mut lags = self.lags.now().await.iter().map(Lag::in_short).collect::<Vec<_>>();
        lags.retain(|lag| self.sees_lag(caller, lag));
        let whole = self.survey().await;
        let survey = self.sees(caller, Resource::CLUSTER).then_some(&*whole);
        let (time_ms, sample) = (node.now_ms(), self.history().newest().filter(|_| survey.is_some()));
        let (topics, nodes) = node.meta().read(|state| {
            (state.topics().map(|(name, _)| name.to_string()).collect::<Vec<_>>(), state.nodes().len())
        });
        let mut status = status_of(survey, lags.iter(), sample.unwrap_or_default().produced_records, time_ms);
        if survey.is_none() {
            add_outages(&mut status, &whole.health, |topic| self.sees(caller, Resource::topic(topic)));
        }
        spell_as_released(&mut status);
        Live {
            time_ms,
            sample,
            status,
            topics: topics.iter().filter(|name| self.sees(caller, Resource::topic(name))).count(),
            groups: lags.iter().map(|lag| &lag.group).collect::<std::collections::BTreeSet<_>>().len(),
            nodes: survey.map(|_| nodes.max(1)),
        }
    }
}

async fn parts(State(watcher): Shared, caller: Called) -> Json<Parts> {
    let node = &watcher.context.node;
    let mut parts =
        [&["topics", "groups", "cluster"], &watcher.other_parts[..], &["access", "quotas"]].concat();
    parts.retain(|part| match *part {
        "topics" | "groups" | "files" => true,
        "quotas" => node.authorizer().permits(&caller, Operation::DescribeConfigs, Resource::CLUSTER),
        "cluster" => watcher.sees(&caller, Resource::CLUSTER),
        _ => node.authorizer().permits(&caller, Action::Admin, Resource::CLUSTER),
    });
    Json(Parts {
        program: watcher.program,
        version: env!("CARGO_PKG_VERSION"),
        node: Some(node.identity().name.clone()),
        user: Some(caller.principal.clone()).filter(|name| name != ANONYMOUS),
        started_ms: watcher.started_ms,
        time_ms: node.now_ms(),
        parts,
    })
}

/// `GET /v1/cluster/map`
#[derive(Serialize)]
struct Map<'a> {
    may_fail: u32,
    total: usize,
    partitions: Vec<MapPartition<'a>>,
}

#[derive(Serialize)]
struct MapPartition<'a> {
    #[serde(flatten)]
    nodes: &'a PartitionNodes,
    /// The voters outside the leader's ISR.
    out_of_sync: &'a [u64],
}

/// A part of `/v1/cluster/partitions`, for which all nodes are asked only once, however many look.
async fn map(State(watcher): Shared, Asked(page): Asked<Page>) -> Response {
    let mut last = watcher.map.lock().await;
    let (_, ReplicaReport { partitions: all, out_of_sync, .. }) =
        match last.take().filter(|(until, _)| Instant::now() < *until) {
            Some(known) => last.insert(known),
            None => {
                let all = watcher.context.node.admin().replica_report().await;
                // A millisecond for each partition: large clusters are asked more rarely.
                let kept = SURVEY_EVERY.max(Duration::from_millis(all.partitions.partitions.len() as u64));
                last.insert((Instant::now() + kept, all))
            }
        };
    let partitions = all.partitions.iter().enumerate().map(|(at, nodes)| MapPartition {
        nodes,
        out_of_sync: out_of_sync.get(&at).map_or(&[], Vec::as_slice),
    });
    let (total, partitions) =
        page.of(partitions.collect(), |partition| &partition.nodes.topic, MAP_PARTITIONS);
    Json(Map { may_fail: all.may_fail, total, partitions }).into_response()
}

async fn live(State(watcher): Shared, caller: Called) -> Result<Response, Failed> {
    let own = Arc::clone(&watcher);
    watcher.guest.stream(|events| async move {
        let mut ticks = interval(Duration::from_secs(1));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while own.context.node.authorizer().verify(&caller).is_ok() {
            ticks.tick().await;
            if events.send(own.live(&caller).await).await.is_err() {
                return;
            }
        }
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HistoryQuery {
    seconds: Option<u32>,
}

async fn history(State(watcher): Shared, Asked(query): Asked<HistoryQuery>) -> Json<Samples> {
    Json(watcher.history().last(query.seconds.unwrap_or(300), watcher.context.node.now_ms()))
}

#[derive(Deserialize)]
struct LagsQuery {
    group: Option<String>,
    topic: Option<String>,
}

/// `GET /v1/lags`
#[derive(Serialize)]
struct LagRows<'a> {
    total: usize,
    lags: Vec<LagRow<'a>>,
}

#[derive(Serialize)]
struct LagRow<'a> {
    #[serde(flatten)]
    lag: &'a Lag,
    hour: &'a [(i64, i64)],
    /// Only where one group was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    partitions: Option<&'a [PartitionLag]>,
}

async fn lags(
    State(watcher): Shared,
    caller: Called,
    Asked(page): Asked<Page>,
    Asked(query): Asked<LagsQuery>,
) -> Response {
    let all = watcher.lags.now().await;
    let is_wanted = |lag: &&Lag| {
        query.group.as_ref().is_none_or(|group| *group == lag.group)
            && query.topic.as_ref().is_none_or(|topic| *topic == lag.topic)
            && watcher.sees_lag(&caller, lag)
    };
    let (total, lags) = page.of(all.iter().filter(is_wanted).collect(), |lag| &lag.group, LAG_ROWS);
    let lags = lags.into_iter().map(|lag| LagRow {
        lag,
        hour: &lag.hour,
        partitions: query.group.as_ref().map(|_| &lag.partitions[..]),
    });
    Json(LagRows { total, lags: lags.collect() }).into_response()
}

#[cfg(test)]
mod tests {
    use super::records::parse_positions;
    use super::{PARTITIONS_MAX, Topic, chosen};

    #[test]
    fn fuzz_partition_ranges_and_positions() {
        let topic = Topic { partitions: 200, ..Topic::default() };
        lsfs_proof::fuzz_target(&["7", "all", "0-127", "100-199", "0:12,7:9223372036854775807"], |input| {
            let text: &str = &String::from_utf8_lossy(input);
            if let Some(positions) = parse_positions(text) {
                let pairs: Vec<String> =
                    positions.iter().map(|(partition, offset)| format!("{partition}:{offset}")).collect();
                assert_eq!(parse_positions(&pairs.join(",")), Some(positions));
            }
            let Ok(range) = chosen("orders", &topic, Some(text), PARTITIONS_MAX) else { return };
            assert!(range.end <= topic.partitions);
            assert!((1..=PARTITIONS_MAX as usize).contains(&range.len()));
            let printed = format!("{}-{}", range.start, range.end - 1);
            assert_eq!(chosen("orders", &topic, Some(printed.as_str()), PARTITIONS_MAX).ok(), Some(range));
        });
    }
}
