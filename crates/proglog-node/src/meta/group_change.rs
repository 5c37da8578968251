//! The commands for groups that need [`GROUP_LEVEL`](super::limits::GROUP_LEVEL).

use super::group_settings::SettingChanges;
use super::stored::stored;

/// The audit event of a change of settings.
pub(super) const GROUP_SETTINGS_EVENT: &str = "group.alter";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GroupChange {
    /// The values were checked before they were written.
    Settings { id: String, changes: SettingChanges, event: Option<String> },
}

stored!(enum GroupChange {
    1 => Settings { id, changes, event },
});
