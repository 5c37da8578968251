#!/usr/bin/env python3
"""Measures three nodes with an empty schema registry, fills it, and measures them again.

    LSFS=target/release/lsfs bench/kafka/large_registry.py DIR

Each schema has 80 columns with random names. It needs the package confluent-kafka. Run it alone.
"""

import argparse
import json
import os
import random
import statistics
import time
from collections.abc import Callable
from http.client import HTTPConnection
from pathlib import Path

import brokers
from brokers import Brokers
from confluent_kafka import Consumer, Producer, TopicPartition

COLUMNS = 80
VERSIONS = 10
COMMITS = 30_000
# With so much metadata, the commits alone cause checkpoints and snapshots of the metadata log.
LARGE_METADATA = "m" * 4000


def status_of(connection: HTTPConnection, method: str, path: str, body: dict[str, str]) -> int:
    connection.request(method, f"/v1/registry{path}", json.dumps(body).encode(), {"Content-Type": "application/json"})
    answer = connection.getresponse()
    answer.read()
    return answer.status


def milliseconds(work: Callable[[], object]) -> float:
    begun = time.perf_counter()
    work()
    return (time.perf_counter() - begun) * 1000


def percentiles(times: list[float]) -> dict[str, float]:
    cuts = statistics.quantiles(times, n=1000)
    return {name: round(ms, 2) for name, ms in [("p50", cuts[499]), ("p99", cuts[989]), ("p99.9", cuts[998])]}


def fill(cluster: Brokers, schemas: int) -> list[float]:
    """The time of each registration. A version renames one column of the version before it."""
    connection, names, times = HTTPConnection("127.0.0.1", cluster.ports[0]), random.Random(1), []
    for table in range(schemas // VERSIONS):
        columns = [f"column_{names.getrandbits(48):x}" for _ in range(COLUMNS + VERSIONS)]
        for first in range(VERSIONS):
            fields = [{"name": name, "type": ["null", "string"], "default": None} for name in columns[first:][:COLUMNS]]
            body = {"schema": json.dumps({"type": "record", "name": f"Table{table}", "fields": fields})}
            begun = time.perf_counter()
            if (status := status_of(connection, "POST", f"/subjects/table{table}-value/versions", body)) != 200:
                raise SystemExit(f"a registration for table {table} has the status {status}")
            times.append((time.perf_counter() - begun) * 1000)
    return times


def commit_times(cluster: Brokers, metadata: str) -> dict[str, float]:
    consumer = Consumer({"bootstrap.servers": cluster.address, "group.id": "bench"})

    def commit() -> None:
        consumer.commit(offsets=[TopicPartition("t", 0, 1, metadata)], asynchronous=False)

    commit()
    times = [milliseconds(commit) for _ in range(COMMITS)]
    consumer.close()
    return percentiles(times)


def change_metadata(port: int) -> None:
    """Returns when the metadata log has taken a change through this node."""
    while True:
        try:
            if status_of(HTTPConnection("127.0.0.1", port), "PUT", "/config", {"compatibility": "BACKWARD"}) == 200:
                return
        except OSError:
            pass
        time.sleep(0.01)


def failover(cluster: Brokers) -> dict[str, int]:
    """Kills each node in turn. The longest pause is the one after the leader's death."""
    pauses, starts = [], []
    for node, port in enumerate(cluster.ports):
        cluster.processes[node].kill()
        cluster.processes[node].wait()
        begun = time.perf_counter()
        change_metadata(cluster.ports[node - 1])
        paused = time.perf_counter()
        cluster.start(node)
        change_metadata(port)
        pauses.append(paused - begun)
        starts.append(time.perf_counter() - paused)
        time.sleep(2)
    return {"failover_ms": round(max(pauses) * 1000), "restart_ms": round(statistics.median(starts) * 1000)}


def report(cluster: Brokers, schemas: int) -> None:
    commits = {"commit_ms": commit_times(cluster, ""), "large_commit_ms": commit_times(cluster, LARGE_METADATA)}
    figures = {"schemas": schemas, **commits, "rss_mb": cluster.resident_mb(), **failover(cluster)}
    print(json.dumps(figures), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, help="a directory on the disk that is measured")
    parser.add_argument("--schemas", type=int, default=50_000, help="(default: 50000)")
    args = parser.parse_args()
    with brokers.started(os.environ["LSFS"], args.folder, nodes=3) as cluster:
        producer = Producer({"bootstrap.servers": cluster.address})
        producer.produce("t", b"a record")
        producer.flush(60)
        del producer
        report(cluster, 0)
        times = fill(cluster, args.schemas)
        tenth = len(times) // 10
        print(json.dumps({"first_tenth_ms": percentiles(times[:tenth]), "last_tenth_ms": percentiles(times[-tenth:])}))
        report(cluster, args.schemas)


if __name__ == "__main__":
    main()
