//! What the store can take of the replicas here, and who reaches it.

use std::sync::Arc;

use proglog_partition::partition::{Partition, PartitionState};
use proglog_partition::tier::{StoreOptions, Tier, TierError};

use super::Replicas;
use super::moving::{Moving, room_in};
use crate::api::StoreFigures;

impl Replicas {
    pub fn tier(&self) -> Option<&Tier> {
        self.tier.as_deref()
    }

    /// Whether all other partitions than so many open ones have failed.
    pub(crate) fn has_opened(&self, open: usize) -> bool {
        open + self.partitions.failed() >= self.partitions.count()
    }

    pub(crate) fn has_tiered_topic(&self) -> bool {
        self.meta.read(|state| state.topics().any(|(_, topic)| topic.settings.is_tiered()))
    }

    /// Whether the store has data that `recover` must bring back: tiered records, or a table whose rows outlive their records.
    pub(crate) fn needs_copy_of_state(&self) -> bool {
        self.meta.read(|state| {
            state
                .topics()
                .any(|(_, topic)| topic.settings.is_tiered() || topic.settings.table_retention_ms().is_some())
        })
    }

    /// What a partition needs to move, if it is tiered or has been. Its uploads may take `room_bytes`.
    pub(crate) fn moving(
        &self,
        (topic, _): (u32, u32),
        partition: &Arc<Partition>,
        room_bytes: u64,
    ) -> Option<Moving> {
        let has_files = partition.group().with_state(PartitionState::tiered).offset > 0;
        let settings = self.meta.read(|state| {
            let settings = &state.topic(state.name_of(topic)?)?.settings;
            (has_files || settings.is_tiered()).then(|| settings.clone())
        })?;
        let folder = partition.folder().ok()?.clone();
        // A compaction waits for the upload, and gives room back.
        let room_bytes = if settings.compacts() { u64::MAX } else { room_bytes };
        let (env, load) = (self.env.clone(), Arc::clone(&self.load));
        Some(Moving { partition: Arc::clone(partition), room_bytes, folder, settings, env, load })
    }

    /// Bytes that uploads may take now.
    pub(crate) fn room_in_store(&self) -> u64 {
        self.tier.as_ref().map_or(u64::MAX, |tier| room_in(tier, &self.env))
    }

    /// Whether its store is a folder of its own.
    pub fn has_own_store(&self) -> bool {
        self.tier.as_ref().is_some_and(|tier| tier.options().is_own)
    }

    /// Checks that all nodes can reach the store.
    pub(crate) fn check_reach(&self, tier: &Tier) -> Result<(), TierError> {
        match tier.options().is_own && !self.membership.is_only_one() {
            true => Err(TierError::Refused(
                "records stay on the nodes, since this one has only its own directory as an object store: start all of them with the same --store"
                    .to_string(),
            )),
            false => Ok(()),
        }
    }

    /// Whether a new node could read all records, or why not. `None` if that is not known yet.
    pub(crate) fn check_store_of_new_node(&self, has_store: bool) -> Option<Result<(), String>> {
        let Some(tier) = &self.tier else { return Some(Ok(())) };
        let StoreOptions { url, is_own, .. } = tier.options();
        if !is_own {
            let reason = format!(
                "the cluster has records in an object store: start this node with --store {url}, too"
            );
            let has_table =
                self.meta.read(|state| state.topics().any(|(_, topic)| topic.settings.has_table()));
            return Some(if has_store || !has_table && !self.has_tiered_topic() && tier.known(0).is_none() {
                Ok(())
            } else {
                Err(reason)
            });
        }
        let open = self.partitions.all();
        if let Some((_, partition)) = open.iter().find(|(_, partition)| partition.only_stored().is_some()) {
            let name = partition.folder().map_or("", |folder| folder.name());
            return Some(Err(format!(
                "old records of {name} lie only in {url}, which no other node reaches. Stop the first node, copy them to a store that all \
                 reach (aws s3 sync {url}/namespaces s3://BUCKET/namespaces), and start all nodes with --store \
                 s3://BUCKET"
            )));
        }
        (!self.membership.is_only_one() || self.has_opened(open.len())).then_some(Ok(()))
    }

    pub(crate) fn store_figures(&self) -> Option<StoreFigures> {
        let tier = self.tier.as_ref()?;
        let led = self
            .partitions
            .all()
            .into_iter()
            .filter(|(_, partition)| partition.group().leading_term().is_ok());
        let tiered = led.filter_map(|(place, partition)| self.moving(place, &partition, 0));
        let waiting = |state: &PartitionState| {
            (state.next_offset() - state.tiered().offset.max(state.start_offset())).max(0) as u64
        };
        let tiered = tiered.filter(|moving| moving.settings.is_tiered());
        Some(StoreFigures {
            url: tier.options().url.clone(),
            namespace: tier.options().namespace.clone(),
            is_own: tier.options().is_own,
            is_used: self.has_tiered_topic(),
            is_paused: self.room_in_store() == 0,
            uploaded_bytes: tier.uploaded_bytes(),
            waiting_records: tiered.map(|moving| moving.partition.group().with_state(waiting)).sum(),
            reads: tier.stats().requests,
            read_bytes: tier.stats().requested_bytes,
            damaged_files: tier.troubles.damaged().len() as u64,
            trouble: tier.troubles.oldest(),
        })
    }
}
