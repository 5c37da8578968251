"""Child processes that have deadlines, and die with the guard."""

import ctypes
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import IO

# Long enough for a busy machine: nothing waits this long unless it hangs.
SECONDS = 120
PR_SET_PDEATHSIG = 1
LIBC = ctypes.CDLL(None)


class Failure(Exception):
    """The guard could not make its listing."""


@contextmanager
def started(
    command: Sequence[str], folder: Path, environment: Mapping[str, str], output: IO[bytes] | int = subprocess.PIPE
) -> Iterator[subprocess.Popen[bytes]]:
    parent = os.getpid()

    def prepare() -> None:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() != parent:
            os._exit(1)

    with subprocess.Popen(
        command,
        cwd=folder,
        env=environment,
        stdin=subprocess.PIPE,
        stdout=output,
        stderr=output,
        preexec_fn=prepare,
        process_group=0,
    ) as child:
        try:
            yield child
        finally:
            if child.poll() is None:
                os.killpg(child.pid, signal.SIGTERM)
                try:
                    child.wait(SECONDS / 4)
                except subprocess.TimeoutExpired:
                    os.killpg(child.pid, signal.SIGKILL)


def run(
    command: Sequence[str], folder: Path, environment: Mapping[str, str], given: bytes = b"", seconds: int = SECONDS
) -> tuple[int, str, str]:
    """The exit code, standard output and standard error."""
    with started(command, folder, environment) as child:
        try:
            out, errors = child.communicate(given, seconds)
        except subprocess.TimeoutExpired:
            raise Failure(f"`{' '.join(command)}` has not ended within {seconds} seconds") from None
        return child.returncode, out.decode(errors="replace"), errors.decode(errors="replace")


def output_of(command: Sequence[str], folder: Path, environment: Mapping[str, str], seconds: int = SECONDS) -> str:
    code, out, errors = run(command, folder, environment, seconds=seconds)
    if code != 0:
        raise Failure(f"`{' '.join(command)}` has ended with {code}:\n{errors}")
    return out


def wait_for[T](what: str, attempt: Callable[[], T | None]) -> T:
    deadline = time.monotonic() + SECONDS
    while not (result := attempt()):
        if time.monotonic() > deadline:
            raise Failure(f"waited {SECONDS} seconds in vain for {what}")
        time.sleep(0.05)
    return result
