#!/usr/bin/env python3
"""Measures transactions on three nodes of lsfs and of Kafka, with Java's producer as it comes.

    LSFS=target/release/lsfs bench/kafka/transactions.py DIR

A transaction writes 10 records of 256 bytes to each of 4 partitions. It prints a line of JSON for each system and
number of producers, with the medians of three rounds. Run it alone.
"""

import argparse
import json
import shutil
import statistics
import sys
import tempfile
from pathlib import Path

from brokers import Brokers, java
from race import SYSTEMS, create, output, start

LOAD = str(Path(__file__).with_name("Transactions.java"))


def measure(cluster: Brokers, producers: int, seconds: int) -> dict[str, float]:
    # The second compiler would take a whole core for most of a round.
    jvm = ("-Xmx1G", "-XX:TieredStopAtLevel=1")
    rate, p99 = map(float, output(java(LOAD, cluster.address, producers, 5, seconds, jvm=jvm)).split())
    return {"transactions_per_s": round(rate), "p99_ms": round(p99, 1)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, help="a directory on the disk that is measured")
    parser.add_argument("--systems", choices=SYSTEMS, nargs="+", default=["lsfs", "kafka"])
    args = parser.parse_args()
    args.folder.mkdir(parents=True, exist_ok=True)
    for system in args.systems:
        cluster = start(system, Path(tempfile.mkdtemp(dir=args.folder)).resolve(), 3)
        try:
            create(cluster, "t", 4)
            measure(cluster, 16, 1 if system == "lsfs" else 120)
            for producers in 16, 1:
                rows = [measure(cluster, producers, 8) for _ in range(3)]
                print(json.dumps(rows), file=sys.stderr)
                row = {name: statistics.median(row[name] for row in rows) for name in rows[0]}
                print(json.dumps({"system": system, "producers": producers, **row}), flush=True)
        finally:
            cluster.stop()
        shutil.rmtree(cluster.folder)


if __name__ == "__main__":
    main()
