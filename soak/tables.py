"""Schemas, and the tables that are decoded with them."""

import http.client
import itertools
import json
import random
import re
import struct
from typing import Any

import confluent_kafka as kafka
import pyarrow.parquet
from clients import Producer, kafka_settings
from cluster import Cluster
from processes import expect

numbers = itertools.count()


def read_table(cluster: Cluster, topic: str) -> list[dict[str, Any]]:
    """All rows, through a node's S3 endpoint."""
    cluster.lsfs("tables", "sync", topic)
    node = random.choice(cluster.nodes)
    listing = node.http(f"/tables?list-type=2&prefix={topic}/data/").decode()
    # `files` keeps a file that a merge has just replaced in `data`.
    files = (node.http(f"/tables/{topic}/files/{name}") for name in re.findall(r"/data/([^<]+)</Key>", listing))
    return [row for file in files for row in pyarrow.parquet.ParquetFile(pyarrow.BufferReader(file)).read().to_pylist()]


class Schemas(Producer):
    """Registers one schema after another, and writes a record with each to a topic that has a table."""

    pause, lanes, fails_over, expected = 4, 1, False, (OSError, http.client.HTTPException)
    topics = {"typed": "table.enable=true table.delay.ms=20s"}

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        # The id and number of each record's schema.
        self.schemas: list[tuple[int, int]] = []
        self.may_be_lost: set[int] = set()

    @staticmethod
    def schema(number: int) -> dict[str, object]:
        return {"type": "record", "name": f"R{number}", "fields": [{"name": f"f{number % 17}", "type": "string"}]}

    def step(self) -> None:
        number, node = next(numbers), random.choice(self.cluster.nodes)
        answer = node.http(f"/v1/registry/subjects/s{number}/versions", {"schema": json.dumps(self.schema(number))})
        schema_id, text = json.loads(answer)["id"], b"%d" % number
        expect(schema_id not in dict(self.schemas), f"two schemas got the id {schema_id}")
        self.schemas.append((schema_id, number))
        self.send("typed", text, struct.pack(">BIB", 0, schema_id, 2 * len(text)) + text)
        self.producer.flush(1)

    def before_backup(self) -> None:
        self.backed_up = set(self.acknowledged)

    def before_restore(self) -> None:
        self.may_be_lost = set(range(self.sent)) - self.backed_up
        # The gap in its sequence numbers would be fatal for the old producer.
        self.producer = kafka.Producer(kafka_settings(self.cluster, {"enable.idempotence": True}))

    def compare(self) -> str:
        rows = {(row["partition"], row["offset"]): row for row in read_table(self.cluster, "typed")}
        for index, (schema_id, number) in enumerate(self.schemas):
            if index in self.may_be_lost:
                continue
            answer = json.loads(random.choice(self.cluster.nodes).http(f"/v1/registry/schemas/ids/{schema_id}"))
            expect(json.loads(answer["schema"]) == self.schema(number), f"schema {schema_id} is now {answer}")
            if position := self.acknowledged.get(index):
                row = rows.get(position, {})
                expect(row.get(f"f{number % 17}") == str(number), f"record {number} has the row {row}")
        return f"{len(self.schemas)} schemas, each with an id of its own and its row"
