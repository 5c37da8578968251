"""A few requests of Kafka's protocol, for loads in which no client may batch or retry."""

import socket
import struct
import time
from typing import Any


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc ^ 0xFFFFFFFF


def batch_of_one() -> bytes:
    """A batch whose only record has no key, and a value of 256 bytes."""
    now = round(time.time() * 1000)
    record = bytes.fromhex("8e04 00 00 00 01 8004") + b"x" * 256 + b"\0"
    checked = struct.pack(">hiqqqhii", 0, 0, now, now, -1, -1, -1, 1) + record
    return struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked


def frame(key: int, version: int, body: bytes) -> bytes:
    return struct.pack(">ihhih", len(body) + 10, key, version, 0, -1) + body


def one_topic(topic: str) -> bytes:
    return struct.pack(">ih", 1, len(topic)) + topic.encode()


def produce(topic: str, partition: int, batch: bytes) -> bytes:
    batches = one_topic(topic) + struct.pack(">iii", 1, partition, len(batch)) + batch
    return frame(0, 3, struct.pack(">hhi", -1, -1, 30_000) + batches)


def produced(topic: str) -> struct.Struct:
    """The layout of the answer to `produce`. Its only field is the error code."""
    return struct.Struct(f">{22 + len(topic)}xh20x")


def consume(port: int, topic: str, records: int, fetch_bytes: int) -> None:
    """Fetches partition 0 from its start, one request at a time, and looks only at the headers of the batches."""
    with socket.create_connection(("127.0.0.1", port)) as connection, connection.makefile("rb") as answers:
        offset, limits = 0, struct.pack(">iiiibii", -1, 500, 1, fetch_bytes, 0, 0, -1)
        while offset < records:
            partition = struct.pack(">iiiqqi", 1, 0, -1, offset, -1, fetch_bytes)
            connection.sendall(frame(1, 11, limits + one_topic(topic) + partition + bytes(6)))
            answer = answers.read(int.from_bytes(answers.read(4)))
            if error := struct.unpack_from(">h", answer, 28 + len(topic))[0]:
                raise RuntimeError(f"a fetch of {topic} at offset {offset} failed with error {error}")
            position = 66 + len(topic)
            if position == len(answer):
                raise RuntimeError(f"{topic} ends at offset {offset}, before {records}")
            while position + 27 <= len(answer):
                base, length, last = struct.unpack_from(">qi11xi", answer, position)
                position += 12 + length
                if position <= len(answer):
                    offset = base + last + 1


def leaders(port: int, topic: str) -> list[int]:
    """The port of each partition's leader as this broker knows it, or 0."""
    return [leader for leader, _ in leaders_and_epochs(port, topic)]


def leaders_and_epochs(port: int, topic: str) -> list[tuple[int, int]]:
    with socket.create_connection(("127.0.0.1", port)) as connection, connection.makefile("rb") as answer:

        def read(fields: str) -> tuple[Any, ...]:
            return struct.unpack(">" + fields, answer.read(struct.calcsize(">" + fields)))

        def skip(length: str, width: int) -> None:
            answer.read(width * max(0, read(length)[0]))

        connection.sendall(frame(3, 7, one_topic(topic) + b"\0"))
        ports, found = {}, {}
        for _ in range(read("12xi")[0]):
            node, host_bytes = read("ih")
            ports[node] = read(f"{host_bytes}xi")[0]
            skip("h", 1)  # rack
        skip("h", 1)  # cluster id
        for _ in range(read(f"{13 + len(topic)}xi")[0]):
            partition, leader, epoch = read("2xiii")
            for _list in "replicas", "in sync", "offline":
                skip("i", 4)
            found[partition] = ports.get(leader, 0), epoch
        return [found[partition] for partition in range(len(found))]
