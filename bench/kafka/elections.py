#!/usr/bin/env python3
"""Measures mass elections on three nodes: a failover of many partitions, and first records on a busy machine.

    LSFS=target/release/lsfs bench/kafka/elections.py DIR

It prints lines of JSON with the figures and the goals, and exits with 1 if one is missed. Run it alone. It needs the
package confluent-kafka, and for 10,000 partitions 20 GB in DIR and a limit of 20,000 open files.
"""

import argparse
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from brokers import Brokers, started
from goals import judge
from partitions import create, first_records, hang, idle

NODES = 3
FAILOVER_SECONDS = 3


@contextmanager
def busy_loops(count: int) -> Iterator[None]:
    """The loops also end if this process is killed."""
    loop = [sys.executable, "-c", f"import os\nwhile os.getppid() == {os.getpid()}: sum(range(100_000))"]
    with ExitStack() as stack:
        for _ in range(count):
            stack.callback(stack.enter_context(subprocess.Popen(loop)).kill)
        yield


def failover(cluster: Brokers, partitions: int) -> bool:
    row = create(cluster, partitions) | first_records(cluster, partitions) | idle(cluster)
    print(json.dumps({"partitions": partitions, **row, "rss_mb": cluster.resident_mb()}), flush=True)
    goal = f"{partitions} partitions fail over within {FAILOVER_SECONDS} s"
    return judge(goal, hang(cluster, partitions)["failover_s"], FAILOVER_SECONDS, most=1)


def wake(cluster: Brokers, partitions: int, loops: int) -> bool:
    create(cluster, partitions)
    with busy_loops(loops):
        row = first_records(cluster, partitions)
    print(json.dumps({"partitions": partitions, "busy_loops": loops, **row}), flush=True)
    return judge(f"{partitions} partitions wake with a median of one election", row["median_term"], 1, most=1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, help="a directory on the disk that is measured")
    parser.add_argument("--wake", type=int, default=1000, help="partitions that wake, or 0 (default: 1000)")
    parser.add_argument("--busy-loops", type=int, default=8, help="processes that spin meanwhile (default: 8)")
    parser.add_argument(
        "--failover", type=int, default=10_000, help="partitions at the failover, or 0 (default: 10000)"
    )
    args = parser.parse_args()
    if "LSFS" not in os.environ:
        parser.error("LSFS must name the program lsfs")
    args.folder.mkdir(parents=True, exist_ok=True)
    met = []
    if args.wake:
        with started(os.environ["LSFS"], args.folder, NODES) as cluster:
            met.append(wake(cluster, args.wake, args.busy_loops))
    if args.failover:
        with started(os.environ["LSFS"], args.folder, NODES) as cluster:
            met.append(failover(cluster, args.failover))
    sys.exit(0 if all(met) else 1)


if __name__ == "__main__":
    main()
