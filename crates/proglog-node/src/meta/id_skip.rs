//! Skips the ids that a lost history may have given out. docs/design/0034-restore.md has the reasons.

use serde::{Deserialize, Serialize};

use super::stored::stored;

/// From this level on there is [`IdSkip`], and leaders answer requests for their read index.
pub(crate) const RESTORE_LEVEL: u32 = 10;
/// Producer ids jump by at least this much, and by a random part of the window.
const PRODUCER_JUMP_MIN: i64 = 1 << 32;
const PRODUCER_WINDOW: u64 = 1 << 38;
/// Transactional ids begin here, and are counted by the same counter.
const PRODUCER_IDS_END: i64 = proglog_wire::batch::TRANSACTIONAL_IDS.start;
/// Topic, schema and node ids end here.
const SMALL_IDS_END: u64 = i32::MAX as u64;
/// A jump takes at most about this fraction of the ids that are left, so jumps never use them up.
const WINDOWS: u64 = 64;

/// Why the metadata log may be older than what clients have seen. A greater value needs a stronger remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Rollback {
    /// The node cannot account for so much time. It was down, or its disk was rolled back by that much.
    Downtime { ms: u64 },
    /// Nothing says where the directory comes from.
    Unknown,
    /// The directory is a copy. Transactional producers are fenced, too.
    Restored,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdSkip {
    After {
        rollback: Rollback,
        random: u64,
    },
    /// The object store has a topic with this id. If the log has not given it out, a lost history has.
    Topic {
        id: u32,
    },
}

stored!(enum Rollback {
    1 => Downtime { ms },
    2 => Unknown {},
    3 => Restored {},
});
stored!(enum IdSkip {
    1 => After { rollback, random },
    2 => Topic { id },
});

impl Rollback {
    /// How many topic or schema ids are skipped, from `next` on. Short times get more per second, since ids are taken in bursts.
    pub(super) fn skipped_ids(self, next: u64, random: u64) -> u64 {
        self.skipped(next, random, |ms| 1000 + ms / 1000 + ms.saturating_mul(10).isqrt())
    }

    pub(super) fn skipped_node_ids(self, next: u64, random: u64) -> u64 {
        self.skipped(next, random, |ms| 10 + ms / 60_000 + (ms / 100).isqrt())
    }

    fn skipped(self, next: u64, random: u64, taken_within: fn(u64) -> u64) -> u64 {
        let window = SMALL_IDS_END.saturating_sub(next) / WINDOWS;
        match self {
            Rollback::Downtime { ms } if taken_within(ms) < window => taken_within(ms),
            _ => window / 32 + random % window.max(1),
        }
    }
}

/// How many producer ids are skipped, from `next` on.
pub(super) fn skipped_producer_ids(next: i64, random: u64) -> i64 {
    let most = PRODUCER_IDS_END.saturating_sub(next).max(0) / WINDOWS as i64;
    PRODUCER_JUMP_MIN.min(most) + (random % PRODUCER_WINDOW.min(most as u64).max(1)) as i64
}

/// Whether the counter of producer ids has jumped since it had this value.
pub(super) fn has_jumped(value: i64, next: i64) -> bool {
    next.saturating_sub(value) >= PRODUCER_JUMP_MIN
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::change::{Change, decode_change};
    use super::super::{ClusterNode, Holder, MetaAnswer, MetaCommand, MetaState, Step, TransactionChange};
    use super::*;

    fn skip(state: &mut MetaState, skip: IdSkip) {
        decode_change(&skip.encode()).unwrap().apply(state).unwrap();
        assert_eq!(MetaState::decode(&state.encode()).as_ref(), Ok(&*state));
    }

    fn after(rollback: Rollback, round: u64) -> IdSkip {
        IdSkip::After { rollback, random: round.wrapping_mul(0x9E37_79B9_7F4A_7C15) }
    }

    fn step(state: &mut MetaState, step: Step) -> Option<Holder> {
        Some(state.change_transaction(TransactionChange { id: "a".to_string(), now_ms: 0, step }).ok()?.0)
    }

    fn init(state: &mut MetaState) -> Holder {
        step(state, Step::Init { timeout_ms: 1, expected: None }).unwrap()
    }

    /// The next id of each kind.
    fn next_ids(mut state: MetaState) -> [i64; 5] {
        let mut node = ClusterNode::default();
        node.contact.level = RESTORE_LEVEL;
        let answers = [MetaCommand::TakeProducerIds, MetaCommand::AddNode { is_named: false, node }];
        let [MetaAnswer::ProducerIds(producer), MetaAnswer::Node(node)] =
            answers.map(|command| state.apply(command).unwrap())
        else {
            panic!("each command has its own answer")
        };
        let (topic, schema) = (state.next_topic_id(), state.schemas().next_id().unwrap());
        [producer, init(&mut state).id, node as i64, topic.into(), schema.into()]
    }

    #[test]
    fn each_return_of_the_same_state_gives_other_ids() {
        let mut backup = MetaState::default();
        init(&mut backup);
        let mut seen = BTreeSet::from_iter(next_ids(backup.clone()).into_iter().enumerate());
        for round in 1..100 {
            let downtime = Rollback::Downtime { ms: round * 10_000 };
            let mut state = backup.clone();
            skip(
                &mut state,
                after([downtime, Rollback::Unknown, Rollback::Restored][round as usize % 3], round),
            );
            assert!(!state.has_deleted(0));
            assert!(next_ids(state).into_iter().enumerate().all(|id| seen.insert(id)), "round {round}");
        }
    }

    #[test]
    fn a_reboot_keeps_ids_small_and_a_thousand_restores_leave_some() {
        let mut state = MetaState::default();
        skip(&mut state, after(Rollback::Downtime { ms: 60_000 }, 1));
        assert_eq!(next_ids(state.clone())[2..], [37, 1834, 1835]);
        (0..1000).for_each(|round| skip(&mut state, after(Rollback::Restored, round)));
        assert!(next_ids(state)[2..].iter().all(|id| *id < i64::from(i32::MAX) - 100_000));
    }

    #[test]
    fn a_rollback_passes_a_lost_history_that_rebooted_every_hour() {
        let mut lost = MetaState::default();
        for hours in 1..100 {
            skip(&mut lost, after(Rollback::Downtime { ms: 60_000 }, hours));
            let mut rolled_back = MetaState::default();
            skip(&mut rolled_back, after(Rollback::Downtime { ms: hours * 3_600_000 }, hours));
            let (old, new) = (next_ids(lost.clone()), next_ids(rolled_back));
            assert!((2..5).all(|kind| old[kind] < new[kind]), "after {hours} hours: {old:?}, {new:?}");
        }
    }

    #[test]
    fn a_node_of_a_lost_history_is_told_from_a_member() {
        let mut state = MetaState::default();
        (1..3).for_each(|round| skip(&mut state, after(Rollback::Restored, round)));
        let next = next_ids(state.clone())[2] as u64;
        assert_eq!(
            [1, 2, next - 1, next].map(|node| state.has_skipped_node(node)),
            [false, true, true, false]
        );
    }

    #[test]
    fn only_a_restore_aborts_open_transactions() {
        for rollback in [Rollback::Downtime { ms: 1 }, Rollback::Unknown, Rollback::Restored] {
            let mut state = MetaState::default();
            let holder = init(&mut state);
            step(&mut state, Step::Add { holder, partitions: [(0, 0)].into(), group: None }).unwrap();
            skip(&mut state, after(rollback, 1));
            let next = step(&mut state, Step::End { holder, commits: true, raises: true });
            assert_eq!(next.is_none(), rollback == Rollback::Restored);
            assert_ne!(next.map(|next| next.id), Some(holder.id), "its later epochs may have been given out");
        }
    }

    #[test]
    fn a_topic_id_of_a_lost_history_is_skipped_once() {
        let mut state = MetaState::default();
        [70, 70, 3].into_iter().for_each(|id| skip(&mut state, IdSkip::Topic { id }));
        assert!(state.has_skipped(70));
        assert_eq!(state.next_topic_id(), 10_070);
    }

    #[test]
    fn no_damaged_skip_panics() {
        for skip in [after(Rollback::Downtime { ms: u64::MAX }, 1), IdSkip::Topic { id: u32::MAX }] {
            for at in 4..skip.encode().len() {
                for byte in 0..=u8::MAX {
                    let mut bytes = skip.encode();
                    assert!(decode_change(&bytes[..at]).is_err());
                    bytes[at] = byte;
                    let _either_is_fine =
                        decode_change(&bytes).map(|change| change.apply(&mut MetaState::default()));
                }
            }
        }
    }
}
