#!/usr/bin/env python3
"""Measures a search for one key against `kcat | grep`, and lists of records over HTTP against `lsfs produce`.

    LSFS=target/release/lsfs bench/kafka/search.py DIR

It prints a line of JSON for each goal, and exits with 1 if one is missed; stderr has the single rounds. It needs kcat,
and 2 GB in DIR. Run it alone.
"""

import argparse
import http.client
import json
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import brokers
from brokers import Brokers
from goals import judge

LIST_RECORDS = 1000
HTTP_PARTITIONS = 6
# A search may add this much to the node's resident memory, whatever the topic's size.
SEARCH_MB_MAX = 64


@contextmanager
def started(folder: Path) -> Iterator[tuple[Brokers, Path]]:
    with tempfile.TemporaryDirectory(dir=folder) as own:
        node = brokers.lsfs(Path(own).resolve())
        try:
            yield node, Path(own).resolve()
        finally:
            node.stop()
    os.sync()


def lsfs(node: Brokers, *words: object) -> None:
    command = [os.environ["LSFS"], *map(str, words), "--server", node.address]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def record(number: int) -> tuple[str, str]:
    """A unique key, and a value of 100 bytes."""
    return f"user-{number:08}", f'{{"order":{number:9},"status":"paid","note":"{number * 2654435761:055x}"}}'


def write_lines(file: Path, count: int) -> None:
    with file.open("w") as lines:
        lines.writelines(":".join(record(number)) + "\n" for number in range(count))


def seconds_of(work: Callable[[], None]) -> float:
    begun = time.perf_counter()
    work()
    return time.perf_counter() - begun


def medians(rounds: int, contenders: dict[str, Callable[[], None]]) -> dict[str, float]:
    """The seconds of each contender. They take turns at going first."""
    order = list(contenders)
    seconds: dict[str, list[float]] = {name: [] for name in order}
    for _ in range(rounds):
        for name in order:
            seconds[name].append(round(seconds_of(contenders[name]), 3))
        order.reverse()
    print(json.dumps(seconds), file=sys.stderr)
    return {name: statistics.median(each) for name, each in seconds.items()}


def search(node: Brokers, where: str, key: str, records: int) -> None:
    connection = http.client.HTTPConnection(node.address, timeout=600)
    connection.request("GET", "/v1/topics/wide/search?" + urllib.parse.urlencode({"where": where}))
    last = json.loads(connection.getresponse().read().strip().rpartition(b"data: ")[2])
    connection.close()
    if [found["key"]["text"] for found in last.get("records", [])] != [key] or last["scanned"] != records:
        raise RuntimeError(f"the search ends with {last}")


def kcat_and_grep(node: Brokers, key: str) -> None:
    """Like the search, it reads to the end of each partition, since a key may occur again."""
    consume = ["kcat", "-b", node.address, "-C", "-t", "wide", "-o", "beginning", "-e", "-q", "-K", ":"]
    # By default, librdkafka pauses for a second whenever its queue is full.
    tuned = [
        "-X",
        "queued.min.messages=10000000",
        "-X",
        "queued.max.messages.kbytes=1048576",
        "-X",
        "fetch.wait.max.ms=10",
    ]
    with subprocess.Popen(consume + tuned, stdout=subprocess.PIPE) as kcat:
        found = subprocess.check_output(["grep", "-F", f"{key}:"], stdin=kcat.stdout)
    if kcat.returncode or len(found.splitlines()) != 1:
        raise RuntimeError(f"kcat ends with {kcat.returncode}, and grep finds {found!r}")


def added_mb(node: Brokers, work: Callable[[], None]) -> int:
    """How far the node's resident memory rises during the work."""
    samples, is_done = [node.resident_mb()], threading.Event()

    def sample() -> None:
        while not is_done.wait(0.01):
            samples.append(node.resident_mb())

    sampler = threading.Thread(target=sample)
    sampler.start()
    try:
        work()
    finally:
        is_done.set()
        sampler.join()
    return max(samples) - samples[0]


def searching(folder: Path, records: int, partitions: int, rounds: int) -> Iterator[bool]:
    with started(folder) as (node, own):
        lsfs(node, "topics", "create", "wide", "--partitions", partitions)
        write_lines(own / "lines", records)
        lsfs(node, "produce", "wide", own / "lines", "-K", ":")
        (own / "lines").unlink()
        key, _ = record(records // 3)
        contenders = {
            "key": lambda: search(node, f'key == "{key}"', key, records),
            "word": lambda: search(node, key, key, records),
            "kcat": lambda: kcat_and_grep(node, key),
        }
        # The first search comes before any reader has made the node's heap grow.
        memory = added_mb(node, contenders["key"])
        seconds = medians(rounds, contenders)
    among = f"among {records} records in {partitions} partitions"
    yield judge(f"seconds to find a key {among}, at most those of kcat | grep", seconds["key"], seconds["kcat"], most=1)
    yield judge("the same for a word in key, value or headers", seconds["word"], seconds["kcat"], most=1)
    yield judge("MiB that a search adds to the node", memory, SEARCH_MB_MAX, most=1)


def post_lists(node: Brokers, bodies: list[bytes]) -> None:
    connection = http.client.HTTPConnection(node.address, timeout=60)
    for body in bodies:
        connection.request("POST", "/v1/topics/posted/records", body, {"Content-Type": "application/json"})
        response = connection.getresponse()
        said = response.read()
        if response.status != 201:
            raise RuntimeError(f"a list gets {response.status}: {said[:200]!r}")
    connection.close()


def producing(folder: Path, records: int, connections: int, rounds: int) -> Iterator[bool]:
    def body(first: int) -> bytes:
        pairs = map(record, range(first, min(records, first + LIST_RECORDS)))
        return json.dumps(
            {"records": [{"key": {"text": key}, "value": {"text": value}} for key, value in pairs]}
        ).encode()

    bodies = [body(first) for first in range(0, records, LIST_RECORDS)]
    with started(folder) as (node, own), ThreadPoolExecutor(connections) as pool:

        def post_concurrently() -> None:
            list(pool.map(lambda first: post_lists(node, bodies[first::connections]), range(connections)))

        for topic in "posted", "produced":
            lsfs(node, "topics", "create", topic, "--partitions", HTTP_PARTITIONS)
        write_lines(own / "lines", records)
        contenders = {
            "lsfs produce": lambda: lsfs(node, "produce", "produced", own / "lines", "-K", ":"),
            "http": post_concurrently,
            "http, one connection": lambda: post_lists(node, bodies),
        }
        rates = {name: records / seconds for name, seconds in medians(rounds, contenders).items()}
    print(json.dumps({"records/s over one connection": round(rates["http, one connection"])}), flush=True)
    goal = f"records/s in lists of {LIST_RECORDS} over {connections} connections, at least half of lsfs produce"
    yield judge(goal, rates["http"], rates["lsfs produce"], least=0.5)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, help="a directory on the disk that is measured")
    parser.add_argument("--only", choices=["search", "produce"])
    parser.add_argument("--records", type=int, default=10_000_000, help="records to search through")
    parser.add_argument("--partitions", type=int, default=1000, help="partitions to search through")
    parser.add_argument("--produced", type=int, default=1_000_000, help="records to produce in each round")
    parser.add_argument("--connections", type=int, default=5, help="as many lists as a Kafka producer has in flight")
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    if "LSFS" not in os.environ:
        parser.error("LSFS must name the program lsfs")
    args.folder.mkdir(parents=True, exist_ok=True)
    met: list[bool] = []
    if args.only != "produce":
        met += searching(args.folder, args.records, args.partitions, args.rounds)
    if args.only != "search":
        met += producing(args.folder, args.produced, args.connections, args.rounds)
    sys.exit(0 if all(met) else 1)


if __name__ == "__main__":
    main()
