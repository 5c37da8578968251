//! Golden bytes of every request and response, and the causes of failures.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use proglog_replication::cluster::{Answers, Contact, Frame, Net, Peers, Reply, serve};
use proglog_wire::socket::BoxStream;

use super::client::RpcClient;
use super::*;

const GREETING: &[u8] = br#"{"node":1,"contacts":{"1":{"nodes":"a:1","clients":"a:2","rack":"r","level":9,"since_ms":5}},"leads":{"1":2},"in_sync":{"1":[2,[1]]},"is_ready":true,"is_full":false,"free_bytes":9,"needs":[1],"changes":4,"has_left":false,"ticks":{"2":{"told":1,"heard":2}},"condition":{"works":[1],"has_stalled":false,"is_slow":false,"differing":[],"losses":[],"findings":[],"is_catching_up":false,"lagging":[[[2,1],"Voter"],[[3,1],{"Learner":4}]]},"system_ms":5,"shared_bytes":6}"#;
const MARKER: &[u8] = b"\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x52\xff\xff\xff\xff\x02\x4a\x28\x92\
    \x4f\x00\x30\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\
    \x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x01\x00\x02\xff\xff\xff\xff\x00\x00\x00\
    \x01\x40\x00\x00\x00\x08\x00\x00\x00\x01\x2c\x00\x00\x00\x00\x00\x00\x00\x00\x00\
    \x00\x00\x00\x00\x03\xff\xff\xff\xff\xff\xff\xff\xff\x00";
const READ: &[u8] = b"\x07\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x01";
const OUT_OF_RANGE: &[u8] = b"\x01\x07\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0";

/// Decodes a body and encodes it again.
type Recode = fn(Bytes) -> Result<Bytes, MalformedBody>;

pub(super) struct GoldenRpc {
    kind: u8,
    pub(super) name: &'static str,
    /// Requests, then responses.
    pub(super) bodies: [(Vec<Vec<u8>>, Recode); 2],
}

/// Each body must be encoded again as it was. No truncation and no flipped bit may cause a panic.
fn check_bodies(name: &str, bodies: &[Vec<u8>], recode: Recode) {
    for body in bodies {
        let body = Bytes::copy_from_slice(body);
        assert_eq!(recode(body.clone()).expect(name), body, "{name}");
        for at in 0..body.len() {
            let _may_fail = recode(body.slice(..at));
            for bit in 0..8 {
                let mut damaged = body.to_vec();
                damaged[at] ^= 1u8 << bit;
                let _may_fail = recode(Bytes::from(damaged));
            }
        }
    }
}

fn golden<R: Rpc>(kind: u8, requests: &[&[u8]], responses: &[&[u8]]) -> GoldenRpc {
    assert_eq!(R::KIND, kind, "{}", R::NAME);
    let owned = |bodies: &[&[u8]]| Vec::from_iter(bodies.iter().map(|body| body.to_vec()));
    let request: Recode = |body| R::decode_request(body).map(R::encode_request);
    let response: Recode = |body| R::decode_response(body).map(R::encode_response);
    GoldenRpc { kind, name: R::NAME, bodies: [(owned(requests), request), (owned(responses), response)] }
}

pub(super) fn golden_rpcs() -> Vec<GoldenRpc> {
    vec![
        golden::<JoinRpc>(
            32,
            &[br#"{"key":1,"name":"n2","is_named":true,"contact":{"nodes":"a:1","clients":"a:2","rack":"r","level":9,"since_ms":5},"has_store":false,"missed_as":2}"#],
            &[br#"{"Ok":{"id":2,"name":"n2","cluster_id":"c","contacts":{}}}"#, br#"{"Err":"no"}"#],
        ),
        golden::<GreetRpc>(33, &[GREETING], &[GREETING]),
        golden::<DescribeRpc>(
            34,
            &[b""],
            &[br#"{"partition":1,"start_offset":2,"local_start_offset":3,"tiered_offset":4,"next_offset":5,"stored_bytes":6,"newest_timestamp":7,"fault":null,"nodes":[]}"#],
        ),
        golden::<ProduceRpc>(
            35,
            &[b"batch"],
            &[br#"{"Appended":7}"#, br#""NotNow""#, br#""Unknown""#, br#""DiskFull""#, br#"{"Refused":"no"}"#],
        ),
        golden::<ReadRpc>(36, &[READ, &READ[..24]], &[b"\0batch", OUT_OF_RANGE, b"\x02no", b"\x03no"]),
        golden::<WaitRpc>(37, &[b"\x07\0\0\0\0\0\0\0"], &[b"\0", b"\x01"]),
        golden::<ReportRpc>(
            38,
            &[b""],
            &[br#"[{"group":1,"status":{"leader":1,"term":2,"voters":[1],"learners":[2],"is_changing":false,"lags":{"2":3}},"stored_bytes":2,"digests":[[3,4]],"compacted_before":5,"fault":null,"waits":false,"isr":[1],"applied":6}]"#],
        ),
        golden::<ExplainRpc>(
            39,
            &[b"\x07\0\0\0\0\0\0\0"],
            &[br#"{"node":1,"name":"n1","is_leader":true,"term":2,"index":3,"batch":[4,5],"checksum":6,"dir":"d","file":"f","position":7}"#],
        ),
        golden::<ChangesRpc>(40, &[b""], &[b"7"]),
        golden::<MembersRpc>(41, &[b""], &[b"[1,2]"]),
        golden::<FiguresRpc>(
            42,
            &[b""],
            &[br#"{"id":1,"name":"n1","time_ms":2,"connections":3,"elections":4,"stopped_logs":5,"doors":{},"sync":{"counts":[1],"sum_ms":0.5},"commit":{"counts":[1],"sum_ms":0.5},"end_to_end":{"counts":[1],"sum_ms":0.5},"topics":{},"replica_lags":{},"group_lags":{},"store":null}"#],
        ),
        golden::<GlanceRpc>(
            43,
            &[br#""Ends""#, br#"{"OffsetAt":{"time_ms":1}}"#, br#""Outline""#, br#"{"Timeline":{"read_bytes":1}}"#, br#"{"Age":{"may_read":true,"offset":1}}"#, br#"{"Home":{"offset":1}}"#],
            &[br#"{"Ok":[1,2]}"#, br#"{"Err":"no"}"#],
        ),
        golden::<PulseRpc>(
            44,
            &[b""],
            &[br#"{"node":1,"produced_records":2,"produced_bytes":3,"consumed_bytes":4,"commit":{"counts":[1],"sum_ms":0.5}}"#],
        ),
        golden::<CleanRpc>(45, &[b""], &[b"7", b"null"]),
        golden::<CleanEverywhereRpc>(46, &[b""], &[b"7"]),
        golden::<RecoverRpc>(
            47,
            &[br#"{"may_lose_from":1,"next_offset":2,"term":3}"#],
            &[br#"{"Ok":null}"#, br#"{"Err":"no"}"#],
        ),
        golden::<ClearLossesRpc>(48, &[b""], &[br#"{"Ok":null}"#, br#"{"Err":"no"}"#]),
        golden::<TransactionRpc>(
            49,
            &[br#"{"Enlist":{"id":"t","holder":{"id":1,"epoch":2},"places":[[3,4]],"adds":true}}"#, br#"{"Owed":{"producer_id":1,"place":[3,4]}}"#, br#"{"Abort":{"id":"t"}}"#],
            &[br#"{"Ok":[{"id":1,"epoch":2},3]}"#, br#"{"Err":"NotOpen"}"#],
        ),
        golden::<MarkRpc>(50, &[MARKER], &[b"null"]),
        golden::<QuorumRpc>(
            51,
            &[b""],
            &[br#"{"status":{"leader":1,"term":2,"voters":[1],"learners":[2],"is_changing":false,"lags":{"2":3}},"entries":5,"committed":4}"#],
        ),
        golden::<DecidedRpc>(52, &[b""], &[br#"{"start":1,"end":2}"#]),
        golden::<TablesRpc>(
            53,
            &[b""],
            &[br#"[{"name":"t","namespace":"tables","writer":"n1","updated_ms":1,"rows":2,"misfits":3,"files":4,"bytes":5,"lag":6,"is_current":true,"error":null,"columns":[]}]"#],
        ),
        golden::<UpdateTableRpc>(
            54,
            &[b"null", br#"{"types":{"a":"long","b":null}}"#],
            &[b"null", br#"{"name":"t","namespace":"tables","writer":"n1","updated_ms":1,"rows":2,"misfits":3,"files":4,"bytes":5,"lag":6,"is_current":true,"error":null,"columns":[]}"#],
        ),
        golden::<ReadIndexRpc>(57, &[b""], &[b"7"]),
        golden::<BackupLabelRpc>(58, &[b""], &[b"null", br#"{"caught_up":true,"transactions":[1,2]}"#]),
        golden::<BacklogRpc>(
            59,
            &[br#"{"positions":[{"topic_id":1,"partition":2,"offset":3}],"time_ms":4}"#],
            &[br#"[null,{"start_offset":1,"end_offset":5,"records":2,"is_exact":true,"newest_ms":6}]"#],
        ),
        golden::<ShareUsageRpc>(60, &[b"[[1,2]]"], &[br#"[null,{"g":{"in_flight":1,"redeliveries":2}}]"#]),
    ]
}

#[test]
fn every_rpc_keeps_its_golden_bytes_and_survives_damage() {
    let mut checked = Vec::new();
    for rpc in golden_rpcs() {
        rpc.bodies.iter().for_each(|(bodies, recode)| check_bodies(rpc.name, bodies, *recode));
        checked.push(rpc.kind);
    }
    assert_eq!(checked.as_slice(), KINDS);
    assert!(KINDS.windows(2).all(|pair| pair[0] < pair[1]), "each kind is used once");
}

#[test]
fn binary_fields_keep_their_meaning() {
    let read = ReadRequest { offset: 7, enough: 8, most: 9, is_watching: true };
    assert_eq!(ReadRpc::encode_request(read), READ);
    assert_eq!(ReadRpc::encode_response(ReadResponse::OutOfRange { start: 7, next: 8 }), OUT_OF_RANGE);
    assert_eq!(ReadRpc::encode_response(ReadResponse::StoreFailed("no".to_string())), "\x02no");
    assert_eq!(ReadRpc::encode_response(ReadResponse::Damaged("no".to_string())), "\x03no");
    assert_eq!(WaitRpc::encode_request(7), &READ[..8]);
    assert_eq!(WaitRpc::encode_response(true), "\x01");
}

#[test]
fn bodies_without_the_fields_of_later_releases_are_decoded() {
    let greeting = r#"{"node":1,"contacts":{},"leads":{},"is_ready":true,"is_full":false,
        "needs":[],"changes":4,"has_left":false}"#;
    assert!(GreetRpc::decode_request(Bytes::from(greeting)).unwrap().condition.is_none());
    let reports = r#"[{"group":1,"stored_bytes":2,"digests":[],"fault":null,
        "status":{"leader":1,"term":2,"voters":[1],"learners":[2],"is_changing":false,"lags":{"2":3}}}]"#;
    assert!(ReportRpc::decode_response(Bytes::from(reports)).unwrap()[0].isr.is_none());
}

/// Node 2, at every address. The group of a request chooses its behaviour.
#[derive(Default)]
struct MockPeer {
    unanswered: Vec<Reply>,
}

const RESPONDS: u64 = 0;
const HANGS: u64 = 1;
const DECLINES: u64 = 2;

impl Answers for MockPeer {
    fn take<'a>(&'a mut self, request: Frame, reply: Reply) -> BoxFuture<'a, ()> {
        match request.group {
            RESPONDS => reply.send(Bytes::from("7")),
            HANGS => self.unanswered.push(reply),
            _ => drop(reply),
        }
        Box::pin(std::future::ready(()))
    }
}

impl Net for MockPeer {
    fn connect<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        let (near, far) = tokio::io::duplex(4096);
        let near: BoxStream = Box::new(near);
        let far: BoxStream = Box::new(far);
        tokio::spawn(async { serve(far, ("c", 2), |_| Ok(Box::new(MockPeer::default()))).await });
        Box::pin(std::future::ready(Ok(near)))
    }
}

#[tokio::test(start_paused = true)]
async fn failures_are_counted_by_request_and_cause() {
    let peers = Peers::new(Arc::new(MockPeer::default()), "c", 1, 1);
    for node in [2, 3] {
        peers.learn(node, Contact { level: 9, ..Contact::default() });
    }
    let rpc = RpcClient::new(Some(Arc::new(peers)));
    assert_eq!(rpc.call::<ReadIndexRpc>(2, RESPONDS, ()).await.unwrap(), 7, "the known level may be stale");
    let unsupported = rpc.call::<ReadIndexRpc>(2, DECLINES, ()).await.unwrap_err().to_string();
    assert_eq!(unsupported, "node 2 has level 9, and the request needs level 10: upgrade the node");
    rpc.call::<MembersRpc>(2, RESPONDS, ()).await.unwrap_err();
    for (node, group) in [(2, DECLINES), (2, DECLINES), (3, RESPONDS), (4, RESPONDS), (2, HANGS)] {
        rpc.call::<ChangesRpc>(node, group, ()).await.unwrap_err();
    }
    rpc.call::<WaitRpc>(2, HANGS, 0).await.unwrap_err();
    let expected = BTreeMap::from([
        (("read_index", "unsupported"), 1),
        (("members", "malformed"), 1),
        (("changes", "declined"), 2),
        (("changes", "refused"), 1),
        (("changes", "unreachable"), 1),
        (("changes", "timeout"), 1),
        (("wait", "disconnected"), 1),
    ]);
    assert_eq!(rpc.failures(), expected);
}
