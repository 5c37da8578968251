//! Replays the schema registry across gaps. Its changes carry their ids, so an id keeps its schema or has none.

use std::collections::BTreeSet;
use std::sync::Arc;

use proglog_schema::{Reference, qualify};

use super::entry::Entry;
use super::report::{Outcome, Report};
use crate::meta::schemas::{RegisteredSchema, SchemaChange, SchemaEdit, SchemaKey};
use crate::meta::state::MetaState;

/// The schemas that a change adds, each with its id and its context.
fn added(change: &SchemaChange) -> impl Iterator<Item = (i32, (&str, &RegisteredSchema))> {
    change.edits.iter().filter_map(|edit| match edit {
        SchemaEdit::AddSchema { key, schema } => Some((key.id, (key.context.as_str(), &**schema))),
        _ => None,
    })
}

/// Removes registrations that lost the race for their id to an entry in a gap. Their retry under a later id shows them.
pub(super) fn drop_refused(entries: &mut Vec<Entry>) {
    let changes =
        || entries.iter().filter_map(|entry| if let Entry::Schema(it) = entry { Some(it) } else { None });
    let is_retried = |(id, schema): (i32, (&str, &RegisteredSchema))| {
        changes().flat_map(added).any(|it| it.0 > id && it.1 == schema)
    };
    let (mut follows_gap, mut refused) = (false, BTreeSet::new());
    for entry in entries.iter() {
        match entry {
            Entry::Gap => follows_gap = true,
            Entry::Schema(change) if follows_gap => {
                // The winner of a revision is its first entry, and may come before the gap.
                let first = changes().find(|other| other.revision == change.revision);
                if first.is_some_and(|first| std::ptr::eq(first, change)) && added(change).any(is_retried) {
                    refused.insert(change.revision);
                }
                follows_gap = false;
            }
            _ => {}
        }
    }
    entries.retain(|entry| !matches!(entry, Entry::Schema(change) if refused.contains(&change.revision)));
}

pub(super) fn replay(state: &mut MetaState, change: SchemaChange, report: &mut Report) {
    let lost_changes = change.revision.saturating_sub(state.schemas.revision);
    if lost_changes > 0 {
        let next_id = added(&change).next().map_or(0, |(id, _)| id);
        let lost_ids = state.schemas.last_id.saturating_add(1)..next_id;
        if (lost_ids.len() as u64) < lost_changes {
            report_unknown(state, report);
        }
        lost_ids.take(lost_changes as usize).for_each(|id| report.add(Outcome::SchemaLost, id));
        Arc::make_mut(&mut state.schemas).revision = change.revision;
    }
    state.change_schemas(change);
}

/// Reports that changes of unknown content may have followed this state.
pub(super) fn report_unknown(state: &MetaState, report: &mut Report) {
    match state.schemas.keys().map(|key| key.id).max() {
        Some(id) => report.add(Outcome::SchemaUnknown, format!("since id {id} was registered")),
        None => report.add(Outcome::SchemaUnknown, "since the registry was empty"),
    }
}

/// Removes the versions whose schema is lost or refers to a lost version. Another schema could get that version's number, and
/// records would be decoded with it.
pub(super) fn remove_dangling(state: &mut MetaState, report: &mut Report) {
    loop {
        let (schemas, mut edits) = (&state.schemas, Vec::new());
        let schema_of = |subject: &str, number| {
            schemas.get(&SchemaKey::new(schemas.version(subject, number)?.id, subject))
        };
        for subject in schemas.subjects("") {
            let is_found = |it: &Reference| schema_of(&qualify(subject, &it.subject), it.version).is_some();
            for (number, version) in schemas.versions_of(subject) {
                if !schema_of(subject, number).is_some_and(|schema| schema.references.iter().all(is_found)) {
                    report.add(Outcome::SchemaLost, format!("{} ({subject} version {number})", version.id));
                    edits.push(SchemaEdit::SetVersion {
                        subject: subject.to_string(),
                        number,
                        version: None,
                    });
                }
            }
        }
        if edits.is_empty() {
            return;
        }
        Arc::make_mut(&mut state.schemas).apply(edits);
    }
}
