#!/usr/bin/env python3
"""Runs other people's programs on three nodes, and kills the node that coordinates their groups.

    failover.py streams|connect|sarama|franz-go|kafka-go ...

It needs LSFS, the program; KAFKA_LIBS, the jars of pom.xml; and GO_CLIENTS, which `go build` makes in go/.

Each program writes numbers to three partitions and reads them back, and prints `ACTIVITY PARTITION NUMBER` for each
step. A stall is a time in which an activity gets to no new number in one partition.
"""

import sys
import time
from contextlib import suppress
from itertools import pairwise

from cluster import PARTITIONS, add_connector, background, given, three_nodes, wait_for

# Seconds that a program may stand still beyond its own timers.
GRACE = 5
# A stall may begin late, so programs are watched for longer than the sessions of Sarama and Connect's workers, 10 s.
WATCH = 15
# For each activity, the timers that it may have to wait out, in seconds. Only the commit intervals are not defaults.
JAVA = {"retry.backoff.max.ms": 1, "reconnect.backoff.max.ms": 1}
JAVA_GROUP = JAVA | {"heartbeat.interval.ms": 3}
SARAMA = {"Metadata.Retry": 0.75}
SARAMA_GROUP = SARAMA | {"Heartbeat.Interval": 3, "Rebalance.Retry.Backoff": 2}
FRANZ = {"MetadataMinAge": 5}
FRANZ_GROUP = FRANZ | {"HeartbeatInterval": 3}
KAFKA_GO = {"MetadataTTL": 6}
KAFKA_GO_GROUP = {"HeartbeatInterval": 3, "JoinGroupBackoff": 5}
TIMERS = {
    "streams": {
        "acked": JAVA,
        "consumed": JAVA_GROUP,
        "counted": JAVA_GROUP,
        "committed": JAVA_GROUP | {"commit.interval.ms": 1},
    },
    "connect": {
        "acked": JAVA,
        "consumed": JAVA_GROUP,
        "committed": JAVA_GROUP | {"offset.flush.interval.ms": 1},
        # The source that is created just after the kill.
        "late-acked": JAVA_GROUP,
    },
    "sarama": {
        "acked": SARAMA | {"Producer.Retry": 0.3},
        "consumed": SARAMA_GROUP,
        "committed": SARAMA_GROUP | {"AutoCommit.Interval": 1},
    },
    "franz-go": {"acked": FRANZ, "consumed": FRANZ_GROUP, "committed": FRANZ_GROUP | {"AutoCommitInterval": 1}},
    "kafka-go": {
        "acked": KAFKA_GO | {"WriteBackoffMax": 1},
        "consumed": KAFKA_GO_GROUP,
        "committed": KAFKA_GO_GROUP | {"CommitInterval": 1},
        "fetched": KAFKA_GO,
        "reread": KAFKA_GO | {"ReadBackoffMax": 1},
    },
}
# The first activity must get to every number of the second.
ARRIVALS = {"consumed": "acked", "counted": "acked", "fetched": "acked", "late-consumed": "late-acked"}


class Program:
    def __init__(self, cluster, name):
        self.cluster, self.name, self.timers = cluster, name, TIMERS[name]
        self.group = "connect-sink" if name == "connect" else name
        activities = [*self.timers, "late-consumed"] if name == "connect" else self.timers
        # When each number was first seen. Other threads add to these, so readers take copies.
        self.seen = {(activity, partition): {} for activity in activities for partition in PARTITIONS}
        cluster.create_led_by_all(name)
        if name == "kafka-go":
            eager = ["segment.ms=1000", "min.cleanable.dirty.ratio=0.01"]
            cluster.create("kafka-go-compacted", "cleanup.policy=compact", *eager)
        command = cluster.compile(name.title()) if name in ("streams", "connect") else [given("GO_CLIENTS"), name]
        self.process = cluster.spawn(name, [*command, cluster.address])
        background(self.read_output)
        background(self.read_commits)

    def read_output(self):
        for line in self.process.stdout:
            match line.split():
                case [activity, partition, number] if number.isdigit():
                    self.seen[activity, int(partition)].setdefault(int(number), time.monotonic())
                case _:
                    print(f"{self.name}: {line}", end="")

    def read_commits(self):
        while not self.ended():
            with suppress(OSError):
                for partition, offset in self.cluster.committed(self.group, self.name):
                    self.seen["committed", partition].setdefault(offset, time.monotonic())
            time.sleep(0.25)

    def ended(self):
        return self.process.poll() is not None

    def idle(self, since, late=True):
        """The activities that have not gone on in every partition."""
        idle = {activity for (activity, _), seen in self.seen.items() if max([0, *seen.values()]) <= since}
        return sorted(activity for activity in idle if late or not activity.startswith("late"))

    def missing(self, until):
        """The records that were acknowledged by then and have not arrived."""
        return [
            (activity, partition, number)
            for (activity, partition), arrived in self.seen.items()
            if activity in ARRIVALS
            for number, when in self.seen[ARRIVALS[activity], partition].copy().items()
            if when <= until and number not in arrived
        ]

    def judge(self, killed, until):
        """Prints the longest stalls, and yields the faults."""
        if self.ended():
            yield f"ended with {self.process.returncode}"
        if idle := self.idle(until):
            yield f"did not go on: {idle}"
        if missing := self.missing(until):
            yield f"{len(missing)} acknowledged records did not arrive, such as {missing[:5]}"
        for activity, timers in self.timers.items():
            lanes = [list(self.seen[activity, partition].values()) for partition in PARTITIONS]
            steps = [[killed, *(when for when in lane if when > killed), time.monotonic()] for lane in lanes]
            stall = max(later - earlier for lane in steps for earlier, later in pairwise(lane))
            limit = GRACE + sum(timers.values())
            print(f"{self.name:9}{activity:11}{sum(map(len, lanes)):5}, longest stall {stall:4.1f} s of {limit:4.1f}")
            if stall > limit:
                yield f"{activity} stood still for {stall:.1f} s, more than {GRACE} s beyond {timers}"


def add_connectors(worker, topic, prefix=""):
    """Adds a source, and a sink once the worker's admin client has made sure of the topic."""
    source = {"connector.class": "Connect$Source", "topic": topic, "activity": f"{prefix}acked"}
    creation = {"topic.creation.default.partitions": "3", "topic.creation.default.replication.factor": "-1"}
    add_connector(worker, f"{prefix}source", source | creation)
    if wait_for(lambda: worker.seen[f"{prefix}acked", 0], 120):
        add_connector(worker, f"{prefix}sink", {"connector.class": "Connect$Sink", "topics": topic})


def victims(cluster, programs):
    """The node, if there is one, that coordinates each program's group and leads a partition of its topic."""
    return set.intersection(*({cluster.coordinator(each.group)} & cluster.leaders(each.name) for each in programs))


def fail_on(cluster, faults):
    for name in dict(faults):
        cluster.show_log(name)
    if faults:
        sys.exit("\n".join(f"FAILED {name}: {fault}" for name, fault in faults))


def run(cluster, names):
    began = time.monotonic()
    programs = [Program(cluster, name) for name in names]
    worker = next((each for each in programs if each.name == "connect"), None)
    if worker:
        background(lambda: add_connectors(worker, "connect"))
    wait_for(lambda: any(map(Program.ended, programs)) or not any(each.idle(0, late=False) for each in programs), 150)
    fail_on(cluster, [(each.name, "ended before the kill") for each in programs if each.ended()])
    fail_on(cluster, [(each.name, f"never {idle}") for each in programs if (idle := each.idle(0, late=False))])

    (victim,) = wait_for(lambda: victims(cluster, programs), 90) or sys.exit("no node both coordinates and leads")
    cluster.nodes.processes[victim].kill()
    killed = time.monotonic()
    print(f"killed node {victim + 1} after {killed - began:.0f} s, at {time.strftime('%X')}")
    if worker:
        background(lambda: add_connectors(worker, "late", "late-"))
    until = killed + WATCH
    wait_for(
        lambda: all(each.ended() or not (each.idle(until) or each.missing(until)) for each in programs), WATCH + 30
    )
    fail_on(cluster, [(each.name, fault) for each in programs for fault in each.judge(killed, until)])
    print("every acknowledged record arrived")


if __name__ == "__main__":
    if not sys.argv[1:] or not set(sys.argv[1:]) <= set(TIMERS):
        sys.exit(__doc__)
    with three_nodes() as nodes:
        run(nodes, dict.fromkeys(sys.argv[1:]))
