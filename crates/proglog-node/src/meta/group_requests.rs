//! Changes the settings of groups through the metadata log.

use std::time::Duration;

use super::answer::Refused;
use super::change::Change;
use super::group_change::GroupChange;
use super::group_settings::{DEAD_LETTER_TOPIC, SettingChanges, normalize};
use super::log::{MetaError, MetaLog};

/// The topic to which whoever makes these changes must be allowed to produce: the node appends dead letters with its own rights.
pub fn new_dead_letter_topic(changes: &SettingChanges) -> Option<&str> {
    let topic = changes.get(DEAD_LETTER_TOPIC)?.as_deref()?.trim();
    // An invalid name is refused as such.
    (!topic.is_empty() && normalize(DEAD_LETTER_TOPIC, topic).is_ok()).then_some(topic)
}

/// Makes all changes, or none. `node_session` is the default session timeout of consumers. The node must have caught up with the log.
///
/// # Errors
/// If a value is invalid, a node is too old to honour it, or the log does not take it.
pub async fn alter_group_settings(
    meta: &MetaLog,
    group: &str,
    mut changes: SettingChanges,
    node_session: Duration,
    validate_only: bool,
) -> Result<(), MetaError> {
    if group.len() > i16::MAX as usize {
        return Err(Refused::Setting("the group id is too long".to_string()).into());
    }
    for (name, value) in &mut changes {
        *value = value.as_deref().map(|value| normalize(name, value)).transpose()?;
    }
    meta.read(|state| {
        let present = state.group_settings(group);
        changes.retain(|name, value| value.is_some() || present.is_set(name));
        let settings = present.with(&changes);
        settings.check_intervals(node_session).and(state.groups.settings.bytes_with(group, &settings))
    })?;
    // Removing nothing also succeeds beside older nodes, and does not lock them out.
    if changes.is_empty() {
        return Ok(());
    }
    let change = GroupChange::Settings { id: group.to_string(), changes, event: None };
    match validate_only {
        true => meta.read(|state| change.check_level(state.level()))?,
        false => meta.change(&change).await??,
    }
    Ok(())
}
