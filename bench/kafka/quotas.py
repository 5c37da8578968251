#!/usr/bin/env python3
"""Measures how well quotas hold on one node, what they do to a neighbour, and what they cost when there are none.

    LSFS=target/release/lsfs bench/kafka/quotas.py DIR --before OLD/lsfs

It prints a line of JSON for each goal, and exits with 1 if one is missed; stderr has the single rounds. It needs the
package confluent-kafka, and takes about five minutes. Run it alone.
"""

import argparse
import ctypes
import json
import mmap
import multiprocessing
import os
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import wire
from brokers import Brokers, started
from confluent_kafka import Consumer, Producer, TopicPartition
from goals import alternating, judge

# Bytes a second. The consumer is slower, so that it never reaches the end of what the producer has written.
QUOTAS = {"producer_byte_rate": 5_000_000, "consumer_byte_rate": 4_000_000}
# The client id that has the quotas, and its topic.
BULK, BULK_VALUE = "bulk", os.urandom(10_000)
# A quota allows a burst at first, which is not measured.
BURST_SECONDS, QUOTA_SECONDS = 4, 20
QUIET_RATE, QUIET_SECONDS = 200, 10
ROUNDS, ROUND_SECONDS = 14, 2
UNLIMITED_LOADS = {"single records": ["--producers", "16"], "batches": ["--producers", "1", "--batched"]}


def lsfs(node: Brokers, *words: str) -> bytes:
    return subprocess.check_output([os.environ["LSFS"], *words, "--server", node.address], timeout=60)


def set_quotas(node: Brokers) -> None:
    def string(text: str) -> bytes:
        return struct.pack(">h", len(text)) + text.encode()

    body = struct.pack(">ii", 1, 1) + string("client-id") + string(BULK) + struct.pack(">i", len(QUOTAS))
    body += b"".join(string(key) + struct.pack(">d?", rate, False) for key, rate in QUOTAS.items())
    with socket.create_connection(("127.0.0.1", node.ports[0]), 30) as connection, connection.makefile("rb") as answer:
        connection.sendall(wire.frame(49, 0, body + b"\0"))
        if error := struct.unpack(">16xh", answer.read(18))[0]:
            raise RuntimeError(f"AlterClientQuotas answers {error}")


def produce_bulk(address: str, total: ctypes.c_int64) -> None:
    def delivered(error: object, _message: object) -> None:
        if error:
            raise RuntimeError(error)
        total.value += len(BULK_VALUE)

    producer = Producer({"bootstrap.servers": address, "client.id": BULK, "queue.buffering.max.kbytes": 32 << 10})
    while True:
        try:
            producer.produce(BULK, BULK_VALUE, on_delivery=delivered)
        except BufferError:
            producer.poll(0.1)


def consume_bulk(address: str, total: ctypes.c_int64) -> None:
    consumer = Consumer({"bootstrap.servers": address, "client.id": BULK, "group.id": BULK})
    consumer.assign([TopicPartition(BULK, 0, 0)])
    while True:
        total.value += sum(len(BULK_VALUE) for record in consumer.consume(100, 0.1) if not record.error())


@contextmanager
def bulk_load(node: Brokers, load: Callable[[str, ctypes.c_int64], None]) -> Iterator[Callable[[], float]]:
    """Runs a load in a process of its own. The result gives its bytes a second since the burst."""
    total = multiprocessing.RawValue(ctypes.c_int64)
    process = multiprocessing.Process(target=load, args=(node.address, total))
    process.start()
    try:
        time.sleep(BURST_SECONDS)
        burst, began = total.value, time.monotonic()
        yield lambda: (total.value - burst) / (time.monotonic() - began)
        if not process.is_alive():
            raise RuntimeError("the bulk load has ended early")
    finally:
        process.kill()
        process.join()


def quiet_latencies(node: Brokers, seconds: int) -> list[float]:
    """Milliseconds for single records. A record that an earlier one has delayed counts from when it was due."""
    request, layout = wire.produce("quiet", 0, wire.batch_of_one()), wire.produced("quiet")
    latencies, due = [], time.monotonic()
    with socket.create_connection(("127.0.0.1", node.ports[0]), 30) as connection, connection.makefile("rb") as answer:
        for _ in range(seconds * QUIET_RATE):
            began = due = due + 1 / QUIET_RATE
            if (pause := due - time.monotonic()) > 0:
                time.sleep(pause)
                began = time.monotonic()
            connection.sendall(request)
            if error := layout.unpack(answer.read(layout.size))[0]:
                raise RuntimeError(f"Produce answers {error}")
            latencies.append((time.monotonic() - began) * 1000)
    return latencies


def device_latencies(folder: Path, size: int, rate: float) -> list[float]:
    """Milliseconds for direct, synced writes over a file's existing blocks."""
    block, count = mmap.mmap(-1, size), int(rate * QUIET_SECONDS)
    block.write(os.urandom(size))
    with tempfile.NamedTemporaryFile(dir=folder) as file:
        direct = os.open(file.name, os.O_WRONLY | os.O_DIRECT | os.O_DSYNC)
        os.write(direct, block)
        latencies, first = [], time.monotonic()
        for number in range(count):
            time.sleep(max(0, first + number / rate - time.monotonic()))
            began = time.monotonic()
            os.pwrite(direct, block, 0)
            latencies.append((time.monotonic() - began) * 1000)
        os.close(direct)
    return latencies


def raw_device(folder: Path) -> None:
    """The same two loads without a node."""
    alone = device_latencies(folder, 4096, QUIET_RATE)
    with multiprocessing.Pool(1) as pool:
        bulk = pool.apply_async(device_latencies, (folder, 1 << 20, QUOTAS["producer_byte_rate"] / (1 << 20)))
        beside = device_latencies(folder, 4096, QUIET_RATE)
        bulk.get()
    describe("the raw device", alone, beside)


def describe(what: str, alone: list[float], beside: list[float]) -> None:
    for load, each in ("alone", alone), ("beside", beside):
        figures = {f"p{rank}": round(statistics.quantiles(each, n=100)[rank - 1], 2) for rank in (50, 95, 99)}
        print(json.dumps({"ms of": what, "load": load, **figures, "max": round(max(each), 2)}), flush=True)


def with_quotas(folder: Path) -> Iterator[bool]:
    with started(os.environ["LSFS"], folder) as node:
        for topic in "quiet", BULK:
            lsfs(node, "topics", "create", topic, "-p1")
        set_quotas(node)
        quiet_latencies(node, 1)
        alone = quiet_latencies(node, QUIET_SECONDS)
        with bulk_load(node, produce_bulk) as rate:
            beside = quiet_latencies(node, QUOTA_SECONDS)
            yield judge("produced bytes/s within 10 % of the quota", rate(), QUOTAS["producer_byte_rate"], 0.9, 1.1)
        with bulk_load(node, consume_bulk) as rate:
            time.sleep(QUOTA_SECONDS)
            yield judge("fetched bytes/s within 10 % of the quota", rate(), QUOTAS["consumer_byte_rate"], 0.9, 1.1)
        alone += quiet_latencies(node, QUIET_SECONDS)
    describe("a quiet producer", alone, beside)
    raw_device(folder)
    p99_beside, p99_alone = (statistics.quantiles(each, n=100)[-1] for each in (beside, alone))
    yield judge("p99 in ms beside a throttled producer within 2x of alone", p99_beside, p99_alone, most=2)


def without_quotas(folder: Path, before: str) -> Iterator[bool]:
    """The same client loads a new node of each program. They take turns at going first."""
    for load, flags in UNLIMITED_LOADS.items():
        rates: dict[str, list[int]] = {"now": [], "before": []}
        for name, program in alternating(os.environ["LSFS"], before, ROUNDS):
            with started(program, folder) as node:
                said = lsfs(node, "proglog", "bench", "--json", "--seconds", str(ROUND_SECONDS), *flags)
            rates[name].append(round(json.loads(said)["produced_records_per_second"]))
        print(json.dumps(rates), file=sys.stderr)
        now, earlier = statistics.median(rates["now"]), statistics.median(rates["before"])
        yield judge(f"records/s without quotas at most 3 % below before, as {load}", now, earlier, 0.97)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, help="a directory on the disk that is measured")
    parser.add_argument("--before", metavar="PROGRAM", help="also compare with this lsfs, built in the same way")
    args = parser.parse_args()
    if "LSFS" not in os.environ:
        parser.error("LSFS must name the program lsfs")
    if args.before and not os.path.isfile(args.before):
        parser.error(f"there is no program {args.before}")
    args.folder.mkdir(parents=True, exist_ok=True)
    met = list(with_quotas(args.folder))
    if args.before:
        met += without_quotas(args.folder, args.before)
    sys.exit(0 if all(met) else 1)


if __name__ == "__main__":
    main()
