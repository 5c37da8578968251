"""A producer and a consumer of librdkafka for each way to authenticate. See logins.py."""

import itertools
import logging
import os
import sys
import threading
import time
from functools import partial

from cluster import PARTITIONS, background
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer


def report(*words):
    os.write(1, f"{' '.join(map(str, words))}\n".encode())


def credentials(name, login):
    if login == "plaintext":
        return {}
    tls = {"security.protocol": "SSL", "ssl.ca.location": "ca.pem"}
    if login == "mtls":
        return tls | {"ssl.certificate.location": f"{name}.pem", "ssl.key.location": f"{name}.pem"}
    sasl = tls | {"security.protocol": "SASL_SSL", "sasl.mechanism": login.upper()}
    if login != "oauthbearer":
        return sasl | {"sasl.username": name, "sasl.password": os.environ["PASSWORD"]}

    def watch(line):
        """Only the debug log tells of a re-authentication."""
        if "-> REAUTH" in line.getMessage():
            report(name, "reauth")
        return line.levelno > logging.DEBUG

    logger = logging.Logger(name)
    logger.addFilter(watch)
    return sasl | {
        "sasl.oauthbearer.method": "oidc",
        "sasl.oauthbearer.client.id": name,
        "sasl.oauthbearer.client.secret": os.environ["PASSWORD"],
        "sasl.oauthbearer.token.endpoint.url": os.environ["TOKEN_URL"],
        "debug": "broker",
        "logger": logger,
    }


def on_error(name, error):
    print(name, error, file=sys.stderr)
    if error.code() == KafkaError._AUTHENTICATION:
        report(name, "auth-failed")


def produce(name, settings):
    def delivered(error, record):
        if error:
            raise KafkaException(error)
        report(name, "acked", record.partition(), record.offset(), int(record.value()))

    producer = Producer(settings | {"enable.idempotence": True})
    for number in itertools.count(1):
        producer.produce(name, str(number), partition=number % len(PARTITIONS), on_delivery=delivered)
        producer.flush()
        time.sleep(0.1)


def consume(name, settings):
    consumer = Consumer(settings | {"group.id": name, "auto.offset.reset": "earliest"})
    consumer.subscribe([name])
    while True:
        for record in consumer.consume(100, 0.5):
            if record.error():
                on_error(name, record.error())
            else:
                report(name, "consumed", record.partition(), record.offset(), int(record.value()))


def main():
    threading.excepthook = lambda failure: threading.__excepthook__(failure) or os._exit(1)
    for login in os.environ["LOGINS"].split():
        name = f"librdkafka-{login}"
        settings = {"bootstrap.servers": sys.argv[1], "error_cb": partial(on_error, name), **credentials(name, login)}
        background(partial(produce, name, settings))
        background(partial(consume, name, settings))
    sys.stdin.read()
    os._exit(0)


if __name__ == "__main__":
    main()
