"""An example application with confluent-kafka. docs/applications.md explains it."""

import os
import sys
from contextlib import closing, suppress
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

BROKERS = os.environ.get("BROKERS", "127.0.0.1:8400")
CA_FILE = os.environ.get("CA_FILE")
PAYMENT = '{"title": "Payment", "type": "object", "properties": {"cents": {"type": "integer"}}}'


def connection() -> dict[str, Any]:
    settings = {"bootstrap.servers": BROKERS}
    if CA_FILE:
        settings |= {
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": CA_FILE,
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.username": os.environ["SASL_USER"],
            "sasl.password": os.environ["SASL_PASSWORD"],
        }
    return settings


def producer_settings() -> dict[str, Any]:
    return connection() | {"enable.idempotence": True, "partitioner": "murmur2_random"}


def raise_on_error(error: KafkaError | None, _record: object) -> None:
    if error:
        raise KafkaException(error)


def produce() -> None:
    producer = Producer(producer_settings())
    producer.produce("orders", key="ada", value="2 books", on_delivery=raise_on_error)
    producer.flush()


def consume() -> None:
    group = {"group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.offset.store": False}
    with closing(Consumer(connection() | group)) as consumer:
        consumer.subscribe(["orders"])
        while True:
            if (record := consumer.poll(1)) is not None:
                raise_on_error(record.error(), record)
                print((record.value() or b"").decode(), flush=True)
                consumer.store_offsets(record)


def transact() -> None:
    # docs/transactions.md says why the second setting is needed.
    producer = Producer(producer_settings() | {"transactional.id": "checkout-1", "metadata.recovery.strategy": "none"})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("orders", key="grace", value="1 lamp")
    producer.produce("invoices", key="grace", value="40 EUR")
    try:
        producer.commit_transaction()
    except KafkaException as error:
        if error.args[0].txn_requires_abort():
            producer.abort_transaction()
        raise


def registry() -> SchemaRegistryClient:
    scheme = "https" if CA_FILE else "http"
    settings: dict[str, Any] = {"url": ",".join(f"{scheme}://{node}/v1/registry" for node in BROKERS.split(","))}
    if CA_FILE:
        settings["ssl.ca.location"] = CA_FILE
        settings["basic.auth.user.info"] = f"{os.environ['SASL_USER']}:{os.environ['SASL_PASSWORD']}"
    return SchemaRegistryClient(settings)


def schema() -> None:
    serialize = JSONSerializer(PAYMENT, registry())
    value = serialize({"cents": 4000}, SerializationContext("payments", MessageField.VALUE))
    producer = Producer(producer_settings())
    producer.produce("payments", value=value, on_delivery=raise_on_error)
    producer.flush()


if __name__ == "__main__":
    commands = {"produce": produce, "consume": consume, "transact": transact, "schema": schema}
    if len(sys.argv) != 2 or sys.argv[1] not in commands:
        sys.exit("usage: orders.py produce|consume|transact|schema")
    with suppress(KeyboardInterrupt):
        commands[sys.argv[1]]()
