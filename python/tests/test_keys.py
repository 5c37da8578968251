import errno
import pickle
import shelve
from concurrent.futures import ThreadPoolExecutor

import lsfs
import pytest


def test_a_store_is_a_sorted_dictionary(choices):
    def key():
        return bytes(choices.choices(b"ab\xff", k=choices.randrange(4)))

    model, store = {}, lsfs.KvStore("keys")
    reader = pickle.loads(pickle.dumps(lsfs.KvReader("keys")))
    for _ in range(400):
        one, value = key(), choices.randbytes(choices.randrange(5))
        match choices.randrange(20):
            case 0:
                store.close()
                store = lsfs.KvStore("keys")
            case 1:
                store.clear(), model.clear()
            case 2 | 3 | 4:
                assert store.pop(one, None) == model.pop(one, None)
            case 5 | 6:
                assert store.setdefault(one, value) == model.setdefault(one, value)
            case 7 | 8:
                with store.batch() as batch:
                    batch[one] = model[one] = value
                    del batch[other := key()]
                    model.pop(other, None)
            case 9 | 10:
                expected = choices.choice([None, b"", model.get(one)])
                assert (is_done := store.compare_and_swap(one, expected, value)) == (model.get(one) == expected)
                model.update({one: value} if is_done else {})
            case _:
                store[one] = model[one] = value
        pairs, start, stop = sorted(model.items()), key(), key()
        for keys in (store, reader, store.snapshot()):
            assert list(keys.items()) == pairs and list(reversed(keys)) == sorted(model)[::-1]
            assert (len(keys), bool(keys), keys.get(start), stop in keys) == (
                len(model),
                bool(model),
                model.get(start),
                stop in model,
            )
            assert (
                list(keys.range(start, stop, reverse=True)) == [pair for pair in pairs if start <= pair[0] < stop][::-1]
            )
            assert list(keys.prefix(start)) == [pair for pair in pairs if pair[0].startswith(start)]
    store.close()


def test_a_dropped_store_is_durable_though_its_snapshot_lives(run):
    run("""
        import ctypes, warnings
        warnings.simplefilter("ignore", ResourceWarning)
        keys = lsfs.KvStore("keys", durability="buffer")
        keys["a"] = "1"
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(keys.snapshot()))
        del keys
    """)
    assert dict(lsfs.KvReader("keys")) == {b"a": b"1"}


def test_a_shelf_keeps_objects():
    with shelve.Shelf(lsfs.KvStore("objects")) as shelf:
        shelf["größe"] = {"a": [1, 2]}
    with shelve.Shelf(lsfs.KvStore("objects")) as shelf:
        assert dict(shelf) == {"größe": {"a": [1, 2]}}


def test_bad_input_changes_nothing():
    with lsfs.KvStore("keys", text=True) as keys:
        for error, call in [
            (KeyError, lambda: keys["none"]),
            (KeyError, lambda: keys.__delitem__("none")),
            (TypeError, lambda: keys.__setitem__("a", 5)),
            (TypeError, lambda: keys.__setitem__("a", None)),
            (ValueError, lambda: keys.__setitem__(bytes(1 << 20), "")),
            (ValueError, lambda: keys.changes("yesterday")),
            (ValueError, lambda: keys.batch().__setitem__("a", "outside of `with`")),
            (ValueError, lambda: lsfs.KvStore("other", durability="never")),
            (lsfs.Locked, lambda: lsfs.KvStore("keys")),
            (lsfs.NotFound, lambda: lsfs.KvReader("none")),
        ]:
            with pytest.raises(error):
                call()
        with pytest.raises(TypeError), keys.batch() as batch:
            batch["a"] = "1"
            batch["b"] = None
        assert not keys


def test_threads_count_with_compare_and_swap():
    def count(_):
        while not keys.compare_and_swap("count", old := keys["count"], str(int(old) + 1)):
            pass

    with lsfs.KvStore("keys", text=True, durability="buffer") as keys, ThreadPoolExecutor(8) as pool:
        keys["count"] = "0"
        list(pool.map(count, range(1000)))
        assert keys["count"] == "1000"


def test_changes_go_on_after_a_position():
    with lsfs.KvStore("keys") as keys:
        keys.update((b"%d" % number, b"") for number in range(1000))
        changes = list(lsfs.KvReader("keys").changes("first", timeout=0))
        assert len(changes) == 1000 and list(keys.changes(changes[899].position, timeout=0)) == changes[900:]


def test_a_full_disk_is_an_error(small_disk):
    with lsfs.KvStore(small_disk / "keys") as keys:
        with pytest.raises(lsfs.Error) as raised:
            for number in range(1000):
                keys[str(number)] = bytes(50_000)
        assert raised.value.errno == errno.ENOSPC and len(keys) == number
