"""Runs Kafka's own tools on three nodes of Kafka and three of $LSFS, and compares what they say and do.

It fails for any difference that toolbox/views.py does not name, and if a reassignment loses a record through kills.
It needs $KAFKA_LIBS and confluent-kafka.
"""

import re
import sys
from collections import Counter

from cluster import JVM, brokers, three_nodes
from toolbox import killed_move, operations, queues, records
from toolbox.session import Session, start_jvm
from toolbox.views import lines

CHAPTERS = [
    records.topics,
    records.console_clients,
    records.offsets,
    records.groups,
    records.resets,
    records.deleting_records,
    records.load_tests,
    records.transactions,
    operations.settings,
    operations.cluster,
    operations.placement,
    operations.passwords,
    operations.acls,
    queues.consumers,
    queues.a_group_with_a_member,
    queues.groups,
    operations.with_a_dead_node,
]
KAFKA_SETTINGS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
    "offsets.topic.num.partitions": "1",
    # These only save time.
    "transaction.state.log.num.partitions": "1",
    "group.initial.rebalance.delay.ms": "0",
    "group.consumer.assignment.interval.ms": "0",
    "group.consumer.assignor.offload.enable": "false",
    "group.share.assignment.interval.ms": "0",
    "group.share.assignor.offload.enable": "false",
    "group.share.heartbeat.interval.ms": "500",
    "group.share.min.heartbeat.interval.ms": "500",
    "share.coordinator.state.topic.num.partitions": "1",
    "log.cleaner.dedupe.buffer.size": "4194304",
    "controller.quorum.append.linger.ms": "0",
    "broker.heartbeat.interval.ms": "500",
    "broker.session.timeout.ms": "6000",
    "replica.fetch.backoff.ms": "100",
    "replica.fetch.wait.max.ms": "200",
}


def invoke_all(jvm, folder, nodes):
    try:
        run = Session(jvm, folder, nodes)
        for chapter in CHAPTERS:
            chapter(run)
        return run.cases
    finally:
        nodes.stop()


def fault(case, kafka):
    """What is wrong with this invocation on lsfs, given Kafka's answer."""
    view, ours = case.view or lines, case.answer
    expected, found = view(kafka.text), view(ours.text)
    if kafka.status != case.status or expected is None or not re.search(case.until, kafka.text):
        return f"Kafka does not answer as this script expects: {kafka}"
    if case.lsfs:
        as_designed = ours.status == case.lsfs.status and re.search(case.lsfs.pattern, ours.text)
        return None if as_designed else f"expected {case.lsfs}\n  lsfs: {ours}"
    if ours.status != kafka.status or found is None or not re.search(case.until, ours.text):
        return f"Kafka: {kafka}\n  lsfs: {ours}"
    if found != expected:
        expected, found = Counter(expected), Counter(found)
        return f"only Kafka: {list(expected - found)}\n  only lsfs: {list(found - expected)}"
    return None


def report(cases, kafka):
    """Prints the faults and the counts, and returns the number of faults."""
    faults = {name: text for name, case in cases.items() if (text := fault(case, kafka[name].answer))}
    for name, text in faults.items():
        print(f"FAILS kafka-{name}\n  {text}")
    designed = Counter(case.lsfs.reason for name, case in cases.items() if case.lsfs and name not in faults)
    for reason, count in designed.items():
        print(f"{count} by design: {reason}")
    tools, dead = {name.split()[0] for name in cases}, sum("is dead" in name for name in cases)
    print(
        f"{len(cases)} invocations of {len(tools)} tools, {dead} with a node dead:",
        f"{len(cases) - designed.total() - len(faults)} as with Kafka,",
        f"{designed.total()} differ by design, {len(faults)} fail",
    )
    return len(faults)


def main():
    with three_nodes() as cluster:
        jvm, folder = start_jvm(cluster), cluster.folder
        killed_move.check(Session(jvm, folder, cluster.nodes))
        cluster.nodes.stop()
        cases = invoke_all(jvm, folder, brokers.lsfs(folder / "lsfs", 3))
        kafka = invoke_all(jvm, folder, brokers.kafka(folder / "kafka", 3, KAFKA_SETTINGS, JVM))
        if report(cases, kafka):
            sys.exit(1)


if __name__ == "__main__":
    main()
