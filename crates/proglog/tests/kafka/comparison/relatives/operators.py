"""What the tools of operators ask of one node."""

import hashlib
import struct

from comparison.access import HASHES, PASSWORD, log_in
from comparison.batches import batch
from comparison.requests import (
    BROKER,
    DELETE,
    SET,
    change_configs,
    commit,
    fetch,
    list_offsets,
    metadata,
    produce,
    request,
)
from comparison.runs import scenario
from comparison.views import errors, without


@scenario("ApiVersions 5+")
def expected_brokers(s):
    asked = request("ApiVersions", ClientSoftwareName="compare", ClientSoftwareVersion="1")
    asked = asked.but(ClusterId=s.do(metadata())["ClusterId"], NodeId=s.server.node)
    s.ask("this one", asked, errors)
    for field, value in (("NodeId", 9), ("NodeId", -1), ("ClusterId", "another"), ("ClusterId", None)):
        s.ask(f"{field} {value}", asked.but(**{field: value}), errors, on=s.connect())


@scenario("ListOffsets 7+")
def offsets_of_tiers(s):
    topic = s.filled(batch(3), settings={"remote.storage.enable": "false"})
    for time in range(-7, -3):
        s.ask(f"time {time}", list_offsets(topic, time))


@scenario("DescribeTopicPartitions")
def pages_of_partitions(s):
    a, b = s.topic("a", 3).name, s.topic("b", 2).name
    both = request("DescribeTopicPartitions", Topics=[{"Name": name} for name in (b, a, b)])
    for limit in (0, 2, 3, 4, 5, 2000):
        s.ask(f"at most {limit}", both.but(ResponsePartitionLimit=limit))
    for word, index in (("a", 1), ("a", 3), ("a", -1), ("b", 1), ("c", 0)):
        s.ask(f"from {word} {index}", both.but(Cursor={"TopicName": s.name(word), "PartitionIndex": index}))
    s.ask("unknown and impossible names", both.but(Topics=[{"Name": s.missing.name}, {"Name": s.name("a b")}]))
    s.ask("all topics", both.but(Topics=[]), s.only_own("Topics", "Name"))
    s.ask("without a right", both, on=log_in(s))


@scenario("ListConfigResources")
def what_has_settings(s):
    s.topic()
    for kinds in ([], [2], [16, 32], [3]):
        asked = request("ListConfigResources", ResourceTypes=kinds)
        s.ask(f"kinds {kinds}", asked, s.only_own("ConfigResources", "ResourceName"))
    s.ask("brokers", asked.but(ResourceTypes=[4, 8]))
    throttle = "replica.alter.log.dirs.io.max.bytes.per.second"
    for word, change in {"set": (SET, throttle, "9000000000"), "remove": (DELETE, throttle, None)}.items():
        s.ask(f"{word} a throttle", change_configs(str(s.server.node), change, kind=BROKER))


@scenario("DescribeUserScramCredentials", "AlterUserScramCredentials")
def passwords(s):
    user = s.name("user")

    def put(mechanism, password=PASSWORD, **fields):
        salted = hashlib.pbkdf2_hmac([*HASHES.values()][mechanism - 1], password.encode(), b"salt", 8192)
        one = {"Name": user, "Mechanism": mechanism, "Iterations": 8192, "Salt": b"salt", "SaltedPassword": salted}
        return request("AlterUserScramCredentials", Upsertions=[one | fields])

    def remove(mechanism):
        return request("AlterUserScramCredentials", Deletions=[{"Name": user, "Mechanism": mechanism}])

    shown = request("DescribeUserScramCredentials", Users=[{"Name": user}])
    for what, change in {
        "set one": put(1),
        "set the other": put(2),
        "replace one": put(1, "another"),
        "remove the other": remove(2),
        "remove it again": remove(2),
        "remove the last": remove(1),
    }.items():
        s.ask(what, change)
        s.ask(f"shown after: {what}", shown)
        s.ask(f"all after: {what}", shown.but(Users=None), s.only_own("Results", "User"))
        for mechanism in HASHES:
            log_in(s, f"{mechanism} after: {what}", mechanism, user)
    for field, value in (
        ("Name", ""),
        ("Name", f"{user}@x"),
        ("Mechanism", 3),
        ("Iterations", 4095),
        ("Iterations", 16385),
    ):
        s.ask(f"{field} {value!r}".replace(s.prefix, ""), put(1, **{field: value}))
    s.ask("set twice", put(1) + put(2))
    s.ask("shown twice", shown + shown)
    for asked in (put(1), shown):
        s.ask(f"{asked.name} without a right", asked, on=log_in(s))


@scenario("DescribeClientQuotas", "AlterClientQuotas", "UpdateFeatures", "AlterReplicaLogDirs")
def quotas_features_and_directories(s):
    s.ask("all quotas", request("DescribeClientQuotas"))
    for word in ("set", "remove"):
        ops = [{"Key": "producer_byte_rate", "Value": 1000.0, "Remove": word == "remove"}]
        entry = {"Entity": [{"EntityType": "user", "EntityName": s.name("user")}], "Ops": ops}
        s.ask(f"{word} a quota", request("AlterClientQuotas", Entries=[entry], ValidateOnly=True))
    for feature, level in (("group.version", 1), ("group.version", 9), ("no.version", 1)):
        asked = request("UpdateFeatures", FeatureUpdates=[{"Feature": feature, "MaxVersionLevel": level}])
        s.ask(f"{feature} {level}", asked, errors)
    topics, own = (
        [{"Name": s.topic().name, "Partitions": [0]}],
        s.do(request("DescribeLogDirs"))["Results"][0]["LogDir"],
    )
    for what, path in {"the same directory": own, "another directory": "/elsewhere"}.items():
        s.ask(what, request("AlterReplicaLogDirs", Dirs=[{"Path": path, "Topics": topics}]))


TOKENS = [f"{verb}DelegationToken" for verb in ("Create", "Renew", "Expire", "Describe")]


@scenario(*TOKENS)
def delegation_tokens(s):
    user = log_in(s)
    for name in TOKENS:
        s.ask(name, request(name), on=user)


@scenario()
def the_topic_of_offsets(s):
    topic = s.topic()
    s.do(commit(s.group, topic, 41))
    offsets = s.find("__consumer_offsets")
    s.ask("Metadata", metadata(offsets.name), without("Brokers", "LeaderEpoch"))
    s.ask("a record for it", produce(offsets, batch()))
    key = b"\0\1" + b"".join(struct.pack(">h", len(name)) + name.encode() for name in (s.group, topic.name)) + bytes(4)

    def shown(answer):
        after = (answer["Responses"][0]["Partitions"][0]["Records"] or b"").partition(key)[2]
        # The length and the version of the value come first.
        return {"Offset": int.from_bytes(after[3:11])}

    everything = fetch(offsets, PartitionMaxBytes=50 << 20).but(MaxBytes=50 << 20)
    s.until(everything, lambda answer: shown(answer)["Offset"] > 0)
    s.ask("the commit", everything, shown)
