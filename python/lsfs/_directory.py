"""What all objects on a directory have in common: how they end, and what a fork or a pickle makes of them."""

import atexit
import os
import time
import warnings
import weakref
from collections.abc import Callable, Iterator
from typing import Any, NoReturn, Protocol, Self

from . import _lsfs

type Path = str | os.PathLike[str]

# A follower looks again soon after a record, and seldom on an idle log.
PAUSE_MIN, PAUSE_MAX = 0.001, 0.02


def absolute(path: Path) -> str:
    """The process may change its directory, and a pickle may go to one that has another."""
    if not (path := os.fsdecode(path)):
        raise ValueError('the path is empty; the current directory is "."')
    return os.path.join(os.getcwd(), path) if not os.path.isabs(path) else path


def inspect(path: Path) -> dict[str, Any]:
    """What `lsfs inspect --json` prints of a directory or a file. It takes no lock.

    Only the command knows the directory of a whole node.

    >>> lsfs.KvStore("keys").close()
    >>> lsfs.inspect("keys")["kind"]
    'kvs_store'
    """
    import json

    found: dict[str, Any] = json.loads(_lsfs.inspect(path))
    return found


def follow[T](take: Callable[[], list[T]], timeout: float | None) -> Iterator[list[T]]:
    """Yields all that `take` finds, until it has found nothing for `timeout` seconds."""
    while True:
        pause, begun = PAUSE_MIN, time.monotonic()
        while not (chunk := take()):
            if timeout is not None and time.monotonic() - begun >= timeout:
                return
            time.sleep(pause)
            pause = min(2 * pause, PAUSE_MAX)
        yield chunk


class _Writing(Protocol):
    @property
    def is_open(self) -> bool: ...
    def sync(self) -> None: ...
    def close(self) -> None: ...


_writers: weakref.WeakValueDictionary[int, Writer] = weakref.WeakValueDictionary()


class Writer:
    """Holds the lock of a directory, in one process."""

    path: str

    def _opened(self, path: str) -> None:
        self.path = path
        _writers[id(self)] = self

    def _writing(self) -> _Writing:
        raise NotImplementedError

    @property
    def closed(self) -> bool:
        """Whether it was closed, or belongs to another process."""
        return "path" not in vars(self) or not self._writing().is_open

    def close(self) -> None:
        """Makes everything durable, and gives the directory free. A second call does nothing."""
        self._writing().close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _at_exit(self) -> None:
        self._writing().sync()

    def __del__(self) -> None:
        # The engine closes it when the last queued call has let go of it.
        if not self.closed:
            warnings.warn(f"{self!r} was never closed", ResourceWarning, stacklevel=2, source=self)

    def __reduce_ex__(self, protocol: object) -> NoReturn:
        raise TypeError(f"{self!r} writes, so it cannot be pickled; give a reader, or the path, to the other process")

    def __repr__(self) -> str:
        return f"lsfs.{type(self).__name__}({vars(self).get('path')!r})"


@atexit.register
def _finish() -> None:
    """Leaves the writers open: other handlers may still use them."""
    try:
        _lsfs.finish_calls()
    finally:
        for writer in list(_writers.values()):
            try:
                if not writer.closed:
                    writer._at_exit()
            except OSError as error:
                warnings.warn(f"{writer!r} was not made durable: {error}", RuntimeWarning, stacklevel=1)


os.register_at_fork(after_in_child=_lsfs.forget_unfinished)


class _Reading(Protocol):
    @property
    def is_inherited(self) -> bool: ...
    def close(self) -> None: ...


class Reopening[R: _Reading]:
    """Reads a directory without a lock. It opens that again in a forked child."""

    def _open(self, path: Path, open: Callable[[str], R]) -> None:
        self.path, self._opens, self._is_closed = absolute(path), open, False
        self._last = open(self.path)

    @property
    def _native(self) -> R:
        if self._last.is_inherited:
            self._last = self._opens(self.path)
            if self._is_closed:
                self._last.close()
        return self._last

    def close(self) -> None:
        """Closes its files. That also happens when nothing refers to it any more."""
        self._is_closed = True
        self._last.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"lsfs.{type(self).__name__}({vars(self).get('path')!r})"
