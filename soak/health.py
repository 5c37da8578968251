"""Holds what the nodes say about their health against what the clients experience."""

import http.client
import json
import threading
import time

import confluent_kafka as kafka
from clients import Client, kafka_settings
from cluster import CLIENTS, Cluster, Node
from processes import expect, until

# Longer than a client's request timeout, its session timeout and its transaction timeout together.
STUCK_SECONDS = 60
IDLE_SECONDS = 30


class HealthWatch(threading.Thread):
    """Fails a client that is stuck while all nodes that answer say that they are healthy. It writes status.log."""

    def __init__(self, cluster: Cluster, clients: list[Client]) -> None:
        super().__init__(daemon=True)
        self.cluster, self.clients = cluster, clients
        self.logged: dict[Node, str] = {}

    def ask(self, node: Node) -> bool | None:
        try:
            status = json.loads(node.http("/v1/status", timeout=5))
            verdict = bool(status["is_well"])
            alarms = [finding["text"] for finding in status["findings"] if finding["is_alarm"]]
            words = "healthy" if verdict else f"unhealthy: {status['headline']} {alarms}"
        except (OSError, http.client.HTTPException) as error:
            verdict, words = None, f"no answer: {error}"
        if self.logged.get(node) != words:
            self.logged[node] = words
            with open("status.log", "a") as log:
                print(time.strftime("%T"), node.name, words, file=log)
        return verdict

    def run(self) -> None:
        healthy_since = time.monotonic()
        while True:
            time.sleep(2)
            verdicts = {self.ask(node) for node in self.cluster.nodes} - {None}
            # A node cannot know that its clients' packets are dropped.
            if verdicts != {True} or any(CLIENTS in node.unreachable for node in self.cluster.nodes):
                healthy_since = time.monotonic()
            for client in self.clients:
                if client.fails_over and not client.stopping.is_set() and not client.failure:
                    for lane, worked_at in client.worked_at.copy().items():
                        if time.monotonic() - max(worked_at, healthy_since) > STUCK_SECONDS:
                            client.failure = f"stuck for {STUCK_SECONDS} s ({lane}), while the status is healthy"


def expect_healthy_when_idle(cluster: Cluster) -> None:
    """A group that has read everything is no reason for an alarm, though transaction markers follow its offsets."""
    settings = {"group.id": "idle", "auto.offset.reset": "earliest", "enable.auto.offset.store": False}
    consumer = kafka.Consumer(kafka_settings(cluster, settings))
    consumer.subscribe(["ledger"])
    quiet_since = time.monotonic()

    def stays_healthy() -> bool:
        nonlocal quiet_since
        records = consumer.consume(100_000, 1)
        for record in records:
            expect(not record.error(), f"ledger: {record.error()}")
            consumer.store_offsets(record)
        if records or not cluster.is_well():
            quiet_since = time.monotonic()
        return time.monotonic() - quiet_since > IDLE_SECONDS

    until(f"{IDLE_SECONDS} s without an alarm in an idle cluster (see not-well.txt)", stays_healthy)
    consumer.close()
