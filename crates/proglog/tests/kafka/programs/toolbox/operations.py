"""The tools for settings, access, placement and the cluster. They use the topics of records.py."""

import json
import re

from .records import CONSUME, TWO_IN_SYNC
from .views import FEATURES, FIXED_LEVELS, READ_ONLY, only, without


def settings(run):
    topic, plain = "configs --entity-type topics --entity-name load", without(r" synonyms=.*")
    run(f"{topic} --alter --add-config retention.ms=3600000,cleanup.policy=[compact,delete]")
    run(f"{topic} --describe", plain)
    run(f"{topic} --describe --all", only(r" ((?:retention.ms|cleanup.policy|compression.type|segment.ms)=\S+) sens"))
    run(f"{topic} --alter --delete-config cleanup.policy")
    run(f"{topic} --alter --add-config retention.ms=soon", status=1)
    run(f"{topic} --describe", plain)
    run("configs --entity-type topics --describe", only(r"configs for topic (?!__transaction_state)\S+"))
    run("configs --broker 1 --describe")
    run(
        "configs --broker 2 --describe --all",
        only(r" ((?:node.id|broker.rack|num.partitions|auto.create\S+)=\S+) sens"),
    )
    run("configs --broker 1 --alter --add-config num.io.threads=9", lsfs=READ_ONLY)
    run("configs --broker-defaults --alter --add-config log.cleaner.backoff.ms=20000", lsfs=READ_ONLY)
    run("configs --broker-logger 1 --describe", only("configs for broker-logger 1"))
    run("configs --broker-logger 1 --alter --add-config root=WARN", lsfs=READ_ONLY)
    run("configs --group modern --describe")
    run("configs --group modern --alter --add-config consumer.session.timeout.ms=50000")
    run("configs --entity-type clients --describe")
    run("configs --client greedy --alter --add-config producer_byte_rate=1024")
    run("configs --client greedy --describe")
    run("configs --client greedy --alter --delete-config producer_byte_rate")


def _replicas(text):
    """Each node's partitions, and whether they hold anything."""
    return (
        sorted(
            (node["broker"], folder["error"], each["partition"], each["size"] > 0, each["isFuture"])
            for line in re.findall(r"(?m)^\{.*", text)
            for node in json.loads(line)["brokers"]
            for folder in node["logDirs"]
            for each in folder["partitions"]
        )
        or None
    )


def cluster(run):
    run("cluster cluster-id")
    run("cluster list-endpoints")
    run("broker-api-versions", only(r"(?m)^127.*|(?:Produce|Fetch|Metadata|ListOffsets)\(\d\).*\]"))
    run("log-dirs --describe --topic-list table", _replicas)
    run("log-dirs --describe --topic-list table,paid --broker-list 2", _replicas)
    run("metadata-quorum describe --status", only(r'(?m)^\w+:|"id": \d'))
    run("metadata-quorum describe --replication", only(r"(?m)^\d |Leader|Follower|Observer"))
    run("features describe", lsfs=FEATURES)
    run("features upgrade --feature transaction.version=2 --dry-run")
    run("features downgrade --feature group.version=0 --dry-run", lsfs=FIXED_LEVELS)


def _move(run, nodes, option="", plan=None):
    """Returns the plan for the way back, as the tool prints it."""
    plan = plan or run.plan("moved", nodes)
    text = run(f"{plan} --execute {option}", without(r',"log_dirs":\[.*?\]|(?<=directory to )\S+'))
    run(f"{plan} --verify", without(r"(?<=on brokers).*"), until="partition moved-0 is completed")
    # Only Kafka may still need the election, so its effect is compared.
    run("leader-election --election-type preferred --topic moved --partition 0", only("moved-0"))
    run("topics --describe --topic moved", until=rf"Leader: {nodes[0]} Replicas: \S+ Isr: (\d,?){{{len(nodes)}}} ")
    return json.loads(re.search(r"(?m)^\{.*", text)[0])


def placement(run):
    run(f"topics --create --topic moved --replica-assignment 1:2 {TWO_IN_SYNC}")
    run("console-producer --topic moved", stdin="one\ntwo\n")
    wanted = run.file("topics", topics=[{"topic": "moved"}])
    generate = f"reassign-partitions --generate --topics-to-move-json-file {wanted} --broker-list 2,3"
    run(generate, without(r',"log_dirs":\[.*?\]|2,3|3,2'))
    back = run.file("back", **_move(run, [3, 2]))
    _move(run, [2, 1, 3], "--throttle 10000000")
    _move(run, [3, 2])
    _move(run, [1, 2], plan=f"reassign-partitions --reassignment-json-file {back}")
    run(f"{CONSUME} --topic moved --partition 0 --offset earliest --max-messages 2")
    run("reassign-partitions --list")
    run(f"{run.plan('moved', [1, 9])} --execute", status=1)
    run(f"{run.plan('missing', [1])} --execute", status=1)
    wider = f"{run.plan('moved', [1, 2, 3])} --execute --disallow-replication-factor-change"
    run(wider, only("Error reassigning|moved-0:"), status=1)
    run("leader-election --election-type preferred --all-topic-partitions", without(r"Successfully.*"))
    run("leader-election --election-type unclean --topic moved --partition 0")
    run("leader-election --election-type preferred --topic missing --partition 0", status=1)


def passwords(run):
    user = "configs --entity-type users --entity-name alice"
    run(f"{user} --alter --add-config SCRAM-SHA-256=[iterations=8192,password=first-secret]")
    run(f"{user} --alter --add-config SCRAM-SHA-512=[password=second-secret]")
    run(f"{user} --describe", only(r"SCRAM-SHA-\d+=iterations=\d+"))
    run(f"{user} --alter --add-config SCRAM-SHA-256=[iterations=1,password=first-secret]", status=1)
    run(f"{user} --alter --delete-config SCRAM-SHA-256")
    run(f"{user} --alter --delete-config SCRAM-SHA-256", status=1)
    run("configs --entity-type users --describe")
    run(f"{user} --alter --delete-config SCRAM-SHA-512")
    run(f"{user} --describe")
    run(f"{user} --alter --add-config consumer_byte_rate=1024")
    run(f"{user} --describe")


def acls(run):
    run("acls --list")
    run("acls --add --allow-principal User:ANONYMOUS --operation All --cluster", settle=False)
    # These nodes of lsfs have no super users, so the caller needs rules.
    run.call("acls --add --allow-principal User:ANONYMOUS --operation All --topic * --group *")
    others = without(r"(?i).*User:anonymous.*")
    rules = [
        "--allow-principal User:shop --producer --topic orders",
        "--allow-principal User:till --producer --idempotent --topic paid --transactional-id till",
        "--allow-principal User:report --consumer --topic ord --group rep --resource-pattern-type prefixed",
        "--allow-principal User:report --operation Read --topic table --allow-host 127.0.0.2",
        "--deny-principal User:* --operation Write --topic table --deny-host 127.0.0.3",
        "--allow-principal User:ops --operation DescribeConfigs --operation AlterConfigs --topic orders --cluster",
        "--allow-principal User:ops --operation Create --operation Alter --operation ClusterAction --cluster",
    ]
    for rule in rules:
        run(f"acls --add {rule}")
    for option in "", "--cluster", "--principal User:report", "--topic orders --resource-pattern-type match":
        run(f"acls --list {option}", others)
    for rule in *rules[1:4], "--topic orders":
        run(f"acls --remove --force {rule}")
    run("acls --list", others)


def with_a_dead_node(run):
    run("topics --create --topic lonely --replica-assignment 3")
    run("topics --create --topic strict --replica-assignment 1:2:3 --config min.insync.replicas=3")
    run.kill(3)
    run.wait_for_nodes(2)
    run("cluster list-endpoints")
    run("cluster list-endpoints --include-fenced-brokers")
    describe, any_leader = "topics --describe --topic", without(r"Leader: [12]| Elr:.*")
    run(f"{describe} orders --under-replicated-partitions", any_leader, until=r"(?s)(Isr: [12],[12] .*){3}")
    run(f"{describe} orders|strict --under-min-isr-partitions", any_leader, until=r"\A.*strict.*Isr: \d,\d .*\n\Z")
    run(f"{describe} orders|lonely --unavailable-partitions", any_leader, until=r"\A.*lonely.*\n\Z")
    # Kafka may put a replica of the first on the dead node, and then refuses writes.
    run("topics --create --topic anywhere --replication-factor 2")
    run("topics --create --topic late --replica-assignment 1:2")
    run("console-producer --topic late", stdin="still here\n")
    run(f"{CONSUME} --topic late --from-beginning --max-messages 1 --group late")
    run("topics --create --topic nowhere --replica-assignment 3", status=1)
    run("consumer-groups --list", without(r"test-group-\S+|console-consumer-\S+"))
    run("consumer-groups --describe --group billing")
    run("get-offsets --topic orders")
    run("log-dirs --describe --topic-list table", _replicas)
    run("metadata-quorum describe --status", only(r'(?m)^\w+:|"id": \d'))
    run("leader-election --election-type preferred --topic orders --partition 2", status=1)
    run("leader-election --election-type unclean --topic lonely --partition 0", status=1)
    # The tool refuses a node that it does not see, and only such a move stays in progress on both sides.
    plan = run.plan("moved", [1, 3])
    run(f"{plan} --execute", status=1)
    run.reassign("moved", [1, 3])
    run("reassign-partitions --list")
    run(f"{plan} --verify")
    run(f"{describe} moved")
    run(f"{run.plan('moved', [2, 1])} --execute", status=1)
    # To clear throttles, the tool would wait a minute for the dead node.
    run(f"{plan} --cancel --preserve-throttles")
    run("reassign-partitions --list", until="No partition")
    run(f"{describe} moved")
