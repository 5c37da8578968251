"""Loads with librdkafka and its defaults. It needs the package confluent-kafka."""

import os
import random
import time
from collections.abc import Callable
from typing import Any

from brokers import Brokers
from confluent_kafka import Consumer, Producer, TopicPartition

# Records that are handed over between two looks at the clock, and of which one is timed.
BURST = 5


def load(cluster: Brokers, topic: str, rate: float, warm: float, seconds: float) -> tuple[float, float, list[float]]:
    """The acknowledged records a second, the brokers' cores, and the sorted latencies of a sample."""
    producer = Producer({"bootstrap.servers": cluster.address})
    records = [(os.urandom(128).hex(), str(random.randrange(10**6))) for _ in range(20_000)]
    latencies: list[float] = []
    sent, began = 0, time.monotonic()

    def delivered(error: object, message: Any) -> None:
        if error:
            raise RuntimeError(error)
        latencies.append(message.latency())

    def send(report: Callable[[object, Any], None] | None) -> None:
        nonlocal sent
        try:
            producer.produce(topic, *records[sent % len(records)], on_delivery=report)
            sent += 1
        except BufferError:
            producer.poll(0.1)

    def run_until(end: float) -> tuple[float, float, int]:
        latencies.clear()
        while (now := time.monotonic() - began) < end:
            if (pause := sent / rate - now) > 0:
                time.sleep(pause)
            for _ in range(BURST):
                send(None if sent % BURST else delivered)
            producer.poll(0)
        return now, cluster.cpu_seconds(), len(latencies) * BURST

    (start, cpu_before, _), (end, cpu, acknowledged) = run_until(warm), run_until(warm + seconds)
    timed = sorted(latencies)
    producer.flush(120)
    return acknowledged / (end - start), (cpu - cpu_before) / (end - start), timed


def flat_out(cluster: Brokers, topic: str, scale: float) -> dict[str, float]:
    return {"rdkafka_per_s": round(load(cluster, topic, float("inf"), 1.5 * scale, 3 * scale)[0])}


def measure(cluster: Brokers, topic: str, steady_rate: int, scale: float) -> dict[str, float]:
    _, cores, latencies = load(cluster, topic, steady_rate, 2 * scale, 3 * scale)
    return {
        **flat_out(cluster, topic, scale),
        "rdkafka_p99_ms": round(latencies[len(latencies) * 99 // 100] * 1000),
        "rdkafka_cores": round(cores, 2),
    }


def first_records(cluster: Brokers, topic: str, partitions: int) -> None:
    producer = Producer({"bootstrap.servers": cluster.address})
    errors: list[object] = []
    for number in range(partitions):
        producer.produce(topic, bytes(256), partition=number, on_delivery=lambda error, _: errors.append(error))
    if producer.flush(300) or any(errors):
        raise RuntimeError(f"not all partitions have their record: {set(map(str, errors))}")


def tail(cluster: Brokers, topic: str, partitions: int, rate: int = 500) -> dict[str, float]:
    """The cores that a slow producer takes, and those that a consumer of all partitions adds."""
    producer = Producer({"bootstrap.servers": cluster.address})
    consumer = Consumer({"bootstrap.servers": cluster.address, "group.id": "tail", "enable.auto.commit": False})

    def cores(seconds: int) -> float:
        cpu, began = cluster.cpu_seconds(), time.monotonic()
        for sent in range(rate * seconds):
            producer.produce(topic, bytes(256), partition=random.randrange(partitions))
            consumer.consume(100, 0)
            time.sleep(max(0, began + sent / rate - time.monotonic()))
        return (cluster.cpu_seconds() - cpu) / (time.monotonic() - began)

    _warm, alone = cores(2), cores(4)
    consumer.assign([TopicPartition(topic, number, 0) for number in range(partitions)])
    _warm, both = cores(2), cores(4)
    producer.flush()
    consumer.close()
    return {"producer_cores": round(alone, 3), "tailing_cores": round(both - alone, 3)}
