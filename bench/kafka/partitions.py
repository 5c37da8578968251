#!/usr/bin/env python3
"""Measures what partitions cost lsfs: empty, idle, with the smallest batches, at a failover and at a restart.

    LSFS=target/release/lsfs bench/kafka/partitions.py DIR [--before OLD/lsfs]

The load has 64 requests in flight, each with one record of 256 bytes for a random partition. Costs of a batch are
summed over all nodes; the rest is of one node. It prints a line of JSON for each topic. Run it alone. It needs
the package confluent-kafka.

With --before, the two builds alternate. It prints their medians and a line for each goal, and exits with 1 if one is
missed; stderr has the single rounds.
"""

import argparse
import json
import os
import random
import select
import signal
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import rdkafka
import wire
from brokers import Brokers, started
from goals import alternating, judge

TOPIC = "t"
IN_FLIGHT = 64
IDLE_SECONDS = LARGE_BATCH_SECONDS = 4
# The highest ratio to release 189bf7f, by nodes and partitions.
GOALS = {
    (3, 64): {"us_per_batch": 0.45},
    (3, 1000): {"us_per_batch": 0.35, "first_records_s": 0.35, "restart_s": 0.4, "rss_mb": 0.7, "replica_kib": 0.5},
}
NO_WORSE = {"us_per_batch": 1.0, "failover_s": 1.0, "large_batch_ns_per_record": 1.0}

Row = dict[str, float]


def wait_until(is_so: Callable[[], bool], began: float) -> float:
    while not is_so():
        if time.monotonic() - began > 300:
            raise TimeoutError("the partitions do not get their leaders")
        # Each look costs the node some milliseconds.
        time.sleep(max(0.08, (time.monotonic() - began) / 20))
    return round(time.monotonic() - began, 2)


def are_led(ports: list[int], partitions: int) -> bool:
    return sum(port in ports for port in wire.leaders(ports[0], TOPIC)) == partitions


def settle(cluster: Brokers) -> None:
    """Waits until no leader moves any more."""
    before = None
    while before != (before := wire.leaders(cluster.ports[0], TOPIC)):
        time.sleep(2)


def write(cluster: Brokers, partitions: Iterator[int]) -> int:
    """Writes a record into each of these partitions, and returns how many that were."""
    links = {port: socket.create_connection(("127.0.0.1", port)) for port in cluster.ports}
    for link in links.values():
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    batch, answer, leaders = wire.batch_of_one(), wire.produced(TOPIC), wire.leaders(cluster.ports[0], TOPIC)
    requests = [(links[port], wire.produce(TOPIC, number, batch)) for number, port in enumerate(leaders)]
    sent = answered = 0
    while True:
        due = [requests[number] for _, number in zip(range(IN_FLIGHT - sent + answered), partitions, strict=False)]
        for link in {link for link, _ in due}:
            link.sendall(b"".join(request for to, request in due if to is link))
        sent += len(due)
        if sent == answered:
            return sent
        for link in select.select(links.values(), [], [])[0]:
            got = link.recv(1 << 16)
            got += link.recv(-len(got) % answer.size, socket.MSG_WAITALL)
            if (codes := {code for (code,) in answer.iter_unpack(got)}) != {0}:
                raise RuntimeError(f"batches were answered with the codes {codes}")
            answered += len(got) // answer.size


def at_random(partitions: int, seconds: float) -> Iterator[int]:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        yield random.randrange(partitions)


def journal_syncs(port: int) -> float:
    with closing(HTTPConnection("127.0.0.1", port, timeout=120)) as connection:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith("proglog_journal_syncs"))


def disk_counters(cluster: Brokers) -> Row:
    """Syncs are the flushes that reach the device. The kernel merges concurrent ones."""
    device = cluster.folder.stat().st_dev
    fields = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
    return {"writes": int(fields[4]), "syncs": int(fields[15]), "journal_syncs": sum(map(journal_syncs, cluster.ports))}


def terms(cluster: Brokers) -> list[int]:
    """The leader epoch of each partition. It is 1 after the first election."""
    return [epoch for _, epoch in wire.leaders_and_epochs(cluster.ports[0], TOPIC)]


def small_batches(cluster: Brokers, partitions: int, seconds: float) -> Row:
    before, cpu = disk_counters(cluster), cluster.cpu_seconds()
    batches = write(cluster, at_random(partitions, seconds))
    return {
        "batches_per_s": round(batches / seconds),
        "us_per_batch": round((cluster.cpu_seconds() - cpu) / batches * 1e6, 1),
        **{
            f"{name}_per_batch": round((now - before[name]) / batches, 3)
            for name, now in disk_counters(cluster).items()
        },
    }


def large_batches(cluster: Brokers) -> Row:
    """The inverse of one batching producer's rate, so that less is better, as in all goals."""
    bench = ["proglog", "bench", "--json", "--seconds", str(LARGE_BATCH_SECONDS), "--producers", "1", "--batched"]
    said = subprocess.check_output([os.environ["LSFS"], *bench, "--server", cluster.address])
    return {"large_batch_ns_per_record": round(1e9 / json.loads(said)["produced_records_per_second"], 1)}


def idle(cluster: Brokers) -> Row:
    # The work that follows the first records is not that of an idle node.
    time.sleep(IDLE_SECONDS)
    cpu = cluster.cpu_seconds()
    time.sleep(IDLE_SECONDS)
    return {"idle_cores": round((cluster.cpu_seconds() - cpu) / IDLE_SECONDS / len(cluster.ports), 3)}


def disk_kib(folder: Path) -> int:
    return int(subprocess.check_output(["du", "-sk", folder]).split()[0])


def disk_mb(cluster: Brokers) -> int:
    return round(disk_kib(cluster.folder / "n1") / 1024)


def hang(cluster: Brokers, partitions: int) -> Row:
    """Until the other nodes lead all partitions."""
    settle(cluster)
    last = cluster.processes[len(cluster.ports) - 1]
    last.send_signal(signal.SIGSTOP)
    return {"failover_s": wait_until(lambda: are_led(cluster.ports[:-1], partitions), time.monotonic())}


def restart(cluster: Brokers, partitions: int) -> Row:
    before = sum(terms(cluster))
    cluster.stop()
    began = time.monotonic()
    for step in (cluster.start, cluster.wait):
        for node in range(len(cluster.ports)):
            step(node)
    seconds = wait_until(lambda: are_led(cluster.ports, partitions), began)
    settle(cluster)
    return {"restart_s": seconds, "restart_terms": round((sum(terms(cluster)) - before) / partitions, 2)}


def create(cluster: Brokers, partitions: int) -> Row:
    began = time.monotonic()
    command = ["topics", "create", TOPIC, "--partitions", str(partitions), "--server", cluster.address]
    subprocess.run([os.environ["LSFS"], *command], check=True, stdout=subprocess.DEVNULL)
    seconds = wait_until(lambda: are_led(cluster.ports, partitions), began)
    settle(cluster)
    return {"created_s": seconds, "empty_rss_mb": cluster.resident_mb(), "empty_disk_mb": disk_mb(cluster)}


def first_records(cluster: Brokers, partitions: int) -> Row:
    """Syncs and terms count until the leaders have settled."""
    syncs, began = disk_counters(cluster)["syncs"], time.monotonic()
    rdkafka.first_records(cluster, TOPIC, partitions)
    seconds = round(time.monotonic() - began, 2)
    wait_until(lambda: min(terms(cluster)) > 0, time.monotonic())
    settle(cluster)
    epochs, replicas = terms(cluster), list(cluster.folder.glob(f"n1/topics/{TOPIC}-*/*"))
    return {
        "first_records_s": seconds,
        "first_records_syncs": disk_counters(cluster)["syncs"] - syncs,
        "median_term": statistics.median(epochs),
        "max_term": max(epochs),
        "disk_mb": disk_mb(cluster),
        "replica_kib": round(disk_kib(replicas[0].parent) / len(replicas)) if replicas else 0,
    }


def measure(cluster: Brokers, partitions: int, seconds: float) -> Row:
    row = create(cluster, partitions) | first_records(cluster, partitions)
    row |= idle(cluster)
    row |= rdkafka.tail(cluster, TOPIC, partitions) if len(cluster.ports) == 1 else {}
    row |= small_batches(cluster, partitions, seconds)
    row |= {"rss_mb": cluster.resident_mb(), "descriptors": len(os.listdir(f"/proc/{cluster.processes[0].pid}/fd"))}
    row |= hang(cluster, partitions) if len(cluster.ports) > 2 and partitions > 2 else {}
    return row | restart(cluster, partitions)


def compare(args: argparse.Namespace, partitions: int, run: Callable[[Brokers], Row]) -> Iterator[bool]:
    """Runs both builds in turns, and judges their medians. `partitions` is 0 if the load creates its own topic."""
    case = {"nodes": args.nodes} | ({"partitions": partitions} if partitions else {})
    rows: dict[str, list[Row]] = {"now": [], "before": []}
    for build, program in alternating(os.environ["LSFS"], args.before, args.rounds):
        with started(program, args.folder, args.nodes) as cluster:
            rows[build].append(run(cluster))
        print(json.dumps({"build": build, **case, **rows[build][-1]}), file=sys.stderr, flush=True)
    now, before = (
        {name: round(statistics.median(row[name] for row in each), 3) for name in each[0]} for each in rows.values()
    )
    ratios = {name: round(now[name] / before[name], 2) for name in now if before[name]}
    for what, row in ("before", before), ("now", now), ("ratio", ratios):
        print(json.dumps({"medians": what, **case, **row}), flush=True)
    where = ", ".join(f"{name}={count}" for name, count in case.items())
    for name, most in (NO_WORSE | GOALS.get((args.nodes, partitions), {})).items():
        if name in now:
            yield judge(f"{name} at most {most}x with {where}", now[name], before[name], most=most)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, help="a directory on the disk that is measured")
    parser.add_argument("--nodes", type=int, default=3, help="(default: 3)")
    parser.add_argument("--partitions", type=int, nargs="+", default=[1, 64, 1000], help="(default: 1 64 1000)")
    parser.add_argument(
        "--seconds", type=float, default=35, help="of small batches (default: 35, to include a write-back)"
    )
    parser.add_argument("--before", metavar="PROGRAM", help="compare with this lsfs, built in the same way")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each build, with --before (default: 3)")
    args = parser.parse_args()
    if "LSFS" not in os.environ:
        parser.error("LSFS must name the program lsfs")
    if args.before and not os.path.isfile(args.before):
        parser.error(f"there is no program {args.before}")
    if min(args.seconds, args.rounds, args.nodes, *args.partitions) <= 0:
        parser.error("--seconds, --rounds, --nodes and --partitions must be positive")
    args.folder.mkdir(parents=True, exist_ok=True)
    met: list[bool] = []
    for partitions in args.partitions:
        run = partial(measure, partitions=partitions, seconds=args.seconds)
        if args.before:
            met += compare(args, partitions, run)
        else:
            with started(os.environ["LSFS"], args.folder, args.nodes) as cluster:
                print(json.dumps({"nodes": args.nodes, "partitions": partitions, **run(cluster)}), flush=True)
    if args.before:
        met += compare(args, 0, large_batches)
    sys.exit(0 if all(met) else 1)


if __name__ == "__main__":
    main()
