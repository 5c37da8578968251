#!/usr/bin/env python3
"""Compares the produce latency of lsfs and Kafka under a lasting load, with retention and two consumers.

    LSFS=target/release/lsfs bench/kafka/sustained.py DIR

Both get half of the top rate of lsfs. The topic keeps a fifth of the run. One consumer follows its end, and the other
stays half of the retention behind. It exits with 1 if a goal is missed. Run it alone.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import brokers
from brokers import Brokers, java
from goals import judge
from race import create, flat_out, output, producer, tool, write_values

CONSUMER = str(Path(__file__).with_name("Trailing.java"))
# Java compiles three clients meanwhile, which takes both cores of a small machine for half a minute.
WARM_SECONDS = 60
# The highest ratio of a percentile to Kafka's.
GOAL = 1.5


@contextmanager
def warmed(system: str, parent: Path, partitions: int) -> Iterator[tuple[Brokers, float]]:
    """A broker, and its top rate. After a failure its directory stays."""
    folder = Path(tempfile.mkdtemp(prefix=f"{system}-", dir=parent)).resolve()
    # With its defaults, Kafka would delete nothing within the run.
    deleting = {"log.retention.check.interval.ms": "10000", "log.segment.bytes": str(64 << 20)}
    cluster = brokers.lsfs(folder) if system == "lsfs" else brokers.kafka(folder, 1, deleting)
    try:
        write_values(folder)
        create(cluster, "warm", partitions)
        top_rate = flat_out(cluster, "warm", 6, 8)["produced_per_s"]
        os.sync()
        yield cluster, top_rate
    finally:
        cluster.stop()
    shutil.rmtree(folder)
    os.sync()


def sustain(cluster: Brokers, rate: int, seconds: int, partitions: int) -> dict[str, float]:
    retention, records = seconds // 5, rate * (WARM_SECONDS + seconds)
    topic = ["--topic", "t", "--partitions", partitions, "--config", f"retention.ms={retention * 1000}"]
    output(tool("TopicCommand", cluster, "--create", *topic))
    consumers = [subprocess.Popen(java(CONSUMER, cluster.address, "t", age, records)) for age in (0, retention // 2)]
    try:
        cpu = cluster.cpu_seconds()
        load = producer(cluster, "t", records, rate, "--warmup-records", rate * WARM_SECONDS)
        last = subprocess.run(load, capture_output=True, text=True, check=True).stdout.splitlines()[-1]
        cost = (cluster.cpu_seconds() - cpu) / records * 1e6
        for consumer in consumers:
            if consumer.wait(retention + 60):
                raise RuntimeError("a consumer has failed")
    finally:
        for consumer in consumers:
            consumer.kill()
    percentiles = {f"p{rank}_ms": float(ms) for ms, rank in re.findall(r"(\d+) ms ([\d.]+)th", last)}
    reached = float(re.findall(r"([\d.]+) records/sec", last)[0])
    return {"produced_per_s": round(reached), **percentiles, "server_us_per_record": round(cost, 2)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, help="a directory on the disk that is measured")
    parser.add_argument("--seconds", type=int, default=600, help="of the load (default: 600)")
    parser.add_argument("--partitions", type=int, default=64, help="(default: 64)")
    parser.add_argument("--rate", type=int, help="records a second, instead of half of the top rate")
    args = parser.parse_args()
    if "LSFS" not in os.environ:
        parser.error("LSFS must name the program lsfs")
    args.folder.mkdir(parents=True, exist_ok=True)
    rate, rows = args.rate, {}
    for system in "lsfs", "kafka":
        with warmed(system, args.folder, args.partitions) as (cluster, top_rate):
            rate = rate or round(top_rate / 2)
            rows[system] = sustain(cluster, rate, args.seconds, args.partitions)
            print(json.dumps({"system": system, **rows[system], "rss_mb": cluster.resident_mb()}), flush=True)
    met = [judge(name, rows["lsfs"][name], rows["kafka"][name], most=GOAL) for name in ("p99_ms", "p99.9_ms")]
    sys.exit(0 if all(met) else 1)


if __name__ == "__main__":
    main()
