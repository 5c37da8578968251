"""The log of one Raft node. Most methods are those of the native class."""

from collections.abc import Buffer, Iterable, Iterator
from typing import Self, Unpack, cast

from . import _lsfs
from ._directory import Path, Writer, absolute
from ._records import as_index, settings
from ._values import ClusterConfig, ClusterNode, Entry, RaftSnapshot, RaftStatistics, StreamOptions


def fixed_entry(entry: Entry) -> Entry:
    """The entry with the bytes that its command has now."""
    entry = Entry._make(entry)
    return entry._replace(command=_lsfs.frozen(entry.command))


class RaftLog(_lsfs.RaftLog, Writer):
    """Entries, term, vote, configuration and snapshot of a node, in a directory that it creates.

    Each write is durable when it returns. What Raft forbids raises ValueError, and a missing entry IndexError.

    >>> with lsfs.RaftLog("raft") as log:
    ...     log.set_term(1)
    ...     log.vote_for(7)
    ...     index = log.append(lsfs.Entry(term=1, command=b"x = 1"))
    ...     log.set_commit_index(index)
    ...     log.read(index).command, log.last_index, log.commit_index
    (b'x = 1', 1, 1)
    """

    def __new__(cls, path: Path, *, first_index: int = 1, **options: Unpack[StreamOptions]) -> Self:
        self = cast(Self, super().__new__(cls, path := absolute(path), settings(options), first_index))
        self._opened(path)
        return self

    def _writing(self) -> Self:
        return self

    def append_all(self, entries: Iterable[Entry]) -> int:
        """Appends entries with one sync, and returns the index of the last entry."""
        return self._append_all(list(map(fixed_entry, entries)))

    def append_at(self, index: int, entries: Iterable[Entry]) -> None:
        """Appends the entries of a leader. IndexError if `index` does not follow the last entry."""
        self._append_at(as_index(index), list(map(fixed_entry, entries)))

    def read(self, index: int) -> Entry:
        """The entry with this index."""
        return Entry._make(self._read(as_index(index)))

    def entries(self, start: int = 0, stop: int | None = None) -> Iterator[Entry]:
        """The entries from `start` on and before `stop`, as far as they are there.

        >>> with lsfs.RaftLog("raft") as log:
        ...     _ = log.append_all([lsfs.Entry(1, b"a"), lsfs.Entry(1, b"b")])
        ...     [entry.command for entry in log.entries(2)]
        [b'b']
        """
        return self._between(as_index(start), self.next_index if stop is None else as_index(stop))

    def _between(self, start: int, end: int) -> Iterator[Entry]:
        while entries := [Entry._make(row) for row in self._entries(start, end)]:
            start = entries[-1].index + 1
            yield from entries

    @property
    def cluster_config(self) -> ClusterConfig | None:
        """The configuration that was saved last."""
        if (config := self._config()) is None:
            return None
        nodes, settings, pending = config
        return ClusterConfig([ClusterNode(*node) for node in nodes], dict(settings), pending and ClusterNode(*pending))

    def save_cluster_config(self, config: ClusterConfig) -> None:
        """Saves a configuration, with all entries before it."""
        self._save_config((list(config.nodes), list(config.settings.items()), config.pending))

    @property
    def snapshot(self) -> RaftSnapshot | None:
        """What the present snapshot is of. `read_snapshot` has its data."""
        return RaftSnapshot(*snapshot) if (snapshot := self._snapshot()) else None

    def _write_snapshot(self, snapshot: RaftSnapshot, chunks: Iterable[Buffer], drops_entries: bool) -> None:
        writer = self._begin_snapshot(as_index(snapshot.index), snapshot.term, snapshot.about)
        try:
            for chunk in chunks:
                writer.write(chunk)
            writer.finish(drops_entries)
        finally:
            writer.close()

    def install_snapshot(self, snapshot: RaftSnapshot, chunks: Iterable[Buffer] = ()) -> None:
        """Stores a snapshot, and drops the entries that it contains. Later ones stay if they follow from it.

        >>> with lsfs.RaftLog("raft") as log:
        ...     log.install_snapshot(lsfs.RaftSnapshot(100, 3), [b"the ", b"state"])
        ...     log.read_snapshot(), log.next_index
        (b'the state', 101)
        """
        self._write_snapshot(snapshot, chunks, True)

    def save_snapshot(self, snapshot: RaftSnapshot, chunks: Iterable[Buffer] = ()) -> None:
        """As `install_snapshot`, but the entries stay until they are purged."""
        self._write_snapshot(snapshot, chunks, False)

    def check(self) -> list[tuple[range, int | None]]:
        """Reads every entry. Returns the indexes of those that are lost, with their term; `restore` takes copies."""
        return [(range(start, end), term) for start, end, term in self._check()]

    def statistics(self) -> RaftStatistics:
        """Counts and sizes."""
        return RaftStatistics(*self._statistics())
