"""The service log.v1 by stubs that protoc has made."""

import sys
from concurrent.futures import ThreadPoolExecutor

import grpc
from log.v1 import log_pb2 as log
from log.v1 import log_pb2_grpc

stub = log_pb2_grpc.LogStub(grpc.insecure_channel(sys.argv[1]))


def request(value, type=0):
    return log.ProduceRequest(record=log.Record(value=value, type=type))


servers = {server.rpc_addr: server for server in stub.GetServers(log.GetServersRequest(), timeout=20).servers}
assert servers[sys.argv[1]].id and (len(servers) > 1 or servers[sys.argv[1]].is_leader), servers

assert stub.Produce(request(b"first", type=7)).offset == 0
record = stub.Consume(log.ConsumeRequest(offset=0)).record
assert (record.value, record.offset, record.type) == (b"first", 0, 7) and record.term > 0, record
assert stub.Produce(request(b"")).offset == 1
assert stub.Consume(log.ConsumeRequest(offset=1)).record.value == b""

offsets = [response.offset for response in stub.ProduceStream(request(b"%d" % n) for n in range(1000))]
assert offsets == list(range(2, 1002))

stream = stub.ConsumeStream(log.ConsumeRequest(offset=2))
assert [next(stream).record.value for _ in range(1000)] == [b"%d" % n for n in range(1000)]
# It waits for the next one.
stub.Produce(request(b"last"))
assert next(stream).record.value == b"last"
stream.cancel()

for offset in [1003, 1 << 63]:
    try:
        stub.Consume(log.ConsumeRequest(offset=offset))
        raise AssertionError("there is no such record")
    except grpc.RpcError as error:
        assert error.code() == grpc.StatusCode.OUT_OF_RANGE, error
        details = dict(error.trailing_metadata())["grpc-status-details-bin"]
        assert b"google.rpc.LocalizedMessage" in details and b"en-US" in details
# Many large records at the same time on one channel: each waits for its turn, and none is refused.
with ThreadPoolExecutor(16) as pool:
    large = [request(bytes([number]) * 3_000_000) for number in range(48)]
    offsets = set(pool.map(lambda one: stub.Produce(one, timeout=60).offset, large))
assert offsets == set(range(1003, 1051)), offsets
print("done")
