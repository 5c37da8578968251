"""DuckDB, pyiceberg, ClickHouse and Spark query tables by the catalog, on three nodes with ACLs and MinIO.

    lakehouse.py [CHECK]...

It needs LSFS, MINIO and ICEBERG_JARS, which `.ci/lakehouse` provides. Each check has its own topic.
"""

import itertools
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
import traceback
import urllib.request
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import cached_property
from typing import Any

import pyarrow.fs
from cluster import PARTITIONS, Cluster, brokers, given, three_nodes, wait_for
from engines import ClickHouse, DuckDB, Engine, PyIceberg, Row, Spark, duckdb_with_iceberg
from pyiceberg.table import StaticTable

BUCKET, STORE_KEY, STORE_SECRET = "lake", "minio-user", "minio-password"
# Each engine must see so many different versions of a table that changes.
VERSIONS = int(os.environ.get("LAKEHOUSE_VERSIONS", "30"))
# The node to which Spark is attached. It is never killed alone.
SPARK_NODE = 0


@contextmanager
def minio() -> Iterator[str]:
    """Yields the address of a MinIO that has the bucket."""
    address = f"127.0.0.1:{brokers.free_ports(1)[0]}"
    settings = {"BROWSER": "off", "UPDATE": "off", "ROOT_USER": STORE_KEY, "ROOT_PASSWORD": STORE_SECRET}
    env = os.environ | {f"MINIO_{name}": value for name, value in settings.items()}
    keys = {"access_key": STORE_KEY, "secret_key": STORE_SECRET, "region": "us-east-1"}
    s3 = pyarrow.fs.S3FileSystem(endpoint_override=f"http://{address}", allow_bucket_creation=True, **keys)

    def has_bucket() -> bool:
        try:
            s3.create_dir(BUCKET)
        except OSError:
            return False
        return True

    with tempfile.TemporaryDirectory(prefix="lsfs-minio-") as folder:
        server = subprocess.Popen([given("MINIO"), "server", "--quiet", "--address", address, folder], env=env)
        try:
            assert wait_for(has_bucket, 60), "MinIO does not start"
            yield address
        finally:
            server.kill()
            server.wait()


class Lake:
    """A cluster with an admin, and an analyst who may read the topics `shop*`. Engines attach at their first use."""

    def __init__(self, cluster: Cluster, store: str) -> None:
        self.cluster, self.store, self.admin = cluster, store, ""
        self.admin = self.lsfs("user", "add", "root").strip()
        self.lsfs("acl", "add", "root", "*", "admin")
        self.analyst = self.lsfs("user", "add", "analyst").strip()
        for resource in "namespace:tables", "topic:shop*":
            self.lsfs("acl", "add", "analyst", resource, "consume")
        self.create("shop")
        self.add("shop", {"n": 1})

    def address(self, node: int) -> str:
        return f"127.0.0.1:{self.cluster.nodes.ports[node]}"

    def lsfs(self, *arguments: str, node: int = SPARK_NODE) -> str:
        command = [self.cluster.program, *arguments, "--server", self.address(node)]
        env = os.environ | ({"PROGLOG_TOKEN": self.admin} if self.admin else {})
        return subprocess.run(command, env=env, stdout=subprocess.PIPE, text=True, check=True, timeout=120).stdout

    def post(self, path: str, body: object) -> Any:
        headers = {"Authorization": f"Bearer {self.admin}", "Content-Type": "application/json"}
        request = urllib.request.Request(f"http://{self.address(SPARK_NODE)}{path}", json.dumps(body).encode(), headers)
        with urllib.request.urlopen(request, timeout=60) as answer:
            return json.loads(answer.read() or "null")

    def create(self, topic: str, *settings: str) -> None:
        configs = [f"-c{each}" for each in ("table.enable=true", "table.delay.ms=1000", *settings)]
        self.lsfs("topics", "create", topic, f"-p{len(PARTITIONS)}", *configs)

    def register(self, topic: str, kind: str, schema: str) -> None:
        self.post(f"/v1/registry/subjects/{topic}-value/versions", {"schemaType": kind, "schema": schema})

    def produce(self, topic: str, records: list[Row], has_schema: bool = False) -> None:
        schema = {"value_schema": {"subject": f"{topic}-value"}} if has_schema else {}
        self.post(f"/v1/topics/{topic}/records", {"records": records, **schema})

    def sync(self, topic: str) -> Any:
        return json.loads(self.lsfs("tables", "sync", topic, "--json"))

    def add(self, topic: str, *values: Row, has_schema: bool = False) -> None:
        self.produce(topic, [{"value": {"json": value}} for value in values], has_schema)
        self.sync(topic)

    def start(self, *nodes: int) -> None:
        for step in self.cluster.nodes.start, self.cluster.nodes.wait:
            for node in nodes:
                step(node)
        self.lsfs("cluster", "status", "--wait", "60", "--nodes", "3")

    def described(self, node: int) -> str:
        return self.lsfs("tables", "describe", "shop", node=node)

    @cached_property
    def pyiceberg(self) -> PyIceberg:
        return PyIceberg(self.described(1), self.analyst)

    @cached_property
    def spark(self) -> Spark:
        return Spark(self.described(SPARK_NODE), self.analyst, self.cluster.folder)

    @cached_property
    def clickhouse(self) -> ClickHouse:
        return ClickHouse(self.described(1), self.analyst, self.cluster.folder)

    @cached_property
    def engines(self) -> list[Engine]:
        return [DuckDB(self.described(2), self.analyst), self.pyiceberg, self.clickhouse, self.spark]

    def expect(self, table: str, expected: list[Row]) -> None:
        """Each engine must find these rows, which are sorted by their first column, a number."""
        columns, wrong = list(expected[0]), []
        for engine in self.engines:
            try:
                found: object = sorted(engine.rows(table, *columns), key=lambda row: row[columns[0]] or 0)
            except Exception as error:
                found = f"{type(error).__name__}: {error!s:.600}"
            if found != expected:
                wrong.append(f"{type(engine).__name__} has {found!s:.800}")
        assert not wrong, "\n".join([f"{table} should have {expected!s:.800}", *wrong])

    @contextmanager
    def producing(self, topic: str, may_fail: bool = False) -> Iterator[list[int]]:
        """Writes rows with a new `n` each to all partitions, five times a second. Yields the acknowledged ones."""
        acknowledged: list[int] = []
        stop, numbers = threading.Event(), itertools.count(1)

        def write() -> None:
            while not stop.wait(0.2):
                batch = [next(numbers) for _ in PARTITIONS]
                try:
                    self.produce(topic, [{"partition": at, "value": {"json": {"n": n}}} for at, n in enumerate(batch)])
                    acknowledged.extend(batch)
                except OSError:
                    if not may_fail:
                        raise

        with ThreadPoolExecutor() as pool:
            writing = pool.submit(write)
            try:
                yield acknowledged
            finally:
                stop.set()
            writing.result()


def attach(lake: Lake) -> None:
    """Each engine lists and reads a topic with dots in its name, and none that the analyst may not consume."""
    for topic in "shop.public.orders", "wages":
        lake.create(topic)
        lake.add(topic, {"n": 7})
    lake.expect("shop.public.orders", [{"n": 7}])
    for engine in lake.engines:
        listed = engine.tables()
        assert listed.count("shop.public.orders") == 1 and "wages" not in listed, (engine, listed)
        try:
            engine.rows("wages", "n")
        except Exception as error:
            print(f"{type(engine).__name__} is refused: {' '.join(str(error).split()):.200}")
        else:
            raise AssertionError(f"{type(engine).__name__} has read wages")


def updates(lake: Lake) -> None:
    """No query fails while a table is updated each second, and none loses a row that the one before it had."""
    topic, engines, is_over = "shop-updates", lake.engines, threading.Event()
    lake.create(topic)
    lake.add(topic, {"n": 0})
    versions = [0] * len(engines)
    deadline = time.monotonic() + 60 + 10 * VERSIONS

    def query(at: int) -> str:
        name, queries = type(engines[at]).__name__, 0
        before: set[int] = set()
        try:
            while min(versions) < VERSIONS and not is_over.wait(0.05):
                assert time.monotonic() < deadline, f"the engines have seen only {versions} versions"
                found = [row["n"] for row in engines[at].rows(topic, "n")]
                assert len(found) == len(set(found)), f"{name} has rows twice"
                assert before <= set(found), f"{name} went from {len(before)} rows to {len(found)}"
                versions[at] += len(found) > len(before)
                before, queries = set(found), queries + 1
        finally:
            is_over.set()
        return f"{name}: {queries} queries of {versions[at]} versions"

    with lake.producing(topic) as acknowledged, ThreadPoolExecutor(len(engines)) as pool:
        print(*pool.map(query, range(len(engines))), sep="\n")
    lake.sync(topic)
    lake.expect(topic, [{"n": n} for n in [0, *acknowledged]])


def stream(lake: Lake) -> None:
    """A Spark stream gets each row once, across merges of small files and a kill of the table's writer."""
    topic, spark = "shop-stream", lake.spark.session
    lake.create(topic)
    lake.add(topic, {"n": 0})
    writer = SPARK_NODE + 1
    lake.post("/v1/cluster/transfer", {"topic": topic, "partition": 0, "node": f"n{writer + 1}"})
    assert wait_for(lambda: lake.sync(topic)["writer"] == f"n{writer + 1}", 60), "the writer has not moved"
    sink = spark.readStream.table(f"lsfs.topics.`{topic}`").select("n").writeStream.format("memory")
    sink = sink.option("checkpointLocation", str(lake.cluster.folder / "checkpoint"))
    running = sink.queryName("streamed").trigger(processingTime="500 milliseconds").start()

    def streamed() -> Counter[int]:
        assert running.isActive, f"the stream has ended: {running.exception()}"
        return Counter(row.n for row in spark.table("streamed").collect())

    def merges() -> int:
        return sum(it.summary.operation.value == "replace" for it in lake.pyiceberg.load(topic).snapshots())

    def stream_past_a_merge(acknowledged: list[int]) -> None:
        before = merges()
        assert wait_for(lambda: streamed() and merges() > before, 90), "no snapshot has merged files"
        last = acknowledged[-1]
        assert wait_for(lambda: max(streamed(), default=0) > last, 90), "the stream stands still"

    try:
        with lake.producing(topic, may_fail=True) as acknowledged:
            stream_past_a_merge(acknowledged)
            lake.cluster.nodes.processes[writer].kill()
            lake.cluster.nodes.processes[writer].wait()
            try:
                last = acknowledged[-1] + 10 * len(PARTITIONS)
                assert wait_for(lambda: max(streamed()) > last, 90), "the stream has not survived its writer"
            finally:
                lake.start(writer)
            stream_past_a_merge(acknowledged)
        rows = lake.sync(topic)["rows"]
        # A write that failed may have been stored, but no write was repeated.
        expected = Counter(row["n"] for row in lake.pyiceberg.rows(topic, "n"))
        assert len(expected) == expected.total() == rows and set(acknowledged) <= set(expected)
        wait_for(lambda: streamed().total() >= rows, 90)
        running.processAllAvailable()
        found = streamed()
        assert found == expected, f"the stream lacks {list(expected - found)}, and repeats {list(found - expected)}"
        print(f"Spark has streamed {rows} rows across {merges()} merges")
    finally:
        running.stop()


def widened(lake: Lake) -> None:
    """A fraction makes a long column a double, also for engines that have read it before."""
    rows = [{"n": 1, "amount": 2}, {"n": 2, "amount": 2.5}]
    lake.create("shop-widened")
    for count, row in enumerate(rows, 1):
        lake.add("shop-widened", row)
        lake.expect("shop-widened", rows[:count])


def renamed(lake: Lake) -> None:
    """A renamed Protobuf field keeps its column, which takes the new name."""
    lake.create("shop-renamed")
    for count, name in enumerate(["amt", "amount"], 1):
        lake.register("shop-renamed", "PROTOBUF", f'syntax = "proto3"; message Order {{ int64 {name} = 1; }}')
        lake.add("shop-renamed", {name: count}, has_schema=True)
        lake.expect("shop-renamed", [{name: n + 1} for n in range(count)])


def typed(lake: Lake) -> None:
    """With table.format=typed, Avro's records, arrays and maps are nested columns, whose structs gain a member."""

    def schema(*more: Row) -> str:
        def record(name: str) -> Row:
            return {"type": "record", "name": name, "fields": [{"name": "id", "type": "long"}, *more]}

        types = {
            "n": "long",
            "customer": record("Customer"),
            "items": {"type": "array", "items": record("Item")},
            "stock": {"type": "map", "values": record("Stock")},
        }
        fields = [{"name": name, "type": of} for name, of in types.items()]
        return json.dumps({"type": "record", "name": "Order", "fields": fields})

    def row(n: int, **more: object) -> Row:
        first, second, third, fourth = ({"id": 10 * n + at, **more} for at in range(4))
        return {"n": n, "customer": first, "items": [second, third], "stock": {"a": fourth}}

    lake.create("shop-typed", "table.format=typed")
    lake.register("shop-typed", "AVRO", schema())
    lake.add("shop-typed", row(1), has_schema=True)
    lake.expect("shop-typed", [row(1)])
    lake.register("shop-typed", "AVRO", schema({"name": "note", "type": "string", "default": ""}))
    lake.add("shop-typed", row(2, note="new"), has_schema=True)
    lake.expect("shop-typed", [row(1, note=None), row(2, note="new")])


def compacted(lake: Lake) -> None:
    """The table of a compacted topic has the last value of each key, and none after a tombstone."""
    lake.create("shop-compacted", "cleanup.policy=compact")
    state: dict[str, int | None] = {}
    for changes in {"a": 1, "b": 2, "c": 3}, {"a": 4, "b": None}, {"b": 5, "c": None}:
        values = {key: {} if n is None else {"value": {"json": {"n": n}}} for key, n in changes.items()}
        lake.produce("shop-compacted", [{"key": {"text": key}, **value} for key, value in values.items()])
        lake.sync("shop-compacted")
        state |= changes
        lake.expect("shop-compacted", [{"n": n} for n in sorted(filter(None, state.values()))])


def time_travel(lake: Lake) -> None:
    """pyiceberg and Spark read each earlier snapshot, also after its files were merged."""
    topic, snapshots = "shop-history", []
    lake.create(topic)
    for n in range(10):
        lake.add(topic, {"n": n})
        snapshots.append(lake.pyiceberg.load(topic).current_snapshot().snapshot_id)
    for (last, snapshot), engine in itertools.product(enumerate(snapshots), (lake.pyiceberg, lake.spark)):
        found = sorted(row["n"] for row in engine.rows(topic, "n", snapshot=snapshot))
        assert found == list(range(last + 1)), f"{type(engine).__name__} has {found} in snapshot {last}"


def direct(lake: Lake) -> None:
    """With table.direct=true, pyiceberg and DuckDB read the table from the bucket while no node runs."""
    topic = "shop-direct"
    lake.create(topic, "table.direct=true")
    for n in range(3):
        lake.add(topic, {"n": n})
    lake.cluster.nodes.stop()
    try:
        location, endpoint = f"s3://{BUCKET}/iceberg/{topic}", f"http://{lake.store}"
        s3 = {
            "endpoint": endpoint,
            "region": "us-east-1",
            "access-key-id": STORE_KEY,
            "secret-access-key": STORE_SECRET,
        }
        table = StaticTable.from_metadata(location, {f"s3.{name}": value for name, value in s3.items()})
        assert sorted(table.scan().to_arrow()["n"].to_pylist()) == [0, 1, 2]
        connection = duckdb_with_iceberg()
        connection.execute(
            f"create secret (type s3, endpoint '{lake.store}', url_style 'path', use_ssl false, "
            f"key_id '{STORE_KEY}', secret '{STORE_SECRET}')"
        )
        assert connection.execute(f"select list(n order by n) from iceberg_scan('{location}')").fetchone() == (
            [0, 1, 2],
        )
    finally:
        lake.start(*range(3))


CHECKS: dict[str, Callable[[Lake], None]] = {
    check.__name__: check
    for check in (attach, updates, stream, widened, renamed, typed, compacted, time_travel, direct)
}


def main(names: list[str]) -> None:
    if not set(names) <= set(CHECKS):
        sys.exit(f"usage: lakehouse.py [CHECK]..., where the checks are: {' '.join(CHECKS)}")
    os.environ |= {"AWS_EC2_METADATA_DISABLED": "true", "DO_NOT_TRACK": "1", "SPARK_LOCAL_IP": "127.0.0.1"}
    # lsfs refuses these keys, so an engine reads only with those that the catalog gives it.
    os.environ |= {"AWS_ACCESS_KEY_ID": STORE_KEY, "AWS_SECRET_ACCESS_KEY": STORE_SECRET}
    with minio() as store, three_nodes("--store", f"http://{store}/{BUCKET}") as cluster:
        lake, failed = Lake(cluster, store), []
        for name in names:
            begun = time.monotonic()
            try:
                CHECKS[name](lake)
            except Exception:
                print(traceback.format_exc()[:6000])
                failed.append(name)
            print(f"-- {name}: {'FAILED' if name in failed else 'ok'} after {time.monotonic() - begun:.0f} s")
        if failed:
            sys.exit(f"FAILED: {' '.join(failed)}")


if __name__ == "__main__":
    main(sys.argv[1:] or list(CHECKS))
