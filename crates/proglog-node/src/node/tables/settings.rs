//! What the cluster's metadata says about one table.

use proglog_table::TableSpec;

use super::Tables;
use crate::meta::TABLE_HISTORY_LEVEL;

/// So many versions of `table.schema` are tried on a value.
const SUBJECT_VERSIONS_MAX: usize = 16;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct TableSettings {
    pub(super) spec: TableSpec,
    pub(super) subject: Option<String>,
    pub(super) history_ms: i64,
    pub(super) is_history_chosen: bool,
    /// `None` if rows go with their records.
    pub(super) retention_ms: Option<i64>,
    /// Whether a user has said so.
    pub(super) is_retention_off: bool,
    pub(super) is_direct: bool,
    /// Whether all nodes read version 2 of the state.
    pub(super) can_migrate: bool,
}

impl Tables {
    /// `None` if the topic has no table.
    pub(super) fn settings_of(&self, id: u32) -> Option<TableSettings> {
        self.replicas.meta.read(|state| {
            let settings = Some(&state.topic(state.name_of(id)?)?.settings).filter(|it| it.has_table())?;
            let (subject, (history_ms, is_history_chosen)) =
                (settings.table_subject(), settings.table_history_ms());
            let versions = subject.into_iter().flat_map(|subject| state.schemas().versions_of(subject).rev());
            let schema_ids = versions.take(SUBJECT_VERSIONS_MAX).map(|(_, version)| version.id).collect();
            Some(TableSettings {
                spec: TableSpec { schema_ids, ..settings.table_spec() },
                subject: subject.map(str::to_string),
                history_ms,
                is_history_chosen,
                retention_ms: settings.table_retention_ms(),
                is_retention_off: settings.is_table_retention_off(),
                is_direct: settings.is_table_direct(),
                can_migrate: state.level() >= TABLE_HISTORY_LEVEL,
            })
        })
    }
}
