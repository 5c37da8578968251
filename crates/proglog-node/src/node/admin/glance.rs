//! Cheap questions of people who watch. Any copy of a partition answers, and nobody confirms who leads: an answer may be a moment old.

use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use proglog_partition::partition::{Age, Outline, Partition};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Admin;
use crate::api::{PartitionInfo, TopicUsage};
use crate::node::clock::now_ms;
use crate::node::layout::{META_GROUP, group_of};
use crate::node::replicas::fault::PartitionFault;
use crate::node::rpc::messages::{Glance, Pulse};
use crate::node::rpc::{GlanceRpc, PulseRpc};

/// The rate of a topic is taken over this time.
const RATE_SECONDS: u64 = 5;

impl Glance {
    fn without_records(self) -> Value {
        match self {
            Glance::Ends => json!([0, 0]),
            Glance::OffsetAt { .. } => json!(0),
            Glance::Outline => json!(Outline::default()),
            Glance::Timeline { .. } => json!([[], 0]),
            Glance::Age { .. } => {
                json!(Age { offset: 0, records: 0, time_ms: None, is_read: false, is_exact: false })
            }
            Glance::Home { .. } => Value::Null,
        }
    }
}

impl Admin {
    /// Asks about a partition: here if this node has it, else at its leader.
    ///
    /// # Errors
    /// Why there is no answer.
    pub async fn glance<T: DeserializeOwned>(
        &self,
        place: (u32, u32),
        question: Glance,
    ) -> Result<T, String> {
        let answer = match (self.current_replica(place), self.router.leader_of(place.0, place.1)) {
            (Ok(partition), _) => self.look_at(&partition, question).await?,
            (Err(_), _) if self.replicas.is_dormant(place) || self.replicas.awaits_log(place) => {
                question.without_records()
            }
            (Err(_), Some((leader, _))) if leader != self.membership.identity.id => {
                let answer = self.membership.rpc.call::<GlanceRpc>(leader, group_of(place), question).await;
                answer.map_err(|_| format!("{} does not answer", self.membership.name_of(leader)))??
            }
            (Err(_), _)
                if !self.meta.read(|state| state.nodes_of(place).contains(&self.membership.identity.id)) =>
            {
                return Err(PartitionFault::NoLeader.to_string());
            }
            (Err(fault), _) => return Err(fault.to_string()),
        };
        serde_json::from_value(answer).map_err(|error| error.to_string())
    }

    /// How large, how busy and how old these partitions of a topic are.
    pub async fn usage(&self, topic: u32, partitions: &[PartitionInfo]) -> TopicUsage {
        let time_ms = now_ms(&self.env) - 1000 * RATE_SECONDS as i64;
        let (mut usage, mut recent) = (TopicUsage::default(), 0);
        for info in partitions.iter().filter(|info| info.start_offset < info.next_offset) {
            let place = (topic, info.partition);
            // Who does not answer once is not waited for again.
            let Ok(outline) = self.glance::<Outline>(place, Glance::Outline).await else { continue };
            usage.bytes += outline.blocks.iter().map(|block| block.bytes).sum::<u64>();
            let age =
                self.glance::<Age>(place, Glance::Age { offset: info.start_offset, may_read: true }).await;
            usage.oldest_ms = usage.oldest_ms.into_iter().chain(age.ok().and_then(|age| age.time_ms)).min();
            if info.newest_timestamp >= Some(time_ms)
                && let Ok(first) = self.glance::<i64>(place, Glance::OffsetAt { time_ms }).await
            {
                recent += (info.next_offset - first).max(0) as u64;
            }
        }
        TopicUsage { records_a_second: recent.div_ceil(RATE_SECONDS), ..usage }
    }

    /// Answers the question of another node.
    pub(crate) async fn glance_here(
        &self,
        (topic, number): (u32, u32),
        question: Glance,
    ) -> Result<Value, String> {
        let partition = self.current_replica((topic, number)).map_err(|fault| fault.to_string())?;
        self.look_at(&partition, question).await
    }

    /// The local replica, unless it has stopped and others may have gone on.
    fn current_replica(&self, place: (u32, u32)) -> Result<Arc<Partition>, PartitionFault> {
        let replica = self.replicas.partition_of(place.0, place.1)?;
        if replica.is_stopped() && self.meta.read(|state| state.nodes_of(place).len() > 1) {
            return Err(PartitionFault::Stopping);
        }
        Ok(replica)
    }

    fn look_at<'a>(
        &'a self,
        partition: &'a Partition,
        question: Glance,
    ) -> BoxFuture<'a, Result<Value, String>> {
        Box::pin(async move {
            Ok(match question {
                Glance::Ends => json!((partition.start_offset(), partition.stable_offset())),
                Glance::OffsetAt { time_ms } => {
                    let next = partition.stable_offset();
                    let found = partition.find_time(time_ms).await.map_err(|error| error.to_string())?;
                    json!(found.map_or(next, |found| found.offset.min(next)))
                }
                Glance::Outline => json!(partition.outline()),
                Glance::Timeline { read_bytes } => json!(partition.timeline(read_bytes).await),
                Glance::Age { offset, may_read } => {
                    json!(partition.age_of(offset, now_ms(&self.env), may_read).await)
                }
                Glance::Home { offset } => {
                    json!(partition.home_of(offset).await.map_err(|error| error.to_string())?)
                }
            })
        })
    }

    pub(crate) fn pulse(&self) -> Pulse {
        let traffic = &self.metrics.traffic;
        Pulse {
            node: self.membership.identity.id,
            produced_records: traffic.produced_records.get(),
            produced_bytes: traffic.produced_bytes.get(),
            consumed_bytes: traffic.consumed_bytes.get(),
            commit: self.metrics.commit.read(),
        }
    }

    /// The pulses of all nodes that answer at once.
    pub async fn pulses(&self) -> Vec<Pulse> {
        let others = self
            .membership
            .peers
            .iter()
            .flat_map(|peers| peers.others())
            .filter(|node| self.membership.is_alive(*node));
        let asked = others.map(|node| self.membership.rpc.call::<PulseRpc>(node, META_GROUP, ()));
        let own = self.pulse();
        join_all(asked).await.into_iter().flatten().chain([own]).collect()
    }
}
