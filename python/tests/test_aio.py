import asyncio
import contextlib
import errno
import os
import threading
from collections import deque
from concurrent.futures import ThreadPoolExecutor

import lsfs
import lsfs.aio
import pytest
import uvloop
from conftest import damage


@pytest.fixture(params=[asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def loop(request):
    return request.param


def test_what_is_called_first_stands_first(loop, choices):
    async def main():
        model, futures, buffer = [], [], bytearray()
        # Buffers and segments are full all the time, and some records are larger than both.
        async with lsfs.aio.RecordStream("events", in_flight_bytes=16384, segment_bytes=65536) as log:
            for number in range(3000):
                buffer[:] = bytes([number % 256]) * choices.choice([0, 10, 100, 1000, 1000] * 30 + [100_000])
                match choices.randrange(100):
                    case 0 if model:
                        del model[choices.randrange(max(0, len(model) - 20), len(model)) + 1 :]
                        futures.append((log.truncate_after(len(model) - 1), None))
                    case 1:
                        futures.append((log.extend([buffer] * 2), range(len(model), len(model) + 2)))
                        model += [bytes(buffer)] * 2
                    case 2 if futures:
                        await futures[-1][0]
                    case _:
                        futures.append((log.append(buffer), len(model)))
                        model.append(bytes(buffer))
        assert [await future for future, _ in futures] == [expected for _, expected in futures]
        assert [record.payload for record in lsfs.Reader("events")] == model

    loop(main())


def test_a_record_is_durable_when_its_future_is_done(loop):
    async def main():
        async def append_some():
            for _ in range(50):
                assert await log.append(b"record") < reader.next_index

        async with lsfs.aio.RecordStream("events") as log:
            reader = lsfs.Reader("events")
            await asyncio.gather(*(append_some() for _ in range(32)))

    loop(main())


def test_appends_do_not_wait_while_the_engine_has_no_room(loop):
    async def main():
        async with lsfs.aio.RecordStream("events", in_flight_bytes=16384) as log:
            # With a buffer of 16 KiB, a call that waited for room would leave at most two buffers undone.
            futures = [log.append(bytes(8000)) for _ in range(3000)]
            assert log.durable_index < 2900
            assert await asyncio.gather(*futures) == list(range(3000))

    loop(main())


def test_cancelling_takes_nothing_back(loop):
    async def main():
        async with lsfs.aio.RecordStream("events") as log:
            log.append(b"cancelled").cancel()
            log.extend([b"too"]).cancel()
            assert await log.append(b"awaited") == 2

    loop(main())


def test_a_follower_waits_for_more(loop):
    async def main():
        async with lsfs.aio.RecordStream("events") as log, lsfs.aio.Reader("events") as reader:
            await log.append(b"0")
            async for record in reader.follow():
                if record.index == 20:
                    break
                log.append(b"%d" % (record.index + 1))
            assert [record.index async for record in log.records(-2, reverse=True)] == [20, 19]
            assert [len(batch) async for batch in reader.batches(size=20)] == [20, 1]
            assert (await reader.read(-1)).payload == b"20" and not (await log.verify()).damage

    loop(main())


def test_two_loops_share_a_stream(loop):
    async def append_many(payload):
        return await asyncio.gather(*(log.append(payload) for _ in range(2000)))

    async def opened():
        return await lsfs.aio.RecordStream("events", in_flight_bytes=16384)

    log = loop(opened())
    with ThreadPoolExecutor() as pool, log.blocking:
        for payload, indexes in zip([b"a", b"b"], pool.map(lambda p: loop(append_many(p)), [b"a", b"b"]), strict=True):
            assert indexes == sorted(indexes) and {log.blocking[index].payload for index in indexes} == {payload}


def test_closed_loops_leave_no_descriptors(loop):
    async def leave_some():
        [log.append(b"pending") for _ in range(10)]

    async def opened():
        return await lsfs.aio.RecordStream("events")

    async def close():
        await log.close()

    log, before = loop(opened()), len(os.listdir("/proc/self/fd"))
    for _ in range(200):
        loop(leave_some())
    loop(close())
    assert len(lsfs.Reader("events")) == 2000 and len(os.listdir("/proc/self/fd")) < before + 20


def test_appends_in_flight_finish_at_the_exit(run):
    run("""
        async def main():
            log, keys = await lsfs.aio.RecordStream("events", in_flight_bytes=16384), await lsfs.aio.KvStore("keys")
            for number in range(2000):
                log.append(bytes(3000)), keys.set(str(number), "")
        asyncio.run(main())
    """)
    assert len(lsfs.Reader("events")) == len(lsfs.KvReader("keys")) == 2000


def test_bad_input_and_a_close_raise(loop):
    async def main():
        log = lsfs.aio.RecordStream("events", record_limit_bytes=100)
        with pytest.raises(lsfs.Closed, match="async with"):
            log.append(b"early")
        async with log:
            for error, payload in [(TypeError, "text"), (ValueError, bytes(101))]:
                with pytest.raises(error):
                    await log.append(payload)
            with pytest.raises(lsfs.Locked):
                await lsfs.aio.RecordStream("events")
            before, _ = log.append(b"before"), log.close()
            with pytest.raises(lsfs.Closed):
                await log.append(b"after")
            assert await before == 0

    loop(main())


def test_a_full_disk_fails_futures_and_no_others(loop, small_disk):
    async def main():
        async with lsfs.aio.RecordStream(small_disk / "events") as log:
            return await asyncio.gather(*(log.append(bytes(50_000)) for _ in range(400)), return_exceptions=True)

    outcomes = loop(main())
    count = len(lsfs.Reader(small_disk / "events"))
    assert outcomes[:count] == list(range(count)) and {error.errno for error in outcomes[count:]} == {errno.ENOSPC}


def test_keys_are_durable_when_their_futures_are_done(loop):
    async def main():
        async def set_one(key):
            await keys.set(key, "1")
            assert reader[key] == b"1"

        async with lsfs.aio.KvStore("keys", text=True) as keys:
            reader, changes = lsfs.KvReader("keys"), keys.changes(timeout=0)
            await asyncio.gather(*(set_one(f"k{number:03}") for number in range(300)))
            async with keys.batch() as batch:
                del batch["k000"]
            assert [await keys.delete("k000"), await keys.compare_and_swap("k001", "1", "2")] == [False, True]
            assert [pair async for pair in keys.range(stop="k003")] == [("k001", "2"), ("k002", "1")]
            assert len([change async for change in changes]) == 302
            last = keys.set("last", "before the close")
        await last

    loop(main())


def test_the_engine_writes_while_python_is_busy():
    async def main():
        async with lsfs.aio.RecordStream("events", in_flight_bytes=16384) as log:
            [log.append(bytes(3000)) for _ in range(500)]
            # The loop does not run, so nothing that needs it can go on.
            while log.durable_index < 500:
                threading.Event().wait(0.001)

    asyncio.run(main())


def test_iterators_marks_and_buffers_are_of_their_call(loop):
    async def main():
        async with lsfs.aio.KvStore("keys") as keys, lsfs.aio.RaftLog("raft") as log:
            _, before, _ = keys.set("a", "1"), keys.prefix("a"), keys.delete("a")
            assert [pair async for pair in before] == [(b"a", b"1")]
            await log.append_all([lsfs.Entry(1, b"old")] * 2)
            command = bytearray(b"new")
            calls = [log.delete_all_from(2), log.insert(2, lsfs.Entry(2, command)), log.set_commit_index(2)]
            nodes = [lsfs.ClusterNode(1, "a")]
            calls += [
                log.save_snapshot(lsfs.RaftSnapshot(1, 1), (command,)),
                log.save_cluster_config(lsfs.ClusterConfig(nodes, {})),
            ]
            command[:], nodes[:] = b"bad", []
            await asyncio.gather(*calls)
            assert await log.read_snapshot() == b"new" and log.cluster_config.nodes
            assert [entry.command async for entry in log.entries()] == [b"old", b"new"] and log.commit_index == 2

    loop(main())


def test_snapshots_and_bounds_have_the_bytes_of_their_call(loop):
    async def main():
        async with lsfs.aio.RaftLog("raft") as log, lsfs.aio.KvStore("keys") as keys:
            await keys.set("old", "")
            buffer, busy = bytearray(b"old"), threading.Event()
            log._call(busy.wait), keys._call(busy.wait)
            installed = log.install_snapshot(lsfs.RaftSnapshot(5, 1, buffer), deque([buffer]))
            pairs = keys.range(buffer)
            buffer[:] = b"zzz"
            busy.set()
            await installed
            assert log.snapshot.about == await log.read_snapshot() == b"old"
            assert [key async for key, _ in pairs] == [b"old"]

    loop(main())


def test_a_dropped_store_syncs_after_its_queued_changes(run):
    run("""
        import ctypes, threading, warnings
        warnings.simplefilter("ignore", ResourceWarning)
        async def main():
            keys, busy = await lsfs.aio.KvStore("keys", durability="buffer"), threading.Event()
            ctypes.pythonapi.Py_IncRef(ctypes.py_object(await keys.snapshot()))
            keys._call(busy.wait)
            written = keys.set("a", "1")
            del keys
            busy.set()
            await written
        asyncio.run(main())
    """)
    assert dict(lsfs.KvReader("keys")) == {b"a": b"1"}


def test_entries_may_be_plain_tuples(loop):
    async def main():
        async with lsfs.aio.RaftLog("raft") as log:
            await log.append_all([tuple(lsfs.Entry(1, b"old"))])
            await log.replace(1, tuple(lsfs.Entry(1, b"new")))
            assert (await log.read(1)).command == b"new"

    loop(main())


def test_threads_and_tasks_get_the_indexes_of_their_own_entries(loop):
    async def main():
        async with lsfs.aio.RaftLog("raft") as log:
            beside = asyncio.to_thread(lambda: [log.blocking.append(lsfs.Entry(1, b"thread")) for _ in range(500)])
            beside = asyncio.ensure_future(beside)
            while not beside.done():
                for index in await asyncio.gather(*(log.append(lsfs.Entry(1, b"task")) for _ in range(20))):
                    assert log.blocking.read(index).command == b"task"

    loop(main())


def test_a_cancelled_wait_neither_ends_a_follower_nor_loses_a_record(loop):
    async def main():
        async with lsfs.aio.RecordStream("events") as log:
            following, seen = log.follow(), []
            for number in range(200):
                log.append(b"")
                with contextlib.suppress(TimeoutError):
                    seen.append((await asyncio.wait_for(anext(following), number / 200_000)).index)
            while len(seen) < 200:
                seen.append((await anext(following)).index)
            assert seen == list(range(200))

    loop(main())


def test_a_block_that_fails_or_never_ends_marks_nothing(run):
    run("""
        async def main(name, rest):
            async with lsfs.aio.DataStream(name) as data:
                data.write(b"whole"), data.mark()
                await data.write(b"half")
                await rest()

        async def fail():
            raise KeyError

        async def stay():
            has_written.set()
            await asyncio.Event().wait()

        import contextlib, threading
        with contextlib.suppress(KeyError):
            asyncio.run(main("failed", fail))
        has_written = threading.Event()
        threading.Thread(target=asyncio.run, args=[main("endless", stay)], daemon=True).start()
        has_written.wait()
    """)
    assert lsfs.DataReader("failed").read() == lsfs.DataReader("endless").read(1 << 50) == b"whole"


def test_a_write_before_a_close_that_fails_is_not_acknowledged():
    class Failing(lsfs.KvStore):
        def close(self):
            super().close()
            raise lsfs.Poisoned("the sync has failed")

    class Twin(lsfs.aio.KvStore):
        _of = Failing

    async def main():
        keys = await Twin("keys")
        outcomes = await asyncio.gather(keys.set("a", "1"), keys.close(), return_exceptions=True)
        assert list(map(type, outcomes)) == [lsfs.Poisoned] * 2

    asyncio.run(main())


def test_damage_is_raised_after_the_records_before_it():
    async def main():
        async with lsfs.aio.Reader("events") as reader:
            async for record in reader:
                read.append(record)

    with lsfs.RecordStream("events") as log:
        log.extend(b"record %05d" % number for number in range(5000))
        log.rotate()
    damage("events", b"record 03000")
    read = []
    with pytest.raises(lsfs.Corrupt):
        asyncio.run(main())
    assert 2800 < len(read) <= 3000
