//! Topics and their settings.

use super::*;
use crate::command::{Serving, proglog};

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;

async fn alter(at: &str, changes: &[(i8, &str, Option<&str>)]) -> String {
    use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};

    let configs = changes.iter().map(|(how, key, value)| with!(AlterableConfig, config_operation: *how, name: name(key), value: value.map(name)));
    let resources =
        one!(AlterConfigsResource, resource_type: 2, resource_name: name("t"), configs: configs.collect());
    said(
        call(at, 1, with!(IncrementalAlterConfigsRequest, resources: resources)).await.responses[0]
            .error_code,
    )
}

async fn set_by_user(at: &str) -> Vec<String> {
    settings(at, 2, "t").await.into_iter().filter(|setting| setting.starts_with('*')).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_named_twice_or_null_or_impossible_changes_nothing() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "retention.ms=5000").await;
    let elsewhere = one!(create_topics_request::CreatableReplicaAssignment, broker_ids: vec![77.into()]);
    for (topics, error) in [
        (vec![new_topic("new", ""); 2], "InvalidRequest"),
        (vec![new_topic("new", "retention.ms")], "InvalidConfig"),
        (vec![new_topic("new", "min.compaction.lag.ms=2 max.compaction.lag.ms=1")], "InvalidConfig"),
        (vec![new_topic("new", "").with_replication_factor(-2)], "InvalidReplicationFactor"),
        (
            vec![new_topic("new", "").with_num_partitions(-1).with_assignments(elsewhere)],
            "InvalidReplicaAssignment",
        ),
        (vec![new_topic("a b", "")], "InvalidTopicException"),
    ] {
        assert_eq!(
            said(call(&at, 7, with!(CreateTopicsRequest, topics: topics)).await.topics[0].error_code),
            error
        );
    }
    let plan =
        with!(CreateTopicsRequest, topics: vec![new_topic("new", "retention.ms=777")], validate_only: true);
    let planned = call(&at, 7, plan).await.topics.remove(0);
    assert!(
        planned.replication_factor == 1
            && planned.configs.unwrap().iter().any(|it| it.value == Some(name("777")))
    );
    assert_eq!(said(describe(&at, "new").await.error_code), "UnknownTopicOrPartition");
    assert_eq!(said(describe(&at, "two words").await.error_code), "InvalidTopicException");

    let grow =
        with!(create_partitions_request::CreatePartitionsTopic, name: name("t"), count: 3, assignments: None);
    let grown = call(&at, 3, with!(CreatePartitionsRequest, topics: vec![grow; 2])).await;
    let deleted = call(&at, 5, with!(DeleteTopicsRequest, topic_names: vec![name("t"); 2])).await;
    assert_eq!(
        [grown.results[0].error_code, deleted.responses[0].error_code].map(said),
        ["InvalidRequest"; 2]
    );
    assert_eq!(alter(&at, &[(SET, "retention.ms", Some("1")); 2]).await, "InvalidRequest");
    assert_eq!(alter(&at, &[(SET, "retention.ms", None)]).await, "InvalidRequest");
    assert_eq!(alter(&at, &[(APPEND, "retention.ms", Some("5000"))]).await, "InvalidConfig");
    assert_eq!(
        (describe(&at, "t").await.partitions.len(), set_by_user(&at).await),
        (2, vec!["*retention.ms=5000".to_string()])
    );
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_is_found_and_deleted_by_its_id() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    let id = describe(&at, "t").await.topic_id;
    for error in ["ok", "UnknownTopicId"] {
        let asked = one!(metadata_request::MetadataRequestTopic, name: Some(name("")), topic_id: id);
        assert_eq!(
            said(call(&at, 12, with!(MetadataRequest, topics: Some(asked))).await.topics[0].error_code),
            error
        );
        let asked = one!(delete_topics_request::DeleteTopicState, topic_id: id);
        assert_eq!(
            said(call(&at, 6, with!(DeleteTopicsRequest, topics: asked)).await.responses[0].error_code),
            error
        );
    }
    running.stop().await;
}

fn serve(dir: &tempfile::TempDir, flags: &[&str]) -> Serving {
    Serving::spawn(proglog(&["serve", "--rpc-port", "0", "--data-dir"]).arg(dir.path()).args(flags))
}

#[tokio::test]
async fn what_the_node_has_chosen_is_not_shown_as_set_and_stays() {
    let dir = tempfile::tempdir().unwrap();
    let serving = serve(&dir, &["--tier-new-topics=true"]);
    let at = &serving.server;
    create(at, "t", "local.retention.bytes=7 replication.factor=5 preallocate=TRUE").await;
    assert_eq!(set_by_user(at).await, ["*local.retention.bytes=7", "*preallocate=true"]);
    let nothing =
        one!(alter_configs_request::AlterConfigsResource, resource_type: 2, resource_name: name("t"));
    call(at, 2, with!(AlterConfigsRequest, resources: nothing)).await;
    let mirrored = [
        (DELETE, "remote.storage.enable", None),
        (DELETE, "of.a.later.kafka", None),
        (SET, "compression.type", Some("lz4")),
    ];
    assert_eq!(alter(at, &mirrored).await, "ok");
    assert_eq!(serving.stop(), Some(0));

    let serving = serve(&dir, &[]);
    assert_eq!(set_by_user(&serving.server).await, ["*compression.type=lz4", "*local.retention.bytes=7"]);
    let all = settings(&serving.server, 2, "t").await;
    assert!(
        ["remote.storage.enable=true", "replication.factor=5"]
            .iter()
            .all(|kept| all.contains(&kept.to_string())),
        "{all:?}"
    );
}

#[tokio::test]
async fn a_node_says_what_it_knows_of_itself() {
    let dir = tempfile::tempdir().unwrap();
    let serving =
        serve(&dir, &["--bootstrap", "--bind-addr=127.0.0.1:0", "--rack=zone-1", "--default-partitions=3"]);
    let first_use =
        describing("new").with_allow_auto_topic_creation(true).with_include_topic_authorized_operations(true);
    let answer = call(&serving.server, 12, first_use).await;
    assert_eq!((answer.topics[0].partitions.len(), answer.brokers[0].rack.as_deref()), (3, Some("zone-1")));
    assert_eq!(answer.topics[0].topic_authorized_operations, 0b1101_1111_1000);
    let own = settings(&serving.server, 4, "1").await;
    assert!(
        ["num.partitions=3", "message.max.bytes=8388608"]
            .iter()
            .all(|shown| own.contains(&shown.to_string())),
        "{own:?}"
    );
    let disk = call(&serving.server, 4, with!(DescribeLogDirsRequest)).await.results.remove(0);
    assert!(disk.total_bytes >= disk.usable_bytes && disk.usable_bytes > 0, "{disk:?}");
    for wrong in [&["--bootstrap", "--start-join-addrs=127.0.0.1:1"][..], &["--default-partitions=0"]] {
        assert_eq!(
            proglog(&["serve", "--data-dir"]).arg(dir.path()).args(wrong).output().unwrap().status.code(),
            Some(2)
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_names_may_differ_only_in_dots_and_underscores() {
    let (_dir, running, at) = start().await;
    create(&at, "a.b", "").await;
    create(&at, "a_b", "").await;
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_topics_of_one_request_share_syncs_and_have_their_own_answers() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = crate::cluster::start(dir.path(), 2).await;
    crate::cluster::ready(&nodes).await;
    // All further partitions are dormant.
    nodes[0].node.create_topic("t7", 101, Vec::new(), false).await.unwrap();
    let mut names = Vec::from_iter((0..100).map(|number| format!("t{number}")));
    names[70] = "a b".to_string();
    let expect = |errors: &[(usize, &str)]| {
        let mut answers = Vec::from_iter(names.iter().map(|topic| (topic.clone(), "ok".to_string())));
        errors.iter().for_each(|(at, error)| answers[*at].1 = error.to_string());
        answers
    };
    let syncs = || nodes[0].node.meta().group().log().stream_stats().unwrap().writes;
    let (at, before) = (nodes[1].address(), syncs());

    let topics = names.iter().map(|topic| new_topic(topic, "")).collect();
    let created = call(&at, 7, with!(CreateTopicsRequest, topics: topics)).await.topics;
    assert_eq!(
        Vec::from_iter(created.iter().map(|it| (it.name.to_string(), said(it.error_code)))),
        expect(&[(7, "TopicAlreadyExists"), (70, "InvalidTopicException")])
    );
    let topics = names.iter().map(|topic| name(topic)).collect();
    let deleted = call(&at, 5, with!(DeleteTopicsRequest, topic_names: topics)).await.responses;
    assert_eq!(
        Vec::from_iter(deleted.into_iter().map(|it| (it.name.unwrap().to_string(), said(it.error_code)))),
        expect(&[(70, "UnknownTopicOrPartition")])
    );
    assert!(syncs() - before < 198, "each change has had its own sync");
    crate::running::stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_topics_of_one_request_count_towards_the_limits_together() {
    let (_dir, running, at) = start().await;
    let create_all = async |prefix: &str, counts: Vec<i32>| {
        let topic = |(number, count)| new_topic(&format!("{prefix}{number}"), "").with_num_partitions(count);
        let topics = counts.into_iter().enumerate().map(topic).collect();
        let created = call(&at, 7, with!(CreateTopicsRequest, topics: topics)).await.topics;
        Vec::from_iter(created.iter().map(|topic| topic.error_code == 0))
    };
    assert_eq!(create_all("a", vec![2, 98]).await, [true; 2]);
    assert_eq!(running.node.meta().read(|state| state.deferred().len()), 98);
    // Whether the first fits depends on the limit of open files.
    assert_eq!(create_all("b", vec![6000, 6000, 1]).await[1..], [false, true]);
    running.stop().await;
}
