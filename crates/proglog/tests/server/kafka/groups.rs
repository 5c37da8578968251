//! States and errors of groups.

use super::wire::{connect, send};
use super::*;
use crate::command::{self, Serving};
use crate::running::until;

/// A consumer of the topic `t`, in a version in which it joins at once.
const JOIN: i16 = 3;

fn joining() -> JoinGroupRequest {
    let protocols = one!(join_group_request::JoinGroupRequestProtocol, name: name("range"), metadata: "\0\0\0\0\0\x01\0\x01t".into());
    with!(JoinGroupRequest, group_id: name("g"), session_timeout_ms: 600_000, rebalance_timeout_ms: 600_000, protocol_type: name("consumer"), protocols: protocols)
}

async fn commit(at: &str, group: &str, member: &str, generation: i32) -> String {
    let offset = one!(offset_commit_request::OffsetCommitRequestPartition, committed_metadata: Some(name(&"ö".repeat(3000))));
    let topics = one!(offset_commit_request::OffsetCommitRequestTopic, name: name("t"), partitions: offset);
    let request = with!(OffsetCommitRequest, group_id: name(group), member_id: name(member), generation_id_or_member_epoch: generation, topics: topics);
    said(call(at, 8, request).await.topics[0].partitions[0].error_code)
}

async fn is_in(at: &str, state: &str) -> bool {
    !call(at, 4, with!(ListGroupsRequest, states_filter: vec![name(state)])).await.groups.is_empty()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_of_a_live_group_stay_until_it_is_empty() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    let delete = async |topic| {
        let topics =
            one!(offset_delete_request::OffsetDeleteRequestTopic, name: name(topic), partitions: one!());
        said(
            call(&at, 0, with!(OffsetDeleteRequest, group_id: name("g"), topics: topics)).await.topics[0]
                .partitions[0]
                .error_code,
        )
    };
    let id = call(&at, JOIN, joining()).await.member_id;
    let sync = with!(SyncGroupRequest, group_id: name("g"), member_id: id.clone(), generation_id: 1);
    assert_eq!(
        said(call(&at, 5, sync.clone().with_protocol_name(Some(name("sticky")))).await.error_code),
        "InconsistentGroupProtocol"
    );
    assert_eq!(
        said(call(&at, 5, sync.clone().with_group_instance_id(Some(name("pod")))).await.error_code),
        "UnknownMemberId"
    );
    call(&at, 5, sync).await;
    assert!(commit(&at, "g", &id, 1).await == "ok" && is_in(&at, "stable").await);
    assert_eq!([delete("t").await, delete("default").await], ["GroupSubscribedToTopic", "ok"]);
    call(&at, 2, with!(LeaveGroupRequest, group_id: name("g"), member_id: id)).await;
    assert!(is_in(&at, "Empty").await && delete("t").await == "ok");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commits_and_joins_are_taken_and_refused_as_by_kafka() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    for (group, member, generation, error) in [
        ("", "", -1, "ok"),
        (&"g".repeat(2000), "", -1, "ok"),
        ("other", "", 3, "IllegalGeneration"),
        ("other", "made-up", -1, "ok"),
        ("other", "", 3, "UnknownMemberId"),
    ] {
        assert_eq!(commit(&at, group, member, generation).await, error, "{group} {member} {generation}");
    }
    assert_eq!(said(call(&at, 4, with!(HeartbeatRequest)).await.error_code), "InvalidGroupId");
    assert_eq!(
        said(call(&at, JOIN, joining().with_session_timeout_ms(0)).await.error_code),
        "InvalidSessionTimeout"
    );

    // A second member comes before the first has shared out.
    let first = call(&at, JOIN, joining()).await;
    let mut second = connect(&running).await;
    send(&mut second, JOIN, &joining()).await;
    until("the rebalance", async || is_in(&at, "PreparingRebalance").await).await;
    assert_eq!(commit(&at, "g", &first.member_id, first.generation_id).await, "ok");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_session_timeout_is_refused_only_below_a_configured_minimum() {
    let short = joining().with_session_timeout_ms(5999);
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    assert_eq!(said(call(&at, JOIN, short.clone()).await.error_code), "ok");
    running.stop().await;

    let dir = tempfile::tempdir().unwrap();
    let mut serve = command::proglog(&["serve", "--rpc-port", "0", "--group-min-session-timeout-ms", "6000"]);
    let strict = Serving::spawn(serve.arg("--data-dir").arg(dir.path()));
    assert_eq!(said(call(&strict.server, JOIN, short).await.error_code), "InvalidSessionTimeout");
}
