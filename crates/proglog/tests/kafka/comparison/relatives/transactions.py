"""Transactions in both protocols, in order and out of it."""

import threading
from contextlib import contextmanager

from comparison.batches import TRANSACTIONAL, batch, read_batches
from comparison.members import Member, stable
from comparison.requests import (
    commit,
    committed,
    fetch,
    find_coordinator,
    init_producer_id,
    list_offsets,
    produce,
    request,
)
from comparison.runs import scenario
from comparison.script import errors_of
from comparison.views import without

PASSING = {"CONCURRENT_TRANSACTIONS", "COORDINATOR_LOAD_IN_PROGRESS", "NOT_COORDINATOR", "COORDINATOR_NOT_AVAILABLE"}
# It counts the elections of Kafka's coordinator.
PRODUCERS = without("CoordinatorEpoch")
TURN = threading.Lock()


@contextmanager
def in_turn():
    """Kafka verifies the writes of a moment together, and gives all the error that suits the version of the first."""
    with TURN:
        yield


def headers(answer):
    """Of a fetch, without the bytes of its records."""
    (partition,) = answer["Responses"][0]["Partitions"]
    batches = [without("Content", "LeaderEpoch")(one) for one in read_batches(partition["Records"] or b"")]
    return without("Records")(partition) | {"Batches": batches}


class Producer:
    def __init__(self, s, word="id", is_new=False):
        self.s, self.id, self.is_new, self.sequence = s, s.name(word), is_new, 0
        s.until(find_coordinator(self.id).but(KeyType=1))
        self.note(s.until(self.init(), lambda answer: not errors_of(answer) & PASSING))

    def note(self, answer):
        self.who, self.sequence = {name: answer[name] for name in ("ProducerId", "ProducerEpoch")}, 0

    def init(self):
        return init_producer_id().but(TransactionalId=self.id)

    def of_protocol(self, asked, first_new):
        version = self.s.versions[asked.name]
        return asked.in_version(max(version, first_new) if self.is_new else min(version, first_new - 1))

    def add(self, topic, *partitions):
        fields = self.who | {"TransactionalId": self.id, "Topics": [{"Name": topic.name, "Partitions": partitions}]}
        asked = request("AddPartitionsToTxn", **{f"V3AndBelow{name}": value for name, value in fields.items()})
        return asked.but(Transactions=[fields]).in_version(min(self.s.versions[asked.name], 3))

    def add_group(self):
        return request("AddOffsetsToTxn", TransactionalId=self.id, GroupId=self.s.group, **self.who)

    def send(self, topic):
        records = batch(1, Attributes=TRANSACTIONAL, BaseSequence=self.sequence, **self.who)
        return self.of_protocol(produce(topic, records).but(TransactionalId=self.id), 12)

    def write(self, what, topic):
        if not self.is_new:
            self.s.do(self.add(topic, 0))
        self.s.ask(what, self.send(topic))
        self.sequence += 1

    def commit(self, topic, offset):
        topics = commit(self.s.group, topic, offset).body["Topics"]
        asked = request("TxnOffsetCommit", TransactionalId=self.id, GroupId=self.s.group, Topics=topics, **self.who)
        return self.of_protocol(asked, 5)

    def end(self, commits):
        return self.of_protocol(request("EndTxn", TransactionalId=self.id, Committed=commits, **self.who), 5)

    def describe(self):
        return request("DescribeTransactions", TransactionalIds=[self.id])

    def finish(self, what, commits):
        answer = self.s.ask(what, self.end(commits))
        self.s.until(self.describe(), lambda seen: "Complete" in seen["TransactionStates"][0]["TransactionState"])
        if self.is_new:
            self.note(answer)


def commit_and_abort(s, producer):
    topic = s.topic()
    read = fetch(topic).but(IsolationLevel=1)
    producers = request("DescribeProducers", Topics=[{"Name": topic.name, "PartitionIndexes": [0, 7]}])
    s.ask("a new id", producer.describe())
    s.ask("a commit of nothing", producer.end(True))
    producer.write("a record", topic)
    s.ask("its producer", producers, PRODUCERS)
    s.do(produce(topic, batch()))
    s.ask("while it is open", producer.describe())
    s.ask("committed records meanwhile", read, headers)
    s.ask("beyond the stable offset", fetch(topic, 1).but(IsolationLevel=1), headers)
    s.ask("all records meanwhile", fetch(topic), headers)
    s.ask("the end meanwhile", list_offsets(topic).but(IsolationLevel=1))
    s.ask("a time meanwhile", list_offsets(topic, 0).but(IsolationLevel=1))
    again, opposite, late = producer.end(False), producer.end(True), producer.send(topic)
    producer.finish("an abort", False)
    s.ask("the abort again", again)
    s.ask("a commit after it", opposite)
    s.ask("a record after it", late)
    producer.write("the next record", topic)
    producer.finish("a commit", True)
    s.ask("afterwards", producer.describe())
    s.ask("committed records", read, headers)
    s.ask("after the aborted ones", fetch(topic, 3).but(IsolationLevel=1), headers)
    s.ask("the bytes of a marker", fetch(topic, 4))
    s.ask("its producer afterwards", producers, PRODUCERS)
    s.ask("an abort of nothing", producer.end(False))


@scenario("Produce 7-11", "EndTxn 0-4", "AddPartitionsToTxn")
@in_turn()
def transactions_of_kip_98(s):
    commit_and_abort(s, Producer(s))


@scenario()
@in_turn()
def transactions_of_kip_890(s):
    commit_and_abort(s, Producer(s, is_new=True))


@scenario("InitProducerId", "EndTxn", "AddPartitionsToTxn", "AddOffsetsToTxn", "TxnOffsetCommit")
@in_turn()
def zombies(s):
    topic, zombie = s.topic(), Producer(s, is_new=s.versions["EndTxn"] == 5)
    zombie.write(None, topic)
    successor = Producer(s)
    s.ask("the successor", successor.describe(), without("TransactionStartTimeMs"))
    s.ask("what was open", fetch(topic).but(IsolationLevel=1), headers)
    for asked in (
        zombie.add(topic, 0),
        zombie.add_group(),
        zombie.send(topic),
        zombie.commit(topic, 1),
        zombie.end(True),
    ):
        s.ask(asked.name, asked)
    s.ask("an abort", zombie.end(False))
    s.ask("a new epoch for the zombie", zombie.init().but(**zombie.who))
    s.ask("a new epoch for the successor", successor.init().but(**successor.who))
    s.ask("the same again", successor.init().but(**successor.who))


@scenario("Produce 10-11", "TxnOffsetCommit 3-4")
@in_turn()
def transactions_out_of_order(s):
    topic, producer = s.topic(), Producer(s)
    s.ask("a record before its partition", producer.send(topic))
    s.ask("an offset before its group", producer.commit(topic, 1))
    s.ask("an unknown partition among others", producer.add(topic, 0, 7))
    s.ask("an unknown topic", producer.add(s.missing, 0))
    s.ask("a record without the id", producer.send(topic).but(TransactionalId=None))
    s.ask("a plain record with its producer id", produce(topic, batch(1, BaseSequence=0, **producer.who)))
    s.ask("another producer id", producer.end(True).but(ProducerId=1 << 40))
    for name, ms in {"none": 0, "an hour": 3_600_000, "a day": 86_400_000}.items():
        s.ask(f"a timeout of {name}", producer.init().but(TransactionTimeoutMs=ms))
    for producer.id in s.name("unknown"), "":
        for asked in producer.add(topic, 0), producer.add_group(), producer.end(True), producer.describe():
            s.ask(f"{asked.name} with an {'unknown' if producer.id else 'empty'} id", asked)


@scenario("TxnOffsetCommit", "OffsetFetch 7+")
@in_turn()
def offsets_in_transactions(s):
    topic, producer = s.topic(partitions=2), Producer(s, is_new=s.versions["TxnOffsetCommit"] == 5)
    read = committed(s.group, topic, [0, 1]).but(RequireStable=True)
    for offset, what in enumerate(["committed", "aborted", "overtaken"], 1):
        if not producer.is_new:
            s.do(producer.add_group())
        s.ask(f"an offset that is {what}", producer.commit(topic, offset))
        s.ask(f"before it is {what}", read)
        s.ask(f"any offset before it is {what}", read.but(RequireStable=False))
        if what == "overtaken":
            s.do(commit(s.group, topic, 9))
        producer.finish(None, what != "aborted")
        s.ask(f"when it is {what}", read)


@scenario("TxnOffsetCommit 3-4")
@in_turn()
def members_in_transactions(s):
    topic, producer, member = s.topic(), Producer(s), Member(s, "member")
    s.do(producer.add_group())
    asked = producer.commit(topic, 1)
    s.ask("a generation of no group", asked.but(GenerationIdOrMemberEpoch=1, MemberId="made-up"))
    stable(member)
    who = {name: member.commit(topic, 1).body[name] for name in ("GenerationIdOrMemberEpoch", "MemberId")}
    s.ask("a member", asked.but(**who))
    s.ask("another generation", asked.but(**who).but(GenerationIdOrMemberEpoch=9))
    s.ask("an unknown member", asked.but(**who).but(MemberId="made-up"))
    s.ask("no member", asked)
    s.ask("an unknown topic", producer.commit(s.missing, 1))


@scenario("ListTransactions")
@in_turn()
def lists_of_transactions(s):
    busy, _idle = Producer(s, "busy"), Producer(s, "idle")
    busy.write(None, s.topic())
    filters = {
        "all": {},
        "by state": {"StateFilters": ["Ongoing", "Sleeping"]},
        "by producer": {"ProducerIdFilters": [busy.who["ProducerId"]]},
        "by age": {"DurationFilter": 3_600_000},
        "by pattern": {"TransactionalIdPattern": ".*dle"},
        "by no pattern": {"TransactionalIdPattern": "("},
    }
    for what, fields in filters.items():
        s.ask(what, request("ListTransactions", **fields), s.only_own("TransactionStates", "TransactionalId"))


@scenario("AddPartitionsToTxn 4+", "WriteTxnMarkers")
def transactions_of_others(s):
    topic, producer = s.topic(partitions=2), Producer(s)
    add = producer.add(topic, 0).in_version(s.versions["AddPartitionsToTxn"])
    verify = add.but(Transactions=[producer.add(topic, 0, 1).body["Transactions"][0] | {"VerifyOnly": True}])
    s.ask("add a partition as a broker does", add)
    s.ask("verify it and another", verify)
    s.do(producer.send(topic))
    marker = producer.who | {"Topics": [{"Name": topic.name, "PartitionIndexes": [0, 7]}]}
    s.ask("abort as an operator does", request("WriteTxnMarkers", Markers=[marker]))
    s.ask("the stable offset", list_offsets(topic).but(IsolationLevel=1))


@scenario("TxnOffsetCommit 5+")
def commits_in_transactions(s):
    topic, producer = s.topic(), Producer(s, is_new=True)
    as_member = producer.commit(topic, 1).but(MemberId="nobody", GenerationIdOrMemberEpoch=3)
    s.ask("as a member of an unknown group", as_member)
    s.ask("for an unknown topic", producer.commit(s.missing, 1))
    joining = {"RebalanceTimeoutMs": 60_000, "SubscribedTopicNames": [topic.name], "TopicPartitions": []}
    s.do(request("ConsumerGroupHeartbeat", GroupId=s.group, MemberId="nobody", **joining))
    s.ask("in another epoch of a member", as_member.but(GenerationIdOrMemberEpoch=77))
