#!/usr/bin/env python3
"""Measures `lsfs produce` on a table, as CSV and as plain lines, against one node without tiering.

    LSFS=target/release/lsfs bench/kafka/load.py DIR

It prints a line of JSON for each size, with the medians of three rounds. It needs GNU time. Run it alone.
"""

import argparse
import json
import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path
from statistics import median

import brokers

LSFS = os.environ.get("LSFS", "target/release/lsfs")
FLAGS = {"lines": [], "csv": ["--input-format", "csv", "--key-field", "id"]}


def write_table(path: Path, size: int) -> None:
    row = '{0},2026-01-31T11:40:{1:02}Z,user{0}@example.org,{1}.50,shipped,"{1} High Street, Springfield"\n'
    rows = "".join(row.format(number + 10**8, number % 60) for number in range(10_000)).encode()
    with path.open("wb") as file:
        file.write(b"id,time,email,total,status,address\n")
        file.writelines([rows] * (size // len(rows)))
    os.sync()


def copy_seconds(table: Path) -> float:
    begun = time.monotonic()
    with table.open("rb") as source, tempfile.TemporaryFile(dir=table.parent) as copy:
        shutil.copyfileobj(source, copy, 1 << 20)
        os.fsync(copy)
        return time.monotonic() - begun


def load(table: Path, name: str) -> dict[str, float]:
    topic = f"load-{os.getpid()}"
    create = [LSFS, "topics", "create", topic, "-c", "remote.storage.enable=false"]
    subprocess.run(create, check=True, stdout=subprocess.DEVNULL)
    command = ["time", "-f", "%e %U %S %M", LSFS, "produce", "-q", topic, str(table), *FLAGS[name]]
    seconds, user, system, kib = map(
        float, subprocess.run(command, check=True, capture_output=True).stderr.split()[-4:]
    )
    subprocess.run([LSFS, "topics", "delete", topic], check=True)
    os.sync()
    return {f"{name}_s": seconds, f"{name}_cpu_s": user + system, f"{name}_mib": kib / 1024}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dir", type=Path)
    with brokers.started(LSFS, parser.parse_args().dir) as node:
        os.environ["PROGLOG_SERVER"] = node.address
        table = node.folder / "table"
        for size in 10**8, 10**9:
            write_table(table, size)
            rounds = [{"disk_s": copy_seconds(table)} | load(table, "lines") | load(table, "csv") for _ in range(3)]
            rounds = [one | {"csv_over_lines": one["csv_s"] / one["lines_s"]} for one in rounds]
            figures = {name: round(median(one[name] for one in rounds), 2) for name in rounds[0]}
            print(json.dumps({"bytes": size, **figures}), flush=True)


if __name__ == "__main__":
    main()
