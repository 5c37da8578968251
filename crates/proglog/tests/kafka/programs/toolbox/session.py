"""Runs Kafka's tools against one cluster, and keeps what they say."""

import base64
import json
import re
import socket
import struct
import sys
from collections import namedtuple

from cluster import string, wait_for

CLASSES = {
    "acls": "AclCommand",
    "broker-api-versions": "BrokerApiVersionsCommand",
    "cluster": "ClusterTool",
    "configs": "ConfigCommand",
    "console-consumer": "consumer.ConsoleConsumer",
    "console-producer": "ConsoleProducer",
    "console-share-consumer": "consumer.ConsoleShareConsumer",
    "consumer-groups": "consumer.group.ConsumerGroupCommand",
    "consumer-perf-test": "ConsumerPerformance",
    "delete-records": "DeleteRecordsCommand",
    "e2e-latency": "EndToEndLatency",
    "features": "FeatureCommand",
    "get-offsets": "GetOffsetShell",
    "groups": "GroupsCommand",
    "leader-election": "LeaderElectionCommand",
    "log-dirs": "LogDirsCommand",
    "metadata-quorum": "MetadataQuorumCommand",
    "producer-perf-test": "ProducerPerformance",
    "reassign-partitions": "reassign.ReassignPartitionsCommand",
    "share-consumer-perf-test": "ShareConsumerPerformance",
    "share-groups": "consumer.group.ShareGroupCommand",
    "streams-application-reset": "StreamsResetter",
    "topics": "TopicCommand",
    "transactions": "TransactionsCommand",
    "verifiable-consumer": "VerifiableConsumer",
    "verifiable-producer": "VerifiableProducer",
    "verifiable-share-consumer": "VerifiableShareConsumer",
}
PATIENCE = 60
MARKS = "marks"
Answer = namedtuple("Answer", "status text")
Case = namedtuple("Case", "answer status until view lsfs")


def start_jvm(cluster):
    java, *rest = cluster.compile("Tools")
    flags = ["--add-opens=java.base/java.lang=ALL-UNNAMED", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]
    return cluster.spawn("tools", [java, *flags, "-Duser.timezone=UTC", "-Duser.language=en", *rest])


def must(condition, what):
    return wait_for(condition, PATIENCE) or sys.exit(f"waited in vain for {what}")


class Session:
    def __init__(self, jvm, folder, nodes):
        """`folder` is the JVM's working directory."""
        self.jvm, self.folder, self.nodes, self.cases, self.mark = jvm, folder, nodes, {}, 10**9
        self.wait_for_nodes(3)
        self.call(f"topics --create --topic {MARKS} --replica-assignment 1:2:3")

    def ports(self):
        return [self.nodes.ports[node] for node, process in self.nodes.processes.items() if process.poll() is None]

    def address(self):
        return ",".join(f"127.0.0.1:{port}" for port in self.ports())

    def client(self, settings):
        return {"bootstrap.servers": self.address(), "log_level": 0, **settings}

    def wait_for_nodes(self, count):
        """Until each node that lives has so many in its Metadata."""
        wanted = struct.pack(">i", count)
        must(lambda: all(_ask(port, 3, bytes(4)).startswith(wanted) for port in self.ports()), f"{count} nodes")

    def kill(self, node_id):
        self.nodes.processes[node_id - 1].kill()
        self.nodes.processes[node_id - 1].wait()

    def file(self, name, **content):
        (self.folder / f"{name}.json").write_text(json.dumps({"version": 1, **content}))
        return f"{name}.json"

    def plan(self, topic, *replicas):
        """The start of a command about moving the topic's partitions to these lists of nodes."""
        moves = [{"topic": topic, "partition": at, "replicas": nodes} for at, nodes in enumerate(replicas)]
        name = "-".join([topic, *("".join(map(str, nodes)) for nodes in replicas)])
        return f"reassign-partitions --reassignment-json-file {self.file(name, partitions=moves)}"

    def reassign(self, topic, nodes):
        """Moves partition 0 with AlterPartitionReassignments, without the checks of the tool."""
        head = struct.pack(">xi?BB", 1000 * PATIENCE, True, 2, len(topic) + 1) + topic.encode()
        _ask(self.ports()[0], 45, head + struct.pack(f">BiB{len(nodes)}i3x", 2, 0, len(nodes) + 1, *nodes))
        self.settle()

    def call(self, command, stdin=""):
        tool, *words = command.split()
        server = ["--bootstrap-server", self.address()]
        words = words + server if tool == "cluster" else server + words
        fields = [f"org.apache.kafka.tools.{CLASSES[tool]}", base64.b64encode(stdin.encode()).decode(), *words]
        print(*fields, sep="\t", file=self.jvm.stdin, flush=True)
        status, output = (self.jvm.stdout.readline() or sys.exit(f"the JVM ended in {command}")).split(" ")
        text = base64.b64decode(output).decode(errors="replace")
        for node, port in enumerate(self.nodes.ports, 1):
            text = re.sub(rf"(127\.0\.0\.1[: ]+){port}\b", rf"\1PORT{node}", text)
        return Answer(int(status), re.sub(r"[ \t]+", " ", re.sub(r"(?m)^\t(at |\.\.\. ).*\n", "", text)))

    def __call__(self, command, view=None, *, status=0, until="", lsfs=None, stdin="", settle=True, **values):
        """One invocation to compare. It is repeated until its output has the pattern `until`.

        `status` is Kafka's exit status, `view` picks what must be equal, and `lsfs` is a difference by design.
        `values` fill the command's braces with what differs between clusters.
        """
        answers = []

        def shown():
            answers.append(self.call(command.format(**values), stdin))
            return re.search(until, answers[-1].text)

        wait_for(shown, PATIENCE)
        name = command if len(self.ports()) == 3 else f"{command} (a node is dead)"
        while name in self.cases:
            name += " (again)"
        self.cases[name] = Case(answers[-1], status, until, view, lsfs)
        if (
            settle
            and not status
            and re.search("--(create|alter|delete|add|remove|execute|cancel|verify|elect)", command)
        ):
            self.settle()
        return answers[-1].text

    def settle(self):
        """Waits until each node knows all changes so far, by making one more: AlterConfigs, then DescribeConfigs."""
        self.mark += 1
        one, value = struct.pack(">i", 1), string(str(self.mark))
        setting = one + b"\2" + string(MARKS) + one + string("retention.ms")
        must(lambda: _ask(self.ports()[0], 33, setting + value + b"\0")[8:10] == b"\0\0", "a change of settings")
        must(lambda: all(value in _ask(port, 32, setting + b"\0") for port in self.ports()), "all nodes to see it")


def _ask(port, key, body):
    with socket.create_connection(("127.0.0.1", port), timeout=PATIENCE) as connection:
        connection.sendall(struct.pack(">ihhih", 10 + len(body), key, 1, 0, -1) + body)
        with connection.makefile("rb") as stream:
            return stream.read(int.from_bytes(stream.read(4), "big"))[4:]
