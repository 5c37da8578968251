//! Replication throttles. A rate of 0 holds a replica back until the rate changes, so no test depends on a speed.

use super::operators::{brokers, reassign, until_placed};
use super::*;
use crate::cluster::append_when_led;
use crate::running::{stop_all, until};

const LEADER: &str = "leader.replication.throttled.rate";
const FOLLOWER: &str = "follower.replication.throttled.rate";
const BROKER: i8 = 4;
/// Three times what a leader caches.
const BACKLOG: i64 = 30;

async fn alter(at: &str, broker: &str, key: &str, rate: Option<&str>) -> String {
    use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};

    let configs = one!(AlterableConfig, config_operation: i8::from(rate.is_none()), name: name(key), value: rate.map(name));
    let resources =
        one!(AlterConfigsResource, resource_type: BROKER, resource_name: name(broker), configs: configs);
    said(
        call(at, 1, with!(IncrementalAlterConfigsRequest, resources: resources)).await.responses[0]
            .error_code,
    )
}

async fn rates(at: &str, broker: &str) -> String {
    let all = settings(at, BROKER, broker).await;
    let rates = all.iter().filter_map(|it| it.split_once(".replication.throttled.rate"));
    rates.map(|(side, rate)| format!("{side}{rate}")).collect::<Vec<_>>().join(" ")
}

/// Creates the topic `t` with one partition, all of whose replicas may be throttled.
async fn create_on(at: &str, ids: &[i32]) {
    let listed = "leader.replication.throttled.replicas=* follower.replication.throttled.replicas=*";
    let assignments = one!(create_topics_request::CreatableReplicaAssignment, broker_ids: brokers(ids));
    let topics = vec![new_topic("t", listed).with_num_partitions(-1).with_assignments(assignments)];
    assert_eq!(call(at, 7, with!(CreateTopicsRequest, topics: topics)).await.topics[0].error_code, 0);
    until_placed(at, ids).await;
}

async fn fill(leader: &Running) {
    for _ in 0..BACKLOG {
        append_when_led(&leader.node, "t", &vec![7; 100 << 10]).await.unwrap();
    }
}

/// Waits until a learner lacks the whole backlog, and yet does not count as stuck.
async fn until_held_back(leader: &Running, learner: u64) {
    let partition = leader.node.partition("t", 0).await.unwrap();
    until("the learner waits", async || {
        let (lagging, status) = (partition.group().lagging_learners(), partition.group().status());
        status.learners.contains(&learner)
            && status.lags.get(&learner).is_none_or(|lag| *lag >= BACKLOG as u64)
            && lagging.is_empty()
            && partition.group().lagging_learners().is_empty()
    })
    .await;
}

#[tokio::test]
async fn rates_are_validated_described_and_survive_a_restart() {
    let (dir, running, at) = start().await;
    for wrong in ["-1", "fast", "1.5", "9223372036854775808"] {
        assert_eq!(alter(&at, "1", LEADER, Some(wrong)).await, "InvalidRequest", "{wrong}");
    }
    for stranger in ["2", "x"] {
        assert_eq!(alter(&at, stranger, LEADER, Some("1")).await, "InvalidRequest");
    }
    assert_eq!(alter(&at, "", LEADER, Some("10")).await, "ok");
    assert_eq!(alter(&at, "", FOLLOWER, Some("20")).await, "ok");
    assert_eq!(alter(&at, "1", LEADER, Some("30")).await, "ok");
    assert_eq!(alter(&at, "x", LEADER, None).await, "ok");
    running.stop().await;

    let running = Running::start(dir.path()).await;
    let at = running.address();
    assert_eq!(
        [rates(&at, "").await, rates(&at, "1").await],
        ["leader=10 follower=20", "leader=30 follower=20"]
    );
    let resources =
        one!(alter_configs_request::AlterConfigsResource, resource_type: BROKER, resource_name: name(""));
    assert_eq!(
        call(&at, 2, with!(AlterConfigsRequest, resources: resources)).await.responses[0].error_code,
        0
    );
    assert_eq!([rates(&at, "").await, rates(&at, "1").await], ["", "leader=30"]);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_keeps_to_the_rate_of_either_side_while_writes_continue() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = crate::cluster::start(dir.path(), 2).await;
    let at = nodes[0].address();
    create_on(&at, &[1]).await;
    // Node 1 first sends the partition, and then receives it.
    for (from, to, key, next_rate) in [(0, 2, LEADER, None), (1, 1, FOLLOWER, Some("5000000"))] {
        let partition = nodes[from].node.partition("t", 0).await.unwrap();
        until("it has one replica", async || partition.group().members().is_some_and(|all| all.len() == 1))
            .await;
        fill(&nodes[from]).await;
        assert_eq!(alter(&at, "1", key, Some("0")).await, "ok");
        assert_eq!(reassign(&at, Some(&[to])).await, "ok");
        until_held_back(&nodes[from], to as u64).await;
        let last = append_when_led(&nodes[from].node, "t", b"meanwhile").await.unwrap();
        until_held_back(&nodes[from], to as u64).await;
        let findings = nodes[0].node.admin().health_now().findings;
        assert!(findings.iter().any(|it| it.text.contains("throttles") && !it.is_alarm), "{findings:?}");

        assert_eq!(alter(&at, "1", key, next_rate).await, "ok");
        until_placed(&at, &[to]).await;
        assert_eq!(append_when_led(&nodes[1 - from].node, "t", b"moved").await.unwrap(), last + 1);
    }
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_writes_need_is_not_held_back() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = crate::cluster::start(dir.path(), 3).await;
    let at = nodes[0].address();
    create_on(&at, &[1, 2, 3]).await;
    assert_eq!(alter(&at, "", LEADER, Some("0")).await, "ok");
    nodes.remove(2).stop().await;
    until("node 3 leaves the ISR", async || describe(&at, "t").await.partitions[0].isr_nodes.len() == 2)
        .await;
    fill(&nodes[0]).await;
    nodes.push(Running::join(&dir.path().join("3"), "n3", &[]).await);
    until("node 3 is back", async || call(&at, 12, describing("t")).await.brokers.len() == 3).await;
    assert_eq!(describe(&at, "t").await.partitions[0].isr_nodes, brokers(&[1, 2]));

    nodes.remove(1).stop().await;
    assert_eq!(append_when_led(&nodes[0].node, "t", b"needs node 3").await.unwrap(), BACKLOG);
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rates_wait_for_the_last_old_node_and_then_keep_old_ones_out() {
    let dir = tempfile::tempdir().unwrap();
    let first = Running::join(&dir.path().join("n1"), "n1", &[]).await;
    let join = async |level: u32, node: &str| {
        Running::join_with_level(level, "127.0.0.1:0", &dir.path().join(node), node, &[&first.nodes_address])
            .await
    };
    let at = first.address();
    assert_eq!(alter(&at, "1", LEADER, None).await, "ok");
    let old = join(14, "n2").await.unwrap();
    assert_eq!([alter(&at, "", LEADER, Some("7")).await, rates(&at, "").await], ["ok", ""]);
    old.stop().await;
    let new = join(proglog::meta::LEVEL, "n2").await.unwrap();
    until("all nodes know the rate", async || {
        alter(&at, "", LEADER, Some("7")).await == "ok" && rates(&new.address(), "2").await == "leader=7"
    })
    .await;
    assert!(join(14, "n3").await.err().unwrap().to_string().contains("level 15"));
    stop_all([first, new]).await;
}
