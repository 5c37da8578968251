"""The tools for topics, records, groups and transactions. Each function builds on those before it."""

import json
import re

from confluent_kafka import Consumer, Producer

from .session import PATIENCE, must
from .views import only, without

START_MS = 1_700_000_000_000  # 2023-11-14T22:13:20
CONSUME = f"console-consumer --timeout-ms {PATIENCE}000"
TWO_IN_SYNC = "--config min.insync.replicas=2"


def topics(run):
    create, describe = "topics --create --topic", "topics --describe --topic"
    run(f"{create} orders --replica-assignment 1:2:3,2:3:1,3:1:2 --config retention.ms=-1 {TWO_IN_SYNC}")
    run(f"{create} pair --replica-assignment 1:2 {TWO_IN_SYNC}")
    run(f"{create} table --config cleanup.policy=compact --config compression.type=lz4 {TWO_IN_SYNC}")
    run(f"{create} spread --partitions 3 --replication-factor 2")
    run(f"{create} load")
    # lsfs has this one from the start, for gRPC.
    run.call(f"{create} default --if-not-exists")
    run(f"{create} orders --if-not-exists")
    run(f"{create} orders", status=1)
    for bad in "a/b", "x --replication-factor 4", "x --config no=1", "x --replica-assignment 1:9":
        run(f"{create} {bad}", status=1)
    run("topics --list")
    text = run(f"{describe} orders", until=r"(?s)(Leader: (\d) Replicas: \2\S+ Isr: \d,\d,\d.*){3}")
    run("topics --describe --topic-id {id}", id=re.search(r"TopicId: (\S+)", text)[1])
    run(f"{describe} orders --partition-size-limit-per-response 1")
    run(f"{describe} table --topics-with-overrides")
    run(f"{describe} orders|pair --at-min-isr-partitions", until=r"\A.*pair.*\n\Z")
    run(f"{describe} missing", status=1)
    run("topics --alter --topic spread --partitions 4")
    run("topics --alter --topic spread --partitions 2", status=1)
    run(f"{describe} spread", only(r"Partition\w*: \d|ReplicationFactor: \d"))
    run("topics --alter --topic pair --partitions 2 --replica-assignment 1:2,2:3")
    run(f"{describe} pair", until=r"Leader: 2 Replicas: 2,3 Isr: \d,\d")
    run("topics --delete --topic spr.*")
    run("topics --delete --topic spread", status=1)
    run("topics --delete --topic spread --if-exists")


def console_clients(run):
    producer = Producer(run.client({"enable.idempotence": True}))
    for number in range(30):
        producer.produce("orders", f"order-{number}", partition=number % 3, timestamp=START_MS + 1000 * number)
    producer.flush(PATIENCE)
    produce = "console-producer --topic table --reader-property parse.key=true"
    run(f"{produce} --reader-property null.marker=NULL", stdin="a\t1\nb\tNULL\n")
    run(f"{produce} --reader-property parse.headers=true", stdin="h:1,i:2\tc\t3\n")
    run(f"{produce} --compression-codec zstd", stdin="d\t4\n")
    shown = " ".join(f"--formatter-property print.{each}=true" for each in ("key", "headers", "offset"))
    run(f"{CONSUME} --topic table --from-beginning --max-messages 4 --group reader {shown}")
    run(f"{CONSUME} --topic orders --partition 1 --offset 7 --max-messages 3")
    everything = f"{CONSUME} --from-beginning --max-messages 30"
    run(f"{everything} --include ord.* --group billing")
    run(f"{everything} --topic orders --group modern --command-property group.protocol=consumer")


def offsets(run):
    for time in "latest", "earliest", START_MS + 10_000, "max-timestamp", "earliest-local", "latest-tiered":
        run(f"get-offsets --topic orders --time {time}")
    run("get-offsets --topic-partitions orders:1-3,table:0")
    run("get-offsets --topic missing", status=1)


def groups(run):
    member = Consumer(run.client({"group.id": "live", "client.id": "member", "auto.offset.reset": "earliest"}))
    member.subscribe(["table"])
    for _ in range(4):
        must(lambda: member.poll(1) is not None, "a record")
    member.commit(asynchronous=False)
    for option in "", "--state", "--state stable", "--type", "--type consumer":
        run(f"consumer-groups --list {option}")
    for option in "", "--consumer", "--group-type classic":
        run(f"groups --list {option}")
    anywhere = without(r"member-\S+|127.0.0.1:PORT\d \(\d\)")
    for option in "", "--members", "--members --verbose", "--state":
        run(f"consumer-groups --describe --group live {option}", anywhere)
    run("consumer-groups --describe --group modern --state", anywhere)
    run("consumer-groups --describe --all-groups", anywhere)
    run("consumer-groups --describe --group missing")
    _offsets_topic(run)
    run("consumer-groups --reset-offsets --group live --topic table --to-earliest --execute")
    run("consumer-groups --delete-offsets --group live --topic table")
    run("consumer-groups --delete --group live")
    member.close()
    run("consumer-groups --delete --group live")
    run("consumer-groups --delete --group missing")


def _offsets_topic(run):
    def newest(text):
        """Kafka has each state of the group and lsfs may skip some, so the last one counts."""
        last = [each for each in re.split(r'(?=\{"key")', text) if '"group":"live"' in each][-1:]
        # An offset has version 3 in lsfs. Version 4 only adds the topic's id.
        varying = r',?"(version|\w+Timestamp|leaderEpoch|topicId)":[^,}]+|member-[^"]+'
        return [re.sub(varying, "", each[: json.JSONDecoder().raw_decode(each)[1]]) for each in last] or None

    run("topics --list", until="__consumer_offsets")
    run("topics --list --exclude-internal")
    read = "console-consumer --topic __consumer_offsets --partition 0 --offset earliest --timeout-ms 1000"
    read += " --formatter org.apache.kafka.tools.consumer"
    run(f"{read}.OffsetsMessageFormatter", newest, until=r'"live"[^}]*}},"value":[^}]*"offset":4')
    run(f"{read}.GroupMetadataMessageFormatter", newest, until=r'"clientId":"member"[^}]*"assignment":"\w')


def resets(run):
    reset = "consumer-groups --reset-offsets --group billing"
    times = "to-datetime 2023-11-14T22:13:30.000", "by-duration PT1H"
    for target in "to-earliest", "to-latest", *times, "to-offset 99", "to-offset 5", "shift-by -2", "to-current":
        run(f"{reset} --topic orders --{target} --execute")
    run(f"{reset} --all-topics --to-earliest --dry-run")
    (run.folder / "offsets.csv").write_text(run(f"{reset} --topic orders:0,1 --to-offset 7 --dry-run --export"))
    run(f"{reset} --from-file offsets.csv --execute")
    run("consumer-groups --describe --group billing")
    run("consumer-groups --delete-offsets --group billing --topic orders:0")
    run("consumer-groups --describe --group billing")
    run("topics --create --topic billing-KSTREAM-AGGREGATE-STATE-STORE-0000000001-changelog")
    for option in "--dry-run", "--force":
        run(f"streams-application-reset --application-id billing --input-topics orders {option}")
    run.settle()
    run("topics --list --topic billing.*")
    run("consumer-groups --describe --group billing")


def deleting_records(run):
    for topic, partition, offset in ("orders", 0, 4), ("orders", 1, -1), ("orders", 2, 99), ("table", 0, 1):
        cut = {"topic": topic, "partition": partition, "offset": offset}
        run(f"delete-records --offset-json-file {run.file(f'{topic}-before-{offset}', partitions=[cut])}")
    run("get-offsets --topic orders|table --time earliest")


def load_tests(run):
    run("verifiable-producer --topic load --max-messages 10", only(r'"(?:offset|sent|acked)":\d+'))
    run("verifiable-consumer --topic load --max-messages 10 --group-id verify", only(r'"offset":10}\],"success":true'))
    run("producer-perf-test --topic load --num-records 90 --record-size 100 --throughput -1", only(r"(\d+) rec.*99th"))
    run("consumer-perf-test --topic load --num-records 100 --group perf", only(r"(?m)^\d(?:[^,]+, ){4}(\d+)"))
    run("e2e-latency --topic load --num-records 5 --producer-acks all --record-size 10", only("Percentiles"))
    run("get-offsets --topic load")


def transactions(run):
    run("topics --create --topic paid --replica-assignment 1:2:3")
    _leave_open(run, "till")
    run("console-producer --topic paid", stdin="plain\n")
    run("transactions list", only(r"(till) \d \d+ (\w+)"))
    run("transactions describe --transactional-id till", only(r"(till) \d+ (\d+ \w+ \d+) \d+ -?\d+ (\S+)"))
    run("transactions describe --transactional-id missing", status=1)
    run("transactions describe-producers --topic paid --partition 0", only(r"\n\d+ (\d+) \S+ (\d+) \d+ (\w+)"))
    run("transactions find-hanging --broker-id 1")
    run("transactions forceTerminateTransaction --transactionalId till")
    committed = f"{CONSUME} --topic paid --partition 0 --offset earliest --isolation-level read_committed"
    run(f"{committed} --max-messages 1")
    _leave_open(run, "stuck")
    run("console-producer --topic paid", stdin="later\n")
    run("transactions abort --topic paid --partition 0 --start-offset 3")
    run(f"{committed} --max-messages 2")


def _leave_open(run, transaction):
    producer = Producer(run.client({"transactional.id": transaction, "transaction.timeout.ms": 600_000}))
    producer.init_transactions(PATIENCE)
    producer.begin_transaction()
    producer.produce("paid", "never committed")
    producer.flush(PATIENCE)
