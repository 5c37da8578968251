//! What goes into partitions and comes out of them.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use lsfs::Env;
use proglog_wire::batch::BatchHeader;
use prometheus_client::metrics::counter::Counter;
use tokio::time::Instant;
use tracing::Span;

use super::{Metrics, TRACE};

/// Older records count as this old: clients choose timestamps, and the sum of all ages must not overflow.
const AGE_MS_MAX: i64 = 3_600_000;

/// What was appended while this node led, and what was read here.
#[derive(Debug, Default)]
pub struct Traffic {
    pub produced_records: Counter,
    pub produced_bytes: Counter,
    pub consumed_bytes: Counter,
}

/// Counts for one partition, and for its node.
pub struct PartitionMetrics {
    pub traffic: Traffic,
    node: Arc<Metrics>,
    env: Env,
}

/// A batch that waits for a quorum.
pub struct Commit {
    partition: Arc<PartitionMetrics>,
    begun: Instant,
    span: Span,
}

impl PartitionMetrics {
    pub fn new(node: Arc<Metrics>, env: Env) -> Arc<PartitionMetrics> {
        Arc::new(PartitionMetrics { traffic: Traffic::default(), node, env })
    }

    /// Begins the commit of a batch in the log in `dir`, as a part of the present request.
    pub fn commit(self: &Arc<Self>, dir: &Path) -> Commit {
        let span = tracing::debug_span!(target: TRACE, "commit", dir = %dir.display());
        Commit { partition: Arc::clone(self), begun: Instant::now(), span }
    }

    /// Counts batches that were read. The first one has waited longest, and stands for all.
    pub fn consumed(&self, batches: &[u8]) {
        let Ok(first) = BatchHeader::decode(batches) else { return };
        for traffic in [&self.traffic, &self.node.traffic] {
            traffic.consumed_bytes.inc_by(batches.len() as u64);
        }
        let age_ms = (self.env.runtime.wall_clock_ms() as i64).saturating_sub(first.max_timestamp);
        self.node.end_to_end.record(Duration::from_millis(age_ms.clamp(0, AGE_MS_MAX) as u64));
    }
}

impl Commit {
    /// Counts the batch, which is durable now.
    pub fn done(self, batch: &BatchHeader) {
        let (time, node) = (self.begun.elapsed(), &self.partition.node);
        let BatchHeader { base_offset: offset, record_count: records, batch_bytes: bytes, .. } = *batch;
        node.commit.record(time);
        for traffic in [&self.partition.traffic, &node.traffic] {
            traffic.produced_records.inc_by(records.into());
            traffic.produced_bytes.inc_by(bytes as u64);
        }
        let _entered = self.span.enter();
        tracing::debug!(target: TRACE, offset, records, bytes, us = time.as_micros() as u64, "synced");
    }
}
