"""The clients. Each works without a pause, remembers what it was told, and compares that with the end."""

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
from pathlib import Path

import boto3
import botocore.config
import botocore.exceptions
import confluent_kafka as kafka
import fsspec
import grpc
import lsfs
from cluster import STORE, Cluster, Failed, Process, run, until

PARTITIONS, KEYS, FILES = 3, 500, 8
IN_STORE = ["--s3-endpoint", f"http://{STORE}:9000", "--s3-bucket", "soak"]
# Errors that say that something is gone or damaged. They end the run, though the next version would hide them.
LOSS = re.compile(r"^(FileNotFoundError|NotFound|Corrupt|NoSuch\w+):|exit code 4:")


def expect(is_so: bool, what: str):
    if not is_so:
        raise Failed(what)


def content(name: str, size: int = 400) -> bytes:
    """Bytes that begin with their name, and follow from it."""
    return name.encode() + b" " + random.Random(name).randbytes(size)


def name_of(value: bytes, size: int = 400) -> str:
    name = value.split(b" ", 1)[0].decode(errors="replace")
    expect(value == content(name, size), f"the bytes of {name[:40]} are not those that were written")
    return name


class Client(threading.Thread):
    """Calls `step` again and again. Errors of the kinds in `expected` are counted; any other ends the run."""

    pause, expected = 0.1, ()
    # The partitions or nodes that it uses. One that is stuck must not hide among the others.
    lanes = 1

    def __init__(self, cluster: Cluster):
        super().__init__(name=type(self).__name__, daemon=True)
        self.cluster, self.done, self.errors = cluster, 0, Counter()
        self.last_done, self.longest_wait = time.monotonic(), 0.0
        self.failure, self.stopping, self.working = None, threading.Event(), set()

    def succeeded(self, lane=None):
        self.working.add(lane)
        now = time.monotonic()
        self.done, self.longest_wait = self.done + 1, max(self.longest_wait, now - self.last_done)
        self.last_done = now

    def run(self):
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

    def stop(self):
        self.stopping.set()
        self.join(120)
        expect(not self.is_alive(), f"{self.name} hangs")

    def compare(self) -> str:
        """Holds what it was told against what is there at the end."""
        return f"{self.done} checked"


def kafka_settings(cluster: Cluster, settings: dict) -> dict:
    tls = {"security.protocol": "SSL", "ssl.ca.location": "certs/ca.pem"}
    # Without a bound on silence, a connection through a cut link is given up only after minutes.
    return {"bootstrap.servers": cluster.servers, "socket.timeout.ms": 15_000, "log_level": 2} | tls | settings


def read_all(cluster: Cluster, topic: str, partitions: int = PARTITIONS):
    """All records of a topic, as (partition, offset, key, value)."""
    reader = kafka.Consumer(kafka_settings(cluster, {"group.id": "end", "enable.partition.eof": True}))
    reader.assign([kafka.TopicPartition(topic, number, kafka.OFFSET_BEGINNING) for number in range(partitions)])
    ended = set()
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

    lanes = PARTITIONS

    def __init__(self, cluster):
        super().__init__(cluster)
        self.producer = kafka.Producer(kafka_settings(cluster, {"enable.idempotence": True}))
        self.sent, self.acknowledged = 0, {}

    def send(self, topic: str, key: str | bytes, value: bytes | None):
        def delivered(error, record, number=self.sent):
            if error:
                self.errors[error.name()] += 1
            else:
                self.acknowledged[number] = (record.partition(), record.offset())
                self.succeeded(record.partition())

        self.producer.produce(topic, value, key, on_delivery=delivered)
        self.sent += 1
        self.producer.poll(0)

    def stop(self):
        super().stop()
        expect(self.producer.flush(120) == 0, f"{self.name} has records that nobody takes")


class Events(Producer):
    """Writes a tiered topic, of which the nodes keep little."""

    def step(self):
        for _ in range(20):
            self.send("events", str(self.sent), content(str(self.sent)))

    def compare(self):
        self.found, ends = {}, [(0, -1)] * PARTITIONS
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

    @staticmethod
    def key(number: int) -> bytes:
        return b"%d-%d" % (number // (10 * KEYS), number % KEYS)

    @staticmethod
    def value(number: int) -> bytes | None:
        return content(str(number)) if number % 7 else None

    def step(self):
        for _ in range(5):
            self.send("state", self.key(self.sent), self.value(self.sent))

    def values_in(self, topic: str) -> dict[bytes, bytes]:
        records = list(read_all(self.cluster, topic))
        expect(
            len(records) < self.sent / 2, f"{topic} has {len(records)} of {self.sent} records: too little compaction"
        )
        return {key: value for key, value in {key: value for *_, key, value in records}.items() if value}

    def compare(self):
        # Most records are overwritten soon. If some were lost before that, others got their offsets.
        expect(len(set(self.acknowledged.values())) == len(self.acknowledged), "an offset of state was given twice")
        self.found, possible = self.values_in("state"), {}
        for number in range(self.sent):
            # A record may be there though its producer never heard of it.
            before = [] if number in self.acknowledged else possible.get(self.key(number), [None])
            possible[self.key(number)] = [*before, self.value(number)]
        for key, values in possible.items():
            expect(self.found.get(key) in values, f"key {key} does not have its last value")
        return f"{len(self.acknowledged)} acknowledged; each of {len(possible)} keys has its last value"


class Group(Client):
    """A member of a consumer group that follows the events."""

    lanes, expected = PARTITIONS, (kafka.KafkaException,)

    def __init__(self, cluster, events: Events):
        super().__init__(cluster)
        settings = {"group.id": "followers", "auto.offset.reset": "earliest", "session.timeout.ms": 10_000}
        self.consumer = kafka.Consumer(kafka_settings(cluster, settings | {"enable.auto.commit": False}))
        self.consumer.subscribe(["events"])
        self.events, self.seen, self.ends = events, {}, [0] * PARTITIONS
        self.committed, self.committed_at = [-1] * PARTITIONS, time.monotonic()

    def step(self):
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

    def commit(self):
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

    def stop(self):
        def has_all():
            return self.failure or self.events.acknowledged.keys() <= self.seen.keys()

        until("the group's last record", has_all)
        super().stop()
        self.consumer.close()

    def compare(self):
        expect(self.seen.items() <= self.events.found.items(), "the group has seen records that are not there")
        expect(min(self.committed) > 0, "the group has not committed on each partition")
        return f"{len(self.seen)} seen, {self.done - len(self.seen)} of them again"


class History(Client):
    """Reads old events, most of which are only in the store."""

    pause, expected = 2, (RuntimeError,)

    def __init__(self, cluster, events: Events):
        super().__init__(cluster)
        self.events = events

    def step(self):
        number = random.randrange(self.events.sent + 1)
        if place := self.events.acknowledged.get(number):
            where = ["--partition", place[0], "--from", place[1], "--count", 1]
            key = self.cluster.lsfs("consume", "events", *where, "--format", "{key}")
            expect(key == str(number), f"{place} has record {key!r} in place of {number}")
            self.succeeded()

    def compare(self):
        partitions = json.loads(self.cluster.lsfs("topics", "describe", "events", "--json"))["partitions"]
        in_store = sum(partition["local_start_offset"] for partition in partitions)
        expect(in_store > self.events.sent / 2, f"only {in_store} events have left the nodes")
        return f"{self.done} checked; {in_store} events are only in the store"


class Grpc(Client):
    """Writes a record through one node, and reads it back through another."""

    lanes, expected = 3, (grpc.RpcError,)

    def __init__(self, cluster):
        super().__init__(cluster)
        proto = Path(__file__).parents[1] / "crates/proglog/proto"
        protoc = [sys.executable, "-m", "grpc_tools.protoc", f"-I{proto}"]
        run(*protoc, "--python_out=.", "--grpc_python_out=.", "log/v1/log.proto")
        sys.path.append(os.getcwd())
        from log.v1 import log_pb2, log_pb2_grpc

        trust = grpc.ssl_channel_credentials(Path("certs/ca.pem").read_bytes())
        soon = [("grpc.max_reconnect_backoff_ms", 2000)]
        self.stubs = [log_pb2_grpc.LogStub(grpc.secure_channel(node.address, trust, soon)) for node in cluster.nodes]
        self.log, self.sent, self.acknowledged = log_pb2, 0, {}

    def step(self):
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

    def compare(self):
        found = {offset: value for _, offset, _, value in read_all(self.cluster, "default", 1)}
        expect(self.acknowledged.items() <= found.items(), "acknowledged records of gRPC are lost")
        expect(len(set(found.values())) == len(found), "records of gRPC are there twice")
        return f"{len(self.acknowledged)} acknowledged, each once and at its offset"


class Publisher(Client):
    """Publishes versions in which all files differ from those before."""

    pause, size = 10, 300_000

    def __init__(self, cluster):
        super().__init__(cluster)
        os.mkdir("source")
        self.step()

    def step(self):
        for number in range(FILES):
            Path(f"source/{number}").write_bytes(content(f"{number}@{self.done}", self.size))
        self.cluster.lsfs("publish", "source", "--ns", "files", *IN_STORE)
        self.succeeded()

    def compare(self):
        versions = [("large", 1), ("files", 1), ("files", self.done // 2), ("files", self.done)]
        for namespace, version in versions:
            self.cluster.lsfs("seekfs", "verify", "--ns", namespace, "--at", version, *IN_STORE)
        return f"{self.done} versions; the first, the middle and the last one verify"


class FileReader(Client):
    """Reads those files. It has succeeded if one is of the last versions."""

    pause, lanes = 0.5, 3

    def __init__(self, cluster, publisher: Publisher):
        super().__init__(cluster)
        self.publisher = publisher

    def step(self):
        path, lane = str(random.randrange(FILES)), random.randrange(self.lanes)
        name, version = name_of(self.read(lane, path), Publisher.size).split("@")
        expect(name == path, f"file {path} has the bytes of {name}")
        if int(version) >= self.publisher.done - 2:
            self.succeeded(lane)


class S3(FileReader):
    expected = (botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError)

    def __init__(self, cluster, publisher):
        super().__init__(cluster, publisher)
        config = botocore.config.Config(
            connect_timeout=3, read_timeout=5, retries={"max_attempts": 0}, signature_version=botocore.UNSIGNED
        )
        self.doors = [
            boto3.client("s3", endpoint_url=f"https://{node.address}", verify="certs/ca.pem", config=config)
            for node in cluster.nodes
        ]

    def read(self, lane, path):
        return self.doors[lane].get_object(Bucket="files", Key=path)["Body"].read()


class Fsspec(FileReader):
    """The Python package."""

    expected = (OSError, lsfs.Error)

    def read(self, lane, path):
        url = f"https://{self.cluster.nodes[lane].address}"
        return fsspec.filesystem("seekfs", url=url, ca_file="certs/ca.pem", timeout=5).cat_file(f"files/{path}")


class Mount(FileReader):
    lanes, expected = 1, (OSError,)

    def __init__(self, cluster, publisher, events: Events):
        super().__init__(cluster, publisher)
        self.events = events
        os.mkdir("mnt")
        self.process = Process("mount")
        self.process.start(cluster.binary, "mount", "--follow", "mnt", *IN_STORE, SEEKFS_CACHE_L1_MEMORY_GIB="0.02")
        until("the mount", lambda: os.path.ismount("mnt"))

    def read(self, lane, path):
        return Path(f"mnt/files/{path}").read_bytes()

    def compare(self):
        segments = sorted(Path("mnt/topics/events/0").glob("*.log"))
        first = segments[0].read_bytes() if segments else b""
        number = min(number for number, (partition, _) in self.events.found.items() if partition == 0)
        expect(content(str(number)) in first, "the mount does not show the first event")
        return f"{self.done} checked; {len(segments)} files of events/0"


class Console(Client):
    """A browser that stays open on the third node. It has succeeded if the page is live."""

    pause = 2

    def __init__(self, cluster):
        super().__init__(cluster)
        flags = """--headless --disable-gpu --no-sandbox --no-first-run --disable-background-networking
            --disable-component-update --ignore-certificate-errors --user-data-dir=browser --remote-debugging-pipe"""
        url = f"https://{cluster.nodes[2].address}/"
        # The browser takes commands on descriptor 3, and answers on 4.
        command = f"exec {shutil.which('chromium')} {' '.join(flags.split())} {url} 3<&0 4>&1 >browser.log 2>&1"
        self.browser = subprocess.Popen(command, shell=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        self.heard, self.text = b"", None

        def pages():
            return [one for one in self.ask("Target.getTargets")["targetInfos"] if one["type"] == "page"]

        until("the page", pages)
        self.session = self.ask("Target.attachToTarget", targetId=pages()[0]["targetId"], flatten=True)["sessionId"]

    def ask(self, method: str, session: str | None = None, **parameters) -> dict:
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

    def step(self):
        answer = self.ask("Runtime.evaluate", self.session, expression="document.body.innerText")
        text = answer.get("result", {}).get("value", "")
        Path("console.txt").write_text(text)
        if text != self.text and "arrive each second" in text:
            self.succeeded()
        self.text = text


def fill_caches(cluster: Cluster):
    """A cache that fills slowly would look like a leak."""
    Path("large").write_bytes(random.randbytes(128 << 20))
    cluster.lsfs("publish", "large", "--ns", "large", *IN_STORE)
    url = f"https://{cluster.nodes[2].address}"
    with fsspec.filesystem("seekfs", url=url, ca_file="certs/ca.pem").open("large/large") as file:
        while file.read(256 << 10):
            pass


def start(cluster: Cluster) -> list[Client]:
    tiered = "remote.storage.delay.ms=20s segment.bytes=1MiB"
    topics = {
        "events": f"{tiered} local.retention.bytes=2MiB",
        "state": f"{tiered} cleanup.policy=compact segment.ms=20s delete.retention.ms=10m",
        "mirror": "cleanup.policy=compact segment.ms=20s remote.storage.enable=false",
    }
    for topic, settings in topics.items():
        flags = [word for setting in settings.split() for word in ["-c", setting]]
        cluster.lsfs("topics", "create", topic, "--partitions", PARTITIONS, *flags)
    events, publisher = Events(cluster), Publisher(cluster)
    clients = [events, State(cluster), Group(cluster, events), History(cluster, events), Grpc(cluster), publisher]
    clients += [S3(cluster, publisher), Fsspec(cluster, publisher), Mount(cluster, publisher, events), Console(cluster)]
    for client in clients:
        client.start()
    return clients


def compare_observers(cluster: Cluster, events: Events, state: State) -> str:
    """The observers have seen each record, however often their nodes were killed."""

    def described(name: str, node: int) -> dict:
        server = ["--server", cluster.nodes[node].address]
        return json.loads(cluster.lsfs("proglog", "observer", "describe", name, "--json", *server))

    for node, name in enumerate(["counts", "safe", "mirror"]):
        until(f"the end of {name}", lambda name=name, node=node: described(name, node)["lag"] == 0)
    until(f"a count of {len(events.found)}", lambda: described("counts", 0)["report"]["records"] == len(events.found))
    until("a copy with each last value", lambda: state.values_in("mirror") == state.found)
    cluster.lsfs("proglog", "import", "two/backup", "restored")
    restored = sorted(int(name_of(value)) for *_, value in read_all(cluster, "restored"))
    expect(restored == sorted(events.found), f"the backup has {len(restored)} of {len(events.found)} events")
    return "the count and the backup have each event once, and the copy each last value"
