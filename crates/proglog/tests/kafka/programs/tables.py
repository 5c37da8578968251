"""DuckDB, pyarrow, Polars and pyiceberg read a table by S3 and the mount, after aborts and kills of its writer."""

import datetime
import decimal
import json
import os
import re
import subprocess
import textwrap
import time

import duckdb
import polars
import pyarrow.fs
import pyarrow.parquet
from cluster import PARTITIONS, given, three_nodes, wait_for
from confluent_kafka import Producer
from pyiceberg.io.pyarrow import PyArrowFileIO
from pyiceberg.table import StaticTable

EPOCH = datetime.datetime.fromtimestamp(0, datetime.UTC)
TYPED = {
    "boolean": ("true", True),
    "decimal(5,2)": ("-1.5", decimal.Decimal("-1.50")),
    "decimal(18,0)": ("7", decimal.Decimal(7)),
    "decimal(20,0)": (str(2**64), decimal.Decimal(2**64)),
    "binary": ("a", b"a"),
    "json": ([1], "[1]"),
    "date": ("2026-01-31", datetime.date(2026, 1, 31)),
    "time": ("11:40", datetime.time(11, 40)),
    "timestamp": ("1970-01-01 00:00", EPOCH.replace(tzinfo=None)),
    "timestamptz": ("1970-01-01T01:00+01:00", EPOCH),
}


def run(*command, given_input=None):
    return subprocess.run(command, input=given_input, stdout=subprocess.PIPE, text=True, check=True, timeout=120).stdout


def lsfs(*arguments, given_input=None):
    return run(cluster.program, *arguments, "--server", cluster.address, given_input=given_input)


def transact(turn, commits):
    """Returns the rows that a committed transaction adds. Later turns have another field."""
    producer.begin_transaction()
    rows = []
    for number in range(300):
        fields = {"country": "ÅB"[number % 2], "amount": number / 4, "turn": turn, "late": turn if turn > 1 else None}
        row = {
            "key": b"\xff%d" % number,
            "headers": [{"key": "h", "value": None}],
            "raw": None,
            "error": None,
            **fields,
        }
        row["timestamp"], value = EPOCH + datetime.timedelta(seconds=turn + 1), json.dumps(fields)
        if number == 7:
            value = b"\xff"
            row |= dict.fromkeys(fields) | {"raw": value, "error": "the value is not UTF-8"}

        def note(_error, record, row=row):
            rows.append(row | {"partition": record.partition(), "offset": record.offset()})

        about = {"headers": [("h", None)], "timestamp": 1000 * (turn + 1), "on_delivery": note}
        producer.produce("orders", value, row["key"], number % len(PARTITIONS), **about)
    assert producer.flush(60) == 0
    (producer.commit_transaction if commits else producer.abort_transaction)(60)
    return rows if commits else []


def kill_during_publication(stage):
    """Kills the writer as soon as the store has a new object of this stage."""
    writer = wait_for(lambda: json.loads(lsfs("tables", "--json"))["tables"][0]["writer"], 60)
    node, folder = int(writer[1:]) - 1, cluster.folder / "store/namespaces/tables" / stage
    before, deadline = set(os.listdir(folder)), time.monotonic() + 60
    syncing = None
    while set(os.listdir(folder)) <= before:
        if syncing is None or syncing.poll() is not None:
            if syncing and syncing.returncode == 0:
                break
            syncing = cluster.spawn("sync", [cluster.program, "tables", "sync", "orders", "--server", cluster.address])
        assert time.monotonic() < deadline, stage
        time.sleep(0.0005)
    cluster.nodes.processes[node].kill()
    cluster.nodes.processes[node].wait()
    cluster.nodes.start(node)
    cluster.nodes.wait(node)
    lsfs("cluster", "status", "--wait", "60", "--nodes", "3")


class Mounted(PyArrowFileIO):
    """Iceberg's paths are absolute, so pyiceberg needs this to find them below a mount."""

    def new_input(self, location):
        return super().new_input(location.replace("s3://tables", str(mount)))


def readers(name):
    """Pairs of a name and an Arrow table. The first three are by the lines that lsfs prints."""
    described = lsfs("tables", "describe", name)
    printed = {title: textwrap.dedent(lines) for title, lines in re.findall(r"^(\w+):\n((?:  .*\n)+)", described, re.M)}
    _download, secret, query = printed["DuckDB"].splitlines()
    copy = cluster.folder / "copy.parquet"
    # conda-forge builds the extension itself, so it lacks the signature of DuckDB.
    run(given("DUCKDB"), "-unsigned", "-c", f"load httpfs; {secret} copy ({query[:-1]}) to '{copy}'")
    yield "DuckDB, S3", pyarrow.parquet.read_table(copy)
    exec(printed["pandas"], found := {})
    yield "pandas, S3", pyarrow.Table.from_pandas(found["table"])
    exec(printed["pyiceberg"], found)
    yield "pyiceberg, S3", found["table"]
    endpoint, data = found["s3"]["s3.endpoint"], f"{name}/data"
    s3 = pyarrow.fs.S3FileSystem(endpoint_override=endpoint, access_key="any", secret_key="any", region="us-east-1")
    yield "pyarrow, S3", pyarrow.parquet.read_table(f"tables/{data}", filesystem=s3)
    options = {"endpoint": endpoint, "access_key_id": "any", "secret_access_key": "any", "region": "us-east-1"}
    yield "Polars, S3", polars.read_parquet(f"s3://tables/{data}/*.parquet", storage_options=options).to_arrow()

    hint = f"{name}/metadata/version-hint.text"
    assert wait_for(
        lambda: (mount / hint).exists() and (mount / hint).read_bytes() == s3.open_input_file(f"tables/{hint}").read(),
        60,
    )
    yield "DuckDB, mount", pyarrow.table(duckdb.sql(f"from '{mount}/{data}/*.parquet'"))
    yield "pyarrow, mount", pyarrow.parquet.read_table(mount / data)
    yield "Polars, mount", polars.read_parquet(mount / data / "*.parquet").to_arrow()
    yield "pyiceberg, mount", mounted(name).scan().to_arrow()


def mounted(name):
    return StaticTable.from_metadata(str(mount / name), {"py-io-impl": "__main__.Mounted"})


def check(name, expected):
    assert wait_for(lambda: json.loads(lsfs("tables", "sync", name, "--json"))["rows"] >= len(expected), 60)
    for reader, table in readers(name):
        assert table.num_rows == len(expected), (reader, table.num_rows, len(expected))
        for row, wanted in zip(sorted(table.to_pylist(), key=place), sorted(expected, key=place), strict=True):
            assert {column: row[column] for column in wanted} == wanted, (reader, row, wanted)
    print(f"{name}: each reader has found {len(expected)} rows")


def place(row):
    return row["partition"], row["offset"]


os.environ |= {"AWS_ACCESS_KEY_ID": "any", "AWS_SECRET_ACCESS_KEY": "any", "AWS_EC2_METADATA_DISABLED": "true"}
with three_nodes("--store", "store") as cluster:
    (cluster.folder / "store").mkdir()
    cluster.create("orders", "table.enable=true", "table.delay.ms=1h")
    mount = cluster.folder / "mnt"
    mount.mkdir()
    run(cluster.program, "mount", "tables", mount, "--follow", "--detach", "--server", cluster.address.split(",")[0])
    try:
        check("orders", [])
        producer = Producer({"bootstrap.servers": cluster.address, "transactional.id": "orders", "log_level": 0})
        producer.init_transactions(60)
        committed = []
        for turn, stage in enumerate(
            ["files/orders/files", "files/orders/metadata", "files/orders/table.json", "manifests"]
        ):
            committed += transact(turn, False) + transact(turn, True)
            kill_during_publication(stage)
        check("orders", committed)
        for condition, count in [
            ("offset >= 700", sum(row["offset"] >= 700 for row in committed)),
            ("timestamp = '1970-01-01T00:00:02+00:00'", 300),
        ]:
            assert mounted("orders").scan(condition).to_arrow().num_rows == count, condition
        assert not mounted("orders").scan("offset > 10000").plan_files()

        cluster.create("typed", "table.enable=true")
        lsfs("produce", "typed", "-qp0", given_input=json.dumps({f"a {of}": pair[0] for of, pair in TYPED.items()}))
        lsfs("tables", "rebuild", "typed", *(f"--type=a {of}={of}" for of in TYPED))
        check("typed", [{"partition": 0, "offset": 0} | {f"a {of}": pair[1] for of, pair in TYPED.items()}])
    finally:
        run("fusermount3", "-uz", mount)
