"""Making topics, adding partitions, and deleting topics and records."""

from comparison.batches import batch
from comparison.requests import (
    EARLIEST,
    SET,
    Request,
    Topic,
    alter_configs,
    change_configs,
    create_partitions,
    create_topic,
    delete_records,
    delete_topics,
    describe_configs,
    fetch,
    list_offsets,
    metadata,
    produce,
)
from comparison.runs import scenario
from comparison.script import Script
from comparison.views import NO_BROKERS, NO_LOG_START, NO_SETTINGS, VALUES, errors, settings, without


@scenario("CreateTopics")
def new_topics(s: Script) -> None:
    s.ask("three partitions", create_topic(s.name("three"), 3), NO_SETTINGS)
    s.ask("its metadata", metadata(s.find(s.name("three")).name), NO_BROKERS)
    s.ask("the same again", create_topic(s.name("three"), 3))
    s.ask("the server's defaults", create_topic(s.name("usual"), -1, ReplicationFactor=-1), NO_SETTINGS)
    shown = settings("Value", "ConfigSource", "ReadOnly", "IsSensitive", names=("retention.ms", "cleanup.policy"))
    s.ask("with a setting", create_topic(s.name("set"), 1, {"retention.ms": "604800001"}), shown)
    s.ask("a good and a bad one", create_topic(s.name("good")) + create_topic(s.name("bad"), 0), NO_SETTINGS)


@scenario("CreateTopics")
def impossible_topics(s: Script) -> None:
    s.ask("no partitions", create_topic(s.name("a"), 0))
    s.ask("-2 partitions", create_topic(s.name("b"), -2))
    s.ask("a billion partitions", create_topic(s.name("c"), 10**9))
    s.ask("no replicas", create_topic(s.name("d"), ReplicationFactor=0))
    s.ask("-2 replicas", create_topic(s.name("e"), ReplicationFactor=-2))
    s.ask("more replicas than brokers", create_topic(s.name("f"), ReplicationFactor=2))


@scenario("CreateTopics 7+")
def names_of_topics(s: Script) -> None:
    names = {
        "no name": "",
        "a dot": ".",
        "two dots": "..",
        "a space": s.name("two words"),
        "a slash": s.name("a/b"),
        "an umlaut": s.name("größe"),
        "all signs that are allowed": s.name("A.b-C_9"),
        "249 letters": s.prefix.ljust(249, "n"),
        "250 letters": s.prefix.ljust(250, "n"),
        "a dot where another has an underscore": s.name("A.b-C.9"),
        "small letters where another has capitals": s.name("a.b-c_9"),
    }
    for what, name in names.items():
        s.ask(what, create_topic(name), NO_SETTINGS)
    s.ask("the name of Kafka's metadata log", create_topic("__cluster_metadata").but(validateOnly=True), NO_SETTINGS)


@scenario("CreateTopics")
def topics_on_chosen_brokers(s: Script) -> None:
    def placed(word: str, nodes: dict[int, list[int]], partitions: int = -1) -> Request:
        assignments = [{"PartitionIndex": partition, "BrokerIds": ids} for partition, ids in nodes.items()]
        return create_topic(s.name(word), partitions, ReplicationFactor=-1, Assignments=assignments)

    here = [s.server.node]
    s.ask("two partitions on this broker", placed("a", {0: here, 1: here}), NO_SETTINGS)
    s.ask("an unknown broker", placed("b", {0: [77]}))
    s.ask("two replicas on one broker", placed("c", {0: here * 2}))
    s.ask("a partition is left out", placed("d", {0: here, 2: here}))
    s.ask("a number of partitions, too", placed("e", {0: here}, partitions=3))


@scenario("CreateTopics", "CreatePartitions", "AlterConfigs", "IncrementalAlterConfigs")
def validation_alone(s: Script) -> None:
    topic = s.topic(settings={"retention.ms": "604800001"})
    s.ask("a new topic", create_topic(s.name("new"), 2).but(validateOnly=True), without("Configs", "TopicId"))
    s.ask("a topic that exists", create_topic(topic.name).but(validateOnly=True))
    s.ask("a bad setting", create_topic(s.name("bad"), 1, {"retention.ms": "soon"}).but(validateOnly=True))
    s.ask("more partitions", create_partitions(topic, 3).but(ValidateOnly=True))
    s.ask("as many partitions", create_partitions(topic, 1).but(ValidateOnly=True))
    s.ask("all settings", alter_configs(topic.name, {"retention.ms": "604800002"}).but(ValidateOnly=True))
    s.ask("all settings, with a bad one", alter_configs(topic.name, {"retention.ms": "soon"}).but(ValidateOnly=True))
    s.ask("one setting", change_configs(topic.name, (SET, "retention.ms", "604800003")).but(ValidateOnly=True))
    s.ask("one bad setting", change_configs(topic.name, (SET, "retention.ms", "soon")).but(ValidateOnly=True))
    s.ask("the topics afterwards", metadata(topic.name, s.name("new")), NO_BROKERS)
    s.ask("the setting afterwards", describe_configs(topic.name, ["retention.ms"]), VALUES)


@scenario("DeleteTopics")
def deleting_topics(s: Script) -> None:
    first, second = s.topic("first"), s.topic("second")
    s.ask("a topic", delete_topics(first.name))
    s.ask("its metadata", metadata(first.name), NO_BROKERS)
    s.ask("an unknown topic", delete_topics(s.missing.name))
    s.ask("a known and an unknown topic", delete_topics(second.name, s.missing.name))
    s.ask("a name with a space", delete_topics(s.name("two words")))


@scenario("CreatePartitions")
def more_partitions(s: Script) -> None:
    topic, here = s.topic(partitions=2), [s.server.node]
    s.ask("from two to four", create_partitions(topic, 4))
    s.ask("its metadata", metadata(s.find(topic.name).name), NO_BROKERS)
    s.ask("a record for a new partition", produce(topic, batch(), 3), NO_LOG_START)
    s.ask("as many as there are", create_partitions(topic, 4))
    s.ask("fewer than there are", create_partitions(topic, 1))
    s.ask("a negative number", create_partitions(topic, -1))
    s.ask("an unknown topic", create_partitions(s.missing, 2))
    s.ask("on this broker", create_partitions(topic, 5, [here]))
    s.ask("on an unknown broker", create_partitions(topic, 6, [[77]]))
    s.ask("brokers for too few partitions", create_partitions(topic, 9, [here]))


@scenario("DeleteRecords")
def deleting_records(s: Script) -> None:
    topic = s.filled(batch(3), batch(3))
    s.ask("before offset 0", delete_records(topic, 0))
    s.ask("into the middle of a batch", delete_records(topic, 2))
    s.ask("the first offset", list_offsets(topic, EARLIEST))
    s.ask("a fetch of what is gone", fetch(topic, 1))
    s.ask("a fetch of the first offset", fetch(topic, 2))
    s.ask("less than before", delete_records(topic, 1))
    s.ask("beyond the end", delete_records(topic, 7))
    s.ask("a negative offset", delete_records(topic, -5))
    s.ask("all records", delete_records(topic, -1))
    s.ask("a fetch at the end", fetch(topic, 6))
    s.ask("the next record", produce(topic, batch()))


@scenario("DeleteRecords")
def deleting_records_of_other_topics(s: Script) -> None:
    compacted = s.filled(batch(3), word="compacted", settings={"cleanup.policy": "compact"})
    both = s.filled(batch(3), word="both", settings={"cleanup.policy": "compact,delete"})
    s.ask("a compacted topic", delete_records(compacted, 2))
    s.ask("a topic that is compacted and deleted", delete_records(both, 2))
    s.ask("an unknown topic", delete_records(s.missing, 0))
    s.ask("an unknown partition", delete_records(both, 0, 7))
    s.ask("a name with a space", delete_records(Topic(s.name("two words")), 0), errors)
