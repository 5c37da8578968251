//! Describes and alters the settings of groups.

use proglog_kafka::protocol::ErrorCode;
use proglog_node::access::{Action, Operation, Resource};
use proglog_node::meta::{
    DEAD_LETTER_TOPIC, GroupSettings, SettingChanges, alter_group_settings, new_dead_letter_topic,
};
use proglog_node::node::TopicFault;

use super::Context;
use super::faults::{Because, Failure};
use super::groups::ID_BYTES_MAX;

fn check(context: &Context, operation: Operation, group: &str) -> Result<(), Failure> {
    context.may(operation, Resource::group(group))?;
    if !(1..=ID_BYTES_MAX).contains(&group.len()) {
        return Err(ErrorCode::INVALID_REQUEST.because("the group id is empty or too long"));
    }
    Ok(())
}

pub(super) fn read(context: &Context, group: &str) -> Result<GroupSettings, Failure> {
    check(context, Operation::DescribeConfigs, group)?;
    Ok(context.node.meta().read(|state| state.group_settings(group).clone()))
}

pub(super) async fn alter(
    context: &Context,
    group: &str,
    changes: Result<SettingChanges, Failure>,
    validate_only: bool,
) -> Result<(), Failure> {
    check(context, Operation::AlterConfigs, group)?;
    let changes = changes?;
    if let Some(topic) = new_dead_letter_topic(&changes) {
        context.may(Action::Produce, Resource::topic(topic)).map_err(|code| {
            code.because(format!("{DEAD_LETTER_TOPIC} needs the right to produce to {topic:.250}"))
        })?;
    }
    context.catch_up().await;
    let session = context.node.admin().defaults().consumer_session();
    let altered = alter_group_settings(context.node.meta(), group, changes, session, validate_only).await;
    Ok(altered.map_err(TopicFault::Meta)?)
}
