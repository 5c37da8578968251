//! Share groups: their members and start offsets, and the tools that show and read them.

use kafka_protocol::protocol::Request;
use proglog::client::ShareConsumer;
use serde_json::{Value, json};

use super::*;
use crate::command::{pipe, proglog, text};
use crate::console::get;
use crate::http::{self, JSON};
use crate::running::{stop_all, until};

const LEAVE: i32 = -1;

fn beat(group: &str, member: &str, epoch: i32) -> ShareGroupHeartbeatRequest {
    let topics = (epoch == 0).then(|| vec![name("t")]);
    with!(ShareGroupHeartbeatRequest, group_id: name(group), member_id: name(member), member_epoch: epoch, subscribed_topic_names: topics)
}

/// The error, the epoch, and the partitions if there is an assignment.
async fn hear(at: &str, request: ShareGroupHeartbeatRequest) -> (String, i32, Option<Vec<i32>>) {
    let heard = call(at, 1, request).await;
    let partitions =
        heard.assignment.map(|all| all.topic_partitions.into_iter().flat_map(|it| it.partitions));
    (said(heard.error_code), heard.member_epoch, partitions.map(Vec::from_iter))
}

async fn described(at: &str, group: &str) -> share_group_describe_response::DescribedGroup {
    call(at, 1, with!(ShareGroupDescribeRequest, group_ids: vec![name(group)])).await.groups.remove(0)
}

/// The error of the group, and those of the partitions.
async fn alter(at: &str, group: &str, topic: &str, offsets: &[(i32, i64)]) -> Vec<String> {
    use alter_share_group_offsets_request::*;
    let partitions = offsets.iter().map(
        |&(index, offset)| with!(AlterShareGroupOffsetsRequestPartition, partition_index: index, start_offset: offset),
    );
    let topics =
        one!(AlterShareGroupOffsetsRequestTopic, topic_name: name(topic), partitions: partitions.collect());
    let altered =
        call(at, 0, with!(AlterShareGroupOffsetsRequest, group_id: name(group), topics: topics)).await;
    let partitions = altered.responses.iter().flat_map(|topic| &topic.partitions).map(|it| it.error_code);
    [altered.error_code].into_iter().chain(partitions).map(said).collect()
}

async fn delete_offsets(at: &str, group: &str) -> Vec<String> {
    let topics =
        one!(delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic, topic_name: name("t"));
    let deleted =
        call(at, 0, with!(DeleteShareGroupOffsetsRequest, group_id: name(group), topics: topics)).await;
    [deleted.error_code]
        .into_iter()
        .chain(deleted.responses.iter().map(|it| it.error_code))
        .map(said)
        .collect()
}

/// All start offsets with their lags. The other codec lacks the version with lags, so this one is read with ours.
async fn starts(at: &str, group: &str) -> Vec<(i64, i64)> {
    use proglog_kafka::protocol::share::DescribeShareGroupOffsetsResponse as Ours;
    use proglog_wire::codec::{Field, Reader};
    let head = [0, 90, 0, 1, 0, 0, 0, 7, 0, 0, 0, 2, group.len() as u8 + 1];
    let frame = [&head[..], group.as_bytes(), &[0, 0, 0]].concat();
    let mut stream = tokio::net::TcpStream::connect(at).await.unwrap();
    let body = wire::exchange(&mut stream, &frame).await.unwrap().slice(5..);
    let group = Ours::read(&mut Reader::new(body, 1, true)).unwrap().groups.remove(0);
    assert_eq!(said(group.error_code), "ok");
    group.topics.iter().flat_map(|topic| &topic.partitions).map(|it| (it.start_offset, it.lag)).collect()
}

async fn delete_group(at: &str, group: &str) -> String {
    said(call(at, 2, with!(DeleteGroupsRequest, groups_names: vec![name(group)])).await.results[0].error_code)
}

async fn commit(at: &str, group: &str, member: &str, epoch: i32) -> String {
    let offset = one!(offset_commit_request::OffsetCommitRequestPartition, committed_offset: 9);
    let topics = one!(offset_commit_request::OffsetCommitRequestTopic, name: name("t"), partitions: offset);
    let request = with!(OffsetCommitRequest, group_id: name(group), member_id: name(member), generation_id_or_member_epoch: epoch, topics: topics);
    said(call(at, 9, request).await.topics[0].partitions[0].error_code)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_member_gets_all_partitions_and_stale_epochs_are_fenced() {
    let (dir, running, at) = start().await;
    create(&at, "t", "").await;
    let ok = |epoch, partitions: Option<i32>| {
        ("ok".to_string(), epoch, partitions.map(|count| (0..count).collect()))
    };
    assert_eq!(hear(&at, beat("q", "a", 0)).await, ok(2, Some(2)));
    assert_eq!(hear(&at, beat("q", "a", 2)).await, ok(2, None));
    assert_eq!(hear(&at, beat("q", "b", 0)).await, ok(3, Some(2)));
    let more =
        one!(create_partitions_request::CreatePartitionsTopic, name: name("t"), count: 3, assignments: None);
    call(&at, 3, with!(CreatePartitionsRequest, topics: more, timeout_ms: 60_000)).await;
    assert_eq!(hear(&at, beat("q", "b", 3)).await, ok(4, Some(3)));
    assert_eq!(hear(&at, beat("q", "b", 3)).await, ok(4, Some(3)), "the answer was lost");
    let huge = Some((0..5000).map(|number| name(&format!("{number:01000}"))).collect());
    for (request, error) in [
        (beat("q", "b", 2), "FencedMemberEpoch"),
        (beat("q", "b", 5), "FencedMemberEpoch"),
        (beat("q", "c", 4), "UnknownMemberId"),
        (beat("q", "c", LEAVE), "UnknownMemberId"),
        (beat("none", "a", 1), "GroupIdNotFound"),
        (beat("q", "b", -2), "InvalidRequest"),
        (beat("", "b", 0), "InvalidRequest"),
        (beat(&"g".repeat(256), "b", 0), "InvalidRequest"),
        (beat("q", &"c".repeat(37), 0), "InvalidRequest"),
        (beat("q", "c", 0).with_subscribed_topic_names(Some(Vec::new())), "InvalidRequest"),
    ] {
        assert_eq!(hear(&at, request.clone()).await.0, error, "{request:?}");
    }
    let too_large =
        beat("q", "b", 4).with_subscribed_topic_names(huge.map(|all: Vec<_>| all[..3000].to_vec()));
    assert_eq!(hear(&at, too_large.clone()).await.0, "ok");
    assert_eq!(
        hear(&at, too_large.with_member_id(name("c")).with_member_epoch(0)).await.0,
        "GroupMaxSizeReached"
    );
    assert_eq!(hear(&at, beat("q", "b", LEAVE)).await, ok(LEAVE, None));

    running.stop().await;
    let running = Running::start(dir.path()).await;
    let at = running.address();
    until("a coordinator", async || described(&at, "q").await.error_code == 0).await;
    assert_eq!(hear(&at, beat("q", "a", 2)).await, ok(6, Some(3)), "a restart keeps the members");
    let group = described(&at, "q").await;
    assert_eq!((&*group.group_state, group.group_epoch, group.members.len()), ("Stable", 6, 1));
    assert_eq!(group.members[0].assignment.topic_partitions[0].partitions, [0, 1, 2]);
    let listed =
        call(&at, 5, with!(ListGroupsRequest, types_filter: vec![name("Share")])).await.groups.remove(0);
    assert_eq!(
        [&*listed.group_type, &*listed.protocol_type, &*listed.group_state],
        ["share", "share", "Stable"]
    );
    assert_eq!(delete_group(&at, "q").await, "NonEmptyGroup");
    hear(&at, beat("q", "a", LEAVE)).await;
    assert_eq!(delete_group(&at, "q").await, "ok");
    assert_eq!(said(described(&at, "q").await.error_code), "GroupIdNotFound");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_member_is_removed_after_the_session_timeout_of_its_group() {
    use incremental_alter_configs_request::*;
    let (_dir, running, at) = start().await;
    assert_eq!(call(&at, 1, beat("shortened", "a", 0)).await.heartbeat_interval_ms, 5000);
    for group in ["shortened", "short"] {
        let configs =
            one!(AlterableConfig, name: name("share.session.timeout.ms"), value: Some(name("1000")));
        let resources =
            one!(AlterConfigsResource, resource_type: 32, resource_name: name(group), configs: configs);
        let altered = call(&at, 1, with!(IncrementalAlterConfigsRequest, resources: resources)).await;
        assert_eq!(altered.responses[0].error_message, None);
    }
    assert!(call(&at, 1, beat("short", "a", 0)).await.heartbeat_interval_ms < 1000);
    until("the member is removed", async || &*described(&at, "short").await.group_state == "Empty").await;
    assert_eq!(hear(&at, beat("short", "a", 2)).await.0, "UnknownMemberId");
    assert_eq!(hear(&at, beat("shortened", "a", 2)).await.0, "ok", "it had not heard the new interval");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_of_one_kind_of_group_leave_the_other_kind_alone() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    assert_eq!(alter(&at, "q", "t", &[(0, 0)]).await, ["ok", "ok"]);
    let producer =
        with!(InitProducerIdRequest, transactional_id: Some(name("x")), transaction_timeout_ms: 60_000);
    let producer = call(&at, 4, producer).await;
    for (member, epoch) in [("", -1), ("a", 2)] {
        assert_eq!(commit(&at, "q", member, epoch).await, "GroupIdNotFound");
        let offset = one!(txn_offset_commit_request::TxnOffsetCommitRequestPartition, committed_offset: 9);
        let topics =
            one!(txn_offset_commit_request::TxnOffsetCommitRequestTopic, name: name("t"), partitions: offset);
        let request = with!(TxnOffsetCommitRequest, transactional_id: name("x"), producer_id: producer.producer_id, producer_epoch: producer.producer_epoch,
            group_id: name("q"), member_id: name(member), generation_id_or_member_epoch: epoch, topics: topics);
        assert_eq!(said(call(&at, 5, request).await.topics[0].partitions[0].error_code), "GroupIdNotFound");
        let topics =
            one!(offset_delete_request::OffsetDeleteRequestTopic, name: name("t"), partitions: one!());
        let deleted = call(&at, 0, with!(OffsetDeleteRequest, group_id: name("q"), topics: topics)).await;
        assert_eq!(said(deleted.error_code), "GroupIdNotFound");
        let fetched = call(&at, 7, with!(OffsetFetchRequest, group_id: name("q"), topics: None)).await;
        assert_eq!((fetched.error_code, fetched.topics.len()), (0, 0));
        let protocols = one!(join_group_request::JoinGroupRequestProtocol, name: name("range"));
        let join = with!(JoinGroupRequest, group_id: name("q"), session_timeout_ms: 10_000, protocol_type: name("consumer"), protocols: protocols);
        assert_eq!(said(call(&at, 3, join).await.error_code), "InconsistentGroupProtocol");
        let leave = with!(LeaveGroupRequest, group_id: name("q"), member_id: name("a"));
        assert_eq!(said(call(&at, 2, leave).await.error_code), "UnknownMemberId");
        let heartbeat =
            with!(ConsumerGroupHeartbeatRequest, group_id: name("q"), member_id: name("a"), member_epoch: 2);
        for request in [heartbeat, transactions::joining("b", 1000).with_group_id(name("q"))] {
            assert_eq!(said(call(&at, 1, request).await.error_code), "GroupIdNotFound");
        }
        let classic = call(&at, 5, with!(DescribeGroupsRequest, groups: vec![name("q")])).await;
        assert_eq!(&*classic.groups[0].group_state, "Dead");
        let consumer = call(&at, 1, with!(ConsumerGroupDescribeRequest, group_ids: vec![name("q")])).await;
        assert_eq!(said(consumer.groups[0].error_code), "GroupIdNotFound");
        // The second round finds a member.
        assert_eq!(hear(&at, beat("q", "a", 0)).await.1, 2);
    }
    assert_eq!(starts(&at, "q").await, [(0, 0), (-1, -1)]);

    assert_eq!(commit(&at, "readers", "", -1).await, "ok");
    assert_eq!(hear(&at, beat("readers", "a", 0)).await.0, "GroupIdNotFound");
    assert_eq!(said(described(&at, "readers").await.error_code), "GroupIdNotFound");
    assert_eq!(alter(&at, "readers", "t", &[(0, 0)]).await, ["GroupIdNotFound"]);
    assert_eq!(delete_offsets(&at, "readers").await, ["GroupIdNotFound"]);
    assert_eq!(starts(&at, "readers").await, []);
    assert_eq!(get(&running, "/v1/groups/readers").await["offsets"][0]["offset"], 9);

    describe(&at, "__consumer_offsets").await;
    let keys = || pipe(&["consume", "__consumer_offsets", "--server", &at, "--format", "{key}\\n"], b"");
    until("the consumer group is shown", async || keys().contains("readers")).await;
    assert!(!keys().contains('q'), "{}", keys());
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_offsets_change_only_while_the_group_is_empty() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    produce(&at, "t", batch_at(&[1; 10])).await;
    assert_eq!(delete_offsets(&at, "q").await, ["GroupIdNotFound"]);
    assert_eq!(alter(&at, &"g".repeat(255), "t", &[(0, 0)]).await, ["ok", "ok"]);
    assert_eq!(alter(&at, &"g".repeat(256), "t", &[(0, 0)]).await, ["InvalidRequest"]);
    let altered = alter(&at, "q", "t", &[(0, 4), (1, -2), (2, 0), (-1, 0)]).await;
    assert_eq!(altered, ["ok", "ok", "InvalidRequest", "UnknownTopicOrPartition", "UnknownTopicOrPartition"]);
    assert_eq!(alter(&at, "q", "none", &[(0, 4)]).await, ["ok", "UnknownTopicOrPartition"]);
    assert_eq!((&*described(&at, "q").await.group_state, starts(&at, "q").await), ("Empty", vec![(4, 6)]));
    let negative = json!({"offsets": [{"topic": "t", "partition": 0, "offset": -1}]});
    assert_eq!(http::call(&running, "PATCH", "/v1/groups/q", JSON, &negative).await.0, 400);

    hear(&at, beat("q", "a", 0)).await;
    assert_eq!(alter(&at, "q", "t", &[(0, 0)]).await, ["NonEmptyGroup"]);
    assert_eq!(delete_offsets(&at, "q").await, ["NonEmptyGroup"]);
    for (path, body) in
        [("reset", json!({"topic": "t", "to": "end"})), ("delete-offsets", json!({"topic": "t"}))]
    {
        assert_eq!(http::call(&running, "POST", &format!("/v1/groups/q/{path}"), JSON, &body).await.0, 409);
    }
    hear(&at, beat("q", "a", LEAVE)).await;
    assert_eq!(starts(&at, "q").await, [(4, 6)]);
    assert_eq!(alter(&at, "q", "t", &[(0, -1), (1, 0)]).await, ["ok"; 3]);
    assert_eq!(starts(&at, "q").await, [(0, 0)]);
    assert_eq!(delete_offsets(&at, "q").await, ["ok", "ok"]);
    assert_eq!(delete_offsets(&at, "q").await, ["ok", "UnknownTopicOrPartition"]);
    assert_eq!(starts(&at, "q").await, []);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn share_groups_are_offered_only_when_all_nodes_know_them() {
    let offered = async |running: &Running| {
        let versions = call(&running.address(), 3, with!(ApiVersionsRequest)).await;
        let keys =
            versions.api_keys.iter().filter(|api| api.api_key >= ShareGroupHeartbeatRequest::KEY).count();
        (keys, versions.finalized_features.iter().any(|feature| &*feature.name == "share.version"))
    };
    let dir = tempfile::tempdir().unwrap();
    let new = Running::join(&dir.path().join("1"), "n1", &[]).await;
    assert_eq!(offered(&new).await, (7, true));
    let (level, first) = (proglog_node::meta::GROUP_LEVEL - 1, [new.nodes_address.as_str()]);
    let old =
        Running::join_with_level(level, "127.0.0.1:0", &dir.path().join("2"), "n2", &first).await.unwrap();
    until("nothing is offered", async || offered(&new).await == (0, false)).await;
    assert_eq!(hear(&new.address(), beat("q", "a", 0)).await.0, "UnsupportedVersion");
    assert_eq!(alter(&new.address(), "q", "t", &[(0, 0)]).await, ["UnsupportedVersion"]);
    stop_all([old, new]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_members_stay_when_another_node_coordinates() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = crate::cluster::start(dir.path(), 3).await;
    let coordinator = async |nodes: &[Running]| {
        let find = || nodes.iter().position(|it| it.node.meta().coordinating_term().is_some());
        until("a coordinator", async || find().is_some()).await;
        find().unwrap()
    };
    let first = coordinator(&nodes).await;
    let (at, other) = (nodes[first].address(), nodes[(first + 1) % 3].address());
    create(&at, "t", "").await;
    assert_eq!(hear(&at, beat("q", "a", 0)).await.1, 2);
    assert_eq!(hear(&at, beat("q", "b", 0)).await.1, 3);
    for request in [beat("q", "b", 3), beat("q", "b", 9), beat("q", "c", 0), beat("none", "a", 1)] {
        assert_eq!(hear(&other, request).await.0, "NotCoordinator");
    }
    assert_eq!(said(described(&other, "q").await.error_code), "NotCoordinator");
    assert_eq!(alter(&other, "q", "t", &[(0, 0)]).await, ["NotCoordinator"]);
    nodes.remove(first).stop().await;
    let at = nodes[coordinator(&nodes).await].address();
    assert_eq!(hear(&at, beat("q", "b", 3)).await, ("ok".into(), 3, None));
    assert_eq!(hear(&at, beat("q", "a", 2)).await, ("ok".into(), 3, Some(vec![0, 1])));
    stop_all(nodes).await;
}

/// Acquires exactly this many records.
async fn acquire(worker: &mut ShareConsumer, count: u64) -> proglog::client::LockedRecords {
    loop {
        let mut locked = worker.fetch(count).await.unwrap();
        if let found @ 1.. = locked.take().len() {
            assert_eq!(found as u64, count);
            return locked;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_node_shows_the_backlog_the_records_in_flight_and_the_redeliveries() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = crate::cluster::start(dir.path(), 2).await;
    let at = nodes[0].address();
    pipe(&["topic", "create", "t", "--partitions", "1", "--server", &at], b"");
    pipe(&["produce", "t", "--server", &at], "job\n".repeat(10).as_bytes());
    let coordinator =
        || nodes.iter().find(|it| it.node.meta().coordinating_term().is_some()).map(Running::address);
    until("the queue is created", async || match coordinator() {
        Some(at) => alter(&at, "q", "t", &[(0, 0)]).await == ["ok", "ok"],
        None => false,
    })
    .await;
    let mut slow = ShareConsumer::join(nodes[0].client().await, "q", &["t"], false).await.unwrap();
    let mut quick = ShareConsumer::join(nodes[1].client().await, "q", &["t"], false).await.unwrap();
    let _held = acquire(&mut slow, 2).await;
    let locked = acquire(&mut quick, 4).await;
    quick.acknowledge(locked, 3).await.unwrap();
    let _again = acquire(&mut quick, 1).await;

    let figures = |row: &Value, lag: &str| json!([row[lag], row["in_flight"], row["redeliveries"]]);
    for running in &nodes {
        until("all agree", async || {
            let (listed, group) = (get(running, "/v1/groups").await, get(running, "/v1/groups/q").await);
            let (console, metrics) =
                (get(running, "/v1/lags?group=q").await, get(running, "/v1/metrics").await);
            let lags =
                metrics["nodes"].as_array().unwrap().iter().filter_map(|it| it["group_lags"]["q"].as_u64());
            let shown = [
                figures(&listed["groups"][0], "lag"),
                figures(&group["partitions"][0], "lag"),
                figures(&console["lags"][0], "records"),
                figures(&console["lags"][0]["partitions"][0], "records"),
            ];
            shown.iter().all(|one| *one == json!([7, 3, 1]))
                && lags.sum::<u64>() == 7
                && group["type"] == "share"
        })
        .await;
    }
    let in_flight = nodes.iter().flat_map(|running| running.node.admin().records_in_flight());
    assert_eq!(Vec::from_iter(in_flight), [("q".to_string(), 3)]);
    assert_eq!(starts(&coordinator().unwrap(), "q").await, [(0, 7)]);
    let last_words = |arguments: &[&str]| {
        let printed = pipe(&[arguments, &["--server", &at]].concat(), b"");
        Vec::from_iter(printed.lines().last().unwrap().split_whitespace()).join(" ")
    };
    assert_eq!(last_words(&["group", "list"]), "q Stable 2 7 share 3 1");
    assert_eq!(last_words(&["group", "describe", "q"]), "t 0 0 7 3 1");
    let reset = |to| last_words(&["group", "reset", "q", "--topic", "t", "--to", to, "--dry-run", "--json"]);
    let change = |to| serde_json::from_str::<Value>(&reset(to)).unwrap()["changes"][0].clone();
    assert_eq!([&change("beginning")["read_again"], &change("end")["skipped"]], [3, 7]);
    slow.close().await.unwrap();
    quick.close().await.unwrap();
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_backlog_follows_the_isolation_level() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    assert_eq!(alter(&at, "q", "t", &[(0, 0)]).await, ["ok", "ok"]);
    let backlog = async || {
        let row = get(&running, "/v1/groups/q").await["partitions"][0].clone();
        json!([row["lag"], row["is_exact"], row["end_offset"]])
    };
    let mut writer = transactions::Transactional::new(&running, "id", 600_000).await;
    writer.write("committed").await.unwrap();
    assert_eq!(writer.end(true).await, "ok");
    writer.write_first("t", "open").await.unwrap();
    produce(&at, "t", batch_at(&[1])).await;
    assert_eq!(backlog().await, json!([3, true, 4]));
    assert_eq!(writer.end(false).await, "ok");
    until("the markers count", async || backlog().await == json!([5, false, 5])).await;
    pipe(&["group", "settings", "q", "-c", "share.isolation.level=read_committed", "--server", &at], b"");
    assert_eq!(backlog().await, json!([2, true, 5]));
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_accepts_what_it_has_printed_and_nothing_else() {
    let (_dir, running, at) = start().await;
    let run =
        |arguments: &[&str], input: &str| pipe(&[arguments, &["--server", &at]].concat(), input.as_bytes());
    let consume = |more: &[&str]| run(&[&["consume", "t", "--queue", "q"], more].concat(), "");
    let status = |more: &[&str]| {
        proglog(&["consume", "t", "--queue", "q", "--server", &at]).args(more).output().unwrap()
    };
    assert_eq!(status(&[]).status.code(), Some(1), "there is no such topic");
    assert_eq!(get(&running, "/v1/groups").await["groups"], json!([]));
    assert_eq!(status(&["--where", "1"]).status.code(), Some(2), "other workers would never get the rest");
    run(&["topic", "create", "t", "--partitions", "1"], "");
    run(&["produce", "t"], "old\n");
    let first = status(&[]);
    assert!(first.stdout.is_empty() && text(&first.stderr).contains("the queue is new to t"), "{first:?}");

    // More runs than a record has deliveries.
    run(&["produce", "t"], "1\n2\n3\n4\n5\n6\n7\n8\n9\n");
    for job in 1..=7 {
        assert_eq!(consume(&["-n", "1"]), format!("{job}\n"));
    }
    if let Ok(full) = std::fs::File::options().write(true).open("/dev/full") {
        let failed =
            proglog(&["consume", "t", "--queue", "q", "--server", &at]).stdout(full).output().unwrap();
        assert_eq!(failed.status.code(), Some(3), "{failed:?}");
    }
    assert_eq!([consume(&[]), consume(&[])], ["8\n9\n", ""]);
    let as_group = proglog(&["consume", "t", "--group", "q", "--server", &at]).output().unwrap();
    assert!(text(&as_group.stderr).contains("is a queue"), "{as_group:?}");
    run(&["group", "delete", "q"], "");
    consume(&["-n", "0"]);
    run(&["group", "reset", "q", "--topic", "t", "--to", "beginning"], "");
    assert_eq!(consume(&[]).lines().count(), 10);
    run(&["group", "delete", "q"], "");
    run(&["group", "settings", "q", "-c", "share.auto.offset.reset=earliest"], "");
    let all = status(&[]);
    assert!(text(&all.stdout).lines().count() == 10 && !text(&all.stderr).contains("is new"), "{all:?}");
    run(&["group", "delete", "q"], "");
    let long = proglog(&["consume", "t", "--queue", &"g".repeat(256), "--server", &at]).output().unwrap();
    assert!(text(&long.stderr).contains("at most 255 bytes"), "{long:?}");
    run(&["consume", "t", "--group", "q"], "");
    assert!(text(&status(&[]).stderr).contains("is a consumer group"));
    running.stop().await;
}
