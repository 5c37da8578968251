//! Groups that change their protocol while they run, and the settings of groups.

use bytes::Bytes;
use serde_json::json;

use super::transactions::{Transactional, joining};
use super::*;
use crate::command::Serving;
use crate::http::JSON;
use crate::running::{stop_all, until};

const GROUP: i8 = 32;
const SESSION: &str = "consumer.session.timeout.ms";

/// Some partitions of `t`, as the classic protocol lists them.
fn listed(partitions: &[i32]) -> Vec<u8> {
    let numbers =
        [partitions.len() as i32].into_iter().chain(partitions.iter().copied()).flat_map(i32::to_be_bytes);
    b"\0\0\0\x01\0\x01t".iter().copied().chain(numbers).collect()
}

fn assignment(partitions: &[i32]) -> Bytes {
    [&b"\0\0"[..], &listed(partitions), &[0xff; 4]].concat().into()
}

/// A static, cooperative member of the group `members`.
#[derive(Clone, Default)]
struct Classic {
    id: String,
    generation: i32,
    instance_id: Option<&'static str>,
    rebalance_timeout_ms: Option<i32>,
}

impl Classic {
    async fn join(&mut self, at: &str, owned: &[i32]) -> JoinGroupResponse {
        let metadata = [&b"\0\x01\0\0\0\x01\0\x01t\xff\xff\xff\xff"[..], &listed(owned)].concat();
        let protocols = one!(join_group_request::JoinGroupRequestProtocol, name: name("sticky"), metadata: metadata.into());
        let request = with!(JoinGroupRequest, group_id: name("members"), member_id: name(&self.id), group_instance_id: Some(name(self.instance_id.unwrap_or("old"))),
            session_timeout_ms: 600_000, rebalance_timeout_ms: self.rebalance_timeout_ms.unwrap_or(600_000), protocol_type: name("consumer"), protocols: protocols);
        let joined = call(at, 7, request).await;
        if joined.error_code == 0 {
            (self.id, self.generation) = (joined.member_id.to_string(), joined.generation_id);
        }
        joined
    }

    /// If it leads, it takes both partitions.
    async fn sync(&self, at: &str) -> Bytes {
        let all = one!(sync_group_request::SyncGroupRequestAssignment, member_id: name(&self.id), assignment: assignment(&[0, 1]));
        let request = with!(SyncGroupRequest, group_id: name("members"), member_id: name(&self.id), generation_id: self.generation, assignments: all);
        call(at, 4, request).await.assignment
    }

    async fn heartbeat(&self, at: &str) -> String {
        let request = with!(HeartbeatRequest, group_id: name("members"), member_id: name(&self.id), generation_id: self.generation);
        said(call(at, 4, request).await.error_code)
    }

    /// The errors of a plain commit and of a transactional one.
    async fn commit(&self, at: &str, partition: i32) -> [String; 2] {
        use txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic};
        let offset = one!(offset_commit_request::OffsetCommitRequestPartition, partition_index: partition);
        let topics =
            one!(offset_commit_request::OffsetCommitRequestTopic, name: name("t"), partitions: offset);
        let plain = with!(OffsetCommitRequest, group_id: name("members"), member_id: name(&self.id), generation_id_or_member_epoch: self.generation, topics: topics);
        let id = format!("{} {partition}", self.generation);
        let producer = call(
            at,
            5,
            with!(InitProducerIdRequest, transactional_id: Some(name(&id)), transaction_timeout_ms: 600_000),
        )
        .await;
        let topics = one!(TxnOffsetCommitRequestTopic, name: name("t"), partitions: one!(TxnOffsetCommitRequestPartition, partition_index: partition));
        let in_transaction = with!(TxnOffsetCommitRequest, transactional_id: name(&id), group_id: name("members"), member_id: name(&self.id),
            generation_id_or_member_epoch: self.generation, producer_id: producer.producer_id, producer_epoch: producer.producer_epoch, topics: topics);
        let plain = call(at, 8, plain).await.topics[0].partitions[0].error_code;
        [plain, call(at, 5, in_transaction).await.topics[0].partitions[0].error_code].map(said)
    }
}

/// The partitions of the member `new`, which speaks KIP-848.
async fn granted(at: &str) -> Vec<i32> {
    let answer = call(at, 1, joining("new", 600_000)).await;
    assert_eq!(answer.error_message, None);
    answer.assignment.unwrap().topic_partitions.into_iter().flat_map(|topic| topic.partitions).collect()
}

/// The node that answers a member's heartbeat in this way.
async fn coordinator(nodes: &[Running], member: &Classic, expected: &str) -> usize {
    let found = std::cell::Cell::new(None);
    until("a node coordinates", async || {
        for (index, node) in nodes.iter().enumerate() {
            if member.heartbeat(&node.address()).await == expected {
                found.set(Some(index));
            }
        }
        found.get().is_some()
    })
    .await;
    found.get().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_live_group_goes_to_kip_848_and_back_across_a_failover() {
    let dir = tempfile::tempdir().unwrap();
    let (mut nodes, mut old) = (crate::cluster::start(dir.path(), 3).await, Classic::default());
    let first = coordinator(&nodes, &old, "UnknownMemberId").await;
    let at = nodes[first].address();
    create(&at, "t", "").await;
    old.join(&at, &[]).await;
    assert_eq!(old.sync(&at).await, assignment(&[0, 1]));

    assert_eq!(granted(&at).await, [0; 0]);
    assert_eq!(old.heartbeat(&at).await, "RebalanceInProgress");
    assert_eq!(old.join(&at, &[0, 1]).await.leader.as_str(), "");
    assert_eq!(old.sync(&at).await, assignment(&[0]));
    assert_eq!(old.commit(&at, 1).await, ["ok"; 2], "it still has the partition that it gives up");

    nodes.remove(first).stop().await;
    let at = nodes[coordinator(&nodes, &old, "RebalanceInProgress").await].address();
    assert_eq!(granted(&at).await, [0; 0]);
    let before = old.clone();
    old.join(&at, &[0]).await;
    assert_eq!((old.sync(&at).await, granted(&at).await), (assignment(&[0]), vec![1]));
    assert_eq!(old.heartbeat(&at).await, "ok");
    assert_eq!(old.commit(&at, 0).await, ["ok"; 2]);
    assert_eq!(before.commit(&at, 1).await, ["IllegalGeneration"; 2]);
    let described = call(&at, 1, with!(ConsumerGroupDescribeRequest, group_ids: vec![name("members")])).await;
    assert_eq!(Vec::from_iter(described.groups[0].members.iter().map(|member| member.member_type)), [0, 1]);

    let members = ["new", "nobody"].map(|id| with!(leave_group_request::MemberIdentity, member_id: name(id)));
    let left =
        call(&at, 4, with!(LeaveGroupRequest, group_id: name("members"), members: members.into())).await;
    assert_eq!(
        Vec::from_iter(left.members.iter().map(|member| said(member.error_code))),
        ["ok", "UnknownMemberId"]
    );
    old.join(&at, &[0]).await;
    until("the group is classic", async || {
        call(&at, 5, with!(ListGroupsRequest)).await.groups[0].group_type == *"classic"
    })
    .await;
    assert_eq!(old.heartbeat(&at).await, "RebalanceInProgress");
    assert_eq!(old.commit(&at, 1).await, ["ok"; 2]);
    assert_eq!(old.join(&at, &[0, 1]).await.leader.as_str(), old.id);
    assert_eq!(old.sync(&at).await, assignment(&[0, 1]));
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_static_member_keeps_its_partitions_when_it_returns_with_the_other_protocol() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    let mut old = Classic::default();
    old.join(&at, &[]).await;
    old.sync(&at).await;
    let successor = joining("new", 600_000).with_instance_id(Some(name("old")));
    assert_eq!(call(&at, 1, successor).await.assignment.unwrap().topic_partitions[0].partitions, [0, 1]);
    assert_eq!(said(old.join(&at, &[0, 1]).await.error_code), "FencedInstanceId");

    // Another member keeps the group from becoming a classic one.
    call(&at, 1, joining("idle", 600_000).with_subscribed_topic_names(Some(Vec::new()))).await;
    let mut returned = Classic::default();
    returned.join(&at, &[]).await;
    assert_eq!(returned.sync(&at).await, assignment(&[0, 1]));
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_that_waits_during_the_upgrade_succeeds() {
    let ((_dir, running, at), mut old) = (start().await, Classic::default());
    create(&at, "t", "").await;
    old.join(&at, &[]).await;
    old.sync(&at).await;
    let mut second = Classic { instance_id: Some("second"), ..Classic::default() };
    let (joined, _) = tokio::join!(second.join(&at, &[]), async {
        until("the rebalance begins", async || old.heartbeat(&at).await == "RebalanceInProgress").await;
        granted(&at).await
    });
    assert_eq!(said(joined.error_code), "ok");
    assert_eq!(second.sync(&at).await.as_ref(), b"\0\0\0\0\0\0\xff\xff\xff\xff", "the first still has all");
    assert_eq!(running.node.meta().read(|state| state.members_of("members")), 3);
    running.stop().await;
}

async fn set(at: &str, setting: &str, value: &str) -> String {
    use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let configs = one!(AlterableConfig, name: name(setting), value: Some(name(value)));
    let resources =
        one!(AlterConfigsResource, resource_type: GROUP, resource_name: name("members"), configs: configs);
    said(
        call(at, 1, with!(IncrementalAlterConfigsRequest, resources: resources)).await.responses[0]
            .error_code,
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_precede_their_group_and_take_effect_after_a_restart() {
    let (dir, running, at) = start().await;
    assert_eq!([set(&at, SESSION, "1800").await, set(&at, SESSION, "soon").await], ["ok", "InvalidConfig"]);
    running.stop().await;
    let running = Running::start(dir.path()).await;
    let at = running.address();
    assert!(settings(&at, GROUP, "members").await.contains(&format!("{SESSION}=1800")));
    let listed = async || {
        call(&at, 1, with!(ListConfigResourcesRequest, resource_types: vec![GROUP]))
            .await
            .config_resources
            .len()
    };
    assert_eq!(call(&at, 1, joining("silent", 600_000)).await.heartbeat_interval_ms, 200);
    until("the session ends", async || running.node.meta().read(|state| state.members_of("members")) == 0)
        .await;
    assert_eq!(listed().await, 1);
    let nothing = one!(alter_configs_request::AlterConfigsResource, resource_type: GROUP, resource_name: name("members"));
    call(&at, 2, with!(AlterConfigsRequest, resources: nothing)).await;
    assert_eq!(listed().await, 0);
    let (status, refusal) = crate::http::call(
        &running,
        "PATCH",
        "/v1/groups/g/settings",
        JSON,
        &json!({"settings": {"colour": "red"}}),
    )
    .await;
    assert!(status == 400 && refusal.to_string().contains("colour"), "{refusal}");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_timeout_counts_only_once_the_member_has_been_told() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    let has = |id: &str| {
        running.node.meta().read(|state| state.assigned_groups()["members"].members.contains_key(id))
    };
    set(&at, SESSION, "600000").await;
    granted(&at).await;
    set(&at, SESSION, "1800").await;
    let mut old = Classic { rebalance_timeout_ms: Some(1), ..Classic::default() };
    old.join(&at, &[]).await;
    assert_eq!(said(call(&at, 1, joining("silent", 600_000)).await.error_code), "ok");
    until("the short session ends", async || !has("silent")).await;
    assert_eq!(old.heartbeat(&at).await, "RebalanceInProgress");
    until("the member that does not join again is removed", async || !has(&old.id)).await;
    assert!(has("new"));
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_classic_member_of_a_mixed_group_gets_a_topic_that_is_created_later() {
    let ((_dir, running, at), mut old) = (start().await, Classic::default());
    set(&at, SESSION, "600000").await;
    call(&at, 1, joining("idle", 600_000).with_subscribed_topic_names(Some(Vec::new()))).await;
    old.join(&at, &[]).await;
    assert_eq!(old.heartbeat(&at).await, "ok");
    create(&at, "t", "").await;
    until("it is called", async || old.heartbeat(&at).await == "RebalanceInProgress").await;
    old.join(&at, &[]).await;
    assert_eq!(old.sync(&at).await, assignment(&[0, 1]));
    running.stop().await;
}

#[test]
fn a_command_shows_and_changes_the_settings() {
    let dir = tempfile::tempdir().unwrap();
    let node = Serving::start(dir.path(), 0);
    let row = |flags: &str| {
        let shown = node.call(&format!("group settings g{flags}"), "");
        let row = shown.lines().find(|line| line.starts_with(SESSION)).unwrap();
        row.split_whitespace().skip(1).collect::<Vec<_>>().join(" ")
    };
    let rows =
        [format!(" -c {SESSION}=1m"), String::new(), format!(" --unset {SESSION}")].map(|flags| row(&flags));
    assert_eq!(rows, ["60000 group", "60000 group", "45000 default"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_and_conversions_wait_for_the_last_old_node() {
    let dir = tempfile::tempdir().unwrap();
    let first = Running::join(&dir.path().join("n1"), "n1", &[]).await;
    let second =
        Running::join_with_level(13, "127.0.0.1:0", &dir.path().join("n2"), "n2", &[&first.nodes_address])
            .await;
    let (nodes, mut old) = ([first, second.unwrap()], Classic::default());
    let at = nodes[coordinator(&nodes, &old, "UnknownMemberId").await].address();
    assert_eq!(set(&at, SESSION, "50000").await, "InvalidConfig");
    old.join(&at, &[]).await;
    assert_eq!(said(call(&at, 1, joining("new", 1000)).await.error_code), "GroupIdNotFound");
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_is_deleted_with_the_offsets_that_a_transaction_holds() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    let mut producer = Transactional::new(&running, "id", 600_000).await;
    producer.commit_offset(5).await;
    let deleted = call(&at, 2, with!(DeleteGroupsRequest, groups_names: vec![name("readers")])).await;
    assert_eq!([said(deleted.results[0].error_code), producer.end(true).await], ["ok"; 2]);
    assert!(running.node.meta().read(|state| state.group("readers").is_none()));
    running.stop().await;
}
