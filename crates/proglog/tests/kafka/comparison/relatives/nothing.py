"""Null values, empty lists and empty names. Null records are left out, because Kafka does not answer them."""

from comparison.access import create_acl
from comparison.batches import batch
from comparison.members import Member
from comparison.requests import (
    APPEND,
    SET,
    SUBTRACT,
    Topic,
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
    init_producer_id,
    list_offsets,
    metadata,
    produce,
    request,
)
from comparison.runs import scenario
from comparison.script import Script
from comparison.views import NO_BROKERS, NO_SETTINGS, VALUES, errors, settings


@scenario()
def null_values(s: Script) -> None:
    key, new = "retention.ms", s.name("new")
    a, b, c = (s.topic(word, settings={key: "5000"}) for word in "abc")
    for what, name, asked in [
        ("CreateTopics", new, create_topic(new, 1, {key: None})),
        ("AlterConfigs", a.name, alter_configs(a.name, {key: None})),
        ("SET", b.name, change_configs(b.name, (SET, key, None))),
    ]:
        s.ask(what, asked, NO_SETTINGS)
        s.ask(f"after {what}", describe_configs(name, [key]), VALUES)
    s.ask("APPEND", change_configs(c.name, (APPEND, "cleanup.policy", None)))
    s.ask("SUBTRACT", change_configs(c.name, (SUBTRACT, "cleanup.policy", None)))
    s.ask("a note", commit(s.group, c, 1, CommittedMetadata=None))
    s.ask("after a note", committed(s.group, c))


@scenario()
def empty_lists(s: Script) -> None:
    topic, a = s.filled(batch(), settings={"retention.ms": "604800001"}), Member(s, "a")
    for name in (
        "CreateTopics",
        "DeleteTopics",
        "CreatePartitions",
        "DeleteRecords",
        "DescribeConfigs",
        "AlterConfigs",
        "IncrementalAlterConfigs",
        "DescribeGroups",
        "DeleteGroups",
        "FindCoordinator",
        "CreateAcls",
        "DeleteAcls",
    ):
        s.ask(name, request(name))
    s.ask("Metadata", metadata(), NO_BROKERS)
    s.ask("Produce", produce(topic, batch()).but(TopicData=[]))
    s.ask("Produce without partitions", produce(topic, batch()).but(TopicData=[{"Name": topic.name}]))
    s.ask("Produce without bytes", produce(topic, b""))
    s.ask("Produce without records", produce(topic, batch(0)))
    s.do(commit(s.group, topic, 1))
    for usual in (
        fetch(topic),
        list_offsets(topic),
        end_of_epoch(topic, 0),
        describe_log_dirs(topic),
        commit(s.group, topic, 2),
        delete_offsets(s.group, topic),
    ):
        s.ask(usual.name, usual.but(Topics=[]))
        s.ask(f"{usual.name} without partitions", usual.but(Topics=[usual.body["Topics"][0] | {"Partitions": []}]))
    s.ask("OffsetFetch without topics", request("OffsetFetch", Groups=[{"GroupId": s.group, "Topics": []}]))
    s.ask("OffsetFetch without partitions", committed(s.group, topic, []))
    s.ask("the offset afterwards", all_committed(s.group))
    s.ask("IncrementalAlterConfigs without settings", change_configs(topic.name))
    s.ask(
        "DescribeConfigs without keys",
        describe_configs(topic.name, []),
        settings("Value", names=("retention.ms", "cleanup.policy")),
    )
    s.ask("AlterConfigs without settings", alter_configs(topic.name, {}))
    s.ask("the setting afterwards", describe_configs(topic.name, ["retention.ms"]), settings("ConfigSource"))
    s.ask("CreatePartitions without assignments", create_partitions(topic, 2, []))
    s.ask("JoinGroup without protocols", a.join().but(GroupId=s.name("other"), Protocols=[]), errors)
    a.enter()
    s.ask("SyncGroup without shares", a.sync())
    s.ask("LeaveGroup without members", a.leave().but(Members=[]))


@scenario()
def empty_group_id(s: Script) -> None:
    """No other scenario may use this group."""
    s.group = ""
    topic, a = s.topic(), Member(s, "a")
    s.ask("FindCoordinator", find_coordinator(""))
    s.ask("JoinGroup", a.join())
    a.id, a.generation = "made-up", 1
    for asked in (
        a.sync(),
        a.heartbeat(),
        a.leave(),
        commit("", topic, 1),
        committed("", topic),
        describe_groups(""),
        delete_offsets("", topic),
        delete_groups(""),
    ):
        s.ask(asked.name, asked)
    s.ask("the offsets afterwards", all_committed(""))


@scenario()
def empty_names(s: Script) -> None:
    topic, nameless = s.topic(), Topic("")
    s.do(commit(s.group, topic, 1))
    for asked in (
        metadata(""),
        produce(nameless, batch()),
        fetch(nameless).in_version(12),
        list_offsets(nameless),
        end_of_epoch(nameless, 0),
        delete_topics(""),
        create_partitions(nameless, 2),
        delete_records(nameless, 0),
        describe_configs("", None),
        alter_configs("", {"retention.ms": "1"}),
        change_configs("", (SET, "retention.ms", "1")),
        commit(s.group, nameless, 1),
        committed(s.group, nameless),
        delete_offsets(s.group, nameless),
        create_acl(""),
    ):
        s.ask(asked.name, asked, NO_BROKERS)
    s.ask("a setting", change_configs(topic.name, (SET, "", "1")))
    s.ask("a type of protocol", Member(s, "a", ProtocolType="").join(), errors)
    Member(s, "b", "", GroupId=s.name("other")).enter("an instance")
    s.ask("a transactional id in InitProducerId", init_producer_id().but(TransactionalId=""))
    s.ask("a transactional id in Produce", produce(topic, batch()).but(TransactionalId=""))
