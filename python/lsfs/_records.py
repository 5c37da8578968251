"""Streams of numbered records."""

import operator
from collections.abc import Buffer, Callable, Iterable, Iterator
from functools import partial
from itertools import chain
from typing import Any, SupportsIndex, Unpack, overload

from . import _lsfs
from ._directory import Path, Reopening, Writer, absolute, follow, inspect
from ._values import Record, StreamOptions, Verified, check_keywords

# What the extension is given at a time.
CHUNK_RECORDS, CHUNK_BYTES = 4096, 1 << 20

# Twice as fast as `Record._make`.
record_of = partial(tuple.__new__, Record)


def _records(chunks: Iterable[list[tuple[int, int, bytes]]]) -> Iterator[Record]:
    return map(record_of, chain.from_iterable(chunks))


def _chunks(payloads: Iterable[Buffer]) -> Iterator[list[Buffer]]:
    """Python runs a generator, and not the extension: an exit may end its thread there."""
    chunk: list[Buffer] = []
    size = 0
    for payload in payloads:
        chunk.append(payload)
        # A generator may fill the same buffer again, so all but `bytes` are appended at once.
        size += len(payload) if payload.__class__ is bytes else CHUNK_BYTES
        if size >= CHUNK_BYTES or len(chunk) == CHUNK_RECORDS:
            yield chunk
            chunk, size = [], 0
    if chunk:
        yield chunk


def settings(options: StreamOptions) -> _lsfs.Settings:
    check_keywords(options, StreamOptions)
    return _lsfs.Settings(**options)


def as_index(index: SupportsIndex) -> int:
    """Refuses a number that no log can have."""
    if not 0 <= (index := operator.index(index)) < (1 << 64) - 1:
        raise IndexError(f"there is no index {index}: they go from 0 to 2**64 - 2")
    return index


class Batches:
    """Records in columns. Iterate over it, or give it to pyarrow, Polars or DuckDB; each use reads them again.

    >>> with lsfs.RecordStream("events") as log:
    ...     _ = log.extend([b"viewed", b"bought"])
    >>> import pyarrow
    >>> pyarrow.table(lsfs.Reader("events").batches()).to_pydict()
    {'index': [0, 1], 'type': [0, 0], 'payload': [b'viewed', b'bought']}
    """

    def __init__(self, source: _Records, held: range, size: int) -> None:
        if size < 1:
            raise ValueError(f"a batch cannot have {size} records")
        self._source, self._range = source, (held.start, held.stop, size)

    def __iter__(self) -> Iterator[_lsfs.Batch]:
        return iter(self._source._records().batches(*self._range).take, None)

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self._source._records().batches(*self._range).stream()


class _Records:
    """Reading, which writers and readers do alike."""

    path: str

    def _records(self) -> _lsfs.Records:
        raise NotImplementedError

    @property
    def first_index(self) -> int:
        """The index of the oldest record; the next index if there is none."""
        return self._records().bounds()[0]

    @property
    def next_index(self) -> int:
        """The index after the last record."""
        return self._records().bounds()[1]

    def __len__(self) -> int:
        first, end, _ = self._records().bounds()
        return end - first

    def _held(self, wanted: slice) -> range:
        """The indexes of a slice that the stream has."""
        first, end, _ = self._records().bounds()
        held = range(end)[wanted]
        if held.step > 0:
            return held[max(0, -((held.start - first) // held.step)) :]
        return range(held.start, max(held.stop, first - 1), held.step)

    @overload
    def __getitem__(self, index: SupportsIndex) -> Record: ...
    @overload
    def __getitem__(self, index: slice) -> list[Record]: ...
    def __getitem__(self, index: SupportsIndex | slice) -> Record | list[Record]:
        """A record keeps its index when older ones are purged. Negative ones count from the end."""
        if type(index) is int and 0 <= index < 1 << 63:
            return record_of(self._records().get(index))
        if isinstance(index, slice):
            held = self._held(index)
            return list(self.records(held.start, held.stop)) if held.step == 1 else [self[at] for at in held]
        if (at := operator.index(index)) < 0 and (at := at + self.next_index) < 0:
            raise IndexError(f"there is no record {index} in a stream of {len(self)}")
        return record_of(self._records().get(as_index(at)))

    def records(self, start: int | None = None, stop: int | None = None, *, reverse: bool = False) -> Iterator[Record]:
        """The records of `self[start:stop]`, one by one. Later appends are not among them.

        >>> with lsfs.RecordStream("events") as log:
        ...     _ = log.extend([b"a", b"b", b"c"])
        ...     [record.payload for record in log.records(-2, reverse=True)]
        [b'c', b'b']
        """
        if not (held := self._held(slice(start, stop))):
            return iter(())
        native = self._records()
        return _records(iter((native.backward if reverse else native.forward)(held.start, held.stop).take, []))

    def __iter__(self) -> Iterator[Record]:
        return self.records()

    def __reversed__(self) -> Iterator[Record]:
        return self.records(reverse=True)

    def _following(self, start: int | None) -> Callable[[], list[Record]]:
        """A function that takes the next durable records."""
        first, end, _ = self._records().bounds()
        if start is None or start < 0:
            start = first if start is None else max(first, end + start)
        cursor = self._records().forward(as_index(start), None)

        def take() -> list[Record]:
            self._records().bounds()  # A close ends the wait.
            return list(map(record_of, cursor.take()))

        return take

    def follow(self, start: int | None = None, *, timeout: float | None = None) -> Iterator[Record]:
        """Durable records from `start` on. It waits for more, and ends after `timeout` seconds without any.

        A record that was purged raises IndexError. After a truncation it goes on at the index where it was.

        >>> with lsfs.RecordStream("events") as log:
        ...     index = log.append(b"signed in")
        ...     list(log.follow(index, timeout=0.01))
        [Record(index=0, type=0, payload=b'signed in')]
        """
        return chain.from_iterable(follow(self._following(start), timeout))

    def batches(self, start: int | None = None, stop: int | None = None, *, size: int = 65536) -> Batches:
        """The records of `self[start:stop]` as the columns index, type and payload.

        A batch ends at `size` records, or at 1 MiB.

        >>> with lsfs.RecordStream("events") as log:
        ...     _ = log.extend([b"a", b"b", b"c"])
        ...     [len(batch) for batch in log.batches(size=2)]
        [2, 1]
        """
        return Batches(self, self._held(slice(start, stop)), size)

    def info(self) -> dict[str, Any]:
        """Segments, sizes and health, as `lsfs.inspect` gives them.

        >>> with lsfs.RecordStream("events") as log:
        ...     log.info()["health"]["condition"]
        'open'
        """
        self._records().bounds()
        return inspect(self.path)

    def verify(self) -> Verified:
        """Reads every durable byte, and names what is damaged.

        >>> with lsfs.RecordStream("events") as log:
        ...     log.verify().damage
        []
        """
        self._records().bounds()
        records, stored_bytes, damage, lost = _lsfs.verify(self.path)
        return Verified(records, stored_bytes, damage, [range(*ends) for ends in lost])


class RecordStream(_Records, Writer):
    """A log of numbered records in a directory, which it creates. One process writes; its threads share syncs.

    >>> with lsfs.RecordStream("events") as log:
    ...     index = log.append(b"signed in", type=1)
    ...     _ = log.extend([b"viewed", b"bought"])
    ...     log[index], log[-1].payload, len(log)
    (Record(index=0, type=1, payload=b'signed in'), b'bought', 3)
    """

    def __init__(self, path: Path, **options: Unpack[StreamOptions]) -> None:
        self._native = _lsfs.Records.write(path := absolute(path), settings(options))
        self._opened(path)

    def _records(self) -> _lsfs.Records:
        return self._native

    _writing = _records

    @property
    def durable_index(self) -> int:
        """Records below this index are on the disk."""
        return self._native.bounds()[2]

    def append(self, payload: Buffer, type: int = 0, sync: bool = True) -> int:
        """Appends a record, and returns its index. With `sync` it is on the disk then; else after the next sync.

        If another thread changes the buffer meanwhile, the record has some old bytes and some new ones. It verifies.

        >>> with lsfs.RecordStream("events") as log:
        ...     log.append(b"signed in"), log.append(memoryview(b"viewed"), type=2, sync=False)
        (0, 1)
        """
        return self._native.append(payload, type, sync)

    def extend(self, payloads: Iterable[Buffer], type: int = 0, sync: bool = True) -> range:
        """Appends records with one sync, and returns their indexes.

        After an exception or a crash, the first of them may be there. Those of other threads may come in between.

        >>> with lsfs.RecordStream("events") as log:
        ...     log.extend(b"%d" % number for number in range(1000))
        range(0, 1000)
        """
        if isinstance(payloads, (bytes, bytearray, str)):
            raise TypeError("extend takes several payloads; append takes one")
        # A subclass may lie about its length.
        if payloads.__class__ is list and len(payloads) <= CHUNK_RECORDS:
            return range(*self._native.extend(payloads, type, sync))
        chunks = _chunks(payloads)
        first, end = self._native.extend(next(chunks, []), type, False)
        for chunk in chunks:
            _, end = self._native.extend(chunk, type, False)
        if sync:
            self._native.sync()
        return range(first, end)

    def sync(self) -> None:
        """Returns when all records so far are on the disk.

        >>> with lsfs.RecordStream("events") as log:
        ...     _ = log.append(b"signed in", sync=False)
        ...     log.sync()
        ...     log.durable_index
        1
        """
        self._native.sync()

    def truncate_after(self, index: int) -> None:
        """Removes the records after this one.

        >>> with lsfs.RecordStream("events") as log:
        ...     _ = log.extend([b"a", b"b", b"c"])
        ...     log.truncate_after(0)
        ...     len(log)
        1
        """
        self._native.truncate_after(as_index(index))

    def purge_before(self, index: int) -> None:
        """Removes the records before this one. Space is freed in whole segments.

        >>> with lsfs.RecordStream("events") as log:
        ...     _ = log.extend([b"a", b"b", b"c"])
        ...     log.purge_before(2)
        ...     list(log)
        [Record(index=2, type=0, payload=b'c')]
        """
        self._native.purge_before(as_index(index))

    def reset_to(self, index: int) -> None:
        """Removes all records. The next one has this index.

        >>> with lsfs.RecordStream("events") as log:
        ...     log.reset_to(100)
        ...     log.append(b"a")
        100
        """
        self._native.reset_to(as_index(index))

    def rotate(self) -> None:
        """Begins a new segment, unless the present one is empty.

        >>> with lsfs.RecordStream("events") as log:
        ...     _ = log.append(b"a")
        ...     log.rotate()
        ...     len(log.info()["segments"])
        2
        """
        self._native.rotate()


class Reader(_Records, Reopening[_lsfs.Records]):
    """Reads the durable records of a stream: beside its writer, in any process, without a lock. It can be pickled.

    >>> with lsfs.RecordStream("events") as log:
    ...     reader = lsfs.Reader("events")
    ...     _ = log.append(b"signed in")
    ...     list(reader)
    [Record(index=0, type=0, payload=b'signed in')]
    """

    def __init__(self, path: Path) -> None:
        self._open(path, _lsfs.Records.read)

    def _records(self) -> _lsfs.Records:
        return self._native

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.path,)
