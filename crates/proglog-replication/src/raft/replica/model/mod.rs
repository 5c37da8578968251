//! A seeded model of five replicas that change members under faults. `MODEL_FIRST_SEED=n MODEL_SEEDS=1` replays a run.

mod cluster;
mod disk;
mod history;
mod scenario;

use std::panic::catch_unwind;

use lsfs_proof::{budget, setting};

use crate::raft::planted::{Bug, PLANTED};

#[test]
fn replicas_are_safe_under_faults_and_converge_afterwards() {
    let first = setting("MODEL_FIRST_SEED", 0);
    for seed in first..first + budget("MODEL_SEEDS", 60, 5000) {
        let outcome = catch_unwind(|| scenario::run(seed));
        assert!(matches!(outcome, Ok(Ok(()))), "MODEL_FIRST_SEED={seed} MODEL_SEEDS=1: {outcome:?}");
    }
}

/// Only a violation of safety counts, and neither a panic nor a cluster that fails to converge.
fn assert_found(bug: Bug) {
    PLANTED.set(Some(bug));
    let found = (0..200).find_map(|seed| Some((seed, catch_unwind(|| scenario::run(seed)).ok()?.err()?)));
    PLANTED.set(None);
    let (seed, violation) = found.expect("no seed finds the bug");
    eprintln!("{bug:?}, seed {seed}: {violation}");
}

#[test]
fn finds_members_that_count_once_applied() {
    assert_found(Bug::UsesAppliedMembers);
}

#[test]
fn finds_members_that_survive_a_truncation() {
    assert_found(Bug::KeepsTruncatedMembers);
}

#[test]
fn finds_a_change_before_the_first_commit_of_a_term() {
    assert_found(Bug::ReconfiguresBeforeCommit);
}

#[test]
fn finds_a_vote_after_abstaining() {
    assert_found(Bug::FreesVoteForNobody);
}

#[test]
fn finds_a_response_before_its_sync() {
    assert_found(Bug::RespondsBeforeSync);
}
