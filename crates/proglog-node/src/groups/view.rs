//! Groups of KIP-848 and share groups in the form of classic ones, which all tools can show.

use bytes::Buf;
use proglog_wire::codec::Writer;

use super::CONSUMER;
use crate::meta::{AssignedGroup, AssignedMember, ConsumerGroup, Generation, GroupMember, MetaState, Place};

/// The type and the protocol type of share groups.
pub const SHARE: &str = "share";
/// Kafka's name for their only assignor.
pub const SHARE_ASSIGNOR: &str = "simple";

/// The type of a group in Kafka's words.
pub fn group_type(state: &MetaState, id: &str) -> &'static str {
    match state.assigned_groups().contains_key(id) {
        _ if state.is_share_group(id) => SHARE,
        true => CONSUMER,
        false => "classic",
    }
}

/// The state of a share group in Kafka's words.
pub fn share_state(state: &MetaState, id: &str) -> &'static str {
    if state.members_of(id) == 0 { "Empty" } else { "Stable" }
}

/// The members of a share group have subscriptions, but no assignments of their own.
fn share_generation(state: &MetaState, id: &str) -> Generation {
    let assigned = state.assigned_groups().get(id);
    let members = assigned.into_iter().flat_map(|group| &group.members);
    Generation {
        number: assigned.map_or(0, |group| group.epoch),
        protocol_type: SHARE.to_string(),
        protocol: SHARE_ASSIGNOR.to_string(),
        leader: String::new(),
        members: members.map(|(id, member)| classic(state, id, member)).collect(),
    }
}

/// A group as the meta log has it, and its state in Kafka's words.
pub(super) fn saved(state: &MetaState, id: &str) -> Option<(ConsumerGroup, &'static str)> {
    let group = state.group(id)?.clone();
    if state.is_share_group(id) {
        let generation = share_generation(state, id);
        return Some((ConsumerGroup { generation, ..group }, share_state(state, id)));
    }
    let Some(assigned) = state.assigned_groups().get(id) else {
        return Some((group, if state.members_of(id) == 0 { "Empty" } else { "Stable" }));
    };
    Some((ConsumerGroup { generation: generation(state, assigned), ..group }, assigned.state()))
}

pub(super) fn generation(state: &MetaState, assigned: &AssignedGroup) -> Generation {
    Generation {
        number: assigned.epoch,
        protocol_type: CONSUMER.to_string(),
        protocol: assigned.assignor().to_string(),
        leader: String::new(),
        members: assigned.members.iter().map(|(id, member)| classic(state, id, member)).collect(),
    }
}

/// Partitions in their order, by the id and the name of their topic. Those of deleted topics are left out.
pub fn by_topic<'a>(
    state: &MetaState,
    places: impl IntoIterator<Item = &'a Place>,
) -> Vec<(u32, String, Vec<i32>)> {
    let places: Vec<&Place> = places.into_iter().collect();
    let topics = places.chunk_by(|one, next| one.0 == next.0).filter_map(|places| {
        let id = places[0].0;
        Some((id, state.name_of(id)?.to_string(), places.iter().map(|(_, number)| *number as i32).collect()))
    });
    topics.collect()
}

pub(super) fn classic(state: &MetaState, id: &str, member: &AssignedMember) -> GroupMember {
    let granted = by_topic(state, member.granted.keys());
    GroupMember {
        id: id.to_string(),
        instance_id: member.instance_id.clone().unwrap_or_default(),
        client_id: member.client_id.clone(),
        host: member.host.clone(),
        metadata: said(|out| out.put(&member.subscription.names().cloned().collect::<Vec<_>>())),
        assignment: said(|out| {
            out.put(&(granted.len() as i32));
            for (_, name, numbers) in &granted {
                out.put(name);
                out.put(numbers);
            }
        }),
        session_timeout_ms: member.classic.as_ref().map_or(0, |classic| classic.session_timeout_ms),
        rebalance_timeout_ms: member.rebalance_timeout_ms,
    }
}

/// What classic consumers say to each other: a version, the fields, and no data of a user.
fn said(put: impl FnOnce(&mut Writer)) -> Vec<u8> {
    written(0, |out| {
        put(out);
        out.put(&-1_i32);
    })
}

/// Fields of Kafka's protocol after a version.
pub(super) fn written(version: i16, put: impl FnOnce(&mut Writer)) -> Vec<u8> {
    let mut out = Writer::new(0, false);
    out.put(&version);
    put(&mut out);
    let mut frame = out.into_frame();
    let length = frame.get_u32();
    frame.copy_to_bytes(length as usize).into()
}
