"""Logging in by SCRAM, and the requests about ACLs."""

import base64
import hashlib
import hmac
import os
from typing import Any

from .connection import Connection
from .requests import Request, request
from .schemas import Struct
from .script import Script

# Both servers have this user. It has no rights until a scenario gives it some.
USER, PASSWORD = "reader", "only-for-this-comparison"
# A second user, for the one scenario that gives rights on the whole cluster.
OPERATOR = "operator"
HASHES = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}

ANY = 1
ON_TOPIC, ON_GROUP, ON_CLUSTER, ON_TRANSACTION = 2, 3, 4, 5
MATCH, LITERAL, PREFIXED = 2, 3, 4
ALL, READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE, _, DESCRIBE_CONFIGS, ALTER_CONFIGS, IDEMPOTENT_WRITE = range(2, 13)
DENY, ALLOW = 2, 3


def handshake(mechanism: str) -> Request:
    return request("SaslHandshake", Mechanism=mechanism).in_version(1)


def authenticate(message: str) -> Request:
    return request("SaslAuthenticate", AuthBytes=message.encode())


def add_user(script: Script, name: str) -> None:
    for mechanism, digest in enumerate(HASHES.values(), 1):
        salt, iterations = os.urandom(16), 4096
        salted = hashlib.pbkdf2_hmac(digest, PASSWORD.encode(), salt, iterations)
        user = {"Name": name, "Mechanism": mechanism, "Iterations": iterations, "Salt": salt, "SaltedPassword": salted}
        script.do(request("AlterUserScramCredentials", Upsertions=[user]))


def log_in(
    script: Script,
    what: str | None = None,
    mechanism: str = "SCRAM-SHA-256",
    user: str = USER,
    password: str = PASSWORD,
) -> Connection:
    """Only the last answer is compared."""
    connection, digest = script.connect(script.server.login_port), HASHES[mechanism]
    script.do(handshake(mechanism), on=connection)
    first = f"n={user},r=0123456789abcdef"
    # A server may refuse an unknown user at once, or only after the proof.
    challenge = script.ask(what, authenticate(f"n,,{first}"), on=connection).get("AuthBytes", b"").decode()
    if challenge:
        script.answers.pop(what or "", None)
        said = dict(part.split("=", 1) for part in challenge.split(","))
        salted = hashlib.pbkdf2_hmac(digest, password.encode(), base64.b64decode(said["s"]), int(said["i"]))
        key, last = hmac.digest(salted, b"Client Key", digest), f"c=biws,r={said['r']}"
        signature = hmac.digest(hashlib.new(digest, key).digest(), f"{first},{challenge},{last}".encode(), digest)
        proof = base64.b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True))).decode()
        script.ask(what, authenticate(f"{last},p={proof}"), on=connection)
    return connection


def create_acl(name: str, operation: int = READ, kind: int = ON_TOPIC, **fields: Any) -> Request:
    resource = {"ResourceType": kind, "ResourceName": name, "ResourcePatternType": LITERAL}
    right = {"Principal": f"User:{USER}", "Host": "*", "Operation": operation, "PermissionType": ALLOW}
    return request("CreateAcls", Creations=[resource | right | fields])


def _filter(name: str | None, fields: Struct) -> Struct:
    resource = {"ResourceTypeFilter": ANY, "ResourceNameFilter": name, "PatternTypeFilter": ANY}
    return resource | {"PrincipalFilter": None, "HostFilter": None, "Operation": ANY, "PermissionType": ANY} | fields


def describe_acls(name: str | None, **fields: Any) -> Request:
    return request("DescribeAcls", **_filter(name, fields))


def delete_acls(name: str, **fields: Any) -> Request:
    return request("DeleteAcls", Filters=[_filter(name, fields)])
