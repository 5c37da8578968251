"""Runs one application with each of three Kafka clients, and judges the cluster by what the application was told.

The programs are java/Shop.java, go/shop.go and shop.py. They never send a record again: retries are the library's.
Each has these jobs, and starts a lasting job again, with new clients and a new name, when it fails:

    steady    One idempotent producer writes to `orders`.
    brief     Every 5 s a producer starts, for 17 s. It connects by writing to `ledger`, idles, and then writes
              to `orders`, so that most faults meet some producer's first batch for a partition. At most five run.
    billing   A transaction copies orders to `invoices`, writes to `ledger` and commits the group's offsets.
              Every fifth is aborted.

A record's key is JOB.NUMBER, or TRANSACTION/ORDER in a transaction. The programs print:

    acked|read KEY TOPIC PARTITION OFFSET
    begin TRANSACTION RECORDS
    committed|aborted TRANSACTION
    error TEXT
"""

import itertools
import subprocess
import sys
import time
from collections import Counter
from functools import partial
from pathlib import Path
from typing import NamedTuple

import confluent_kafka as kafka
from clients import PARTITIONS, TIERED, Client, admin_client, read_all
from cluster import Cluster
from confluent_kafka.admin import OffsetSpec
from processes import Failed, expect, until
from tables import read_table

# soak/run builds the programs beside the virtual environment.
BUILT = Path(sys.prefix).parent
TOPICS = {
    "orders": f"{TIERED} local.retention.bytes=1MiB",
    "invoices": f"{TIERED} local.retention.bytes=1MiB table.enable=true table.delay.ms=20s",
    "ledger": f"{TIERED} cleanup.policy=compact segment.ms=1m",
}
instances = itertools.count(1)


class Position(NamedTuple):
    topic: str
    partition: int
    offset: int


def read_positions(cluster: Cluster, *topics: str) -> dict[str, Position]:
    """The committed records by key, in the order of each partition."""
    found: dict[str, Position] = {}
    for topic in topics:
        for partition, offset, key, value in read_all(cluster, topic):
            name, position = key.decode(), Position(topic, partition, offset)
            expect(value == b'{"id":"%s"}' % key, f"{name} has the value {value!r}")
            expect(found.setdefault(name, position) == position, f"{name} is at {found[name]} and at {position}")
    return found


def has_open_transaction(cluster: Cluster) -> bool:
    admin = admin_client(cluster)
    ends = {
        kafka.TopicPartition(topic, number): OffsetSpec.latest() for topic in TOPICS for number in range(PARTITIONS)
    }
    one, other = (admin.list_offsets(ends, isolation_level=level) for level in kafka.IsolationLevel)
    return any(one[partition].result().offset != other[partition].result().offset for partition in ends)


class Application(Client):
    """NAME.history has the program's lines with their times, and NAME.log the library's log."""

    # On each partition both kinds of producer and the consumer, and the commits.
    pause, lanes, topics, fails_over = 0, 3 * PARTITIONS + 1, TOPICS, True
    command: list[str]

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self.acked: dict[str, Position] = {}
        self.read: dict[str, Position] = {}
        self.sizes: dict[str, int] = {}
        self.committed: set[str] = set()
        self.aborted: set[str] = set()
        self.history = open(f"{self.name}.history", "a", buffering=1)
        arguments = [cluster.servers, self.name, f"{self.name}{next(instances)}"]
        with open(f"{self.name}.log", "a") as log:
            self.program = subprocess.Popen(self.command + arguments, stdout=subprocess.PIPE, stderr=log, text=True)

    def step(self) -> None:
        assert self.program.stdout
        line = self.program.stdout.readline()
        self.history.write(f"{time.strftime('%T')} {line}")
        match line.split():
            case ["acked", key, topic, partition, offset]:
                self.acked[key] = Position(topic, int(partition), int(offset))
                if topic == "orders":
                    self.succeeded(f"{key.split('-')[1]} producer of orders/{partition}")
            case ["read", key, topic, partition, offset]:
                self.read.setdefault(key, Position(topic, int(partition), int(offset)))
                self.succeeded(f"consumer of orders/{partition}")
            case ["begin", transaction, size]:
                self.sizes[transaction] = int(size)
            case ["committed", transaction]:
                self.committed.add(transaction)
                self.succeeded("commits")
            case ["aborted", transaction]:
                self.aborted.add(transaction)
            case ["error", *words]:
                self.errors[" ".join(words)[:180]] += 1
            case _:
                expect(self.stopping.is_set(), f"the program has ended or printed {line!r}: see {self.name}.log")

    def audit(self) -> None:
        orders = {key: position for key, position in self.acked.copy().items() if position.topic == "orders"}
        wait = partial(until, f"the delivery of all orders of {self.name}", lambda: orders.keys() <= self.read.keys())
        try:
            wait(30)
        except Failed:
            self.expect_stored("acknowledged", orders, read_positions(self.cluster, "orders"))
            wait(90)

    def stop(self) -> None:
        """Kills the program, so the cluster has to end its last transaction."""
        self.stopping.set()
        self.program.kill()
        self.program.wait()
        super().stop()

    def before_backup(self) -> None:
        self.backed_up = self.acked.copy(), self.read.copy(), self.committed.copy()

    def before_restore(self) -> None:
        self.acked, read, self.committed = self.backed_up
        # An order that was acknowledged by then may have been billed just before the backup, and is not read again.
        self.read = {key: position for key, position in self.read.copy().items() if key in read or key in self.acked}

    def expect_stored(self, verb: str, told: dict[str, Position], found: dict[str, Position]) -> None:
        lost = [key for key in told if key not in found]
        expect(not lost, f"{self.name}: {len(lost)} {verb} records are lost, the first: {lost[:5]}")
        for key, position in told.items():
            # A client that is told of a duplicate may not learn its offset.
            expect(position.offset < 0 or found[key] == position, f"{key} was {verb} at {position}, not {found[key]}")

    def expect_ordered(self, found: dict[str, Position]) -> None:
        last: dict[tuple[str, str, int], int] = {}
        for key, (topic, partition, _) in found.items():
            if key in self.acked:
                job, number = key.split(".")
                expect(last.get((job, topic, partition), -1) < int(number), f"{key} is stored after a later record")
                last[job, topic, partition] = int(number)

    def expect_atomic(self, found: dict[str, Position]) -> None:
        counts = Counter(key.split("/")[0] for key in found if "/" in key)
        for name, size in self.sizes.items():
            outcome = "committed" if name in self.committed else "aborted" if name in self.aborted else "undecided"
            allowed = {"committed": [size], "aborted": [0], "undecided": [0, size]}[outcome]
            expect(counts[name] in allowed, f"the {outcome} transaction {name} has {counts[name]} of {size} records")

    def expect_exactly_once(self, found: dict[str, Position]) -> None:
        for partition in range(PARTITIONS):
            orders = (key for key, position in found.items() if position[:2] == ("orders", partition))
            for key, position in found.items():
                if position[:2] == ("invoices", partition) and key.startswith(self.name):
                    order = next(orders, None)
                    expect(key.split("/")[1] == order, f"{position} is {key}, but the next order is {order}")

    def compare(self) -> str:
        until("the end of abandoned transactions", lambda: not has_open_transaction(self.cluster))
        found = read_positions(self.cluster, *TOPICS)
        self.expect_stored("acknowledged", self.acked, found)
        self.expect_stored("read", self.read, found)
        self.expect_ordered(found)
        self.expect_atomic(found)
        self.expect_exactly_once(found)
        rows = sorted((row["id"], row["partition"], row["offset"]) for row in read_table(self.cluster, "invoices"))
        invoices = sorted((key, *position[1:]) for key, position in found.items() if position.topic == "invoices")
        expect(rows == invoices, f"the {len(rows)} rows of the table differ from the {len(invoices)} invoices")
        return f"{len(self.acked)} acknowledged, {len(self.committed)} commits, {len(self.aborted)} aborts"


class Java(Application):
    command = ["java", "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"]
    command += [f"-Dorg.slf4j.simpleLogger.{one}" for one in ["defaultLogLevel=warn", "showDateTime=true"]]
    command += ["-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS", "-cp", f"{BUILT}/java:{BUILT}/java/*", "Shop"]


class Librdkafka(Application):
    command = [sys.executable, str(Path(__file__).with_name("shop.py"))]


class Franz(Application):
    command = [f"{BUILT}/shop"]
