//! Fuzz target for Kafka's messages. The first byte selects an API, or else the consumer protocol. The second is
//! [`REQUEST`], or the version of a response.

use bytes::Bytes;
use proglog_wire::codec::{Field, Reader};
use proglog_wire::parts::Parts;

use super::groups::{ConsumerProtocolAssignment, ConsumerProtocolSubscription, decode_said, encode_said};
use super::tests::FUZZED;
use super::{Request, RequestHeader, decode_response, encode_request, encode_response};

const REQUEST: u8 = u8::MAX;

pub(super) struct FuzzedApi {
    seeds: fn() -> Vec<(u8, Bytes)>,
    recode: fn(u8, Bytes) -> Option<Bytes>,
}

impl FuzzedApi {
    pub(super) const fn of<R: Request>() -> FuzzedApi {
        FuzzedApi { seeds: seeds_of::<R>, recode: recode::<R> }
    }
}

/// A message with one element in each list and string: in the flexible encoding, the byte 2 is a length of 1.
fn populated<T: Field>(version: i16) -> T {
    T::read(&mut Reader::new(Bytes::from_static(&[2; 4096]), version, true)).unwrap()
}

fn without_length(frame: Parts) -> Bytes {
    frame.into_bytes().slice(4..)
}

/// A request and a response of each version.
fn seeds_of<R: Request>() -> Vec<(u8, Bytes)> {
    let mut seeds = Vec::new();
    for version in R::API.versions {
        let request = encode_request(&populated::<R>(version), version, 7, "c");
        let response = encode_response::<R>(&populated::<R::Response>(version), version, 7);
        seeds.extend([(REQUEST, without_length(request)), (version as u8, without_length(response))]);
    }
    seeds
}

/// Decodes a frame and encodes it again. `None` if it is malformed or has an unsupported version.
fn recode<R: Request>(kind: u8, frame: Bytes) -> Option<Bytes> {
    let api = R::API;
    let supported = |version: i16| api.versions.contains(&version).then_some(version);
    Some(without_length(if kind == REQUEST {
        let (header, body) = RequestHeader::decode(frame, |_| Some(&api)).ok()?;
        let version = supported(header.api_version)?;
        encode_request(&R::decode(body, version).ok()?, version, header.correlation_id, "c")
    } else {
        let version = supported(i16::from(kind))?;
        let (correlation_id, response) = decode_response::<R>(frame, version).ok()?;
        encode_response::<R>(&response, version, correlation_id)
    }))
}

fn check_consumer_protocol<T: Field + Default + PartialEq + std::fmt::Debug>(bytes: Bytes) {
    let message: T = decode_said(bytes);
    assert_eq!(decode_said::<T>(encode_said(&message)), message);
}

fn check(input: &[u8]) {
    let [index, kind, frame @ ..] = input else { return };
    let frame = Bytes::copy_from_slice(frame);
    let Some(api) = FUZZED.get(usize::from(*index)) else {
        check_consumer_protocol::<ConsumerProtocolSubscription>(frame.clone());
        check_consumer_protocol::<ConsumerProtocolAssignment>(frame);
        return;
    };
    if let Some(encoded) = (api.recode)(*kind, frame.clone()).filter(|encoded| *encoded != frame) {
        assert_eq!((api.recode)(*kind, encoded.clone()), Some(encoded));
    }
}

#[test]
fn kafka_messages() {
    let seed = |index: usize, kind: u8, frame: Bytes| [&[index as u8, kind][..], &frame[..]].concat();
    let mut seeds = vec![
        seed(FUZZED.len(), 0, encode_said(&populated::<ConsumerProtocolSubscription>(0))),
        seed(FUZZED.len(), 0, encode_said(&populated::<ConsumerProtocolAssignment>(0))),
    ];
    for (index, api) in FUZZED.iter().enumerate() {
        for (kind, frame) in (api.seeds)() {
            assert_eq!((api.recode)(kind, frame.clone()).as_ref(), Some(&frame), "API {index}");
            seeds.push(seed(index, kind, frame));
        }
    }
    let rounds = 40 * lsfs_proof::budget("PROGLOG_FUZZ_ROUNDS", 1000, 20_000);
    lsfs_proof::fuzz_with_rounds(&seeds, rounds, check);
}
