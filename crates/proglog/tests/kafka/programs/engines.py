"""Query engines that attach the catalog by the lines of `lsfs tables describe`, and return rows in one form."""

import importlib.resources
import json
import re
import textwrap
from pathlib import Path
from typing import Any, Protocol

import chdb.session
import duckdb
from cluster import given
from pyspark.sql import SparkSession

Row = dict[str, Any]


class Engine(Protocol):
    def rows(self, table: str, *columns: str) -> list[Row]:
        """Structs and maps are dictionaries."""

    def tables(self) -> list[str]:
        """The topics whose tables the catalog lists."""


def printed(described: str, engine: str, token: str) -> list[str]:
    """The lines that attach the catalog. The last one is a query."""
    found = re.search(rf"^{engine}, by the catalog.*:\n((?:  .*\n)+)", described, re.M)
    assert found, f"there are no lines for {engine} in: {described}"
    return textwrap.dedent(found[1]).replace("TOKEN", token).splitlines()


def duckdb_with_iceberg() -> duckdb.DuckDBPyConnection:
    """The extensions come from packages instead of a download. DuckDB checks their signatures."""
    connection = duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 2})
    for name in "httpfs", "avro", "iceberg":
        package = Path(str(importlib.resources.files(f"duckdb_extension_{name}")))
        connection.load_extension(str(next(package.rglob("*.duckdb_extension"))))
    return connection


class DuckDB:
    def __init__(self, described: str, token: str) -> None:
        _download, *lines = printed(described, "DuckDB", token)
        self.connection = duckdb_with_iceberg()
        for line in lines:
            self.connection.execute(line).to_arrow_table()

    def rows(self, table: str, *columns: str) -> list[Row]:
        found = self.connection.execute(f'select {", ".join(columns)} from lsfs.topics."{table}"').fetchall()
        return [dict(zip(columns, row, strict=True)) for row in found]

    def tables(self) -> list[str]:
        return [row[2] for row in self.connection.execute("show all tables").fetchall()]


class PyIceberg:
    def __init__(self, described: str, token: str) -> None:
        names: dict[str, Any] = {}
        exec("\n".join(printed(described, "pyiceberg", token)), names)
        self.catalog = names["lsfs"]

    def load(self, table: str) -> Any:
        return self.catalog.load_table(("topics", table))

    def rows(self, table: str, *columns: str, snapshot: int | None = None) -> list[Row]:
        scan = self.load(table).scan(selected_fields=columns, snapshot_id=snapshot)
        return list(scan.to_arrow().to_pylist(maps_as_pydicts="strict"))

    def tables(self) -> list[str]:
        return [name for space in self.catalog.list_namespaces() for _, name in self.catalog.list_tables(space)]


class ClickHouse:
    def __init__(self, described: str, token: str, folder: Path) -> None:
        self.session = chdb.session.Session(str(folder / "clickhouse"))
        for line in [*printed(described, "ClickHouse", token), "set output_format_json_quote_64bit_integers = 0"]:
            self.session.query(line)

    def rows(self, table: str, *columns: str) -> list[Row]:
        found = self.session.query(f"select {', '.join(columns)} from lsfs.`topics.{table}`", "JSONEachRow")
        return [json.loads(line) for line in found.bytes().splitlines()]

    def tables(self) -> list[str]:
        found = self.session.query("show tables from lsfs", "TSV").bytes().decode()
        return [name.removeprefix("topics.") for name in found.splitlines()]


class Spark:
    def __init__(self, described: str, token: str, folder: Path) -> None:
        settings = {
            "spark.driver.extraClassPath": given("ICEBERG_JARS") + "/*",
            "spark.driver.extraJavaOptions": "-XX:+UseSerialGC -XX:TieredStopAtLevel=1",
            "spark.driver.host": "127.0.0.1",
            "spark.log.level": "ERROR",
            "spark.sql.shuffle.partitions": "1",
            "spark.sql.warehouse.dir": str(folder / "spark"),
            "spark.ui.enabled": "false",
            "spark.ui.showConsoleProgress": "false",
        }
        self.session = SparkSession.builder.master("local[2]").config(map=settings).getOrCreate()
        for line in printed(described, "Spark", token):
            self.session.sql(line).collect()

    def rows(self, table: str, *columns: str, snapshot: int | None = None) -> list[Row]:
        version = "" if snapshot is None else f"version as of {snapshot}"
        found = self.session.sql(f"select {', '.join(columns)} from lsfs.topics.`{table}` {version}").collect()
        return [row.asDict(recursive=True) for row in found]

    def tables(self) -> list[str]:
        return [row.tableName for row in self.session.sql("show tables in lsfs.topics").collect()]
