//! Fuzz target for Raft messages, checkpoints and the frames between nodes. The first byte selects the parser.

use std::io;

use bytes::Bytes;
use lsfs_raft::{EntryKind, SnapshotMeta, Vote};

use super::configuration::Configuration;
use super::entry::{Entry, LoggedConfiguration, log_id};
use super::liveness::busy::decode_notice;
use super::liveness::pings::Pings;
use super::recovery::repair::{LostEntries, read_copied};
use super::state::checkpoint;
use super::state::machine::{Applied, State};
use super::state::snapshot::{Snapshot, configuration_of};
use super::transport::messages::{AppendRequest, AppendResponse, TransferRequest, VoteRequest, VoteResponse};
use super::transport::wire::{Message, SnapshotPart, TakenPart, decode_append, encode_append};
use super::written::{WriteError, Written};
use crate::cluster::fuzz::{check_frame, frame_seeds};

/// A seed, and the check of its parser.
type Case = (Vec<u8>, fn(&[u8]));

/// A state that decodes from any bytes. The real ones have their own targets.
struct OpaqueState(Vec<u8>);

impl State for OpaqueState {
    const NEEDS_ALL: bool = false;

    fn apply(&mut self, _: u64, _: &Bytes) -> io::Result<Bytes> {
        Ok(Bytes::new())
    }

    fn takes(_: &Bytes) -> bool {
        true
    }

    fn skip(&mut self, _: u64) {}

    fn base_index(&self) -> u64 {
        0
    }

    fn log_bytes(&self) -> u64 {
        0
    }

    fn at_base(&self) -> Vec<u8> {
        Vec::new()
    }

    fn encode(&self) -> Vec<u8> {
        self.0.clone()
    }

    fn decode(bytes: &[u8]) -> io::Result<Self> {
        Ok(OpaqueState(bytes.to_vec()))
    }
}

fn vote() -> Vote {
    Vote { term: 3, candidate: 1, is_committed: true }
}

fn configuration() -> LoggedConfiguration {
    LoggedConfiguration { id: Some(log_id(2, 4)), members: Configuration::of_voters([1, 2]) }
}

fn case(seed: &[u8], check: fn(&[u8])) -> Case {
    (seed.to_vec(), check)
}

fn message_case<M: Message>(seed: &M) -> Case {
    case(&seed.encode(), |input| {
        let Ok(message) = M::decode(Bytes::copy_from_slice(input)) else { return };
        assert_eq!(M::decode(message.encode()).unwrap().encode(), message.encode());
    })
}

fn append_case() -> Case {
    let entry = |index, kind, data: &[u8]| Entry { id: log_id(3, index), kind, data: data.to_vec().into() };
    let entries = vec![
        entry(5, EntryKind::TermStart, b""),
        entry(6, EntryKind::Command, b"command"),
        entry(7, EntryKind::Configuration, &configuration().members.encode()),
    ];
    let last = Some(log_id(2, 4));
    let seed = AppendRequest { leader: vote(), prev: last, commit: last, entries };
    case(&encode_append(&seed).into_bytes(), |input| {
        let Ok(request) = decode_append(Bytes::copy_from_slice(input)) else { return };
        let encoded = encode_append(&request).into_bytes();
        assert_eq!(encode_append(&decode_append(encoded.clone()).unwrap()).into_bytes(), encoded);
    })
}

fn checkpoint_case() -> Case {
    let last = Some(log_id(2, 4));
    let memberships = vec![configuration()];
    let seed = Applied { state: OpaqueState(vec![7; 4]), last, memberships };
    case(&checkpoint::encode(&seed, &[3])(), |input| {
        let Ok((applied, damaged)) = checkpoint::decode::<OpaqueState>(input) else { return };
        assert_eq!(applied.next_index() > 0, applied.last.is_some());
        let encoded = checkpoint::encode(&applied, &damaged)();
        let (applied, damaged) = checkpoint::decode::<OpaqueState>(&encoded).unwrap();
        assert_eq!(checkpoint::encode(&applied, &damaged)(), encoded);
    })
}

fn words(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

#[test]
fn raft_messages_and_frames() {
    let last = Some(log_id(2, 4));
    let about = Snapshot { last, configuration: configuration(), state: Vec::new() }.meta();
    let [hello, refusal] = frame_seeds();
    let ping = [words(&[1, 2]), vec![1], words(&[7, 3, 5])].concat();
    let copied = [words(&[0, 4, 2]), vec![EntryKind::Command.type_code() as u8, 1, 0, 0, 0, 7]].concat();
    let cases = [
        append_case(),
        checkpoint_case(),
        message_case(&VoteRequest { vote: vote(), last, is_transfer: false }),
        message_case(&VoteResponse { vote: vote(), last, is_granted: true }),
        message_case(&TransferRequest { leader: vote(), target: 2, last }),
        message_case(&AppendResponse::Matched(last)),
        case(&about.about, |input| _ = configuration_of(&SnapshotMeta { last: None, about: input.to_vec() })),
        message_case::<Result<Written, WriteError>>(&Ok(Written { index: 4, answer: Bytes::from("answer") })),
        message_case(&SnapshotPart {
            vote: vote(),
            about,
            offset: 0,
            is_last: true,
            bytes: Bytes::from("state"),
        }),
        message_case(&TakenPart::Installed(vote())),
        case(&hello, check_frame),
        case(&refusal, check_frame),
        case(&ping, |input| _ = Pings::default().hear(Bytes::copy_from_slice(input))),
        case(&words(&[1, 200]), |input| _ = decode_notice(Bytes::copy_from_slice(input))),
        case(&words(&[4, 6, 2]), |input| _ = LostEntries::decode(Bytes::copy_from_slice(input))),
        case(&copied, |input| _ = read_copied(Bytes::copy_from_slice(input))),
    ];
    let seeds: Vec<Vec<u8>> =
        (0u8..).zip(&cases).map(|(index, (seed, _))| [&[index][..], &seed[..]].concat()).collect();
    lsfs_proof::fuzz_target(&seeds, |input| {
        let [index, rest @ ..] = input else { return };
        let (_, check) = &cases[usize::from(*index) % cases.len()];
        check(rest);
    });
}
