"""The same classes for asyncio. Whatever may wait for the disk returns a future.

>>> async def main():
...     async with lsfs.aio.RecordStream("events") as log:
...         pending = log.append(b"signed in")  # has its place at once ...
...         return await pending  # ... and is durable here
>>> asyncio.run(main())
0

An object is opened by `async with`, or by `await`. Its methods are plain functions that return futures: what is called
first is done first, awaited or not. Cancelling a future does not take its call back. Each call in flight holds a copy
of its bytes, so await some before millions are on their way.
"""

import asyncio
import time
from asyncio import Future, get_running_loop
from collections import deque
from collections.abc import AsyncIterator, Buffer, Callable, Collection, Generator, Iterable, Mapping
from functools import partial, wraps
from inspect import signature
from itertools import count
from typing import (
    Any,
    ClassVar,
    Concatenate,
    Literal,
    NoReturn,
    Self,
    Unpack,
    overload,
)

import lsfs

from . import _lsfs
from ._directory import PAUSE_MAX, PAUSE_MIN, Path, absolute
from ._keys import Data, frozen
from ._raft import fixed_entry
from ._records import CHUNK_BYTES

__all__ = [
    "DataReader",
    "DataStream",
    "FinalData",
    "KvReader",
    "KvStore",
    "RaftLog",
    "Reader",
    "RecordStream",
    "inspect",
]


class _Port:
    """Completes the futures of one loop. The engine wakes it once for all that a sync has carried."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.native = _lsfs.Port()
        self.futures: dict[int, Future[Any]] = {}
        self._arrived: deque[tuple[int, Any]] = deque()
        loop.add_reader(self.native.fileno(), self._complete)

    def _complete(self) -> None:
        arrived, futures = self._arrived, self.futures
        try:
            arrived += self.native.take()
            while arrived:
                token, outcome = arrived[0]
                if (future := futures.get(token)) is None or future.done():
                    pass
                elif not isinstance(outcome, BaseException):
                    future.set_result(outcome)
                else:
                    # A future refuses StopIteration.
                    future.set_exception(RuntimeError(outcome) if isinstance(outcome, StopIteration) else outcome)
                futures.pop(token, None)
                arrived.popleft()
        finally:
            # The handler of a signal has raised.
            if arrived:
                get_running_loop().call_soon(self._complete)


_ports: dict[asyncio.AbstractEventLoop, _Port] = {}
_tokens = count()


def _port_of(loop: asyncio.AbstractEventLoop) -> _Port:
    if (port := _ports.get(loop)) is None:
        for other in list(_ports):
            if other.is_closed():
                _ports.pop(other, None)
        port = _ports[loop] = _Port(loop)
    return port


def _submit(submit: Callable[..., None], lane: _lsfs.Lane, *arguments: object) -> Future[Any]:
    loop = get_running_loop()
    port, future = _ports.get(loop) or _port_of(loop), loop.create_future()
    port.futures[token := next(_tokens)] = future
    try:
        submit(lane, port.native, token, *arguments)
    except Exception:
        del port.futures[token]
        raise
    return future


def _fixed[T](argument: T) -> T:
    """The argument with the bytes that its buffers have now."""
    fixed: Any = argument
    if isinstance(argument, lsfs.Entry):
        fixed = fixed_entry(argument)
    elif isinstance(argument, lsfs.ClusterConfig):
        fixed = argument._replace(nodes=list(argument.nodes), settings=dict(argument.settings))
    return fixed  # type: ignore[no-any-return]


def _fixed_snapshot(snapshot: lsfs.RaftSnapshot, chunks: Iterable[Buffer]) -> tuple[object, object]:
    """The same for a snapshot. A generator or a file is left for the lane."""
    if isinstance(chunks, Collection):
        chunks = list(map(_lsfs.frozen, chunks))
    return snapshot._replace(about=_lsfs.frozen(snapshot.about)), chunks


def _queued[B, **P, T](method: Callable[Concatenate[B, P], T]) -> Callable[Concatenate[_Twin[B], P], Future[T]]:
    """A method of the blocking class, as one that returns a future."""

    @wraps(method, assigned=["__name__"])
    def queued(self: _Twin[B], /, *arguments: P.args, **keywords: P.kwargs) -> Future[T]:
        return self._call(
            method, self.blocking, *map(_fixed, arguments), **{name: _fixed(value) for name, value in keywords.items()}
        )

    queued.__doc__ = (method.__doc__ or "").split(">>>")[0].strip()
    # So that help() does not show it as a call that blocks.
    queued.__signature__ = signature(method).replace(return_annotation=Future)  # type: ignore[attr-defined]
    return queued


class _Shown[T]:
    """A property of the blocking class. Only that of a reader may read, a manifest at most."""

    def __set_name__(self, owner: type, name: str) -> None:
        self.name = name

    def __get__(self, twin: _Twin[Any] | None, owner: type) -> T:
        return self if twin is None else getattr(twin.blocking, self.name)  # type: ignore[return-value]

    def __set__(self, twin: _Twin[Any], value: object) -> NoReturn:
        raise AttributeError(f"{self.name} cannot be set")


class _Items[T](AsyncIterator[T]):
    """What a function takes, beside later calls, until it has found nothing for `timeout` seconds.

    It is no generator, since a cancelled wait would end that.
    """

    def __init__(self, begun: Future[Callable[[], list[T]]], timeout: float | None = 0) -> None:
        self._begun, self._timeout = begun, timeout
        self._taking: Future[list[T]] | None = None
        self._chunk: deque[T] = deque()

    async def __anext__(self) -> T:
        pause, since = PAUSE_MIN, time.monotonic()
        while not self._chunk:
            take = await asyncio.shield(self._begun)
            is_own = self._taking is None
            taking = self._taking = self._taking or get_running_loop().run_in_executor(None, take)
            await asyncio.wait([taking])
            if self._taking is taking:
                self._taking = None
                self._chunk += taking.result()
            # An earlier take, or one that another task has emptied, says nothing of the end.
            if is_own and not taking.result():
                if self._timeout is not None and time.monotonic() - since >= self._timeout:
                    raise StopAsyncIteration
                await asyncio.sleep(pause)
                pause = min(2 * pause, PAUSE_MAX)
        return self._chunk.popleft()


def _in_chunks[T](begin: Callable[[], Iterable[T]], size_of: Callable[[T], int]) -> Callable[[], list[T]]:
    iterator, failures = iter(begin()), list[Exception]()

    def take() -> list[T]:
        chunk, size = list[T](), 0
        try:
            for item in () if failures else iterator:
                chunk.append(item)
                if (size := size + size_of(item) + 1000) >= CHUNK_BYTES:
                    break
        except Exception as error:
            failures.append(error)
        if failures and not chunk:
            raise failures[0]
        return chunk

    return take


class _Opened:
    """An object of a blocking class, from its open to its close. Only its lane calls this."""

    def __init__(self, blocking: Any) -> None:
        self.blocking, self.is_closed = blocking, False
        self._failure: OSError | None = None

    def close(self, exception: object) -> None:
        if not self.is_closed:
            self.is_closed = True
            try:
                self.blocking.__exit__(exception, None, None)
            except OSError as error:
                self._failure = error
                raise

    def sync(self) -> None:
        """A close that has come first has synced, or has failed to."""
        if self._failure is not None:
            raise self._failure
        if not self.is_closed:
            self.blocking.sync()


class _Twin[B]:
    """Has an object of the blocking class, and a lane on which that is called."""

    _of: ClassVar[Callable[..., Any]]

    def __init__(self, path: Path, **options: Any) -> None:
        self.path, self._options, self._lane = absolute(path), options, _lsfs.Lane()
        self._opened: _Opened | None = None

    @property
    def blocking(self) -> B:
        """The same object for threads. Its writes pass those that are queued here."""
        if self._opened is None:
            raise lsfs.Closed(f"{self!r} is not open yet; use `async with`, or await it")
        return self._opened.blocking  # type: ignore[no-any-return]

    def _call[T](self, function: Callable[..., T], /, *arguments: object, **keywords: object) -> Future[T]:
        return _submit(_lsfs.Lane.call, self._lane, partial(function, *arguments, **keywords))

    def _each[T](self, begin: Callable[[], Iterable[T]], size_of: Callable[[T], int]) -> AsyncIterator[T]:
        return _Items(self._call(_in_chunks, begin, size_of))

    def _synced[T](self, written: Future[T]) -> Future[T]:
        """Syncs after a write that has not. All writes that were queued meanwhile share that."""
        done: Future[T] = get_running_loop().create_future()
        opened = self._opened

        def finish(last: Future[Any]) -> None:
            try:
                last.result()
                if last is written and opened:
                    self._call(opened.sync).add_done_callback(finish)
                elif not done.done():
                    done.set_result(written.result())
            except Exception as error:
                if not done.done():
                    done.set_exception(error)

        written.add_done_callback(finish)
        return done

    def _open(self) -> Self:
        if self._opened is None or self._opened.is_closed:
            self._opened = _Opened(type(self)._of(self.path, **self._options))
        return self

    def _close(self, exception: object = None) -> None:
        if self._opened is not None:
            self._opened.close(exception)

    def close(self) -> Future[None]:
        """Closes it after all calls so far. Awaiting it then opens it again."""
        return self._call(self._close)

    def __await__(self) -> Generator[Any, None, Self]:
        return self._call(self._open).__await__()

    async def __aenter__(self) -> Self:
        try:
            (await self).blocking.__enter__()  # type: ignore[attr-defined]
            return self
        except asyncio.CancelledError:
            self.close()
            raise

    async def __aexit__(self, *exception: object) -> None:
        await self._call(self._close, exception[0])

    def __repr__(self) -> str:
        return f"lsfs.aio.{type(self).__name__}({self.path!r})"


class _Records[R: (lsfs.RecordStream, lsfs.Reader)](_Twin[R]):
    def read(self, index: int) -> Future[lsfs.Record]:
        """The record with this index. Negative ones count from the end."""
        return self._call(self.blocking.__getitem__, index)

    def records(
        self, start: int | None = None, stop: int | None = None, *, reverse: bool = False
    ) -> AsyncIterator[lsfs.Record]:
        """The records from `start` on and before `stop`."""
        return self._each(
            partial(self.blocking.records, start, stop, reverse=reverse), lambda record: len(record.payload)
        )

    def __aiter__(self) -> AsyncIterator[lsfs.Record]:
        return self.records()

    def batches(
        self, start: int | None = None, stop: int | None = None, *, size: int = 65536
    ) -> AsyncIterator[lsfs.Batch]:
        """The same in columns."""
        return self._each(partial(self.blocking.batches, start, stop, size=size), lambda _: CHUNK_BYTES)

    def follow(self, start: int | None = None, *, timeout: float | None = None) -> AsyncIterator[lsfs.Record]:
        """Durable records from `start` on. It waits for more, and ends after `timeout` seconds without any."""
        return _Items(self._call(self.blocking._following, start), timeout)

    def info(self) -> Future[dict[str, Any]]:
        """Segments, sizes and health."""
        return self._call(self.blocking.info)

    def verify(self) -> Future[lsfs.Verified]:
        """Reads every durable byte, and names what is damaged. Appends go on meanwhile."""
        return get_running_loop().run_in_executor(None, self.blocking.verify)

    first_index = _Shown[int]()
    next_index = _Shown[int]()

    def __len__(self) -> int:
        return len(self.blocking)


class RecordStream(_Records[lsfs.RecordStream]):
    """`lsfs.RecordStream`. Appends in flight share syncs.

    >>> async def main():
    ...     async with lsfs.aio.RecordStream("events") as log:
    ...         await asyncio.gather(*(log.append(b"viewed") for _ in range(1000)))
    ...         return [record.index async for record in log.follow(998, timeout=0)]
    >>> asyncio.run(main())
    [998, 999]
    """

    _of = lsfs.RecordStream

    def __init__(self, path: Path, **options: Unpack[lsfs.StreamOptions]) -> None:
        super().__init__(path, **options)

    def append(self, payload: Buffer, type: int = 0) -> Future[int]:
        """Appends a record. The future has its index when it is durable, and waits for room if there is none."""
        return _submit(self.blocking._native.submit, self._lane, payload, type)

    def extend(self, payloads: Iterable[Buffer], type: int = 0) -> Future[range]:
        """Appends records, with none of this object in between. The future has their indexes when all are durable."""
        log, payloads = self.blocking, list(map(_lsfs.frozen, payloads))
        return self._synced(self._call(log.extend, payloads, type, False))

    durable_index = _Shown[int]()
    sync = _queued(lsfs.RecordStream.sync)
    truncate_after = _queued(lsfs.RecordStream.truncate_after)
    purge_before = _queued(lsfs.RecordStream.purge_before)
    reset_to = _queued(lsfs.RecordStream.reset_to)
    rotate = _queued(lsfs.RecordStream.rotate)


class Reader(_Records[lsfs.Reader]):
    """`lsfs.Reader`.

    >>> async def main():
    ...     async with lsfs.aio.RecordStream("events") as log, lsfs.aio.Reader("events") as reader:
    ...         await log.append(b"signed in")
    ...         return [record.payload async for record in reader]
    >>> asyncio.run(main())
    [b'signed in']
    """

    _of = lsfs.Reader


class DataStream(_Twin[lsfs.DataStream]):
    """`lsfs.DataStream`.

    >>> async def main():
    ...     async with lsfs.aio.DataStream("data") as data:
    ...         data.write(b"abc")
    ...         return await data.mark()
    >>> asyncio.run(main())
    Mark(number=1, position=3)
    """

    _of = lsfs.DataStream

    def __init__(self, path: Path, **options: Unpack[lsfs.StreamOptions]) -> None:
        super().__init__(path, **options)

    def write(self, data: Buffer) -> Future[int]:
        """Appends bytes. Only a mark makes them durable."""
        return self._call(self.blocking.write, _lsfs.frozen(data))

    mark = _queued(lsfs.DataStream.mark)
    tell = _queued(lsfs.DataStream.tell)


class DataReader(_Twin[lsfs.DataReader]):
    """`lsfs.DataReader`.

    >>> async def main():
    ...     async with lsfs.aio.DataStream("data"), lsfs.aio.DataReader("data") as data:
    ...         return await data.read()
    >>> asyncio.run(main())
    b''
    """

    _of = lsfs.DataReader

    def read(self, size: int = -1) -> Future[bytes]:
        """At most `size` bytes, or all that are left."""
        return self._call(self.blocking.read, size)

    seek = _queued(lsfs.DataReader.seek)
    last_mark = _Shown["lsfs.Mark | None"]()


class FinalData(_Twin[lsfs.FinalData]):
    """`lsfs.FinalData`.

    >>> async def main():
    ...     async with lsfs.aio.FinalData("offset") as offset:
    ...         offset.set(b"41")
    ...         return await offset.get()
    >>> asyncio.run(main())
    b'41'
    """

    _of = lsfs.FinalData

    def get(self) -> Future[bytes | None]:
        """The state; None if none was ever set."""
        return self._call(getattr, self.blocking, "state")

    def set(self, state: Buffer) -> Future[int]:
        """Replaces the state. The future has its version when it is durable."""
        return self._call(self.blocking.set, _lsfs.frozen(state))


# What a store gives back.


def _size_of_pair(pair: tuple[Any, Any]) -> int:
    return len(pair[0]) + len(pair[1])


class _Keys[K: lsfs.KvStore[Any] | lsfs.KvReader[Any], V: (bytes, str)](_Twin[K]):
    @overload
    def get(self, key: Data) -> Future[V | None]: ...
    @overload
    def get[T](self, key: Data, default: T) -> Future[V | T]: ...
    def get(self, key: Data, default: Any = None) -> Future[Any]:
        """The value of a key, or `default`."""
        return self._call(self.blocking.get, frozen(key), default)

    def range(
        self, start: Data | None = None, stop: Data | None = None, *, reverse: bool = False
    ) -> AsyncIterator[tuple[V, V]]:
        """The keys from `start` on and before `stop`, with their values."""
        first, end = (None if bound is None else frozen(bound) for bound in (start, stop))
        return self._each(partial(self.blocking.range, first, end, reverse=reverse), _size_of_pair)

    def prefix(self, prefix: Data, *, reverse: bool = False) -> AsyncIterator[tuple[V, V]]:
        """The keys that begin with a prefix, with their values."""
        return self._each(partial(self.blocking.prefix, frozen(prefix), reverse=reverse), _size_of_pair)

    def snapshot(self) -> Future[lsfs.KvSnapshot[V]]:
        """The store after the calls so far. Its reads block."""
        return self._call(self.blocking.snapshot)

    def changes(self, start: str = "now", *, timeout: float | None = None) -> AsyncIterator[lsfs.Change[V]]:
        """Durable changes in their order: from "now" on, from the "first", or after a position."""
        return _Items(self._call(self.blocking._changing, start), timeout)


class _KvBatch(lsfs.KvBatch):
    def __init__(self, twin: KvStore[Any]) -> None:
        super().__init__(twin.blocking)
        self._twin = twin

    def __enter__(self) -> NoReturn:
        raise TypeError("use `async with`")

    async def __aenter__(self) -> Self:
        return self._begin()

    async def __aexit__(self, *exception: object) -> None:
        if changes := self._end(exception[0]):
            await self._twin._write(_lsfs.Keys.apply, changes)


class KvStore[V: (bytes, str)](_Keys[lsfs.KvStore[Any], V]):
    """`lsfs.KvStore`. Changes in flight share syncs.

    >>> async def main():
    ...     async with lsfs.aio.KvStore("keys", text=True) as keys:
    ...         await keys.set("greeting", "hello")
    ...         return await keys.get("greeting")
    >>> asyncio.run(main())
    'hello'
    """

    _of = lsfs.KvStore

    @overload
    def __init__(
        self: KvStore[bytes], path: Path, *, text: Literal[False] = False, **options: Unpack[lsfs.KvOptions]
    ) -> None: ...
    @overload
    def __init__(self: KvStore[str], path: Path, *, text: Literal[True], **options: Unpack[lsfs.KvOptions]) -> None: ...
    def __init__(self, path: Path, *, text: bool = False, **options: Unpack[lsfs.KvOptions]) -> None:
        super().__init__(path, text=text, **options)

    def _write[T](self, method: Callable[..., T], *arguments: object) -> Future[T]:
        store = self.blocking
        # The call holds the store, so that the sync of a dropped one comes after it.
        written = self._call(lambda: method(store._native, *arguments, False))
        return self._synced(written) if store._syncs else written

    def set(self, key: Data, value: Data) -> Future[None]:
        """Sets a key."""
        return self._write(_lsfs.Keys.put, frozen(key), frozen(value))

    def update(self, pairs: Mapping[Any, Data] | Iterable[tuple[Data, Data]]) -> Future[None]:
        """Sets many keys. Unlike a batch it has no limit, and a crash may keep only the first of them."""
        items = pairs.items() if isinstance(pairs, Mapping) else pairs
        return self._call(self.blocking.update, [(frozen(key), frozen(value)) for key, value in items])

    def delete(self, key: Data) -> Future[bool]:
        """Removes a key. The future says whether it was there."""
        return self._write(_lsfs.Keys.delete, frozen(key))

    def compare_and_swap(self, key: Data, expected: Data | None, new: Data | None) -> Future[bool]:
        """Gives a key the `new` value if it has the `expected` one. None is no value."""
        return self._write(_lsfs.Keys.swap, *(None if data is None else frozen(data) for data in (key, expected, new)))

    def batch(self) -> _KvBatch:
        """Changes that are written together at the end of an `async with` block."""
        return _KvBatch(self)

    sync = _queued(lsfs.KvStore.sync)


class KvReader[V: (bytes, str)](_Keys[lsfs.KvReader[Any], V]):
    """`lsfs.KvReader`.

    >>> async def main():
    ...     async with lsfs.aio.KvStore("keys"), lsfs.aio.KvReader("keys") as keys:
    ...         return await keys.get("greeting", "none")
    >>> asyncio.run(main())
    'none'
    """

    _of = lsfs.KvReader

    @overload
    def __init__(self: KvReader[bytes], path: Path, text: Literal[False] = False) -> None: ...
    @overload
    def __init__(self: KvReader[str], path: Path, text: Literal[True]) -> None: ...
    def __init__(self, path: Path, text: bool = False) -> None:
        super().__init__(path, text=text)


class RaftLog(_Twin[lsfs.RaftLog]):
    """`lsfs.RaftLog`. Its properties show what has been done, and not what is queued.

    >>> async def main():
    ...     async with lsfs.aio.RaftLog("raft") as log:
    ...         log.set_term(1)
    ...         index = await log.append(lsfs.Entry(1, b"x = 1"))
    ...         await log.set_commit_index(index)
    ...         return log.term, log.commit_index
    >>> asyncio.run(main())
    (1, 1)
    """

    _of = lsfs.RaftLog

    def __init__(self, path: Path, *, first_index: int = 1, **options: Unpack[lsfs.StreamOptions]) -> None:
        super().__init__(path, first_index=first_index, **options)

    def append(self, entry: lsfs.Entry) -> Future[int]:
        """Appends an entry. The future has its index when it is durable. Appends in flight share syncs."""
        return _submit(self.blocking._submit, self._lane, entry)

    def append_all(self, entries: Iterable[lsfs.Entry]) -> Future[int]:
        """Appends entries with one sync. The future has the index of the last entry."""
        return self._call(self.blocking.append_all, list(map(fixed_entry, entries)))

    def append_at(self, index: int, entries: Iterable[lsfs.Entry]) -> Future[None]:
        """Appends the entries of a leader. IndexError if `index` does not follow the last entry."""
        return self._call(self.blocking.append_at, index, list(map(fixed_entry, entries)))

    def entries(self, start: int = 0, stop: int | None = None) -> AsyncIterator[lsfs.Entry]:
        """The entries from `start` on and before `stop`, as far as they are there."""
        return self._each(partial(self.blocking.entries, start, stop), lambda entry: len(entry.command))

    def install_snapshot(self, snapshot: lsfs.RaftSnapshot, chunks: Iterable[Buffer] = ()) -> Future[None]:
        """Stores a snapshot, and drops the entries that it contains. Later ones stay if they follow from it."""
        return self._call(self.blocking.install_snapshot, *_fixed_snapshot(snapshot, chunks))

    def save_snapshot(self, snapshot: lsfs.RaftSnapshot, chunks: Iterable[Buffer] = ()) -> Future[None]:
        """As `install_snapshot`, but the entries stay until they are purged."""
        return self._call(self.blocking.save_snapshot, *_fixed_snapshot(snapshot, chunks))

    def term_of(self, index: int) -> int | None:
        """The term of an entry, without reading it."""
        return self.blocking.term_of(index)

    applied_index = _Shown["int | None"]()
    broken = _Shown["str | None"]()
    cluster_config = _Shown["lsfs.ClusterConfig | None"]()
    commit_index = _Shown["int | None"]()
    durable_index = _Shown[int]()
    first_index = _Shown["int | None"]()
    last_index = _Shown[int]()
    last_term = _Shown[int]()
    names = _Shown[dict[int, str]]()
    next_index = _Shown[int]()
    snapshot = _Shown["lsfs.RaftSnapshot | None"]()
    term = _Shown[int]()
    uri = _Shown[str]()
    voted_for = _Shown["int | None"]()

    check = _queued(lsfs.RaftLog.check)
    delete_all_from = _queued(lsfs.RaftLog.delete_all_from)
    increment_term = _queued(lsfs.RaftLog.increment_term)
    insert = _queued(lsfs.RaftLog.insert)
    number_of = _queued(lsfs.RaftLog.number_of)
    set_applied_index = _queued(lsfs.RaftLog.set_applied_index)
    set_commit_index = _queued(lsfs.RaftLog.set_commit_index)
    purge = _queued(lsfs.RaftLog.purge)
    read = _queued(lsfs.RaftLog.read)
    read_snapshot = _queued(lsfs.RaftLog.read_snapshot)
    replace = _queued(lsfs.RaftLog.replace)
    restore = _queued(lsfs.RaftLog.restore)
    save_cluster_config = _queued(lsfs.RaftLog.save_cluster_config)
    set_broken = _queued(lsfs.RaftLog.set_broken)
    set_fixed = _queued(lsfs.RaftLog.set_fixed)
    set_term = _queued(lsfs.RaftLog.set_term)
    set_uri = _queued(lsfs.RaftLog.set_uri)
    statistics = _queued(lsfs.RaftLog.statistics)
    sync = _queued(lsfs.RaftLog.sync)
    vote_for = _queued(lsfs.RaftLog.vote_for)


async def inspect(path: Path) -> dict[str, Any]:
    """`lsfs.inspect`.

    >>> lsfs.KvStore("keys").close()
    >>> asyncio.run(lsfs.aio.inspect("keys"))["kind"]
    'kvs_store'
    """
    return await asyncio.to_thread(lsfs.inspect, path)
