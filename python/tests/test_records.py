import array
import ctypes
import errno
import gc
import io
import itertools
import json
import os
import pickle
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import duckdb
import lsfs
import numpy
import polars
import pyarrow
import pytest
from conftest import damage


@pytest.fixture
def log():
    with lsfs.RecordStream("events") as opened:
        yield opened


WRITERS = (lsfs.RecordStream, lsfs.DataStream, lsfs.FinalData, lsfs.KvStore, lsfs.RaftLog)


def payloads(records):
    return [record.payload for record in records]


def test_a_stream_is_its_model(choices):
    model, first = [], 0  # With None for what was purged.
    log = lsfs.RecordStream("events", segment_bytes=64 << 10)
    reader = lsfs.Reader("events")
    for _ in range(300):
        match choices.randrange(10):
            case 0 if len(model) > first:
                log.truncate_after(at := choices.randrange(first, len(model)))
                del model[at + 1 :]
            case 1:
                log.purge_before(first := choices.randint(first, len(model)))
                model[:first] = [None] * first
            case 2:
                log.close()
                log = lsfs.RecordStream("events", compression=choices.choice([None, "lz4", "zstd"]))
            case 3:
                log.rotate()
            case 4 | 5:
                new = [choices.randbytes(choices.randrange(300)) for _ in range(choices.randrange(400))]
                assert log.extend(iter(new), type=7) == range(len(model), len(model) + len(new))
                model += [lsfs.Record(len(model) + at, 7, payload) for at, payload in enumerate(new)]
            case _:
                record = lsfs.Record(len(model), choices.getrandbits(64), bytes(choices.randrange(9000)))
                assert log.append(record.payload, record.type) == record.index
                model.append(record)
        ends = [choices.choice([None, choices.randint(-len(model) - 3, len(model) + 3)]) for _ in "ab"]
        wanted = slice(*ends, choices.choice([None, None, 37, -41]))
        for source in (log, reader):
            assert (source.first_index, len(source)) == (first, len(model) - first)
            assert source[wanted] == [record for record in model[wanted] if record]
            assert (
                list(source.records(*ends, reverse=True)) == [record for record in model[slice(*ends)] if record][::-1]
            )
    log.close()


def test_anything_with_a_buffer_is_a_payload(log):
    square = numpy.arange(16, dtype="f4").reshape(4, 4)
    given = [bytearray(b"ab"), memoryview(b"abcd")[::2], array.array("i", [1]), square, square.T, square[:0]]
    given += [numpy.array(1.5), (ctypes.c_int * 2)(1, 2), b""]
    log.extend(given)
    assert payloads(log) == [memoryview(payload).tobytes() for payload in given]


def test_a_generator_may_fill_one_buffer_again(log):
    def numbers(buffer):
        for buffer[0] in range(100):
            yield buffer

    log.extend(numbers(bytearray(1)))
    assert payloads(log) == [bytes([number]) for number in range(100)]


@pytest.mark.parametrize("compression", [None, "lz4", "zstd"])
def test_a_buffer_that_changes_makes_a_record_that_verifies(compression):
    buffer, stop = numpy.zeros(1 << 20, "u1"), threading.Event()

    def change():
        while not stop.is_set():
            numpy.add(buffer, 1, out=buffer)

    with ThreadPoolExecutor() as pool, lsfs.RecordStream("events", compression=compression) as log:
        pool.submit(change)
        try:
            log.extend(itertools.repeat(buffer, 20))
        finally:
            stop.set()
    assert [len(record.payload) for record in lsfs.Reader("events")] == [1 << 20] * 20


def test_bad_input_changes_nothing():
    Path("file").touch()
    with lsfs.RecordStream("events", record_limit_bytes=100) as log:
        log.append(b"one")
        for error, words, call in [
            (TypeError, r"\.encode\(\)", lambda: log.append("text")),
            (TypeError, "not int", lambda: log.append(5)),
            (TypeError, "append takes one", lambda: log.extend(b"bytes")),
            (TypeError, r"\.encode\(\)", lambda: log.extend([b"a", "b"])),
            (OverflowError, "", lambda: log.append(b"", type=-1)),
            (ValueError, "101 bytes is over the limit of 100", lambda: log.append(bytes(101))),
            (IndexError, "holds 0 to 1", lambda: log[1]),
            (IndexError, "no record -2", lambda: log[-2]),
            (IndexError, "2\\*\\*64", lambda: log[1 << 70]),
            (TypeError, "", lambda: log["0"]),
            (IndexError, "", lambda: log.truncate_after(-1)),
            (IndexError, "", lambda: log.purge_before(5)),
            (ValueError, r"below 2\^63", lambda: log.reset_to(1 << 63)),
            (ValueError, "0 records", lambda: log.batches(size=0)),
            (lsfs.Locked, f"process {os.getpid()}", lambda: lsfs.RecordStream("events")),
            (lsfs.Error, "file", lambda: lsfs.RecordStream("file")),
            (FileNotFoundError, "it is a file", lambda: lsfs.Reader("file")),
            (FileNotFoundError, "no such directory", lambda: lsfs.RecordStream("none", create=False)),
            (FileNotFoundError, "does not exist", lambda: lsfs.inspect("none")),
            (ValueError, "empty", lambda: lsfs.RecordStream("")),
            (TypeError, "", lambda: lsfs.RecordStream(5)),
            (TypeError, "colour", lambda: lsfs.RecordStream("other", colour=1)),
            (ValueError, "lz4", lambda: lsfs.RecordStream("other", compression="gzip")),
            (ValueError, "segment_bytes", lambda: lsfs.RecordStream("other", segment_bytes=1)),
            (TypeError, "reader", lambda: pickle.dumps(log)),
        ]:
            with pytest.raises(error, match=words or None):
                call()
        assert payloads(log) == payloads(log[-(1 << 70) : 1 << 70]) == [b"one"]
    assert sorted(os.listdir()) == ["events", "file"]


@pytest.mark.parametrize(
    "of, use",
    [
        (lsfs.RecordStream, lambda log: log.append(b"")),
        (lsfs.RecordStream, list),
        (lsfs.DataStream, lambda data: data.write(b"")),
        (lsfs.FinalData, lambda data: data.state),
        (lsfs.KvStore, lambda keys: keys.get("a")),
        (lsfs.RaftLog, lambda log: log.term),
    ],
)
def test_a_writer_ends_once_and_says_if_it_was_never_closed(of, use):
    writer = of("directory")
    use(writer)
    writer.close()
    writer.close()
    with pytest.raises(lsfs.Closed, match="directory is closed"):
        use(writer)
    with pytest.warns(ResourceWarning, match="never closed"):
        of("directory")
        gc.collect()
    of("directory").close()


@pytest.mark.parametrize("first, second", list(itertools.permutations(WRITERS, 2)))
def test_no_writer_opens_the_directory_of_another(first, second):
    with first("directory") as writer:
        if first is lsfs.FinalData:
            writer.state = b"set"
        elif first is lsfs.RecordStream:
            writer.append(b"An empty one would do for a data stream.")
    with pytest.raises(lsfs.Error):
        second("directory")
    first("directory").close()


def test_a_stream_that_begins_at_the_highest_index_goes_on(log):
    log.reset_to(index := (1 << 63) - 1)
    log.extend([b"a", b"b", b"c"])
    log.truncate_after(index + 1)
    log.purge_before(index + 1)
    assert list(log) == [log[-1]] == [(index + 1, 0, b"b")] and payloads(log.follow(index + 1, timeout=0)) == [b"b"]


def test_a_list_is_not_believed_its_length(run):
    run("""
        class Liar(list):
            lengths = iter([1])
            def __len__(self):
                return next(self.lengths, 1 << 44)
        with lsfs.RecordStream("events") as log:
            assert log.extend(Liar([b"a"])) == range(1)
    """)


def test_what_was_never_closed_is_durable(run):
    run("""
        log, data = lsfs.RecordStream("events"), lsfs.DataStream("data")
        keys = lsfs.KvStore("keys", durability="buffer")
        log.append(b"late", sync=False), data.write(b"late"), keys.update(late="")
        # Nothing is dropped at the end.
        import ctypes
        for writer in log, data, keys:
            ctypes.pythonapi.Py_IncRef(ctypes.py_object(writer))
    """)
    assert (
        payloads(lsfs.Reader("events")) == [lsfs.DataReader("data").read()] == list(lsfs.KvReader("keys")) == [b"late"]
    )


@pytest.mark.parametrize(
    "program",
    [
        "data.write(b'half'); raise KeyError",
        "data.__enter__().write(b'half')",
        "threading.Thread(target=log.extend, args=[(time.sleep(0) or b'' for _ in iter(int, 1))], daemon=True).start()",
        "threading.Thread(target=asyncio.run, args=[append_for_ever()], daemon=True).start(); time.sleep(0.2)",
    ],
)
def test_an_exit_in_the_middle_marks_nothing_and_ends(python, program):
    process = python(f"""
        import threading, time
        async def append_for_ever():
            log = await lsfs.aio.RecordStream("other")
            while True:
                await [log.append(b"") for _ in range(100)][0]
        log, data = lsfs.RecordStream("events"), lsfs.DataStream("data")
        {program}
    """)
    assert process.wait(timeout=60) == ("raise" in program) and lsfs.DataReader("data").read() == b""


def test_threads_get_indexes_of_their_own(log):
    with ThreadPoolExecutor(16) as pool:
        indexes = list(pool.map(lambda number: log.append(b"%d" % number), range(2000)))
    assert [int(log[index].payload) for index in indexes] == list(range(2000))


def test_a_follower_sees_only_durable_records_until_a_close(log):
    log.append(b"not yet", sync=False)
    assert list(log.follow(timeout=0)) == list(lsfs.Reader("events")) == []
    following = log.follow()
    log.sync()
    assert next(following).payload == b"not yet"
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(next, following)
        log.close()
        assert isinstance(waiting.exception(), lsfs.Closed)


def test_a_killed_writer_has_all_that_it_acknowledged(python):
    writer = python("""
        log = lsfs.RecordStream("events")
        while True:
            print(log.append(b"%d" % log.next_index))
    """)
    writer.stdout.readline()
    assert payloads(itertools.islice(lsfs.Reader("events").follow(), 300)) == [b"%d" % at for at in range(300)]
    writer.kill()
    last = int(writer.stdout.read().split()[-1])
    with lsfs.RecordStream("events") as log:
        assert log[last].payload == b"%d" % last


def test_damage_is_raised_after_the_records_before_it(log):
    log.extend(b"record %05d" % number for number in range(5000))
    log.rotate()
    log.close()
    damage("events", b"record 03000")
    reader, read = lsfs.Reader("events"), []
    with pytest.raises(lsfs.Corrupt, match="corruption in"):
        read.extend(reader)
    assert 2800 < len(read) <= 3000 and len(reader.verify().damage) == 1
    with pytest.raises(lsfs.Corrupt):
        list(reader.batches())
    with pytest.raises(pyarrow.ArrowException, match="corruption in"):
        pyarrow.table(reader.batches())


def test_a_full_disk_is_an_error_and_loses_nothing(small_disk):
    with lsfs.RecordStream(small_disk / "events") as log:
        with pytest.raises(lsfs.Error, match="no space left") as raised:
            while True:
                last = log.append(bytes(50_000))
        assert raised.value.errno == errno.ENOSPC and len(lsfs.Reader(small_disk / "events")) == last + 1


def test_half_a_write_is_never_marked(small_disk):
    data = lsfs.DataStream(small_disk / "data")
    data.write(b"whole"), data.mark()
    with pytest.raises(lsfs.Error, match="no space left"):
        data.write(bytes(20 << 20))
    for call in (data.mark, data.close):
        with pytest.raises(lsfs.Poisoned):
            call()
    assert lsfs.DataReader(small_disk / "data").read() == b"whole"


def test_arrow_readers_take_batches_without_a_copy(log):
    log.extend((b"%d" % number for number in range(10_000)), type=3)
    batches = lsfs.Reader("events").batches(10, size=3000)
    assert pyarrow.table(batches).column("payload").to_pylist() == payloads(log[10:])
    assert polars.DataFrame(batches).row(-1) == (9999, 3, b"9999")
    assert duckdb.sql("select count(*), sum(index) from batches").fetchall() == [(9990, sum(range(10, 10_000)))]
    batch = next(iter(batches))
    assert len(polars.DataFrame(batch)) == duckdb.sql("select count(*) from batch").fetchall()[0][0] == 3000
    assert len({pyarrow.record_batch(batch).column("payload").buffers()[2].address for _ in "ab"}) == 1
    assert pyarrow.table(log.batches(5, 5)).shape == (0, 3)


def test_a_buffer_around_a_data_stream_marks_nothing_after_an_exception():
    with lsfs.DataStream("data") as data, io.BufferedWriter(data) as file:
        file.write(b"whole")
    with pytest.raises(KeyError), lsfs.DataStream("data") as data, io.BufferedWriter(data) as file:
        file.write(b"half")
        raise KeyError
    assert lsfs.DataReader("data").read() == b"whole"


def test_a_close_in_a_block_marks_at_once():
    with pytest.raises(SystemExit), lsfs.DataStream("data") as data:
        data.write(b"whole")
        data.close()
        raise SystemExit
    assert lsfs.DataReader("data").read() == b"whole"


def test_a_block_ends_with_the_close_of_a_subclass():
    class WithTrailer(lsfs.DataStream):
        def close(self):
            self.write(b"end")
            super().close()

    with WithTrailer("data"):
        pass
    assert lsfs.DataReader("data").read() == b"end"


def test_an_interrupted_end_of_a_block_gives_the_directory_free(monkeypatch):
    def interrupted(*arguments):
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt), lsfs.DataStream("data") as data:
        monkeypatch.setattr(data, "_alone", interrupted)
    lsfs.DataStream("data").close()


def test_the_exit_does_not_wait_for_a_thread_that_it_has_stopped(python):
    process = python("""
        import io, shutil, threading
        data = lsfs.DataStream("data")
        (text := io.TextIOWrapper(data)).write("late")
        threading.Thread(target=shutil.copyfileobj, args=(open("/dev/zero", "rb", 0), data, 100), daemon=True).start()
        while not data.tell():
            pass
    """)
    assert process.wait(timeout=60) == 0


@pytest.mark.parametrize("beside", [lambda data: data.write(b"!"), lsfs.DataStream.mark, lsfs.DataStream.close])
def test_other_threads_wait_for_a_large_write(beside):
    data, large = lsfs.DataStream("data"), bytes(40 << 20)
    with ThreadPoolExecutor() as pool:
        writing = pool.submit(data.write, large)
        while not data._native.position():
            pass
        beside(data)
        assert writing.result() == len(large)
    data.close()
    assert lsfs.DataReader("data").read().rstrip(b"!") == large


def test_a_data_stream_is_a_file(choices):
    content = choices.randbytes(3_000_000)
    with io.BufferedWriter(lsfs.DataStream("data")) as file:
        shutil.copyfileobj(io.BytesIO(content), file)
    with pytest.raises(KeyError), lsfs.DataStream("data") as data:
        assert data.tell() == data.last_mark.position == len(content)
        data.write(bytes(200_000))
        raise KeyError
    with lsfs.DataReader("data") as file:
        assert file.read() == content and file.read(1) == b""
        for _ in range(50):
            start, size = file.seek(choices.randrange(3_100_000)), choices.randrange(200_000)
            assert pickle.loads(pickle.dumps(file)).read(size) == file.read(size) == content[start : start + size]
        file.seek(0)
        assert list(file) == list(io.BytesIO(content))
        file.seek(0)
        assert file.readinto(numbers := numpy.zeros(5, "u8")) == 40 and numbers.tobytes() == content[:40]
        with pytest.raises(TypeError):
            file.readinto(b"fixed")
    with pytest.raises(ValueError):
        file.read(1)


def test_inspect_gives_what_the_command_prints(command):
    for of in WRITERS:
        with of(name := of.__name__) as writer:
            if of is lsfs.FinalData:
                writer.state = b"set"
        assert lsfs.inspect(name) == json.loads(subprocess.check_output([command, "inspect", "--json", name]))
