"""Requests that name a topic, a partition, a setting or a group twice, and what is there afterwards."""

from comparison.access import create_acl, delete_acls, describe_acls
from comparison.batches import batch
from comparison.members import Member
from comparison.requests import (
    DELETE,
    EARLIEST,
    SET,
    TOPIC,
    all_committed,
    alter_configs,
    change_configs,
    commit,
    committed,
    create_partitions,
    create_topic,
    delete_groups,
    delete_offsets,
    delete_records,
    delete_topics,
    describe_configs,
    describe_groups,
    describe_log_dirs,
    end_of_epoch,
    fetch,
    find_coordinator,
    list_offsets,
    metadata,
    metadata_by_id,
    produce,
    request,
)
from comparison.runs import scenario
from comparison.script import Script
from comparison.views import NO_BROKERS, NO_SETTINGS, VALUES, without


@scenario()
def topics_named_twice(s: Script) -> None:
    new, other = s.name("new"), s.name("other")
    s.ask("CreateTopics", create_topic(new) + create_topic(other) + create_topic(new, 2), NO_SETTINGS)
    s.ask("after CreateTopics", metadata(new, s.find(other).name), NO_BROKERS)
    a, b = s.topic("a"), s.topic("b")
    s.ask("Metadata", metadata(a.name, a.name, s.missing.name, s.missing.name), NO_BROKERS)
    s.ask("Metadata by id", metadata_by_id(a) + metadata_by_id(a), NO_BROKERS)
    s.ask("CreatePartitions", create_partitions(a, 2) + create_partitions(b, 2) + create_partitions(a, 3))
    s.ask("after CreatePartitions", metadata(a.name, s.find(b.name).name), without("Brokers", "LeaderEpoch"))
    s.ask("DeleteTopics", delete_topics(a.name, b.name, a.name).in_version(5))
    s.ask("after DeleteTopics", metadata(a.name, b.name), without("Brokers", "Partitions"))


@scenario("DeleteTopics 6+")
def ids_named_twice(s: Script) -> None:
    a, b = s.topic("a"), s.topic("b")
    s.ask("an id twice", delete_topics().but(Topics=[{"TopicId": a.id}] * 2))
    s.ask("by name and by id", delete_topics().but(Topics=[{"Name": b.name}, {"TopicId": b.id}]))
    s.ask("afterwards", metadata(a.name, b.name), NO_BROKERS)


@scenario()
def settings_named_twice(s: Script) -> None:
    key = "retention.ms"
    pairs = [{"Name": key, "Value": "1000"}, {"Name": key, "Value": "2000"}]
    a, b, c, d = (s.topic(word, settings={key: "5000"}).name for word in "abcd")
    new = s.name("new")
    for what, name, asked in [
        ("a setting in CreateTopics", new, create_topic(new, Configs=pairs)),
        (
            "a setting in AlterConfigs",
            b,
            request("AlterConfigs", Resources=[{"ResourceType": TOPIC, "ResourceName": b, "Configs": pairs}]),
        ),
        (
            "a topic in IncrementalAlterConfigs",
            c,
            change_configs(c, (SET, key, "1000")) + change_configs(c, (SET, "segment.ms", "2000")),
        ),
        ("a setting in IncrementalAlterConfigs", d, change_configs(d, (SET, key, "1000"), (DELETE, key, None))),
    ]:
        s.ask(what, asked, NO_SETTINGS)
        s.ask(f"after {what}", describe_configs(name, [key]), VALUES)
    # Kafka does not answer this one.
    s.send(alter_configs(a, {key: "1000"}) + alter_configs(a, {key: "2000"}))
    s.settle()
    s.ask("after a topic in AlterConfigs", describe_configs(a, [key]), VALUES)
    e = s.topic("e", settings={key: "5000"}).name
    s.ask("a topic in DescribeConfigs", describe_configs(e, [key]) + describe_configs(e, ["cleanup.policy"]), VALUES)
    s.ask("a setting in DescribeConfigs", describe_configs(e, [key, key]), VALUES)


@scenario()
def partitions_named_twice(s: Script) -> None:
    topic, empty = s.filled(batch(3), batch(3)), s.topic("empty")
    s.ask("Produce", produce(empty, batch(1)) + produce(empty, batch(2)))
    s.ask("after Produce", list_offsets(empty))
    s.ask("Fetch", fetch(topic) + fetch(topic, 3))
    s.ask("ListOffsets", list_offsets(topic) + list_offsets(topic, EARLIEST))
    s.ask("OffsetForLeaderEpoch", end_of_epoch(topic, topic.epoch) + end_of_epoch(topic, topic.epoch))
    s.ask("DescribeLogDirs", describe_log_dirs(topic, 0, 0))
    s.ask("DeleteRecords", delete_records(topic, 4) + delete_records(topic, 2))
    s.ask("after DeleteRecords", list_offsets(topic, EARLIEST))
    s.ask("OffsetCommit", commit(s.group, topic, 5) + commit(s.group, topic, 3) + commit(s.group, empty, 1))
    s.ask("OffsetFetch", committed(s.group, topic, [0, 0]))
    s.ask("OffsetDelete", delete_offsets(s.group, topic) + delete_offsets(s.group, topic))
    s.ask("after OffsetDelete", all_committed(s.group))


@scenario()
def groups_named_twice(s: Script) -> None:
    topic, a = s.topic(), Member(s, "a")
    a.enter()
    shares = [{"MemberId": a.id, "Assignment": share} for share in (b"first", b"second")]
    s.ask("a member in SyncGroup", a.sync().but(Assignments=shares))
    s.do(a.commit(topic, 1))
    s.ask("a member in LeaveGroup", a.leave() + a.leave())
    s.ask("FindCoordinator", find_coordinator(s.group, s.group))
    s.ask("DescribeGroups", describe_groups(s.group, s.group))
    s.ask("OffsetFetch", all_committed(s.group) + all_committed(s.group))
    s.ask("DeleteGroups", delete_groups(s.group, s.group))
    s.ask("after DeleteGroups", all_committed(s.group))


@scenario()
def acls_named_twice(s: Script) -> None:
    name = s.name("events")
    s.ask("CreateAcls", create_acl(name) + create_acl(name))
    s.ask("after CreateAcls", describe_acls(name))
    s.ask("DeleteAcls", delete_acls(name) + delete_acls(name))
