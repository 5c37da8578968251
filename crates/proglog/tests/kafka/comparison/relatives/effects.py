"""What the settings of a topic do to its records."""

from comparison.batches import GZIP, HOUR, THEN, Record, batch, batch_at, read_batches
from comparison.requests import (
    Settings,
    delete_records,
    describe_configs,
    fetch,
    init_producer_id,
    list_offsets,
    produce,
)
from comparison.runs import scenario
from comparison.schemas import Struct
from comparison.script import Script
from comparison.views import VALUES, errors


def headers(answer: Struct) -> Struct:
    """Two libraries compress the same records into different bytes."""
    records = answer["Responses"][0]["Partitions"][0]["Records"]
    batches = [one | {"Content": None} if one["Attributes"] & 7 else one for one in read_batches(records or b"")]
    return errors(answer) | {"Batches": batches}


@scenario()
def compression_by_the_topic(s: Script) -> None:
    producer = {"ProducerId": s.do(init_producer_id())["ProducerId"], "ProducerEpoch": 0, "BaseSequence": 0}
    for codec in ("producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"):
        topic = s.filled(
            batch_at(5, 9, 2),
            batch_at(5, 9, 2, codec=GZIP, **producer),
            word=codec,
            settings={"compression.type": codec},
        )
        s.ask(codec, fetch(topic), headers)
    s.ask("a time in a zstd topic", list_offsets(topic, THEN + 7))
    s.ask("Fetch 9 from a zstd topic", fetch(topic).in_version(9), errors)
    s.ask("Produce 6 to a zstd topic", produce(topic, batch()).in_version(6))
    for what, codec, sent in [("too large once unpacked", "uncompressed", GZIP), ("too large until packed", "gzip", 0)]:
        small = s.topic(f"small-{codec}", settings={"compression.type": codec, "max.message.bytes": "2000"})
        s.ask(what, produce(small, batch([Record(bytes(9000))], sent)))


@scenario()
def limits_of_times(s: Script) -> None:
    limit: Settings = {
        "message.timestamp.before.max.ms": str(25 * HOUR),
        "message.timestamp.after.max.ms": "0",
        "retention.ms": "-1",
    }
    topic = s.topic(settings=limit)
    s.ask("within the limits", produce(topic, batch()))
    s.ask("too old and too new among others", produce(topic, batch_at(0, -2 * HOUR, 0, 25 * HOUR)))
    s.ask("too old, compressed", produce(topic, batch_at(0, -2 * HOUR, codec=GZIP)))
    s.ask("no time", produce(topic, batch([Record(time=-1)])))
    stamped = s.topic("stamped", settings=limit | {"message.timestamp.type": "LogAppendTime"})
    s.ask("too old, with LogAppendTime", produce(stamped, batch_at(-2 * HOUR)))


@scenario()
def too_few_replicas(s: Script) -> None:
    topic = s.topic(settings={"min.insync.replicas": "2"})
    s.ask("the setting", describe_configs(topic.name, ["min.insync.replicas"]), VALUES)
    s.ask("acks=1", produce(topic, batch()).but(Acks=1))
    s.ask("acks=all", produce(topic, batch()))
    s.ask("the end of the partition", list_offsets(topic))


@scenario()
def several_bad_records(s: Script) -> None:
    topic = s.topic(settings={"cleanup.policy": "compact"})
    good, keyless, ahead = Record(), Record(key=None), Record(time=THEN + 192 * HOUR)
    s.ask("two without keys", produce(topic, batch([keyless, good, keyless])))
    s.ask("two without keys, compressed", produce(topic, batch([keyless, good, keyless], GZIP)))
    s.ask("no key, and then a bad time", produce(topic, batch([keyless, good, ahead])))
    s.ask("both in one record", produce(topic, batch([good, Record(key=None, time=ahead.time)])))
    s.ask("beside a good topic", produce(topic, batch([keyless])) + produce(s.topic("other"), batch()))
    s.ask("nothing is stored", list_offsets(topic))


@scenario()
def limit_after_decompression(s: Script) -> None:
    topic = s.topic(settings={"max.decompressed.message.bytes": "2000"})
    s.ask("a large record, compressed", produce(topic, batch([Record(bytes(3000))], GZIP)))
    s.ask("small records, compressed", produce(topic, batch([Record(bytes(1000))] * 3, GZIP)))
    s.ask("a large record, plain", produce(topic, batch([Record(bytes(3000))])))


@scenario()
def no_cleanup_policy(s: Script) -> None:
    topic = s.filled(batch([Record(key=None)] * 2), settings={"cleanup.policy": ""})
    s.ask("DeleteRecords", delete_records(topic, 1))
