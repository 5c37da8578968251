"""Tables beside DuckDB: the time to write Parquet, what producers lose by it, a sum beside a consumer, memory, and
the files that a query for one day of a backfill opens."""

import argparse
import json
import os
import statistics
import subprocess
import tempfile
import time
from base64 import b64encode
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from random import Random

import brokers
import duckdb
import pyarrow.compute
import pyarrow.json
from pyiceberg.table import StaticTable

ORDERS = """select i as id, 'customer-' || hash(i, 1) % 100000 as customer,
    ['DE', 'FR', 'US', 'JP', 'BR'][(1 + hash(i, 2) % 5)::int] as country, hash(i, 3) % 100000 / 100 as amount,
    1 + hash(i, 4) % 9 as items, hash(i, 5) % 2 = 0 as paid, md5(i::varchar)[:16] as session from range({}) t(i)"""
# One day's records. Their hashes hardly compress, so that few records fill many files.
DAY = """select i::varchar as key, {first_ms} + (i - {first}) * 86400000 // {count} as timestamp,
    to_json({{id: i, hashes: sha256(i || 'a') || sha256(i || 'b') || sha256(i || 'c') || sha256(i || 'd')}})::varchar
    as value from range({first}, {first} + {count}) t(i)"""
BACKFILL_DAYS = 30
BACKFILL_PARTITIONS = 8
# With fewer files, the two that a day may share with its neighbours are too large a part.
BACKFILL_FILES_MIN = 15
PARTS = ["conversion", "producers", "sums", "memory", "backfill"]


def timed(work: Callable[[], object]) -> float:
    begun = time.perf_counter()
    work()
    return time.perf_counter() - begun


class Node:
    def __init__(self, folder: Path) -> None:
        self.brokers = brokers.lsfs(folder, flags=["--tier-new-topics=false"])

    def run(self, line: str, stdout: int = subprocess.DEVNULL) -> bytes:
        command = [os.environ["LSFS"], *line.split(), "--server", self.brokers.address]
        return subprocess.run(command, stdout=stdout, check=True).stdout

    def tables(self) -> list[dict[str, int]]:
        return list(json.loads(self.run("tables --json", subprocess.PIPE))["tables"])

    def ask(self, method: str, path: str, body: object) -> dict[str, object]:
        """Unlike the commands, the routes do not wait until readers see a table."""
        connection = HTTPConnection(self.brokers.address)
        connection.request(method, f"/v1/{path}", json.dumps(body), {"Content-Type": "application/json"})
        answer = connection.getresponse()
        if answer.status != 200:
            raise SystemExit(f"{path}: {answer.read()!r}")
        return dict(json.load(answer))

    def convert(self, topic: str) -> None:
        self.enable_table(topic)
        self.sync(topic)

    def rebuild(self, topic: str) -> None:
        if not self.ask("POST", f"tables/{topic}/rebuild", {})["is_current"]:
            self.sync(topic)

    def sync(self, topic: str) -> None:
        while not self.ask("POST", f"tables/{topic}/sync", {})["is_current"]:
            pass

    def enable_table(self, topic: str) -> None:
        self.ask("PATCH", f"topics/{topic}", {"settings": {"table.enable": "true"}})

    def memory_mib(self, kind: str) -> int:
        status = Path(f"/proc/{self.brokers.processes[0].pid}/status").read_text()
        return int(status.split(f"{kind}:")[1].split()[0]) >> 10

    def growth_mib(self, topics: list[str]) -> int:
        """From a start without tables to the peak, while these topics all get theirs."""
        self.brokers.processes[0].terminate()
        self.brokers.processes[0].wait()
        self.brokers.start(0)
        self.brokers.wait(0)
        self.run("cluster status --wait 60")
        # What the start has needed is given back meanwhile.
        time.sleep(15)
        before = self.memory_mib("VmRSS")
        for topic in topics:
            self.enable_table(topic)
        while not all(table["is_current"] for table in self.tables()):
            time.sleep(1)
        return self.memory_mib("VmHWM") - before


def time_conversion(node: Node) -> dict[str, float]:
    """A topic that has all its records gets a table. A rebuild also checks the old files for damage."""
    seconds, topic = {}, f"orders-{len(node.tables())}"
    node.run(f"topics create {topic} -p4")
    node.run(f"produce {topic} orders.jsonl -q")
    os.sync()
    single = duckdb.connect(config={"threads": 1})
    for codec in "snappy", "zstd":
        copy = f"copy (from 'orders.jsonl') to '{codec}.parquet' (compression {codec})"
        seconds[codec] = timed(partial(single.sql, copy))
    before = node.brokers.cpu_seconds()
    seconds["table"] = timed(lambda: node.convert(topic))
    seconds["table's CPU"] = node.brokers.cpu_seconds() - before
    seconds["rebuild"] = timed(lambda: node.rebuild(topic))
    return seconds


def time_producers(node: Node) -> dict[str, float]:
    seconds = {}
    for name, has_table in ("produce", "false"), ("produce with a table", "true"):
        node.run(f"topics create load -p4 -c table.enable={has_table} -c table.delay.ms=0")
        os.sync()
        seconds[name] = timed(lambda: node.run("produce load orders.jsonl -q"))
        node.run("topics delete load")
    return seconds


def time_sums(node: Node) -> dict[str, float]:
    seconds = {}
    Path("mnt").mkdir(exist_ok=True)
    node.run("mount tables mnt --detach")
    try:
        connection = duckdb.connect()
        for name in "first sum", "sum":
            seconds[name] = timed(partial(total, connection, "mnt/orders/data/*.parquet"))
        if abs(total(connection, "mnt/orders/data/*.parquet") - total(connection, "orders.jsonl")) > 1:
            raise SystemExit("the sums differ")
    finally:
        subprocess.run(["fusermount3", "-uz", "mnt"], check=True)
    seconds["consume"] = timed(lambda: node.run("consume orders"))
    seconds["consume and sum"] = timed(lambda: consume_and_sum(node))
    return seconds


def total(connection: duckdb.DuckDBPyConnection, path: str) -> float:
    return float(connection.sql(f"select sum(amount) from '{path}'").fetchall()[0][0])


def consume_and_sum(node: Node) -> None:
    """The same answer without a table: the fastest consumer, and a parser that converts only that field."""
    command = [os.environ["LSFS"], "consume", "orders", "--server", node.brokers.address]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as consumer:
        only = pyarrow.json.ParseOptions(pyarrow.schema({"amount": "double"}), unexpected_field_behavior="ignore")
        pyarrow.compute.sum(pyarrow.json.read_json(consumer.stdout, parse_options=only)["amount"])


def extreme_values(random: Random) -> dict[str, Callable[[], object]]:
    """The records that take the most memory: each function makes one."""
    return {
        "wide": lambda: {f"f{at}": random.getrandbits(20) for at in range(1000)},
        "sparse": lambda: {f"f{random.randrange(10_000)}": random.random() for _ in range(10)},
        "large": lambda: {"text": b64encode(random.randbytes(700_000)).decode()},
        "large-misfits": lambda: {"text": b64encode(random.randbytes(700_000)).decode(), "x" * 300: 1},
        "no-objects": lambda: random.getrandbits(100),
    }


def measure_extremes(node: Node) -> None:
    kinds = extreme_values(Random(1))
    for topic, make in kinds.items():
        with Path("extreme.jsonl").open("wb") as file:
            while file.tell() < 200e6:
                file.write(json.dumps(make()).encode() + b"\n")
        node.run(f"produce {topic} extreme.jsonl -q")
    print(f"tables of extreme records take {node.growth_mib(list(kinds))} MiB more")
    for topic in kinds:
        node.run(f"topics delete {topic}")


def measure_many_tables(node: Node, records: int, tables: int) -> None:
    duckdb.sql(f"copy ({ORDERS.format(records // 1000)}) to 'some.jsonl' (format json)")
    others = [f"other-{number}" for number in range(tables - 1)]
    for topic in others:
        node.run(f"produce {topic} some.jsonl -q")
    print(f"{tables} tables at once take {node.growth_mib(['orders', *others])} MiB more")
    for topic in others:
        node.run(f"topics delete {topic}")


def measure_orders(node: Node, parts: set[str], records: int, rounds: int, tables: int) -> None:
    duckdb.sql(f"copy ({ORDERS.format(records)}) to 'orders.jsonl' (format json)")
    if parts != {"producers"}:
        node.run("topics create orders -p4")
        node.run("produce orders orders.jsonl -q")
        if "memory" in parts:
            measure_many_tables(node, records, tables)
        node.convert("orders")
    timers = {"conversion": time_conversion, "producers": time_producers, "sums": time_sums}
    chosen = [timer for part, timer in timers.items() if part in parts]
    results = [{job: seconds for timer in chosen for job, seconds in timer(node).items()} for _ in range(rounds)]
    for name in results[0]:
        print(f"{name}: {', '.join(f'{each[name]:.3f}' for each in results)} s")
    pairs = [(ours, theirs) for ours in ("table", "table's CPU", "rebuild") for theirs in ("snappy", "zstd")]
    pairs += [(ours, theirs) for ours in ("first sum", "sum") for theirs in ("consume", "consume and sum")]
    for ours, theirs in [*pairs, ("produce with a table", "produce")]:
        if ours in results[0]:
            ratio = statistics.median(each[theirs] / each[ours] for each in results)
            print(f"{ours} is {ratio:.2f}x as fast as {theirs}")
    if "conversion" in parts:
        sizes = {name: Path(name).stat().st_size for name in ("orders.jsonl", "snappy.parquet", "zstd.parquet")}
        sizes["table"] = node.tables()[0]["bytes"]
        print(*(f"{name}: {size / 1e6:.0f} MB" for name, size in sizes.items()))


def measure_backfill(node: Node, records: int) -> None:
    """A topic gets its table when it has a month of records. Counts the files that pyiceberg plans for each day."""
    today = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)
    days = [today - timedelta(days=back) for back in range(BACKFILL_DAYS, 0, -1)]
    count = records // BACKFILL_DAYS
    node.run(f"topics create backfill -p{BACKFILL_PARTITIONS} -c retention.ms=-1")
    for number, day in enumerate(days):
        rows = DAY.format(first=number * count, count=count, first_ms=int(day.timestamp()) * 1000)
        duckdb.sql(f"copy ({rows}) to 'day.jsonl' (format json)")
        node.run("produce backfill day.jsonl --input-format json -q")
    node.convert("backfill")
    # The command also waits for readers.
    node.run("tables sync backfill")
    s3 = {"endpoint": f"http://{node.brokers.address}", "region": "us-east-1"}
    s3 |= {"access-key-id": "any", "secret-access-key": "any"}
    table = StaticTable.from_metadata("s3://tables/backfill", {f"s3.{name}": value for name, value in s3.items()})

    def within(day: datetime) -> str:
        return f"timestamp >= '{day.isoformat()}' and timestamp < '{(day + timedelta(days=1)).isoformat()}'"

    files = len(list(table.scan().plan_files()))
    opened, worst = max((len(list(table.scan(within(day)).plan_files())), day) for day in days)
    if table.scan(within(worst), selected_fields=("timestamp",)).to_arrow().num_rows != count:
        raise SystemExit(f"the table does not have {count} rows of {worst:%F}")
    print(f"one day of {BACKFILL_DAYS} opens at most {opened} of {files} files: {opened / files:.2f}")
    if files < BACKFILL_FILES_MIN:
        print(f"that says little with fewer than {BACKFILL_FILES_MIN} files: raise --backfill-records")
    node.run("topics delete backfill")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="lsfs, built with --release")
    parser.add_argument("--records", type=int, default=10_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--tables", type=int, default=200)
    parser.add_argument("--backfill-records", type=int, default=4_500_000)
    parser.add_argument("--only", action="append", choices=PARTS, help="run only this part; may be repeated")
    args = parser.parse_args()
    parts = set(args.only or PARTS)
    os.environ["LSFS"] = str(args.program.resolve())
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        node = Node(Path(folder))
        try:
            if "memory" in parts:
                measure_extremes(node)
            if of_orders := parts - {"backfill"}:
                measure_orders(node, of_orders, args.records, args.rounds, args.tables)
            if "backfill" in parts:
                measure_backfill(node, args.backfill_records)
        finally:
            node.brokers.stop()


if __name__ == "__main__":
    main()
