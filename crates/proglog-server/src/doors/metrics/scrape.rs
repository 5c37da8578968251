//! The names of all metrics. A test compares them with `docs/metrics.md` and the dashboard.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use proglog_kafka::protocol::ErrorCode;
use proglog_node::api::{Histogram, NodeFigures, ObserverInfo, ObserverState, TableInfo};
use proglog_node::meta::QuotaKey;
use proglog_node::node::PartitionFigures;
use proglog_replication::metrics::{BOUNDS_US, CompactionMetrics, Door, RefusedConnections, ShareEvent};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeLabelSet, EncodeMetric, MetricEncoder, NoLabelSet, text,
};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::Registry;

use super::process::Process;
use crate::doors::context::Context;
use crate::doors::registry::Capacity;

/// One answer to Prometheus.
pub(super) struct Scrape {
    pub(super) context: Arc<Context>,
    pub(super) figures: NodeFigures,
    pub(super) unknown_group_lags: BTreeMap<String, u64>,
    pub(super) observers: Vec<ObserverInfo>,
    pub(super) tables: Vec<TableInfo>,
    /// `None` unless they were asked for.
    pub(super) partitions: Option<Vec<PartitionFigures>>,
}

impl fmt::Debug for Scrape {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Scrape").finish_non_exhaustive()
    }
}

impl Collector for Scrape {
    fn encode(&self, encoder: DescriptorEncoder) -> fmt::Result {
        let out = &mut Out(encoder);
        self.requests(out)?;
        self.failures(out)?;
        self.connections(out)?;
        self.quotas(out)?;
        self.records(out)?;
        self.logs(out)?;
        self.journal(out)?;
        self.transactions(out)?;
        self.health(out)?;
        self.compaction(out)?;
        self.share_records(out)?;
        self.observers(out)?;
        self.store(out)?;
        self.tables(out)?;
        self.schemas(out)?;
        self.access(out)?;
        self.file_cache(out)?;
        let version = [("version", env!("CARGO_PKG_VERSION"))];
        out.many("proglog_build_info", "The version of the program.", [(version, gauge(1))])?;
        process(out)?;
        self.partitions.as_ref().map_or(Ok(()), |partitions| by_partition(out, partitions))
    }
}

impl Scrape {
    pub(super) fn into_text(self) -> String {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register_collector(Box::new(self));
        text::encode(&mut text, &registry).expect("a string takes all that is written");
        text
    }

    fn requests(&self, out: &mut Out) -> fmt::Result {
        let doors = || self.figures.doors.iter().map(|(name, door)| ([("door", name)], door));
        let kinds = doors().flat_map(|([label], door)| {
            door.requests.iter().map(move |(kind, times)| ([label, ("kind", kind)], times))
        });
        let counts = kinds.clone().map(|(labels, times)| (labels, counter(times.counts.iter().sum())));
        out.many("proglog_requests", "Requests that have ended.", counts)?;
        let times = kinds.map(|(labels, times)| (labels, Seconds(times)));
        out.many("proglog_request_seconds", "Time from a request until its response is ready.", times)?;
        let received = doors().map(|(labels, door)| (labels, counter(door.received_bytes)));
        out.many("proglog_received_bytes", "Bytes of requests.", received)?;
        let sent = doors().map(|(labels, door)| (labels, counter(door.sent_bytes)));
        out.many("proglog_sent_bytes", "Bytes of responses.", sent)
    }

    fn failures(&self, out: &mut Out) -> fmt::Result {
        let mut series = Vec::new();
        for door in Door::ALL {
            for &kind in door.kinds() {
                for (code, count) in self.context.node.metrics().door(door).failures(kind).by_code() {
                    let labels = [("door", door.name()), ("kind", kind.name())];
                    series.push(((labels, [("error", error_name(door, code))]), counter(count)));
                }
            }
        }
        out.many("proglog_request_failures", "Requests whose response has this error.", series)
    }

    /// The sum of the caches of the file endpoints and of tiered storage.
    fn file_cache(&self, out: &mut Out) -> fmt::Result {
        let node = &self.context.node;
        let Some(report) = node.metrics().file_cache.get().and_then(Weak::upgrade) else { return Ok(()) };
        let mut tiered = node.replicas().tier().into_iter().flat_map(|tier| tier.cache_metrics());
        report().into_iter().try_for_each(|(name, help, value)| {
            let value = value + tiered.next().map_or(0, |(.., value)| value);
            match name.strip_suffix("_total") {
                Some(name) => out.one(&format!("seekfs_{name}"), help, counter(value)),
                None => out.one(&format!("seekfs_{name}"), help, gauge(value)),
            }
        })
    }

    fn connections(&self, out: &mut Out) -> fmt::Result {
        let Context { node, budget, .. } = &*self.context;
        out.one("proglog_connections", "Open connections of clients.", gauge(self.figures.connections))?;
        out.one(
            "proglog_connections_limit",
            "The limit of client connections.",
            gauge(node.replicas().connections_max() as u64),
        )?;
        let RefusedConnections { invalid, slow, busy } = &node.metrics().refused;
        let refused = [("invalid", invalid), ("slow", slow), ("busy", busy)];
        let refused = refused.map(|(reason, count)| ([("reason", reason)], count.clone()));
        out.many("proglog_connections_refused", "Connections that were ended or not taken.", refused)?;
        let taken = budget.parts().map(|(part, taken, _)| ([("part", part)], gauge(taken as u64)));
        out.many("proglog_in_flight_bytes", "Memory of requests and responses in flight.", taken)?;
        let limits = budget.parts().map(|(part, _, limit)| ([("part", part)], gauge(limit as u64)));
        out.many("proglog_in_flight_limit_bytes", "The limit of memory in flight.", limits)
    }

    fn quotas(&self, out: &mut Out) -> fmt::Result {
        let quotas = &self.context.quotas;
        let keys = QuotaKey::ALL.map(|key| ([("quota", key.name())], key as usize));
        let counts = keys.map(|(labels, at)| (labels, counter(quotas.throttles[at].get())));
        out.many("proglog_quota_throttles", "Requests that exceeded a quota.", counts)?;
        let seconds = |at: usize| ConstCounter::new(quotas.throttle_us[at].get() as f64 / 1e6);
        let times = keys.map(|(labels, at)| (labels, seconds(at)));
        out.many("proglog_quota_throttle_seconds", "Delays that quotas have imposed.", times)
    }

    fn records(&self, out: &mut Out) -> fmt::Result {
        let traffic = &self.context.node.metrics().traffic;
        let NodeFigures { sync, commit, end_to_end, group_lags, .. } = &self.figures;
        out.one("proglog_produced_records", "Records appended as leader.", traffic.produced_records.clone())?;
        out.one("proglog_produced_bytes", "Bytes appended as leader.", traffic.produced_bytes.clone())?;
        out.one("proglog_consumed_bytes", "Bytes read for consumers.", traffic.consumed_bytes.clone())?;
        let as_follower = self.context.node.metrics().follower_consumed_bytes.clone();
        out.one("proglog_follower_consumed_bytes", "Bytes read for consumers as a follower.", as_follower)?;
        out.one("proglog_sync_seconds", "Until entries are on this disk.", Seconds(sync))?;
        out.one("proglog_commit_seconds", "Until a batch is on the disks of a quorum.", Seconds(commit))?;
        out.one("proglog_end_to_end_seconds", "Age of records when they are read.", Seconds(end_to_end))?;
        let lags = group_lags.iter().map(|(group, lag)| ([("group", group)], gauge(*lag)));
        out.many("proglog_group_lag_records", "Consumer lag in the partitions that this node leads.", lags)?;
        let unknown =
            self.unknown_group_lags.iter().map(|(group, count)| ([("group", group)], gauge(*count)));
        out.many("proglog_group_lag_unknown_partitions", "Partitions missing from a group's lag.", unknown)
    }

    fn journal(&self, out: &mut Out) -> fmt::Result {
        let journal = self.context.node.replicas().journal();
        let stats = journal.stats();
        out.one(
            "proglog_journal_working",
            "Whether partitions share their syncs.",
            gauge(journal.is_working().into()),
        )?;
        out.one(
            "proglog_journal_writes",
            "Partition writes that the journal has taken.",
            counter(stats.appended_records),
        )?;
        out.one("proglog_journal_syncs", "Syncs of the journal.", counter(stats.writes))
    }

    fn transactions(&self, out: &mut Out) -> fmt::Result {
        let node = &self.context.node;
        let (ids, begun): (_, Vec<i64>) = node.meta().read(|state| {
            (
                state.transactions().all().len(),
                state.transactions().busy().map(|(_, one)| one.begun_ms).collect(),
            )
        });
        let oldest_ms = begun.iter().min().map_or(0, |begun_ms| (node.now_ms() - begun_ms).max(0));
        out.one("proglog_transactional_ids", "Transactional ids of the cluster.", gauge(ids as u64))?;
        out.one("proglog_transactions_open", "Transactions that have not ended.", gauge(begun.len() as u64))?;
        out.one(
            "proglog_transaction_oldest_seconds",
            "Age of the oldest open transaction.",
            gauge(oldest_ms as u64 / 1000),
        )?;
        let aborted =
            [("timeout", &node.transactions().timed_out), ("orphan", &node.transactions().orphaned)];
        let aborted =
            aborted.map(|(reason, count)| ([("reason", reason)], counter(count.load(Ordering::Relaxed))));
        out.many(
            "proglog_transactions_aborted",
            "Transactions that this node has aborted by itself.",
            aborted,
        )
    }

    fn logs(&self, out: &mut Out) -> fmt::Result {
        let (figures, logs) = (&self.figures, self.figures.logs());
        for (name, help, value) in [
            ("proglog_partitions", "Partitions that are open here.", logs.partitions),
            ("proglog_partitions_led", "Partitions that this node leads.", logs.led),
            ("proglog_partitions_leaderless", "Partitions without a known leader.", logs.leaderless),
            (
                "proglog_partitions_under_replicated",
                "Partitions led here with a replica out of sync.",
                logs.under_replicated,
            ),
            ("proglog_logs_stopped", "Logs that have failed or cannot be opened.", figures.stopped_logs),
            ("proglog_log_bytes", "What partitions take on the disk.", logs.stored_bytes),
            ("proglog_log_segments", "Segment files of partitions.", logs.segments),
            ("proglog_log_places", "Entries of the sparse index.", logs.places),
        ] {
            out.one(name, help, gauge(value))?;
        }
        if let Some(free) = self.context.node.replicas().free_bytes() {
            out.one("proglog_disk_free_bytes", "Free space of the disk.", gauge(free))?;
        }
        let away = self.context.node.nodes("").iter().filter(|node| !node.is_alive).count();
        out.one("proglog_nodes_away", "Nodes that this node cannot reach.", gauge(away as u64))?;
        let failures = self.context.node.membership().rpc_failures().into_iter();
        let failures = failures
            .map(|((request, cause), count)| ([("request", request), ("cause", cause)], counter(count)));
        out.many("proglog_peer_request_failures", "Requests to other nodes that have failed.", failures)?;
        out.one("proglog_elections", "Elections that this node has won.", counter(figures.elections))?;
        let lags = figures.replica_lags.iter().map(|(node, lag)| ([("replica", node)], gauge(*lag)));
        out.many(
            "proglog_replica_lag_entries",
            "Raft entries that a replica lacks of partitions led here.",
            lags,
        )
    }

    fn health(&self, out: &mut Out) -> fmt::Result {
        let health = self.context.node.admin().health_now();
        let is_slow = health.slow_disks.contains(&self.figures.name);
        for (name, help, value) in [
            ("proglog_cluster_works", "1 if every partition takes records.", health.works().into()),
            (
                "proglog_cluster_partitions_down",
                "Partitions of the cluster that accept no records.",
                health.down.len() + health.below_min_insync.len(),
            ),
            ("proglog_cluster_losses", "Losses of records that nobody has cleared.", health.losses.len()),
            (
                "proglog_cluster_alarms",
                "Alarms among the findings that the nodes report.",
                health.findings.iter().filter(|it| it.is_alarm).count(),
            ),
            ("proglog_disk_slow", "1 if writes to this disk take over a second.", is_slow.into()),
        ] {
            out.one(name, help, gauge(value as u64))?;
        }
        let losses = health.losses.iter().map(|loss| {
            let last = loss
                .next_offset
                .and_then(|next| next.checked_sub(1))
                .map(|last| last.to_string())
                .unwrap_or_default();
            let offsets = [("first_offset", loss.first_offset.to_string()), ("last_offset", last)];
            (
                ([("topic", loss.topic.clone()), ("partition", loss.partition.to_string())], offsets),
                gauge(loss.time_ms / 1000),
            )
        });
        out.many(
            "proglog_cluster_loss_time_seconds",
            "When these offsets were found lost, since 1970.",
            losses,
        )
    }

    fn compaction(&self, out: &mut Out) -> fmt::Result {
        let CompactionMetrics { passes, failures, read_bytes } = &self.context.node.metrics().compaction;
        out.one("proglog_compaction_passes", "Completed compaction runs.", passes.clone())?;
        out.one("proglog_compaction_failures", "Failed compaction runs.", failures.clone())?;
        out.one("proglog_compaction_read_bytes", "Bytes read by compaction.", read_bytes.clone())
    }

    fn share_records(&self, out: &mut Out) -> fmt::Result {
        let counters = &self.context.node.metrics().share_records;
        let counts =
            ShareEvent::ALL.map(|(event, name)| ([("event", name)], counters[event as usize].clone()));
        out.many("proglog_share_records", "Records of share groups, by what has happened to them.", counts)?;
        let in_flight = self.context.node.admin().records_in_flight();
        let in_flight = in_flight.iter().map(|(group, records)| ([("group", group)], gauge(*records)));
        out.many("proglog_share_in_flight_records", "Records that are locked to workers.", in_flight)
    }

    fn observers(&self, out: &mut Out) -> fmt::Result {
        let all = || self.observers.iter().map(|one| ([("observer", &one.name)], one));
        let lags = all().filter_map(|(name, one)| Some((name, gauge(one.lag?))));
        out.many("proglog_observer_lag_records", "Offsets after the observer's saved cursor.", lags)?;
        let failing = all().map(|(name, one)| (name, gauge((one.state == ObserverState::Failing).into())));
        out.many("proglog_observer_failing", "1 if it has failed, and not worked since.", failing)?;
        out.many(
            "proglog_observer_restarts",
            "Failures of the observer.",
            all().map(|(name, one)| (name, counter(one.restarts))),
        )?;
        let skipped = all().map(|(name, one)| (name, counter(one.skipped)));
        out.many("proglog_observer_skipped_records", "Offsets that the observer has skipped.", skipped)?;
        let series = self.context.observers.series();
        let counts = series.iter().flat_map(|(name, counts)| {
            counts.iter().map(move |(value, count)| ([("observer", name), ("value", value)], counter(*count)))
        });
        out.many("proglog_observer_counted_records", "Records by the value of a field.", counts)
    }

    fn store(&self, out: &mut Out) -> fmt::Result {
        let store = self.figures.store.clone().unwrap_or_default();
        out.one("proglog_store_uploaded_bytes", "Bytes of files uploaded.", counter(store.uploaded_bytes))?;
        out.one(
            "proglog_store_waiting_records",
            "Records led here that await their upload.",
            gauge(store.waiting_records),
        )?;
        out.one("proglog_store_reads", "Range reads from the object store.", counter(store.reads))?;
        out.one("proglog_store_read_bytes", "Bytes read from the object store.", counter(store.read_bytes))?;
        let since = store.trouble.map_or(0, |trouble| trouble.since_ms / 1000);
        out.one(
            "proglog_store_failing_since_seconds",
            "Since 1970; 0 if nothing fails.",
            ConstGauge::new(since),
        )
    }

    fn schemas(&self, out: &mut Out) -> fmt::Result {
        let Capacity { schemas, bytes, limit_bytes } = Capacity::of(&self.context.node);
        out.one("proglog_schemas", "Schemas in the registry.", gauge(schemas as u64))?;
        out.one("proglog_registry_bytes", "Stored size of the schema registry.", gauge(bytes as u64))?;
        out.one("proglog_registry_limit_bytes", "The limit of that size.", gauge(limit_bytes as u64))
    }

    fn tables(&self, out: &mut Out) -> fmt::Result {
        type Figure = fn(&TableInfo) -> Option<u64>;

        let gauges: [(&str, &str, Figure); 5] = [
            ("proglog_table_rows", "Rows of the table.", |one| one.updated_ms.and(Some(one.rows))),
            ("proglog_table_misfit_rows", "Rows that do not fit the table's columns.", |one| {
                one.updated_ms.and(Some(one.misfits))
            }),
            ("proglog_table_bytes", "Size of the table's Parquet files.", |one| {
                one.updated_ms.and(Some(one.bytes))
            }),
            ("proglog_table_lag_records", "Offsets that the table has not reached.", |one| one.lag),
            ("proglog_table_failing", "1 if its last update has failed.", |one| {
                Some(one.error.is_some().into())
            }),
        ];
        gauges.into_iter().try_for_each(|(name, help, figure)| {
            out.many(
                name,
                help,
                self.tables.iter().filter_map(|one| Some(([("topic", &one.name)], gauge(figure(one)?)))),
            )
        })
    }

    fn access(&self, out: &mut Out) -> fmt::Result {
        let metrics = self.context.node.metrics();
        let decisions = [("allowed", &metrics.acl_allowed), ("denied", &metrics.acl_denied)];
        let decisions = decisions.map(|(decision, count)| ([("decision", decision)], count.clone()));
        out.many("proglog_acl_decisions", "Decisions of the ACLs.", decisions)?;
        let unknown = metrics.authentication_failures.clone();
        out.one("proglog_authentication_failures", "Failed authentications.", unknown)?;
        let is_failing = self.context.oidc.as_ref().is_some_and(|oidc| oidc.is_failing());
        out.one(
            "proglog_oidc_failing",
            "1 if the issuer's keys cannot be fetched.",
            gauge(is_failing.into()),
        )?;
        let broken = metrics.reload_failures.clone();
        out.one("proglog_reload_failures", "Changed files that could not be used.", broken)?;
        let ports = [[("port", "clients")], [("port", "nodes")]].into_iter().zip(&metrics.tls);
        let ports = ports.filter_map(|(port, first)| {
            let first = first.get()?;
            let all = metrics.all_tls.get().map_or(std::slice::from_ref(first), Vec::as_slice);
            let alike = all.iter().filter(|tls| tls.port() == first.port());
            let failures: u64 = alike.clone().map(|tls| tls.failures()).sum();
            Some((port, failures, alike.map(|tls| tls.expires_ms()).min()?))
        });
        let failures = ports.clone().map(|(port, failures, _)| (port, ConstCounter::new(failures)));
        out.many("proglog_tls_handshake_failures", "TLS handshakes that have failed.", failures)?;
        let expiries = ports.map(|(port, _, expires_ms)| (port, ConstGauge::new(expires_ms / 1000)));
        out.many("proglog_tls_certificate_expiry_seconds", "When it expires, since 1970.", expiries)
    }
}

/// gRPC's status codes, in their order.
const GRPC_CODES: &str = "OK CANCELLED UNKNOWN INVALID_ARGUMENT DEADLINE_EXCEEDED NOT_FOUND ALREADY_EXISTS \
    PERMISSION_DENIED RESOURCE_EXHAUSTED FAILED_PRECONDITION ABORTED OUT_OF_RANGE UNIMPLEMENTED INTERNAL \
    UNAVAILABLE DATA_LOSS UNAUTHENTICATED";

fn error_name(door: Door, code: i16) -> String {
    match door {
        Door::Kafka => ErrorCode(code).name().to_string(),
        Door::Grpc => GRPC_CODES.split(' ').nth(code as usize).unwrap_or("UNKNOWN").to_string(),
        Door::Http => code.to_string(),
    }
}

/// These have the names that Prometheus's own clients give them.
fn process(out: &mut Out) -> fmt::Result {
    let Some(process) = Process::read() else { return Ok(()) };
    out.one("process_cpu_seconds", "User and system time.", ConstCounter::new(process.cpu_seconds))?;
    out.one("process_start_time_seconds", "When it started, since 1970.", gauge(process.start_time))?;
    out.one("process_resident_memory_bytes", "Memory in use.", gauge(process.resident_bytes))?;
    out.one("process_threads", "Threads.", gauge(process.threads))?;
    out.one("process_open_fds", "Open files and connections.", gauge(process.files))?;
    out.one("process_max_fds", "The limit of open files.", gauge(process.files_max))
}

/// These have names of their own, so that no sum counts anything twice.
fn by_partition(out: &mut Out, partitions: &[PartitionFigures]) -> fmt::Result {
    type Figure = fn(&PartitionFigures) -> u64;

    let all = || partitions.iter().map(|one| (([("topic", &one.topic)], [("partition", one.number)]), one));
    let gauges: [(&str, &str, Figure); 6] = [
        ("proglog_partition_leader", "1 if this node leads it.", |one| one.log.led),
        ("proglog_partition_start_offset", "The log start offset.", |one| one.start_offset as u64),
        ("proglog_partition_next_offset", "The high watermark.", |one| one.next_offset as u64),
        ("proglog_partition_log_bytes", "Size of the partition on disk.", |one| one.log.stored_bytes),
        ("proglog_partition_log_segments", "Segment files of the partition.", |one| one.log.segments),
        ("proglog_partition_log_places", "Entries of the sparse index.", |one| one.log.places),
    ];
    for (name, help, figure) in gauges {
        out.many(name, help, all().map(|(labels, one)| (labels, gauge(figure(one)))))?;
    }
    let counters: [(&str, &str, Figure); 3] = [
        ("proglog_partition_produced_records", "Records appended as leader.", |one| one.log.produced_records),
        ("proglog_partition_produced_bytes", "Bytes appended as leader.", |one| one.log.produced_bytes),
        ("proglog_partition_consumed_bytes", "Bytes read for consumers.", |one| one.log.consumed_bytes),
    ];
    for (name, help, figure) in counters {
        out.many(name, help, all().map(|(labels, one)| (labels, counter(figure(one)))))?;
    }
    let groups = all().flat_map(|(labels, one)| {
        one.group_lags.iter().map(move |(group, lag)| ((labels, [("group", &**group)]), gauge(*lag)))
    });
    out.many("proglog_partition_group_lag_records", "Records that a group has not read.", groups)?;
    let replicas = all().flat_map(|(labels, one)| {
        one.replica_lags.iter().map(move |(node, lag)| ((labels, [("replica", node)]), gauge(*lag)))
    });
    out.many("proglog_partition_replica_lag_entries", "Entries that a node lacks.", replicas)
}

struct Out<'a>(DescriptorEncoder<'a>);

impl Out<'_> {
    /// Writes a metric without labels.
    fn one(&mut self, name: &str, help: &str, value: impl EncodeMetric) -> fmt::Result {
        value.encode(self.0.encode_descriptor(name, help, None, value.metric_type())?)
    }

    /// Writes a metric with a value for each set of labels.
    fn many<L: EncodeLabelSet, M: EncodeMetric + TypedMetric>(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (L, M)>,
    ) -> fmt::Result {
        let mut family = self.0.encode_descriptor(name, help, None, M::TYPE)?;
        values.into_iter().try_for_each(|(labels, value)| value.encode(family.encode_family(&labels)?))
    }
}

fn counter(value: u64) -> ConstCounter {
    ConstCounter::new(value)
}

fn gauge(value: u64) -> ConstGauge {
    ConstGauge::new(value.try_into().unwrap_or(i64::MAX))
}

/// A histogram in Prometheus's unit.
#[derive(Debug)]
struct Seconds<'a>(&'a Histogram);

impl TypedMetric for Seconds<'_> {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for Seconds<'_> {
    fn encode(&self, mut encoder: MetricEncoder) -> fmt::Result {
        let Histogram { counts, sum_ms } = self.0;
        let bounds = BOUNDS_US.iter().map(|us| *us as f64 / 1e6).chain([f64::INFINITY]);
        let buckets: Vec<(f64, u64)> = bounds.zip(counts.iter().copied()).collect();
        encoder.encode_histogram::<NoLabelSet>(sum_ms / 1e3, counts.iter().sum(), &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}
