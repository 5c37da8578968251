"""The log for `raftengine`, a Raft library for asyncio. Only this module imports that.

No call lets another task run. The library counts on that: if a timer fires while the term is
written, a node can vote twice in that term. So a write holds the loop for one sync, as in the library's own logs.

It is stricter than those, since Raft needs it: a term never goes back, a vote stays for its term, also after
`set_voted_for(None)`, and committed entries cannot be deleted.
"""

import dataclasses
import json
from typing import Any, Unpack

from raftengine.api.log_api import LogAPI, LogRec, LogStats, RecordCode
from raftengine.api.snapshot_api import SnapShot
from raftengine.api.types import ClusterConfig, ClusterSettings, NodeRec

import lsfs

from ._directory import Path, absolute

__all__ = ["LsfsLog"]


KINDS: dict[Any, Any] = {
    RecordCode.client_command: "command",
    RecordCode.term_start: "term_start",
    RecordCode.cluster_config: "configuration",
}
CODES = {kind: code for code, kind in KINDS.items()}
# A command of None. No text has this byte.
NO_COMMAND = b"\xff"
# The one setting that holds the library's configuration, as JSON.
CONFIG = "raftengine"


def _filled[T](of: type[T], fields: dict[str, Any]) -> T:
    """Its classes get and lose fields from version to version."""
    known = {field.name for field in dataclasses.fields(of)}  # type: ignore[arg-type]
    return of(**{name: value for name, value in fields.items() if name in known})


HAS_MARKS = {"committed", "applied"} <= {field.name for field in dataclasses.fields(LogRec)}


class LsfsLog(LogAPI):
    """A `LogAPI` in a directory. Keywords are those of `lsfs.RaftLog`.

    Whatever a call returns is durable. The exceptions are the commit index and the applied index: they cost no write,
    and are durable with the next one, with `sync`, or with `stop`.

    >>> from raftengine.api.log_api import LogRec
    >>> async def main():
    ...     log = lsfs.raftengine.LsfsLog("raft")
    ...     await log.start()
    ...     record = await log.append(LogRec(term=1, command="x = 1"))
    ...     await log.stop()
    ...     return record.index
    >>> asyncio.run(main())
    1
    """

    def __init__(self, path: Path, **options: Unpack[lsfs.StreamOptions]) -> None:
        self.path, self._options = absolute(path), options
        self._open: lsfs.RaftLog | None = None
        self._names: dict[int, str] = {}
        self._numbers: dict[str, int] = {}
        # Marks that came before their entries.
        self._committed = self._applied = 0
        self._has_new_config = False

    @property
    def _log(self) -> lsfs.RaftLog:
        if self._open is None:
            raise lsfs.Closed(f"{self.path} is not started; await start() first")
        return self._open

    async def start(self) -> None:
        """Opens the directory, or creates it. A second call does nothing."""
        if self._open is None:
            self._open, self._committed, self._applied = lsfs.RaftLog(self.path, **self._options), 0, 0
            self._names = self._open.names
            self._numbers = {name: number for number, name in self._names.items()}

    async def stop(self) -> None:
        """Closes it. It may come before `start`, and `start` may follow."""
        log, self._open = self._open, None
        if log is not None:
            log.close()

    async def sync(self) -> None:
        """Makes the commit index and the applied index durable."""
        self._log.sync()

    # ---- the node ----

    def _number_of(self, name: str | None) -> int:
        if name is None:
            return 0
        if (number := self._numbers.get(name)) is None:
            number = self._numbers[name] = self._log.number_of(name)
            self._names[number] = name
        return number

    def _name_of(self, number: int | None) -> str | None:
        # Only a repaired log may have lost a name.
        return (self._names.get(number) or f"node {number}") if number else None

    async def set_broken(self) -> None:
        self._log.set_broken("raftengine has marked it")

    async def set_fixed(self) -> None:
        self._log.set_fixed()

    async def get_broken(self) -> bool:
        return self._log.broken is not None

    async def get_uri(self) -> str | None:
        return self._log.uri or None

    async def set_uri(self, uri: str | None) -> None:
        self._log.set_uri(uri or "")

    async def get_term(self) -> int:
        return self._log.term

    async def set_term(self, value: int) -> None:
        self._log.set_term(value)

    async def incr_term(self) -> int:
        return self._log.increment_term()

    async def get_voted_for(self) -> str | None:
        return self._name_of(self._log.voted_for)

    async def set_voted_for(self, value: str | None) -> None:
        if value is not None:
            self._log.vote_for(self._number_of(value))

    # ---- entries ----

    async def get_last_index(self) -> int:
        return self._log.last_index

    async def get_first_index(self) -> int | None:
        return self._log.first_index

    async def get_last_term(self) -> int:
        return self._log.last_term

    def _record_of(self, entry: lsfs.Entry, index: int) -> LogRec:
        record = LogRec(
            index=index,
            term=entry.term,
            command=None if entry.command == NO_COMMAND else entry.command.decode(errors="surrogatepass"),
            code=CODES[entry.kind],
            serial=entry.serial or None,
            leader_id=self._name_of(entry.leader),
        )
        if HAS_MARKS:
            record.committed, record.applied = index <= self._commit_index(), index <= self._applied_index()
        return record

    async def insert(self, record: LogRec) -> LogRec:
        """Stores a record at its index, in place of one that is there. Without an index it is appended."""
        log = self._log
        if (index := record.index or log.next_index) < 0:
            raise IndexError(f"there is no index {index}: the first one is 1")
        if not isinstance(command := record.command, str | None):
            raise TypeError(f"a command is text, not {type(command).__name__}")
        stored = NO_COMMAND if command is None else command.encode(errors="surrogatepass")
        leader = self._number_of(record.leader_id)
        entry = lsfs.Entry(record.term or log.term, stored, KINDS[record.code], leader, record.serial or 0)
        log.insert(index, entry)
        if self._committed or self._applied:
            self._catch_up()
        return self._record_of(entry, index)

    append = insert
    # Older versions call it so.
    replace = insert

    async def read(self, index: int | None = None) -> LogRec | None:
        """The record with this index, or the last one. None if it is not there."""
        if index is None:
            index = self._log.last_index
        elif index < 1:
            raise IndexError(f"there is no index {index}: the first one is 1")
        try:
            return self._record_of(self._log.read(index), index)
        except IndexError:
            return None

    async def delete_all_from(self, index: int) -> None:
        if not 0 <= index <= (last := self._log.last_index):
            raise IndexError(f"cannot delete from {index} on: the last index is {last}")
        self._log.delete_all_from(index or 1)

    # ---- marks ----

    def _commit_index(self) -> int:
        return max(self._log.commit_index or 0, self._committed)

    def _applied_index(self) -> int:
        return max(self._log.applied_index or 0, self._applied)

    def _catch_up(self) -> None:
        """Gives the log the marks whose entries it has."""
        log = self._log
        if 0 < self._committed <= log.last_index:
            log.set_commit_index(self._committed)
            self._committed = 0
        if 0 < self._applied <= (log.commit_index or 0):
            log.set_applied_index(self._applied)
            self._applied = 0

    async def get_commit_index(self) -> int:
        return self._commit_index()

    async def get_applied_index(self) -> int:
        return self._applied_index()

    async def mark_committed(self, index: int) -> None:
        self._committed = max(self._committed, index)
        self._catch_up()

    async def mark_applied(self, index: int) -> None:
        self._applied = max(self._applied, index)
        self._catch_up()
        # The library cannot apply a change of members twice.
        if self._has_new_config:
            self._log.sync()
            self._has_new_config = False

    # ---- the cluster ----

    @staticmethod
    def _config_of(text: str) -> ClusterConfig:
        stored = json.loads(text)
        return ClusterConfig(
            nodes={uri: _filled(NodeRec, node) for uri, node in stored["nodes"].items()},
            pending_node=stored["pending_node"] and _filled(NodeRec, stored["pending_node"]),
            settings=_filled(ClusterSettings, stored["settings"]),
        )

    async def save_cluster_config(self, config: ClusterConfig) -> ClusterConfig:
        text = json.dumps(dataclasses.asdict(config))
        self._log.save_cluster_config(lsfs.ClusterConfig([], {CONFIG: text}))
        self._has_new_config = True
        return self._config_of(text)

    async def get_cluster_config(self) -> ClusterConfig | None:
        config = self._log.cluster_config
        return config and self._config_of(config.settings[CONFIG])

    async def install_snapshot(self, snapshot: SnapShot) -> None:
        """Drops the records that it contains. The application keeps its data."""
        if snapshot.index < 1:
            raise ValueError(f"a snapshot cannot end at index {snapshot.index}")
        self._log.install_snapshot(lsfs.RaftSnapshot(snapshot.index, snapshot.term))

    async def get_snapshot(self) -> SnapShot | None:
        snapshot = self._log.snapshot
        return snapshot and SnapShot(snapshot.index, snapshot.term)

    async def get_stats(self) -> LogStats:
        found, log = self._log.statistics(), self._log
        fields = {
            "first_index": log.first_index,
            "last_index": log.last_index,
            "last_term": log.last_term,
            "commit_index": self._commit_index(),
            "applied_index": self._applied_index(),
            "record_count": found.record_count,
            "records_since_snapshot": found.records_since_snapshot,
            "records_per_minute": float(found.records_per_minute),
            "percent_remaining": found.capacity_left_percent,
            "total_size_bytes": found.total_bytes,
            "snapshot_index": log.snapshot and log.snapshot.index,
            "last_record_timestamp": found.last_record_ms and found.last_record_ms / 1000,
            "extra_stats": {"writes": found.writes},
        }
        unknown = (field for field in dataclasses.fields(LogStats) if field.default is dataclasses.MISSING)
        return _filled(LogStats, {field.name: None for field in unknown} | fields)
