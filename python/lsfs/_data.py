"""Streams of bytes with marks, and states that are replaced as a whole."""

import io
import operator
import sys
from collections.abc import Buffer, Callable
from typing import Any, Self, Unpack

from . import _lsfs
from ._directory import Path, Reopening, Writer, absolute
from ._errors import Closed
from ._records import settings
from ._values import Mark, StreamOptions


class DataStream(Writer, io.RawIOBase):
    """A file that is only appended to. After a crash it ends at its last mark, never in the middle of something.

    `close` marks, and so does a stream that was never closed. A `with` block marks only if it ends without an
    exception; else what it wrote since the last mark is dropped.

    >>> import pickle
    >>> with lsfs.DataStream("checkpoints") as data:
    ...     pickle.dump({"epoch": 1}, data)
    ...     _ = data.mark()
    >>> pickle.load(lsfs.DataReader("checkpoints"))
    {'epoch': 1}
    """

    _is_in_block = False
    # What was being handled when the block began.
    _earlier_exception: BaseException | None = None

    def __init__(self, path: Path, **options: Unpack[StreamOptions]) -> None:
        # Not at the top: it would add a sixth to the time of `import lsfs`.
        import threading

        self._native = _lsfs.DataStream(path := absolute(path), settings(options))
        self._lock = threading.RLock()
        self._opened(path)

    def _writing(self) -> _lsfs.DataStream:
        return self._native

    def _alone[T](self, call: Callable[..., T], *arguments: object) -> T:
        """A large write goes in pieces, and no other thread may come between them."""
        # In a forked child and after the exit, the thread that has the lock is gone.
        if not self._native.is_open or sys.is_finalizing():
            return call(*arguments)
        with self._lock:
            return call(*arguments)

    def writable(self) -> bool:
        return True

    def write(self, data: Buffer, /) -> int:
        """Takes all bytes. Only a mark makes them durable; `flush` does not."""
        return self._alone(self._native.write, data)

    def tell(self) -> int:
        """The number of bytes, marked or not."""
        return self._alone(self._native.position)

    def mark(self) -> Mark:
        """Makes all bytes so far durable, and shows them to readers. Flush a buffer around this stream first.

        >>> with lsfs.DataStream("data") as data:
        ...     data.write(b"abc"), data.mark()
        (3, Mark(number=1, position=3))
        """
        return Mark(*self._alone(self._native.mark))

    @property
    def last_mark(self) -> Mark | None:
        """None before the first."""
        return Mark(*mark) if (mark := self._native.last_mark()) else None

    def close(self) -> None:
        """Marks, and gives the directory free.

        During an exception in its `with` block, that is left to the end of the block: a buffer around the stream
        calls this while the exception passes.
        """
        if not self._is_in_block or sys.exception() is self._earlier_exception:
            self._alone(self._native.close)

    def __enter__(self) -> Self:
        self._is_in_block, self._earlier_exception = True, sys.exception()
        return self

    def __exit__(self, *exception: object) -> None:
        try:
            if exception[0] is None and not self.closed:
                self._is_in_block = False
                self.close()
        finally:
            self._native.close(marks=False)

    def _at_exit(self) -> None:
        # A daemon thread may be in its block, and an exception may have ended the program.
        if self._is_in_block or (hasattr(sys, "last_value") and not hasattr(sys, "ps1")):
            self._native.close(marks=False)
        else:
            self._alone(self._native.sync)

    def __del__(self) -> None:
        try:
            super().__del__()
        finally:
            if not self.closed:
                self._native.close(marks=not self._is_in_block)


class DataReader(Reopening[_lsfs.DataReader], io.RawIOBase):
    """Reads a data stream up to the mark that was its last at the open. It takes no lock, and can be pickled.

    >>> with lsfs.DataStream("data") as data:
    ...     _ = data.write(b"abcdef")
    >>> with lsfs.DataReader("data") as data:
    ...     data.seek(-2, 2), data.read()
    (4, b'ef')
    """

    def __init__(self, path: Path) -> None:
        self._open(path, _lsfs.DataReader)
        self.last_mark = Mark(*mark) if (mark := self._last.last_mark) else None
        self._position = 0

    @property
    def closed(self) -> bool:
        return bool(vars(self).get("_is_closed")) or "_last" not in vars(self)

    def _size(self) -> int:
        if self.closed:
            raise Closed(f"{self.path} is closed")
        return self.last_mark.position if self.last_mark else 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        base = {io.SEEK_SET: 0, io.SEEK_CUR: self._position, io.SEEK_END: self._size()}.get(whence)
        if base is None or base + operator.index(offset) < 0:
            raise ValueError(f"cannot seek to {offset} from {whence}")
        self._position = base + offset
        return self._position

    def readinto(self, buffer: Buffer, /) -> int:
        with memoryview(buffer) as view, view.cast("B")[: max(0, self._size() - self._position)] as target:
            if target:
                self._native.read(self._position, target)
            self._position += len(target)
            return len(target)

    def read(self, size: int | None = -1, /) -> bytes:
        left = max(0, self._size() - self._position)
        return super().read(left if size is None or size < 0 else min(size, left)) or b""

    readall = read

    def readline(self, size: int | None = -1, /) -> bytes:
        """`io.BufferedReader` around it is faster still."""
        pieces, left = list[bytes](), self._size() if size is None or size < 0 else size
        while piece := self.read(min(left, 512 << min(len(pieces), 8))):
            line, end, rest = piece.partition(b"\n")
            self._position -= len(rest)
            pieces.append(line + end)
            left = 0 if end else left - len(piece)
        return b"".join(pieces)

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return type(self), (self.path,), {"last_mark": self.last_mark, "_position": self._position}


class FinalData(Writer):
    """One small state in a directory. After a crash it is the old one or the new one, and whole.

    >>> with lsfs.FinalData("offset") as offset:
    ...     offset.state = b"41"  # on the disk after this line
    ...     offset.state, offset.version
    (b'41', 1)
    """

    def __init__(self, path: Path) -> None:
        self._native = _lsfs.FinalData(path := absolute(path))
        self._opened(path)

    def _writing(self) -> _lsfs.FinalData:
        return self._native

    @property
    def state(self) -> bytes | None:
        """None if none was ever set."""
        return stored[1] if (stored := self._native.get()) else None

    @state.setter
    def state(self, state: Buffer) -> None:
        self.set(state)

    @property
    def version(self) -> int:
        """How often the state was set."""
        return stored[0] if (stored := self._native.get()) else 0

    def set(self, state: Buffer) -> int:
        """Replaces the state, and returns its version.

        >>> with lsfs.FinalData("offset") as offset:
        ...     offset.set(b"41"), offset.set(b"42")
        (1, 2)
        """
        return self._native.set(state)

    @staticmethod
    def read(path: Path) -> bytes | None:
        """The state in a directory, from any process and without a lock.

        >>> with lsfs.FinalData("offset") as offset:
        ...     offset.state = b"41"
        ...     lsfs.FinalData.read("offset")
        b'41'
        """
        return _lsfs.read_state(path)
