"""Keys and values, by the rules of `dbm`: text is stored as UTF-8, and bytes come back."""

from collections.abc import Buffer, Callable, ItemsView, Iterator, Mapping, MutableMapping, ValuesView
from itertools import chain
from typing import Any, Literal, Self, Unpack, overload

from . import _lsfs
from ._directory import Path, Reopening, Writer, absolute, follow
from ._errors import Closed
from ._values import Change, KvOptions, check_keywords

type Data = str | Buffer

# Keys that a long scan takes at a time.
CHUNK = 256


def frozen(data: Data) -> bytes:
    return data.encode() if isinstance(data, str) else _lsfs.frozen(data)


class _Items(ItemsView[Any, Any]):
    _mapping: _Keys[Any]

    def __iter__(self) -> Iterator[tuple[Any, Any]]:
        return self._mapping.range()


class _Values(ValuesView[Any]):
    _mapping: _Keys[Any]

    def __iter__(self) -> Iterator[Any]:
        return (value for _, value in self._mapping.range())


class _Keys[T: (bytes, str)](Mapping[T, T]):
    """Reading, which stores, readers and snapshots do alike. Keys come in the order of their bytes."""

    _text: bool

    def _keys(self) -> _lsfs.Keys:
        raise NotImplementedError

    def _given(self, stored: bytes) -> Any:
        return stored.decode() if self._text else stored

    def __getitem__(self, key: Data) -> T:
        if (value := self.get(key)) is None:
            raise KeyError(key)
        return value

    @overload
    def get(self, key: Data, /) -> T | None: ...
    @overload
    def get[D](self, key: Data, default: D, /) -> T | D: ...
    def get(self, key: Data, default: Any = None, /) -> Any:
        return default if (value := self._keys().get(key)) is None else value.decode() if self._text else value

    def __contains__(self, key: Any) -> bool:
        return self._keys().contains(key)

    def _chunks(self, scan: _lsfs.Scan) -> Iterator[list[tuple[Any, Any]]]:
        count = 1
        while chunk := scan.take(count):
            yield [(key.decode(), value.decode()) for key, value in chunk] if self._text else chunk
            count = min(4 * count, CHUNK)

    def __iter__(self) -> Iterator[T]:
        return (key for chunk in self._chunks(self._keys().scan(b"", None, None, False, False)) for key, _ in chunk)

    def __reversed__(self) -> Iterator[T]:
        return (key for chunk in self._chunks(self._keys().scan(b"", None, None, True, False)) for key, _ in chunk)

    def _stored_keys(self) -> Iterator[list[tuple[bytes, bytes]]]:
        scan = self._keys().scan(b"", None, None, False, False)
        return iter(lambda: scan.take(CHUNK), [])

    def __len__(self) -> int:
        """It reads all keys."""
        return sum(map(len, self._stored_keys()))

    def __bool__(self) -> bool:
        return bool(self._keys().scan(b"", None, None, False, False).take(1))

    def items(self) -> ItemsView[T, T]:
        return _Items(self)

    def values(self) -> ValuesView[T]:
        return _Values(self)

    def range(
        self, start: Data | None = None, stop: Data | None = None, *, reverse: bool = False
    ) -> Iterator[tuple[T, T]]:
        """The keys from `start` on and before `stop`, with their values, as they are now.

        >>> with lsfs.KvStore("keys", text=True) as keys:
        ...     keys.update(a="1", b="2", c="3")
        ...     list(keys.range("a", "c", reverse=True))
        [('b', '2'), ('a', '1')]
        """
        return chain.from_iterable(self._chunks(self._keys().scan(b"", start, stop, reverse, True)))

    def prefix(self, prefix: Data, *, reverse: bool = False) -> Iterator[tuple[T, T]]:
        """The keys that begin with a prefix, with their values, as they are now.

        >>> with lsfs.KvStore("keys", text=True) as keys:
        ...     keys.update({"user/7": "Ada", "visits": "3"})
        ...     dict(keys.prefix("user/"))
        {'user/7': 'Ada'}
        """
        return chain.from_iterable(self._chunks(self._keys().scan(prefix, None, None, reverse, True)))


class KvSnapshot[T: (bytes, str)](_Keys[T]):
    """A store at one moment. The space of values that were overwritten since is kept until it is closed.

    >>> with lsfs.KvStore("keys") as keys, keys.snapshot() as before:
    ...     keys["apples"] = "3"
    ...     "apples" in before
    False
    """

    def __init__(self, native: _lsfs.Keys, text: bool) -> None:
        self._native, self._text = native, text

    def _keys(self) -> _lsfs.Keys:
        return self._native

    def close(self) -> None:
        self._native.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class _Changing[T: (bytes, str)](_Keys[T]):
    def snapshot(self) -> KvSnapshot[T]:
        """The store as it is now.

        >>> with lsfs.KvStore("keys") as keys, keys.snapshot() as before:
        ...     len(before)
        0
        """
        return KvSnapshot(self._keys().snapshot(), self._text)

    def _changing(self, start: str) -> Callable[[], list[Change[T]]]:
        """A function that takes the next durable changes."""
        feed = self._keys().changes(start)

        def take() -> list[Change[T]]:
            if not self._keys().is_open:
                raise Closed("the store was closed")
            return [
                Change(self._given(key), None if value is None else self._given(value), position, ends_batch)
                for key, value, position, ends_batch in feed.take()
            ]

        return take

    def changes(self, start: str = "now", *, timeout: float | None = None) -> Iterator[Change[T]]:
        """Durable changes in their order: from "now" on, from the "first", or after a position.

        It waits for more, and ends after `timeout` seconds without any.

        >>> with lsfs.KvStore("keys", text=True) as keys:
        ...     changes = keys.changes(timeout=0)
        ...     keys["apples"] = "3"
        ...     del keys["apples"]
        ...     [change.value for change in changes]
        ['3', None]
        """
        return chain.from_iterable(follow(self._changing(start), timeout))


class KvBatch:
    """Changes that are written together when the block ends: all or none, also after a crash. An exception drops them.

    >>> with lsfs.KvStore("keys") as keys:
    ...     with keys.batch() as batch:
    ...         batch["pears"] = "5"
    ...         del batch["apples"]  # if it is there
    ...     dict(keys)
    {b'pears': b'5'}
    """

    def __init__(self, store: KvStore[Any]) -> None:
        self._store = store
        self._changes: list[tuple[bytes, bytes | None]] | None = None

    def _add(self, key: Data, value: bytes | None) -> None:
        if self._changes is None:
            raise ValueError("a batch takes changes only inside its `with` block")
        self._changes.append((frozen(key), value))

    def __setitem__(self, key: Data, value: Data) -> None:
        self._add(key, frozen(value))

    def __delitem__(self, key: Data) -> None:
        self._add(key, None)

    def _begin(self) -> Self:
        if self._changes is not None:
            raise ValueError("this batch is in use already")
        self._changes = []
        return self

    def _end(self, exception: object) -> list[tuple[bytes, bytes | None]]:
        changes, self._changes = self._changes, None
        return changes if changes and exception is None else []

    def __enter__(self) -> Self:
        return self._begin()

    def __exit__(self, *exception: object) -> None:
        if changes := self._end(exception[0]):
            self._store._native.apply(changes, self._store._syncs)


class KvStore[T: (bytes, str)](Writer, _Changing[T], MutableMapping[T, T]):
    """A dictionary in a directory, which it creates. Each change is on the disk when it returns.

    With `text=True` keys and values come back as text. With `durability="buffer"` changes are on the disk only after
    `sync` or `close`. `shelve.Shelf(lsfs.KvStore("objects"))` keeps any objects.

    >>> with lsfs.KvStore("keys") as keys:
    ...     keys["greeting"] = "hello"
    ...     keys["greeting"], len(keys)
    (b'hello', 1)
    """

    @overload
    def __init__(
        self: KvStore[bytes], path: Path, *, text: Literal[False] = False, **options: Unpack[KvOptions]
    ) -> None: ...
    @overload
    def __init__(self: KvStore[str], path: Path, *, text: Literal[True], **options: Unpack[KvOptions]) -> None: ...
    def __init__(self, path: Path, *, text: bool = False, **options: Unpack[KvOptions]) -> None:
        check_keywords(options, KvOptions)
        if (durability := options.get("durability", "sync")) not in ("sync", "buffer"):
            raise ValueError(f'durability cannot be {durability!r}: it is "sync" or "buffer"')
        self._text, self._syncs, path = text, durability == "sync", absolute(path)
        self._native = _lsfs.Keys.write(
            path, options.get("compression"), options.get("index_bytes"), options.get("create", True)
        )
        self._opened(path)

    def _keys(self) -> _lsfs.Keys:
        return self._native

    _writing = _keys

    def __del__(self) -> None:
        try:
            super().__del__()
        finally:
            # A snapshot may keep the engine open until the exit, and nobody syncs it then.
            if not self.closed:
                self._native.sync()

    def __len__(self) -> int:
        return self._native.count()

    def __bool__(self) -> bool:
        return len(self) > 0

    def __setitem__(self, key: Data, value: Data) -> None:
        self._native.put(key, value, self._syncs)

    def __delitem__(self, key: Data) -> None:
        if not self._native.delete(key, self._syncs):
            raise KeyError(key)

    def _synced(self) -> None:
        if self._syncs:
            self._native.sync()

    def update(self, other: Any = (), /, **more: Data) -> None:
        """Sets many keys with one sync. Unlike a batch it has no limit, and a crash may keep only the first of them.

        >>> with lsfs.KvStore("keys") as keys:
        ...     keys.update((str(number), b"") for number in range(1000))
        ...     len(keys)
        1000
        """
        pairs = ((key, other[key]) for key in other.keys()) if hasattr(other, "keys") else other
        for key, value in chain(pairs, more.items()):
            self._native.put(key, value, False)
        self._synced()

    def setdefault(self, key: Data, default: Data = b"", /) -> T:
        """The value of a key, which gets `default` if it has none. Of several threads, only one sets it."""
        while (value := self.get(key)) is None:
            self.compare_and_swap(key, None, frozen(default))
        return value

    def clear(self) -> None:
        """Removes all keys, with one sync."""
        for chunk in self._stored_keys():
            self._native.apply([(key, None) for key, _ in chunk], False)
        self._synced()

    def batch(self) -> KvBatch:
        """Changes of up to 64 MiB that are written together.

        >>> with lsfs.KvStore("keys") as keys, keys.batch() as batch:
        ...     batch["from"], batch["to"] = "90", "110"
        """
        return KvBatch(self)

    def compare_and_swap(self, key: Data, expected: Data | None, new: Data | None) -> bool:
        """Gives a key the `new` value if it has the `expected` one, and says whether it did. None is no value.

        >>> with lsfs.KvStore("keys") as keys:
        ...     keys.compare_and_swap("owner", None, "ada"), keys.compare_and_swap("owner", None, "grace")
        (True, False)
        """
        return self._native.swap(key, expected, new, self._syncs)

    def sync(self) -> None:
        """Returns when all changes so far are on the disk.

        >>> with lsfs.KvStore("keys", durability="buffer") as keys:
        ...     keys["apples"] = "3"
        ...     keys.sync()
        """
        self._native.sync()

    def compact(self) -> None:
        """Gives back the space of old values now. The store also does that by itself.

        >>> with lsfs.KvStore("keys") as keys:
        ...     keys.compact()
        """
        self._native.compact()


class KvReader[T: (bytes, str)](Reopening[_lsfs.Keys], _Changing[T]):
    """Reads the durable keys of a store: beside its writer, in any process, without a lock. It can be pickled.

    >>> with lsfs.KvStore("keys") as keys:
    ...     reader = lsfs.KvReader("keys", text=True)
    ...     keys["greeting"] = "hello"
    ...     reader["greeting"]
    'hello'
    """

    @overload
    def __init__(self: KvReader[bytes], path: Path, text: Literal[False] = False) -> None: ...
    @overload
    def __init__(self: KvReader[str], path: Path, text: Literal[True]) -> None: ...
    def __init__(self, path: Path, text: bool = False) -> None:
        self._text = text
        self._open(path, _lsfs.Keys.read)

    def _keys(self) -> _lsfs.Keys:
        return self._native

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.path, self._text)
