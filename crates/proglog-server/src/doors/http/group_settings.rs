//! Shows and changes the settings of a group.

use axum::extract::rejection::JsonRejection;
use axum::extract::{Path, State};
use axum::{Extension, Json};
use proglog_node::access::{Action, Resource};
use proglog_node::api::{AlterGroupSettings, GroupSettingValues};
use proglog_node::meta::{GROUP_SETTINGS, alter_group_settings, new_dead_letter_topic};

use super::{Answer, Called, Shared};

pub(super) async fn show(State(context): Shared, Path(name): Path<String>) -> Json<GroupSettingValues> {
    let settings = context.node.meta().read(|state| state.group_settings(&name).clone());
    let session = context.node.admin().defaults().consumer_session();
    let values =
        GROUP_SETTINGS.iter().map(|setting| (setting.name.to_string(), settings.effective(setting, session)));
    let (settings, defaults) = values.partition(|(name, _)| settings.is_set(name));
    Json(GroupSettingValues { settings, defaults })
}

pub(super) async fn alter(
    State(context): Shared,
    Extension(caller): Called,
    Path(name): Path<String>,
    request: Result<Json<AlterGroupSettings>, JsonRejection>,
) -> Answer<GroupSettingValues> {
    let (Json(AlterGroupSettings { settings }), node) = (request?, &context.node);
    if let Some(topic) = new_dead_letter_topic(&settings) {
        node.authorizer().authorize(&caller, Action::Produce, Resource::topic(topic))?;
    }
    alter_group_settings(node.meta(), &name, settings, node.admin().defaults().consumer_session(), false)
        .await?;
    Ok(show(State(context), Path(name)).await)
}
