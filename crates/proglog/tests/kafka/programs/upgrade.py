#!/usr/bin/env python3
"""Upgrades three nodes one at a time under load, and then uses transactions and a group of KIP-848 on them.

    LSFS=OLD upgrade.py NEW

While the releases are mixed, a partition moves by snapshot from a new node to an old one, and another the other way.
Both are the program lsfs. It needs the package confluent-kafka.
"""

import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from cluster import three_nodes
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from moving import MovingPartition


def upgrade(cluster, server, program, moving):
    for node, command in enumerate(cluster.nodes.commands):
        process = cluster.nodes.processes[node]
        process.kill() if node == 1 else process.terminate()
        process.wait()
        command[0] = program
        cluster.nodes.start(node)
        cluster.nodes.wait(node)
        status = [program, "cluster", "status", "--wait", "60", "--nodes", "3", "--server", cluster.address]
        subprocess.run(status, check=True, stdout=subprocess.DEVNULL)
        # The source is the only node of its release, so the first snapshot can only go to the other release.
        if node == 0:
            move(moving["new-to-old"], server, source=1, target=3)
        elif node == 1:
            move(moving["old-to-new"], server, source=3, target=1)


def move(partition, server, source, target):
    # A log is purged only up to an entry of its sparse index, and larger records get those sooner.
    written = write_during(server, partition.topic, lambda: partition.move(source, target), padding=2000)
    expected = written[partition.start_offset :]
    consumer = Consumer(server | {"group.id": partition.topic, "enable.auto.commit": False})
    consumer.assign([TopicPartition(partition.topic, 0, OFFSET_BEGINNING)])
    read = read_until(consumer, expected)
    assert expected and read == expected, (len(read), len(expected))
    print(f"{partition.topic}: moved by snapshot, and the {len(read)} records after it were read in order")


def read_until(consumer, expected):
    read, deadline = [], time.monotonic() + 60
    while set(expected) - set(read) and time.monotonic() < deadline:
        read += [record.value().decode() for record in consumer.consume(10_000, 0.5) if not record.error()]
    consumer.close()
    return read


def write_during(server, topic, work, padding=0):
    producer, values, errors = Producer(server | {"enable.idempotence": True}), [], []
    with ThreadPoolExecutor() as pool:
        working = None
        while not (working and working.done()):
            values.append(str(len(values)))
            producer.produce(
                topic, values[-1], values[-1].ljust(padding), on_delivery=lambda error, _: errors.append(error)
            )
            producer.poll(0.005)
            if not working and len(errors) >= 100:
                working = pool.submit(work)
        working.result()
    assert producer.flush(60) == 0 and not any(errors), set(errors)
    return values


def run(cluster, program):
    moving = {topic: MovingPartition(cluster, topic, program) for topic in ("new-to-old", "old-to-new")}
    cluster.create("t")
    server = {"bootstrap.servers": cluster.address, "log_level": 0, "reconnect.backoff.max.ms": 500}
    expected = [*write_during(server, "t", lambda: upgrade(cluster, server, program, moving)), "committed"]
    producer = Producer(server | {"transactional.id": "after"})
    producer.init_transactions(60)
    for value, end in ("aborted", producer.abort_transaction), ("committed", producer.commit_transaction):
        producer.begin_transaction()
        producer.produce("t", value, partition=0)
        producer.flush(60)
        end(60)
    consumer = Consumer(server | {"group.id": "after", "group.protocol": "consumer", "auto.offset.reset": "earliest"})
    consumer.subscribe(["t"])
    read = read_until(consumer, expected)
    assert sorted(read) == sorted(expected), (len(read), len(expected))
    print(f"each of {len(read)} records was read once")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    with three_nodes() as nodes:
        run(nodes, os.path.abspath(sys.argv[1]))
