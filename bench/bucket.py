"""Mounts of a plain bucket that is 20 ms away: lsfs beside s3fs and `rclone mount`, each with a disk cache.

Each load runs on a new mount with empty caches (cold), and then twice more on the same mount (warm is the mean of
these). A local directory in the kernel's cache shows the limit. It needs root, s3fs, rclone and DuckDB for Python.
"""

import argparse
import os
import random
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import duckdb

LARGE_BYTES = 256 << 20
SMALL_FILES, SMALL_BYTES = 10_000, 16 << 10
PEERS = ("s3fs", "rclone")
QUERIES = (
    "select count(*) from {}",
    "select day, sum(amount) from {} group by 1 order by 1",
    "select max(note) from {} where day = 3 and id < 100000",
)


def fill(bucket: Path) -> None:
    (bucket / "small").mkdir(parents=True)
    (bucket / "large").write_bytes(os.urandom(LARGE_BYTES))
    for number in range(SMALL_FILES):
        (bucket / f"small/{number:05}").write_bytes(os.urandom(SMALL_BYTES))
    rows = (
        "select id, id % 8 as day, (hash(id) % 10000)::int as amount, md5(id::text) as note from range(4000000) t(id)"
    )
    duckdb.execute(f"copy ({rows}) to '{bucket}/table' (format parquet, partition_by day)")
    os.sync()


def in_order(root: Path) -> object:
    buffer, ends = bytearray(1 << 20), []
    with open(root / "large", "rb", buffering=0) as file:
        while file.readinto(buffer):
            ends.append(buffer[-8:])
    return ends


def at_random(root: Path) -> object:
    places = random.Random(1).sample(range(0, LARGE_BYTES, 4096), 2000)
    with open(root / "large", "rb", buffering=0) as file:
        return [os.pread(file.fileno(), 4096, place)[:8] for place in places]


def parquet(root: Path) -> object:
    with duckdb.connect() as database:
        return [database.execute(query.format(f"'{root}/table/*/*.parquet'")).fetchall() for query in QUERIES]


def small_files(root: Path, readers: int) -> object:
    def read(names: list[str]) -> list[bytes]:
        ends = []
        for name in names:
            file = os.open(f"{root}/small/{name}", os.O_RDONLY)
            ends.append(os.read(file, SMALL_BYTES)[-8:])
            os.close(file)
        return ends

    names = sorted(os.listdir(root / "small"))
    if readers > 1:
        random.Random(1).shuffle(names)
    else:
        # With a round trip or two for each file, all of them would take the peers a quarter of an hour.
        names = names[:500]
    with ThreadPoolExecutor(readers) as pool:
        return list(pool.map(read, [names[first::readers] for first in range(readers)]))


LOADS: dict[str, Callable[[Path], object]] = {
    "in-order": in_order,
    "random": at_random,
    "parquet": parquet,
    "small-shuffled": lambda root: small_files(root, 16),
    "small-in-order": lambda root: small_files(root, 1),
}


@contextmanager
def mounted(kind: str, program: Path, url: str, work: Path) -> Iterator[Path]:
    if kind == "local":
        yield work / "bucket"
        return
    lines = {
        "lsfs": f"{program} seekfs mount s3://bucket mnt --s3-endpoint {url} --cache-l2-segment-path CACHE",
        "s3fs": f"s3fs bucket mnt -f -o ro,url={url},use_path_request_style,use_cache=CACHE",
        "rclone": f"rclone mount :s3:bucket mnt --read-only --s3-provider Other --s3-endpoint {url} --s3-env-auth "
        "--vfs-cache-mode full --cache-dir CACHE --use-server-modtime --vfs-fast-fingerprint --quiet",
    }
    keys = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWSACCESSKEYID", "AWSSECRETACCESSKEY")
    env = {"PATH": os.environ["PATH"], "HOME": str(work), "AWS_EC2_METADATA_DISABLED": "true"}
    with tempfile.TemporaryDirectory(dir=work) as cache:
        command = lines[kind].replace("CACHE", cache).split()
        mount = subprocess.Popen(command, cwd=work, env=env | dict.fromkeys(keys, "dummy"), stdout=subprocess.DEVNULL)
        try:
            while not (work / "mnt/large").exists():
                if mount.poll() is not None:
                    raise SystemExit(f"{kind} has ended")
                time.sleep(0.05)
            yield work / "mnt"
        finally:
            subprocess.run(["fusermount3", "-uz", work / "mnt"], check=False)
            mount.kill()
            mount.wait()
    os.sync()


def measure(name: str, rounds: int, program: Path, url: str, work: Path) -> None:
    kinds, expected = ("lsfs", *PEERS, "local"), LOADS[name](work / "bucket")
    found: dict[tuple[str, str], list[float]] = defaultdict(list)
    for kind in kinds * (1 if name.startswith("small") else rounds):
        with mounted(kind, program, url, work) as root:
            times = []
            for _ in range(3):
                begun = time.perf_counter()
                if LOADS[name](root) != expected:
                    raise SystemExit(f"{kind} gives other bytes")
                times.append(time.perf_counter() - begun)
                # Let the caches finish their writes.
                time.sleep(1)
        found["cold", kind].append(times[0])
        found["warm", kind].append(statistics.mean(times[1:]))
    for state in ("cold", "warm"):
        seconds = {kind: statistics.median(found[state, kind]) for kind in kinds}
        ratio = min(seconds[peer] for peer in PEERS) / seconds["lsfs"]
        cells = "  ".join(f"{kind} {taken:7.3f} s" for kind, taken in seconds.items())
        print(f"{name:15} {state}  {cells}  {ratio:.2f}x the better peer", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="lsfs, built with --release")
    parser.add_argument("store", type=Path, help="file-servers of this folder, which simulates the bucket")
    parser.add_argument("--dir", help="where the bucket and the caches are made: 2 GiB")
    parser.add_argument("--only", nargs="+", choices=LOADS, default=LOADS)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--line-mb", default="", help="MB a second of one connection; for S3 that is some 90")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=args.dir) as folder:
        work, program = Path(folder).resolve(), args.program.resolve()
        (work / "mnt").mkdir()
        fill(work / "bucket")
        command = [args.store.resolve(), "origin", work / "bucket", args.line_mb]
        store = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        try:
            assert store.stdout
            url = f"http://{store.stdout.readline().strip()}"
            for name in args.only:
                measure(name, args.rounds, program, url, work)
        finally:
            store.kill()


if __name__ == "__main__":
    main()
