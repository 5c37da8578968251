"""Commands, long-running programs, and waits that fail the run."""

import contextlib
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path


class Failed(Exception):
    """The system has broken a promise."""


def expect(is_so: object, what: str) -> None:
    if not is_so:
        raise Failed(what)


def run(*words: object) -> str:
    done = subprocess.run([str(word) for word in words], capture_output=True, text=True, timeout=600)
    if done.returncode:
        raise RuntimeError(f"{' '.join(done.args)}: exit code {done.returncode}: {done.stdout}{done.stderr}".strip())
    return done.stdout


def until(what: str, is_so: Callable[[], object], seconds: float = 120) -> float:
    """Waits for a condition, and returns how long that took."""
    begun = time.monotonic()
    while not is_so():
        if time.monotonic() - begun > seconds:
            raise Failed(f"{what} did not happen within {seconds} s")
        time.sleep(0.2)
    return time.monotonic() - begun


def listens(host: str, port: int) -> bool:
    with socket.socket() as probe:
        probe.settimeout(1)
        return probe.connect_ex((host, port)) == 0


def established_sockets(proc: Path) -> set[str]:
    """The TCP connections in the network of a process that neither side has closed, named as in /proc/PID/fd."""
    tables = [path for path in (proc / "net/tcp", proc / "net/tcp6") if path.exists()]
    rows = [line.split() for table in tables for line in table.read_text().splitlines()[1:]]
    return {f"socket:[{row[9]}]" for row in rows if row[3] == "01"}


class Process:
    """A program that may end only when it is told to. Its output goes to NAME.log."""

    def __init__(self, name: str) -> None:
        self.name, self.is_running = name, False

    def start(self, *words: str, **environment: str) -> None:
        self.started_at = time.monotonic()
        with open(f"{self.name}.log", "ab") as log:
            self.child = subprocess.Popen(words, stdout=log, stderr=log, env=os.environ | environment)
        self.is_running = True

    def kill(self) -> None:
        self.child.kill()
        self.child.wait()
        self.is_running = False

    def stop(self) -> None:
        self.child.send_signal(signal.SIGTERM)
        until(f"the end of {self.name}", lambda: self.child.poll() is not None)
        if self.child.returncode:
            raise Failed(f"{self.name} has ended with {self.child.returncode} when it was told to stop")
        self.is_running = False

    def check(self) -> None:
        if self.is_running and self.child.poll() is not None:
            raise Failed(f"{self.name} has ended by itself, with {self.child.returncode}")

    def usage(self) -> dict[str, int]:
        """Mapped files do not count as memory: the kernel takes them back."""
        proc = Path(f"/proc/{self.child.pid}")
        status = dict(line.split(":", 1) for line in (proc / "status").read_text().splitlines())
        memory = int(status["RssAnon"].split()[0]) >> 10
        files, connections = [], established_sockets(proc)
        for link in (proc / "fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                files.append(os.readlink(link))
        connections |= established_sockets(proc)
        mappings = (proc / "maps").read_text().splitlines()
        return {
            "MiB": memory,
            "descriptors": len(files),
            "connections": sum(name in connections for name in files),
            "unconnected descriptors": sum(name not in connections for name in files),
            "mappings": len(mappings),
            "threads": int(status["Threads"]),
            "removed segments": sum(name.endswith(".seg (deleted)") for name in files + mappings),
        }
