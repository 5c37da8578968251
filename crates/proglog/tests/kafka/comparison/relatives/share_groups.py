"""Share groups (KIP-932): their members, offsets, settings and ACLs, and their names in other kinds of requests."""

from comparison.access import ALTER_CONFIGS, DELETE, DESCRIBE, DESCRIBE_CONFIGS, ON_GROUP, READ, create_acl, log_in
from comparison.batches import HOUR, THEN, Record, batch
from comparison.members import Member, stable
from comparison.requests import DELETE as UNSET
from comparison.requests import (
    GROUP,
    all_committed,
    change_configs,
    commit,
    committed,
    create_partitions,
    delete_groups,
    delete_offsets,
    describe_configs,
    describe_groups,
    produce,
    request,
)
from comparison.runs import scenario
from comparison.script import errors_of
from comparison.views import errors, refused, settings, without
from comparison.workers import (
    ACCEPT,
    CLOSE,
    REJECT,
    RELEASE,
    Worker,
    alter_share_offsets,
    delete_share_offsets,
    describe_share_groups,
    joined,
    set_group,
    share_offsets,
)

# Kafka raises them once more for each topic whose state it has stored.
EPOCHS = ("GroupEpoch", "AssignmentEpoch", "MemberEpoch")
NO_EPOCHS = without(*EPOCHS)
OFFSETS = without("LeaderEpoch")
SETTINGS = {
    "share.auto.offset.reset": ["earliest", "by_duration:PT1H", "none", "by_duration:1h", "EARLIEST"],
    "share.record.lock.duration.ms": ["999", "60000", "60001", "soon"],
    "share.delivery.count.limit": ["1", "2", "10", "11"],
    "share.partition.max.record.locks": ["99", "100", "4000", "4001"],
    "share.isolation.level": ["read_committed", "serializable"],
    "share.renew.acknowledge.enable": ["false", "maybe"],
    "share.session.timeout.ms": ["44999", "60000", "60001"],
    "share.heartbeat.interval.ms": ["4999", "15000", "15001"],
    "errors.deadletterqueue.topic.name": ["dlq.missing", "__internal", "plain", "dlq.a/b", ""],
    "errors.deadletterqueue.copy.record.enable": ["true", "maybe"],
}


@scenario("ShareGroupHeartbeat", "ShareGroupDescribe")
def members_of_a_share_group(s):
    topic, other = s.topic(), s.topic("other")
    a, b, own = Worker(s, "a", topic), Worker(s, "b", topic), s.only_own("Groups", "GroupId")
    described = describe_share_groups(s.group)
    s.ask("an unknown group", described)
    s.ask("the first joins", a.heartbeat(), without("Assignment", "MemberEpoch", "HeartbeatIntervalMs"))
    a.wait_for_partitions(1, "its assignment", RackId="zone-1")
    s.ask("it stays", a.heartbeat(), NO_EPOCHS)
    b.wait_for_partitions(1, "the second gets the same partition")
    s.ask("both", described, NO_EPOCHS)
    s.ask("with operations", described.but(IncludeAuthorizedOperations=True), without("Members", *EPOCHS))
    for kind in "Share", "consumer":
        s.ask(f"the list of type {kind}", request("ListGroups", TypesFilter=[kind]), own)
    s.ask("an epoch of the future", a.heartbeat().but(MemberEpoch=99))
    s.ask("an unknown member", a.heartbeat().but(MemberId="x"))
    s.ask("an unknown member leaves", a.leave().but(MemberId="x"))
    s.ask("the second leaves", b.leave())
    s.ask("and calls again", b.heartbeat())
    s.do(create_partitions(topic, 3))
    a.wait_for_partitions(3, "the topic has grown")
    a.wait_for_partitions(1, "another subscription", SubscribedTopicNames=[other.name, s.missing.name])
    s.do(set_group(s.group, {"share.heartbeat.interval.ms": "7000"}))
    s.ask("an interval of its own", a.heartbeat(), without("Assignment", "MemberEpoch"))
    s.ask("deleting it with a member", delete_groups(s.group))
    s.do(a.leave())
    s.ask("when it is empty", described, NO_EPOCHS)
    s.ask("the list when it is empty", request("ListGroups"), own)
    s.ask("deleting it", delete_groups(s.group))
    s.ask("afterwards", described)


@scenario("ShareGroupHeartbeat")
def impossible_share_heartbeats(s):
    joining = Worker(s, "a", s.topic()).heartbeat()
    s.ask("an epoch in an unknown group", joining.but(MemberEpoch=1))
    s.ask("leaving an unknown group", joining.but(MemberEpoch=-1))
    wrong = [("GroupId", ""), ("GroupId", " "), ("MemberId", ""), ("MemberId", "m" * 37), ("RackId", "")]
    for name, value in [*wrong, ("SubscribedTopicNames", None), ("SubscribedTopicNames", []), ("MemberEpoch", -2)]:
        s.ask(f"{name} {value!r}", joining.but(**{name: value}), errors)
    s.ask("describing the empty name", describe_share_groups(""))
    s.ask("the offsets of the empty name", share_offsets(""))
    s.ask("altering those", alter_share_offsets("", s.missing, 0), errors)
    s.ask("deleting those", delete_share_offsets("", s.missing))


@scenario("DescribeShareGroupOffsets")
def start_offsets_and_lag(s):
    topic = s.filled(batch(10), batch(10))
    offsets = share_offsets(s.group, topic)
    s.ask("an unknown group", offsets, OFFSETS)
    s.ask("all of an unknown group", share_offsets(s.group), OFFSETS)
    a = joined(s, topic)
    s.ask("before the first fetch", offsets, OFFSETS)
    s.ask("all before the first fetch", share_offsets(s.group), OFFSETS)
    a.takes(None, MaxRecords=10)
    s.ask("after the first fetch", offsets, OFFSETS)
    a.says(None, (4, 5, ACCEPT), (6, 6, REJECT), (7, 7, RELEASE))
    s.ask("some after the start are finished", offsets, OFFSETS)
    a.says(None, (0, 3, ACCEPT))
    s.ask("the first are finished", offsets, OFFSETS)
    s.ask("their lag", offsets, without("StartOffset", "LeaderEpoch"))
    a.says(None, (8, 8, ACCEPT))
    s.ask("after one more", offsets, OFFSETS)
    s.ask("all of the group", share_offsets(s.group), OFFSETS)
    s.ask("the leader epoch", offsets, without("StartOffset", "Lag"))
    # Kafka never answers for a partition that the topic lacks.
    s.ask("an unknown topic", share_offsets(s.group, s.missing), OFFSETS)
    s.ask("a topic that it does not read", share_offsets(s.group, s.topic("other")), OFFSETS)
    s.ask("no topics", offsets.but(Groups=[{"GroupId": s.group, "Topics": []}]))


@scenario()
def a_queue_starts_at_the_end(s):
    topic = s.filled(batch(3))
    a = Worker(s, "a", topic)
    a.wait_for_partitions(1)
    s.do(produce(topic, batch(2)))
    a.takes("the first fetch", MaxWaitMs=3000)
    s.do(produce(topic, batch(2)))
    a.takes("later records")
    a.says(None, (6, 6, ACCEPT))
    s.ask("the first fetch has fixed the start offset", share_offsets(s.group, topic), OFFSETS)


@scenario()
def a_queue_starts_at_a_time(s):
    topic = s.filled(batch(3), batch([Record(time=THEN + 23 * HOUR)]))
    joined(s, topic, {"share.auto.offset.reset": "by_duration:PT12H"}).takes("the first fetch")


@scenario("AlterShareGroupOffsets", "DeleteShareGroupOffsets")
def resetting_a_share_group(s):
    topic, other = s.filled(batch(5), batch(5)), s.topic("other")
    offsets = share_offsets(s.group, topic)
    s.ask("deleting in an unknown group", delete_share_offsets(s.group, topic))
    a = joined(s, topic)
    a.takes(None)
    a.says(None, (0, 6, ACCEPT), (7, 9, RELEASE))
    a.close()
    s.ask("altering with a member", alter_share_offsets(s.group, topic, 0))
    s.ask("deleting with a member", delete_share_offsets(s.group, topic))
    s.do(a.leave())
    s.ask("altering", alter_share_offsets(s.group, topic, 5))
    s.ask("after altering", offsets, OFFSETS)
    b = Worker(s, "b", topic)
    b.wait_for_partitions(1)
    b.takes("the records come again, with new counts")
    b.says(None, (5, 9, ACCEPT))
    b.close()
    s.do(b.leave())
    s.ask("altering an unknown topic", alter_share_offsets(s.group, s.missing, 0))
    s.ask("altering an unknown partition", alter_share_offsets(s.group, topic, 0, 7))
    s.ask("altering nothing", alter_share_offsets(s.group, topic, 0).but(Topics=[]))
    s.ask("altering beyond the end", alter_share_offsets(s.group, topic, 99))
    s.ask("beyond the end", offsets, OFFSETS)
    c = Worker(s, "c", topic)
    c.takes("a fetch beyond the end", MaxWaitMs=1000)
    c.close()
    s.ask("deleting an unknown topic", delete_share_offsets(s.group, s.missing))
    s.ask("deleting a topic that it does not read", delete_share_offsets(s.group, other))
    s.ask("deleting nothing", delete_share_offsets(s.group))
    s.ask("deleting", delete_share_offsets(s.group, topic))
    s.ask("after deleting", share_offsets(s.group), OFFSETS)
    s.ask("the group stays", describe_share_groups(s.group), NO_EPOCHS)
    s.ask("altering an unknown group", alter_share_offsets(s.name("new"), topic, 3))
    s.ask("that has created it", describe_share_groups(s.name("new")), NO_EPOCHS)
    s.ask("with its offset", share_offsets(s.name("new")), OFFSETS)
    s.ask("altering to -1", alter_share_offsets(s.name("new"), topic, -1))
    s.ask("after -1", share_offsets(s.name("new"), topic), OFFSETS)


@scenario()
def settings_of_a_share_group(s):
    shown, view = describe_configs(s.group, SETTINGS, GROUP), settings("Value", "ConfigType", "ReadOnly")
    s.ask("the defaults", shown, view)
    for name, values in SETTINGS.items():
        for value in values:
            s.ask(f"{name}={value}", set_group(s.group, {name: value}).but(ValidateOnly=True))
    chosen = {"share.auto.offset.reset": "earliest", "share.delivery.count.limit": "3"}
    s.ask("setting two", set_group(s.group, chosen))
    s.ask("deleting one", change_configs(s.group, (UNSET, "share.delivery.count.limit", None), kind=GROUP))
    s.ask("afterwards", describe_configs(s.group, chosen, GROUP), settings("Value", "ConfigSource"))
    s.ask("an unknown one", set_group(s.group, {"share.colour": "red"}))
    s.ask("settings create no group", describe_share_groups(s.group))


def consumer_heartbeat(s, topic):
    first = {"RebalanceTimeoutMs": 60_000, "SubscribedTopicNames": [topic.name], "TopicPartitions": []}
    return request("ConsumerGroupHeartbeat", GroupId=s.group, MemberId="c", **first)


@scenario()
def a_share_group_in_other_requests(s):
    topic = s.filled(batch(2))
    a = joined(s, topic)
    a.takes(None)
    a.says(None, (0, 1, ACCEPT))
    classic = Member(s, "classic")
    classic.id = "classic"
    for state in "with a member", "empty":
        s.ask(f"OffsetCommit, {state}", commit(s.group, topic, 1))
        s.ask(f"OffsetFetch, {state}", committed(s.group, topic))
        s.ask(f"OffsetFetch of all, {state}", all_committed(s.group))
        s.ask(f"OffsetDelete, {state}", delete_offsets(s.group, topic))
        s.ask(f"DescribeGroups, {state}", describe_groups(s.group))
        s.ask(f"ConsumerGroupDescribe, {state}", request("ConsumerGroupDescribe", GroupIds=[s.group]))
        s.ask(f"ConsumerGroupHeartbeat, {state}", consumer_heartbeat(s, topic))
        s.ask(f"JoinGroup, {state}", classic.join().but(MemberId=""))
        s.ask(f"Heartbeat, {state}", classic.heartbeat())
        s.ask(f"SyncGroup, {state}", classic.sync())
        s.ask(f"LeaveGroup, {state}", classic.leave())
        s.ask(None, a.leave())
    s.do(delete_groups(s.group))
    s.ask("OffsetCommit after it is deleted", commit(s.group, topic, 1))


def ask_as_share_group(s, topic):
    s.ask("ShareGroupDescribe", describe_share_groups(s.group))
    s.ask("DescribeShareGroupOffsets", share_offsets(s.group, topic), OFFSETS)
    s.ask("DescribeShareGroupOffsets of all", share_offsets(s.group), OFFSETS)
    s.ask("AlterShareGroupOffsets", alter_share_offsets(s.group, topic, 0))
    s.ask("DeleteShareGroupOffsets", delete_share_offsets(s.group, topic))
    a = Worker(s, "a", topic)
    a.ask("ShareFetch", a.fetch(), refused)
    s.ask("ShareGroupHeartbeat", a.heartbeat(), errors)
    s.ask("its offsets are untouched", committed(s.group, topic))


@scenario()
def a_classic_group_in_share_requests(s):
    topic, member = s.filled(batch(2)), Member(s, "classic")
    stable(member)
    s.do(member.commit(topic, 1))
    ask_as_share_group(s, topic)


@scenario()
def a_consumer_group_in_share_requests(s):
    topic = s.filled(batch(2))
    s.do(consumer_heartbeat(s, topic))
    ask_as_share_group(s, topic)


@scenario()
def committed_offsets_in_share_requests(s):
    topic = s.filled(batch(2))
    s.do(commit(s.group, topic, 1))
    ask_as_share_group(s, topic)


def denials(answer):
    return {"Denials": sorted(error for error in errors_of(answer) if "AUTHORIZATION" in error)}


@scenario()
def rights_on_a_share_group(s):
    topic = s.filled(batch(2))
    s.do(joined(s, topic).leave())
    user = log_in(s)
    worker = Worker(s, "w", topic, user)

    def try_all(rights):
        s.ask(f"ShareGroupHeartbeat {rights}", worker.heartbeat(), errors, on=user)
        s.ask(f"ShareGroupDescribe {rights}", describe_share_groups(s.group), errors, on=user)
        s.ask(None, worker.leave())
        s.ask(f"DescribeShareGroupOffsets {rights}", share_offsets(s.group, topic), errors, on=user)
        s.ask(f"AlterShareGroupOffsets {rights}", alter_share_offsets(s.group, topic, 2), errors, on=user)
        worker.looks(f"ShareFetch {rights}", ShareSessionEpoch=0)
        worker.ask(f"ShareAcknowledge {rights}", worker.acknowledge((0, 0, ACCEPT), ShareSessionEpoch=CLOSE), denials)
        s.ask(f"DeleteShareGroupOffsets {rights}", delete_share_offsets(s.group, s.missing), errors, on=user)

    try_all("without rights")
    s.do(create_acl(s.group, DESCRIBE, ON_GROUP))
    try_all("with DESCRIBE on the group")
    s.do(create_acl(s.group, READ, ON_GROUP))
    try_all("with READ on the group")
    member = Worker(s, "m", topic)
    member.wait_for_partitions(1)
    s.ask("a member with a hidden topic", describe_share_groups(s.group), errors, on=user)
    s.ask("all offsets, of a hidden topic", share_offsets(s.group), OFFSETS, on=user)
    s.do(member.leave())
    s.do(create_acl(topic.name, DESCRIBE))
    try_all("with DESCRIBE on the topic too")
    s.do(create_acl(topic.name, READ))
    try_all("with READ on both")
    s.do(create_acl(s.group, DELETE, ON_GROUP))
    s.ask("deleting offsets of a hidden topic", delete_share_offsets(s.group, s.missing), errors, on=user)
    s.ask("deleting offsets with DELETE", delete_share_offsets(s.group, topic), errors, on=user)


@scenario()
def rights_on_settings_of_a_group(s):
    user = log_in(s)
    for what, operation in {"no right": None, "DESCRIBE_CONFIGS": DESCRIBE_CONFIGS, "both": ALTER_CONFIGS}.items():
        if operation:
            s.do(create_acl(s.group, operation, ON_GROUP))
        s.ask(f"describing with {what}", describe_configs(s.group, None, GROUP), errors, on=user)
        s.ask(f"altering with {what}", set_group(s.group, {"share.delivery.count.limit": "3"}), errors, on=user)
    letters = set_group(s.group, {"errors.deadletterqueue.topic.name": "dlq." + s.name("letters")})
    s.ask("a topic for dead letters that it may not write", letters, errors, on=user)
