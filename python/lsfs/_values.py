"""Named tuples, and the keywords of streams.

Their annotations are no strings, as those of the other modules are: the first such one would start Python's compiler,
which takes a tenth of the import.
"""

from collections.abc import Mapping, Sequence
from typing import Literal, NamedTuple, TypedDict

# What a store gives back.


class Record(NamedTuple):
    """One record of a stream.

    >>> index, type, payload = lsfs.Record(0, 1, b"signed in")
    """

    index: int  # type: ignore[assignment]
    type: int
    payload: bytes


class Verified(NamedTuple):
    """What `verify` has found. `lost` are the indexes that a repair has given up.

    >>> with lsfs.RecordStream("events") as log:
    ...     log.verify()
    Verified(records=0, stored_bytes=0, damage=[], lost=[])
    """

    records: int
    stored_bytes: int
    damage: list[str]
    lost: list[range]


class StreamOptions(TypedDict, total=False):
    """The keywords of streams and Raft logs. docs/python.md has their defaults.

    >>> lsfs.RecordStream("events", compression="zstd", segment_bytes=1 << 20).close()
    """

    compression: Literal["lz4", "zstd"] | None
    segment_bytes: int
    record_limit_bytes: int
    in_flight_bytes: int
    cache_bytes: int
    create: bool


class Mark(NamedTuple):
    """All bytes before `position` are on the disk. Marks count from 1.

    >>> with lsfs.DataStream("data") as data:
    ...     data.mark()
    Mark(number=1, position=0)
    """

    number: int
    position: int


class Change[T: (bytes, str)](NamedTuple):
    """A key was set, or removed if `value` is None. `changes(position)` goes on after it.

    >>> with lsfs.KvStore("keys") as keys:
    ...     keys["apples"] = "3"
    ...     change = next(keys.changes("first"))
    ...     change.key, change.value
    (b'apples', b'3')
    """

    key: T
    value: T | None
    position: str
    ends_batch: bool


class Entry(NamedTuple):
    """An entry of a Raft log. The log gives it `index` and `stored_ms`, and ignores those of a new one.

    `leader` is the node that made it, and `serial` a client's number for the command.

    >>> lsfs.Entry(1, b"x = 1").kind
    'command'
    """

    term: int
    command: bytes = b""
    kind: Literal["command", "term_start", "configuration"] = "command"
    leader: int = 0
    serial: int = 0
    index: int = 0  # type: ignore[assignment]
    stored_ms: int = 0


class ClusterNode(NamedTuple):
    """A member of the cluster.

    >>> lsfs.ClusterNode(7, "tcp://10.0.0.7:8401").is_voter
    True
    """

    id: int
    uri: str
    is_voter: bool = True


class ClusterConfig(NamedTuple):
    """Members, settings, and a node that is about to join or to leave.

    >>> with lsfs.RaftLog("raft") as log:
    ...     log.save_cluster_config(lsfs.ClusterConfig([lsfs.ClusterNode(7, "n7")], {"heartbeat": "50 ms"}))
    ...     log.cluster_config.settings
    {'heartbeat': '50 ms'}
    """

    nodes: Sequence[ClusterNode]
    settings: Mapping[str, str]
    pending: ClusterNode | None = None


class RaftSnapshot(NamedTuple):
    """The last entry that a snapshot contains, and a few bytes that are kept beside its data.

    >>> lsfs.RaftSnapshot(index=100, term=3).about
    b''
    """

    index: int  # type: ignore[assignment]
    term: int
    about: bytes = b""


class RaftStatistics(NamedTuple):
    """Numbers about a log. `writes` are the durable writes of entries since the open.

    >>> with lsfs.RaftLog("raft") as log:
    ...     log.statistics().record_count
    0
    """

    record_count: int
    records_since_snapshot: int
    records_per_minute: int
    total_bytes: int
    capacity_left_percent: float
    last_record_ms: int | None
    writes: int


class KvOptions(TypedDict, total=False):
    """The keywords of a store. `index_bytes` is the memory for its index, 256 MiB by default.

    >>> lsfs.KvStore("keys", durability="buffer", compression="lz4").close()
    """

    durability: Literal["sync", "buffer"]
    compression: Literal["lz4", "zstd"] | None
    index_bytes: int
    create: bool


def check_keywords(given: Mapping[str, object], known: type) -> None:
    for name in given.keys() - known.__annotations__.keys():
        raise TypeError(f"there is no keyword {name!r}; there are: {', '.join(known.__annotations__)}")
