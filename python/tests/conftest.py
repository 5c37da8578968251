"""Tests of the installed package. `python/test` installs it, with all that they need."""

import os
import random
import re
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
INTERFACE = Path(__file__).parent / "interface"
sys.path.append(str(INTERFACE))


def damage(directory, text):
    segment = next(path for path in Path(directory).rglob("*.seg") if text in path.read_bytes())
    with open(segment, "r+b") as file:
        file.seek(segment.read_bytes().index(text))
        file.write(b"!")


@pytest.fixture(autouse=True)
def in_own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def choices():
    seed = int(os.environ.get("LSFS_SEED", random.randrange(1 << 32)))
    print(f"LSFS_SEED={seed}")
    return random.Random(seed)


@pytest.fixture
def python():
    """Starts programs in interpreters of their own."""
    started = []

    def start(program, *arguments):
        text = (
            f"import asyncio, os, sys, lsfs, lsfs.aio; sys.path.append({str(INTERFACE)!r})\n{textwrap.dedent(program)}"
        )
        command = [sys.executable, "-u", "-c", text, *map(str, arguments)]
        started.append(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True))
        return started[-1]

    yield start
    for process in started:
        with process:
            process.kill()


@pytest.fixture
def run(python):
    """Runs a program that must succeed without a complaint, and returns what it has printed."""

    def to_its_end(program, *arguments):
        process = python(program, *arguments)
        printed, said = process.communicate(timeout=120)
        assert (process.returncode, said) == (0, "")
        return printed

    return to_its_end


@pytest.fixture(scope="session")
def command():
    built = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "debug/lsfs"
    return (
        shutil.which(os.environ.get("LSFS_COMMAND", built)) or shutil.which("lsfs") or pytest.skip("lsfs is not built")
    )


@pytest.fixture
def small_disk(tmp_path):
    (path := tmp_path / "disk").mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=12m", "none", path], capture_output=True).returncode:
        pytest.skip("only root can mount a small disk")
    yield path
    subprocess.run(["umount", "--lazy", path], check=True)


class Daemon:
    def __init__(self, command, directory, *flags):
        self.command = command
        start = [command, "up", "--rpc-port", "0", "--data-dir", directory, *flags]
        self.process = subprocess.Popen(start, stdout=subprocess.PIPE, text=True)
        self.url = next(found[1] for line in self.process.stdout if (found := re.search(r"console +(\S+)", line)))
        self.store = f"{directory}/objects"

    def publish(self, directory, namespace):
        publish = [self.command, "publish", directory, "--ns", namespace, "--s3-endpoint", self.store]
        subprocess.run(publish, check=True, stdout=subprocess.DEVNULL)

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        with self.process:
            self.process.kill()


@pytest.fixture(scope="session")
def daemon(command, tmp_path_factory):
    with Daemon(command, tmp_path_factory.mktemp("node")) as started:
        yield started
