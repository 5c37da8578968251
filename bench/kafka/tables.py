"""Tables beside DuckDB: the time to write Parquet, what producers lose by it, a sum beside a consumer, and memory."""

import argparse
import json
import os
import statistics
import subprocess
import tempfile
import time
from base64 import b64encode
from collections.abc import Callable
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from random import Random

import brokers
import duckdb
import pyarrow.compute
import pyarrow.json

ORDERS = """select i as id, 'customer-' || hash(i, 1) % 100000 as customer,
    ['DE', 'FR', 'US', 'JP', 'BR'][(1 + hash(i, 2) % 5)::int] as country, hash(i, 3) % 100000 / 100 as amount,
    1 + hash(i, 4) % 9 as items, hash(i, 5) % 2 = 0 as paid, md5(i::varchar)[:16] as session from range({}) t(i)"""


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

    def rebuild(self) -> None:
        table = self.ask("POST", "tables/orders/rebuild", {})
        while not table["is_current"]:
            table = self.ask("POST", "tables/orders/sync", {})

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
            self.ask("PATCH", f"topics/{topic}", {"settings": {"table.enable": "true"}})
        while not all(table["is_current"] for table in self.tables()):
            time.sleep(1)
        return self.memory_mib("VmHWM") - before


def one_round(node: Node) -> dict[str, float]:
    """Seconds for each job."""
    seconds = {}
    single = duckdb.connect(config={"threads": 1})
    for codec in "snappy", "zstd":
        copy = f"copy (from 'orders.jsonl') to '{codec}.parquet' (compression {codec})"
        seconds[codec] = timed(partial(single.sql, copy))
    before = node.brokers.cpu_seconds()
    seconds["table"] = timed(node.rebuild)
    seconds["table's CPU"] = node.brokers.cpu_seconds() - before

    for name, has_table in ("produce", "false"), ("produce with a table", "true"):
        node.run(f"topics create load -p4 -c table.enable={has_table} -c table.delay.ms=0")
        os.sync()
        seconds[name] = timed(lambda: node.run("produce load orders.jsonl -q"))
        node.run("topics delete load")

    node.run("mount tables mnt --detach")
    try:
        connection = duckdb.connect()
        for name in "first sum", "sum":
            seconds[name] = timed(partial(total, connection, "mnt/orders/data/*.parquet"))
        if abs(total(connection, "mnt/orders/data/*.parquet") - total(connection, "zstd.parquet")) > 1:
            raise SystemExit("the sums differ")
    finally:
        subprocess.run(["fusermount3", "-uz", "mnt"], check=True)
    seconds["consume"] = timed(lambda: node.run("consume orders"))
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


def measure(node: Node, records: int, rounds: int, tables: int) -> None:
    for name, count in ("orders", records), ("some", records // 1000):
        duckdb.sql(f"copy ({ORDERS.format(count)}) to '{name}.jsonl' (format json)")
    others = [f"other-{number}" for number in range(tables - 1)]
    node.run("topics create orders -p4")
    node.run("produce orders orders.jsonl -q")
    for topic in others:
        node.run(f"produce {topic} some.jsonl -q")
    print(f"{tables} tables at once take {node.growth_mib(['orders', *others])} MiB more")
    for topic in others:
        node.run(f"topics delete {topic}")
    Path("mnt").mkdir()
    results = [one_round(node) | {"consume and sum": timed(lambda: consume_and_sum(node))} for _ in range(rounds)]
    for name in results[0]:
        print(f"{name}: {', '.join(f'{each[name]:.3f}' for each in results)} s")
    pairs = [(ours, theirs) for ours in ("table", "table's CPU") for theirs in ("snappy", "zstd")]
    pairs += [(ours, theirs) for ours in ("first sum", "sum") for theirs in ("consume", "consume and sum")]
    for ours, theirs in [*pairs, ("produce with a table", "produce")]:
        print(f"{ours} is {statistics.median(each[theirs] / each[ours] for each in results):.2f}x as fast as {theirs}")
    sizes = {name: Path(name).stat().st_size for name in ("orders.jsonl", "snappy.parquet", "zstd.parquet")}
    print(*(f"{name}: {size / 1e6:.0f} MB" for name, size in (sizes | {"table": node.tables()[0]["bytes"]}).items()))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="lsfs, built with --release")
    parser.add_argument("--records", type=int, default=10_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--tables", type=int, default=200)
    args = parser.parse_args()
    os.environ["LSFS"] = str(args.program.resolve())
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        node = Node(Path(folder))
        try:
            measure_extremes(node)
            measure(node, args.records, args.rounds, args.tables)
        finally:
            node.brokers.stop()


if __name__ == "__main__":
    main()
