"""The Python package beside Rust, a plain file, sqlite3 and the logs of raftengine: python bench/python.py [WORDS]

It needs `pip install . uvloop`, and Rust. The rows of raftengine need that library, and `lmdb`. All cases take turns in
one directory below the current one. A ratio is the median of the ratios of each round. WORDS choose rows.
"""

import asyncio
import functools
import importlib
import json
import mmap
import os
import shutil
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import lsfs
import lsfs.aio
import uvloop

ROUNDS, SECONDS, PAYLOAD, READ_RECORDS = 5, 1.0, bytes([7]) * 256, 500_000
# Multiples of it meet each record once, far from the one before.
STEP = 309_017
SCATTERED = [turn * STEP % READ_RECORDS for turn in range(READ_RECORDS)]
CRATE = Path(__file__).resolve().parents[1] / "crates/lsfs-python"
clock = time.perf_counter


def rate(call, records=1, threads=1):
    def repeat(_):
        count = 0
        while clock() < end:
            call()
            count += records
        return count

    end = (begun := clock()) + SECONDS
    with ThreadPoolExecutor(threads) as pool:
        return sum(pool.map(repeat, range(threads))) / (clock() - begun)


async def rate_of_tasks(call, tasks):
    async def repeat():
        count = 0
        while clock() < end:
            await call()
            count += 1
        return count

    end = (begun := clock()) + SECONDS
    return sum(await asyncio.gather(*(repeat() for _ in range(tasks)))) / (clock() - begun)


def blocking(path, batch=1, threads=1):
    with lsfs.RecordStream(path) as log:
        call = (
            functools.partial(log.append, PAYLOAD) if batch == 1 else functools.partial(log.extend, [PAYLOAD] * batch)
        )
        return rate(call, batch, threads)


@functools.cache
def rust_program(name="appends"):
    build = ["cargo", "build", "--release", "--example", name, "--message-format", "json"]
    built = map(json.loads, subprocess.check_output(build, cwd=CRATE).splitlines())
    return next(message["executable"] for message in built if message.get("executable"))


def rust(path, batch=1, threads=1):
    return float(subprocess.check_output([rust_program(), path, str(SECONDS), str(threads), str(batch)]))


def plain_file(path):
    with open(path, "wb", buffering=0) as file:
        return rate(lambda: (file.write(PAYLOAD), os.fdatasync(file)))


def database(path):
    connection = sqlite3.connect(path, check_same_thread=False)
    connection.executescript(
        "pragma journal_mode=wal; pragma synchronous=full; create table if not exists log(type, payload)"
    )
    return connection


def sqlite(path, batch=1):
    connection, rows = database(path), [(PAYLOAD,)] * batch
    return rate(lambda: (connection.executemany("insert into log values (0, ?)", rows), connection.commit()), batch)


def tasks(path, count, run=asyncio.run):
    async def main():
        async with lsfs.aio.RecordStream(path) as log:
            return await rate_of_tasks(functools.partial(log.append, PAYLOAD), count)

    return run(main())


def to_thread(path, count):
    with lsfs.RecordStream(path) as log:
        return asyncio.run(rate_of_tasks(lambda: asyncio.to_thread(log.append, PAYLOAD), count))


def timed(read):
    begun = clock()
    assert read() == READ_RECORDS
    return READ_RECORDS / (clock() - begun)


def reading(path, is_batched):
    with lsfs.RecordStream(path) as log:
        log.extend([PAYLOAD] * READ_RECORDS)
    return timed(lambda: sum(map(len, lsfs.Reader(path).batches()) if is_batched else (1 for _ in lsfs.Reader(path))))


def reading_sqlite(path):
    with database(path) as connection:
        connection.executemany("insert into log values (0, ?)", [(PAYLOAD,)] * READ_RECORDS)
    connection.close()
    return timed(lambda: sum(1 for _ in database(path).execute("select rowid, type, payload from log")))


def at_random(path: str) -> float:
    with lsfs.RecordStream(path) as log:
        log.extend([PAYLOAD] * READ_RECORDS)
        return [float(timed(lambda: sum(1 for at in SCATTERED if log[at]))) for _ in ("cold", "cached")][-1]


def at_random_rust(path: str) -> float:
    return float(subprocess.check_output([rust_program("reads"), path, str(READ_RECORDS), str(STEP)]))


def at_random_sqlite(path: str) -> float:
    reading_sqlite(path)
    connection, query = database(path), "select type, payload from log where rowid = ?"
    return float(timed(lambda: sum(1 for at in SCATTERED if connection.execute(query, (at + 1,)).fetchone())))


def reading_disk(path):
    """As many bytes with direct I/O, as lsfs reads them. sqlite3 reads the page cache."""
    size, run = READ_RECORDS * len(PAYLOAD), mmap.mmap(-1, 1 << 20)
    with open(os.open(path, os.O_RDWR | os.O_CREAT | os.O_DIRECT), "r+b", buffering=0) as file:
        run.write(os.urandom(len(run)))
        while file.tell() < size:
            file.write(run)
        file.seek(0)
        return timed(lambda: sum(iter(lambda: file.readinto(run), 0)) and READ_RECORDS)


def raft(path, module, name):
    async def main():
        async def cycle():
            record = await log.read((await log.append(LogRec(term=1, command=command, serial=1))).index)
            await log.mark_committed(record.index)
            await log.mark_applied(record.index)

        await log.start()
        try:
            return await rate_of_tasks(cycle, 1)
        finally:
            await log.stop()

    from raftengine.api.log_api import LogRec

    log, command = getattr(importlib.import_module(module), name)(Path(path)), PAYLOAD.decode()
    return asyncio.run(main())


def import_ms(path):
    program = "import time; begun = time.perf_counter(); import lsfs; print(1000 * (time.perf_counter() - begun))"
    return float(subprocess.check_output([sys.executable, "-I", "-c", program]))


def memory_kib():
    """Memory after each million appends: half of them by asyncio, half blocking."""

    async def main(log):
        sizes = []
        async with log:
            for _ in range(10):
                for _ in range(500):
                    await asyncio.wait([log.append(PAYLOAD) for _ in range(1000)])
                for _ in range(500_000):
                    log.blocking.append(PAYLOAD, sync=False)
                await log.sync()
                await log.purge_before(log.durable_index)
                sizes.append(int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE") >> 10)
        return sizes

    with tempfile.TemporaryDirectory(dir=".") as directory:
        return asyncio.run(main(lsfs.aio.RecordStream(directory)))


case = functools.partial
SQLITE_LOG = case(raft, module="raftengine.extras.sqlite_log", name="SqliteLog")
LMDB_LOG = case(raft, module="raftengine.extras.lmdb_log", name="LmdbLog")
ROWS = {
    "one thread": (blocking, {"Rust": rust, "write + fdatasync": plain_file, "sqlite3": sqlite}),
    "batches of 64": (case(blocking, batch=64), {"Rust": case(rust, batch=64), "sqlite3": case(sqlite, batch=64)}),
    "batches of 1,000": (
        case(blocking, batch=1000),
        {"Rust": case(rust, batch=1000), "sqlite3": case(sqlite, batch=1000)},
    ),
    "16 threads": (case(blocking, threads=16), {"Rust": case(rust, threads=16)}),
    "asyncio, 64 tasks": (case(tasks, count=64), {"to_thread": case(to_thread, count=64)}),
    "uvloop, 64 tasks": (case(tasks, count=64, run=uvloop.run), {"to_thread": case(to_thread, count=64)}),
    "asyncio, 256 tasks": (case(tasks, count=256), {}),
    "asyncio, one task": (case(tasks, count=1), {"the blocking call": blocking}),
    "uvloop, one task": (case(tasks, count=1, run=uvloop.run), {"the blocking call": blocking}),
    "reading, one by one": (case(reading, is_batched=False), {"sqlite3": reading_sqlite}),
    "reading, batches()": (case(reading, is_batched=True), {"sqlite3": reading_sqlite, "the disk": reading_disk}),
    "log[i] at random": (at_random, {"Rust": at_random_rust, "sqlite3": at_random_sqlite}),
    "the Raft log": (
        case(raft, module="lsfs.raftengine", name="LsfsLog"),
        {"SQLite log": SQLITE_LOG, "LMDB log": LMDB_LOG},
    ),
    "import lsfs, ms": (import_ms, {}),
}


def measure(one):
    directory = tempfile.mkdtemp(dir=".")
    try:
        os.sync()
        return one(f"{directory}/data")
    finally:
        shutil.rmtree(directory)


def is_wanted(name):
    return not sys.argv[1:] or any(word in name for word in sys.argv[1:])


def main():
    for name, (ours, others) in ROWS.items():
        try:
            rounds = [[measure(one) for one in (ours, *others.values())] for _ in range(ROUNDS * is_wanted(name))]
        except ImportError as error:
            print(f"{name:22} skipped: {error}")
            continue
        if rounds:
            medians = [statistics.median(column) for column in zip(*rounds, strict=True)]
            ratios = [statistics.median(row[0] / row[at] for row in rounds) for at in range(len(medians))]
            against = [f"{ratios[at]:.2f}x {other} ({medians[at]:,.0f})" for at, other in enumerate(others, 1)]
            print(f"{name:22} {medians[0]:>10,.0f}   {', '.join(against)}", flush=True)
    if is_wanted("memory"):
        print("memory after each million appends, KiB:", *memory_kib())


if __name__ == "__main__":
    main()
