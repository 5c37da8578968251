//! The commands for groups that need [`GROUP_LEVEL`](super::limits::GROUP_LEVEL).

use std::collections::{BTreeMap, BTreeSet};

use lsfs_raft::{FieldReader, FieldWriter, StateFault};

use super::answer::Refused;
use super::assigned::{AssignedGroup, ClassicMember};
use super::group_settings::SettingChanges;
use super::groups::{AssignedChange, Generation, Groups};
use super::stored::{Stored, stored};

/// The audit event of a change of settings.
pub(super) const GROUP_SETTINGS_EVENT: &str = "group.alter";

/// Tells the saved generations of a classic group apart. A static member is replaced without a new number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GenerationStamp {
    number: i32,
    member_ids: Vec<String>,
}

impl GenerationStamp {
    pub(crate) fn of(generation: &Generation) -> GenerationStamp {
        let member_ids = generation.members.iter().map(|member| member.id.clone()).collect();
        GenerationStamp { number: generation.number, member_ids }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GroupChange {
    /// The values were checked before they were written.
    Settings { id: String, changes: SettingChanges, event: Option<String> },
    /// As [`AssignedChange::Members`], where some members are classic, or where they replace the generation of a classic group.
    Members {
        id: String,
        now_ms: i64,
        group: AssignedGroup,
        gone: BTreeSet<String>,
        classic: BTreeMap<String, ClassicMember>,
        upgrades: Option<GenerationStamp>,
    },
    /// Makes a group a classic one, unless it has changed since the generation was derived from it.
    Downgrade { id: String, changes: u64, generation: Generation },
    /// Deletes a group together with the offsets that open transactions hold for it.
    Delete { id: String, event: Option<String> },
}

stored!(struct GenerationStamp { number, member_ids });
stored!(enum GroupChange {
    1 => Settings { id, changes, event },
    2 => Members { id, now_ms, group, gone, classic, upgrades },
    3 => Downgrade { id, changes, generation },
    4 => Delete { id, event },
});

impl Stored for Generation {
    fn put(&self, out: &mut FieldWriter) {
        self.encode(out);
    }

    fn take(fields: &mut FieldReader<'_>, _: &'static str) -> Result<Self, StateFault> {
        Generation::decode(fields)
    }
}

impl GroupChange {
    pub(super) fn event(&self) -> Option<&str> {
        match self {
            GroupChange::Settings { event, .. } | GroupChange::Delete { event, .. } => event.as_deref(),
            GroupChange::Members { .. } | GroupChange::Downgrade { .. } => None,
        }
    }

    /// If it is refused, nothing has changed.
    pub(super) fn apply_to(self, groups: &mut Groups) -> Result<(), Refused> {
        match self {
            GroupChange::Settings { id, changes, .. } => groups.settings.change(id, &changes),
            GroupChange::Members { id, now_ms, mut group, gone, classic, upgrades } => {
                if let Some(expected) = upgrades {
                    let present = groups.by_id.get(&id).map(|group| GenerationStamp::of(&group.generation));
                    let changes = groups.assigned.get(&id).map_or(0, |known| known.changes);
                    if present.unwrap_or_default() != expected
                        || changes != group.changes
                        || groups.share.contains(&id)
                    {
                        return Err(Refused::GroupInUse(id));
                    }
                    if let Some(known) = groups.by_id.get_mut(&id) {
                        known.generation = Generation { number: expected.number, ..Generation::default() };
                    }
                }
                group.set_classic_members(classic);
                let change = AssignedChange::Members { id: id.clone(), now_ms, group, gone };
                groups.change_assigned(change).map_err(|_| Refused::GroupInUse(id))
            }
            GroupChange::Downgrade { id, changes, generation } => {
                let is_current = groups.assigned.get(&id).is_some_and(|known| known.changes == changes);
                let Some(group) =
                    groups.by_id.get_mut(&id).filter(|_| is_current && !groups.share.contains(&id))
                else {
                    return Err(Refused::GroupInUse(id));
                };
                group.generation = generation;
                groups.assigned.remove(&id);
                Ok(())
            }
            GroupChange::Delete { id, .. } => {
                if groups.members(&id) == 0 {
                    groups.pending.remove(&id);
                    groups.send_orders.remove(&id);
                }
                groups.delete(id)
            }
        }
    }
}
