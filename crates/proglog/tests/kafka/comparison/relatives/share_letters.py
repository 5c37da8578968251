"""Dead letters of share groups (KIP-1191)."""

from contextlib import contextmanager

from comparison.batches import THEN, Record, batch, read_batches, read_records
from comparison.requests import create_topic, delete_topics, fetch, list_offsets, metadata, produce
from comparison.runs import scenario
from comparison.views import errors
from comparison.workers import ACCEPT, REJECT, RELEASE, joined

ENABLED = {"errors.deadletterqueue.group.enable": "true"}
NAME, COPY = "errors.deadletterqueue.topic.name", "errors.deadletterqueue.copy.record.enable"
JOBS = [Record(b"job %d" % number, b"key", headers=((b"own", b"header"),)) for number in range(3)]


@contextmanager
def topic_for_letters(s, partitions=1, settings=ENABLED):
    """Kafka wants this prefix, so the script does not delete it."""
    name = "dlq." + s.name("letters")
    s.do(create_topic(name, partitions, settings))
    try:
        yield s.find(name)
    finally:
        s.ask(None, delete_topics(name))


def letters(answer):
    batches = read_batches(answer["Responses"][0]["Partitions"][0]["Records"] or b"")
    shown = [
        {"key": one.key, "value": one.value, "has the record's time": one.time == THEN}
        | {name.decode(): value for name, value in one.headers}
        for each in batches
        for one in read_records(each)
    ]
    return {"Letters": shown}


def wait_for_letters(s, topic, count, partitions=(0,)):
    def ends():
        answers = [s.do(list_offsets(topic, partition=partition)) for partition in partitions]
        return sum(answer["Topics"][0]["Partitions"][0]["Offset"] for answer in answers)

    s.wait(lambda: ends() >= count, f"{count} dead letters never came")


@scenario()
def dead_letters(s):
    with topic_for_letters(s) as dead:
        topic = s.filled(batch(JOBS))
        a = joined(s, topic, {NAME: dead.name, "share.delivery.count.limit": "2"})
        a.takes(None)
        a.says("a rejection", (0, 2, ACCEPT, REJECT, RELEASE))
        wait_for_letters(s, dead, 1)
        s.ask("the letter of a rejected record", fetch(dead), letters)
        a.takes("the last delivery")
        a.says("the last release", (2, 2, RELEASE))
        wait_for_letters(s, dead, 2)
        s.ask("the letter after the last delivery", fetch(dead, 1), letters)
        a.looks("neither returns")


@scenario()
def dead_letters_with_copies(s):
    with topic_for_letters(s) as dead:
        a = joined(s, s.filled(batch([*JOBS, Record(None, None)], codec=1)), {NAME: dead.name, COPY: "true"})
        a.takes(None)
        a.says(None, (0, 0, ACCEPT), (1, 3, REJECT))
        wait_for_letters(s, dead, 3)
        s.ask("the letters", fetch(dead), letters)


@scenario()
def dead_letters_of_ended_locks(s):
    with topic_for_letters(s) as dead:
        settings = {NAME: dead.name, "share.delivery.count.limit": "2", "share.record.lock.duration.ms": "1000"}
        a = joined(s, s.filled(batch(1)), settings)
        a.takes(None)
        a.takes("the last delivery")
        wait_for_letters(s, dead, 1)
        s.ask("the letter", fetch(dead), letters)


@scenario()
def partitions_of_dead_letters(s):
    with topic_for_letters(s, partitions=2) as dead:
        topic = s.topic(partitions=4)
        a = joined(s, topic, {NAME: dead.name}, partitions=4)
        for partition in range(4):
            s.do(produce(topic, batch(1), partition))
            a.partitions = [partition]
            a.takes(None)
            a.says(None, (0, 0, REJECT))
            wait_for_letters(s, dead, partition + 1, (0, 1))
        for partition in 0, 1:
            s.ask(f"partition {partition}", fetch(dead, 0, partition), sources)


def sources(answer):
    return {"From": [one["__dlq.errors.partition"] for one in letters(answer)["Letters"]]}


def reject_without_a_letter(s, name):
    topic = s.filled(batch(1))
    a = joined(s, topic, {NAME: name})
    a.takes(None)
    a.says("a rejection", (0, 0, REJECT))
    s.do(produce(topic, batch(1)))
    a.takes("later records come")


@scenario()
def dead_letters_without_a_topic(s):
    name = "dlq." + s.name("letters")
    reject_without_a_letter(s, name)
    s.ask("the topic is not created", metadata(name), errors)


@scenario()
def dead_letters_for_a_plain_topic(s):
    with topic_for_letters(s, settings={}) as dead:
        reject_without_a_letter(s, dead.name)
        s.ask("nothing is written", fetch(dead).but(MaxWaitMs=1000), letters)
