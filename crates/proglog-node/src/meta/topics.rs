//! The table of topics.

use std::collections::BTreeMap;

use lsfs_raft::{FieldReader, FieldWriter, StateFault};

use super::answer::Refused;
use super::catalog::REPLICATION_FACTOR;
use super::limits::{NAME_BYTES_MAX, PARTITIONS_MAX, SKIPPED};
use super::lists::{put_list, put_text, take_list, take_setting};
use super::partitions::PartitionNotes;
use super::settings::{Origin, TopicSettings};
use super::table_settings::ONLY_COPY;
use super::topic::{HEARTBEAT_MS, Topic, heartbeat_ms_among, is_topic_name};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Topics {
    pub(super) by_name: BTreeMap<String, Topic>,
    /// The names of topics by their ids: fetches have ids, and rules have names.
    pub(super) names: BTreeMap<u32, String>,
    pub(super) next_id: u32,
    /// Ids of topics that were left out: the first of each range, and the one after the last.
    pub(super) skipped: Vec<(u32, u32)>,
    pub(super) notes: PartitionNotes,
}

impl Topics {
    /// A table that has only this topic, if there is one.
    pub(super) fn only(&self, name: &str) -> Topics {
        let topic = self.by_name.get_key_value(name).map(|(name, topic)| (name.clone(), topic.clone()));
        Topics { by_name: topic.into_iter().collect(), ..Topics::default() }
    }

    pub(super) fn partitions(&self) -> u32 {
        self.by_name.values().map(|topic| topic.partitions).sum()
    }

    fn topic_mut(&mut self, name: &str) -> Result<&mut Topic, Refused> {
        self.by_name.get_mut(name).ok_or_else(|| Refused::NoTopic(name.to_string()))
    }

    pub(super) fn create(
        &mut self,
        name: String,
        partitions: u32,
        explicit: &[(String, String)],
    ) -> Result<u32, Refused> {
        if !is_topic_name(&name) {
            return Err(Refused::Name(name.chars().take(NAME_BYTES_MAX).collect()));
        }
        if self.by_name.contains_key(&name) {
            return Err(Refused::TopicExists(name));
        }
        if !(1..=PARTITIONS_MAX).contains(&partitions) {
            return Err(Refused::Partitions { name, asked: partitions, has: 0 });
        }
        let explicit = explicit.iter().map(|(name, value)| (name.as_str(), Some(value.as_str())));
        let settings = TopicSettings::default()
            .changed(explicit)
            .map_err(|fault| Refused::Setting(fault.to_string()))?;
        let id = self.next_id;
        self.next_id += 1;
        let all = self.partitions() + partitions;
        self.notes.add(id, 0..partitions, all);
        let heartbeat_ms = heartbeat_ms_among(all);
        self.names.insert(id, name.clone());
        self.by_name.insert(name, Topic { id, partitions, settings, heartbeat_ms, ..Topic::default() });
        Ok(id)
    }

    pub(super) fn set(&mut self, name: &str, settings: &[(String, Option<String>)]) -> Result<(), Refused> {
        let topic = self.topic_mut(name)?;
        let changed =
            topic.settings.changed(settings.iter().map(|(name, value)| (name.as_str(), value.as_deref())));
        topic.settings = changed.map_err(|fault| Refused::Setting(fault.to_string()))?;
        if settings.iter().any(|(name, _)| Origin::of(name).1 == REPLICATION_FACTOR) {
            let id = topic.id;
            self.notes.unpin(id);
        }
        Ok(())
    }

    /// Returns the id that it had.
    pub(super) fn delete(&mut self, name: String) -> Result<u32, Refused> {
        if self.by_name.get(&name).is_some_and(|topic| topic.settings.table_retention_ms().is_some()) {
            return Err(Refused::Setting(format!("{name} is not deleted, since {ONLY_COPY}")));
        }
        let topic = self.by_name.remove(&name).ok_or(Refused::NoTopic(name))?;
        self.names.remove(&topic.id);
        self.notes.forget_topic(topic.id);
        Ok(topic.id)
    }

    pub(super) fn add_partitions(&mut self, name: String, partitions: u32) -> Result<(), Refused> {
        let topic = self.topic_mut(&name)?;
        let (id, has) = (topic.id, topic.partitions);
        if partitions <= has || partitions > PARTITIONS_MAX {
            return Err(Refused::Partitions { name, asked: partitions, has });
        }
        topic.partitions = partitions;
        self.notes.add(id, has..partitions, self.partitions());
        Ok(())
    }

    pub(super) fn note_begun(&mut self, topic: u32, partitions: Vec<u32>) -> Result<(), Refused> {
        let found = self.by_name.values_mut().find(|known| known.id == topic);
        let found = found.ok_or_else(|| Refused::NoTopic(topic.to_string()))?;
        for number in partitions {
            found.begun.insert(number);
            self.notes.deferred.remove(&(topic, number));
        }
        Ok(())
    }

    pub(super) fn set_leader(&mut self, name: String, partition: u32, node: u64) -> Result<(), Refused> {
        let topic = self.topic_mut(&name)?;
        let replicas = topic.replicas.get_mut(partition as usize);
        let at = replicas.as_ref().and_then(|replicas| replicas.iter().position(|id| *id == node));
        match (replicas, at) {
            (Some(replicas), Some(at)) => replicas.swap(0, at),
            _ => return Err(Refused::NotThere { node, topic: name, partition }),
        }
        Ok(())
    }

    /// Skips the ids before `next` that are not given out yet.
    pub(super) fn skip_ids_before(&mut self, next: u32) {
        match self.skipped.last_mut() {
            _ if next <= self.next_id => return,
            Some((_, end)) if *end == self.next_id => *end = next,
            _ => self.skipped.push((self.next_id, next)),
        }
        self.next_id = next;
    }

    pub(super) fn skip_ids(&mut self) {
        let first = self.next_id;
        self.next_id += SKIPPED as u32;
        self.skipped.push((first, self.next_id));
    }

    pub(super) fn encode(&self, out: &mut FieldWriter) {
        put_list(out, &self.by_name, |out, (name, topic)| {
            put_text(out, name);
            out.put_u32(topic.id);
            out.put_u32(topic.partitions);
            put_list(out, topic.settings.marked(), |out, (name, value)| {
                put_text(out, &name);
                put_text(out, value);
            });
            out.put_u32(topic.heartbeat_ms);
            put_list(out, &topic.begun, |out, partition| out.put_u32(*partition));
            put_list(out, &topic.replicas, |out, nodes| put_list(out, nodes, |out, node| out.put_u64(*node)));
        });
    }

    /// The state has the numbers before its tables.
    pub(super) fn decode(
        fields: &mut FieldReader<'_>,
        has_nodes: bool,
        next_id: u32,
        skipped: Vec<(u32, u32)>,
    ) -> Result<Topics, StateFault> {
        let topics = take_list(fields, "topics", |fields| {
            let name = fields.string("topic")?;
            let (id, partitions) = (fields.u32("topic id")?, fields.u32("partitions")?);
            // Placement allocates for each partition.
            if partitions > PARTITIONS_MAX {
                return Err(StateFault::Value { field: "partitions", found: partitions });
            }
            let mut settings = TopicSettings::default();
            for (name, value) in take_list(fields, "settings", take_setting)? {
                // A later version may have known more settings.
                if let Err(fault) = settings.change(&name, Some(&value)) {
                    tracing::warn!(%fault, "a setting is left out");
                }
            }
            let (mut heartbeat_ms, mut begun, mut replicas) = (HEARTBEAT_MS, Vec::new(), Vec::new());
            if has_nodes {
                heartbeat_ms = fields.u32("heartbeat")?;
                begun = take_list(fields, "partitions that have logs", |fields| fields.u32("partition"))?;
                replicas = take_list(fields, "replicas", |fields| {
                    take_list(fields, "nodes", |fields| fields.u64("node id"))
                })?;
            }
            let begun = begun.into_iter().collect();
            Ok((name, Topic { id, partitions, settings, heartbeat_ms, begun, replicas }))
        })?;
        let names = topics.iter().map(|(name, topic)| (topic.id, name.clone())).collect();
        Ok(Topics {
            by_name: topics.into_iter().collect(),
            names,
            next_id,
            skipped,
            notes: PartitionNotes::default(),
        })
    }
}
