#!/usr/bin/env python3
"""Measures share groups on three nodes of lsfs and of Kafka, with Java's share consumer as it comes.

    LSFS=target/release/lsfs bench/kafka/queues.py DIR --before OLD/lsfs

Workers of one partition poll, and wait until their acceptance is confirmed. They first drain a backlog of records of
256 bytes, and then follow a producer of 2,000 records a second, for the time from a send to its confirmed acceptance.
It prints a line of JSON for each system and number of workers, with the medians of the rounds, and the time of a
small synced write on the same disk. With --before, it also compares a plain consumer on both programs. Run it alone.
"""

import argparse
import json
import os
import shutil
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import wire
from brokers import Brokers, java, started
from goals import alternating, judge
from race import SYSTEMS, create, output, producer, start, write_values

LOAD = str(Path(__file__).with_name("Queues.java"))
BACKLOG = 1_000_000
STEADY_RATE = 2000
PLAIN_BACKLOG, PLAIN_ROUNDS = 300_000, 100


def sync_ms(folder: Path) -> float:
    times = []
    with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
        for _ in range(200):
            began = time.perf_counter()
            file.write(bytes(4096))
            os.fdatasync(file.fileno())
            times.append(time.perf_counter() - began)
    return round(statistics.median(times) * 1000, 2)


def measure(cluster: Brokers, workers: int, seconds: int) -> dict[str, float]:
    # The second compiler would take a whole core for most of a round.
    jvm = ("-Xmx1G", "-XX:TieredStopAtLevel=1")
    said = output(java(LOAD, cluster.address, workers, BACKLOG, STEADY_RATE, seconds, jvm=jvm))
    rate, p50, p99 = map(float, said.split())
    return {"accepted_per_s": round(rate), "p50_ms": round(p50, 1), "p99_ms": round(p99, 1)}


def plain_consumers(folder: Path, before: str) -> bool:
    """Reads the same backlog from a node of each program in turn, with large and with small fetches.

    Java's consumer varies by a factor of two between runs. Bare requests in many short rounds show a few percent.
    """
    is_met = True
    with ExitStack() as stack:
        nodes = {program: stack.enter_context(started(program, folder)) for program in (os.environ["LSFS"], before)}
        for node in nodes.values():
            write_values(node.folder)
            create(node, "plain", 1)
            output(producer(node, "plain", PLAIN_BACKLOG, -1))
        for fetch_kib in 1024, 32:
            seconds: dict[str, list[float]] = {"now": [], "before": []}
            for name, program in alternating(os.environ["LSFS"], before, PLAIN_ROUNDS):
                began = time.perf_counter()
                wire.consume(nodes[program].ports[0], "plain", PLAIN_BACKLOG, fetch_kib << 10)
                seconds[name].append(time.perf_counter() - began)
            ratios = [earlier / now for now, earlier in zip(*seconds.values(), strict=True)]
            print(json.dumps({"fetch_kib": fetch_kib, "quartiles": statistics.quantiles(ratios)}), file=sys.stderr)
            goal = f"records/s of a plain consumer with fetches of {fetch_kib} KiB at most 3 % below before"
            is_met &= judge(goal, statistics.median(ratios), 1, 0.97)
    return is_met


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, help="a directory on the disk that is measured")
    parser.add_argument("--systems", choices=SYSTEMS, nargs="*", default=["lsfs", "kafka"])
    parser.add_argument("--before", metavar="PROGRAM", help="an earlier lsfs, built in the same way")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--warm-up", type=int, default=45, help="seconds of each load in which Kafka compiles")
    args = parser.parse_args()
    args.folder.mkdir(parents=True, exist_ok=True)
    for system in args.systems:
        cluster = start(system, Path(tempfile.mkdtemp(dir=args.folder)).resolve(), 3)
        try:
            write_values(cluster.folder)
            for topic in "backlog", "steady":
                create(cluster, topic, 1)
            output(producer(cluster, "backlog", BACKLOG, -1))
            if system != "lsfs":
                measure(cluster, 4, args.warm_up)
            for workers in 32, 1:
                rows = [measure(cluster, workers, 5) for _ in range(args.rounds)]
                print(json.dumps(rows), file=sys.stderr)
                row = {name: statistics.median(row[name] for row in rows) for name in rows[0]}
                row["disk_sync_ms"] = sync_ms(cluster.folder)
                print(json.dumps({"system": system, "workers": workers, **row}), flush=True)
        finally:
            cluster.stop()
        shutil.rmtree(cluster.folder)
    if args.before and not plain_consumers(args.folder, args.before):
        sys.exit(1)


if __name__ == "__main__":
    main()
