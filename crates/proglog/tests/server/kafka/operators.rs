//! What the tools of operators ask for: placement, passwords, and the topic of offsets.

use std::collections::BTreeMap;

use proglog::client::{Client, Credentials, Security, Start};
use proglog::meta::{CommittedOffset, MetaCommand};

use super::*;
use crate::clients::read_all;
use crate::running::{PATIENCE, stop_all, until};

const OFFSETS: &str = "__consumer_offsets";

pub(super) fn brokers(ids: &[i32]) -> Vec<BrokerId> {
    ids.iter().copied().map(BrokerId).collect()
}

pub(super) async fn reassign(at: &str, to: Option<&[i32]>) -> String {
    use alter_partition_reassignments_request::*;
    let topics = one!(ReassignableTopic, name: name("t"), partitions: one!(ReassignablePartition, replicas: to.map(brokers)));
    said(
        call(at, 1, with!(AlterPartitionReassignmentsRequest, topics: topics)).await.responses[0].partitions
            [0]
        .error_code,
    )
}

pub(super) async fn until_placed(at: &str, ids: &[i32]) {
    until("the partition is there", async || {
        let partition = describe(at, "t").await.partitions.remove(0);
        partition.replica_nodes == brokers(ids) && partition.leader_id == ids[0]
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_moves_with_its_records_but_not_to_a_dead_node() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = crate::cluster::start(dir.path(), 3).await;
    let (at, second) = (nodes[0].address(), nodes[1].address());
    let assignments = one!(create_topics_request::CreatableReplicaAssignment, broker_ids: brokers(&[2]));
    let topics = vec![new_topic("t", "").with_num_partitions(-1).with_assignments(assignments)];
    assert_eq!(call(&at, 7, with!(CreateTopicsRequest, topics: topics)).await.topics[0].error_code, 0);
    until_placed(&at, &[2]).await;
    assert_eq!(produce(&second, "t", batch_at(&[1, 2])).await.base_offset, 0);
    let sent_away = call(&at, 10, producing("t", 0, batch_at(&[1]))).await;
    assert_eq!(sent_away.node_endpoints[0].port, i32::from(nodes[1].server.address().port()));
    assert_eq!(produced(sent_away).current_leader.leader_id, 2);

    nodes.remove(2).stop().await;
    for wrong in [&[][..], &[1, 1], &[9], &[-1]] {
        assert_eq!(reassign(&at, Some(wrong)).await, "InvalidReplicaAssignment");
    }
    assert_eq!(reassign(&at, Some(&[3])).await, "ok");
    assert_eq!(produce(&second, "t", batch_at(&[1])).await.base_offset, 2);
    let listed =
        call(&at, 0, with!(ListPartitionReassignmentsRequest)).await.topics.remove(0).partitions.remove(0);
    assert_eq!([listed.adding_replicas, listed.removing_replicas], [brokers(&[3]), brokers(&[2])]);
    assert_eq!([reassign(&at, None).await, reassign(&at, None).await], ["ok", "NoReassignmentInProgress"]);
    assert_eq!(reassign(&at, Some(&[1])).await, "ok");
    until_placed(&at, &[1]).await;
    assert_eq!(crate::cluster::append_when_led(&nodes[0].node, "t", b"last").await.unwrap(), 3);
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_is_deleted_after_a_move_does_not_count_as_failed() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = crate::cluster::start(dir.path(), 2).await;
    let (at, first) = (nodes[0].address(), &nodes[0].node);
    create(&at, "t", "").await;
    crate::cluster::append_when_led(first, "t", b"moves").await.unwrap();
    let id = first.meta().read(|state| state.topic("t").unwrap().id);
    assert_eq!(reassign(&at, Some(&[2])).await, "ok");
    // Without pauses, since the deletion takes only milliseconds.
    let watch = async {
        while first.replicas().partition_of(id, 0).is_ok() {
            assert_eq!(first.admin().with_figures(|figures, _| figures.stopped_logs).await, 0);
        }
    };
    tokio::time::timeout(PATIENCE, watch).await.expect("the replica is deleted");
    stop_all(nodes).await;
}

/// Sets or removes the password of `app` for SCRAM-SHA-256.
pub(crate) async fn set_password(at: &str, salted: Option<&[u8]>) -> String {
    use alter_user_scram_credentials_request::*;
    let request = match salted {
        Some(salted) => {
            with!(AlterUserScramCredentialsRequest, upsertions: one!(ScramCredentialUpsertion, name: name("app"), mechanism: 1, iterations: 4096, salt: "salt".into(), salted_password: salted.to_vec().into()))
        }
        None => {
            with!(AlterUserScramCredentialsRequest, deletions: one!(ScramCredentialDeletion, name: name("app"), mechanism: 1))
        }
    };
    said(call(at, 0, request).await.results[0].error_code)
}

/// PBKDF2 of `password` with the salt and the rounds above.
pub(crate) const SALTED: &[u8] = b"\xc5\xe4\x78\xd5\x92\x88\xc8\x41\xaa\x53\x0d\xb6\x84\x5c\x4c\x8d\x96\x28\x93\xa0\x01\xce\x4e\x11\xa4\x96\x38\x73\xaa\x98\x13\x4a";

pub(crate) async fn logs_in(at: &str, password: &str) -> bool {
    let credentials = Some(Credentials::Password { user: "app".to_string(), password: password.to_string() });
    Client::connect_with(at, Security { tls: None, credentials }).await.is_ok()
}

#[tokio::test]
async fn a_password_from_a_kafka_client_holds_until_it_is_removed() {
    let (_dir, running, at) = start().await;
    assert_eq!(set_password(&at, Some(b"short")).await, "UnacceptableCredential");
    assert_eq!(set_password(&at, Some(SALTED)).await, "ok");
    assert!(logs_in(&at, "password").await && !logs_in(&at, "other").await);
    assert_eq!([set_password(&at, None).await, set_password(&at, None).await], ["ok", "ResourceNotFound"]);
    assert!(!logs_in(&at, "password").await);
    running.stop().await;
}

#[tokio::test]
async fn an_acl_with_kafkas_word_for_anonymous_holds() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    running.node.set_policy(proglog::access::Policy::parse("p, anonymous, *, admin").unwrap()).await.unwrap();
    let creations = one!(create_acls_request::AclCreation, resource_type: 2, resource_name: name("t"), resource_pattern_type: 3, principal: name("User:ANONYMOUS"), host: name("*"), operation: 4, permission_type: 2);
    assert_eq!(call(&at, 3, with!(CreateAclsRequest, creations: creations)).await.results[0].error_code, 0);
    assert_eq!(said(produce(&at, "t", batch_at(&[1])).await.error_code), "TopicAuthorizationFailed");
    let filters = one!(delete_acls_request::DeleteAclsFilter, resource_type_filter: 2, resource_name_filter: Some(name("t")), pattern_type_filter: 3, principal_filter: Some(name("User:ANONYMOUS")), host_filter: None, operation: 1, permission_type: 1);
    call(&at, 3, with!(DeleteAclsRequest, filters: filters)).await;
    assert_eq!(produce(&at, "t", batch_at(&[1])).await.base_offset, 0);
    running.stop().await;
}

async fn commit(running: &Running, group: &str, offset: i64) {
    let offsets = vec![(0, 0, CommittedOffset { offset, ..CommittedOffset::default() })];
    let command =
        MetaCommand::CommitOffsets { group: group.to_string(), generation: None, time_ms: 7, offsets };
    running.node.meta().write(&command).await.unwrap();
}

/// Waits until these are the last values, by the letter of each group.
async fn until_shown(running: &Running, expected: &[(u8, Option<u8>)]) {
    until("the topic shows the groups", async || {
        let mut consumer = running.client().await.consumer(OFFSETS, Start::Beginning).await.unwrap();
        let records = read_all(&mut consumer).await.into_iter();
        let mut last = BTreeMap::new();
        last.extend(records.map(|record| (record.key.unwrap()[4], record.value.map(|value| value[9]))));
        Vec::from_iter(last) == expected
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_topic_of_offsets_follows_the_groups_unless_a_user_has_one() {
    let (dir, running, at) = start().await;
    create(&at, OFFSETS, "").await;
    commit(&running, "a", 1).await;
    assert!(!describe(&at, OFFSETS).await.is_internal);
    assert_eq!(produce(&at, OFFSETS, batch_at(&[1])).await.base_offset, 0);
    running.node.delete_topic(OFFSETS).await.unwrap();

    let all = call(&at, 13, with!(MetadataRequest, topics: None)).await.topics;
    assert!(all.iter().any(|topic| topic.name == Some(name(OFFSETS)) && topic.is_internal));
    assert_eq!(said(produce(&at, OFFSETS, batch_at(&[1])).await.error_code), "InvalidTopicException");
    commit(&running, "b", 2).await;
    until_shown(&running, &[(b'a', Some(1)), (b'b', Some(2))]).await;
    running.stop().await;
    let running = Running::start(dir.path()).await;
    running.node.admin().delete_group("a").await.unwrap();
    commit(&running, "b", 3).await;
    until_shown(&running, &[(b'a', None), (b'b', Some(3))]).await;
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_written_that_an_older_node_cannot_read() {
    let dir = tempfile::tempdir().unwrap();
    let first = Running::join(&dir.path().join("1"), "n1", &[]).await;
    let old =
        Running::join_with_level(6, "127.0.0.1:0", &dir.path().join("2"), "n2", &[&first.nodes_address])
            .await
            .unwrap();
    let at = first.address();
    create(&at, "t", "").await;
    assert_eq!(
        [reassign(&at, Some(&[1])).await, set_password(&at, Some(SALTED)).await],
        ["InvalidConfig", "UnacceptableCredential"]
    );
    assert_eq!(said(describe(&at, OFFSETS).await.error_code), "UnknownTopicOrPartition");
    let policy = proglog::access::Policy::parse("p, anonymous, *, admin@127.0.0.1").unwrap();
    assert!(first.node.set_policy(policy).await.unwrap_err().to_string().contains("level 7"));
    assert!(first.node.meta().read(|state| state.encode()[0]) < 6);
    stop_all([first, old]).await;
}
