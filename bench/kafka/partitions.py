#!/usr/bin/env python3
"""Measures what partitions cost lsfs: empty, idle, with the smallest batches, at a failover and at a restart.

    LSFS=target/release/lsfs bench/kafka/partitions.py DIR

The load has 64 requests in flight, each with one record of 256 bytes for a random partition. Costs of a batch are
summed over all nodes; the rest is of one node. It prints a line of JSON for each topic. Run it alone. It needs
the package confluent-kafka.
"""

import argparse
import json
import os
import random
import select
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import brokers
import rdkafka
import wire
from brokers import Brokers

TOPIC = "t"
IN_FLIGHT = 64
SECONDS = 4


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


def at_random(partitions: int) -> Iterator[int]:
    end = time.monotonic() + SECONDS
    while time.monotonic() < end:
        yield random.randrange(partitions)


def device_writes(folder: Path) -> int:
    device = folder.stat().st_dev
    return int(Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()[4])


def small_batches(cluster: Brokers, partitions: int) -> dict[str, float]:
    cpu, writes = cluster.cpu_seconds(), device_writes(cluster.folder)
    batches = write(cluster, at_random(partitions))
    return {
        "batches_per_s": round(batches / SECONDS),
        "us_per_batch": round((cluster.cpu_seconds() - cpu) / batches * 1e6),
        "writes_per_batch": round((device_writes(cluster.folder) - writes) / batches, 2),
    }


def idle(cluster: Brokers) -> dict[str, float]:
    cpu = cluster.cpu_seconds()
    time.sleep(SECONDS)
    return {"idle_cores": round((cluster.cpu_seconds() - cpu) / SECONDS / len(cluster.ports), 3)}


def disk_mb(cluster: Brokers) -> int:
    return int(subprocess.check_output(["du", "-sm", cluster.folder / "n1"]).split()[0])


def hang(cluster: Brokers, partitions: int) -> dict[str, float]:
    """Until the other nodes lead all partitions."""
    settle(cluster)
    last = cluster.processes[len(cluster.ports) - 1]
    last.send_signal(signal.SIGSTOP)
    return {"failover_s": wait_until(lambda: are_led(cluster.ports[:-1], partitions), time.monotonic())}


def restart(cluster: Brokers, partitions: int) -> dict[str, float]:
    cluster.stop()
    began = time.monotonic()
    for step in (cluster.start, cluster.wait):
        for node in range(len(cluster.ports)):
            step(node)
    return {"restart_s": wait_until(lambda: are_led(cluster.ports, partitions), began)}


def measure(cluster: Brokers, partitions: int) -> dict[str, float]:
    began = time.monotonic()
    create = ["topics", "create", TOPIC, "--partitions", str(partitions), "--server", cluster.address]
    subprocess.run([os.environ["LSFS"], *create], check=True, stdout=subprocess.DEVNULL)
    row = {"created_s": wait_until(lambda: are_led(cluster.ports, partitions), began)}
    settle(cluster)
    row |= {"empty_rss_mb": cluster.resident_mb(), "empty_disk_mb": disk_mb(cluster)}
    began = time.monotonic()
    rdkafka.first_records(cluster, TOPIC, partitions)
    row |= {"first_records_s": round(time.monotonic() - began, 2), "disk_mb": disk_mb(cluster)}
    settle(cluster)
    row |= idle(cluster)
    row |= rdkafka.tail(cluster, TOPIC, partitions) if len(cluster.ports) == 1 else {}
    row |= small_batches(cluster, partitions)
    row |= {"rss_mb": cluster.resident_mb(), "descriptors": len(os.listdir(f"/proc/{cluster.processes[0].pid}/fd"))}
    row |= hang(cluster, partitions) if len(cluster.ports) > 2 and partitions > 2 else {}
    return row | restart(cluster, partitions)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, help="a directory on the disk that is measured")
    parser.add_argument("--nodes", type=int, default=3, help="(default: 3)")
    parser.add_argument("--partitions", type=int, nargs="+", default=[1, 64, 1000], help="(default: 1 64 1000)")
    args = parser.parse_args()
    if "LSFS" not in os.environ:
        parser.error("LSFS must name the program lsfs")
    args.folder.mkdir(parents=True, exist_ok=True)
    for partitions in args.partitions:
        cluster = brokers.lsfs(Path(tempfile.mkdtemp(dir=args.folder)).resolve(), args.nodes)
        try:
            row = measure(cluster, partitions)
        finally:
            cluster.stop()
        print(json.dumps({"nodes": args.nodes, "partitions": partitions, **row}), flush=True)
        shutil.rmtree(cluster.folder)
        os.sync()


if __name__ == "__main__":
    main()
