"""Groups with members of both protocols, the removal of members, patterns, and the settings of groups."""

import struct

from comparison.codec import encode
from comparison.members import Member
from comparison.requests import APPEND, DELETE, GROUP, SET, alter_configs, change_configs, describe_configs, request
from comparison.runs import scenario
from comparison.views import VALUES, errors, without

BEAT = without("HeartbeatIntervalMs")
SESSION = "consumer.session.timeout.ms"


def joining(s, word, **fields):
    s.words.call(word, word)
    first = {"RebalanceTimeoutMs": 60_000, "SubscribedTopicNames": [s.name("events")], "TopicPartitions": []}
    return request("ConsumerGroupHeartbeat", GroupId=s.group, MemberId=word, **first).but(**fields)


def leaving(s, member="", instance=None):
    return request("LeaveGroup", GroupId=s.group, Members=[{"MemberId": member, "GroupInstanceId": instance}])


@scenario()
def a_live_group_is_upgraded(s):
    topic, classic = s.topic("events", partitions=2), Member(s, "classic", "old")
    both = {"AssignedPartitions": [{"Topic": topic.name, "Partitions": [0, 1]}], "UserData": None}
    assignment = struct.pack(">h", 0) + encode("ConsumerProtocolAssignment", 0, both)
    classic.enter()
    s.do(classic.sync().but(Assignments=[{"MemberId": classic.id, "Assignment": assignment}]))
    consumer = joining(s, "a", InstanceId="young", ServerAssignor="range")
    epoch = s.ask("a consumer joins", consumer, BEAT)["MemberEpoch"]
    s.ask("the classic heartbeat", classic.heartbeat())
    s.ask("a commit meanwhile", classic.commit(topic, 1))
    s.ask("a late sync", classic.sync())
    classic.enter("the classic member joins again")
    s.ask("its share", classic.sync())
    s.ask("the consumer's share", consumer.but(MemberEpoch=epoch), BEAT)
    s.ask("the next heartbeat", classic.heartbeat())
    s.ask("a commit of the future", classic.commit(topic, 1).but(GenerationIdOrMemberEpoch=99))
    s.ask("another protocol type", Member(s, "other", ProtocolType="connect").join(), errors)
    s.ask("removing an unknown instance", leaving(s, instance="nobody"))
    s.ask("removing with a wrong id", leaving(s, "x", "young"))
    s.ask("removing the consumer", leaving(s, instance="young"))
    s.ask("the heartbeat afterwards", classic.heartbeat())


@scenario()
def a_consumer_replaces_a_classic_member(s):
    s.topic("events")
    classic = Member(s, "classic", "pod")
    classic.enter()
    s.do(classic.sync())
    s.ask("it joins", joining(s, "a", InstanceId="pod"), without("HeartbeatIntervalMs", "MemberEpoch"))
    s.ask("the old one", classic.heartbeat())
    s.ask("removing it by its id", leaving(s, "a"))


@scenario()
def patterns_of_re2j(s):
    for at, pattern in enumerate([r"\Qa.b\E.*", "a{,2}", r"\pL+", r"[\w-.]", r"\141", "(?=a)", r"(a)\1", "a{2,1}"]):
        s.ask(pattern, joining(s, str(at), SubscribedTopicRegex=pattern), errors)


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
