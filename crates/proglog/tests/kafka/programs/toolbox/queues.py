"""The tools for share groups. Each function builds on those before it."""

from confluent_kafka import Producer, ShareConsumer

from .session import PATIENCE
from .views import only, without

CONSUME = f"console-share-consumer --timeout-ms {PATIENCE}000 --topic jobs"
DESCRIBE = "share-groups --describe --group"
ANYWHERE = without(r"127.0.0.1:PORT\d \(\d\)")
# Kafka's start offset is one acknowledgement behind.
LAG = only(r"(?m)^\S+ jobs 0 .* (\d+) ?$")
NO_LAG = r"(?m) \d+ 0 ?$"


def _start_at_earliest(run, group):
    run(f"configs --group {group} --alter --add-config share.auto.offset.reset=earliest")


def consumers(run):
    run("topics --create --topic jobs --replica-assignment 1:2:3 --config retention.ms=-1")
    producer = Producer(run.client({"enable.idempotence": True}))
    for number in range(10):
        producer.produce("jobs", f"job-{number}", timestamp=1_700_000_000_000 + 1000 * number)
        producer.flush(PATIENCE)
    _start_at_earliest(run, "workers")
    run("configs --group workers --describe", without(r"synonyms=.*"))
    run("configs --group workers --describe --all", only(r" share\.(?:auto|delivery|isolation|renew)\S+"))
    run("configs --group workers --alter --add-config share.isolation.level=serializable", status=1)
    run("configs --group workers --alter --add-config share.delivery.count.limit=3")
    run("configs --entity-type groups --describe", only(r"configs for group workers| share\.\S+"))
    run("configs --group workers --alter --delete-config share.delivery.count.limit")
    shown = "--formatter-property print.offset=true --formatter-property print.delivery=true"
    run(f"{CONSUME} --group workers --max-messages 10 {shown}")
    run(f"{DESCRIBE} workers", LAG, until=NO_LAG)

    _start_at_earliest(run, "retries")
    for option in "--release", "--reject":
        run(f"{CONSUME} --group retries --max-messages 10 {shown} {option}", only(r"Delivery:\d"))
    run(f"{DESCRIBE} retries --verbose", LAG, until=NO_LAG)

    _start_at_earliest(run, "verify")
    verified = only(r'"name":"(?:startup|shutdown)_complete"|"(?:success|count)":\w+')
    run("verifiable-share-consumer --topic jobs --group-id verify --max-messages 10", verified)
    _start_at_earliest(run, "perf-queue")
    run(
        "share-consumer-perf-test --topic jobs --group perf-queue --num-records 10", only(r"(?m)^\d(?:[^,]+, ){5}(\d+)")
    )


def a_group_with_a_member(run):
    worker = ShareConsumer(run.client({"group.id": "busy", "client.id": "worker"}))
    try:
        worker.subscribe(["jobs"])
        run(f"{DESCRIBE} busy --members", only(r"/127.0.0.1 worker .*"), until="jobs:0")
        run(f"{DESCRIBE} busy --state", ANYWHERE)
        run("share-groups --list --state stable")
        run("share-groups --reset-offsets --group busy --topic jobs --to-earliest --execute", status=1)
        run("share-groups --delete-offsets --group busy --topic jobs", only("jobs Error"))
        run("share-groups --delete --group busy")
    finally:
        worker.close()
    run(f"{DESCRIBE} busy --state", ANYWHERE, until="Empty")


def groups(run):
    for option in "", "--state", "--state empty", "--state stable":
        run(f"share-groups --list {option}")
    run("groups --list --share")
    for option in "--state", "--members":
        run(f"{DESCRIBE} workers {option}", ANYWHERE)
    run("share-groups --describe --all-groups --state", ANYWHERE)
    run(f"{DESCRIBE} missing")
    run("consumer-groups --describe --group workers")

    reset = "share-groups --reset-offsets --group workers"
    for target in "to-earliest", "to-latest", "to-datetime 2023-11-14T22:13:27.000":
        run(f"{reset} --topic jobs --{target} --execute")
    run(f"{reset} --all-topics --to-earliest --dry-run")
    run(f"{DESCRIBE} workers --offsets")
    run(f"{CONSUME} --group workers --max-messages 3")
    run("share-groups --reset-offsets --group fresh --topic jobs --to-earliest --execute")
    run(f"{DESCRIBE} fresh")
    run("share-groups --delete-offsets --group workers --topic jobs")
    run("share-groups --delete-offsets --group workers --topic missing")
    run(f"{DESCRIBE} workers")
    run("share-groups --delete --group missing")
    run("share-groups --delete --group workers")
    run("share-groups --delete --all-groups", only(r"'[\w-]+'|was successful"))
    run("share-groups --list")
    run("topics --delete --topic jobs")
