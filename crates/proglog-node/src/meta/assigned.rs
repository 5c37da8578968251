//! Groups whose partitions the server assigns (KIP-848). The log has the results, so that assignors can change between versions.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::stored::stored;
use super::topic::Place;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AssignedGroup {
    /// Counts its changes. One that was made from an earlier state is refused.
    pub(crate) changes: u64,
    /// Counts its target assignments.
    pub epoch: i32,
    /// How many partitions each topic had for the last of those.
    pub(crate) partitions: BTreeMap<u32, u32>,
    pub members: BTreeMap<String, AssignedMember>,
}

/// What a member wants.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    pub topics: BTreeSet<String>,
    /// Empty if it has none.
    pub pattern: String,
    /// The topics that fit it, and that the member may see.
    pub matched: BTreeSet<String>,
    pub assignor: Option<String>,
}

impl Subscription {
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.topics.union(&self.matched)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AssignedMember {
    pub instance_id: Option<String>,
    pub rack: Option<String>,
    pub client_id: String,
    pub host: String,
    pub rebalance_timeout_ms: i32,
    pub subscription: Subscription,
    /// The last epoch of the group for which it has given up all that it should.
    pub epoch: i32,
    pub(crate) previous_epoch: i32,
    /// The partitions that it should have.
    pub target: BTreeSet<Place>,
    /// Those that it was given, each with the epoch since which it has it.
    pub granted: BTreeMap<Place, i32>,
    /// And those that it was told to give up. Nobody else gets them until it has.
    pub revoked: BTreeMap<Place, i32>,
    /// It is stored apart from the other fields, whose layout is older.
    pub classic: Option<ClassicMember>,
}

/// What is special about a member that speaks the classic protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClassicMember {
    pub(crate) session_timeout_ms: i32,
    /// The names of its assignors, the preferred one first.
    pub(crate) protocols: Vec<String>,
}

/// Who commits offsets: a member, with its epoch or generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub(crate) member: String,
    pub(crate) epoch: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Unclaimed {
    #[error("the group has no such member")]
    UnknownMember,
    #[error("the group has changed meanwhile")]
    Stale,
}

stored!(struct AssignedGroup { changes, epoch, partitions, members });
stored!(struct Subscription { topics, pattern, matched, assignor });
stored!(struct AssignedMember {
    instance_id, rack, client_id, host, rebalance_timeout_ms, subscription, epoch, previous_epoch, target, granted, revoked;
    classic
});
stored!(struct ClassicMember { session_timeout_ms, protocols });
stored!(struct Claim { member, epoch });

impl AssignedGroup {
    pub(crate) fn classic_members(&self) -> BTreeMap<String, ClassicMember> {
        self.members.iter().filter_map(|(id, member)| Some((id.clone(), member.classic.clone()?))).collect()
    }

    pub(super) fn set_classic_members(&mut self, mut classic: BTreeMap<String, ClassicMember>) {
        self.members.iter_mut().for_each(|(id, member)| member.classic = classic.remove(id));
    }

    /// An older epoch will do for partitions that the member has had since then.
    pub(super) fn check<'a>(
        &self,
        claim: &Claim,
        mut places: impl Iterator<Item = &'a Place>,
    ) -> Result<(), Unclaimed> {
        let member = self.members.get(&claim.member).ok_or(Unclaimed::UnknownMember)?;
        let has_had = |place| {
            member.granted.get(place).or(member.revoked.get(place)).is_some_and(|since| *since <= claim.epoch)
        };
        match claim.epoch == member.epoch || claim.epoch < member.epoch && places.all(has_had) {
            true => Ok(()),
            false => Err(Unclaimed::Stale),
        }
    }
}
