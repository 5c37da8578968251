//! Consumers read from the follower in their rack (KIP-392).

use alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};
use fetch_request::FetchPartition;
use fetch_response::PartitionData;
use proglog_node::node::Defaults;
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::TcpStream;

use super::records::{fetching, from, trimming};
use super::transactions::Transactional;
use super::wire::{ask, connect, hear, send};
use super::*;
use crate::command::{Serving, proglog, text};
use crate::running::until;
use crate::tiering::Site;

const SENT_BACK: &str = "NotLeaderOrFollower";

/// Node `number` in the rack `zone-number`, in a process of its own.
fn spawn(site: &Site, number: i32, first: &Running, serves: bool) -> Serving {
    let mut command = proglog(&["serve", "--rpc-port=0", "--bind-addr=127.0.0.1:0"]);
    command.args([
        format!("--start-join-addrs={}", first.nodes_address),
        format!("--node-name=n{number}"),
        format!("--rack=zone-{number}"),
        format!("--fetch-from-follower={serves}"),
    ]);
    command.arg("--store").arg(site.path("store")).arg("--data-dir").arg(site.path(&format!("n{number}")));
    let serving = Serving::spawn(&mut command);
    serving.call(&format!("cluster status --wait 60 --nodes {number}"), "");
    serving
}

/// Three nodes, of which the first leads the topic `t`, which has one record.
async fn cluster(site: &Site, third_serves: bool) -> (Running, Serving, Serving) {
    let first = site.start("n1", &[]).await;
    first.node.admin().set_defaults(Defaults { fetch_from_follower: true, ..Defaults::USUAL });
    let (second, third) = (spawn(site, 2, &first, true), spawn(site, 3, &first, third_serves));
    first.node.admin().create_topic("t", 1, vec![vec![1, 2, 3]], Vec::new(), false).await.unwrap();
    let at = first.address();
    until("the first node takes a record", async || produce(&at, "t", batch_at(&[1])).await.error_code == 0)
        .await;
    until("all are in sync", async || describe(&at, "t").await.partitions[0].isr_nodes.len() == 3).await;
    (first, second, third)
}

fn in_rack(rack: i32, asked: FetchPartition) -> FetchRequest {
    fetching("t", vec![asked]).with_rack_id(name(&format!("zone-{rack}")))
}

fn only(mut response: FetchResponse) -> PartitionData {
    response.responses.remove(0).partitions.remove(0)
}

/// The error or the end of the records, and the preferred replica.
fn outcome(data: &PartitionData) -> (String, i32) {
    let last = proglog_wire::batch::each_verified(data.records.as_deref().unwrap_or_default()).last();
    let end = last.map_or("nothing".to_string(), |(header, _)| format!("until {}", header.next_offset()));
    (if data.error_code == 0 { end } else { said(data.error_code) }, data.preferred_read_replica.0)
}

/// Fetches on new connections until the outcome is the expected one.
async fn expect(at: &str, request: FetchRequest, expected: (&str, i32)) -> PartitionData {
    let begun = std::time::Instant::now();
    loop {
        let data = only(call(at, 12, request.clone()).await);
        let (found, replica) = outcome(&data);
        if (&*found, replica) == expected {
            return data;
        }
        assert!(found != "OffsetOutOfRange", "the client would reset its position");
        assert!(begun.elapsed() < crate::running::PATIENCE, "{found} and {replica} are not {expected:?}");
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
}

async fn epoch_at(at: &str) -> i32 {
    describe(at, "t").await.partitions[0].leader_epoch
}

#[test]
fn the_option_needs_a_rack() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = proglog(&["serve", "--rpc-port=0", "--fetch-from-follower", "--data-dir"]);
    let refused = command.arg(dir.path()).output().unwrap();
    assert_eq!(refused.status.code(), Some(2));
    assert!(text(&refused.stderr).contains("set --rack"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_serves_the_committed_records_to_its_rack() {
    let site = Site::new();
    let (first, second, third) = cluster(&site, false).await;
    let (leader, follower) = (&first.address(), &second.server);
    expect(leader, in_rack(2, from(0)), ("nothing", 2)).await;
    expect(follower, in_rack(2, from(0)), ("until 1", -1)).await;
    let counter = "\nproglog_follower_consumed_bytes_total";
    assert!(second.metrics().contains(&format!("{counter} {}\n", batch_at(&[1]).len())));

    // The third node is like one of an older release, and no node is in the fourth rack.
    for request in [in_rack(3, from(0)), in_rack(4, from(0)), fetching("t", vec![from(0)])] {
        assert_eq!(outcome(&only(call(leader, 12, request.clone()).await)), ("until 1".into(), -1));
        for other in [follower, &third.server] {
            assert_eq!(outcome(&only(call(other, 12, request.clone()).await)).0, SENT_BACK);
        }
    }

    // No further record carries the commit to the follower.
    let waiting = |offset| in_rack(2, from(offset)).with_min_bytes(1).with_max_wait_ms(300_000);
    let mut consumer = TcpStream::connect(follower).await.unwrap();
    let mut writer = Transactional::new(&first, "id", 600_000).await;
    send(&mut consumer, 12, &waiting(1)).await.unwrap();
    writer.write("aborted").await.unwrap();
    assert_eq!(outcome(&only(hear::<FetchRequest>(&mut consumer, 12).await.unwrap())).0, "until 2");
    let open = expect(follower, in_rack(2, from(0)).with_isolation_level(1), ("until 1", -1)).await;
    assert_eq!((open.last_stable_offset, open.high_watermark), (1, 2));
    send(&mut consumer, 12, &waiting(1).with_isolation_level(1)).await.unwrap();
    assert_eq!(writer.end(false).await, "ok");
    let ended = only(hear::<FetchRequest>(&mut consumer, 12).await.unwrap());
    assert_eq!(outcome(&ended).0, "until 3");
    assert_eq!(ended.aborted_transactions.unwrap()[0].first_offset, 1);

    // Only the leader says that an offset is out of range.
    call(leader, 2, trimming("t", &[1])).await;
    let epoch = epoch_at(leader).await;
    for offset in [0, 9] {
        let request = in_rack(2, from(offset).with_current_leader_epoch(epoch));
        expect(follower, request.clone(), (SENT_BACK, 1)).await;
        assert_eq!(outcome(&only(call(leader, 12, request).await)), ("OffsetOutOfRange".into(), -1));
    }
    expect(follower, in_rack(2, from(1).with_current_leader_epoch(epoch + 1)), (SENT_BACK, -1)).await;

    // A session at the end hears of the follower, too. A client that returns from there without progress is served.
    let mut consumer = connect(&first).await;
    let redirected = ask(&mut consumer, 12, &waiting(3).with_session_epoch(0)).await.unwrap();
    let next = waiting(3).with_session_id(redirected.session_id).with_session_epoch(1);
    assert_eq!(outcome(&only(redirected)), ("nothing".into(), 2));
    produce(leader, "t", batch_at(&[1])).await;
    assert_eq!(outcome(&only(ask(&mut consumer, 12, &next).await.unwrap())), ("until 4".into(), -1));
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_serves_tiered_records_but_no_aborted_ones() {
    let site = Site::new();
    let (first, second, _third) = cluster(&site, true).await;
    let mut writer = Transactional::new(&first, "id", 600_000).await;
    writer.write("aborted").await.unwrap();
    assert_eq!(writer.end(false).await, "ok");
    let (leader, follower) = (&first.address(), &second.server);
    let committed = || in_rack(2, from(0)).with_isolation_level(1);
    expect(follower, committed(), ("until 3", -1)).await;
    produce(leader, "t", batch_at(&[1])).await;
    let at_once = "-c remote.storage.enable=true -c remote.storage.delay.ms=0 -c local.retention.bytes=0";
    second.call(&format!("topic alter t {at_once}"), "");
    // Only the store has emptied the aborted batch.
    until("the follower reads from the store", async || {
        let records = only(call(follower, 12, committed()).await).records.unwrap_or_default();
        let batches = proglog_wire::batch::each_verified(&records).filter(|(header, _)| !header.control);
        batches.map(|(header, _)| header.base_offset).eq([0, 3])
    })
    .await;
    assert!(!second.metrics().contains("\nproglog_store_reads_total 0\n"));
    expect(leader, committed(), ("nothing", 2)).await;
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_hangs_or_is_removed_loses_its_consumers() {
    let site = Site::new();
    let (first, _second, third) = cluster(&site, true).await;
    let leader = &first.address();
    let signal = |signal| kill_process(Pid::from_child(&third.process), signal).unwrap();
    expect(leader, in_rack(3, from(0)), ("nothing", 3)).await;
    signal(Signal::STOP);
    assert_eq!(produce(leader, "t", batch_at(&[1])).await.base_offset, 1);
    expect(leader, in_rack(3, from(0)), ("until 2", -1)).await;
    signal(Signal::CONT);
    expect(&third.server, in_rack(3, from(2)), ("nothing", -1)).await;
    expect(leader, in_rack(3, from(0)), ("nothing", 3)).await;

    let partitions = one!(ReassignablePartition, replicas: Some(vec![1.into(), 2.into()]));
    let topics = one!(ReassignableTopic, name: name("t"), partitions: partitions);
    let moved = call(leader, 0, with!(AlterPartitionReassignmentsRequest, topics: topics)).await;
    assert_eq!(said(moved.responses[0].partitions[0].error_code), "ok");
    expect(leader, in_rack(3, from(0)), ("until 2", -1)).await;
    let request = in_rack(3, from(2).with_current_leader_epoch(epoch_at(leader).await));
    expect(&third.server, request, (SENT_BACK, 1)).await;
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_serves_under_a_new_leader_but_not_without_one() {
    let site = Site::new();
    let (first, second, third) = cluster(&site, true).await;
    let old_epoch = epoch_at(&first.address()).await;
    first.stop().await;
    let (leader, follower) = (&second.server.clone(), &third.server);
    until("the second node takes a record", async || {
        let _in_election = proglog(&["cluster", "transfer", "t/0", "n2", "--server", leader]).output();
        produce(leader, "t", batch_at(&[1])).await.error_code == 0
    })
    .await;
    let epoch = epoch_at(leader).await;
    let knowing = |epoch, offset| in_rack(3, from(offset).with_current_leader_epoch(epoch));
    expect(leader, knowing(epoch, 0), ("nothing", 3)).await;
    expect(follower, knowing(epoch, 0), ("until 2", -1)).await;
    expect(follower, knowing(old_epoch, 0), (SENT_BACK, -1)).await;
    expect(follower, in_rack(3, from(1).with_last_fetched_epoch(old_epoch)), ("until 2", -1)).await;
    expect(follower, in_rack(3, from(2).with_last_fetched_epoch(old_epoch)), (SENT_BACK, -1)).await;

    // To the follower, a leader that hangs looks like a network that is cut. The client's session has nothing to report until then.
    let mut consumer = TcpStream::connect(follower).await.unwrap();
    let begun = ask(&mut consumer, 12, &knowing(epoch, 2).with_session_epoch(0)).await.unwrap();
    let mut next = with!(FetchRequest, session_id: begun.session_id, min_bytes: 1, max_wait_ms: 100, rack_id: name("zone-3"));
    kill_process(Pid::from_child(&second.process), Signal::STOP).unwrap();
    for session_epoch in 1..600 {
        next.session_epoch = session_epoch;
        let response = ask(&mut consumer, 12, &next).await.unwrap();
        if !response.responses.is_empty() {
            assert_eq!(outcome(&only(response)), (SENT_BACK.into(), 2));
            return;
        }
    }
    panic!("the follower keeps its consumer");
}
