"""What a user gets who has logged in, and has no rights or a single one."""

from comparison import access
from comparison.access import create_acl, delete_acls, describe_acls, log_in
from comparison.batches import batch
from comparison.connection import Connection
from comparison.members import Member
from comparison.requests import (
    BROKER,
    DELETE,
    SET,
    Request,
    Topic,
    all_committed,
    alter_configs,
    change_configs,
    commit,
    committed,
    create_partitions,
    create_topic,
    delete_groups,
    delete_offsets,
    delete_records,
    delete_topics,
    describe_configs,
    describe_groups,
    describe_log_dirs,
    end_of_epoch,
    fetch,
    find_coordinator,
    init_producer_id,
    list_offsets,
    metadata,
    metadata_by_id,
    produce,
    request,
)
from comparison.runs import scenario
from comparison.script import Script
from comparison.views import NO_BROKERS, errors, settings, without


def about_a_topic(topic: Topic) -> list[Request]:
    change = change_configs(topic.name, (SET, "retention.ms", "604800001"))
    return [
        produce(topic, batch()),
        fetch(topic),
        list_offsets(topic),
        end_of_epoch(topic, topic.epoch),
        describe_configs(topic.name, ["cleanup.policy"]),
        alter_configs(topic.name, {}),
        change,
        create_partitions(topic, 2),
        delete_records(topic, 0),
        create_topic(topic.name),
        delete_topics(topic.name),
    ]


def about_a_group(s: Script, topic: Topic) -> list[Request]:
    a = Member(s, "a")
    a.id, a.generation = "made-up", 1
    return [
        find_coordinator(s.group),
        a.join(),
        a.sync(),
        a.heartbeat(),
        a.leave(),
        commit(s.group, topic, 2),
        committed(s.group, topic),
        delete_offsets(s.group, topic),
        delete_groups(s.group),
    ]


def about_the_cluster(s: Script) -> list[Request]:
    name, node = s.name("unused"), str(s.server.node)
    change = change_configs("", (DELETE, "log.retention.ms", None), kind=BROKER).but(ValidateOnly=True)
    return [
        describe_acls(name),
        create_acl(name),
        delete_acls(name),
        describe_log_dirs(s.missing, 0),
        describe_configs(node, ["num.partitions"], BROKER),
        change,
        create_topic(name).but(validateOnly=True),
        init_producer_id(),
    ]


def try_all(s: Script, what: str, requests: list[Request], user: Connection) -> None:
    """One step, which has the errors of each of these requests."""
    *first, last = requests
    seen = {one.name: errors(s.ask(None, one, on=user))["Errors"] for one in first}
    s.ask(what, last, lambda answer: seen | {last.name: errors(answer)["Errors"]}, on=user)


@scenario()
def no_rights(s: Script) -> None:
    topic, user = s.filled(batch()), log_in(s)
    s.do(commit(s.group, topic, 1))
    for asked in (metadata(topic.name), describe_groups(s.group), *about_a_group(s, topic), *about_a_topic(topic)):
        s.ask(asked.name, asked, NO_BROKERS, on=user)
    s.ask("Metadata by id", metadata_by_id(topic), NO_BROKERS, on=user)
    s.ask(
        "Metadata of all topics",
        metadata().but(Topics=None),
        lambda answer: NO_BROKERS(s.only_own("Topics", "Name")(answer)),
        on=user,
    )
    s.ask("ListGroups", request("ListGroups"), s.only_own("Groups", "GroupId"), on=user)
    try_all(s, "an unknown topic", [metadata(s.missing.name), *about_a_topic(s.missing)], user)
    try_all(
        s,
        "a transactional id",
        [find_coordinator(s.group).but(KeyType=1), init_producer_id().but(TransactionalId=s.group)],
        user,
    )


@scenario()
def one_right_on_a_topic(s: Script) -> None:
    user = log_in(s)
    for right in "READ WRITE CREATE DELETE ALTER DESCRIBE DESCRIBE_CONFIGS ALTER_CONFIGS ALL".split():
        topic = s.filled(batch(), word=right)
        s.ask(None, create_acl(topic.name, getattr(access, right)))
        shown = metadata(topic.name).but(IncludeTopicAuthorizedOperations=True)
        s.ask(f"operations with {right}", shown, without("Brokers", "Partitions"), on=user)
        try_all(s, f"requests with {right}", about_a_topic(topic), user)
    s.do(create_acl(s.name("new"), access.CREATE) + create_acl(s.missing.name, access.DESCRIBE))
    s.ask("a new topic with CREATE", create_topic(s.name("new")), settings("Value", names=("cleanup.policy",)), on=user)
    s.ask("first use with DESCRIBE", metadata(s.missing.name).but(AllowAutoTopicCreation=True), NO_BROKERS, on=user)


@scenario()
def one_right_on_a_group(s: Script) -> None:
    topic, hidden, user = s.topic(), s.topic("hidden"), log_in(s)
    s.do(create_acl(topic.name))
    for right in ("DELETE", "DESCRIBE", "READ"):
        s.group = s.name(right)
        s.do(commit(s.group, topic, 1))
        s.do(create_acl(s.group, getattr(access, right), access.ON_GROUP))
        s.ask(f"operations with {right}", describe_groups(s.group).but(IncludeAuthorizedOperations=True), on=user)
        try_all(s, f"requests with {right}", about_a_group(s, topic), user)
    s.ask("ListGroups", request("ListGroups"), s.only_own("Groups", "GroupId"), on=user)
    s.do(commit(s.group, hidden, 1))
    s.do(create_acl(s.group, access.ALL, access.ON_GROUP))
    s.ask("all offsets, one of a hidden topic", all_committed(s.group), on=user)
    for asked in (
        commit(s.group, hidden, 3) + commit(s.group, topic, 3),
        committed(s.group, hidden),
        delete_offsets(s.group, hidden),
    ):
        s.ask(f"{asked.name} with a hidden topic", asked, on=user)


@scenario()
def one_right_on_the_cluster(s: Script) -> None:
    user, principal = log_in(s, user=access.OPERATOR), f"User:{access.OPERATOR}"
    for right in "nothing CREATE ALTER DESCRIBE DESCRIBE_CONFIGS ALTER_CONFIGS IDEMPOTENT_WRITE".split():
        if right != "nothing":
            s.ask(None, create_acl("kafka-cluster", getattr(access, right), access.ON_CLUSTER, Principal=principal))
        s.ask(
            f"operations with {right}",
            request("DescribeCluster", IncludeClusterAuthorizedOperations=True),
            NO_BROKERS,
            on=user,
        )
        try_all(s, f"requests with {right}", about_the_cluster(s), user)
        s.do(delete_acls("kafka-cluster", PrincipalFilter=principal))


@scenario()
def hosts_and_denials(s: Script) -> None:
    user = log_in(s)
    for word, rules in {
        "this-host": [{"Host": "127.0.0.1"}],
        "another-host": [{"Host": "192.0.2.1"}],
        "all-but-read": [{"Operation": access.ALL}, {"PermissionType": access.DENY}],
        "read-but-not-describe": [{}, {"Operation": access.DESCRIBE, "PermissionType": access.DENY}],
    }.items():
        topic = s.topic(word)
        for rule in rules:
            s.ask(None, create_acl(topic.name, **rule))
        try_all(s, word, [metadata(topic.name), fetch(topic)], user)
