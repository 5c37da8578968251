"""The time of a look-up by id beside that of /healthz, in turns on one connection to a node with 1,000 schemas."""

import argparse
import json
import socket
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

SCHEMAS = 1000


def ask(connection: socket.socket, request: str, body: str = "") -> float:
    """Seconds until the answer begins. A client library would add more time than the server takes."""
    head = f"{request} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
    message = f"{head}\r\n\r\n{body}".encode()
    begun = time.perf_counter()
    connection.sendall(message)
    answer = connection.recv(1 << 16)
    seconds = time.perf_counter() - begun
    if not answer.startswith(b"HTTP/1.1 200") or not answer.endswith((b"}", b"ok\n")):
        raise SystemExit(f"{request}: {answer!r}")
    return seconds


def measure(connection: socket.socket) -> None:
    fields = [{"name": f"field_{number}", "type": ["null", "string"], "default": None} for number in range(20)]
    for number in range(SCHEMAS):
        schema = json.dumps({"type": "record", "name": f"Record{number}", "fields": fields})
        ask(connection, f"POST /v1/registry/subjects/s{number}/versions", json.dumps({"schema": schema}))
    pairs = [
        (ask(connection, "GET /healthz"), ask(connection, f"GET /v1/registry/schemas/ids/{turn % SCHEMAS + 1}"))
        for turn in range(20_000)
    ]
    health, by_id = (statistics.median(times) * 1e6 for times in zip(*pairs, strict=True))
    print(f"p50 of /healthz {health:.0f} µs, of a look-up by id {by_id:.0f} µs: {by_id / health:.2f}x")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="lsfs, built with --release")
    with tempfile.TemporaryDirectory() as folder:
        command = [str(parser.parse_args().program.resolve()), "up", "--rpc-port", "0"]
        with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL) as server:
            try:
                address = Path(folder, "lsfs-data/address")
                while server.poll() is None and not (address.exists() and address.read_text().endswith("\n")):
                    time.sleep(0.01)
                host, port = address.read_text().rsplit(":", 1)
                measure(socket.create_connection((host, int(port))))
            finally:
                server.kill()


if __name__ == "__main__":
    main()
