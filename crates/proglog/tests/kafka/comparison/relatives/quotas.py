"""Setting and listing quotas, and which of them throttles a client. Defaults reach all clients, so these run alone."""

from contextlib import contextmanager

from comparison.access import ALL, create_acl, log_in
from comparison.batches import Record, batch
from comparison.requests import produce, request
from comparison.runs import scenario
from comparison.views import errors

PRODUCE, FETCH = "producer_byte_rate", "consumer_byte_rate"
EXACT, DEFAULT, SPECIFIED = range(3)


def user(name=None):
    return ("user", name)


def client(name=None):
    return ("client-id", name)


def alter(entity, *changes):
    """A value of None removes its key."""
    ops = [{"Key": key, "Value": value or 0, "Remove": value is None} for key, value in changes]
    parts = [{"EntityType": kind, "EntityName": name} for kind, name in entity]
    return request("AlterClientQuotas", Entries=[{"Entity": parts, "Ops": ops}])


def describe(*components):
    parts = [{"EntityType": kind, "MatchType": how, "Match": name} for kind, how, name in components]
    return request("DescribeClientQuotas", Components=parts)


def by_entity(answer):
    """Neither the entries nor the parts of an entity have an order."""

    def named(entry):
        parts = sorted(f"{part['EntityType']}={part['EntityName']!r}" for part in entry["Entity"])
        return entry | {"Name": " ".join(parts) or "nothing", "Entity": None}

    return answer | {"Entries": [named(entry) for entry in answer["Entries"] or []]}


def precedence(name, client_id):
    """All entities that apply to a client, the strongest first."""
    clients = [[client(client_id)], [client()]]
    return [[who, *rest] for who in (user(name), user()) for rest in (*clients, [])] + clients


@contextmanager
def removing_quotas(s):
    try:
        yield
    finally:
        for entry in s.do(describe())["Entries"]:
            entity = [(part["EntityType"], part["EntityName"]) for part in entry["Entity"]]
            s.do(alter(entity, *((one["Key"], None) for one in entry["Values"])))


@scenario("AlterClientQuotas", "DescribeClientQuotas", is_last=True)
def life_of_quotas(s):
    ann, both = [user("ann")], [client("app"), user("ann")]
    with removing_quotas(s):
        for what, change in {
            "only validate": alter(ann, (PRODUCE, 1000)).but(ValidateOnly=True),
            "no change": alter(ann),
            "set both rates": alter(ann, (PRODUCE, 1000), (FETCH, 2000)),
            "change one": alter(ann, (FETCH, 2**40)),
            "remove one": alter(ann, (PRODUCE, None)),
            "remove it again": alter(ann, (PRODUCE, None)),
            "remove the other": alter(ann, (FETCH, None)),
            "the client id first": alter(both, (PRODUCE, 1)),
            "the user first": alter(both[::-1], (PRODUCE, 2)),
            "a good and a bad entry": alter(ann, (FETCH, 5)) + alter([user("bo")], (FETCH, -5)),
            "a distinguished name": alter([user(r"CN=Ann Lee,O=Acme\, Inc.")], (FETCH, 7)),
            "odd names": alter([user("*"), client("<default>")], (FETCH, 8)) + alter([client("ü/%20")], (FETCH, 9)),
        }.items():
            s.ask(what, change, by_entity)
            s.ask(f"after: {what}", describe(), by_entity)


@scenario("DescribeClientQuotas", is_last=True)
def filters_of_quotas(s):
    ann, app = ("user", EXACT, "ann"), ("client-id", EXACT, "app")
    with removing_quotas(s):
        for rate, entity in enumerate([*precedence("ann", "app"), [user("bo")]], 1000):
            s.do(alter(entity, (PRODUCE, rate)))
        for what, components in {
            "nothing": [],
            "a user": [ann],
            "an unknown user": [("user", EXACT, "nobody")],
            "the default user": [("user", DEFAULT, None)],
            "any user": [("user", SPECIFIED, None)],
            "a client id": [app],
            "the default client id": [("client-id", DEFAULT, None)],
            "both": [app, ann],
            "a user with any client id": [ann, ("client-id", SPECIFIED, None)],
            "any address": [("ip", SPECIFIED, None)],
            "an address and a user": [("ip", SPECIFIED, None), ann],
            "a type twice": [ann, ann],
            "an empty type": [("", EXACT, "ann")],
            "an unknown type": [("team", EXACT, "ann")],
            "an exact match without a name": [("user", EXACT, None)],
            "the default with a name": [("user", DEFAULT, "ann")],
            "any with a name": [("user", SPECIFIED, "ann")],
            "an unknown kind of match": [("user", 3, None)],
        }.items():
            s.ask(what, describe(*components), by_entity)
            s.ask(f"{what}, strictly", describe(*components).but(Strict=True), by_entity)


@scenario("AlterClientQuotas", is_last=True)
def refused_quotas(s):
    ann, rate = [user("ann")], (PRODUCE, 1000)
    with removing_quotas(s):
        for what, change in {
            **{f"a rate of {value}": alter(ann, (PRODUCE, value)) for value in (0, -1, 1.5, 1e30, float("inf"))},
            "an unknown key": alter(ann, ("byte_rate", 1)),
            "removing an unknown key": alter(ann, ("byte_rate", None)),
            "a good and a bad key": alter(ann, rate, (FETCH, -1)),
            "no entity": alter([], rate),
            "an unknown type": alter([("team", "ann")], rate),
            "an empty user": alter([user("")], rate),
            "an empty client id": alter([client("")], rate),
            "a byte rate of an address": alter([("ip", "127.0.0.2")], rate),
            "an address and a user": alter([("ip", "127.0.0.2"), *ann], rate),
        }.items():
            s.ask(what, change, by_entity)
        s.ask("setting without a right", alter(ann, rate), by_entity, on=log_in(s))
        s.ask("listing without a right", describe(), by_entity, on=log_in(s))
        s.ask("what is stored", describe(), by_entity)
        s.ask("a key twice", alter(ann, rate, rate), errors)
        s.ask("an entity twice", alter(ann, rate) + alter(ann, (FETCH, 1000)), errors)


@scenario()
def other_kinds_of_quotas(s):
    for key, entity in {
        "request_percentage": user("ann"),
        "controller_mutation_rate": user("ann"),
        "connection_creation_rate": ("ip", "127.0.0.2"),
    }.items():
        s.ask(key, alter([entity], (key, 50)).but(ValidateOnly=True), by_entity)


@scenario(is_last=True)
def precedence_of_quotas(s):
    """Low and high rates alternate, and the strongest quota is removed after each write."""

    def throttled(answer):
        return errors(answer) | {"IsThrottled": answer["ThrottleTimeMs"] > 0}

    topic, entities = s.topic(), precedence("CN=bulk,O=Acme", "compare")
    # It is more than the low rate allows in a burst.
    write = produce(topic, batch([Record(value=bytes(13_000))]))
    s.do(create_acl(topic.name, ALL, Principal="User:CN=bulk,O=Acme"))
    with removing_quotas(s):
        for rank, entity in enumerate(entities):
            s.do(alter(entity, (PRODUCE, 1000 if rank % 2 else 10**9)))
        for entity in entities:
            what = " and ".join(kind if name else f"default {kind}" for kind, name in entity)
            s.ask(what, write, throttled, on=s.connect_as("/O=Acme/CN=bulk"))
            s.do(alter(entity, (PRODUCE, None)))
        s.ask("none", write, throttled, on=s.connect_as("/O=Acme/CN=bulk"))
