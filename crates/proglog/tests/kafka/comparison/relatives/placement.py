"""Three nodes: who has and leads a partition. Requests go to node 1, and node 3 is down at the end."""

from comparison.batches import batch
from comparison.requests import Topic, create_partitions, create_topic, fetch, list_offsets, metadata, produce, request
from comparison.runs import scenario
from comparison.views import NO_SETTINGS, without

WRONG = {"no nodes": [], "an unknown node": [1, 9], "a negative node": [1, -2], "a node twice": [1, 1]}
NO_PORTS = without("Port")


def assigned(name, *nodes):
    assignments = [{"PartitionIndex": index, "BrokerIds": ids} for index, ids in enumerate(nodes)]
    return create_topic(name, -1, {"min.insync.replicas": "1"}, ReplicationFactor=-1, Assignments=assignments)


def partitions(answer):
    return sorted(answer["Topics"][0]["Partitions"], key=lambda one: one["PartitionIndex"])


def placement(answer):
    """As text, since the order counts."""
    return {"Replicas": str([one["ReplicaNodes"] for one in partitions(answer)])}


def wait_for_leader(s, topic, leader):
    s.until(metadata(topic.name), lambda answer: [one["LeaderId"] for one in partitions(answer)][:1] == [leader])


def placed(s, *nodes):
    topic = Topic(s.name("events"), s.do(assigned(s.name("events"), *nodes))["Topics"][0]["TopicId"])
    wait_for_leader(s, topic, nodes[0][0])
    return topic


def reassign(topic, nodes, index=0):
    topics = [{"Name": topic.name, "Partitions": [{"PartitionIndex": index, "Replicas": nodes}]}]
    return request("AlterPartitionReassignments", Topics=topics)


def moving(topic):
    return request("ListPartitionReassignments", Topics=[{"Name": topic.name, "PartitionIndexes": [0, 7]}])


def elect(topic):
    return request("ElectLeaders", TopicPartitions=[{"Topic": topic.name, "Partitions": [0, 7]}])


@scenario(nodes=3)
def assignments(s):
    for what, nodes in (WRONG | {"another number of nodes": [1]}).items():
        s.ask(f"a topic with {what}", assigned(s.name("wrong"), [1, 2], nodes), NO_SETTINGS)
    s.ask("a dry run", assigned(s.name("dry"), [3, 2]).but(validateOnly=True), without("Configs", "TopicId"))
    topic = placed(s, [2, 1], [2, 3])
    for what, nodes in (WRONG | {"another number of nodes": [1], "sound nodes": [3, 1]}).items():
        s.ask(f"a partition with {what}", create_partitions(topic, 3, [nodes]))
    s.ask("the nodes", metadata(topic.name), placement)


@scenario("AlterPartitionReassignments", "ElectLeaders", nodes=3)
def reassignments(s):
    topic = placed(s, [1, 2])
    s.until(produce(topic, batch(3)))
    for what, nodes in (WRONG | {"nothing to cancel": None}).items():
        s.ask(what, reassign(topic, nodes))
    s.ask("an unknown topic and partition", reassign(s.missing, [1]) + reassign(topic, [1], 7))
    s.ask("an election that is not needed", elect(topic) + elect(s.missing))
    s.ask("an unclean one", elect(topic).but(ElectionType=1))
    s.ask("an unknown kind", elect(topic).but(ElectionType=7))
    s.ask("more replicas, though that is barred", reassign(topic, [1, 2, 3]).but(AllowReplicationFactorChange=False))
    for nodes in ([3, 2], [2, 3], [1]):
        s.until(moving(topic), lambda answer: not answer["Topics"])
        s.ask(f"to {nodes}", reassign(topic, nodes))
        s.until(metadata(topic.name), lambda answer, nodes=nodes: partitions(answer)[0]["ReplicaNodes"] == nodes)
        s.ask(None, elect(topic))
        wait_for_leader(s, topic, nodes[0])
    s.until(list_offsets(topic))
    s.ask("the records", fetch(topic))


@scenario("Produce 9+", "Fetch 15+", nodes=3)
def hints_at_the_leader(s):
    topic = placed(s, [2, 3])
    s.ask("for a producer", produce(topic, batch()), NO_PORTS)
    s.ask("for a consumer", fetch(topic), NO_PORTS)


@scenario("DescribeQuorum", nodes=3)
def the_quorum(s):
    def members(answer):
        one = answer["Topics"][0]["Partitions"][0]
        ends = {voter["ReplicaId"]: voter["LogEndOffset"] for voter in one["CurrentVoters"]}
        seen = {"Voters": list(ends), "LeaderHasAll": ends[one["LeaderId"]] >= one["HighWatermark"] > 0}
        return seen | {"Observers": one["Observers"], "Nodes": [node["NodeId"] for node in answer.get("Nodes", [])]}

    for name, view in {"__cluster_metadata": members, "another": None}.items():
        s.ask(
            name, request("DescribeQuorum", Topics=[{"TopicName": name, "Partitions": [{"PartitionIndex": 0}]}]), view
        )


@scenario(nodes=3, is_last=True)
def a_dead_node(s):
    topic, alone, first = placed(s, [1, 2]), Topic(s.name("alone")), Topic(s.name("first"))
    s.do(assigned(alone.name, [3]) + assigned(first.name, [3, 1, 2]))
    wait_for_leader(s, alone, 3)
    s.server.stop_last_node()
    s.until(metadata(), lambda answer: len(answer["Brokers"]) == 2)
    s.until(metadata(first.name), lambda answer: partitions(answer)[0]["LeaderId"] in (1, 2))
    s.ask("fenced brokers", request("DescribeCluster", IncludeFencedBrokers=True), without("Port", "ControllerId"))
    s.ask("a topic on it alone", assigned(s.name("a"), [3]), NO_SETTINGS)
    s.ask("a topic on it and one more", assigned(s.name("b"), [3, 1]), NO_SETTINGS)
    s.ask("a topic on it and two more", assigned(s.name("c"), [3, 1, 2]), NO_SETTINGS)
    s.ask("a preferred election", elect(first))
    s.ask("an unclean election", elect(alone).but(ElectionType=1))
    for what, nodes in {"a move to it": [1, 3], "another meanwhile": [3, 1], "cancelled": None, "again": None}.items():
        s.ask(what, reassign(topic, nodes))
        s.ask(f"listed after: {what}", moving(topic))
        s.ask(f"nodes after: {what}", metadata(topic.name), placement)
        s.ask(f"a record after: {what}", produce(topic, batch()))
