#!/usr/bin/env python3
"""Runs Kafka's own load tools against Kafka and lsfs in turn, and prints a line of JSON for each topic.

    LSFS=target/release/lsfs bench/kafka/race.py DIR

`kafka` is Kafka with its defaults, which does not sync; `kafka-synced` has log.flush.interval.messages=1.
`minimal` is bench/minimal-broker, which only appends and syncs what producers send. MINIMAL_BROKER must name it.
Producers have their defaults (acks=all, idempotent), random keys and values of 256 bytes. Run it alone.
"""

import argparse
import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import brokers
from brokers import Brokers, java

TOOLS = "org.apache.kafka.tools."
STEADY_RATE = 5000
SYSTEMS = ["kafka", "kafka-synced", "lsfs"]


def tool(name: str, cluster: Brokers, *args: object) -> list[str]:
    return java(TOOLS + name, "--bootstrap-server", cluster.address, *args, jvm=("-Xmx1G", "-XX:+UseParallelGC"))


def output(command: list[str]) -> str:
    return subprocess.run(command, capture_output=True, text=True, timeout=240, check=True).stdout


def write_values(folder: Path) -> None:
    (folder / "values").write_text("".join(os.urandom(128).hex() + "\n" for _ in range(1000)))


def producer(cluster: Brokers, topic: str, records: int, rate: int, *more: object) -> list[str]:
    values = ["--payload-file", cluster.folder / "values", "--key-distribution", "random", "--record-key-range", 10**6]
    counts = ["--num-records", records, "--throughput", rate, "--reporting-interval", 1000]
    return tool("ProducerPerformance", cluster, "--topic", topic, *values, *counts, *more)


def flat_out(cluster: Brokers, topic: str, warm: float, seconds: float) -> dict[str, float]:
    """One producer as fast as it can. The first seconds, in which Java compiles, do not count."""
    child = subprocess.Popen(
        producer(cluster, topic, 10**9, -1), stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
    )
    assert child.stdout
    marks: list[tuple[float, float, int]] = []
    total = 0
    for line in child.stdout:
        if sent := re.match(r"(\d+) records sent", line):
            total += int(sent[1])
            marks.append((time.monotonic(), cluster.cpu_seconds(), total))
            if marks[-1][0] - marks[0][0] >= warm + seconds:
                break
    child.kill()
    child.wait()
    if len(marks) < 2:
        raise RuntimeError(f"the producer of {topic} ended early")
    first = next(mark for mark in marks if mark[0] - marks[0][0] >= warm or mark is marks[-2])
    wall, cpu, records = (end - start for start, end in zip(first, marks[-1], strict=True))
    cost = round(cpu / records * 1e6, 2)
    return {"produced_per_s": round(records / wall), "server_us_per_record": cost, "records": total}


def steady(cluster: Brokers, topic: str, scale: float) -> dict[str, float]:
    """The time to an acknowledgement at a modest rate."""
    cpu, began = cluster.cpu_seconds(), time.monotonic()
    records, warm = (round(seconds * scale * STEADY_RATE) for seconds in (14, 6))
    said = output(producer(cluster, topic, records, STEADY_RATE, "--warmup-records", warm))
    p50, p99 = re.findall(r"(\d+) ms 50th, \d+ ms 95th, (\d+) ms 99th", said)[-1]
    cores = (cluster.cpu_seconds() - cpu) / (time.monotonic() - began)
    return {"steady_p50_ms": int(p50), "steady_p99_ms": int(p99), "steady_cores": round(cores, 2)}


def catch_up(cluster: Brokers, topic: str, records: int) -> dict[str, float]:
    cpu = cluster.cpu_seconds()
    said = output(tool("ConsumerPerformance", cluster, "--topic", topic, "--num-records", records, "--timeout", 30000))
    row = said.strip().splitlines()[-1].split(", ")
    cost = round((cluster.cpu_seconds() - cpu) / int(row[4]) * 1e6, 2)
    return {"consumed_per_s": round(float(row[-1])), "server_us_per_consumed": cost}


def end_to_end(cluster: Brokers, topic: str, scale: float) -> dict[str, float]:
    """One record at a time, from the producer to the consumer."""
    load = ["--topic", topic, "--num-records", round(2000 * scale), "--producer-acks", "all", "--record-size", 256]
    said = output(tool("EndToEndLatency", cluster, *load))
    mean, p99 = re.findall(r"Avg latency: ([\d.]+)", said)[0], re.findall(r"99th = (\d+)", said)[0]
    return {"end_to_end_mean_ms": float(mean), "end_to_end_p99_ms": int(p99)}


def create(cluster: Brokers, topic: str, partitions: int) -> dict[str, float]:
    """Until every partition answers with its end."""
    began = time.monotonic()
    output(tool("TopicCommand", cluster, "--create", "--topic", topic, "--partitions", partitions))
    while output(tool("GetOffsetShell", cluster, "--topic", topic)).count("\n") < partitions:
        if time.monotonic() - began > 120:
            raise TimeoutError(f"{topic} does not get its leaders")
    return {"created_s": round(time.monotonic() - began, 1)}


def start(system: str, folder: Path, nodes: int) -> Brokers:
    if system == "lsfs":
        return brokers.lsfs(folder, nodes)
    synced = {"log.flush.interval.messages": "1"} if system == "kafka-synced" else {}
    return brokers.kafka(folder, nodes, {"group.initial.rebalance.delay.ms": "0", **synced})


def there_and_back(cluster: Brokers, topic: str, scale: float) -> dict[str, float]:
    row = flat_out(cluster, topic, 6 * scale, 8 * scale)
    return row | catch_up(cluster, topic, int(row["records"]))


def race_minimal(folder: Path, args: argparse.Namespace) -> Iterator[tuple[int, dict[str, float]]]:
    """As `race`, for a broker that knows only producers."""
    cluster = Brokers(folder, brokers.free_ports(1))
    cluster.commands.append([os.path.abspath(os.environ["MINIMAL_BROKER"]), str(cluster.ports[0]), "."])
    cluster.start(0)
    try:
        cluster.wait(0)
        write_values(folder)
        for partitions in args.partitions:
            row = flat_out(cluster, f"p{partitions}", 6 * args.scale, 8 * args.scale)
            if args.librdkafka:
                import rdkafka

                row |= rdkafka.flat_out(cluster, f"p{partitions}", args.scale)
            yield partitions, row
    finally:
        cluster.stop()


def race(system: str, folder: Path, args: argparse.Namespace) -> Iterator[tuple[int, dict[str, float]]]:
    """One round on new brokers: the figures for each number of partitions."""
    nodes, scale = args.nodes, args.scale
    cluster = start(system, folder, nodes)
    try:
        write_values(folder)
        create(cluster, "warm", 8)
        # A broker in Java needs long to be at its best, and three on two cores need longer.
        warm = flat_out(cluster, "warm", 2 * scale, (4 if system == "lsfs" else 20 + 20 * nodes) * scale)
        catch_up(cluster, "warm", int(warm["records"]))
        for partitions in args.partitions:
            topic = f"p{partitions}"
            row = create(cluster, topic, partitions)
            row |= there_and_back(cluster, topic, scale)
            row |= steady(cluster, topic, scale)
            if args.librdkafka:
                import rdkafka

                row |= rdkafka.measure(cluster, topic, STEADY_RATE, scale)
            row |= end_to_end(cluster, topic, scale) if partitions == 1 else {}
            row["rss_mb"] = cluster.resident_mb()
            yield partitions, row
    finally:
        cluster.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, help="a directory on the disk that is measured")
    parser.add_argument("--nodes", type=int, default=1, help="brokers of each system (default: 1)")
    parser.add_argument("--partitions", type=int, nargs="+", default=[64, 1, 1000], help="(default: 64 1 1000)")
    systems = [*SYSTEMS, "minimal"]
    parser.add_argument("--systems", choices=systems, nargs="+", default=SYSTEMS, help="(default: all but minimal)")
    parser.add_argument("--scale", type=float, default=1, help="multiplies the length of every load (default: 1)")
    parser.add_argument("--rounds", type=int, default=3, help="of each system; stderr has them all (default: 3)")
    parser.add_argument("--librdkafka", action="store_true", help="also produce with the package confluent-kafka")
    args = parser.parse_args()
    if "lsfs" in args.systems and "LSFS" not in os.environ:
        parser.error("LSFS must name the program lsfs")
    if "minimal" in args.systems and ("MINIMAL_BROKER" not in os.environ or args.nodes > 1):
        parser.error("minimal is one node, and MINIMAL_BROKER must name the program minimal-broker")
    args.folder.mkdir(parents=True, exist_ok=True)
    rounds: dict[tuple[str, int], list[dict[str, float]]] = {}
    # The systems alternate, since a machine's speed drifts.
    for system in args.systems * args.rounds:
        # After a failure the directory stays, with the brokers' logs.
        folder = Path(tempfile.mkdtemp(prefix=f"{system}-", dir=args.folder)).resolve()
        for partitions, row in race_minimal(folder, args) if system == "minimal" else race(system, folder, args):
            print(json.dumps({"system": system, "partitions": partitions, **row}), file=sys.stderr, flush=True)
            rounds.setdefault((system, partitions), []).append(row)
        shutil.rmtree(folder)
        os.sync()
    for (system, partitions), rows in rounds.items():
        row = {name: statistics.median(row[name] for row in rows) for name in rows[0]}
        print(json.dumps({"system": system, "nodes": args.nodes, "partitions": partitions, **row}))


if __name__ == "__main__":
    main()
