//! Serves the requests of the classic protocol in groups whose partitions the server assigns, and writes their conversions.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::group::{Assigned, ClassicSnapshot, Joined, Joining, Todo};
use super::{CONSUMER, Caller, Coordinator, GroupFault, view};
use crate::meta::{AssignedGroup, GROUP_LEVEL, Generation, GenerationStamp, GroupChange, MetaState};

/// A group that has members, and whose partitions the server assigns.
fn assigned<'a>(state: &'a MetaState, id: &str) -> Option<&'a AssignedGroup> {
    state.assigned_groups().get(id).filter(|group| !group.members.is_empty())
}

impl Coordinator {
    /// What a member of KIP-848 takes over if it joins a live classic group. The caller has the group's turn, so nobody joins or leaves.
    pub(super) fn plan_upgrade(
        self: &Arc<Self>,
        id: &str,
    ) -> Result<Option<(GenerationStamp, ClassicSnapshot)>, GroupFault> {
        // It is read first: if a generation is saved after this, the metadata log refuses the upgrade.
        let (stamp, level) = self.meta.read(|state| {
            (
                state.group(id).map(|group| GenerationStamp::of(&group.generation)).unwrap_or_default(),
                state.level(),
            )
        });
        if self.is_assigned(id) {
            return Ok(None);
        }
        let snapshot =
            self.with(id, |group, _| (group.has_members().then(|| group.snapshot()), Todo::Nothing));
        match snapshot
            .map_err(|fault| if fault == GroupFault::Rebalancing { GroupFault::Unavailable } else { fault })?
        {
            Some(_) if level < GROUP_LEVEL => Err(GroupFault::Classic),
            snapshot => Ok(snapshot.map(|snapshot| (stamp, snapshot))),
        }
    }

    /// Brings the classic group in memory in line with a conversion that was written.
    pub(super) fn follow_conversion(self: &Arc<Self>, id: &str) {
        let _upgraded_or_elsewhere = self.with(id, |_, _| ((), Todo::Nothing));
    }

    /// The caller has the group's turn.
    pub(super) async fn join_assigned(
        &self,
        id: &str,
        joining: Joining,
        new_id: String,
        must_return: bool,
    ) -> Result<Joined, GroupFault> {
        self.meta.coordinating_term().ok_or(GroupFault::Elsewhere)?;
        if self.meta.read(MetaState::level) < GROUP_LEVEL {
            return Err(GroupFault::Protocol);
        }
        let joined = self
            .change_in_turn(id, None, |group, topics| {
                group.join_classic(joining, new_id, must_return, topics)
            })
            .await?;
        self.renew_session(id, &joined.member_id, false)?;
        Ok(joined)
    }

    /// `None` for a classic group.
    pub(super) fn sync_assigned(
        &self,
        id: &str,
        caller: &Caller<'_>,
        protocol: (Option<&str>, Option<&str>),
    ) -> Option<Result<Assigned, GroupFault>> {
        let synced = self.meta.read(|state| {
            let group = assigned(state, id)?;
            Some(group.sync_classic(caller, protocol).map(|member| Assigned {
                protocol_type: CONSUMER.to_string(),
                protocol: protocol.1.unwrap_or_default().to_string(),
                assignment: view::classic(state, caller.member_id, member).assignment.into(),
            }))
        })?;
        Some(self.answer_classic(id, caller, synced))
    }

    /// `None` for a classic group.
    pub(super) fn heartbeat_assigned(&self, id: &str, caller: &Caller<'_>) -> Option<Result<(), GroupFault>> {
        let alive = self.meta.read(|state| {
            let group = assigned(state, id)?;
            let must_rejoin = group.classic_member(caller).map(|member| group.must_rejoin(member));
            Some(must_rejoin.and_then(|must| if must { Err(GroupFault::Rebalancing) } else { Ok(()) }))
        })?;
        Some(self.answer_classic(id, caller, alive))
    }

    /// Only the coordinator may answer, and a member that it knows is alive.
    fn answer_classic<T>(
        &self,
        id: &str,
        caller: &Caller<'_>,
        answer: Result<T, GroupFault>,
    ) -> Result<T, GroupFault> {
        self.meta.coordinating_term().ok_or(GroupFault::Elsewhere)?;
        if matches!(answer, Ok(_) | Err(GroupFault::Rebalancing)) {
            self.renew_session(id, caller.member_id, answer.is_err())?;
        }
        answer
    }

    /// Removes a member of either protocol. The caller has the group's turn.
    pub(super) async fn leave_assigned(
        &self,
        id: &str,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<(), GroupFault> {
        self.meta.coordinating_term().ok_or(GroupFault::Elsewhere)?;
        if self.meta.read(|state| state.is_share_group(id)) {
            return Err(GroupFault::UnknownMember);
        }
        self.change_in_turn(id, None, |group, topics| {
            let member_id = group.find_member(member_id, instance_id)?.clone();
            group.members.remove(&member_id);
            group.assign(topics);
            Ok(())
        })
        .await
    }

    /// Follows the topics for classic members, whose heartbeats do not, and converts the groups that have no others.
    pub(crate) async fn tend_mixed_groups(self: &Arc<Self>) {
        if self.meta.coordinating_term().is_none() {
            return;
        }
        let ids: Vec<String> = self.meta.read(|state| {
            let mixed = state.assigned_groups().iter().filter(|(_, group)| group.has_classic_members());
            mixed.map(|(id, _)| id.clone()).collect()
        });
        for id in ids {
            let _turn = self.heartbeats.turn(&id).await;
            // An upgrade whose write has timed out may have arrived since.
            self.follow_conversion(&id);
            if let Some(downgrade) = self.meta.read(|state| plan_downgrade(state, &id)) {
                if let Ok(Ok(())) = self.meta.change_here(&downgrade).await {
                    tracing::info!(
                        group = id,
                        "only classic members are left, so the group uses their protocol again"
                    );
                }
                self.follow_conversion(&id);
            } else if self.meta.read(|state| has_other_topics(state, &id)) {
                let follow = self.change_in_turn(&id, None, |group, topics| {
                    group.follow_topics(topics);
                    Ok(())
                });
                let _tried_again_soon = follow.await;
            }
        }
    }
}

/// Whether topics of a group's members have come, grown or gone since its epoch began.
fn has_other_topics(state: &MetaState, id: &str) -> bool {
    assigned(state, id).is_some_and(|group| {
        let names = group.members.values().flat_map(|member| member.subscription.names());
        let topics = names.filter_map(|name| state.topic(name)).map(|topic| (topic.id, topic.partitions));
        group.partitions != topics.collect::<BTreeMap<_, _>>()
    })
}

/// The generation has no leader, so it begins with a rebalance that elects one, whichever node coordinates it then.
pub(super) fn plan_downgrade(state: &MetaState, id: &str) -> Option<GroupChange> {
    let group = assigned(state, id)?;
    let protocol = group.downgrade_protocol()?.to_string();
    let generation = Generation { protocol, ..view::generation(state, group) };
    Some(GroupChange::Downgrade { id: id.to_string(), changes: group.changes, generation })
}
