"""Moves replicas with Kafka's AlterPartitionReassignments, which librdkafka lacks."""

import socket
import struct

from clients import admin_client
from cluster import Cluster
from processes import expect, until


def broker_ids(cluster: Cluster) -> list[int]:
    return sorted(admin_client(cluster).list_topics(timeout=60).brokers)


def request(cluster: Cluster, topic: str, assignment: list[list[int]]) -> None:
    header = struct.pack(">hhihx", 45, 0, 1, -1)
    body = struct.pack(">iBB", 60_000, 2, len(topic) + 1) + topic.encode() + bytes([len(assignment) + 1])
    for partition, replicas in enumerate(assignment):
        body += struct.pack(f">iB{len(replicas)}ix", partition, len(replicas) + 1, *replicas)
    message, node = header + body + bytes(2), cluster.nodes[2]
    with node.tls.wrap_socket(socket.create_connection((node.host, 8400), 70), server_hostname=node.host) as connection:
        connection.sendall(struct.pack(">i", len(message)) + message)
        with connection.makefile("rb") as reader:
            answer = reader.read(int.from_bytes(reader.read(4)))
    accepted = b"".join(struct.pack(">i4x", partition) for partition in range(len(assignment)))
    expect(accepted in answer, f"the reassignment of {topic} is refused: {answer!r}")


def wait_for(cluster: Cluster, topic: str, assignment: list[list[int]]) -> None:
    def is_done() -> bool:
        partitions = admin_client(cluster).list_topics(topic, 60).topics[topic].partitions
        return [set(partitions[number].isrs) for number in sorted(partitions)] == list(map(set, assignment))

    until(f"the move of {topic} to {assignment}", is_done)
