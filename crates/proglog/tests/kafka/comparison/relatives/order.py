"""Topics that are deleted and made again, and requests that follow each other on one connection."""

from comparison.access import log_in
from comparison.batches import batch
from comparison.requests import (
    EARLIEST,
    Request,
    commit,
    committed,
    delete_groups,
    delete_records,
    delete_topics,
    describe_configs,
    fetch,
    init_producer_id,
    list_offsets,
    metadata,
    metadata_by_id,
    produce,
)
from comparison.runs import scenario
from comparison.script import Script
from comparison.views import NO_BROKERS, VALUES


@scenario("DeleteTopics 6+")
def deleting_topics_by_id(s: Script) -> None:
    topic = s.topic()
    s.ask("a name and an id", delete_topics().but(Topics=[{"Name": topic.name, "TopicId": topic.id}]))
    s.ask("neither a name nor an id", delete_topics().but(Topics=[{}]))
    s.ask("an unknown id", delete_topics().but(Topics=[{"TopicId": s.missing.id}]))
    s.ask("without rights", delete_topics().but(Topics=[{"TopicId": topic.id}]), on=log_in(s))
    s.ask("a known id", delete_topics().but(Topics=[{"TopicId": topic.id}]))


@scenario()
def a_topic_made_again(s: Script) -> None:
    producer = {"ProducerId": s.do(init_producer_id())["ProducerId"], "ProducerEpoch": 0}
    old = s.filled(batch(3, BaseSequence=0, **producer), settings={"delete.retention.ms": "1000"})
    s.do(commit(s.group, old, 2))
    s.do(delete_topics(old.name))
    s.ask("Produce while it is gone", produce(old, batch()))
    new = s.topic()
    s.ask("Metadata", metadata(new.name), NO_BROKERS)
    s.ask("Metadata by the old id", metadata_by_id(old), NO_BROKERS)
    s.ask("Fetch by the old id", fetch(old))
    s.ask("Fetch at the old offset", fetch(new, 2))
    s.ask("the old setting", describe_configs(new.name, ["delete.retention.ms"]), VALUES)
    s.ask("the old commit", committed(s.group, new))
    s.ask("the old producer goes on", produce(new, batch(BaseSequence=3, **producer)))


@scenario()
def an_unknown_producer_retries(s: Script) -> None:
    producer = {"ProducerId": s.do(init_producer_id())["ProducerId"], "ProducerEpoch": 0}
    topic = s.filled(batch())
    s.until(produce(topic, batch(BaseSequence=2**31 - 1, **producer)))
    for sequence in range(5):
        s.ask(f"sequence {sequence} after the greatest", produce(topic, batch(BaseSequence=sequence, **producer)))
    s.ask("a batch from before its first", produce(topic, batch(BaseSequence=2**31 - 2, **producer)))
    s.ask("the end of the partition", list_offsets(topic))


@scenario()
def pipelined_requests(s: Script) -> None:
    def last_of(what: str, *requests: Request) -> None:
        connection = s.send(*requests)
        for _ in requests[:-1]:
            s.hear(None, connection)
        s.hear(what, connection)

    topic = s.topic()
    write, pause = produce(topic, batch()), fetch(s.topic("quiet")).but(MaxWaitMs=500)
    last_of("ListOffsets after Produce", write, write, list_offsets(topic))
    last_of("Fetch after Produce", write, fetch(topic, 2))
    last_of("Produce after DeleteRecords", pause, delete_records(topic, -1), write, list_offsets(topic, EARLIEST))
    last_of("DeleteRecords after Produce", write, delete_records(topic, -1))
    commits = [commit(s.group, topic, offset) for offset in (9, 5, 7)]
    last_of("OffsetFetch after commits", *commits, committed(s.group, topic))
    last_of("a commit after DeleteGroups", pause, delete_groups(s.group), commits[1], committed(s.group, topic))
    connection = s.send(fetch(topic, 5).but(MaxWaitMs=500), write)
    s.hear("Fetch before Produce", connection)
    s.hear(None, connection)
