"""Each setting of a topic: which values it takes, alone and beside others, and how it shows them."""

from comparison.requests import (
    APPEND,
    DELETE,
    SET,
    SUBTRACT,
    Settings,
    alter_configs,
    change_configs,
    create_topic,
    describe_configs,
)
from comparison.runs import scenario
from comparison.schemas import Struct
from comparison.script import Script
from comparison.views import VALUES, settings


def try_values(s: Script, what: str, cases: dict[str, Settings]) -> None:
    """One request that validates a topic for each case. The step has the error of each."""
    names = {s.name(str(number)): case for number, case in enumerate(cases)}

    def view(answer: Struct) -> Struct:
        codes = {topic["Name"]: topic["ErrorCode"] for topic in answer["Topics"]}
        return {repr(case): codes.get(name) for name, case in names.items()}

    first, *others = (create_topic(name, 1, cases[case]) for name, case in names.items())
    s.ask(what, sum(others, first).but(validateOnly=True), view)


@scenario()
def edges_of_settings(s: Script) -> None:
    ints, longs = [-1, 0, 1, 2**31 - 1, 2**31], [-1, 0, 1, 2**63 - 1]
    flags, replicas = ["true", " False ", "1", ""], ["", "*", "0:1, 1:2", "0:1,0:1", "0", "*,0:1"]
    edges = {
        "cleanup.policy": ["", " ", " delete , compact ", "compact,compact", "compact,", "[compact]", "none"],
        "compression.gzip.level": [-2, -1, 0, 1, 9, 10],
        "compression.lz4.level": [0, 1, 17, 18],
        "compression.type": ["uncompressed", "producer", " gzip ", "snappy", "lz4", "ZSTD", "none", ""],
        "compression.zstd.level": [-131073, -131072, 0, 22, 23],
        "delete.retention.ms": longs,
        "errors.deadletterqueue.group.enable": flags,
        "file.delete.delay.ms": longs,
        "flush.messages": longs,
        "flush.ms": longs,
        "follower.replication.throttled.replicas": replicas,
        "index.interval.bytes": ints,
        "leader.replication.throttled.replicas": replicas,
        "local.retention.bytes": [-3, -2, *longs],
        "local.retention.ms": [-3, -2, *longs],
        "max.compaction.lag.ms": longs,
        "max.decompressed.message.bytes": [*ints, 2**31 - 9, 2**31 - 8],
        "max.message.bytes": ints,
        "message.downconversion.enable": ["true"],
        "message.format.version": ["3.0"],
        "message.timestamp.after.max.ms": longs,
        "message.timestamp.before.max.ms": longs,
        "message.timestamp.difference.max.ms": [1],
        "message.timestamp.type": ["CreateTime", " LogAppendTime ", "NoTimestampType", ""],
        "min.cleanable.dirty.ratio": [-0.1, 0, 1, ".5", "5e-1", "0.50d", "0.5f", "0.0001", "0,5"],
        "min.compaction.lag.ms": longs,
        "min.insync.replicas": ints,
        "preallocate": flags,
        "remote.copy.lag.bytes": [-2, *longs],
        "remote.copy.lag.ms": [-2, *longs],
        "remote.log.copy.disable": flags,
        "remote.log.delete.on.disable": flags,
        # This Kafka has no object store, so it refuses "true".
        "remote.storage.enable": flags[1:],
        "retention.bytes": [-(2**63), *longs],
        "retention.ms": [*longs, "+5", "007", "-0", "1e3", "1.0", "0x10", "7d", ""],
        "segment.bytes": [2**20 - 1, 2**20, 2**31 - 1, 2**31],
        "segment.index.bytes": [3, 4, 7, 8, 11, 12, 2**31 - 1, 2**31],
        "segment.jitter.ms": longs,
        "segment.ms": longs,
        "unclean.leader.election.enable": flags,
    }
    for key, values in edges.items():
        try_values(s, key, {str(value): {key: str(value)} for value in values})


@scenario()
def combinations_of_settings(s: Script) -> None:
    for keys, cases in {
        ("min.compaction.lag.ms", "max.compaction.lag.ms"): ["5/5", "6/5"],
        ("local.retention.ms", "retention.ms"): ["6/5", "-1/5", "5/-1"],
        ("local.retention.bytes", "retention.bytes"): ["6/5", "-1/5", "5/-1"],
        ("remote.copy.lag.ms", "local.retention.ms"): ["6/5"],
        ("segment.jitter.ms", "segment.ms"): ["6/5"],
        ("max.message.bytes", "segment.bytes"): ["2097152/1048576"],
        ("compression.type", "compression.gzip.level"): ["gzip/9", "zstd/9"],
    }.items():
        try_values(s, " and ".join(keys), {case: dict(zip(keys, case.split("/"), strict=True)) for case in cases})
    name = s.topic(settings={"max.compaction.lag.ms": "5"}).name
    s.ask("a change against what is set", change_configs(name, (SET, "min.compaction.lag.ms", "6")))


@scenario()
def settings_as_shown(s: Script) -> None:
    given: Settings = {
        "retention.ms": " +0604800000 ",
        "preallocate": "TRUE",
        "cleanup.policy": "delete , compact",
        "min.cleanable.dirty.ratio": "1",
        "min.insync.replicas": "1",
    }
    a, b = s.name("a"), s.topic("b").name
    s.ask("in the answer to CreateTopics", create_topic(a, 1, given), settings("Value", names=tuple(given)))
    s.ask("after CreateTopics", describe_configs(a, given), VALUES)
    s.ask("synonyms", describe_configs(a, ["preallocate"]).but(IncludeSynonyms=True), settings("Synonyms"))
    s.ask("all types", describe_configs(b, None), settings("ConfigType", "ReadOnly", "IsSensitive"))
    s.ask(None, alter_configs(b, given))
    s.ask("after AlterConfigs", describe_configs(b, given), VALUES)
    c, replicas = s.topic("c").name, "leader.replication.throttled.replicas"
    for what, operation, key, value in [
        ("appending two replicas", APPEND, replicas, "0:1,1:1"),
        ("subtracting a replica", SUBTRACT, replicas, "0:1"),
        ("appending two words", APPEND, "cleanup.policy", "compact,delete"),
        ("subtracting two words", SUBTRACT, "cleanup.policy", "compact,delete"),
        ("deleting with a value", DELETE, "cleanup.policy", "shred"),
        ("setting a small ratio", SET, "min.cleanable.dirty.ratio", "0.0001"),
        ("setting a word twice", SET, "cleanup.policy", "compact,compact"),
    ]:
        s.ask(None, change_configs(c, (operation, key, value)))
        s.ask(f"after {what}", describe_configs(c, [key]), VALUES)
