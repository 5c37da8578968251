"""A queue of jobs, with workers in a share group and a dead-letter topic."""

import json
import math
import time

import confluent_kafka as kafka
from clients import PARTITIONS, Client, Producer, admin_client, content, kafka_settings, name_of, read_all
from cluster import Cluster
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource
from processes import expect, until

GROUP, JOBS, DEAD_LETTERS = "workers", "jobs", "dlq.jobs"
GROUP_SETTINGS = {
    "share.auto.offset.reset": "earliest",
    # Shorter than the long faults, so that locks expire.
    "share.record.lock.duration.ms": "15000",
    "errors.deadletterqueue.topic.name": DEAD_LETTERS,
    "errors.deadletterqueue.copy.record.enable": "true",
}
# The last worker is replaced whenever it is this old. The others last, and so must recover by themselves.
WORKERS, REPLACE_SECONDS = 4, 20


def verdict(job: int, delivery_count: int) -> kafka.AcknowledgeType:
    """Of twenty jobs, one is rejected, one is always released, and two are released once."""
    kind = job % 20
    if kind == 0:
        return kafka.AcknowledgeType.REJECT
    if kind == 1 or (kind in (2, 3) and delivery_count == 1):
        return kafka.AcknowledgeType.RELEASE
    return kafka.AcknowledgeType.ACCEPT


class Worker(Client):
    """A share consumer. It reports its progress and its errors as those of the queue."""

    pause, expected = 0.02, (kafka.KafkaException,)

    def __init__(self, queue: Queue, number: int, lifetime: float) -> None:
        super().__init__(queue.cluster)
        self.name, self.queue, self.errors, self.lifetime = f"worker {number}", queue, queue.errors, lifetime
        self.subscribe()

    def subscribe(self) -> None:
        settings = {"group.id": GROUP, "share.acknowledgement.mode": "explicit"}
        self.consumer = kafka.ShareConsumer(kafka_settings(self.cluster, settings))
        self.consumer.subscribe([JOBS])
        self.subscribed_at = time.monotonic()
        self.waits_since: float | None = None

    def step(self) -> None:
        # A fetch outlasts a poll that times out, and its records may be finished by others before a later poll returns
        # them. But librdkafka starts one only in a poll, after it has returned the records of the one before.
        self.waits_since = self.waits_since or time.monotonic()
        if not (records := list(self.consumer.poll(0.5))):
            return
        # No fetch outlasts a restart of all nodes, which is when the last confirmations would be lost.
        fetched_after = max(self.waits_since, min(node.started_at for node in self.cluster.nodes))
        self.waits_since, jobs = None, []
        for record in records:
            expect(not record.error(), f"{JOBS}/{record.partition()} has at {record.offset()}: {record.error()}")
            jobs.append(job := int(name_of(record.value())))
            late = fetched_after - self.queue.finished_at.get(job, math.inf)
            expect(late <= 0, f"job {job} is delivered by a fetch that began at least {late:.3f} s after it finished")
        if time.monotonic() - self.subscribed_at < self.lifetime:
            self.acknowledge(list(zip(jobs, records, strict=True)))
        else:
            # It leaves with the locks of these records.
            try:
                self.consumer.close()
            finally:
                self.subscribe()

    def acknowledge(self, deliveries: list[tuple[int, kafka.Message]]) -> None:
        finishing: dict[int, list[int]] = {}
        for job, record in deliveries:
            self.consumer.acknowledge(record, outcome := verdict(job, record.delivery_count()))
            if outcome == kafka.AcknowledgeType.ACCEPT:
                self.queue.accepted.add(job)
            if outcome != kafka.AcknowledgeType.RELEASE:
                finishing.setdefault(record.partition(), []).append(job)
        for committed, error in self.consumer.commit_sync(20).items():
            if error:
                self.errors[f"acknowledgement: {error}"] += 1
                continue
            for job in finishing.get(committed.partition, []):
                self.queue.finished_at.setdefault(job, time.monotonic())
            self.queue.succeeded(f"work on {JOBS}/{committed.partition}")
            self.queue.succeeded(self.name)

    def stop(self) -> None:
        super().stop()
        self.consumer.close()


class Queue(Producer):
    """Produces jobs, and runs the workers. Each partition must take jobs and have them done, and each worker work."""

    lanes = 2 * PARTITIONS + WORKERS
    topics = {JOBS: "", DEAD_LETTERS: "errors.deadletterqueue.group.enable=true"}

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        changes = [ConfigEntry(*pair, incremental_operation=AlterConfigOpType.SET) for pair in GROUP_SETTINGS.items()]
        admin, group = admin_client(cluster), ConfigResource("group", GROUP, incremental_configs=changes)
        admin.incremental_alter_configs([group])[group].result()
        # With those whose confirmation did not arrive: they may have taken effect.
        self.accepted: set[int] = set()
        # When the acceptance or rejection of each job was confirmed.
        self.finished_at: dict[int, float] = {}
        lifetimes = [math.inf] * (WORKERS - 1) + [REPLACE_SECONDS]
        self.workers = [Worker(self, number, lifetime) for number, lifetime in enumerate(lifetimes, 1)]
        for worker in self.workers:
            worker.start()

    def check_workers(self) -> None:
        for worker in self.workers:
            expect(not worker.failure, f"{worker.name}: {worker.failure}")

    def step(self) -> None:
        self.check_workers()
        for _ in range(3):
            self.send(JOBS, str(self.sent), content(str(self.sent)))

    def has_no_backlog(self) -> bool:
        self.check_workers()
        partitions = json.loads(self.cluster.lsfs("groups", "describe", GROUP, "--json"))["partitions"]
        return [partition["lag"] for partition in partitions] == [0] * PARTITIONS

    def stop(self) -> None:
        super().stop()
        until(f"a backlog of 0 in the queue {GROUP}", self.has_no_backlog)
        for worker in self.workers:
            worker.stop()
        self.check_workers()

    def compare(self) -> str:
        letters = [int(name_of(value)) for *_, value in read_all(self.cluster, DEAD_LETTERS)]
        dead = set(letters)
        lost = sorted(self.acknowledged.keys() - self.accepted - dead)
        expect(not lost, f"{len(lost)} acknowledged jobs are neither accepted nor dead letters, the first: {lost[:5]}")
        both = sorted(dead & self.accepted & self.finished_at.keys())
        expect(not both, f"{len(both)} jobs are dead letters after a confirmed acceptance, the first: {both[:5]}")
        ends = f"{len(self.accepted - dead)} accepted, and {len(dead)} dead-lettered in {len(letters)} letters"
        return f"{len(self.acknowledged)} acknowledged; {ends}"
