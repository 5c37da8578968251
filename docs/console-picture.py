#!/usr/bin/env python3
"""Makes docs/console.png: starts a node in a temporary directory, feeds it, and takes a screenshot of its console.

    docs/console-picture.py target/release/lsfs

It needs chromium on PATH or in CHROMIUM, and takes five minutes, which is the span of the charts.
"""

import argparse
import base64
import json
import math
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

WIDTH, HEIGHT = 1280, 850
# The records a second of each topic, and what it is created with.
TOPICS = {
    "clicks": (900, "-c segment.bytes=1048576 -c remote.storage.delay.ms=0 -c local.retention.bytes=8MiB"),
    "orders": (200, "-c segment.bytes=1048576 -c remote.storage.enable=false --partitions 3"),
    "payments": (60, "-c segment.bytes=1048576 -c remote.storage.enable=false --partitions 2"),
}
IS_DRAWN = "!!document.querySelector('canvas') && ['billing', 'payments', 'train-000'].every(word => "
IS_DRAWN += "document.body.innerText.includes(word))"
# Without these, Chromium looks for updates and other services.
CHROMIUM_FLAGS = (
    "--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking --disable-sync "
    "--disable-component-update --no-proxy-server --hide-scrollbars --remote-debugging-pipe"
)


def until(what: str, is_so: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 90
    while not is_so():
        if time.monotonic() > deadline:
            sys.exit(f"waited in vain for {what}")
        time.sleep(0.1)


@contextmanager
def running(command: list[str], folder: Path, stdout: int = subprocess.DEVNULL) -> Iterator[subprocess.Popen[bytes]]:
    # None of the caller's settings applies, so the node knows no bucket and no other server.
    environment = {"PATH": os.environ["PATH"], "HOME": str(folder)}
    with subprocess.Popen(command, cwd=folder, env=environment, stdin=subprocess.PIPE, stdout=stdout) as process:
        try:
            yield process
        finally:
            process.terminate()


class Node:
    """The clients of a node that runs in `folder`."""

    def __init__(self, program: str, folder: Path) -> None:
        file = folder / "lsfs-data" / "address"
        until("the node", lambda: file.exists() and file.read_text().endswith("\n"))
        self.program, self.folder, self.address = program, folder, file.read_text().strip()

    def command(self, line: str) -> list[str]:
        return [self.program, *line.split(), "--server", self.address]

    def run(self, line: str) -> None:
        with running(self.command(line), self.folder) as process:
            process.wait()
        if process.returncode:
            sys.exit(f"lsfs {line} has failed")

    def read(self, path: str, offset: int, length: int) -> None:
        url = f"http://{self.address}/blob?ns=training&path={path}&off={offset}&len={length}"
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60) as answer:
            answer.read()


def records(tick: int, count: int) -> str:
    events = ({"id": tick * 1000 + n, "user": f"user-{n % 97}", "page": f"/shop/{n % 31}"} for n in range(count))
    return "".join(json.dumps(event) + "\n" for event in events)


def prepare(node: Node) -> None:
    for topic, (_, flags) in TOPICS.items():
        node.run(f"topics create {topic} {flags}")
    (node.folder / "data").mkdir()
    for name in ("train-000.parquet", "train-001.parquet", "labels.arrow"):
        (node.folder / "data" / name).write_bytes(os.urandom(4 << 20))
    node.run("publish data --ns training --quiet")
    for _ in range(3):
        node.read("train-000.parquet", 0, 3 << 20)
        node.read("train-001.parquet", 0, 1 << 20)
        node.read("labels.arrow", 2 << 20, 1 << 20)


def feed(node: Node, done: threading.Event) -> None:
    """Produces at a rate that rises and falls."""
    with ExitStack() as stack:
        commands = [node.command(f"produce {topic} --quiet") for topic in TOPICS]
        producers = [stack.enter_context(running(command, node.folder)) for command in commands]
        tick = 0
        while not done.wait(0.1):
            tick += 1
            wave = 1 + 0.4 * math.sin(tick / 250) + 0.1 * math.sin(tick / 40)
            for producer, (rate, _) in zip(producers, TOPICS.values(), strict=True):
                assert producer.stdin
                producer.stdin.write(records(tick, round(rate * wave / 10)).encode())
                producer.stdin.flush()


def screenshot(browser: subprocess.Popen[bytes], url: str) -> bytes:
    """Drives Chromium by the DevTools protocol, whose messages on a pipe end with a zero byte."""
    requests, answers = browser.stdin, browser.stdout
    session: dict[str, str] = {}
    assert requests and answers

    def call(method: str, **params: object) -> Any:
        requests.write(json.dumps({"id": 1, "method": method, "params": params, **session}).encode() + b"\0")
        requests.flush()
        while True:
            message = bytearray()
            while (byte := answers.read(1)) != b"\0":
                message += byte or sys.exit("Chromium has ended")
            answer = json.loads(message)
            if "id" in answer:
                return answer["result"] if "result" in answer else sys.exit(f"{method}: {answer}")

    target = call("Target.createTarget", url="about:blank")["targetId"]
    session["sessionId"] = call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
    call("Emulation.setDeviceMetricsOverride", width=WIDTH, height=HEIGHT, deviceScaleFactor=1, mobile=False)
    call("Page.navigate", url=url)
    until("the console", lambda: call("Runtime.evaluate", expression=IS_DRAWN)["result"].get("value") is True)
    return base64.b64decode(call("Page.captureScreenshot")["data"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("lsfs", type=os.path.abspath, help="the program")
    parser.add_argument("--seconds", type=int, default=300, help="how long the node is fed (default: 300)")
    parser.add_argument("--output", type=Path, default=Path(__file__).with_name("console.png"))
    args = parser.parse_args()
    chromium = os.environ.get("CHROMIUM") or shutil.which("chromium") or sys.exit("there is no chromium on PATH")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        folder = Path(name)
        flags = [*CHROMIUM_FLAGS.split(), f"--user-data-dir={folder}/chromium"]
        flags += ["--no-sandbox"] if os.geteuid() == 0 else []
        # Chromium expects the pipe as its descriptors 3 and 4.
        piped = ["sh", "-c", 'exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1', "sh", chromium, *flags]
        with running([args.lsfs, "up", "--rpc-port", "0", "--node-name", "node-1"], folder):
            node = Node(args.lsfs, folder)
            prepare(node)
            done = threading.Event()
            with (
                running(node.command("consume orders --group shipping --follow"), folder),
                ThreadPoolExecutor() as pool,
            ):
                feeding = pool.submit(feed, node, done)
                try:
                    # The group `billing` stops reading, so that it lags.
                    with running(node.command("consume payments --group billing --follow"), folder):
                        time.sleep(args.seconds * 0.9)
                    time.sleep(args.seconds * 0.1)
                    with running(piped, folder, subprocess.PIPE) as browser:
                        picture = screenshot(browser, f"http://{node.address}/")
                finally:
                    done.set()
                feeding.result()
    args.output.write_bytes(picture)


if __name__ == "__main__":
    main()
