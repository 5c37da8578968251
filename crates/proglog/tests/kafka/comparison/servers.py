"""Starts Kafka or lsfs, and brings it into the state that scenarios expect."""

import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import brokers

from .access import HASHES, OPERATOR, PASSWORD, USER, add_user
from .batches import batch
from .certificates import Authority
from .requests import Topic, committed, create_topic, find_coordinator, init_producer_id, produce, request
from .schemas import CHEAP_JVM, request_names, stable_versions
from .script import MARKS, Script, Server

MAPPING_RULES = "RULE:^CN=([^,]*),OU=Services$/$1/L,RULE:^CN=(.*?),OU=(.*?),O=Staff$/$1@$2/U,DEFAULT"
SUPER_USERS = "User:CN=root,O=Acme;User:chief"
KAFKA_SETTINGS = {
    # Clients that do not log in may do everything, and the users nothing.
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": f"User:ANONYMOUS;{SUPER_USERS}",
    "ssl.client.auth": "required",
    "ssl.principal.mapping.rules": MAPPING_RULES,
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,SSL:SSL",
    "sasl.enabled.mechanisms": ",".join(HASHES),
    **{
        f"listener.name.sasl_plaintext.{name.lower()}.sasl.jaas.config": (
            "org.apache.kafka.common.security.scram.ScramLoginModule required;"
        )
        for name in HASHES
    },
    # These only save time.
    "group.initial.rebalance.delay.ms": "0",
    "transaction.state.log.num.partitions": "1",
    "group.consumer.assignment.interval.ms": "0",
    "group.consumer.assignor.offload.enable": "false",
    "group.share.assignment.interval.ms": "0",
    "group.share.assignor.offload.enable": "false",
    "group.share.min.record.lock.duration.ms": "1000",
    "share.coordinator.state.topic.num.partitions": "1",
    "offsets.topic.num.partitions": "1",
    "log.cleaner.dedupe.buffer.size": "4194304",
    "controller.quorum.append.linger.ms": "0",
}
LSFS_POLICY = "p, anonymous, *, admin\n"


@contextmanager
def started(kind: str, nodes: int = 1, maps_principals: bool = False) -> Iterator[Server]:
    with tempfile.TemporaryDirectory(prefix="compare.") as name:
        folder = Path(name)
        if kind == "kafka":
            node = brokers.kafka(folder, nodes, settings=KAFKA_SETTINGS, jvm=CHEAP_JVM)
        elif nodes > 1:
            node = brokers.lsfs(folder, nodes)
        else:
            (folder / "policy.csv").write_text(LSFS_POLICY)
            rules = ["--ssl-principal-mapping-rules", MAPPING_RULES] if maps_principals else []
            node = brokers.lsfs(folder, flags=["--rack", "zone-1", "--acl-policy-file", "policy.csv", *rules])
        try:
            yield _prepare(kind, node)
        finally:
            node.stop()


def common_versions(server: Server) -> dict[str, range]:
    """The versions of each request that this server and Kafka's jars have."""
    known = {name: (stable_versions(name), offer) for name, offer in server.offers.items()}
    both = {name: range(max(a.start, b.start), min(a.stop, b.stop)) for name, (a, b) in known.items()}
    return {name: versions for name, versions in both.items() if versions}


def _prepare(kind: str, node: brokers.Brokers) -> Server:
    def stop_last_node() -> None:
        node.processes[len(node.ports) - 1].terminate()
        node.processes[len(node.ports) - 1].wait()

    server = Server(node.ports[0], node.ports[0], stop_last_node, Authority(node.folder), node=1)
    versions: dict[str, int] = {}
    script = Script(server, versions, "unused-")
    server.offers = _offers(script)
    versions |= {name: both[-1] for name, both in common_versions(server).items()}
    script.until(request("DescribeCluster"), lambda answer: len(answer["Brokers"]) == len(node.ports))
    script.do(create_topic(MARKS) + create_topic(server.restarted.name))
    if len(node.ports) > 1:
        return server
    topic = script.find(server.restarted.name)
    script.do(produce(topic, batch(3)))
    if kind == "kafka":
        for user in (USER, OPERATOR):
            add_user(script, user)
        _add_kafka_listeners(node, server)
    else:
        for user in (USER, OPERATOR):
            add = [os.environ["LSFS"], "proglog", "user", "add", user, "--password-stdin", "--server", node.address]
            subprocess.run(add, input=PASSWORD.encode(), check=True, capture_output=True)
        _add_lsfs_listener(node, server)
    script.close()

    # A restart is the only way to a second leader epoch on one node.
    stop_last_node()
    node.start(0)
    node.wait(0)
    script = Script(server, versions, "unused-")
    server.first_epoch, server.restarted = topic.epoch, script.find(topic.name)
    script.do(produce(server.restarted, batch(2)))
    # Kafka sets up its coordinator and its producer ids when they are first asked for.
    script.until(find_coordinator("any"))
    script.until(committed("any", Topic(topic.name, topic.id)))
    script.until(init_producer_id())
    script.close()
    return server


def _offers(script: Script) -> dict[str, range]:
    answer = script.until(request("ApiVersions").in_version(0))
    names = request_names()
    return {names[one["ApiKey"]]: range(one["MinVersion"], one["MaxVersion"] + 1) for one in answer["ApiKeys"]}


def _add_kafka_listeners(node: brokers.Brokers, server: Server) -> None:
    """After its next start, Kafka asks for a password on one more port, and for a certificate on another."""
    (server.login_port, server.tls_port), file = brokers.free_ports(2), node.folder / "n1.properties"
    listeners = f"SASL_PLAINTEXT://127.0.0.1:{server.login_port},SSL://127.0.0.1:{server.tls_port}"
    text = file.read_text().replace("\nlisteners=", f"\nlisteners={listeners},")
    for store, pem in {"keystore": server.authority.server("127.0.0.1"), "truststore": server.authority.file}.items():
        text += f"ssl.{store}.type=PEM\nssl.{store}.location={pem}\n"
    file.write_text(text)


def _add_lsfs_listener(node: brokers.Brokers, server: Server) -> None:
    (server.tls_port,), pem = brokers.free_ports(1), server.authority.server("127.0.0.1")
    tls = f"tls=on,cert={pem},key={pem},ca={server.authority.file},auth=mtls"
    node.commands[0] += ["--listener", f"name=ssl,bind=127.0.0.1:{server.tls_port},{tls}"]
    node.commands[0] += ["--super-users", SUPER_USERS]
