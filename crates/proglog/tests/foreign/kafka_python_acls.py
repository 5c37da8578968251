"""kafka-python with SASL_SSL, and its requests for rules."""

import sys

from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer
from kafka.admin import ACL, ACLFilter, ResourcePattern, ResourcePatternFilter, ResourceType
from kafka.admin import ACLOperation as Operation
from kafka.admin import ACLPermissionType as Permission
from kafka.admin import ACLResourcePatternType as Pattern
from kafka.errors import TopicAuthorizationFailedError

TLS = {"bootstrap_servers": sys.argv[1], "ssl_cafile": "ca.pem"}


def login(user, mechanism="SCRAM-SHA-256"):
    secret = {"sasl_plain_username": user, "sasl_plain_password": "a line"}
    return {**TLS, "security_protocol": "SASL_SSL", "sasl_mechanism": mechanism, **secret}


def produces(user, mechanism="SCRAM-SHA-256"):
    producer = KafkaProducer(**login(user, mechanism))
    try:
        producer.send("default", mechanism.encode()).get(30)
        return True
    except TopicAuthorizationFailedError:
        return False
    finally:
        producer.close()


mechanisms = ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN"]
assert all(produces("shop", mechanism) for mechanism in mechanisms)
consumer = KafkaConsumer(
    "default", group_id="report", auto_offset_reset="earliest", consumer_timeout_ms=30000, **login("report")
)
assert [next(consumer).value.decode() for _ in mechanisms] == mechanisms
consumer.commit()
consumer.close()

admin = KafkaAdminClient(**TLS, security_protocol="SSL", ssl_certfile="root.pem", ssl_keyfile="root-key.pem")


def like(principal, operation=Operation.ANY, name=None, pattern=Pattern.ANY):
    return ACLFilter(principal, None, operation, Permission.ANY, ResourcePatternFilter(ResourceType.ANY, name, pattern))


def rule(operation, kind, name, pattern, host="*"):
    return ACL("User:report", host, operation, Permission.ALLOW, ResourcePattern(kind, name, pattern))


def rules(wanted):
    return set(admin.describe_acls(wanted)[0])


of_file = {
    rule(Operation.READ, ResourceType.TOPIC, "def", Pattern.PREFIXED),
    rule(Operation.READ, ResourceType.GROUP, "report", Pattern.LITERAL),
}
assert rules(like("User:report")) == of_file
about = {acl.principal for acl in rules(like(None, name="default", pattern=Pattern.MATCH))}
assert about == {f"User:{name}" for name in ["root", "shop", "shop.example", "report", "barred"]}, about

# These would mean more here than in Kafka.
narrow = [
    rule(Operation.WRITE, ResourceType.TOPIC, "default", Pattern.LITERAL, host="a-name.example"),
    rule(Operation.WRITE, ResourceType.TOPIC, "d*", Pattern.LITERAL),
]
assert len(admin.create_acls(narrow)["failed"]) == 2 and not produces("report")
new = rule(Operation.WRITE, ResourceType.TOPIC, "*", Pattern.LITERAL)
assert not admin.create_acls([new])["failed"]
assert rules(like("User:report")) == of_file | {new} and produces("report")
admin.delete_acls([like("User:report", Operation.WRITE)])
assert rules(like("User:report")) == of_file and not produces("report")
print("done")
