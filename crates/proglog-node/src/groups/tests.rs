//! Members that come, go, are silent or are restarted.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot::{self, Receiver};

use super::group::{Assigned, Group, Joined, Joining, Todo};
use super::{BYTES_MAX, GROUP_BYTES_MAX, GroupFault, InUse};
use crate::meta::Generation;

const SECOND: Duration = Duration::from_secs(1);

fn joining(member_id: &str) -> Joining {
    Joining {
        member_id: member_id.to_string(),
        session_timeout: 10 * SECOND,
        rebalance_timeout: 60 * SECOND,
        protocol_type: "consumer".to_string(),
        protocols: vec![("range".to_string(), Bytes::from_static(b"topics"))],
        ..Joining::default()
    }
}

/// A group with a clock that tests turn.
struct Clocked {
    group: Group,
    now: Duration,
    saved: Vec<Generation>,
}

impl Clocked {
    fn new() -> Clocked {
        Clocked { group: Group::new(&Generation::default(), SECOND), now: SECOND, saved: Vec::new() }
    }

    /// What the coordinator does, with a meta log that takes everything.
    fn follow(&mut self, todo: Todo) {
        if let Todo::Save(generation) = todo {
            let number = generation.number;
            self.saved.push(generation);
            let todo = self.group.saved(self.now, number, Ok(()));
            self.follow(todo);
        }
    }

    fn join(&mut self, joining: Joining, new_id: &str) -> Receiver<Result<Joined, GroupFault>> {
        let (answer, joined) = oneshot::channel();
        let todo = self.group.join(self.now, joining, new_id.to_string(), false, answer);
        self.follow(todo);
        joined
    }

    fn sync(
        &mut self,
        id: &str,
        assignments: &[(&str, &'static str)],
    ) -> Receiver<Result<Assigned, GroupFault>> {
        let (answer, assigned) = oneshot::channel();
        let assignments =
            assignments.iter().map(|(id, text)| (id.to_string(), Bytes::from_static(text.as_bytes())));
        let todo = self.group.sync(self.now, id, assignments.collect(), answer);
        self.follow(todo);
        assigned
    }

    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(due) = self.group.next_step().filter(|due| *due <= end) {
            self.now = self.now.max(due);
            let todo = self.group.step(self.now);
            self.follow(todo);
        }
        self.now = end;
    }

    /// Two members, `a` and `b`, which have partitions 0 and 1.
    fn with_two() -> Clocked {
        let mut group = Clocked::new();
        let (a, b) = (group.join(joining(""), "a"), group.join(joining(""), "b"));
        group.pass(SECOND);
        let (a, b) = (told(a).unwrap(), told(b).unwrap());
        assert_eq!((a.generation, b.generation, a.leader.as_str()), (1, 1, "a"));
        assert_eq!((a.members.len(), b.members.len()), (2, 0), "only the leader hears of all");
        let b = group.sync("b", &[]);
        let a = group.sync("a", &[("a", "0"), ("b", "1")]);
        assert_eq!((told(a).unwrap().assignment, told(b).unwrap().assignment), ("0".into(), "1".into()));
        assert_eq!(group.group.state(), "Stable");
        group
    }
}

/// What a member has been told by now.
fn told<T>(mut answer: Receiver<Result<T, GroupFault>>) -> Result<T, GroupFault> {
    answer.try_recv().expect("there is an answer")
}

#[test]
fn members_that_come_together_share_at_once_and_a_later_one_shares_anew() {
    let mut group = Clocked::with_two();
    let mut c = group.join(joining(""), "c");
    assert_eq!(group.group.heartbeat(group.now, "a"), Err(GroupFault::Rebalancing));
    let a = group.join(joining("a"), "");
    assert!(c.try_recv().is_err(), "b is still missing");
    let b = group.join(joining("b"), "");
    assert_eq!(told(a).unwrap().members.len(), 3);
    assert_eq!((told(b).unwrap().generation, told(c).unwrap().generation), (2, 2));
    assert_eq!(group.group.check("a", None, 1), Err(GroupFault::Generation));
}

#[test]
fn a_silent_member_loses_its_partitions_to_the_others() {
    let mut group = Clocked::with_two();
    for _ in 0..4 {
        group.pass(5 * SECOND);
        let _rebalancing = group.group.heartbeat(group.now, "a");
    }
    assert_eq!(group.group.check("b", None, 1), Err(GroupFault::UnknownMember));
    let a = group.join(joining("a"), "");
    assert_eq!(told(a).unwrap().members.len(), 1);
}

#[test]
fn a_rebalance_ends_without_those_who_do_not_come() {
    let mut group = Clocked::with_two();
    let c = group.join(joining(""), "c");
    let a = group.join(joining("a"), "");
    for _ in 0..7 {
        // It lives, but never joins.
        let _rebalancing = group.group.heartbeat(group.now, "b");
        group.pass(9 * SECOND);
    }
    assert_eq!((told(a).unwrap().members.len(), told(c).unwrap().generation), (2, 2));
    // And the leader never shares out.
    let mut c = group.sync("c", &[]);
    for _ in 0..7 {
        let _alive = group.group.heartbeat(group.now, "a");
        group.pass(9 * SECOND);
    }
    assert_eq!(c.try_recv().unwrap(), Err(GroupFault::Rebalancing));
    let c = group.join(joining("c"), "");
    assert_eq!(told(c).unwrap().leader, "c");
}

#[test]
fn the_last_one_leaves_an_empty_group_with_its_generation() {
    let mut group = Clocked::with_two();
    for id in ["a", "b"] {
        let (left, todo) = group.group.leave(group.now, id, None);
        assert_eq!(left, Ok(()));
        group.follow(todo);
    }
    assert!(group.group.is_empty());
    let last = group.saved.last().unwrap();
    assert_eq!((last.number, last.members.len()), (2, 0));
}

#[test]
fn a_restart_of_the_server_changes_nothing_for_members() {
    let group = Clocked::with_two();
    let mut restarted = Group::new(group.saved.last().unwrap(), 100 * SECOND);
    assert_eq!(restarted.heartbeat(109 * SECOND, "a"), Ok(()));
    assert_eq!(restarted.check("b", None, 1), Ok(()));
    let (answer, assigned) = oneshot::channel();
    assert_eq!(restarted.sync(109 * SECOND, "b", Vec::new(), answer), Todo::Nothing);
    assert_eq!(told(assigned).unwrap().assignment, "1");
}

#[test]
fn a_restarted_instance_keeps_its_partitions_and_fences_its_older_self() {
    let mut group = Clocked::new();
    let instance = |member_id| Joining { instance_id: Some("i".to_string()), ..joining(member_id) };
    let first = group.join(instance(""), "a");
    group.pass(SECOND);
    assert_eq!(told(first).unwrap().leader, "a");
    let assigned = group.sync("a", &[("a", "0")]);
    assert_eq!(told(assigned).unwrap().assignment, "0");

    let again = told(group.join(instance(""), "a2")).unwrap();
    assert_eq!((again.generation, again.member_id.as_str()), (1, "a2"));
    assert_ne!(again.leader, "a2", "it has nothing to share out");
    assert_eq!(told(group.sync("a2", &[])).unwrap().assignment, "0");
    assert_eq!(group.group.check("a", Some("i"), 1), Err(GroupFault::Fenced));
    assert_eq!(group.saved.last().unwrap().members[0].id, "a2");

    let skipping = Joining { can_skip_assignment: true, ..instance("") };
    let again = told(group.join(skipping, "a3")).unwrap();
    assert!(again.skip_assignment && again.leader == "a3" && again.members.len() == 1, "{again:?}");
}

#[test]
fn who_joins_again_unchanged_hears_the_same_unless_it_shares_out() {
    let mut group = Clocked::with_two();
    assert_eq!(told(group.join(joining("b"), "")).unwrap().generation, 1);
    let mut a = group.join(joining("a"), "");
    assert!(a.try_recv().is_err(), "the leader knows of a change, so all share anew");
    assert_eq!(group.group.state(), "PreparingRebalance");
}

#[test]
fn a_client_that_never_comes_back_is_no_member() {
    let mut group = Clocked::new();
    let (answer, joined) = oneshot::channel();
    let todo = group.group.join(group.now, joining(""), "a".to_string(), true, answer);
    assert_eq!((todo, told(joined)), (Todo::Nothing, Err(GroupFault::ReturnWith("a".to_string()))));
    assert_eq!(told(group.join(joining("x"), "")), Err(GroupFault::UnknownMember));
    group.pass(11 * SECOND);
    assert!(group.group.is_empty());
    assert_eq!(told(group.join(joining("a"), "")), Err(GroupFault::UnknownMember), "too late");
}

#[test]
fn nothing_is_due_while_a_generation_is_written() {
    let mut group = Clocked::new();
    let (a, b) = (group.join(joining(""), "a"), group.join(joining(""), "b"));
    group.pass(SECOND);
    assert!(told(a).is_ok() && told(b).is_ok());
    let (answer, _assigned) = oneshot::channel();
    let todo = group.group.sync(group.now, "a", Vec::new(), answer);
    assert!(matches!(todo, Todo::Save(_)));
    // The session of b ends meanwhile. A timer that woke up for it would find nothing to do, again and again.
    assert_eq!(group.group.next_step(), None);
    group.now += 20 * SECOND;
    group.follow(todo);
    assert!(group.group.next_step().is_some());
}

#[test]
fn members_may_commit_what_they_have_read_when_others_join() {
    let mut group = Clocked::with_two();
    let _c = group.join(joining(""), "c");
    assert_eq!(group.group.check_commit(), Ok(()));
    let (_a, _b) = (group.join(joining("a"), ""), group.join(joining("b"), ""));
    assert_eq!(group.group.check_commit(), Err(GroupFault::Rebalancing));
}

#[test]
fn members_without_a_common_protocol_are_refused() {
    let mut group = Clocked::with_two();
    let other = |name: &str, protocol_type: &str| Joining {
        protocols: vec![(name.to_string(), Bytes::new())],
        protocol_type: protocol_type.to_string(),
        ..joining("")
    };
    for (name, protocol_type) in [("sticky", "consumer"), ("range", "connect")] {
        assert_eq!(told(group.join(other(name, protocol_type), "c")), Err(GroupFault::Protocol));
    }
}

#[test]
fn groups_take_no_more_memory_than_they_may() {
    let protocols = vec![("range".to_string(), Bytes::from(vec![7; 500_000]))];
    let large = |id: &str| Joining { protocols: protocols.clone(), ..joining(id) };
    let mut in_use = InUse::default();
    let mut join = |group: &str, number: usize| {
        let can_join = in_use.can_join(group, &large(""));
        if can_join {
            let (answer, _) = oneshot::channel();
            let new = || Group::new(&Generation::default(), SECOND);
            let group = in_use.groups.entry(group.to_string()).or_insert_with(new);
            group.join(SECOND, large(""), number.to_string(), false, answer);
        }
        can_join
    };
    assert_eq!((0..20).filter(|number| join("a", *number)).count(), GROUP_BYTES_MAX / 500_000);
    let others = (0..1000).filter(|number| join(&format!("g{number}"), *number)).count();
    assert!((100..BYTES_MAX / 500_000).contains(&others), "{others}");
    assert!(in_use.can_join("a", &large("0")), "who is in a group can always come back");
}

#[test]
fn a_rebalance_renews_no_session() {
    let mut group = Clocked::with_two();
    group.pass(9 * SECOND);
    let a = group.join(joining("a"), "");
    group.pass(SECOND);
    assert_eq!(told(a).unwrap().members.len(), 1, "b has been silent for its whole session");
}

#[test]
fn an_instance_keeps_its_place_unless_it_reads_other_topics() {
    let instance = |topic: &str, user_data: &str| Joining {
        instance_id: Some("i".to_string()),
        session_timeout: 600 * SECOND,
        protocols: vec![("range".to_string(), format!("\0\0\0\0\0\x01\0\x01{topic}{user_data}").into())],
        ..joining("")
    };
    let mut group = Clocked::new();
    let _first = group.join(instance("t", "nothing"), "a");
    group.pass(SECOND);
    let _assigned = group.sync("a", &[("a", "0")]);
    let b = group.join(joining(""), "b");
    group.pass(60 * SECOND);
    let b = told(b).unwrap();
    assert_eq!((b.leader.as_str(), b.members.len()), ("b", 2), "it has missed a rebalance");
    let _assigned = group.sync("b", &[("a", "1")]);
    assert_eq!(told(group.join(instance("t", "what it owns"), "a2")).unwrap().generation, b.generation);
    assert_eq!(told(group.sync("a2", &[])).unwrap().assignment, "1");
    let _waiting = group.join(instance("u", ""), "a3");
    assert_eq!(group.group.state(), "PreparingRebalance");
}

#[test]
fn a_generation_that_was_not_written_is_begun_anew() {
    let mut group = Clocked::new();
    let _a = group.join(joining(""), "a");
    group.pass(SECOND);
    group.group.sync(group.now, "a", Vec::new(), oneshot::channel().0);
    group.group.saved(group.now, 1, Err(GroupFault::Unavailable));
    assert_eq!(told(group.sync("a", &[])), Err(GroupFault::Rebalancing));
}
