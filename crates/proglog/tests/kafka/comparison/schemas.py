"""What Kafka's own jars say about its protocol: the fields of each message, and the names of errors."""

import functools
import json
import re
import subprocess
import zipfile
from typing import Any

import brokers

Struct = dict[str, Any]
# For a JVM that has little to do, and should start quickly.
CHEAP_JVM = ["-Xmx768M", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"]


def span(versions: str) -> range:
    """The versions that a schema means by "3", "1-4", "2+" or "none"."""
    if versions == "none":
        return range(0)
    if versions.endswith("+"):
        return range(int(versions[:-1]), 1 << 15)
    first, _, last = versions.partition("-")
    return range(int(first), int(last or first) + 1)


@functools.cache
def error_names() -> dict[int, str]:
    command = brokers.java("org.apache.kafka.common.protocol.Errors", jvm=CHEAP_JVM)
    table = subprocess.run(command, check=True, capture_output=True)
    return {int(code): name for name, code in re.findall(r"<td>(\w+)</td><td>(-?\d+)</td>", table.stdout.decode())}


@functools.cache
def messages() -> dict[str, Struct]:
    """The schemas by name, such as FetchRequest."""
    with zipfile.ZipFile(next(brokers.LIBS.glob("kafka-clients-*.jar"))) as jar:
        files = [name for name in jar.namelist() if re.fullmatch(r"common/message/\w+\.json", name)]
        schemas = [json.loads(re.sub(rb"(?m)^\s*//.*$", b"", jar.read(name))) for name in files]
    return {schema["name"]: schema for schema in schemas}


def request_names() -> dict[int, str]:
    """The names of requests by their keys."""
    requests = [schema for schema in messages().values() if schema["type"] == "request"]
    return {schema["apiKey"]: schema["name"].removesuffix("Request") for schema in requests}


def stable_versions(request: str) -> range:
    schema = messages()[f"{request}Request"]
    versions = span(schema["validVersions"])
    return versions[:-1] if schema.get("latestVersionUnstable") else versions
