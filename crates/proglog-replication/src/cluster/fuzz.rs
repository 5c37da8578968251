//! Frames and the handshake, for the fuzz target in `raft/fuzz.rs`.

use futures_util::FutureExt;
use proglog_wire::checksum::crc32c;
use proglog_wire::parts::Parts;

use super::frame::BODY_BYTES_MAX;
use super::{Frame, Hello, HelloRefusal, Lane};

fn encode(frame: Frame) -> Vec<u8> {
    let mut parts = Parts::default();
    frame.put(&mut parts);
    parts.into_bytes().to_vec()
}

fn decode(mut bytes: &[u8]) -> Option<Frame> {
    Frame::read(&mut bytes, BODY_BYTES_MAX).now_or_never().expect("a slice never blocks").ok().flatten()
}

pub(crate) fn frame_seeds() -> [Vec<u8>; 2] {
    let hello = Hello { cluster: "c".to_string(), from: 1, to: 2, incarnation: 3, lane: Lane::Votes };
    let hello = Frame { kind: 2, body: hello.encode().into(), ..Frame::default() };
    [hello, HelloRefusal::awaits_bootstrap("a:1").to_frame()].map(encode)
}

pub(crate) fn check_frame(input: &[u8]) {
    let _may_fail = decode(input);
    // Correct the length and the checksum, so that a mutation reaches the body.
    let Some(rest) = input.get(8..) else { return };
    let mut bytes = [rest.len() as u32, crc32c(rest)].map(u32::to_le_bytes).concat();
    bytes.extend_from_slice(rest);
    let Some(frame) = decode(&bytes) else { return };
    assert_eq!(encode(frame.clone()), bytes);
    let refusal = HelloRefusal::from_frame(frame.clone());
    assert_eq!(HelloRefusal::from_frame(refusal.to_frame()), refusal);
    if let Ok(hello) = Hello::decode(frame.into_body()) {
        assert_eq!(Hello::decode(hello.encode()), Ok(hello));
    }
}
