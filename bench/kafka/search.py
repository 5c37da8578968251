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
import socket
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
    return f"user-{number:08}", f'{{"order":{10**8 + number},"status":"paid","note":"{number * 2654435761:055x}"}}'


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


def post_lists(node: Brokers, requests: list[bytes]) -> None:
    """This client shares the node's processors, so it does without the overhead of http.client."""
    host, port = node.address.split(":")
    with socket.create_connection((host, int(port)), timeout=60) as connection, connection.makefile("rb") as responses:
        for request in requests:
            connection.sendall(request)
            status, *lines = iter(lambda: responses.readline().strip(), b"")
            said = responses.read(int(dict(line.lower().split(b": ", 1) for line in lines)[b"content-length"]))
            if b" 201 " not in status:
                raise RuntimeError(f"a list gets {status!r}: {said[:200]!r}")


def list_requests(records: int, form: str) -> list[bytes]:
    """Requests whose values have this form. As `text`, their quotes are escaped."""
    requests = []
    for first in range(0, records, LIST_RECORDS):
        pairs = map(record, range(first, min(records, first + LIST_RECORDS)))
        posted = [
            {"key": {"text": key}, "value": {form: json.loads(value) if form == "json" else value}}
            for key, value in pairs
        ]
        body = json.dumps({"records": posted}, separators=(",", ":")).encode()
        head = "POST /v1/topics/posted/records HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
        requests.append(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body)
    return requests


def producing(folder: Path, records: int, partitions: int, connections: int, rounds: int) -> Iterator[bool]:
    as_text, as_json = list_requests(records, "text"), list_requests(records, "json")
    with started(folder) as (node, own), ThreadPoolExecutor(connections) as pool:

        def post_concurrently(requests: list[bytes]) -> None:
            list(pool.map(lambda first: post_lists(node, requests[first::connections]), range(connections)))

        # With tiering, the uploads of one contender would run in the time of the next.
        for topic in "posted", "produced":
            lsfs(node, "topics", "create", topic, "-p", partitions, "-c", "remote.storage.enable=false")
        write_lines(own / "lines", records)
        contenders = {
            "lsfs produce": lambda: lsfs(node, "produce", "produced", own / "lines", "-K", ":"),
            "text": lambda: post_concurrently(as_text),
            "json": lambda: post_concurrently(as_json),
            "one connection": lambda: post_lists(node, as_text),
        }
        rates = {name: records / seconds for name, seconds in medians(rounds, contenders).items()}
    print(json.dumps({"records/s over one connection": round(rates["one connection"])}), flush=True)
    for form in "text", "json":
        lists = f"lists of {LIST_RECORDS} over {connections} connections into {partitions} partitions"
        goal = f"records/s as {form} in {lists}, at least half of lsfs produce"
        yield judge(goal, rates[form], rates["lsfs produce"], least=0.5)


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
        for partitions in 1, 6:
            met += producing(args.folder, args.produced, partitions, args.connections, args.rounds)
    sys.exit(0 if all(met) else 1)


if __name__ == "__main__":
    main()
