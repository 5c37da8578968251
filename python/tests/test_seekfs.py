import errno
import io
import itertools
import multiprocessing
import os
import pickle
import shutil
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import duckdb
import fsspec
import fsspec.parquet
import lsfs.seekfs
import numpy
import pandas
import pyarrow.dataset
import pyarrow.parquet
import pytest
from conftest import Daemon
from fsspec.implementations.local import LocalFileSystem
from fsspec.tests.abstract import AbstractFixtures, AbstractGetTests, AbstractOpenTests

TABLE = pandas.DataFrame({name: numpy.random.default_rng(seed).random(200_000) for seed, name in enumerate("abc")})
CONTENT = numpy.random.default_rng(1).bytes(5 << 20)
FILES = {
    "big": CONTENT,
    "a": b"",
    "d.txt": b"one\ntwo\n" * 50_000,
    "d/e/f": b"f",
    "d/g": b"g",
    "odd/ü +%&#?=.txt": b"odd",
}
NAMESPACES = (f"ns{number}" for number in itertools.count())


def put(directory, files):
    for name, content in files.items():
        (path := Path(directory, name)).parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)


def wait_for(condition):
    while not condition():
        time.sleep(0.01)


@pytest.fixture(scope="module")
def published(daemon, tmp_path_factory):
    put(directory := tmp_path_factory.mktemp("files"), FILES)
    TABLE.to_parquet(directory / "table.parquet")
    daemon.publish(directory, "files")
    return directory


@pytest.fixture
def fs(daemon, published, monkeypatch):
    monkeypatch.setenv("SEEKFS_URL", daemon.url)
    lsfs.seekfs.SeekFileSystem.clear_instance_cache()
    return fsspec.filesystem("seekfs")


@pytest.fixture
def routes(monkeypatch):
    """The routes of all requests."""
    asked, request = [], lsfs.seekfs.SeekFileSystem._request

    def counted(self, route, *rest):
        asked.append(route.partition("?")[0])
        return request(self, route, *rest)

    monkeypatch.setattr(lsfs.seekfs.SeekFileSystem, "_request", counted)
    return asked


class Publishing(lsfs.seekfs.SeekFileSystem):
    """fsspec's tests make their files by writing. Here those go to a directory, which is published before a request."""

    def __init__(self, daemon, namespace):
        super().__init__(daemon.url)
        self.daemon, self.namespace, self.local, self.version = daemon, namespace, LocalFileSystem(auto_mkdir=True), 0
        self.touch(f"{namespace}/.keep")

    def change(name):
        def changed(self, path, *arguments, **options):
            self.has_changed = True
            return getattr(self.local, name)(path, *arguments, **options)

        return changed

    mkdir, makedirs, touch, pipe, rm, write = map(change, ["makedirs", "makedirs", "touch", "pipe", "rm", "open"])

    def _open(self, path, mode="rb", **options):
        return super()._open(path, mode, **options) if mode == "rb" else self.write(path, mode)

    def _request(self, *request):
        if self.has_changed:
            self.has_changed, self.version = False, self.version + 1
            Path(self.namespace, ".keep").write_text(str(self.version))
            self.daemon.publish(self.namespace, self.namespace)
            # A daemon that is asked for a version knows it from then on.
            wait_for(lambda: self.exists(f"{self.namespace}@{self.version}"))
            wait_for(lambda: self.info(f"{self.namespace}/.keep")["version"] == self.version)
        return super()._request(*request)


class TestAsFsspecWantsIt(AbstractFixtures, AbstractGetTests, AbstractOpenTests):
    @pytest.fixture
    def fs(self, daemon, fs_path):
        return Publishing(daemon, fs_path, skip_instance_cache=True)

    @pytest.fixture
    def fs_path(self):
        return next(NAMESPACES)

    @pytest.fixture
    def supports_empty_directories(self):
        return False


@pytest.mark.parametrize("page", [2, 10_000])
def test_listings_are_those_of_the_directory(fs, published, monkeypatch, page):
    monkeypatch.setattr(lsfs.seekfs, "PAGE_FILES", page)
    local = LocalFileSystem()
    for path, depth, withdirs in itertools.product(["", "/d", "/d/g", "/none"], [None, 1, 2], [False, True]):
        expected = local.find(f"{published}{path}", depth, withdirs)
        assert fs.find(f"files{path}", depth, withdirs) == [name.replace(str(published), "files") for name in expected]
    assert fs.ls("seekfs://files/d/", detail=False) == ["files/d/e", "files/d/g"] and "files" in fs.ls("", detail=False)
    assert fs.glob("files/**/*.txt") == ["files/d.txt", "files/odd/ü +%&#?=.txt"]
    assert fs.isdir("files/d") and fs.isfile("files/a") and not fs.exists("files/bi") and not fs.exists("none/a")
    assert abs(fs.modified("files/a").timestamp() - (published / "a").stat().st_mtime) < 0.002


def test_ranges_are_slices(fs, choices, routes):
    def end():
        return choices.choice([None, 0, choices.randint(-6 << 20, 6 << 20)])

    ranges = [(choices.choice(list(FILES)), end(), end()) for _ in range(60)]
    expected = [FILES[name][start:stop] for name, start, stop in ranges]
    assert [fs.cat_file(f"files/{name}", start, stop) for name, start, stop in ranges] == expected
    names, starts, stops = map(list, zip(*ranges, strict=True))
    assert fs.cat_ranges([f"files/{name}" for name in names], starts, stops) == expected
    found, missing = fs.cat_ranges(["files/d/g", "files/none"], 0, 1)
    assert found == b"g" and isinstance(missing, FileNotFoundError)
    routes.clear()
    assert fs.cat_ranges(["files/big", "files/d/g"], [5, 0], [9, 1]) == [CONTENT[5:9], b"g"] and routes == ["/readv"]


def test_a_file_is_a_file(fs, choices, routes):
    with fs.open("files/big") as file:
        model = io.BytesIO(CONTENT)
        for _ in range(500):
            if choices.random() < 0.3:
                model.seek(file.seek(choices.randrange(len(CONTENT) + 1000)))
            size = choices.choice([0, 1, 5000, 70_000, 300_000])
            buffer = bytearray(size)
            assert (file.read(size), file.readline()) == (model.read(size), model.readline())
            assert buffer[: file.readinto(buffer)] == model.read(size)
        file.seek(7)
        assert pickle.loads(pickle.dumps(file)).read(3) == CONTENT[7:10]
    routes.clear()
    with fsspec.open("seekfs://files/d.txt", "rt") as text:
        assert list(text) == ["one\n", "two\n"] * 50_000 and len(routes) < 10
    with fs.open("files/big") as file:
        assert b"".join(iter(lambda: file.read(100_000), b"")) == CONTENT and 1 <= routes.count("/hints") < 10


def test_an_open_file_and_a_pin_stay_at_their_version(fs, daemon, routes):
    put("new", {"a": b"first"})
    daemon.publish("new", "changing")
    assert fs.with_version("seekfs://changing/a") == "seekfs://changing@1/a"
    with fs.open("changing/a") as file:
        put("new", {"a": b"the second"})
        daemon.publish("new", "changing")
        wait_for(lambda: fs.cat("changing/a") == b"the second")
        assert file.read() == fs.cat("changing@1/a") == fs.cat("changing@v-1/a") == b"first"
    fs.ls("changing@1")
    routes.clear()
    assert fs.ls("changing@1") == [fs.info("changing@1/a")] and routes == []


def test_a_lost_or_replaced_file_is_no_missing_one(fs, daemon):
    put("new", {"lost": b"content that only this file has"})
    daemon.publish("new", "losing")
    shutil.rmtree(f"{daemon.store}/namespaces/losing/files")
    with pytest.raises(lsfs.Error, match="is gone") as raised:
        fs.get_mapper("losing")["lost"]
    assert not isinstance(raised.value, FileNotFoundError)
    with pytest.raises(lsfs.Error, match="hash"):
        lsfs.seekfs.SeekFile(fs, fs.info("files/d/g") | {"hash": fs.ukey("files/d/e/f")}).read()
    assert "secret" not in fsspec.filesystem("seekfs", token="secret").to_json(include_password=False)


def test_the_pages_of_a_listing_are_of_one_version(fs, daemon, monkeypatch):
    put("new", {"a": b"", "b": b""})
    daemon.publish("new", "paged")
    monkeypatch.setattr(lsfs.seekfs, "PAGE_FILES", 1)
    listing = fs._below("paged", True)
    assert next(listing)["name"] == "paged/a"
    put("new", {"c": b""})
    daemon.publish("new", "paged")
    wait_for(lambda: fs.exists("paged/c"))
    assert [info["name"] for info in listing] == ["paged/b"]


@pytest.mark.parametrize("answer", [b"abc", b'{"version": 1, "files": [], "next": "and it goes on for ever"}'])
def test_a_wrong_answer_is_an_error(fs, monkeypatch, answer):
    file = fs.open("files/big")
    monkeypatch.setattr(fs, "_request", lambda *request: (200, answer))
    for call in (
        file.read,
        lambda: fs.cat_file("files/big", 0, 2),
        lambda: fs.cat_ranges(["files/big"], 0, 9, on_error="raise"),
        lambda: fs.ls("files"),
    ):
        with pytest.raises(lsfs.Error):
            call()


def test_errors_are_those_of_files(fs):
    for call in (lambda: fs.open("files/new", "wb"), lambda: fs.rm("files/a"), lambda: fs.pipe("files/new", b"")):
        with pytest.raises(OSError, match="publish") as raised:
            call()
        assert raised.value.errno == errno.EROFS
    for call in (fs.open, fs.cat_file, fs.ls, lambda name: pyarrow.parquet.read_table(name, filesystem=fs)):
        for name in ("files/none", "none/a"):
            with pytest.raises(FileNotFoundError):
                call(name)
    with pytest.raises(lsfs.Error, match="no version v-99") as raised:
        fs.get_mapper("files@99")["a"]
    assert not isinstance(raised.value, FileNotFoundError)
    with pytest.raises(IsADirectoryError):
        fs.open("files/d")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"127.0.0.1:{silent.getsockname()[1]}"
        with pytest.raises(TimeoutError, match=url):
            fsspec.filesystem("seekfs", url=url, timeout=0.1).exists("files/a")
    with pytest.raises(ConnectionRefusedError, match="lsfs up"):
        fsspec.filesystem("seekfs", url=url).exists("files/a")


def test_pandas_pyarrow_and_duckdb_read_parquet(fs, routes):
    assert pandas.read_parquet("seekfs://files/table.parquet").equals(TABLE)
    assert pyarrow.dataset.dataset("files/table.parquet", filesystem=fs).to_table(["b"])["b"].to_pylist() == list(
        TABLE.b
    )
    (database := duckdb.connect()).register_filesystem(fs)
    assert database.sql("select max(c) from 'seekfs://files/*.parquet'").fetchall() == [(TABLE.c.max(),)]
    routes.clear()
    with fsspec.parquet.open_parquet_file("files/table.parquet", fs=fs, columns=["a"], engine="pyarrow") as file:
        assert pandas.read_parquet(file, columns=["a"]).a.equals(TABLE.a)
    assert len([route for route in routes if route != "/list"]) == 2, routes


def column_sum(name):
    return pandas.read_parquet("seekfs://files/table.parquet", columns=[name])[name].sum()


def piece(start):
    OPEN_FILE.seek(start)
    return OPEN_FILE.read(100_000)


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_workers_read_after_their_parent_has(fs, daemon, method):
    global OPEN_FILE
    OPEN_FILE, starts = fs.open("files/big"), range(0, 4 << 20, 50_000)
    with multiprocessing.get_context(method).Pool(3, use, [daemon.url]) as pool:
        assert pool.map(column_sum, "abc") == [TABLE[name].sum() for name in "abc"]
        if method == "fork":
            assert pool.map(piece, starts, 1) == list(map(piece, starts))


def use(url):
    os.environ["SEEKFS_URL"] = url


def test_threads_have_connections_of_their_own(fs):
    starts = range(0, 4 << 20, 20_000)
    with ThreadPoolExecutor(8) as pool:
        read = pool.map(lambda start: fs.cat_file("files/big", start, start + 9000), starts)
        assert list(read) == [CONTENT[start : start + 9000] for start in starts]


def test_a_node_with_tls_wants_a_certificate(command, published, monkeypatch):
    for kind in (["ca"], ["server", "--name", "n"], ["client", "--name", "c"]):
        subprocess.run([command, "proglog", "cert", *kind, "--out", "."], check=True, capture_output=True)
    flags = ["--server-tls-cert-file=n.pem", "--server-tls-key-file=n-key.pem", "--server-tls-ca-file=ca.pem"]
    with Daemon(command, "node", *flags) as daemon:
        daemon.publish(published, "files")
        secure = fsspec.filesystem("seekfs", url=daemon.url, ca_file="ca.pem", cert_file="c.pem", key_file="c-key.pem")
        assert secure.cat("files/big") == CONTENT
        with pytest.raises(PermissionError):
            fsspec.filesystem("seekfs", url=daemon.url, ca_file="ca.pem").cat_file("files/a")
        with monkeypatch.context() as patch, pytest.raises(ConnectionError, match="certificate"):
            patch.setattr("time.sleep", lambda _: pytest.fail("an invalid certificate was retried"))
            fsspec.filesystem("seekfs", url=daemon.url).cat_file("files/a")
