//! Replays topics across gaps.
//!
//! **Invariants.** A topic that is created after a gap has the id of a folder with its name, or an id that no topic ever had. An id
//! counts as deleted, which removes its files, only by a deletion that verifies or by the mark in its folder.

use std::collections::BTreeMap;

use super::entry::Entry;
use super::evidence::{Evidence, TopicFolder};
use super::report::{Outcome, Report};
use crate::meta::audit::RETENTION_MS as AUDIT_RETENTION_MS;
use crate::meta::catalog::{RETENTION_BYTES, RETENTION_MS};
use crate::meta::command::MetaCommand;
use crate::meta::limits::{EAGER_MAX, PLACEMENT_LEVEL, SKIPPED};
use crate::meta::partitions::{OFFSETS_TOPIC, PartitionChange};
use crate::meta::state::MetaState;
use crate::meta::topic::AUDIT_TOPIC;

pub(super) struct TopicReplay<'a> {
    evidence: &'a Evidence<'a>,
    /// The folders that no topic has yet, by the position of the entry or gap that created them.
    origins: BTreeMap<usize, Vec<&'a TopicFolder>>,
    /// No topic had this id or a greater one.
    first_fresh_id: u32,
    /// The last position at which each topic is known to have existed.
    last_seen: BTreeMap<u32, usize>,
    last_gap: usize,
}

impl<'a> TopicReplay<'a> {
    pub(super) fn new(state: &mut MetaState, entries: &[Entry], evidence: &'a Evidence<'a>) -> Self {
        let (mut first_seen, mut last_seen) = (BTreeMap::new(), BTreeMap::new());
        for (position, entry) in entries.iter().enumerate() {
            for id in entry.topic_ids() {
                first_seen.entry(id).or_insert(position);
                last_seen.insert(id, position);
            }
        }
        let first_unknown = state.topics.next_id;
        let ids = evidence.folders.iter().map(|folder| folder.id).chain(last_seen.keys().copied());
        let first_fresh_id = ids.fold(first_unknown, u32::max) + entries.len() as u32 + SKIPPED as u32;
        state.topics.skipped.push((first_unknown, first_fresh_id));
        state.topics.next_id = first_fresh_id;

        let is_orphan = |folder: &&TopicFolder| !folder.is_deleted && state.has_skipped(folder.id);
        let orphans: Vec<_> = evidence.folders.iter().filter(is_orphan).collect();
        let mut origins = BTreeMap::<_, Vec<_>>::new();
        for folder in &orphans {
            let namesakes =
                || orphans.iter().filter(|other| other.name == folder.name && other.id != folder.id);
            let newest =
                namesakes().map(|other| other.id).chain(state.topic(&folder.name).map(|it| it.id)).max();
            let used_at = first_seen.get(&folder.id).copied().unwrap_or(entries.len());
            let origin = match folder.is_name_cut {
                true if namesakes().next().is_some() || !fits_one_name(folder, entries) => Some(0),
                true => origin_of(folder, &entries[..used_at], entries).or(Some(0)),
                false if newest > Some(folder.id) => None,
                // An earlier loss has left this folder behind, so a later creation is of another topic.
                false if folder.id < first_unknown => Some(entries.len()),
                false => origin_of(folder, &entries[..used_at], entries),
            };
            origin.into_iter().for_each(|origin| origins.entry(origin).or_default().push(*folder));
        }
        let last_gap = entries.iter().rposition(|entry| matches!(entry, Entry::Gap)).unwrap_or_default();
        TopicReplay { evidence, origins, first_fresh_id, last_seen, last_gap }
    }

    /// Adopts the folders whose creation lies in the gap at `position`.
    pub(super) fn adopt_at(&mut self, state: &mut MetaState, position: usize, report: &mut Report) {
        for folder in self.origins.remove(&position).unwrap_or_default() {
            adopt(state, folder, report);
        }
    }

    /// Replays an entry that creates a topic.
    pub(super) fn create(
        &mut self,
        state: &mut MetaState,
        position: usize,
        entry: Entry,
        report: &mut Report,
    ) {
        let Some((name, partitions)) = entry.created_topic().map(|it| (it.0.to_string(), it.1)) else {
            return;
        };
        let (all, defers) = state.partition_count();
        if !defers && all.saturating_add(partitions) > EAGER_MAX && state.level() >= PLACEMENT_LEVEL {
            Entry::Partition(PartitionChange::Defer { eager_max: EAGER_MAX }).apply(state);
        }
        if entry.audit_event().is_some() {
            // The first event would create this topic under the id after the folder's.
            default_creation(AUDIT_TOPIC, 1).apply(state);
        }
        match self.origins.remove(&position).unwrap_or_default().pop() {
            Some(folder) => {
                if !create_as(state, &name, folder.id, entry) {
                    adopt(state, folder, report);
                }
            }
            None => entry.apply(state),
        }
        if let Some(topic) = state.topic(&name) {
            let seen = self.last_seen.entry(topic.id).or_default();
            *seen = position.max(*seen);
        }
    }

    /// Makes the topics agree with their folders.
    pub(super) fn finish(self, state: &mut MetaState, report: &mut Report) {
        let Evidence { folders, node_id, .. } = self.evidence;
        for folder in self.origins.values().flatten() {
            if state.topic(&folder.name).is_none() {
                adopt(state, folder, report);
            }
        }
        let by_id: BTreeMap<_, _> = folders.iter().map(|folder| (folder.id, folder)).collect();
        for (name, topic) in state.topics.by_name.clone() {
            let id = topic.id;
            let needs_folder = (0..topic.partitions).any(|number| {
                !state.deferred().contains_key(&(id, number))
                    && state.nodes_of((id, number)).contains(node_id)
            });
            let may_be_deleted = name != AUDIT_TOPIC && self.last_seen.get(&id) <= Some(&self.last_gap);
            match by_id.get(&id) {
                Some(folder) if !folder.is_deleted => cover_partitions(state, &name, folder, *node_id),
                folder if folder.is_some() || needs_folder && may_be_deleted => {
                    remove_keeping_files(state, &name);
                    report.add(Outcome::TopicRemoved, name);
                }
                _ if id >= self.first_fresh_id => report.add(Outcome::TopicRenumbered, name),
                _ => {}
            }
        }
        for folder in *folders {
            if folder.is_deleted {
                unskip(state, folder.id);
            } else if state.has_skipped(folder.id) {
                report.add(Outcome::FolderUnused, format!("{}-{}", folder.name, folder.id));
            }
        }
        state.note_change();
        assert_eq!(state.topics.names.len(), state.topics.by_name.len(), "each topic has an id of its own");
    }
}

/// Whether all creations that fit the folder have the same name.
fn fits_one_name(folder: &TopicFolder, entries: &[Entry]) -> bool {
    let mut names =
        entries.iter().filter_map(Entry::created_topic).map(|it| it.0).filter(|name| folder.fits(name));
    names.next().is_some_and(|first| names.all(|name| name == first))
}

/// The position of the entry or gap that created a folder. It follows the last deletion of that name, and precedes the first use
/// of the folder's id: a later creation was refused. `None` if the folder belongs to a deleted topic.
fn origin_of(folder: &TopicFolder, before_use: &[Entry], all: &[Entry]) -> Option<usize> {
    let deletes = |entry: &Entry| matches!(entry.command(), Some(MetaCommand::DeleteTopic { name }) if folder.fits(name));
    let first = all.iter().rposition(deletes).map_or(0, |deletion| deletion + 1);
    let (mut gap, mut creation, mut is_name_free) = (None, None, true);
    for (position, entry) in before_use.iter().enumerate().skip(first) {
        if matches!(entry, Entry::Gap) {
            // A gap may hide a deletion.
            (gap, is_name_free) = (gap.or(Some(position)), true);
        } else if is_name_free && entry.created_topic().is_some_and(|(name, _)| folder.fits(name)) {
            (creation, is_name_free) = (Some(position), false);
        }
    }
    creation.or(gap)
}

/// The creation of a topic whose settings are unknown. It deletes no records of users, whatever the defaults are.
fn default_creation(name: &str, partitions: u32) -> Entry {
    let settings = match name {
        AUDIT_TOPIC => vec![(RETENTION_MS.to_string(), AUDIT_RETENTION_MS.to_string())],
        _ => [RETENTION_MS, RETENTION_BYTES].map(|setting| (setting.to_string(), "-1".to_string())).into(),
    };
    Entry::Command(MetaCommand::CreateTopic { name: name.to_string(), partitions, settings })
}

fn adopt(state: &mut MetaState, folder: &TopicFolder, report: &mut Report) {
    // The rest of a cut name is unknown. With the id in its place, the name is unique and leads to the same folder.
    let name =
        if folder.is_name_cut { format!("{}-{:x}", folder.name, folder.id) } else { folder.name.clone() };
    let partitions = folder.partitions.last().map_or(1, |last| last + 1);
    let creation = match name == OFFSETS_TOPIC && partitions == 1 && state.level() >= PLACEMENT_LEVEL {
        true => Entry::Partition(PartitionChange::MakeOffsetsTopic),
        false => default_creation(&name, partitions),
    };
    if create_as(state, &name, folder.id, creation) && !state.is_internal(&name) {
        report.add(Outcome::TopicAdopted, name);
    }
}

/// Applies a creation so that its topic gets `id`, in place of an older topic of that name. Returns whether it was accepted.
fn create_as(state: &mut MetaState, name: &str, id: u32, creation: Entry) -> bool {
    if state.name_of(id).is_some() {
        return false;
    }
    remove_keeping_files(state, name);
    let next_id = std::mem::replace(&mut state.topics.next_id, id);
    creation.apply(state);
    state.topics.next_id = next_id;
    let is_created = state.name_of(id) == Some(name);
    if is_created {
        unskip(state, id);
    }
    is_created
}

/// Removes a topic whose deletion is only inferred, so that its records stay on the disk and in the object store.
fn remove_keeping_files(state: &mut MetaState, name: &str) {
    if let Some(id) = state.topic(name).map(|topic| topic.id) {
        Entry::Command(MetaCommand::DeleteTopic { name: name.to_string() }).apply(state);
        state.topics.skipped.push((id, id + 1));
    }
}

/// Takes an id out of the skipped ranges, so that the deletion of its topic removes the files.
fn unskip(state: &mut MetaState, id: u32) {
    let skipped = &mut state.topics.skipped;
    while let Some(at) = skipped.iter().position(|(first, next)| (*first..*next).contains(&id)) {
        let (first, next) = skipped[at];
        // The number of ranges never shrinks: older layouts of the state derive the skipped schema ids from it.
        skipped[at] = (id + 1, next);
        skipped.extend((first < id).then_some((first, id)));
    }
}

/// Gives a topic every partition that its folder has, with a replica on this node.
fn cover_partitions(state: &mut MetaState, name: &str, folder: &TopicFolder, node_id: u64) {
    let partitions = folder.partitions.last().map_or(0, |last| last + 1);
    let _has_enough = state.apply(MetaCommand::AddPartitions { name: name.to_string(), partitions });
    let Some(topic) = state.topics.by_name.get_mut(name) else { return };
    for number in &folder.partitions {
        state.topics.notes.wake((topic.id, *number));
        let replicas = topic.replicas.get_mut(*number as usize).filter(|nodes| !nodes.contains(&node_id));
        if let Some(first) = replicas.and_then(|nodes| nodes.first_mut()) {
            *first = node_id;
        }
    }
}
