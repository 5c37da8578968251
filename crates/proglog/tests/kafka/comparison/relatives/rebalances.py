"""Requests to a group in the midst of a rebalance, and static members that return or stay away."""

from comparison.members import Member, protocols, stable, wait_for_state
from comparison.requests import Topic, commit, committed, delete_groups, delete_offsets, describe_groups, request
from comparison.runs import scenario
from comparison.script import Script


def probe(s: Script, member: Member, topic: Topic) -> None:
    for asked in (
        describe_groups(s.group),
        member.heartbeat(),
        member.commit(topic, 2),
        committed(s.group, topic),
        delete_offsets(s.group, topic),
        delete_groups(s.group),
    ):
        s.ask(asked.name, asked)
    s.ask("ListGroups", request("ListGroups"), s.only_own("Groups", "GroupId"))
    s.ask("Heartbeat of an old generation", member.heartbeat().but(GenerationId=member.generation - 1))
    s.ask("OffsetCommit of no member", commit(s.group, topic, 3))


@scenario()
def preparing_a_rebalance(s: Script) -> None:
    topic, a, b = s.topic(), Member(s, "a"), Member(s, "b")
    stable(a)
    b.begin_join()
    wait_for_state(s, "PreparingRebalance")
    probe(s, a, topic)
    s.ask("SyncGroup", a.sync(a))
    s.ask("the awaited member leaves", a.leave())
    b.end_join("the other one leads")


@scenario()
def completing_a_rebalance(s: Script) -> None:
    topic, a, b = s.topic(), Member(s, "a"), Member(s, "b")
    stable(a)
    b.begin_join()
    wait_for_state(s, "PreparingRebalance")
    a.enter()
    b.end_join()
    probe(s, b, topic)
    b.enter("the follower repeats its JoinGroup")
    a.enter("the leader repeats its JoinGroup")
    waiting = s.send(b.sync())
    s.ask("the leader leaves", a.leave())
    s.hear("the follower's SyncGroup", waiting)


@scenario("JoinGroup 8+")
def a_static_leader_returns(s: Script) -> None:
    b = Member(s, "b", "pod-b")
    stable(Member(s, "a", "pod-a"), b)
    a = Member(s, "a", "pod-a")
    a.enter("JoinGroup")
    s.ask("SyncGroup", a.sync())
    s.ask("the follower's heartbeat", b.heartbeat())
    s.ask("the group", describe_groups(s.group))


@scenario()
def a_static_member_changes(s: Script) -> None:
    stable(Member(s, "a", "pod-a"))
    Member(s, "a", "pod-a", Protocols=protocols("range", topic="another")).enter("other topics")
    sticky = protocols("sticky", "range")
    Member(s, "a", "pod-a", Protocols=sticky).enter("another protocol")
    Member(s, "a", "pod-a", Protocols=sticky).enter("it returns before SyncGroup")


@scenario()
def missing_a_rebalance(s: Script) -> None:
    for kind, instance in {"static": "pod-a", "dynamic": None}.items():
        s.group = s.name(kind)
        a, b = Member(s, "a", instance, RebalanceTimeoutMs=5000), Member(s, "b", RebalanceTimeoutMs=5000)
        stable(a)
        b.enter(f"a {kind} leader stays away")
        s.do(b.sync(a, b))
        s.ask(f"the heartbeat of the {kind} one", a.heartbeat())
        if instance:
            returned = Member(s, "a", instance)
            returned.enter("the static one returns")
            s.ask("its share", returned.sync())
