//! Groups as the records of Kafka's `__consumer_offsets`.

use bytes::Bytes;

use super::view::{saved, written};
use crate::meta::{Generation, MetaState};

/// The versions of keys say what a record is about. Both kinds of values have the last version without tags, which all tools read.
const OFFSET_KEY: i16 = 1;
const GROUP_KEY: i16 = 2;
const VALUE_VERSION: i16 = 3;
/// An offset that stays is shown again after this time, while its group commits: monitors tell by that whether it runs.
const REPEAT_MS: u64 = 5000;

/// The keys and values of a group's members and offsets. As in Kafka, the start offsets of share groups are not among them.
pub(crate) fn records_of(state: &MetaState, id: &String) -> Vec<(Vec<u8>, Vec<u8>)> {
    if state.is_share_group(id) {
        return Vec::new();
    }
    let Some((group, _)) = saved(state, id) else { return Vec::new() };
    let offsets = group.offsets.iter().filter_map(|((topic, number), committed)| {
        let topic = state.name_of(*topic)?.to_string();
        let key = written(OFFSET_KEY, |out| {
            out.put(id);
            out.put(&topic);
            out.put(&(*number as i32));
        });
        let value = written(VALUE_VERSION, |out| {
            out.put(&committed.offset);
            out.put(&committed.leader_epoch);
            out.put(&committed.metadata);
            out.put(&group.last_commit_ms);
        });
        Some((key, value))
    });
    let has_joined = !group.generation.protocol_type.is_empty();
    let members = has_joined.then(|| (written(GROUP_KEY, |out| out.put(id)), of_members(&group.generation)));
    members.into_iter().chain(offsets).collect()
}

fn of_members(generation: &Generation) -> Vec<u8> {
    let or_null = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    written(VALUE_VERSION, |out| {
        out.put(&generation.protocol_type);
        out.put(&generation.number);
        out.put(&or_null(&generation.protocol));
        out.put(&or_null(&generation.leader));
        // When the group came into its state is not known.
        out.put(&-1_i64);
        out.put(&(generation.members.len() as i32));
        for member in &generation.members {
            out.put(&member.id);
            out.put(&or_null(&member.instance_id));
            out.put(&member.client_id);
            out.put(&member.host);
            out.put(&member.rebalance_timeout_ms);
            out.put(&member.session_timeout_ms);
            out.put(&Bytes::copy_from_slice(&member.metadata));
            out.put(&Bytes::copy_from_slice(&member.assignment));
        }
    })
}

/// Whether the value that the topic has for a key can stand for the present one.
pub(crate) fn still_holds(key: &[u8], shown: &[u8], present: &[u8]) -> bool {
    match shown.split_last_chunk().zip(present.split_last_chunk()) {
        Some(((shown, then), (present, now))) if key.starts_with(&OFFSET_KEY.to_be_bytes()) => {
            shown == present && i64::from_be_bytes(*then).abs_diff(i64::from_be_bytes(*now)) < REPEAT_MS
        }
        _ => shown == present,
    }
}
