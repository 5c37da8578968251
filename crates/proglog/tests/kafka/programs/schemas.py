"""The serializers of confluent-kafka and of KafkaJS, through the kill of a leader and after an import."""

import importlib
import json
import subprocess
import sys

from cluster import HERE, brokers, given, three_nodes
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from google.protobuf.json_format import MessageToDict

FORMATS = ["AVRO", "PROTOBUF", "JSON"]
ORDER = {"id": 7, "price": {"currency": "€"}}
VISITS = [{"page": kind} for kind in FORMATS]
PROTOS = {
    "price.proto": "message Price { string currency = 1; }",
    "order.proto": 'import "price.proto"; import "google/protobuf/timestamp.proto";'
    "message Order { int32 id = 1; Price price = 2; }",
}


def run(*command, given_input=None):
    return subprocess.run(command, input=given_input, stdout=subprocess.PIPE, text=True, check=True, timeout=60).stdout


def lsfs(nodes, *words, given_input=None):
    return run(given("LSFS"), *words, "--server", nodes.address, given_input=given_input)


def url(nodes, node):
    return f"http://127.0.0.1:{nodes.ports[node]}/v1/registry"


def client(nodes, first):
    urls = ",".join(url(nodes, (first + at) % len(nodes.ports)) for at in range(len(nodes.ports)))
    return SchemaRegistryClient({"url": urls, "max.retries": 1, "retries.wait.ms": 10})


def compile_order(folder):
    for name, text in PROTOS.items():
        (folder / name).write_text(f'syntax = "proto3"; package shop; {text}')
    run(sys.executable, "-m", "grpc_tools.protoc", f"-I{folder}", f"--python_out={folder}", *PROTOS)
    sys.path.append(str(folder))
    return importlib.import_module("order_pb2").Order


def with_price(registry, kind, price, order):
    registry.register_schema(f"price-{kind}", Schema(json.dumps(price), kind))
    return Schema(json.dumps(order), kind, [SchemaReference("Price", f"price-{kind}", 1)])


def serializers(registry, message, stage):
    """Each stage has schemas of its own."""
    price = {"type": "record", "name": "Price", "fields": [{"name": "currency", "type": "string"}]}
    fields = [{"name": "id", "type": "int"}, {"name": "price", "type": "Price"}]
    avro = with_price(registry, "AVRO", price, {"type": "record", "name": stage, "fields": fields})
    price = {"$id": "Price", "type": "object", "properties": {"currency": {"type": "string"}}}
    order = {"title": stage, "type": "object", "properties": {"id": {"type": "integer"}, "price": {"$ref": "Price"}}}
    protobuf = ProtobufSerializer(message, registry)
    return [
        AvroSerializer(registry, avro),
        lambda value, context: protobuf(message(**value), context),
        JSONSerializer(with_price(registry, "JSON", price, order), registry),
    ]


def produce(nodes, topic, values):
    producer = Producer({"bootstrap.servers": nodes.address, "enable.idempotence": True, "log_level": 0})
    for value in values:
        producer.produce(topic, value, partition=0)
    assert producer.flush(60) == 0


def write(nodes, registry, message, stage):
    """Returns an order in each format from Python, and then from `lsfs produce`."""
    contexts = [SerializationContext(stage + kind, "value") for kind in FORMATS]
    pairs = zip(serializers(registry, message, stage), contexts, strict=True)
    produce(nodes, stage, [serialize(ORDER, context) for serialize, context in pairs])
    for kind in FORMATS:
        lsfs(nodes, "produce", stage, "-qp0", f"--schema={stage}{kind}-value", given_input=json.dumps(ORDER))
    consumer = Consumer({"bootstrap.servers": nodes.address, "group.id": stage, "log_level": 0})
    consumer.assign([TopicPartition(stage, 0, OFFSET_BEGINNING)])
    values = [record.value() for record in consumer.consume(6, 60)]
    consumer.close()
    assert len(values) == 6, values
    return values


def read(nodes, node, message, stage, values):
    """New clients have no schemas in their caches. Returns the records of KafkaJS."""
    registry = client(nodes, node)
    protobuf = ProtobufDeserializer(message, schema_registry_client=registry)
    readers = [
        AvroDeserializer(registry),
        lambda value, context: MessageToDict(protobuf(value, context)),
        JSONDeserializer(None, schema_registry_client=registry),
    ]
    for at, value in enumerate(values):
        assert readers[at % 3](value, SerializationContext(stage + FORMATS[at % 3], "value")) == ORDER, value
    said = json.loads(run("node", HERE / "schemas.js", url(nodes, node), json.dumps([each.hex() for each in values])))
    assert said["read"] == [ORDER] * len(values), said
    produce(nodes, stage, map(bytes.fromhex, said["written"]))
    printed = lsfs(nodes, "consume", stage)
    assert [json.loads(line) for line in printed.splitlines()] == [ORDER] * 6 + VISITS, printed
    return said["written"]


with three_nodes() as cluster:
    nodes, message = cluster.nodes, compile_order(cluster.folder)
    leader = cluster.coordinator("any")
    registry, other = client(nodes, leader), (leader + 1) % 3
    values = write(nodes, registry, message, "before")
    visits = read(nodes, leader, message, "before", values)

    nodes.processes[leader].kill()
    values += write(nodes, registry, message, "after")
    assert read(nodes, other, message, "after", values) == visits

    copy = brokers.lsfs(cluster.folder / "copy")
    cluster.children += copy.processes.values()
    lsfs(copy, "schemas", "import", url(nodes, other))
    values += write(copy, client(copy, 0), message, "imported")
    assert read(copy, 0, message, "imported", values) == visits
    print(f"{len(values)} records were read by both clients")
