"""What ACLs decide for the principals of certificates and users. servers.py has the mapping rules and super users.

These run last, so that no other scenario lists their users and ACLs.
"""

from comparison.access import DENY, PREFIXED, READ, WRITE, add_user, create_acl, delete_acls, describe_acls, log_in
from comparison.batches import batch
from comparison.requests import fetch, produce
from comparison.runs import scenario
from comparison.script import errors_of
from comparison.views import errors

# A subject in encoded order, and Kafka's principal for it.
SUBJECTS = {
    "a common name": ("/CN=shop", "CN=shop"),
    "capitals": ("/CN=Shop", "CN=Shop"),
    "a company": ("/C=DE/ST=BY/L=Hof/O=Acme/OU=Sales/CN=shop", "CN=shop,OU=Sales,O=Acme,L=Hof,ST=BY,C=DE"),
    "another company": ("/O=Rival/CN=shop", "CN=shop,O=Rival"),
    "the reverse order": ("/CN=shop/O=Rival", "O=Rival,CN=shop"),
    "Active Directory": ("/DC=example/DC=corp/CN=Users/CN=Ann Lee", "CN=Ann Lee,CN=Users,DC=corp,DC=example"),
    "a colleague": ("/DC=example/DC=corp/CN=Users/CN=Bo Ek", "CN=Bo Ek,CN=Users,DC=corp,DC=example"),
    "no common name": ("/O=Acme/UID=till", "UID=till,O=Acme"),
    "a comma": ("/O=Acme, Inc./CN=till", r"CN=till,O=Acme\, Inc."),
    "a subject in a name": ("/CN=shop,O=Rival", r"CN=shop\,O\=Rival"),
    "special characters": (r'/CN=#a\+"b"<c>;d', r"CN=\#a\+\"b\"\<c\>\;d"),
    "two values in one part": ("/O=Acme/CN=a+OU=b", "CN=a+OU=b,O=Acme"),
    "a mail address": ("/CN=ann/emailAddress=a@b.c", "1.2.840.113549.1.9.1=#16056140622e63,CN=ann"),
    "a serial number": ("/serialNumber=42/CN=meter", "CN=meter,2.5.4.5=#13023432"),
    "other alphabets": ("/O=商店/CN=Jürgen", "CN=Jürgen,O=商店"),
    "a wildcard": ("/CN=*.corp.example", "CN=*.corp.example"),
    "a final star": ("/CN=*", "CN=*"),
    "a final space": ("/CN=shop ", r"CN=shop\ "),
}
MAPPED = {
    "the first rule": ("/OU=Services/CN=billing", "billing"),
    "the same principal": ("/OU=Services/CN=BILLING", "billing"),
    "two groups": ("/O=Staff/OU=ops/CN=ann", "ANN@OPS"),
    "a partial match": ("/O=Acme/OU=Services/CN=stock", "CN=stock,OU=Services,O=Acme"),
}
USERS = ["ann@corp.example", "Ann@corp.example", "svc/host:1", "a+b"]


def acl(topic, principal, operation=WRITE, **fields):
    return create_acl(topic.name, operation, Principal=f"User:{principal}", **fields)


def write(s, what, topic, client):
    s.ask(what, produce(topic, batch()), errors, on=client)


def decide_table(s, principals, clients):
    """Each principal gets an allow on one topic, and a deny on another that is open to all. Every client tries both."""
    closed, opened = s.topic("closed"), s.topic("open")
    s.do(acl(opened, "*"))
    for what, principal in principals.items():
        s.ask(f"ACLs for {what}", acl(closed, principal) + acl(opened, principal, PermissionType=DENY))
        for who, client in clients.items():
            s.ask(
                f"{who} under the ACLs for {what}",
                produce(closed, batch()) + produce(opened, batch()),
                lambda answer: decisions(answer, closed),
                on=client,
            )
        s.ask(f"the allow for {what} as shown", describe_acls(closed.name))
        s.do(delete_acls(closed.name) + delete_acls(opened.name, PermissionType=DENY))
    s.do(delete_acls(opened.name))


def decisions(answer, closed):
    def kind(topic):
        return "Allow" if topic.get("Name") == closed.name or topic.get("TopicId") == closed.id else "Deny"

    return {kind(topic): ", ".join(errors_of(topic)) or "NONE" for topic in answer["Responses"]}


def decide_certificates(s, table):
    clients = {who: s.connect_as(subject) for who, (subject, _) in table.items()}
    decide_table(s, {who: principal for who, (_, principal) in table.items()}, clients)


@scenario(is_last=True)
def principals_of_certificates(s):
    decide_certificates(s, SUBJECTS)


@scenario(is_last=True, maps_principals=True)
def principals_by_mapping_rules(s):
    decide_certificates(s, MAPPED)
    topic, client = s.topic(), s.connect_as(MAPPED["the first rule"][0])
    s.do(acl(topic, "CN=billing,OU=Services"))
    write(s, "an allow for the subject", topic, client)
    s.do(acl(topic, "billing") + acl(topic, "CN=billing,OU=Services", PermissionType=DENY))
    write(s, "a deny for the subject", topic, client)


@scenario(is_last=True)
def principals_of_users(s):
    for user in USERS:
        add_user(s, user)
    decide_table(s, {user: user for user in USERS}, {user: log_in(s, user=user) for user in USERS})


@scenario(is_last=True)
def principals_in_other_spellings(s):
    client = s.connect_as("/O=Acme/CN=depot")
    for number, name in enumerate(["CN=depot, O=Acme", "cn=depot,o=Acme", "CN=depot", "CN=depot*", "depot"]):
        topic = s.topic(f"t{number}")
        # A server may refuse an ACL that can match nobody.
        s.ask(None, acl(topic, name))
        write(s, f"an allow for {name}", topic, client)
    topic = s.topic()
    s.do(acl(topic, "CN=depot,O=Acme") + acl(topic, "depot", PermissionType=DENY))
    write(s, "a deny for depot", topic, client)
    s.do(acl(topic, "Users"))
    write(s, "an allow for a directory's container", topic, s.connect_as(SUBJECTS["Active Directory"][0]))


@scenario(is_last=True, maps_principals=True)
def principals_and_super_users(s):
    topic, own = s.filled(batch()), "CN=root,O=Rival"
    subjects = {"a super user": "/O=Acme/CN=root", "a mapped one": "/OU=Services/CN=Chief"}
    clients = {who: s.connect_as(one) for who, one in (subjects | {"a namesake": "/O=Rival/CN=root"}).items()}
    for what, change in {
        "an allow for another host": acl(topic, own, Host="127.0.0.2"),
        "an allow to read": acl(topic, own, READ),
        "an allow for a prefix": acl(topic, own, ResourceName=s.prefix, ResourcePatternType=PREFIXED),
        "a deny for the super user": acl(topic, "CN=root,O=Acme", PermissionType=DENY),
        "a deny for this host": acl(topic, own, READ, Host="127.0.0.1", PermissionType=DENY),
        "a deny for all": acl(topic, "*", PermissionType=DENY),
    }.items():
        s.do(change)
        for who, client in clients.items():
            write(s, f"{who} writes after {what}", topic, client)
            s.ask(f"{who} reads after {what}", fetch(topic), errors, on=client)
    for who, client in clients.items():
        s.ask(f"{who} adds an ACL", acl(topic, "other"), on=client)
    write(s, "a common name that is a super user's name", topic, s.connect_as("/O=Rival/CN=chief"))
