//! Each request of Kafka and each path of HTTP is allowed by the rules that it needs, and denied without any one of them.

use std::collections::BTreeSet;
use std::fmt::Debug;

use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use proglog::access::Policy;
use tokio::net::TcpStream;

use crate::kafka::wire::{ask, connect, exchange, name, one, with};
use crate::running::Running;

async fn http(running: &Running, line: &str, body: &str) -> String {
    let head = "Host: x\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length";
    running.http(&format!("{line} HTTP/1.1\r\n{head}: {}\r\n\r\n{body}", body.len())).await
}

async fn set_rules(running: &Running, rules: &[&str]) {
    let lines: String = rules.iter().map(|rule| format!("p, anonymous, {rule}\n")).collect();
    running.node.set_policy(Policy::parse(&format!("p, root, *, admin\n{lines}")).unwrap()).await.unwrap();
}

/// Asks without each of the rules that are needed, and then with only these.
async fn check(
    running: &Running,
    needed: &[&str],
    ask: impl AsyncFn() -> String,
    is_denied: impl Fn(&str) -> bool,
) {
    for missing in needed {
        match *missing {
            "cluster, admin" => set_rules(running, &["topic:*, admin", "cluster, alter"]).await,
            _ => set_rules(running, &["*, admin", &format!("{missing}, deny")]).await,
        }
        let answer = ask().await;
        assert!(is_denied(&answer), "without {missing}: {answer}");
    }
    set_rules(running, needed).await;
    let answer = ask().await;
    assert!(!is_denied(&answer), "with {needed:?}: {answer}");
}

async fn check_kafka<R: Request<Response: Debug>>(
    running: &Running,
    needed: &[&str],
    version: i16,
    request: R,
) -> i16 {
    let asked = async || format!("{:?}", ask(&mut connect(running).await, version, &request).await.unwrap());
    let is_denied =
        |answer: &str| [29, 30, 31, 53].iter().any(|code| answer.contains(&format!("error_code: {code}")));
    check(running, needed, asked, is_denied).await;
    R::KEY
}

#[tokio::test]
async fn each_request_of_kafka_needs_its_rules() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let mut checked = BTreeSet::new();
    macro_rules! needs {
        ($needed:expr, $version:expr, $($request:tt)*) => {
            checked.insert(Box::pin(check_kafka(&running, &$needed, $version, with!($($request)*))).await);
        };
    }
    needs!(["t, create"], 5, CreateTopicsRequest, topics: one!(create_topics_request::CreatableTopic, name: name("t"), num_partitions: 1, replication_factor: 1));
    needs!(["t, describe"], 12, MetadataRequest, topics: Some(one!(metadata_request::MetadataRequestTopic, name: Some(name("t")))));
    let all = with!(MetadataRequest, topics: None);
    let seen = ask(&mut connect(&running).await, 12, &all).await.unwrap().topics;
    assert_eq!(seen.len(), 1, "others are not listed");
    let id = seen[0].topic_id;
    needs!(["t, describe"], 12, MetadataRequest, topics: Some(one!(metadata_request::MetadataRequestTopic, name: None, topic_id: id)));
    needs!(["new, create"], 12, MetadataRequest, topics: Some(one!(metadata_request::MetadataRequestTopic, name: Some(name("new")))));
    needs!(["t, produce"], 3, ProduceRequest, acks: 1, topic_data: one!(produce_request::TopicProduceData, name: name("t"), partition_data: one!()));
    needs!(["t, consume"], 4, FetchRequest, topics: one!(fetch_request::FetchTopic, topic: name("t"), partitions: one!()));
    needs!(["t, consume"], 13, FetchRequest, topics: one!(fetch_request::FetchTopic, topic_id: id, partitions: one!()));
    needs!(["t, describe"], 2, ListOffsetsRequest, topics: one!(list_offsets_request::ListOffsetsTopic, name: name("t"), partitions: one!()));
    needs!(["t, describe"], 3, OffsetForLeaderEpochRequest, topics: one!(offset_for_leader_epoch_request::OffsetForLeaderTopic, topic: name("t"), partitions: one!()));
    needs!(["t, describe"], 2, DescribeConfigsRequest, resources: one!(describe_configs_request::DescribeConfigsResource, resource_type: 2, resource_name: name("t")));
    needs!(["t, alter"], 1, AlterConfigsRequest, resources: one!(alter_configs_request::AlterConfigsResource, resource_type: 2, resource_name: name("t")));
    needs!(["t, alter"], 1, IncrementalAlterConfigsRequest, resources: one!(incremental_alter_configs_request::AlterConfigsResource, resource_type: 2, resource_name: name("t")));
    needs!(["t, alter"], 1, CreatePartitionsRequest, topics: one!(create_partitions_request::CreatePartitionsTopic, name: name("t"), count: 2));
    needs!(["t, delete"], 1, DeleteRecordsRequest, topics: one!(delete_records_request::DeleteRecordsTopic, name: name("t"), partitions: one!()));
    needs!(["group:g, describe"], 2, FindCoordinatorRequest, key: name("g"));
    needs!(["group:g, consume"], 4, JoinGroupRequest, group_id: name("g"));
    needs!(["group:g, consume"], 2, SyncGroupRequest, group_id: name("g"));
    needs!(["group:g, consume"], 2, HeartbeatRequest, group_id: name("g"));
    needs!(["group:g, consume"], 2, LeaveGroupRequest, group_id: name("g"));
    let offset =
        one!(offset_commit_request::OffsetCommitRequestPartition, committed_metadata: Some(name("private")));
    needs!(["group:g, consume", "t, consume"], 5, OffsetCommitRequest, group_id: name("g"), topics: one!(offset_commit_request::OffsetCommitRequestTopic, name: name("t"), partitions: offset));
    needs!(["group:g, describe"], 8, OffsetFetchRequest, groups: one!(offset_fetch_request::OffsetFetchRequestGroup, group_id: name("g")));
    for topics in [
        None,
        Some(one!(offset_fetch_request::OffsetFetchRequestTopic, name: name("t"), partition_indexes: one!())),
    ] {
        let request = with!(OffsetFetchRequest, group_id: name("g"), topics: topics);
        let asked = async || format!("{:?}", ask(&mut connect(&running).await, 5, &request).await);
        check(&running, &["group:g, describe", "t, describe"], asked, |answer| !answer.contains("private"))
            .await;
    }
    set_rules(&running, &["group:g, describe"]).await;
    for topic in ["t", "missing"] {
        let twice = one!(offset_fetch_request::OffsetFetchRequestTopic, name: name(topic), partition_indexes: vec![0, 0]);
        let request = with!(OffsetFetchRequest, group_id: name("g"), topics: Some(twice));
        let answer = ask(&mut connect(&running).await, 5, &request).await.unwrap();
        assert_eq!(answer.topics[0].partitions.len(), 1, "the answer tells whether {topic} is there");
    }
    let asked =
        async || format!("{:?}", ask(&mut connect(&running).await, 2, &with!(ListGroupsRequest)).await);
    check(&running, &["group:g, describe"], asked, |answer| answer.contains("groups: []")).await;
    let asked = async || http(&running, "GET /v1/groups", "").await;
    check(&running, &["group:g, describe"], asked, |answer| answer.contains("[]")).await;
    needs!(["group:g, describe"], 2, DescribeGroupsRequest, groups: vec![name("g")]);
    needs!(["group:g, delete", "t, consume"], 0, OffsetDeleteRequest, group_id: name("g"), topics: one!(offset_delete_request::OffsetDeleteRequestTopic, name: name("t"), partitions: one!()));
    needs!(["group:g, delete"], 1, DeleteGroupsRequest, groups_names: vec![name("g")]);
    needs!(["group:g, consume", "t, describe"], 1, ConsumerGroupHeartbeatRequest, group_id: name("g"), subscribed_topic_names: Some(vec![name("t")]));
    needs!(["group:g, describe"], 1, ConsumerGroupDescribeRequest, group_ids: vec![name("g")]);
    needs!(["group:queue, consume", "t, consume"], 0, AlterShareGroupOffsetsRequest, group_id: name("queue"), topics: one!(alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic, topic_name: name("t"), partitions: one!()));
    let topics = one!(describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestTopic, topic_name: name("t"), partitions: one!());
    needs!(["group:queue, describe", "t, describe"], 0, DescribeShareGroupOffsetsRequest, groups: one!(describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup, group_id: name("queue"), topics: Some(topics)));
    needs!(["group:queue, delete", "t, consume"], 0, DeleteShareGroupOffsetsRequest, group_id: name("queue"), topics: one!(delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic, topic_name: name("t")));
    needs!(["group:queue, consume", "t, describe"], 1, ShareGroupHeartbeatRequest, group_id: name("queue"), member_id: name("m"), subscribed_topic_names: Some(vec![name("t")]));
    needs!(["group:queue, describe", "t, describe"], 1, ShareGroupDescribeRequest, group_ids: vec![name("queue")]);
    let topics = one!(share_fetch_request::FetchTopic, topic_id: id, partitions: one!());
    let opening = with!(ShareFetchRequest, group_id: Some(name("queue")), member_id: Some(name("m")), max_records: 1, topics: topics);
    checked.insert(check_kafka(&running, &["group:queue, consume", "t, consume"], 1, opening.clone()).await);
    let batches = one!(share_acknowledge_request::AcknowledgementBatch, acknowledge_types: vec![1]);
    let partitions = one!(share_acknowledge_request::AcknowledgePartition, acknowledgement_batches: batches);
    let topics = one!(share_acknowledge_request::AcknowledgeTopic, topic_id: id, partitions: partitions);
    let accepting = with!(ShareAcknowledgeRequest, group_id: Some(name("queue")), member_id: Some(name("m")), share_session_epoch: 1, topics: topics);
    let asked = async || {
        let mut stream = connect(&running).await;
        ask(&mut stream, 1, &opening).await.unwrap();
        format!("{:?}", ask(&mut stream, 1, &accepting).await.unwrap())
    };
    let is_denied = |answer: &str| answer.contains("error_code: 29") || answer.contains("error_code: 30");
    check(&running, &["group:queue, consume", "t, consume"], asked, is_denied).await;
    checked.insert(ShareAcknowledgeRequest::KEY);
    needs!(["transaction:x, describe"], 2, FindCoordinatorRequest, key: name("x"), key_type: 1);
    needs!(["transaction:x, produce"], 4, InitProducerIdRequest, transactional_id: Some(name("x")), transaction_timeout_ms: 1000);
    needs!(["transaction:x, produce", "t, produce"], 3, AddPartitionsToTxnRequest, v3_and_below_transactional_id: name("x"), v3_and_below_topics: one!(add_partitions_to_txn_request::AddPartitionsToTxnTopic, name: name("t"), partitions: one!()));
    needs!(["transaction:x, produce", "group:g, consume"], 3, AddOffsetsToTxnRequest, transactional_id: name("x"), group_id: name("g"));
    needs!(["transaction:x, produce", "group:g, consume", "t, consume"], 3, TxnOffsetCommitRequest, transactional_id: name("x"), group_id: name("g"), topics: one!(txn_offset_commit_request::TxnOffsetCommitRequestTopic, name: name("t"), partitions: one!()));
    needs!(["transaction:x, produce"], 3, EndTxnRequest, transactional_id: name("x"));
    needs!(["transaction:x, describe"], 0, DescribeTransactionsRequest, transactional_ids: vec![name("x")]);
    needs!(["t, consume"], 0, DescribeProducersRequest, topics: one!(describe_producers_request::TopicRequest, name: name("t"), partition_indexes: one!()));
    let marker = proglog_wire::batch::Marker {
        producer_id: 1,
        epoch: 0,
        commits: true,
        number: 0,
        first_offset: None,
    };
    let data = one!(produce_request::PartitionProduceData, records: Some(marker.encode(0).into()));
    needs!(["transaction:x, produce", "t, produce"], 12, ProduceRequest, transactional_id: Some(name("x")), acks: 1, topic_data: one!(produce_request::TopicProduceData, name: name("t"), partition_data: data));
    let asked =
        async || format!("{:?}", ask(&mut connect(&running).await, 0, &with!(ListTransactionsRequest)).await);
    check(&running, &["transaction:x, describe"], asked, |answer| answer.contains("states: []")).await;
    let asked = async || http(&running, "GET /v1/transactions?all=true", "").await;
    check(&running, &["transaction:x, describe"], asked, |answer| !answer.contains("Empty")).await;
    needs!(["t, produce"], 13, ProduceRequest, acks: 1, topic_data: one!(produce_request::TopicProduceData, topic_id: id, partition_data: one!()));
    needs!(["t, describe"], 0, DescribeTopicPartitionsRequest, topics: one!(describe_topic_partitions_request::TopicRequest, name: name("t")));
    needs!(["t, alter-configs@127.0.0.1"], 1, AlterConfigsRequest, resources: one!(alter_configs_request::AlterConfigsResource, resource_type: 2, resource_name: name("t")));
    needs!(["cluster, alter"], 1, AlterPartitionReassignmentsRequest);
    needs!(["cluster, alter"], 2, ElectLeadersRequest);
    needs!(["cluster, alter"], 1, UpdateFeaturesRequest);
    needs!(["cluster, alter"], 1, WriteTxnMarkersRequest, markers: one!(write_txn_markers_request::WritableTxnMarker, transaction_result: true, topics: one!(write_txn_markers_request::WritableTxnMarkerTopic, partition_indexes: one!())));
    needs!(["cluster, alter"], 2, AlterReplicaLogDirsRequest, dirs: one!(alter_replica_log_dirs_request::AlterReplicaLogDir, topics: one!(alter_replica_log_dirs_request::AlterReplicaLogDirTopic, partitions: one!())));
    needs!(["cluster, describe"], 0, ListPartitionReassignmentsRequest);
    needs!(["cluster, describe"], 2, DescribeQuorumRequest);
    needs!(["group:g, describe-configs"], 4, DescribeConfigsRequest, resources: one!(describe_configs_request::DescribeConfigsResource, resource_type: 32, resource_name: name("g")));
    let dead_letters = one!(alter_configs_request::AlterableConfig, name: name("errors.deadletterqueue.topic.name"), value: Some(name("t")));
    needs!(["group:g, alter-configs", "t, produce"], 1, AlterConfigsRequest, resources: one!(alter_configs_request::AlterConfigsResource, resource_type: 32, resource_name: name("g"), configs: dead_letters.clone()));
    needs!(["cluster, describe-configs"], 1, ListConfigResourcesRequest);
    needs!(["cluster, describe-configs"], 1, DescribeClientQuotasRequest);
    needs!(["cluster, alter-configs"], 1, AlterClientQuotasRequest, entries: one!());
    needs!(["cluster, cluster-action"], 4, AddPartitionsToTxnRequest);
    needs!(["cluster, admin"], 0, DescribeUserScramCredentialsRequest);
    needs!(["cluster, admin"], 0, AlterUserScramCredentialsRequest, deletions: one!());
    needs!(["t, delete"], 3, DeleteTopicsRequest, topic_names: vec![name("t")]);
    needs!(["cluster, describe"], 3, DescribeLogDirsRequest);
    needs!(["cluster, admin"], 2, DescribeAclsRequest);
    needs!(["cluster, admin"], 2, CreateAclsRequest, creations: one!());
    needs!(["cluster, admin"], 2, DeleteAclsRequest, filters: one!());

    // A new kind of request must be checked above, or named here.
    use ApiKey::*;
    let others =
        [ApiVersions, SaslHandshake, SaslAuthenticate, DescribeCluster, ListGroups, ListTransactions];
    let refused =
        [CreateDelegationToken, RenewDelegationToken, ExpireDelegationToken, DescribeDelegationToken];
    checked.extend(refused.map(|key| key as i16));
    checked.extend(others.map(|key| key as i16));
    let known = ask(&mut connect(&running).await, 0, &with!(ApiVersionsRequest)).await.unwrap().api_keys;
    assert_eq!(checked, known.iter().map(|api| api.api_key).collect());
    running.stop().await;
}

#[tokio::test]
async fn each_path_of_http_needs_its_rules() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let offsets = r#"{"offsets": [{"topic": "t", "partition": 0, "offset": 0, "lag": 0}]}"#;
    let dead_letters = r#"{"settings": {"errors.deadletterqueue.topic.name": "t"}}"#;
    let paths: &[(&str, &str, &[&str])] = &[
        ("POST /v1/topics", r#"{"name": "t", "partitions": 1}"#, &["t, create"]),
        ("GET /v1/topics/%74", "", &["t, describe"]),
        ("HEAD /v1/topics/t", "", &["t, describe"]),
        ("GET /v1/topics/t/explain?offset=0", "", &["t, describe"]),
        ("PATCH /v1/topics/t", "{}", &["t, alter"]),
        ("POST /v1/topics/t/trim", "{}", &["t, delete"]),
        ("PATCH /v1/groups/a%2Fb", offsets, &["group:a/b, consume", "t, consume"]),
        ("GET /v1/groups/g", "", &["group:g, describe"]),
        ("GET /v1/groups/g/settings", "", &["group:g, describe-configs"]),
        ("PATCH /v1/groups/g/settings", dead_letters, &["group:g, alter-configs", "t, produce"]),
        ("DELETE /v1/groups/g", "", &["group:g, delete"]),
        ("GET /v1/transactions/x", "", &["transaction:x, describe"]),
        ("POST /v1/transactions/x/abort", "", &["transaction:x, produce"]),
        ("DELETE /v1/topics/t", "", &["t, delete"]),
        ("GET /metrics", "", &["cluster, describe"]),
        ("GET /v1/metrics", "", &["cluster, describe"]),
        ("GET /v1/observers", "", &["cluster, describe"]),
        ("PATCH /v1/observers/o", "{}", &["cluster, admin"]),
        ("DELETE /v1/observers/o", "", &["cluster, admin"]),
        ("GET /v1/cluster", "", &["cluster, describe"]),
        ("GET /v1/cluster/partitions", "", &["cluster, describe"]),
        ("POST /v1/cluster/rebalance", "", &["cluster, alter"]),
        ("POST /v1/cluster/remove", "{}", &["cluster, alter"]),
        ("GET /v1/cluster/health", "", &["cluster, describe"]),
        ("POST /v1/cluster/recover", "{}", &["cluster, alter"]),
        ("POST /v1/cluster/losses/clear", "", &["cluster, alter"]),
        ("GET /v1/users?ns=a", "", &["cluster, admin"]),
        ("POST /v1/users", "{}", &["cluster, admin"]),
        ("DELETE /v1/users/u", "", &["cluster, admin"]),
        ("DELETE /v1/users/u/older", "", &["cluster, admin"]),
        ("GET /v1/quotas", "", &["cluster, describe-configs"]),
        ("PATCH /v1/quotas", "{}", &["cluster, alter-configs"]),
        ("GET /v1/acls", "", &["cluster, admin"]),
        ("PATCH /v1/acls", "{}", &["cluster, admin"]),
        ("GET /store?ns=a", "", &["cluster, admin"]),
        ("GET /blob?ns=a&%6Es=%62", "", &["namespace:a, consume", "namespace:b, consume"]),
    ];
    for (line, body, needed) in paths {
        let asked = async || format!("{line}: {}", http(&running, line, body).await);
        check(&running, needed, asked, |answer| answer.contains("HTTP/1.1 403")).await;
    }
    let refusal = http(&running, "GET /v1/groups/g/settings", "").await;
    assert!(refusal.contains("is not allowed `describe-configs` on group:g"), "{refusal}");
    set_rules(&running, &[]).await;
    for (line, body, _) in paths {
        assert!(http(&running, line, body).await.starts_with("HTTP/1.1 401"), "{line}");
    }
    for line in ["GET /healthz", "GET /readyz"] {
        assert!(http(&running, line, "").await.starts_with("HTTP/1.1 200"), "{line}");
        let with_body = line.replace("GET", "POST");
        assert!(http(&running, &with_body, "{}").await.starts_with("HTTP/1.1 401"), "{with_body}");
    }
    assert_eq!(crate::health::probe(&running).await, [true, true, false], "only the metrics need a login");
    running.stop().await;
}

#[tokio::test]
async fn a_stranger_gets_no_further_than_logging_in() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let added = http(&running, "POST /v1/users", r#"{"name": "root"}"#).await;
    let token = added.split_once(r#""token":""#).unwrap().1.split('"').next().unwrap();
    http(&running, "POST /v1/users", r#"{"name": "root", "password": "horse"}"#).await;
    set_rules(&running, &[]).await;
    let choose = async |version, mechanism| {
        let mut stream = connect(&running).await;
        let chosen =
            ask(&mut stream, version, &with!(SaslHandshakeRequest, mechanism: name(mechanism))).await;
        (stream, chosen.unwrap().error_code)
    };
    let is_in = async |stream: &mut TcpStream| ask(stream, 0, &with!(DescribeClusterRequest)).await.is_some();
    let said = |text: String| with!(SaslAuthenticateRequest, auth_bytes: text.into());
    let bearer = |token: &str| format!("n,,\u{1}auth=Bearer {token}\u{1}\u{1}");

    assert!(!is_in(&mut connect(&running).await).await);
    let found = ask(&mut connect(&running).await, 1, &with!(FindCoordinatorRequest)).await.unwrap();
    assert_eq!((found.error_code, found.port), (30, -1), "a consumer hears why, and of no node");
    assert_eq!(choose(1, "PLAIN").await.1, 33, "not without TLS");
    let large = with!(MetadataRequest, topics: Some(vec![Default::default(); 10_000]));
    assert!(ask(&mut connect(&running).await, 1, &large).await.is_none());

    let (mut stream, _) = choose(1, "OAUTHBEARER").await;
    assert_eq!(ask(&mut stream, 1, &said(bearer("root.guess"))).await.unwrap().error_code, 58);
    assert!(ask(&mut stream, 1, &said(bearer(token))).await.is_none(), "one guess for each connection");
    let (mut stream, _) = choose(0, "OAUTHBEARER").await;
    exchange(&mut stream, bearer(token).as_bytes()).await.unwrap();
    assert!(is_in(&mut stream).await);

    let mut salts = Vec::new();
    for user in ["root", "nobody", "nobody", "another"] {
        // A salt that followed from a password would change with it.
        set_rules(&running, &["*, admin"]).await;
        http(&running, "POST /v1/users", r#"{"name": "root", "password": "horse", "replace": true}"#).await;
        set_rules(&running, &[]).await;
        let (mut stream, _) = choose(1, "SCRAM-SHA-512").await;
        let challenge = ask(&mut stream, 1, &said(format!("n,,n={user},r=x"))).await.unwrap().auth_bytes;
        salts.push(String::from_utf8_lossy(&challenge).split_once(",s=").unwrap().1.to_string());
        assert!(!is_in(&mut stream).await, "half of it is not enough");
    }
    assert!(salts[0].len() == salts[1].len() && salts[1] == salts[2] && salts[2] != salts[3], "{salts:?}");
    running.stop().await;
}
