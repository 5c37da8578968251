"""The application that applications.py describes, with librdkafka. Arguments: SERVERS GROUP PREFIX."""

import contextlib
import itertools
import os
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka as kafka

PARTITIONS = 3
SERVERS, GROUP, PREFIX = sys.argv[1:]
SETTINGS = {
    "bootstrap.servers": SERVERS,
    "security.protocol": "SSL",
    "ssl.ca.location": "certs/ca.pem",
    "socket.timeout.ms": 15_000,
}
names = itertools.count(1)


def report(*words: object) -> None:
    """One write, so that the lines of threads do not mix."""
    os.write(1, " ".join(map(str, words)).replace("\n", " ").encode() + b"\n")


def repeat(job: Callable[[str], None]) -> None:
    while True:
        attempt(job)


def attempt(job: Callable[[str], None]) -> None:
    time.sleep(0.5)
    try:
        job(f"{PREFIX}-{job.__name__}-{next(names)}")
    # The binding raises SystemError for a fatal error that arrives among callbacks.
    except (kafka.KafkaException, SystemError, TimeoutError) as error:
        report("error", repr(error.__cause__ or error))


def produce(producer: kafka.Producer, topic: str, partition: int, key: str, **options: object) -> None:
    producer.produce(topic, f'{{"id":"{key}"}}', key, partition, **options)


def delivered(error: kafka.KafkaError | None, record: kafka.Message) -> None:
    if error:
        report("error", error)
    else:
        offset = -1 if record.offset() is None else record.offset()
        report("acked", record.key().decode(), record.topic(), record.partition(), offset)


def send(producer: kafka.Producer, topic: str, name: str, number: int) -> None:
    produce(producer, topic, number % PARTITIONS, f"{name}.{number}", on_delivery=delivered)
    time.sleep(0.3)
    producer.poll(0)


def steady(name: str) -> None:
    producer = kafka.Producer(SETTINGS | {"enable.idempotence": True})
    for number in itertools.count():
        send(producer, "orders", name, number)


def brief(name: str) -> None:
    producer = kafka.Producer(SETTINGS | {"enable.idempotence": True, "topic.metadata.refresh.interval.ms": 8000})
    for number in range(PARTITIONS):
        send(producer, "ledger", name, number)
    time.sleep(6)
    for number in range(PARTITIONS, 36):
        send(producer, "orders", name, number)
    producer.flush()


def billing(name: str) -> None:
    producer = kafka.Producer(SETTINGS | {"transactional.id": GROUP, "transaction.timeout.ms": 30_000})
    producer.init_transactions(30)
    caller = ThreadPoolExecutor(1)
    reading = {"group.id": GROUP, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    with contextlib.closing(kafka.Consumer(SETTINGS | reading)) as consumer:
        # No subscription: at a rebalance, librdkafka can reset an offset that is pending (docs/transactions.md).
        consumer.assign([kafka.TopicPartition("orders", partition) for partition in range(PARTITIONS)])
        for number in itertools.count(1):
            if not (orders := consumer.consume(500, 0.5)):
                continue
            transaction = f"{name}.{number}"
            report("begin", transaction, len(orders) + 1)
            producer.begin_transaction()
            produce(producer, "ledger", number % PARTITIONS, f"{transaction}/")
            offsets: dict[int, list[int]] = {}
            for order in orders:
                if order.error():
                    raise kafka.KafkaException(order.error())
                report("read", order.key().decode(), "orders", order.partition(), order.offset())
                produce(producer, "invoices", order.partition(), f"{transaction}/{order.key().decode()}")
                offsets.setdefault(order.partition(), []).append(order.offset())
            ends = [kafka.TopicPartition("orders", partition, read[-1] + 1) for partition, read in offsets.items()]
            # This call can hang beyond its timeout: https://github.com/confluentinc/librdkafka/issues/5456
            caller.submit(producer.send_offsets_to_transaction, ends, consumer.consumer_group_metadata(), 20).result(25)
            if number % 5 == 0:
                producer.flush(30)
                producer.abort_transaction(30)
                report("aborted", transaction)
                for partition, read in offsets.items():
                    consumer.seek(kafka.TopicPartition("orders", partition, read[0]))
            else:
                producer.commit_transaction(30)
                report("committed", transaction)


for job in [steady, billing]:
    threading.Thread(target=repeat, args=(job,)).start()
running: list[threading.Thread] = []
while True:
    running = [thread for thread in running if thread.is_alive()]
    if len(running) < 5:
        running.append(threading.Thread(target=attempt, args=(brief,)))
        running[-1].start()
    time.sleep(5)
