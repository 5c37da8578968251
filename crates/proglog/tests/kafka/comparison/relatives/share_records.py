"""Records of share groups (KIP-932): sessions, locks, acknowledgements and delivery counts."""

from comparison.batches import TRANSACTIONAL, batch
from comparison.requests import (
    delete_records,
    delete_topics,
    find_coordinator,
    init_producer_id,
    metadata,
    produce,
    request,
)
from comparison.runs import scenario
from comparison.script import Stuck
from comparison.views import refused, without
from comparison.workers import (
    ACCEPT,
    CLOSE,
    GAP,
    OPEN,
    REJECT,
    RELEASE,
    RENEW,
    Worker,
    joined,
    outcome,
    set_group,
    share_offsets,
)

BOTH = ("ShareFetch", "ShareAcknowledge")
MARKERS = {2, 5, 9}
# Clients read it only beside an error about the leader.
WHOLE = without("CurrentLeader")


def ranges_of(answer):
    ranges = [one for topic in answer["Responses"] for each in topic["Partitions"] for one in each["AcquiredRecords"]]
    return [(one["FirstOffset"], one["LastOffset"], one["DeliveryCount"]) for one in ranges]


@scenario(*BOTH)
def acquiring_records(s):
    topic = s.filled(batch(10), batch(10), batch(10), batch(10))
    a, b = joined(s, topic), Worker(s, "b", topic)
    a.ask("five of a batch of ten", a.fetch(MaxRecords=5), WHOLE)
    b.takes("somebody who never joined", MaxRecords=10)
    a.takes("one byte", MaxBytes=1)
    a.ask("an acceptance", a.acknowledge((0, 9, ACCEPT)), WHOLE)
    a.ask("an acceptance in a fetch", a.fetch((20, 29, ACCEPT)), WHOLE)
    a.looks("all are locked")
    b.says("a rejection", (10, 19, REJECT))
    b.looks("a rejected record does not return")
    b.connection.send(b.fetch())
    s.do(produce(topic, batch(2)))
    s.hear("a waiting fetch gets new records", b.connection, outcome)


@scenario("ShareFetch 2+")
def limits_of_share_fetches(s):
    topic = s.filled(batch(10), batch(10), batch(10), batch(10), batch(10))
    a = joined(s, topic)
    a.takes("exactly five", MaxRecords=5, ShareAcquireMode=1)
    a.takes("exactly eight, of two batches", MaxRecords=8, ShareAcquireMode=1)
    a.takes("the rest of a batch", MaxRecords=7, ShareAcquireMode=1)
    a.takes("fifteen, by batches", MaxRecords=15)
    a.says(None, (0, 19, RELEASE))
    a.takes("exactly three released ones", MaxRecords=3, ShareAcquireMode=1)


@scenario("ShareFetch")
def share_fetches_of_nothing(s):
    a = joined(s, s.filled(batch(2), batch(2)))
    a.takes(None, MaxRecords=2)
    a.looks("no bytes, with an acceptance", (0, 1, ACCEPT), MaxBytes=0)
    a.looks("no records", MaxRecords=0)
    a.takes("nothing was acquired")


@scenario()
def too_many_locks(s):
    topic = s.filled(*[batch(50)] * 4)
    a = joined(s, topic, {"share.partition.max.record.locks": "100"})
    a.takes("up to the limit", MaxRecords=100)
    a.looks("at the limit")
    a.says(None, (50, 99, ACCEPT))
    a.looks("the oldest are still locked")
    a.says(None, (0, 49, ACCEPT))
    a.takes("afterwards", MaxRecords=100)


@scenario(*BOTH)
def records_that_return(s):
    topic = s.filled(batch(3), batch(3))
    a = joined(s, topic, {"share.delivery.count.limit": "10"})
    b, c = Worker(s, "b", topic), Worker(s, "c", topic)
    a.takes(None, MaxRecords=3)
    a.says("a release", (0, 2, RELEASE))
    b.takes("released ones come before newer ones", MaxRecords=3)
    b.takes("the newer ones")
    b.says("a type for each record", (3, 5, ACCEPT, REJECT, GAP))
    b.says("the session closes with an acceptance", (0, 0, ACCEPT), ShareSessionEpoch=CLOSE)
    c.takes("after a session has closed")
    c.connection.close()
    a.takes("after a connection has closed")
    c.connection = s.connect()
    c.looks("the session of a closed connection")


@scenario()
def locks_that_end(s):
    topic = s.filled(batch(3))
    a, b = joined(s, topic, {"share.record.lock.duration.ms": "1000"}), Worker(s, "b", topic)
    a.ask("the duration", a.fetch(), lambda answer: {"Duration": answer["AcquisitionLockTimeoutMs"]})
    b.takes("after the lock has ended")
    a.says("a late acceptance", (0, 2, ACCEPT))


@scenario("ShareFetch")
def deliveries_up_to_the_limit(s):
    a, deliveries = joined(s, s.filled(batch(4))), []
    while sum(last - first + 1 for ranges in deliveries for first, last, _ in ranges) < 4 * 5:
        deliveries.append(ranges_of(a.takes(None)))
        if not deliveries[-1]:
            raise Stuck(f"no more records after {deliveries}")
        a.says(None, *((first, last, RELEASE) for first, last, _ in deliveries[-1]))
    for count in range(1, 6):
        # Whole responses, so that a record that has come with others shows.
        responses = [ranges for ranges in deliveries if any(one[2] == count for one in ranges)]
        s.ask(f"delivery {count}", metadata(), lambda _, responses=responses: {"Responses": str(sorted(responses))})
    a.looks("afterwards")


@scenario()
def a_limit_of_two_deliveries(s):
    a = joined(s, s.filled(batch(1)), {"share.delivery.count.limit": "2"})
    for delivery in "first", "second":
        a.takes(f"the {delivery}")
        a.says(None, (0, 0, RELEASE))
    a.looks("no third")


@scenario(*BOTH)
def wrong_acknowledgements(s):
    topic = s.filled(batch(10), batch(10), batch(10))
    a, b = joined(s, topic), Worker(s, "b", topic)
    a.takes(None, MaxRecords=10)
    b.takes(None, MaxRecords=10)
    a.says(None, (5, 5, ACCEPT))
    for what, acks in {
        "repeated": [(5, 5, ACCEPT)],
        "of another's record": [(10, 10, ACCEPT)],
        "a right one before a repeated one": [(4, 4, ACCEPT), (5, 5, ACCEPT)],
        "beyond what was acquired": [(25, 25, ACCEPT)],
        "beyond the end": [(99, 99, ACCEPT)],
        "out of order": [(7, 7, ACCEPT), (6, 6, ACCEPT)],
        "overlapping": [(6, 8, ACCEPT), (7, 9, ACCEPT)],
        "backwards": [(7, 6, ACCEPT)],
        "without a type": [(6, 6)],
        "with too few types": [(6, 8, ACCEPT, ACCEPT)],
        "with an unknown type": [(6, 6, 9)],
        "a renewal that is not announced": [(6, 6, RENEW)],
    }.items():
        a.says(what, *acks)
    a.says("nothing of a refused list has counted", (0, 4, ACCEPT), (6, 9, ACCEPT))
    a.says("below the start offset", (0, 4, ACCEPT))
    b.says("from below the start offset to its own", (8, 11, ACCEPT))
    b.says("from its own to beyond what was acquired", (18, 22, ACCEPT))
    a.takes("a wrong one in a fetch", (12, 12, ACCEPT))
    a.looks("a malformed one in a fetch", (27, 26, ACCEPT))


@scenario("ShareFetch 2+", "ShareAcknowledge 2+")
def renewing_locks(s):
    topic = s.filled(batch(3), batch(3))
    a, b = joined(s, topic), Worker(s, "b", topic)
    nothing = {"IsRenewAck": True, "MaxWaitMs": 0, "MinBytes": 0, "MaxBytes": 0, "MaxRecords": 0}
    a.takes(None, MaxRecords=3)
    a.ask("a renewal", a.acknowledge((0, 2, RENEW), IsRenewAck=True), WHOLE)
    a.takes("in a fetch, which gets nothing", (0, 2, RENEW), **nothing)
    a.says("beside an acceptance", (0, 1, RENEW, ACCEPT), IsRenewAck=True)
    a.says("of an accepted record", (1, 1, RENEW), IsRenewAck=True)
    b.takes("renewed records stay locked")
    b.says("of another's record", (0, 0, RENEW), IsRenewAck=True)
    a.says(None, (0, 0, RELEASE))
    a.takes("a renewal is no delivery")
    s.do(set_group(s.group, {"share.renew.acknowledge.enable": "false"}))
    a.says("when renewals are off", (0, 0, RENEW), IsRenewAck=True)
    a.takes("in a fetch that asks for records", (2, 2, RENEW), IsRenewAck=True)


@scenario(*BOTH)
def share_sessions(s):
    topic = s.topic(partitions=2)
    a = joined(s, topic, partitions=2)
    a.looks("a fetch without a session", ShareSessionEpoch=1)
    a.says("an acknowledgement without a session", ShareSessionEpoch=1)
    a.says("closing no session", ShareSessionEpoch=CLOSE)
    a.says("an acknowledgement that opens one", ShareSessionEpoch=OPEN)
    a.looks("opening one with acknowledgements", (0, 0, ACCEPT))
    a.looks("opening one")
    a.looks("a fetch of the future", ShareSessionEpoch=5)
    a.says("an acknowledgement of the future", ShareSessionEpoch=5)
    a.looks("the right epoch afterwards")
    a.looks("an old epoch", ShareSessionEpoch=1)
    s.do(produce(topic, batch(1)))
    a.takes("it remembers its partitions", Topics=[])
    a.partitions = [1]
    a.looks("one is added and one forgotten", ForgottenTopicsData=[{"TopicId": topic.id, "Partitions": [0]}])
    s.do(produce(topic, batch(1)))
    a.looks("the forgotten one is not read", Topics=[])
    s.do(produce(topic, batch(2), 1))
    a.takes("the added one is", Topics=[])
    a.looks("a fetch closes it", (0, 0, ACCEPT), ShareSessionEpoch=CLOSE)
    a.looks("a fetch afterwards", ShareSessionEpoch=1)
    a.takes("a new session")


@scenario()
def a_share_session_opened_again(s):
    a = joined(s, s.filled(batch(2)))
    a.takes(None)
    a.looks("on the same connection", ShareSessionEpoch=OPEN)
    a.says("its locks", (0, 0, ACCEPT))
    a.connection = s.connect()
    a.says("the session on another connection", (1, 1, ACCEPT))


@scenario(*BOTH)
def impossible_share_fetches(s):
    topic = s.filled(batch(1))
    joined(s, topic)
    wrong = [("GroupId", None), ("GroupId", ""), ("MemberId", None), ("MemberId", ""), ("MemberId", "m" * 37)]
    for number, (name, value) in enumerate([*wrong, ("ShareSessionEpoch", -2)]):
        worker = Worker(s, f"w{number}", topic)
        worker.looks(f"a fetch with {name} {value!r}", **{"Topics": [], name: value})
        worker.says(f"an acknowledgement with {name} {value!r}", **{"Topics": [], "ShareSessionEpoch": 1, name: value})
    lost, beyond, early = Worker(s, "lost", s.missing), Worker(s, "beyond", topic), Worker(s, "early", topic)
    beyond.partitions = [7]
    lost.looks(None, Topics=[])
    lost.ask("an acknowledgement for an unknown topic", lost.acknowledge((0, 0, ACCEPT)), refused)
    lost.ask("a fetch of an unknown topic", lost.fetch(ShareSessionEpoch=OPEN), refused)
    beyond.looks("a fetch of an unknown partition")
    beyond.says("an acknowledgement for an unknown partition", (0, 0, ACCEPT))
    early.looks("a session without partitions", Topics=[])
    early.says("an acknowledgement before any fetch", (0, 0, ACCEPT))


@scenario()
def share_fetches_of_an_unknown_group(s):
    s.do(set_group(s.group, {"share.auto.offset.reset": "earliest"}))
    Worker(s, "a", s.filled(batch(1))).takes("nobody has ever joined")


@scenario()
def queues_of_deleted_records(s):
    topic = s.filled(batch(3), batch(3), batch(3))
    a = joined(s, topic)
    a.takes(None, MaxRecords=3)
    a.says(None, (0, 2, RELEASE))
    s.do(delete_records(topic, 6))
    # Kafka's first fetch only moves the start offset.
    s.wait(lambda: bool(outcome(a.takes(None, MaxRecords=3))["Partitions"]), "no records came")
    a.says("the records after the new start", (6, 8, ACCEPT))
    a.looks("the deleted ones do not return")
    s.do(delete_topics(topic.name))
    a.ask("an acknowledgement for a deleted topic", a.acknowledge((6, 8, ACCEPT)), refused)
    a.ask("a fetch of a deleted topic", a.fetch(ShareSessionEpoch=OPEN), refused)


@scenario()
def queues_of_several_partitions(s):
    topic = s.topic(partitions=2)
    a = joined(s, topic, partitions=2)
    for partition in 0, 1:
        s.do(produce(topic, batch(2 + partition), partition))
        a.partitions = [partition]
        a.takes(f"partition {partition}")
    a.partitions = [0, 1]
    a.says("right for one and wrong for the other", (0, 2, RELEASE))
    a.takes("the right one has counted")


def with_transactions(s):
    """Offsets 0-1 are aborted, 3-4 committed, 6-7 open and 8 plain. Also returns the request that commits 6-7."""
    topic, name = s.topic(), s.name("id")
    s.until(find_coordinator(name).but(KeyType=1))
    answer = s.until(init_producer_id().but(TransactionalId=name))
    for commits in False, True, None:
        who = {field: answer[field] for field in ("ProducerId", "ProducerEpoch")}
        s.until(produce(topic, batch(2, Attributes=TRANSACTIONAL, BaseSequence=0, **who)).but(TransactionalId=name))
        end = request("EndTxn", TransactionalId=name, Committed=commits is not False, **who)
        if commits is not None:
            answer = s.until(end)
            described = request("DescribeTransactions", TransactionalIds=[name])
            s.until(described, lambda seen: "Complete" in seen["TransactionStates"][0]["TransactionState"])
    s.do(produce(topic, batch(1)))
    return topic, end


def data_offsets(answer):
    """The acquired offsets but those of markers, which Kafka leaves to its clients to skip."""
    offsets = {offset for first, last, _ in ranges_of(answer) for offset in range(first, last + 1)}
    return {"Offsets": str(sorted(offsets - MARKERS))}


@scenario()
def queues_of_uncommitted_records(s):
    topic, _ = with_transactions(s)
    a = joined(s, topic)
    ranges = ranges_of(a.ask("all records", a.fetch(), data_offsets))
    offsets = [offset for first, last, _ in ranges for offset in range(first, last + 1)]
    a.says("all that was acquired", *((offset, offset, GAP if offset in MARKERS else ACCEPT) for offset in offsets))
    s.ask("the lag", share_offsets(s.group, topic), without("StartOffset", "LeaderEpoch"))


@scenario()
def queues_of_committed_records(s):
    topic, end = with_transactions(s)
    a = joined(s, topic, {"share.isolation.level": "read_committed"})
    a.ask("before the open transaction", a.fetch(), data_offsets)
    a.looks("while it is open")
    s.until(end)
    a.ask("after its commit", a.fetch(), data_offsets)
    a.says("the committed ones", (3, 4, ACCEPT), (6, 8, ACCEPT))
