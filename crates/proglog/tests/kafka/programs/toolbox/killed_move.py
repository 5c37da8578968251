"""A reassignment under load, whose target and source are killed while it copies."""

import sys
import threading
import time
from contextlib import suppress

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

from .session import PATIENCE, must

BALLAST = bytes(100_000)


class Load:
    """An idempotent producer of numbered records, of which the first `backlog` are large."""

    def __init__(self, run, topic, backlog):
        self.producer = Producer(run.client({"enable.idempotence": True, "reconnect.backoff.max.ms": 500}))
        self.sent, self.acknowledged, self.ending = 0, [], threading.Event()
        self.thread = threading.Thread(target=self._produce, args=(topic, backlog), daemon=True)
        self.thread.start()
        self.wait_for_more(backlog)

    def _produce(self, topic, backlog):
        while not self.ending.wait(0.002):
            value = BALLAST if self.sent < backlog else b"small"
            self.producer.produce(topic, value, str(self.sent), on_delivery=self._note)
            self.sent += 1
            self.producer.poll(0)

    def _note(self, error, record):
        if not error:
            self.acknowledged.append(int(record.key()))

    def wait_for_more(self, count):
        goal = len(self.acknowledged) + count
        must(lambda: len(self.acknowledged) >= goal, "acknowledgements")

    def end(self):
        self.ending.set()
        self.thread.join()
        self.producer.flush(PATIENCE)


def _bytes_in(folder):
    total = 0
    for file in folder.rglob("*"):
        with suppress(FileNotFoundError):
            total += file.stat().st_size
    return total


def _keys(run, topic):
    consumer = Consumer(run.client({"group.id": "check", "enable.partition.eof": True, "enable.auto.commit": False}))
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    keys = []
    while (record := consumer.poll(PATIENCE)) is not None and not record.error():
        keys.append(int(record.key()))
    consumer.close()
    if record is None or record.error().code() != KafkaError._PARTITION_EOF:
        sys.exit(f"{topic} cannot be read to its end")
    return keys


def _attempt(run, topic, backlog):
    """Whether the kills came while the move was in progress."""
    run.call(f"topics --create --topic {topic} --replica-assignment 1:2")
    run.settle()
    load, plan, target = Load(run, topic, backlog), run.plan(topic, [3, 2]), run.nodes.folder / "n3"
    begun, deadline = _bytes_in(target) + backlog * len(BALLAST) // 10, time.monotonic() + PATIENCE
    started = run.call(f"{plan} --execute")
    while _bytes_in(target) < begun:
        if started.status or time.monotonic() > deadline:
            sys.exit(f"nothing is copied: {started.text}")
        time.sleep(0.005)
    run.kill(3)
    run.wait_for_nodes(2)
    in_progress = "is still in progress" in run.call(f"{plan} --verify").text
    run.kill(1)
    for node in 0, 2:
        run.nodes.start(node)
    for node in 0, 2:
        run.nodes.wait(node)
    must(lambda: "is completed" in run.call(f"{plan} --verify").text, "the end of the move")
    must(lambda: "Leader: 3 Replicas: 3,2 " in run.call(f"topics --describe --topic {topic}").text, "the new leader")
    load.wait_for_more(100)
    load.end()
    stored = _keys(run, topic)
    counts = f"{load.sent} records sent, {len(load.acknowledged)} acknowledged, {len(stored)} stored"
    if not stored == sorted(load.acknowledged) == list(range(load.sent)):
        sys.exit(f"the move has lost, repeated or reordered records: {counts}")
    print(f"kills {'during' if in_progress else 'after'} a reassignment: {counts}, each once")
    return in_progress


def check(run):
    """A move that outruns the kill is tried again with more to copy."""
    if not any(_attempt(run, f"moving-{backlog}", backlog) for backlog in (500, 1500, 4500)):
        sys.exit("each move was over before the kill")
