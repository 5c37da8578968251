"""The clients. Each works without a pause, remembers what it was told, and compares that with the end."""

import importlib
import json
import os
import random
import re
import shutil
import subprocess
import sys
import threading
import time
import traceback
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import boto3
import botocore.config
import botocore.exceptions
import confluent_kafka as kafka
import grpc
from cluster import STORE, Cluster
from confluent_kafka.admin import AdminClient, NewTopic
from processes import Process, expect, run, until

TIERED = "remote.storage.delay.ms=20s segment.bytes=1MiB"
PARTITIONS, KEYS, FILES = 3, 500, 8
IN_STORE = ["--s3-endpoint", f"http://{STORE}:9000", "--s3-bucket", "soak"]
# Errors that say that something is gone or damaged. They end the run, though the next version would hide them.
LOSS = re.compile(r"^(FileNotFoundError|NotFound|Corrupt|NoSuch\w+):|exit code 4:")


def content(name: str, size: int = 400) -> bytes:
    """Bytes that begin with their name, and follow from it."""
    return name.encode() + b" " + random.Random(name).randbytes(size)


def name_of(value: bytes, size: int = 400) -> str:
    name = value.split(b" ", 1)[0].decode(errors="replace")
    expect(value == content(name, size), f"the bytes of {name[:40]} are not those that were written")
    return name


class Client(threading.Thread):
    """Calls `step` again and again. Errors of the kinds in `expected` are counted; any other ends the run."""

    pause = 0.1
    expected: tuple[type[Exception], ...] = ()
    # The topics that it needs, with their settings, and the clients that its constructor takes.
    topics: dict[str, str] = {}
    needs: tuple[type[Client], ...] = ()
    # Whether it finds another node by itself, and so must work whenever the cluster is healthy.
    fails_over = False
    # The partitions or nodes that it uses. One that is stuck must not hide among the others.
    lanes = 1

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(name=type(self).__name__, daemon=True)
        self.cluster, self.done, self.errors = cluster, 0, Counter[str]()
        self.last_done, self.longest_wait = time.monotonic(), 0.0
        self.failure, self.stopping = "", threading.Event()
        self.worked_at: dict[object, float] = {}

    def succeeded(self, lane: object = None) -> None:
        now = self.worked_at[lane] = time.monotonic()
        self.done, self.longest_wait = self.done + 1, max(self.longest_wait, now - self.last_done)
        self.last_done = now

    def has_worked_since(self, moment: float) -> bool:
        expect(not self.failure, f"{self.name}: {self.failure}")
        return sum(at > moment for at in self.worked_at.copy().values()) >= self.lanes

    def step(self) -> None:
        raise NotImplementedError

    def audit(self) -> None:
        """Checks what can be checked after each fault."""

    def before_backup(self) -> None:
        """Notes what it has been told so far, all of which the backup must hold."""

    def before_restore(self) -> None:
        """Stops expecting what it has been told since the backup."""

    def run(self) -> None:
        while not self.stopping.wait(self.pause):
            try:
                self.step()
            except self.expected as error:
                words = f"{type(error).__name__}: {' '.join(str(error).split())}"
                if LOSS.search(words):
                    self.failure = words
                    return
                self.errors[words[:180]] += 1
            except Exception:
                self.failure = traceback.format_exc()
                return

    def stop(self) -> None:
        self.stopping.set()
        self.join(120)
        expect(not self.is_alive(), f"{self.name} hangs")

    def compare(self) -> str:
        """Holds what it was told against what is there at the end."""
        return f"{self.done} checked"


def kafka_settings(cluster: Cluster, settings: Mapping[str, object]) -> dict[str, object]:
    tls = {"security.protocol": "SSL", "ssl.ca.location": "certs/ca.pem"}
    # Without a bound on silence, a connection through a cut link is given up only after minutes.
    return {"bootstrap.servers": cluster.servers, "socket.timeout.ms": 15_000, "log_level": 2} | tls | dict(settings)


def admin_client(cluster: Cluster) -> AdminClient:
    return AdminClient(kafka_settings(cluster, {}))


def read_all(cluster: Cluster, topic: str, partitions: int = PARTITIONS) -> Iterator[tuple[int, int, bytes, bytes]]:
    """All records of a topic, as (partition, offset, key, value)."""
    settings = {"group.id": "end", "enable.partition.eof": True, "enable.auto.commit": False}
    reader = kafka.Consumer(kafka_settings(cluster, settings))
    reader.assign([kafka.TopicPartition(topic, number, kafka.OFFSET_BEGINNING) for number in range(partitions)])
    ended: set[int] = set()
    while len(ended) < partitions:
        record = reader.poll(60)
        expect(record is not None, f"{topic} gives no records for a minute")
        if record.error():
            expect(record.error().code() == kafka.KafkaError._PARTITION_EOF, f"{topic}: {record.error()}")
            ended.add(record.partition())
        else:
            yield record.partition(), record.offset(), record.key(), record.value()
    reader.close()


class Producer(Client):
    """An idempotent producer of librdkafka."""

    lanes, fails_over = PARTITIONS, True

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self.producer = kafka.Producer(kafka_settings(cluster, {"enable.idempotence": True}))
        self.sent = 0
        self.acknowledged: dict[int, tuple[int, int]] = {}

    def send(self, topic: str, key: str | bytes, value: bytes | None) -> None:
        def delivered(error: kafka.KafkaError | None, record: kafka.Message, number: int = self.sent) -> None:
            if error:
                self.errors[error.name()] += 1
            else:
                self.acknowledged[number] = (record.partition(), record.offset())
                self.succeeded(record.partition())

        self.producer.produce(topic, value, key, on_delivery=delivered)
        self.sent += 1
        self.producer.poll(0)

    def stop(self) -> None:
        super().stop()
        expect(self.producer.flush(120) == 0, f"{self.name} has records that nobody takes")


class Events(Producer):
    """Writes a tiered topic, of which the nodes keep little."""

    topics = {"events": f"{TIERED} local.retention.bytes=2MiB"}

    def step(self) -> None:
        for _ in range(20):
            self.send("events", str(self.sent), content(str(self.sent)))

    def compare(self) -> str:
        self.found: dict[int, tuple[int, int]] = {}
        ends = [(0, -1)] * PARTITIONS
        for partition, offset, _, value in read_all(self.cluster, "events"):
            number, (next_offset, last) = int(name_of(value)), ends[partition]
            expect(offset == next_offset, f"events/{partition} has offset {offset} in place of {next_offset}")
            expect(number > last, f"events/{partition} has record {number} after {last}")
            self.found[number], ends[partition] = (partition, offset), (offset + 1, number)
        lost = [number for number, place in self.acknowledged.items() if self.found.get(number) != place]
        expect(not lost, f"{len(lost)} acknowledged events are lost or moved, the first: {lost[:5]}")
        return f"{len(self.acknowledged)} acknowledged, each once, in order and at its offset"


class State(Producer):
    """Writes a compacted topic. A key is written ten times and never again, and each seventh record is a tombstone."""

    topics = {
        "state": f"{TIERED} cleanup.policy=compact segment.ms=20s delete.retention.ms=10m",
        "mirror": "cleanup.policy=compact segment.ms=20s remote.storage.enable=false",
    }

    @staticmethod
    def key(number: int) -> bytes:
        return b"%d-%d" % (number // (10 * KEYS), number % KEYS)

    @staticmethod
    def value(number: int) -> bytes | None:
        return content(str(number)) if number % 7 else None

    def step(self) -> None:
        for _ in range(5):
            self.send("state", self.key(self.sent), self.value(self.sent))

    def values_in(self, topic: str) -> dict[bytes, bytes]:
        records = list(read_all(self.cluster, topic))
        expect(
            len(records) < self.sent / 2, f"{topic} has {len(records)} of {self.sent} records: too little compaction"
        )
        return {key: value for key, value in {key: value for *_, key, value in records}.items() if value}

    def compare(self) -> str:
        # Most records are overwritten soon. If some were lost before that, others got their offsets.
        expect(len(set(self.acknowledged.values())) == len(self.acknowledged), "an offset of state was given twice")
        self.found = self.values_in("state")
        possible: dict[bytes, list[bytes | None]] = {}
        for number in range(self.sent):
            # A record may be there though its producer never heard of it.
            before = [] if number in self.acknowledged else possible.get(self.key(number), [None])
            possible[self.key(number)] = [*before, self.value(number)]
        for key, values in possible.items():
            expect(self.found.get(key) in values, f"key {key!r} does not have its last value")
        return f"{len(self.acknowledged)} acknowledged; each of {len(possible)} keys has its last value"


class Group(Client):
    """A member of a consumer group that follows the events."""

    lanes, expected = PARTITIONS, (kafka.KafkaException,)
    needs, fails_over = (Events,), True

    def __init__(self, cluster: Cluster, events: Events) -> None:
        super().__init__(cluster)
        settings = {"group.id": "followers", "auto.offset.reset": "earliest", "session.timeout.ms": 10_000}
        self.consumer = kafka.Consumer(kafka_settings(cluster, settings | {"enable.auto.commit": False}))
        self.consumer.subscribe(["events"])
        self.seen: dict[int, tuple[int, int]] = {}
        self.events, self.ends = events, [0] * PARTITIONS
        self.committed, self.committed_at = [-1] * PARTITIONS, time.monotonic()

    def step(self) -> None:
        for record in self.consumer.consume(1000, 0.1):
            if record.error():
                self.errors[record.error().name()] += 1
                continue
            partition, offset = place = record.partition(), record.offset()
            expect(offset <= self.ends[partition], f"the group has skipped to {place}")
            expect(self.seen.setdefault(int(name_of(record.value())), place) == place, f"a record has moved to {place}")
            self.ends[partition] = max(self.ends[partition], offset + 1)
            self.succeeded(partition)
        if time.monotonic() - self.committed_at > 2:
            self.committed_at = time.monotonic()
            self.commit()

    def commit(self) -> None:
        """An offset that was committed never goes back."""
        ends = [kafka.TopicPartition("events", number, end) for number, end in enumerate(self.ends)]
        for stored in self.consumer.committed([kafka.TopicPartition("events", end.partition) for end in ends], 5):
            least = self.committed[stored.partition]
            expect(stored.error or least < 0 or stored.offset >= least, f"{stored} was committed at {least}")
        for stored in self.consumer.commit(offsets=ends, asynchronous=False):
            if stored.error:
                self.errors[stored.error.name()] += 1
            else:
                self.committed[stored.partition] = stored.offset

    def stop(self) -> None:
        def has_all() -> object:
            return self.failure or self.events.acknowledged.keys() <= self.seen.keys()

        until("the group's last record", has_all)
        super().stop()
        self.consumer.close()

    def compare(self) -> str:
        expect(self.seen.items() <= self.events.found.items(), "the group has seen records that are not there")
        expect(min(self.committed) > 0, "the group has not committed on each partition")
        return f"{len(self.seen)} seen, {self.done - len(self.seen)} of them again"


class History(Client):
    """Reads old events, most of which are only in the store."""

    pause, expected, needs = 2, (RuntimeError,), (Events,)

    def __init__(self, cluster: Cluster, events: Events) -> None:
        super().__init__(cluster)
        self.events = events

    def step(self) -> None:
        number = random.randrange(self.events.sent + 1)
        if place := self.events.acknowledged.get(number):
            where = ["--partition", place[0], "--from", place[1], "--count", 1]
            key = self.cluster.lsfs("consume", "events", *where, "--format", "{key}")
            expect(key == str(number), f"{place} has record {key!r} in place of {number}")
            self.succeeded()

    def compare(self) -> str:
        partitions = json.loads(self.cluster.lsfs("topics", "describe", "events", "--json"))["partitions"]
        in_store = sum(partition["local_start_offset"] for partition in partitions)
        expect(in_store > self.events.sent / 2, f"only {in_store} events have left the nodes")
        return f"{self.done} checked; {in_store} events are only in the store"


class Replay(Client):
    """Reads a topic that is only on the nodes' disks, again and again, and so meets their bad sectors."""

    pause, fails_over, records, size = 2, True, 150, 20_000
    topics = {"archive": "segment.bytes=1MiB remote.storage.enable=false"}

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        producer = kafka.Producer(kafka_settings(cluster, {"enable.idempotence": True, "batch.size": 100_000}))
        for number in range(self.records):
            producer.produce("archive", content(f"archived-{number}", self.size), partition=0)
        expect(producer.flush(120) == 0, "the archive cannot be written")
        self.consumer = kafka.Consumer(kafka_settings(cluster, {"group.id": "replay", "enable.auto.commit": False}))
        self.next = self.records

    def step(self) -> None:
        if self.next == self.records:
            self.next = 0
            self.consumer.assign([kafka.TopicPartition("archive", 0, 0)])
        for record in self.consumer.consume(self.records - self.next, 1):
            if record.error():
                self.errors[record.error().name()] += 1
                continue
            name = name_of(record.value(), self.size)
            expect(name == f"archived-{self.next}", f"the archive has {name} in place of record {self.next}")
            self.next += 1
        if self.next == self.records:
            self.succeeded()


class Churn(Client):
    """Creates a topic, uses it with a new transactional id and a new group, and deletes the topic and the group."""

    pause, expected, rounds = 5, (kafka.KafkaException,), 0

    def step(self) -> None:
        self.rounds += 1
        name, admin = f"churn-{self.rounds}", admin_client(self.cluster)
        for topic in admin.list_topics(timeout=15).topics:
            if topic.startswith("churn-"):
                admin.delete_topics([topic])[topic].result()
        admin.create_topics([NewTopic(name, 1)])[name].result()
        settings = {"transactional.id": name, "transaction.timeout.ms": 30_000}
        producer = kafka.Producer(kafka_settings(self.cluster, settings))
        producer.init_transactions(15)
        producer.begin_transaction()
        producer.produce(name, name)
        producer.commit_transaction(15)
        with closing(kafka.Consumer(kafka_settings(self.cluster, {"group.id": name}))) as consumer:
            consumer.assign([kafka.TopicPartition(name, 0, 0)])
            if (record := consumer.poll(15)) is None or record.error():
                raise kafka.KafkaException("the committed record does not arrive")
            expect(record.value() == name.encode(), f"{name} begins with {record.value()!r}")
            consumer.commit(record, asynchronous=False)
        admin.delete_consumer_groups([name])[name].result()
        self.succeeded()


class Grpc(Client):
    """Writes a record through one node, and reads it back through another."""

    lanes, expected = 3, (grpc.RpcError,)

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        proto = Path(__file__).parents[1] / "crates/proglog/proto"
        protoc = [sys.executable, "-m", "grpc_tools.protoc", f"-I{proto}"]
        run(*protoc, "--python_out=.", "--grpc_python_out=.", "log/v1/log.proto")
        sys.path.append(os.getcwd())
        log_pb2, log_pb2_grpc = map(importlib.import_module, ["log.v1.log_pb2", "log.v1.log_pb2_grpc"])

        trust = grpc.ssl_channel_credentials(Path("certs/ca.pem").read_bytes())
        soon = [("grpc.max_reconnect_backoff_ms", 2000)]
        self.stubs = [log_pb2_grpc.LogStub(grpc.secure_channel(node.address, trust, soon)) for node in cluster.nodes]
        self.log, self.sent = log_pb2, 0
        self.acknowledged: dict[int, bytes] = {}

    def step(self) -> None:
        writer, reader = random.sample(self.stubs, 2)
        self.sent += 1
        value = content(str(self.sent))
        try:
            offset = writer.Produce(self.log.ProduceRequest(record=self.log.Record(value=value)), timeout=5).offset
            expect(self.acknowledged.setdefault(offset, value) == value, f"offset {offset} was given twice")
            read = reader.Consume(self.log.ConsumeRequest(offset=offset), timeout=5).record.value
        except grpc.RpcError as error:
            expect(error.code().name not in ["OUT_OF_RANGE", "DATA_LOSS", "INTERNAL"], str(error))
            raise
        expect(read == value, f"offset {offset} has another record")
        self.succeeded(writer)

    def compare(self) -> str:
        found = {offset: value for _, offset, _, value in read_all(self.cluster, "default", 1)}
        expect(self.acknowledged.items() <= found.items(), "acknowledged records of gRPC are lost")
        expect(len(set(found.values())) == len(found), "records of gRPC are there twice")
        return f"{len(self.acknowledged)} acknowledged, each once and at its offset"


class Publisher(Client):
    """Publishes versions in which all files differ from those before."""

    pause, size = 10, 300_000

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        os.mkdir("source")
        self.step()

    def step(self) -> None:
        for number in range(FILES):
            Path(f"source/{number}").write_bytes(content(f"{number}@{self.done}", self.size))
        self.cluster.lsfs("publish", "source", "--ns", "files", *IN_STORE)
        self.succeeded()

    def compare(self) -> str:
        versions = [("large", 1), ("files", 1), ("files", self.done // 2), ("files", self.done)]
        for namespace, version in versions:
            self.cluster.lsfs("seekfs", "verify", "--ns", namespace, "--at", version, *IN_STORE)
        return f"{self.done} versions; the first, the middle and the last one verify"


class FileReader(Client):
    """Reads those files. It has succeeded if one is of the last versions."""

    pause, lanes = 0.5, 3
    needs: tuple[type[Client], ...] = (Publisher,)

    def __init__(self, cluster: Cluster, publisher: Publisher) -> None:
        super().__init__(cluster)
        self.publisher = publisher

    def read(self, lane: int, path: str) -> bytes:
        raise NotImplementedError

    def step(self) -> None:
        path, lane = str(random.randrange(FILES)), random.randrange(self.lanes)
        name, version = name_of(self.read(lane, path), Publisher.size).split("@")
        expect(name == path, f"file {path} has the bytes of {name}")
        if int(version) >= self.publisher.done - 2:
            self.succeeded(lane)


class S3(FileReader):
    expected = (botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError)

    def __init__(self, cluster: Cluster, publisher: Publisher) -> None:
        super().__init__(cluster, publisher)
        config = botocore.config.Config(
            connect_timeout=3, read_timeout=5, retries={"max_attempts": 0}, signature_version=botocore.UNSIGNED
        )
        self.doors = [
            boto3.client("s3", endpoint_url=f"https://{node.address}", verify="certs/ca.pem", config=config)
            for node in cluster.nodes
        ]

    def read(self, lane: int, path: str) -> bytes:
        return bytes(self.doors[lane].get_object(Bucket="files", Key=path)["Body"].read())


class Fsspec(FileReader):
    """The Python package."""

    def __init__(self, cluster: Cluster, publisher: Publisher) -> None:
        super().__init__(cluster, publisher)
        # They are installed only for a run with this client.
        self.fsspec, lsfs = map(importlib.import_module, ["fsspec", "lsfs"])
        self.expected = (OSError, lsfs.Error)

    def read(self, lane: int, path: str) -> bytes:
        url = f"https://{self.cluster.nodes[lane].address}"
        files = self.fsspec.filesystem("seekfs", url=url, ca_file="certs/ca.pem", timeout=5)
        return bytes(files.cat_file(f"files/{path}"))


class Mount(FileReader):
    lanes, expected, needs = 1, (OSError,), (Publisher, Events)

    def __init__(self, cluster: Cluster, publisher: Publisher, events: Events) -> None:
        super().__init__(cluster, publisher)
        self.events = events
        os.mkdir("mnt")
        self.process = Process("mount")
        self.process.start(cluster.binary, "mount", "--follow", "mnt", *IN_STORE, SEEKFS_CACHE_L1_MEMORY_GIB="0.02")
        until("the mount", lambda: os.path.ismount("mnt"))

    def read(self, lane: int, path: str) -> bytes:
        return Path(f"mnt/files/{path}").read_bytes()

    def compare(self) -> str:
        segments = sorted(Path("mnt/topics/events/0").glob("*.log"))
        first = segments[0].read_bytes() if segments else b""
        number = min(number for number, (partition, _) in self.events.found.items() if partition == 0)
        expect(content(str(number)) in first, "the mount does not show the first event")
        return f"{self.done} checked; {len(segments)} files of events/0"


class Console(Client):
    """A browser that stays open on the third node. It has succeeded if the page is live."""

    pause = 2

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        flags = """--headless --disable-gpu --no-sandbox --no-first-run --disable-background-networking
            --disable-component-update --ignore-certificate-errors --user-data-dir=browser --remote-debugging-pipe"""
        url = f"https://{cluster.nodes[2].address}/"
        # The browser takes commands on descriptor 3, and answers on 4.
        command = f"exec {shutil.which('chromium')} {' '.join(flags.split())} {url} 3<&0 4>&1 >browser.log 2>&1"
        self.browser = subprocess.Popen(command, shell=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        self.heard, self.text = b"", ""

        def pages() -> list[Any]:
            return [one for one in self.ask("Target.getTargets")["targetInfos"] if one["type"] == "page"]

        until("the page", pages)
        self.session = self.ask("Target.attachToTarget", targetId=pages()[0]["targetId"], flatten=True)["sessionId"]

    def ask(self, method: str, session: str | None = None, **parameters: object) -> Any:
        assert self.browser.stdin and self.browser.stdout
        request = {"id": 1, "method": method, "params": parameters} | ({"sessionId": session} if session else {})
        self.browser.stdin.write(json.dumps(request).encode() + b"\0")
        while True:
            while b"\0" not in self.heard:
                more = self.browser.stdout.read(65536)
                expect(more, "the browser has ended")
                self.heard += more
            message, self.heard = self.heard.split(b"\0", 1)
            if "id" in (answer := json.loads(message)):
                return answer.get("result", {})

    def step(self) -> None:
        answer = self.ask("Runtime.evaluate", self.session, expression="document.body.innerText")
        text = answer.get("result", {}).get("value", "")
        Path("console.txt").write_text(text)
        if text != self.text and "arrive each second" in text:
            self.succeeded()
        self.text = text


def fill_caches(cluster: Cluster) -> None:
    """A cache that fills slowly would look like a leak."""
    Path("large").write_bytes(random.randbytes(128 << 20))
    cluster.lsfs("publish", "large", "--ns", "large", *IN_STORE)
    config = botocore.config.Config(signature_version=botocore.UNSIGNED)
    s3 = boto3.client("s3", endpoint_url=f"https://{cluster.nodes[2].address}", verify="certs/ca.pem", config=config)
    for at in range(0, 128 << 20, 256 << 10):
        s3.get_object(Bucket="large", Key="large", Range=f"bytes={at}-{at + (256 << 10) - 1}")["Body"].read()


def start(cluster: Cluster, kinds: list[type[Client]]) -> list[Client]:
    # The observers need their topics, whichever clients run.
    observed: list[type[Client]] = [Events, State]
    for kind in observed + kinds:
        for topic, settings in kind.topics.items():
            if topic not in cluster.topics:
                flags = [word for setting in settings.split() for word in ["-c", setting]]
                cluster.lsfs("topics", "create", topic, "--partitions", PARTITIONS, *flags)
                cluster.topics.append(topic)
    clients: dict[type[Client], Client] = {}
    for kind in kinds:
        clients[kind] = kind(cluster, *(clients[needed] for needed in kind.needs))
        clients[kind].start()
    return list(clients.values())


def compare_observers(cluster: Cluster, events: Events, state: State) -> str:
    """The observers have seen each record, however often their nodes were killed."""

    def described(name: str, node: int) -> Any:
        server = ["--server", cluster.nodes[node].address]
        return json.loads(cluster.lsfs("proglog", "observer", "describe", name, "--json", *server))

    def has_no_lag(name: str, node: int) -> bool:
        return bool(described(name, node)["lag"] == 0)

    for node, name in enumerate(["counts", "safe", "mirror"]):
        until(f"the end of {name}", partial(has_no_lag, name, node))
    until(f"a count of {len(events.found)}", lambda: described("counts", 0)["report"]["records"] == len(events.found))
    until("a copy with each last value", lambda: state.values_in("mirror") == state.found)
    cluster.lsfs("proglog", "import", "two/backup", "restored")
    restored = sorted(int(name_of(value)) for *_, value in read_all(cluster, "restored"))
    expect(restored == sorted(events.found), f"the backup has {len(restored)} of {len(events.found)} events")
    return "the count and the backup have each event once, and the copy each last value"
