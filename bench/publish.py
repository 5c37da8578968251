"""Time and memory of `publish` for trees of small files, into a directory: at first, unchanged, and with a new name."""

import argparse
import os
import subprocess
import tempfile
import time
from pathlib import Path


def publish(program: Path, work: Path) -> str:
    command = [str(program), "seekfs", "publish", "tree", "--ns", "tree", "--s3-endpoint", "store", "--quiet"]
    os.sync()
    begun = time.perf_counter()
    child = subprocess.Popen(command, cwd=work, env={"HOME": str(work)}, stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(child.pid, 0)
    if status:
        raise SystemExit("publish has failed")
    return f"{time.perf_counter() - begun:6.2f} s {usage.ru_maxrss >> 10:4} MiB"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="lsfs, built with --release")
    parser.add_argument("--dir", help="where the trees and the store are made: 3 GiB")
    args = parser.parse_args()
    for count in (20_000, 200_000):
        with tempfile.TemporaryDirectory(dir=args.dir) as folder:
            work, program = Path(folder).resolve(), args.program.resolve()
            for number in range(count):
                path = work / f"tree/train/{number // 1000:03}/image-{number:08}.jpg"
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(os.urandom(1000))
            first, again = publish(program, work), publish(program, work)
            (work / "tree/train").rename(work / "tree/renamed")
            print(f"{count:7} files: first {first}, unchanged {again}, renamed {publish(program, work)}", flush=True)


if __name__ == "__main__":
    main()
