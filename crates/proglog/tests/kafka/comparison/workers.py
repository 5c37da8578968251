"""Members of a share group with their share sessions, and the requests about such a group."""

from collections.abc import Sequence
from typing import Any

from .batches import read_batches
from .connection import Connection
from .requests import GROUP, SET, TIMEOUT_MS, Request, Topic, change_configs, request
from .schemas import Struct
from .script import Script, View

GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
# Epochs of a share session.
OPEN, CLOSE = 0, -1
# How long a fetch waits that should get nothing.
BRIEFLY_MS = 300
EARLIEST_FIRST = {"share.auto.offset.reset": "earliest"}

# The first and the last offset, and one type for all or one for each.
Ack = Sequence[int]


def acquired(partition: Struct) -> str:
    """In the form "0-4 x2, 5-9 x1", with delivery counts. Clients do not see where a server splits equal ranges."""
    ranges: list[list[int]] = []
    for one in partition.get("AcquiredRecords", []):
        if ranges and ranges[-1][1:] == [one["FirstOffset"] - 1, one["DeliveryCount"]]:
            ranges[-1][1] = one["LastOffset"]
        else:
            ranges.append([one["FirstOffset"], one["LastOffset"], one["DeliveryCount"]])
    return ", ".join(f"{first}-{last} x{count}" for first, last, count in ranges)


def outcome(answer: Struct) -> Struct:
    """Of ShareFetch or ShareAcknowledge, the errors, the acquired offsets and the batches that hold those."""
    partitions = []
    for topic in answer["Responses"]:
        for one in topic["Partitions"]:
            ranges = one.get("AcquiredRecords", [])
            batches = [
                batch["BaseOffset"]
                for batch in read_batches(one.get("Records") or b"")
                if any(
                    batch["BaseOffset"] <= each["LastOffset"]
                    and each["FirstOffset"] <= batch["BaseOffset"] + batch["LastOffsetDelta"]
                    for each in ranges
                )
            ]
            errors = {name: one.get(name, "NONE") for name in ("ErrorCode", "AcknowledgeErrorCode")}
            if ranges or set(errors.values()) != {"NONE"}:
                # The comparison reads nothing beside a field that is called ErrorCode.
                said = {"Error": errors["ErrorCode"], "AcknowledgeError": errors["AcknowledgeErrorCode"]}
                where = {"Partition": one["PartitionIndex"]}
                partitions.append(where | said | {"Acquired": acquired(one), "Batches": batches})
    return {"ErrorCode": answer["ErrorCode"], "Partitions": partitions}


def set_group(group: str, settings: dict[str, str]) -> Request:
    return change_configs(group, *((SET, name, value) for name, value in settings.items()), kind=GROUP)


def describe_share_groups(*groups: str) -> Request:
    return request("ShareGroupDescribe", GroupIds=list(groups))


def share_offsets(group: str, topic: Topic | None = None, partitions: Sequence[int] = (0,)) -> Request:
    topics = [{"TopicName": topic.name, "Partitions": list(partitions)}] if topic else None
    return request("DescribeShareGroupOffsets", Groups=[{"GroupId": group, "Topics": topics}])


def alter_share_offsets(group: str, topic: Topic, offset: int, partition: int = 0) -> Request:
    topics = [{"TopicName": topic.name, "Partitions": [{"PartitionIndex": partition, "StartOffset": offset}]}]
    return request("AlterShareGroupOffsets", GroupId=group, Topics=topics)


def delete_share_offsets(group: str, *topics: Topic) -> Request:
    return request("DeleteShareGroupOffsets", GroupId=group, Topics=[{"TopicName": one.name} for one in topics])


class Worker:
    """It has a connection of its own, and counts the epochs of its membership and of its session."""

    def __init__(self, script: Script, word: str, topic: Topic, connection: Connection | None = None) -> None:
        self.script, self.id, self.topic, self.group = script, word, topic, script.group
        self.connection = connection or script.connect()
        self.member_epoch, self.session_epoch, self.partitions = 0, OPEN, [0]
        script.words.call(word, word)

    def heartbeat(self) -> Request:
        asked = request("ShareGroupHeartbeat", GroupId=self.group, MemberId=self.id, MemberEpoch=self.member_epoch)
        return asked if self.member_epoch else asked.but(SubscribedTopicNames=[self.topic.name])

    def wait_for_partitions(self, count: int, what: str | None = None, **fields: Any) -> None:
        """Kafka assigns a partition only after it has stored its state. Only the last assignment is compared."""

        def assignment(answer: Struct) -> Struct:
            return {"Assignment": answer["Assignment"]}

        def is_assigned() -> bool:
            self.script.answers.pop(what or "", None)
            answer = self.script.ask(what, self.heartbeat().but(**fields), assignment)
            self.member_epoch = answer["MemberEpoch"]
            topics = answer["Assignment"] and answer["Assignment"]["TopicPartitions"]
            return topics is not None and sum(len(one["Partitions"]) for one in topics) == count

        self.script.wait(is_assigned, f"{self.id} never got {count} partitions")

    def leave(self) -> Request:
        return self.heartbeat().but(MemberEpoch=-1, SubscribedTopicNames=None)

    def fetch(self, *acks: Ack, **fields: Any) -> Request:
        usual = {"MaxWaitMs": TIMEOUT_MS, "MinBytes": 1, "MaxBytes": 1 << 20, "MaxRecords": 500, "BatchSize": 500}
        return request("ShareFetch", **self._in_session(acks), **usual).but(**fields)

    def acknowledge(self, *acks: Ack, **fields: Any) -> Request:
        return request("ShareAcknowledge", **self._in_session(acks)).but(**fields)

    def ask(self, what: str | None, asked: Request, view: View | None = outcome) -> Struct:
        answer = self.script.ask(what, asked, view, on=self.connection)
        if answer.get("ErrorCode") == "NONE":
            self.session_epoch = asked.body["ShareSessionEpoch"] + 1
        return answer

    def takes(self, what: str | None, *acks: Ack, **fields: Any) -> Struct:
        return self.ask(what, self.fetch(*acks, **fields))

    def looks(self, what: str | None, *acks: Ack, **fields: Any) -> Struct:
        """A fetch that should find nothing."""
        return self.takes(what, *acks, MaxWaitMs=BRIEFLY_MS, **fields)

    def says(self, what: str | None, *acks: Ack, **fields: Any) -> Struct:
        return self.ask(what, self.acknowledge(*acks, **fields))

    def close(self) -> None:
        """Kafka sees a reset of the group only after the connections of its last sessions have ended."""
        self.says(None, Topics=[], ShareSessionEpoch=CLOSE)
        self.connection.close()

    def _in_session(self, acks: Sequence[Ack]) -> Struct:
        batches = [
            {"FirstOffset": first, "LastOffset": last, "AcknowledgeTypes": kinds} for first, last, *kinds in acks
        ]
        partitions = [{"PartitionIndex": one, "AcknowledgementBatches": batches} for one in self.partitions]
        topics = [{"TopicId": self.topic.id, "Partitions": partitions}]
        return {"GroupId": self.group, "MemberId": self.id, "ShareSessionEpoch": self.session_epoch, "Topics": topics}


def joined(script: Script, topic: Topic, settings: dict[str, str] | None = None, partitions: int = 1) -> Worker:
    """The first member of a group that starts at the earliest offset, unless `settings` say otherwise."""
    script.do(set_group(script.group, EARLIEST_FIRST | (settings or {})))
    worker = Worker(script, "a", topic)
    worker.wait_for_partitions(partitions)
    return worker
