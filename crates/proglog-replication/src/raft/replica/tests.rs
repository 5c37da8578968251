//! The cases in which raft-rs alone would panic, stall, or disagree with a released node.

use std::ops::Range;

use bytes::Bytes;
use lsfs_raft::{EntryKind, Vote};
use tokio::time::Instant;

use super::{Action, BATCH_BYTES, IN_FLIGHT, LogTail, Replica, RequestId, Write};
use crate::raft::configuration::Configuration;
use crate::raft::entry::{Entry, LogId, LoggedConfiguration, NOBODY, log_id};
use crate::raft::transport::messages::{AppendRequest, AppendResponse, VoteRequest};
use crate::raft::transport::request_kind::RequestKind;

fn led_by(candidate: u64, term: u64) -> Vote {
    Vote { term, candidate, is_committed: true }
}

fn members_entry(id: LogId, members: &Configuration) -> Entry {
    Entry { id, kind: EntryKind::Configuration, data: members.encode().into() }
}

fn commands(term: u64, indexes: Range<u64>) -> Vec<Entry> {
    indexes
        .map(|index| Entry { id: log_id(term, index), kind: EntryKind::Command, data: Bytes::new() })
        .collect()
}

fn append(leader: Vote, prev: LogId, entries: Vec<Entry>) -> AppendRequest {
    AppendRequest { leader, prev: Some(prev), commit: None, entries }
}

/// A replica in term 0 with `end` entries, of which the first names the voters.
fn replica_among(voters: &Configuration, node: u64, end: u64) -> Replica {
    let mut log = LogTail::new(0..0, Vec::new(), LoggedConfiguration::default());
    log.set_cache_capacity(usize::MAX);
    let entries = [members_entry(log_id(0, 0), voters)].into_iter().chain(commands(0, 1..end));
    entries.take(end as usize).for_each(|entry| log.load(entry));
    Replica::new(node, Vote { term: 0, candidate: NOBODY, is_committed: false }, log)
}

fn replica(node: u64, end: u64) -> Replica {
    replica_among(&Configuration::of_voters(1..=3), node, end)
}

/// Completes all writes.
fn sync(replica: &mut Replica) -> Vec<Write> {
    let complete = || {
        let (number, write) = replica.take_write()?;
        replica.on_durable(number);
        Some(write)
    };
    std::iter::from_fn(complete).collect()
}

/// Drops the actions for other nodes.
fn actions_for(from: &mut Replica, node: u64) -> Vec<(RequestId, Action)> {
    from.replicate();
    from.take_actions().into_iter().filter(|(id, _)| id.to == node).collect()
}

/// Reads and snapshots stay unanswered.
fn deliver(from: &mut Replica, to: &mut Replica, (id, action): (RequestId, Action)) {
    let now = Instant::now();
    match action {
        Action::Append(request) => from.on_append_response(id, now, Some(to.on_append(request))),
        Action::Vote(request) if id.kind == RequestKind::PreVote => {
            from.on_vote_response(id, now, to.on_pre_vote(request))
        }
        Action::Vote(request) => from.on_vote_response(id, now, to.on_vote(request)),
        Action::Transfer(request) => to.on_transfer(request),
        Action::Read(_) | Action::Snapshot(_) => {}
    }
    sync(to);
}

/// Delivers requests until there are no more, and returns them.
fn settle(from: &mut Replica, to: &mut Replica) -> Vec<(RequestId, Action)> {
    let mut all = Vec::new();
    loop {
        sync(from);
        let actions = actions_for(from, to.node());
        if actions.is_empty() {
            return all;
        }
        all.extend(actions.clone());
        assert!(all.len() < 100, "the requests never end");
        actions.into_iter().for_each(|action| deliver(from, to, action));
    }
}

/// Node 1 leads node 2 in term 1, and has applied `end` entries and its blank one.
fn elected(end: u64) -> (Replica, Replica) {
    let (mut leader, mut follower) = (replica(1, end), replica(2, end));
    leader.pre_campaign();
    settle(&mut leader, &mut follower);
    leader.on_applied(end + 1);
    (leader, follower)
}

#[test]
fn members_count_from_their_append_until_their_truncation() {
    let (mut second, mut third) = (replica(2, 1), replica(3, 1));
    let joint = second.members().toward(&[1, 4, 5].into());
    second.on_append(append(led_by(1, 1), log_id(0, 0), vec![members_entry(log_id(1, 1), &joint)]));
    let mut wins = |second: &mut Replica| {
        sync(second);
        second.pre_campaign();
        settle(second, &mut third);
        second.is_leader()
    };
    assert!(!wins(&mut second), "nodes 1 and 4 may have committed entries alone");
    second.on_append(append(led_by(1, 2), log_id(0, 0), commands(2, 1..2)));
    assert!(wins(&mut second));
}

#[test]
fn a_leader_changes_members_one_step_at_a_time_after_its_first_commit() {
    let (mut leader, mut follower) = elected(1);
    leader.abstain(2);
    sync(&mut leader);
    leader.pre_campaign();
    while !leader.is_leader() {
        sync(&mut leader);
        let request = actions_for(&mut leader, 2).remove(0);
        deliver(&mut leader, &mut follower, request);
    }
    assert!(!leader.can_reconfigure() && !leader.is_established());
    settle(&mut leader, &mut follower);
    let joint = leader.propose_configuration(&leader.members().toward(&[1, 4, 5].into()));
    settle(&mut leader, &mut follower);
    assert_eq!((leader.committed(), leader.can_reconfigure()), (joint.index, false));
}

#[test]
fn the_entry_of_term_0_and_index_0_is_replicated() {
    let (mut leader, mut empty) = (replica(1, 1), replica(2, 0));
    leader.pre_campaign();
    settle(&mut leader, &mut empty);
    assert_eq!([1, 2].map(|end| empty.log().id_before(end)), [log_id(0, 0), log_id(1, 1)].map(Some));
    assert_eq!((empty.members(), leader.committed()), (leader.members(), 2));
}

#[test]
fn a_vote_for_nobody_is_not_free() {
    let mut voter = replica(2, 1);
    voter.abstain(5);
    for (term, is_granted) in [(5, false), (6, true)] {
        let vote = Vote { term, candidate: 1, is_committed: false };
        let request = VoteRequest { vote, last: Some(log_id(0, 0)), is_transfer: false };
        assert_eq!(voter.on_pre_vote(request).is_granted, is_granted);
        assert_eq!(voter.on_vote(request).is_granted, is_granted);
    }
}

#[test]
fn a_heartbeat_finds_a_lost_end_and_few_probes_find_where_it_begins() {
    for kept in 0..=64 {
        let (mut leader, mut shortened) = (elected(64).0, replica(2, kept));
        leader.heartbeat(|_| true);
        let requests = settle(&mut leader, &mut shortened);
        assert_eq!((shortened.committed(), leader.matched(2)), (65, Some(65)));
        assert!(requests.len() <= 16, "{} requests for {kept} entries", requests.len());
        assert!(requests[1..].iter().all(|(id, _)| id.kind == RequestKind::AppendAnew));
        assert!(
            matches!(requests.last(), Some((_, Action::Append(last))) if last.entries[0].id.index == kept)
        );
    }
}

#[test]
fn an_append_that_begins_below_the_commit_index_is_stored() {
    let (mut follower, commit) = (replica(2, 5), log_id(0, 4));
    follower.on_append(AppendRequest { commit: Some(commit), ..append(led_by(1, 1), commit, Vec::new()) });
    follower.on_applied(5);
    follower.purge(log_id(0, 3));
    sync(&mut follower);
    let response = follower.on_append(append(led_by(1, 1), log_id(0, 1), commands(0, 2..7)));
    assert_eq!(response, AppendResponse::Matched(Some(log_id(0, 6))));
    assert_eq!(sync(&mut follower), [Write::Append(commands(0, 5..7))]);
}

#[test]
fn a_snapshot_need_not_name_its_receiver() {
    let (mut joiner, last) = (replica(4, 0), log_id(1, 9));
    assert!(joiner.on_snapshot(led_by(1, 1), last, replica(1, 1).log().configuration().clone()));
    joiner.on_append(append(led_by(1, 1), last, commands(1, 10..11)));
    assert_eq!(sync(&mut joiner)[1..], [Write::InstallSnapshot(last), Write::Append(commands(1, 10..11))]);
}

#[test]
fn a_response_counts_only_for_the_round_and_term_of_its_request() {
    let (mut leader, mut follower) = elected(1);
    leader.heartbeat(|_| true);
    let early = actions_for(&mut leader, 2).remove(0);
    let (id, round) = (early.0, leader.heartbeat(|_| true));
    deliver(&mut leader, &mut follower, early);
    assert!(!leader.has_acked(2, round));
    settle(&mut leader, &mut follower);
    assert!(leader.has_acked(2, round));

    leader.abstain(2);
    sync(&mut leader);
    leader.pre_campaign();
    settle(&mut leader, &mut follower);
    leader.on_append_response(id, Instant::now(), Some(AppendResponse::Conflict(log_id(1, 1))));
    assert_eq!(leader.matched(2), Some(3));
}

#[test]
fn a_known_leader_is_stored_and_sent_as_a_committed_vote() {
    let (mut follower, leader) = (replica(3, 1), elected(1).0.vote());
    follower.on_append(append(leader, log_id(0, 0), Vec::new()));
    assert_eq!(sync(&mut follower), [Write::Vote(led_by(1, 1))]);
    let rival = append(led_by(2, 1), log_id(0, 0), Vec::new());
    assert_eq!(follower.on_append(rival), AppendResponse::HigherVote(leader));
}

#[test]
fn the_target_of_a_transfer_waits_for_the_named_entry() {
    let (mut leader, mut target) = elected(1);
    leader.propose(Bytes::new());
    leader.transfer_to(2);
    let [transfer, entries] = actions_for(&mut leader, 2).try_into().unwrap();
    deliver(&mut leader, &mut target, transfer);
    assert_eq!(target.term(), 1);
    deliver(&mut leader, &mut target, entries);
    assert!(matches!(settle(&mut target, &mut leader)[0].1, Action::Vote(request) if request.is_transfer));
    assert_eq!(leader.leader(), Some(2));
}

#[test]
fn a_transfer_that_arrives_after_the_leader_has_resumed_is_ignored() {
    let (mut leader, mut target) = elected(1);
    leader.transfer_to(2);
    let late = actions_for(&mut leader, 2).remove(0);
    assert!(!leader.takes_proposals());
    leader.abort_transfer();
    leader.propose(Bytes::new());
    settle(&mut leader, &mut target);
    deliver(&mut leader, &mut target, late);
    assert_eq!(target.term(), 1);
}

#[test]
fn entries_that_have_left_the_cache_are_read_by_the_owner() {
    let (mut leader, mut lagging) = (elected(9).0, replica(2, 3));
    leader.log_mut().evict_before(7);
    leader.heartbeat(|_| true);
    let (id, action) = settle(&mut leader, &mut lagging).pop().unwrap();
    assert_eq!(action, Action::Read(3..7));
    leader.on_entries_read(id, commands(0, 3..7));
    settle(&mut leader, &mut lagging);
    assert_eq!(lagging.log().end(), 10);
}

#[test]
fn only_a_follower_that_lacks_purged_entries_gets_a_snapshot() {
    for (start, kept) in (1..=13).flat_map(|start| (0..=12).map(move |kept| (start, kept))) {
        let mut leader = elected(12).0;
        leader.purge(leader.log().id_before(start).unwrap());
        leader.heartbeat(|_| true);
        let (_, last) = settle(&mut leader, &mut replica(2, kept)).pop().unwrap();
        assert_eq!(matches!(last, Action::Snapshot(_)), kept < start, "{kept} entries, {start} purged");
    }
}

#[test]
fn the_bytes_in_flight_are_bounded() {
    let (mut leader, large) = (elected(1).0, Bytes::from(vec![0; BATCH_BYTES]));
    (0..2 * IN_FLIGHT).for_each(|_| _ = leader.propose(large.clone()));
    let sent = actions_for(&mut leader, 2);
    assert_eq!(sent.len(), IN_FLIGHT);
    assert!(
        sent.iter()
            .all(|(_, action)| matches!(action, Action::Append(request) if request.entries.len() == 1))
    );
}

#[test]
fn only_a_voter_without_writes_in_flight_campaigns() {
    let mut writing = replica(2, 1);
    writing.on_append(append(led_by(1, 1), log_id(0, 0), commands(1, 1..2)));
    for mut replica in [writing, replica(4, 1), replica(2, 0)] {
        replica.pre_campaign();
        sync(&mut replica);
        assert_eq!(replica.take_actions(), []);
    }
}

#[test]
fn a_leader_commits_its_own_removal() {
    let ((mut leader, mut follower), rest) = (elected(1), Configuration::of_voters([2]));
    for next in [leader.members().toward(&rest.nodes), rest] {
        let id = leader.propose_configuration(&next);
        sync(&mut leader);
        assert_eq!(leader.committed(), id.index);
        settle(&mut leader, &mut follower);
        assert_eq!(leader.committed(), id.index + 1);
    }
}

#[test]
fn a_lost_probe_is_repeated_after_a_heartbeat() {
    let (mut leader, mut follower) = elected(1);
    leader.propose(Bytes::new());
    for kind in [RequestKind::Append, RequestKind::AppendAnew] {
        let (id, _) = actions_for(&mut leader, 2).remove(0);
        assert_eq!(id.kind, kind);
        leader.on_append_response(id, Instant::now(), None);
    }
    assert!(leader.is_unreachable(2) && settle(&mut leader, &mut follower).is_empty());
    leader.heartbeat(|_| true);
    settle(&mut leader, &mut follower);
    assert_eq!(leader.committed(), 3);
}

#[test]
fn an_acknowledgement_beyond_the_log_is_a_failed_request() {
    let (mut leader, mut follower) = elected(1);
    leader.propose(Bytes::new());
    let (id, _) = actions_for(&mut leader, 2).remove(0);
    leader.on_append_response(id, Instant::now(), Some(AppendResponse::Matched(Some(log_id(1, 3)))));
    assert_eq!(leader.matched(2), Some(2));
    settle(&mut leader, &mut follower);
    assert_eq!(leader.committed(), 3);
}

#[test]
fn a_sole_voter_sends_nothing_until_its_term_is_durable() {
    let mut leader =
        replica_among(&Configuration { nodes: [1, 2].into(), ..Configuration::of_voters([1]) }, 1, 1);
    leader.pre_campaign();
    assert_eq!((actions_for(&mut leader, 2).len(), leader.committed()), (0, 0));
    sync(&mut leader);
    assert_eq!((actions_for(&mut leader, 2).len(), leader.committed()), (1, 2));
}

#[test]
fn a_leader_with_a_slow_disk_applies_what_its_followers_have_synced() {
    let (mut leader, mut followers) = (replica(1, 1), [replica(2, 1), replica(3, 1)]);
    let mut exchange = |leader: &mut Replica| {
        leader.replicate();
        for action in leader.take_actions() {
            deliver(leader, &mut followers[action.0.to as usize - 2], action);
        }
    };
    leader.pre_campaign();
    for _ in ["pre-votes", "votes", "the blank entry"] {
        exchange(&mut leader);
        sync(&mut leader);
    }
    leader.propose(Bytes::new());
    exchange(&mut leader);
    assert_eq!((leader.committed(), leader.applicable()), (3, 0..2));
    let (write, _) = leader.take_write().unwrap();
    leader.on_readable(write);
    assert_eq!(leader.applicable(), 0..3);
}
