//! The schemas that a table's writer may use.
//!
//! A column shows the name of a field to each reader of the table, and any producer can name any schema. So beside the schemas of the
//! topic's own subjects, only those count that all who may consume the topic may read anyway, or that the table has used before.

use std::collections::BTreeSet;
use std::sync::Arc;

use proglog_schema::{RecordPart, SchemaId, qualify};
use proglog_table::SchemaSource;

use super::settings::TableSettings;
use crate::access::Resource;
use crate::meta::{MetaLog, MetaState, SchemaKey};

pub(super) fn schema_source(
    meta: &Arc<MetaLog>,
    topic: &str,
    settings: &TableSettings,
    used: BTreeSet<i32>,
) -> SchemaSource {
    let (meta, topic) = (Arc::clone(meta), topic.to_string());
    let (chosen_subject, chosen_ids) = (settings.subject.clone(), settings.spec.schema_ids.clone());
    Box::new(move |part, id| {
        let is_chosen = part == RecordPart::Value && chosen_ids.iter().any(|it| SchemaId::Id(*it) == id);
        let subject = chosen_subject.clone().filter(|_| is_chosen).unwrap_or_else(|| part.subject(&topic));
        let (schemas, is_hidden) = meta.read(|state| {
            let key = state.schemas().find(id, &subject).ok().flatten();
            (
                Arc::clone(state.schemas()),
                key.is_some_and(|key| !used.contains(&key.id) && !is_shared(state, &topic, &key)),
            )
        });
        match is_hidden {
            true => Some(Err("not all who may consume the topic may consume its subject".to_string())),
            false => schemas.load(id, &subject),
        }
    })
}

fn is_shared(state: &MetaState, topic: &str, key: &SchemaKey) -> bool {
    let own = [RecordPart::Key, RecordPart::Value].map(|part| qualify(&key.context, &part.subject(topic)));
    state.schemas().uses_of(key).any(|(subject, _)| {
        own.iter().any(|own| own == subject)
            || state
                .access()
                .rules()
                .let_all_readers_consume(Resource::topic(topic), Resource::subject(subject))
    })
}
