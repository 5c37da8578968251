//! The bytes that released nodes send and store, field by field. They follow the encoders of `fa46388` and `189bf7f`, and never change.

use std::fmt::Debug;

use bytes::Bytes;
use lsfs_raft::{EntryId, EntryKind, SnapshotMeta, Vote};

use super::configuration::Configuration;
use super::entry::{Entry, LogId, LoggedConfiguration, log_id};
use super::state::checkpoint;
use super::state::machine::Applied;
use super::state::snapshot::{Snapshot, configuration_of};
use super::tests::Words;
use super::transport::messages::{
    AppendRequest, AppendResponse, TRANSFER_RESPONSE, TransferRequest, VoteRequest, VoteResponse,
};
use super::transport::wire::{Message, SnapshotPart, TakenPart, decode_append, encode_append};
use super::written::{WriteError, Written};

const LEADER: Vote = Vote { term: 7, candidate: 3, is_committed: true };
const LEADER_HEX: &str = "0700000000000000 0300000000000000 01";
const CANDIDATE: Vote = Vote { term: 8, candidate: 2, is_committed: false };
const CANDIDATE_HEX: &str = "0800000000000000 0200000000000000 00";
const LAST: LogId = LogId { term: 6, index: 0x0109 };
const LAST_HEX: &str = "0600000000000000 0901000000000000";
const JOINT_HEX: &str = "02000000
    02000000 0100000000000000 0200000000000000
    01000000 0300000000000000
    04000000 0100000000000000 00000000 0200000000000000 00000000
             0300000000000000 00000000 0400000000000000 00000000";

fn joint() -> LoggedConfiguration {
    let members = Configuration { voter_sets: vec![[1, 2].into(), [3].into()], nodes: [1, 2, 3, 4].into() };
    LoggedConfiguration { id: Some(log_id(5, 0x20)), members }
}

fn hex(fields: &[&str]) -> Bytes {
    let digits: String = fields.concat().split_whitespace().collect();
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}

#[track_caller]
fn pin<M: Message + Debug>(message: M, fields: &[&str]) {
    assert_eq!(message.encode(), hex(fields));
    assert_eq!(format!("{:?}", M::decode(hex(fields)).unwrap()), format!("{message:?}"));
}

#[test]
fn votes() {
    pin(
        VoteRequest { vote: CANDIDATE, last: Some(LAST), is_transfer: false },
        &[CANDIDATE_HEX, "01", LAST_HEX, "00"],
    );
    pin(VoteRequest { vote: CANDIDATE, last: None, is_transfer: true }, &[CANDIDATE_HEX, "00 01"]);
    pin(
        VoteResponse { vote: LEADER, last: Some(LAST), is_granted: false },
        &[LEADER_HEX, "01", LAST_HEX, "00"],
    );
    pin(VoteResponse { vote: CANDIDATE, last: None, is_granted: true }, &[CANDIDATE_HEX, "00 01"]);
}

#[test]
fn transfers() {
    pin(
        TransferRequest { leader: LEADER, target: 2, last: Some(LAST) },
        &[LEADER_HEX, "0200000000000000 01", LAST_HEX],
    );
    assert_eq!(TRANSFER_RESPONSE, hex(&["00"]));
}

#[test]
fn appends() {
    let entry = |index, kind, data| Entry { id: log_id(7, index), kind, data };
    let entries = vec![
        entry(0x010a, EntryKind::TermStart, Bytes::new()),
        entry(0x010b, EntryKind::Command, "hi".into()),
        entry(0x010c, EntryKind::Command, vec![0xab; 0x2000].into()),
        entry(0x010d, EntryKind::Configuration, joint().members.encode().into()),
    ];
    let full = AppendRequest { leader: LEADER, prev: Some(LAST), commit: Some(log_id(5, 0x20)), entries };
    let full_bytes = hex(&[
        LEADER_HEX,
        "01",
        LAST_HEX,
        "01 0500000000000000 2000000000000000",
        "04000000",
        "0700000000000000 0a01000000000000 01 00000000",
        "0700000000000000 0b01000000000000 02 02000000 6869",
        "0700000000000000 0c01000000000000 02 00200000",
        &"ab".repeat(0x2000),
        "0700000000000000 0d01000000000000 03 58000000",
        JOINT_HEX,
    ]);
    let empty = AppendRequest { leader: LEADER, prev: None, commit: None, entries: Vec::new() };
    for (request, bytes) in [(full, full_bytes), (empty, hex(&[LEADER_HEX, "00 00 00000000"]))] {
        assert_eq!(encode_append(&request).into_bytes(), bytes);
        assert_eq!(decode_append(bytes), Ok(request));
    }
    pin(AppendResponse::Matched(None), &["00 00"]);
    pin(AppendResponse::Matched(Some(LAST)), &["00 01", LAST_HEX]);
    pin(AppendResponse::Conflict(LAST), &["01", LAST_HEX]);
    pin(AppendResponse::HigherVote(CANDIDATE), &["02", CANDIDATE_HEX]);
}

#[test]
fn snapshot_parts() {
    let about = SnapshotMeta { last: Some(LAST.into()), about: b"abc".into() };
    let part = SnapshotPart { vote: LEADER, about, offset: 0x1000, is_last: true, bytes: "hi".into() };
    pin(part, &[LEADER_HEX, "01", LAST_HEX, "03000000 616263 0010000000000000 01 6869"]);
    pin(TakenPart::Next(0x1002), &["00 0210000000000000"]);
    pin(TakenPart::Installed(LEADER), &["01", LEADER_HEX]);
}

#[test]
fn outcomes_of_forwarded_writes() {
    pin(Ok(Written { index: 9, answer: "hi".into() }), &["00 0900000000000000 6869"]);
    pin(Err(WriteError::NotLeader { leader: Some(3) }), &["01 0300000000000000"]);
    pin(Err(WriteError::NotLeader { leader: None }), &["01 0000000000000000"]);
    pin(Err(WriteError::Unknown), &["02"]);
    pin(Err(WriteError::Stopped("hi".into())), &["03 6869"]);
}

#[test]
fn configurations() {
    for (members, fields) in [(joint().members, JOINT_HEX), (Configuration::default(), "00000000 00000000")] {
        assert_eq!(members.encode(), hex(&[fields]));
        assert_eq!(Configuration::decode(&hex(&[fields])).unwrap(), members);
    }
}

/// Only here does the index come before the term.
#[test]
fn snapshot_descriptions() {
    for (configuration, fields) in [
        (joint(), ["01000000 2000000000000000 0500000000000000 0000000000000000", JOINT_HEX]),
        (
            LoggedConfiguration::default(),
            ["00000000 0000000000000000 0000000000000000 0000000000000000", "00000000 00000000"],
        ),
    ] {
        let meta = SnapshotMeta {
            last: Some(EntryId { index: 0x0109, term: 6, leader: 0 }),
            about: hex(&fields).into(),
        };
        assert_eq!(configuration_of(&meta).unwrap(), configuration);
        assert_eq!(Snapshot { last: Some(LAST), configuration, state: Vec::new() }.meta(), meta);
    }
}

#[test]
fn checkpoints() {
    let mut applied = Applied { state: Words::default(), last: Some(LAST), memberships: vec![joint()] };
    applied.state.words.push("hi".into());
    let bytes = hex(&[
        "01000000",
        "01000000",
        LAST_HEX,
        "01000000",
        "01000000 0500000000000000 2000000000000000 58000000",
        JOINT_HEX,
        "16000000 0000000000000000 0000000000000000 02000000 6869",
    ]);
    let with_damage =
        [&hex(&["02000000"]), &bytes[4..], &hex(&["02000000 0300000000000000 0900000000000000"])];
    for (bytes, damaged) in [(&bytes, &[][..]), (&with_damage.concat().into(), &[3, 9])] {
        assert_eq!(checkpoint::encode(&applied, damaged)(), *bytes);
        let (read, listed) = checkpoint::decode::<Words>(bytes).unwrap();
        assert_eq!((&read.state, read.last, &listed[..]), (&applied.state, applied.last, damaged));
        assert_eq!(read.memberships, applied.memberships);
    }
}
