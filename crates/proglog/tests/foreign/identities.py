"""Identities by actions, on all three doors: grpcio, librdkafka and Python's HTTP client."""

import base64
import contextlib
import http.client
import json
import queue
import socket
import ssl
import sys
import time
from dataclasses import dataclass

import grpc
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from log.v1 import log_pb2 as log
from log.v1 import log_pb2_grpc

SERVER = sys.argv[1]
HOST, PORT = SERVER.rsplit(":", 1)
RECORD = log.ProduceRequest(record=log.Record(value=b"x"))


@dataclass
class Who:
    cert: str = None
    token: str = None
    password: str = None
    tls: bool = True
    # The name that the server's certificate must have.
    host: str = HOST

    def headers(self):
        if self.password:
            return {"authorization": "Basic " + base64.b64encode(f"shop:{self.password}".encode()).decode()}
        return {"authorization": f"Bearer {self.token}"} if self.token else {}


def by_http(who, method, path, body=None):
    connection = http.client.HTTPConnection(SERVER)
    try:
        if who.tls:
            context = ssl.create_default_context(cafile="ca.pem")
            context.verify_flags |= ssl.VERIFY_X509_STRICT
            if who.cert:
                context.load_cert_chain(f"{who.cert}.pem", f"{who.cert}-key.pem")
            connection.sock = context.wrap_socket(socket.create_connection((HOST, PORT)), server_hostname=who.host)
        headers = {"content-type": "application/json", **who.headers()}
        connection.request(method, path, body and json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, response.read()
    except OSError:
        return None, None


def stub(who):
    if not who.tls:
        return log_pb2_grpc.LogStub(grpc.insecure_channel(SERVER))
    files = ["ca.pem"] + ([f"{who.cert}-key.pem", f"{who.cert}.pem"] if who.cert else [])
    credentials = grpc.ssl_channel_credentials(*[open(file, "rb").read() for file in files])
    options = [("grpc.ssl_target_name_override", who.host)]
    return log_pb2_grpc.LogStub(grpc.secure_channel(SERVER, credentials, options))


def code_of(call):
    try:
        call()
        return "OK"
    except grpc.RpcError as error:
        return error.code().name


def by_grpc(who, produces):
    door, said, first = stub(who), {"metadata": list(who.headers().items()), "timeout": 30}, log.ConsumeRequest()
    if produces:
        calls = lambda: door.Produce(RECORD, **said), lambda: next(door.ProduceStream(iter([RECORD]), **said))
    else:
        calls = lambda: door.Consume(first, **said), lambda: next(door.ConsumeStream(first, **said))
    (code,) = set(map(code_of, calls))
    return code


def by_kafka(who, produces):
    heard = []
    settings = {"bootstrap.servers": SERVER, "error_cb": heard.append, "log_level": 0}
    if who.tls:
        settings |= {"security.protocol": "SSL", "ssl.ca.location": "ca.pem"}
    if who.cert:
        settings |= {"ssl.certificate.location": f"{who.cert}.pem", "ssl.key.location": f"{who.cert}-key.pem"}
    if who.token or who.password:
        user = who.token.split(".")[0] if who.token else "shop"
        settings |= {"security.protocol": "SASL_SSL", "sasl.mechanism": "PLAIN" if who.token else "SCRAM-SHA-512"}
        settings |= {"sasl.username": user, "sasl.password": who.token or who.password}
    if produces:
        client = Producer(settings)
        client.produce("default", b"x", on_delivery=lambda error, _: heard.append(error))
    else:
        client = Consumer(settings | {"group.id": "report", "enable.auto.commit": False, "fetch.wait.max.ms": 10})
        client.assign([TopicPartition("default", 0, 0)])
    end = time.monotonic() + 30
    while not heard and time.monotonic() < end:
        message = client.poll(0.02)
        if not produces and message is not None:
            heard.append(message.error())
        elif not produces and not heard:
            # A consumer without a subscription keeps it to itself that it may not see its topic.
            with contextlib.suppress(KafkaException):
                heard += filter(None, [client.list_topics("default", timeout=0.5).topics["default"].error])
    assert heard, (who, produces)
    return heard[0].name() if heard[0] else "OK"


def token(user, **more):
    return json.loads(by_http(Who("root"), "POST", "/v1/users", {"name": user, **more})[1])["token"]


# What Kafka, gRPC and HTTP say.
CUT = {"_SSL", "_TRANSPORT", "_ALL_BROKERS_DOWN", "_BAD_MSG"}
YES = {"OK"}, "OK", 200
# A consumer asks for its topic and for its coordinator at once, and either refusal may come first.
NO = {"TOPIC_AUTHORIZATION_FAILED", "GROUP_AUTHORIZATION_FAILED"}, "PERMISSION_DENIED", 403
NAMELESS = {"TOPIC_AUTHORIZATION_FAILED", "GROUP_AUTHORIZATION_FAILED"}, "UNAUTHENTICATED", 401
WRONG = {"_AUTHENTICATION"}, "UNAUTHENTICATED", 401
NO_TLS = CUT, "UNAVAILABLE", None
# librdkafka shows no certificate that is of another CA than the server asks for.
OTHER_CA = CUT | NAMELESS[0], "UNAVAILABLE", None
PLAIN = CUT, "UNAVAILABLE", 400

for what, who, produces, consumes in [
    ("an admin", Who("root"), YES, YES),
    ("a producer", Who("shop"), YES, NO),
    ("a producer by its first SAN", Who("by-san"), YES, NO),
    ("a producer by password", Who(password="a line"), YES, NO),
    ("a consumer by token and prefix", Who(token=token("report")), NO, YES),
    ("an unknown principal", Who("unknown"), NO, NO),
    ("rules for names next to it", Who("near"), NO, NO),
    ("a wildcard that allows, a prefix that denies", Who("barred"), NO, NO),
    ("no certificate", Who(), NAMELESS, NAMELESS),
    ("a wrong CA", Who("other/root"), OTHER_CA, OTHER_CA),
    ("expired", Who("expired"), NO_TLS, NO_TLS),
    ("not yet valid", Who("early"), NO_TLS, NO_TLS),
    ("a server's certificate", Who("node"), NO_TLS, NO_TLS),
    ("plain text", Who(tls=False), PLAIN, PLAIN),
    ("an expired token", Who(token=token("shop", valid_for_ms=0)), WRONG, WRONG),
    ("another user's token", Who(token=token("report").replace("report.", "shop.")), WRONG, WRONG),
    ("a wrong password beside a good certificate", Who("root", password="wrong"), WRONG, WRONG),
]:
    for does_produce, (of_kafka, of_grpc, _) in (True, produces), (False, consumes):
        found = by_kafka(who, does_produce), by_grpc(who, does_produce)
        assert found[0] in of_kafka and found[1] == of_grpc, (what, does_produce, found)
    found = by_http(who, "GET", "/v1/topics/default")
    assert found[0] == (200 if YES in (produces, consumes) else produces[2]), (what, found)

elsewhere = Who("root", host="far.example")
assert by_grpc(elsewhere, True) == "UNAVAILABLE" and by_http(elsewhere, "GET", "/healthz")[0] is None
assert [by_http(Who(), "GET", path)[0] for path in ("/healthz", "/readyz", "/metrics")] == [200, 200, 401]

# The topic is made again only for who may make it, also by a stream that was open before.
records = queue.Queue()
stream = stub(Who("shop")).ProduceStream(iter(records.get, None), timeout=30)
records.put(RECORD)
assert code_of(stream.next) == "OK" and by_http(Who("root"), "DELETE", "/v1/topics/default")[0] == 204
records.put(RECORD)
assert code_of(stream.next) == by_grpc(Who("shop"), True) == "PERMISSION_DENIED"
assert by_grpc(Who("root"), True) == "OK"
records.put(None)

# Open streams end when their token expires, or their rule goes.
DENY = {"add": [{"principal": "root", "resource": "default", "action": "admin", "deny": True}]}
for expected, valid_for_ms, change in ("UNAUTHENTICATED", 5000, {"add": []}), ("PERMISSION_DENIED", None, DENY):
    who, records = Who(token=token("root", valid_for_ms=valid_for_ms)), queue.Queue()
    door, said = stub(who), {"metadata": list(who.headers().items()), "timeout": 30}
    streams = door.ProduceStream(iter(records.get, None), **said), door.ConsumeStream(log.ConsumeRequest(), **said)
    records.put(RECORD)
    assert [code_of(stream.next) for stream in streams] == ["OK", "OK"]
    assert by_http(Who("root"), "PATCH", "/v1/acls", change)[0] == 200
    found = [code_of(lambda: list(stream)) for stream in streams]
    assert found == [expected, expected], found
    records.put(None)
print("done")
