"""Groups with members of both protocols, the removal of members, patterns, and the settings of groups."""

import struct

from comparison.codec import encode
from comparison.members import Member, protocols, stable, wait_for_state
from comparison.requests import (
    APPEND,
    DELETE,
    GROUP,
    SET,
    alter_configs,
    change_configs,
    committed,
    delete_groups,
    describe_configs,
    describe_groups,
    request,
)
from comparison.runs import scenario
from comparison.views import VALUES, errors, settings, without

BEAT = without("HeartbeatIntervalMs")
NO_EPOCHS = without("HeartbeatIntervalMs", "GroupEpoch", "AssignmentEpoch", "MemberEpoch")
SESSION, INTERVAL = "consumer.session.timeout.ms", "consumer.heartbeat.interval.ms"
NAMES = ("a.b", "a-b", "aab", "A_1")
PATTERNS = [r"\Qa.b\E", "a.b", r"(?i)a_\d", r"[\w-.]{3}", r"\141{2}b", r"\p{Lu}.*", "a[[:punct:]]b", "(?P<n>a)+?b$"]


def joining(s, word, **fields):
    s.words.call(word, word)
    first = {"RebalanceTimeoutMs": 60_000, "SubscribedTopicNames": [s.name("events")], "TopicPartitions": []}
    return request("ConsumerGroupHeartbeat", GroupId=s.group, MemberId=word, **first).but(**fields)


def leaving(s, member="", instance=None):
    return request("LeaveGroup", GroupId=s.group, Members=[{"MemberId": member, "GroupInstanceId": instance}])


def described(s):
    return request("ConsumerGroupDescribe", GroupIds=[s.group])


def listed(s, what):
    s.ask(what, request("ListGroups"), s.only_own("Groups", "GroupId"))


def takes_both_partitions(classic, topic, user_data=None):
    both = {"AssignedPartitions": [{"Topic": topic.name, "Partitions": [0, 1]}], "UserData": user_data}
    assignment = struct.pack(">h", 0) + encode("ConsumerProtocolAssignment", 0, both)
    classic.enter()
    shares = [{"MemberId": classic.id, "Assignment": assignment}]
    # This version does not name the protocol.
    classic.script.do(classic.sync().but(Assignments=shares).in_version(4))


def owning(topic, *partitions):
    """The protocols of a cooperative member, which keeps its partitions while it joins."""
    owned = [{"Topic": topic.name, "Partitions": list(partitions)}]
    subscription = {"Topics": [topic.name], "UserData": None, "OwnedPartitions": owned}
    metadata = struct.pack(">h", 1) + encode("ConsumerProtocolSubscription", 1, subscription)
    return [{"Name": "range", "Metadata": metadata}]


@scenario()
def a_live_group_is_upgraded(s):
    topic, classic = s.topic("events", partitions=2), Member(s, "classic", "old")
    takes_both_partitions(classic, topic)
    consumer = joining(s, "a", InstanceId="young", ServerAssignor="range")
    epoch = s.ask("a consumer joins", consumer, BEAT)["MemberEpoch"]
    s.ask("the classic heartbeat", classic.heartbeat())
    s.ask("a commit meanwhile", classic.commit(topic, 1))
    s.ask("a late sync", classic.sync())
    classic.enter("the classic member joins again")
    s.ask("its share", classic.sync())
    s.ask("the consumer's share", consumer.but(MemberEpoch=epoch), BEAT)
    s.ask("the next heartbeat", classic.heartbeat())
    s.ask("both members", described(s))
    listed(s, "the list")
    s.ask("a heartbeat of the past", classic.heartbeat().but(GenerationId=1))
    s.ask("a sync with another protocol", classic.sync().but(ProtocolName="other"))
    s.ask("a classic heartbeat of the consumer", classic.heartbeat().but(MemberId="a", GroupInstanceId=None))
    s.ask("a commit of the future", classic.commit(topic, 1).but(GenerationIdOrMemberEpoch=99))
    s.ask("another protocol type", Member(s, "other", ProtocolType="connect").join(), errors)
    s.ask("removing an unknown instance", leaving(s, instance="nobody"))
    s.ask("removing with a wrong id", leaving(s, "x", "young"))
    s.ask("removing the consumer", leaving(s, instance="young"))
    s.ask("the heartbeat afterwards", classic.heartbeat())


@scenario()
def a_cooperative_group_is_upgraded(s):
    topic, classic = s.topic("events", partitions=2), Member(s, "classic", "old")
    takes_both_partitions(classic, topic)
    consumer = joining(s, "a", InstanceId="young", ServerAssignor="range")
    consumer = consumer.but(MemberEpoch=s.do(consumer)["MemberEpoch"])
    classic.joining = {"Protocols": owning(topic, 0, 1)}
    classic.enter("it joins with both partitions")
    s.ask("it may keep one", classic.sync())
    s.ask("the consumer waits", consumer, without("HeartbeatIntervalMs", "Assignment"))
    s.ask("meanwhile", described(s))
    s.ask("it is called again", classic.heartbeat())
    classic.joining = {"Protocols": owning(topic, 0)}
    classic.enter("it joins with one")
    s.ask("its share", classic.sync())
    s.ask("the consumer's share", consumer, BEAT)


@scenario("JoinGroup", "SyncGroup", "Heartbeat")
def a_live_group_is_downgraded(s):
    topic, classic = s.topic("events"), Member(s, "classic")
    consumer = joining(s, "a", ServerAssignor="range", SubscribedTopicNames=[s.topic("other").name])
    s.do(consumer)
    classic.enter("a classic member joins")
    s.ask("its share", classic.sync())
    s.ask("its commit", classic.commit(topic, 1))
    s.do(consumer.but(MemberEpoch=-1))
    s.ask("after the last consumer has left", classic.heartbeat())
    # lsfs converts the group when its members have joined again.
    classic.enter()
    s.until(described(s), lambda answer: answer["Groups"][0]["ErrorCode"] == "GROUP_ID_NOT_FOUND")
    classic.enter()
    s.ask("it assigns the partitions itself", classic.sync(classic))
    s.ask("the classic group", describe_groups(s.group))
    listed(s, "the list")
    s.ask("the offsets have stayed", committed(s.group, topic))


@scenario()
def groups_that_cannot_be_upgraded(s):
    topic, classic = s.topic("events", partitions=2), Member(s, "classic")
    takes_both_partitions(classic, topic, user_data=b"state")
    s.ask("an assignor with user data", joining(s, "a"))
    s.ask("its member goes on", classic.heartbeat())
    s.do(classic.leave())
    worker = Member(s, "worker", ProtocolType="connect")
    stable(worker)
    s.ask("another protocol type", joining(s, "a"))
    s.ask("that member goes on", worker.heartbeat())
    s.do(worker.leave())
    s.ask("when it is empty", joining(s, "a"), NO_EPOCHS)


@scenario()
def a_sticky_group_is_upgraded(s):
    topic = s.topic("events", partitions=2)
    classic = Member(s, "classic", Protocols=protocols("cooperative-sticky", topic=topic.name))
    takes_both_partitions(classic, topic, user_data=b"state")
    s.ask("with user data", joining(s, "a"), errors)


@scenario()
def an_upgrade_during_a_rebalance(s):
    topic, first, second = s.topic("events", partitions=2), Member(s, "first", "1"), Member(s, "second", "2")
    takes_both_partitions(first, topic)
    second.begin_join()
    wait_for_state(s, "PreparingRebalance")
    s.ask("a consumer joins", joining(s, "a", InstanceId="3", ServerAssignor="range"), NO_EPOCHS)
    second.end_join("the join that has waited")
    s.ask("the first is called", first.heartbeat())


@scenario("LeaveGroup 3+")
def removing_consumers(s):
    s.topic("events")
    members = {"a": "pod", "b": None, "c": "paused", "d": None}
    beats = {word: joining(s, word, InstanceId=instance) for word, instance in members.items()}
    beats = {word: beat.but(MemberEpoch=s.do(beat)["MemberEpoch"]) for word, beat in beats.items()}
    s.do(beats["c"].but(MemberEpoch=-2))
    s.ask("nobody", leaving(s).but(Members=[]))
    s.ask("without an id", leaving(s))
    s.ask("known and unknown ones", leaving(s, "a", "pod") + leaving(s, "b") + leaving(s, "x"))
    s.ask("one that pauses", leaving(s, instance="paused"))
    s.ask("the same again", leaving(s, instance="paused"))
    for word in "a", "b":
        s.ask(f"the heartbeat of {word}", beats[word])
    s.ask("the last one has all", beats["d"], NO_EPOCHS)
    s.ask("the last one", leaving(s, "d"))
    listed(s, "the list")
    s.ask("in the empty group", leaving(s, "d"))
    s.ask("deleting the group", delete_groups(s.group))


@scenario()
def a_consumer_replaces_a_classic_member(s):
    classic = Member(s, "classic", "pod")
    takes_both_partitions(classic, s.topic("events", partitions=2))
    s.ask("it joins", joining(s, "a", InstanceId="pod"), without("HeartbeatIntervalMs", "MemberEpoch"))
    s.ask("the old one", classic.heartbeat())
    s.ask("removing it by its id", leaving(s, "a"))


@scenario()
def patterns_of_re2j(s):
    for at, pattern in enumerate([r"\Qa.b\E.*", "a{,2}", r"\pL+", r"[\w-.]", r"\141", "(?=a)", r"(a)\1", "a{2,1}"]):
        s.ask(pattern, joining(s, str(at), SubscribedTopicRegex=pattern), errors)


@scenario()
def topics_that_patterns_find(s):
    for word in NAMES:
        s.topic(word)
    for at, pattern in enumerate(PATTERNS):
        asked = joining(s, "a", SubscribedTopicNames=[], SubscribedTopicRegex=s.name(pattern))
        asked = asked.but(GroupId=s.name(f"group{at}"))
        # Kafka looks for the topics in the background.
        s.until(asked, lambda answer: answer["Assignment"] and answer["Assignment"]["TopicPartitions"])
        s.ask(pattern, asked, NO_EPOCHS)


@scenario("DescribeConfigs", "IncrementalAlterConfigs", "AlterConfigs")
def settings_of_a_consumer_group(s):
    s.topic("events")
    s.ask("an interval", change_configs(s.group, (SET, INTERVAL, "7000"), kind=GROUP))
    s.ask("a member gets it", joining(s, "a"), without("MemberEpoch"))
    shown = describe_configs(s.group, [SESSION, INTERVAL], GROUP)
    s.ask("as shown", shown, settings("Value", "ConfigSource", "ConfigType", "ReadOnly", "IsSensitive"))
    s.ask("with synonyms", shown.but(IncludeSynonyms=True), settings("Synonyms"))
    s.ask("only checked", alter_configs(s.group, {SESSION: "50000"}, GROUP).but(ValidateOnly=True))
    s.ask("named twice", change_configs(s.group, (SET, SESSION, "50000"), (SET, SESSION, "55000"), kind=GROUP))
    s.ask("a right and a wrong one", alter_configs(s.group, {SESSION: "50000", INTERVAL: "soon"}, GROUP))
    s.ask("nothing has changed", shown, VALUES)
    s.do(leaving(s, "a"))
    s.do(delete_groups(s.group))
    s.ask("after the group is deleted", shown, VALUES)
    s.ask("all anew", alter_configs(s.group, {SESSION: "50000"}, GROUP))
    s.ask("in the end", shown, VALUES)


@scenario()
def all_settings_of_a_group(s):
    s.ask("the defaults", describe_configs(s.group, None, GROUP), VALUES)
    reset = describe_configs(s.group, ["share.auto.offset.reset"], GROUP).but(IncludeSynonyms=True)
    s.ask("synonyms where brokers have no setting", reset, settings("Synonyms"))
    s.topic("events")
    s.do(joining(s, "a"))
    s.do(change_configs(s.name("planned"), (SET, SESSION, "50000"), kind=GROUP))
    own = s.only_own("ConfigResources", "ResourceName")
    s.ask("the groups that can have settings", request("ListConfigResources", ResourceTypes=[GROUP]), own)


@scenario()
def settings_of_a_group(s):
    def change(name, value, operation=SET):
        s.ask(f"{operation} {name}={value}", change_configs(s.group, (operation, name, value), kind=GROUP), errors)

    def shown(what, value):
        asked = describe_configs(s.group, [SESSION, "share.delivery.count.limit", "share.auto.offset.reset"], GROUP)
        s.until(asked, lambda answer: any(one["Value"] == value for one in answer["Results"][0]["Configs"]))
        s.ask(what, asked, VALUES)

    for value in "soon", "0", None, "50000":
        change(SESSION, value)
    shown("afterwards", "50000")
    change(SESSION, "1", APPEND)
    change("no.such.setting", "1")
    change("share.delivery.count.limit", "11")
    change("errors.deadletterqueue.topic.name", "__consumer_offsets")
    for value in "none", "by_duration:1h", "by_duration:-PT1H", "by_duration:P1DT1.5S":
        change("share.auto.offset.reset", value)
    change("share.auto.offset.reset", None, DELETE)
    s.ask("all anew", alter_configs(s.group, {"share.delivery.count.limit": "3"}, GROUP), errors)
    shown("in the end", "3")
    s.ask("no name", describe_configs("", [SESSION], GROUP), errors)
