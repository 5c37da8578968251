"""Publishing, gc, mounts, tiered storage and tables on az:// and gs://, against servers on loopback.

    clouds.py [STORE | CHECK]...

It needs LSFS, AZURITE and FAKE_GCS, which `.ci/clouds` provides. Each check has its own prefix in the bucket.
Commands get no variables but those of the emulator, whose dummy keys keep them from using the machine's identity.
"""

import base64
import hmac
import json
import os
import random
import re
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import traceback
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from email.utils import formatdate
from pathlib import Path
from xml.etree import ElementTree

from google_model import Model

BUCKET = "data"
# Azurite's published account, which exists nowhere else.
ACCOUNT = "devstoreaccount1"
KEY = "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw=="
# Large enough for a multipart upload.
LARGE_BYTES = (70 << 20) + 123
PATIENCE = 120
LSFS = os.path.abspath(os.environ["LSFS"])
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, f"gave up waiting until {what}"
        time.sleep(0.2)


@contextmanager
def running(command: list[str], **options: object) -> Iterator[subprocess.Popen]:
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, **options)
    try:
        yield process
    finally:
        process.terminate()
        try:
            process.wait(30)
        finally:
            process.kill()


@contextmanager
def server(command: list[str], port_flag: str) -> Iterator[str]:
    """Yields the URL of an emulator."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = free.getsockname()

    def listens() -> bool:
        assert process.poll() is None, f"{command[0]} has ended"
        with socket.socket() as probe:
            return probe.connect_ex(address) == 0

    with running([*command, port_flag, str(address[1])]) as process:
        wait_for("the emulator listens", listens)
        yield f"http://127.0.0.1:{address[1]}"


def tree(folder: Path) -> dict[str, bytes]:
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@dataclass
class Store:
    scheme: str
    variables: dict[str, str]
    # The keys of all objects with a prefix, by the server itself.
    keys: Callable[[str], list[str]]


@dataclass
class Site:
    """A working directory, and a prefix in a store."""

    store: Store
    folder: Path
    prefix: str

    @property
    def url(self) -> str:
        return f"{self.store.scheme}://{BUCKET}/{self.prefix}"

    def keys(self, prefix: str = "") -> list[str]:
        return self.store.keys(f"{self.prefix}/{prefix}")

    def options(self, **more: str) -> dict:
        no_amazon = {
            "AWS_ACCESS_KEY_ID": "dummy",
            "AWS_SECRET_ACCESS_KEY": "dummy",
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        usual = {"PATH": os.environ["PATH"], "HOME": str(self.folder), "SEEKFS_STORE": self.url}
        return {"cwd": self.folder, "env": usual | no_amazon | self.store.variables | more}

    def attempt(self, line: str, given: bytes = b"", **variables: str) -> subprocess.CompletedProcess:
        options = self.options(**variables)
        return subprocess.run([LSFS, *line.split()], input=given, capture_output=True, timeout=PATIENCE, **options)

    def lsfs(self, line: str, given: bytes = b"") -> bytes:
        done = self.attempt(line, given)
        assert done.returncode == 0, f"lsfs {line}: {done.stderr.decode()}"
        return done.stdout

    def write(self, files: dict[str, bytes], folder: str = "in") -> dict[str, bytes]:
        for name, content in files.items():
            path = self.folder / folder / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
        return files

    def fetch(self, namespace: str) -> dict[str, bytes]:
        copy = Path(tempfile.mkdtemp(dir=self.folder)) / "copy"
        self.lsfs(f"seekfs get / {copy} --ns {namespace}")
        return tree(copy)

    @contextmanager
    def mount(self, namespace: str) -> Iterator[Path]:
        path = Path(tempfile.mkdtemp(dir=self.folder))
        with running(
            [LSFS, "mount", namespace, str(path), "--follow", "--cache-head-ttl", "1s"], **self.options()
        ) as mount:
            wait_for("it is mounted", lambda: path.is_mount() or mount.poll() is not None)
            assert path.is_mount(), "the mount has ended"
            yield path

    @contextmanager
    def node(self, store: str = "") -> Iterator[str]:
        """Yields the flag that names a running node."""
        address = self.folder / "node/address"
        address.unlink(missing_ok=True)
        flags = f"up --data-dir node --rpc-port 0 --bind-addr 127.0.0.1:0 --log warn --store {store or self.url}"
        with running([LSFS, *flags.split()], **self.options()) as node:
            wait_for("the node is up", lambda: node.poll() is not None or (address.exists() and address.read_text()))
            assert node.poll() is None, "the node has ended"
            yield f"--server {address.read_text().strip()}"

    def tier(self, node: str) -> bytes:
        """Returns the lines of a new topic, once they are only in the store."""
        lines = [b"%d %s\n" % (n, random.randbytes(500).hex().encode()) for n in range(12_000)]
        self.lsfs(f"topics create orders -c remote.storage.delay.ms=1s -c local.retention.ms=0 {node}")
        self.lsfs(f"produce orders {node}", b"".join(lines))
        # The columns are the partition, its offsets in the store, those that are not yet there, and the first on disk.
        moved = re.compile(rb"0 +0 to %d +0 +%d\n" % (len(lines) - 1, len(lines)))
        wait_for("all is tiered", lambda: moved.search(self.lsfs(f"topics describe orders {node}")))
        return b"".join(lines)


@contextmanager
def azurite(_: Path) -> Iterator[Store]:
    flags = ["--blobHost", "127.0.0.1", "--inMemoryPersistence", "--disableTelemetry", "--silent"]
    with server([os.environ["AZURITE"], *flags], "--blobPort") as url:

        def ask(method: str, **query: str) -> bytes:
            headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
            signed = [method, *[""] * 11, *map(":".join, headers.items()), f"/{ACCOUNT}/{ACCOUNT}/{BUCKET}"]
            text = "\n".join([*signed, *map(":".join, sorted(query.items()))])
            signature = base64.b64encode(hmac.digest(base64.b64decode(KEY), text.encode(), "sha256")).decode()
            headers["Authorization"] = f"SharedKey {ACCOUNT}:{signature}"
            target = f"{url}/{ACCOUNT}/{BUCKET}?{urllib.parse.urlencode(query)}"
            with DIRECT.open(
                urllib.request.Request(target, headers=headers, method=method), timeout=PATIENCE
            ) as answer:
                return answer.read()

        def keys(prefix: str) -> list[str]:
            listing = ElementTree.fromstring(ask("GET", restype="container", comp="list", prefix=prefix))
            return [name.text or "" for name in listing.iter("Name")]

        ask("PUT", restype="container")
        # The variables of a real account, instead of AZURE_STORAGE_USE_EMULATOR.
        account = {"ACCOUNT_NAME": ACCOUNT, "ACCOUNT_KEY": KEY, "ENDPOINT": f"{url}/{ACCOUNT}"}
        yield Store("az", {f"AZURE_STORAGE_{name}": value for name, value in account.items()}, keys)


def google_account(url: str) -> dict[str, str]:
    account = {"gcs_base_url": url, "disable_oauth": True, "client_email": "", "private_key": "", "private_key_id": ""}
    return {"GOOGLE_SERVICE_ACCOUNT_KEY": json.dumps(account)}


@contextmanager
def google_model(_: Path) -> Iterator[Store]:
    with Model(BUCKET) as model:

        def keys(prefix: str) -> list[str]:
            with model.lock:
                return [key for key in model.objects if key.startswith(prefix)]

        threading.Thread(target=model.serve_forever, daemon=True).start()
        yield Store("gs", google_account(f"http://127.0.0.1:{model.server_port}"), keys)
        model.shutdown()


@contextmanager
def fake_gcs(folder: Path) -> Iterator[Store]:
    """It has no conditional writes in its XML API, so it starts with what was written to a directory."""
    site, objects = Site(Store("gs", {"SEEKFS_STORE": "unused"}, lambda _: []), folder, ""), f"seed/{BUCKET}/seeded"
    site.write(sample_files())
    site.lsfs(f"publish in --ns files --store {objects}")
    with site.node(str(folder / objects)) as node:
        (folder / "lines").write_bytes(site.tier(node))
    flags = ["-scheme", "http", "-host", "127.0.0.1", "-public-host", "127.0.0.1", "-backend", "memory"]
    with server([os.environ["FAKE_GCS"], *flags, "-log-level", "error", "-data", str(folder / "seed")], "-port") as url:
        yield Store("gs", google_account(url), lambda _: [])


def sample_files() -> dict[str, bytes]:
    names = ["a b/c+d", "100%/x#y?z", "größe/日本", "a&b<c>", "dot.", "plain"]
    return {name: name.encode() * 99 for name in names} | {"empty": b"", "large": random.randbytes(LARGE_BYTES)}


def publish(site: Site) -> None:
    files = site.write(sample_files())
    site.lsfs("publish in --ns files")
    assert site.fetch("files") == files
    files |= site.write({"plain": b"second"})
    site.lsfs("publish in --ns files")
    assert site.lsfs("seekfs cat plain --ns files") == b"second"
    assert site.lsfs("seekfs cat plain --ns files --at v-1") == b"plain" * 99
    assert b"files" in site.lsfs("seekfs ls")
    site.lsfs("seekfs verify --ns files")
    site.lsfs("seekfs delete --ns files --yes")
    assert not site.keys(), site.keys()


def racing_publishers(site: Site) -> None:
    """Only conditional writes keep one from replacing the version of another."""
    names = [f"writer-{n}" for n in range(6)]
    for name in names:
        site.write({"file": name.encode()}, name)
    with ThreadPoolExecutor(len(names)) as pool:
        list(pool.map(lambda name: site.lsfs(f"publish {name} --ns race --to {name}"), names))
    assert site.fetch("race") == {f"{name}/file": name.encode() for name in names}


def gc(site: Site) -> None:
    """Azure deletes at most 256 objects in a request."""
    count = 270
    # One of the old versions may stay, as the parent of the last.
    for _ in range(3):
        files = site.write({f"{n % 3}/{n}": random.randbytes(100) for n in range(count)})
        site.lsfs("publish in --ns old")
    before = len(site.keys("namespaces/old/files/"))
    for _ in range(2):
        # The times of objects are whole seconds.
        time.sleep(1.1)
        site.lsfs("seekfs gc --ns old --grace 0s --versions 0")
    after = len(site.keys("namespaces/old/files/"))
    assert before == 3 * count and after in (count, 2 * count), (before, after)
    assert site.fetch("old") == files


def expect_ranges(path: Path, content: bytes) -> None:
    with path.open("rb") as file:
        for offset in [0, (8 << 20) - 7, len(content) // 2, len(content) - 5]:
            assert os.pread(file.fileno(), 100_000, offset) == content[offset : offset + 100_000], offset


def mount(site: Site) -> None:
    files = site.write(sample_files())
    site.lsfs("publish in --ns files")
    with site.mount("files") as path:
        expect_ranges(path / "large", files["large"])
        assert tree(path) == files
        site.write({"new": b"followed"})
        site.lsfs("publish in --ns files")
        wait_for("the mount follows", lambda: "new" in os.listdir(path))
        assert (path / "new").read_bytes() == b"followed"


def tiering(site: Site) -> None:
    with site.node() as node:
        lines = site.tier(node)
    assert site.lsfs(f"consume orders --from-store {site.url}") == lines
    # After a restart, no cache has the records.
    with site.node() as node:
        assert site.lsfs(f"consume orders {node}") == lines
    site.lsfs(f"verify node --store {site.url}")
    with site.mount("topics") as path:
        assert lines[-1001:-1] in b"".join(file.read_bytes() for file in path.glob("orders/0/*.log"))


def tables(site: Site) -> None:
    rows = b"".join(b'{"id": %d}\n' % n for n in range(500))
    for starts in 1, 2:
        with site.node() as node:
            site.lsfs(f"topics create shop --if-not-exists -c table.enable=true -c table.direct=true {node}")
            site.lsfs(f"produce shop {node}", rows)
            site.lsfs(f"tables sync shop {node}")
            [table] = json.loads(site.lsfs(f"tables --json {node}"))["tables"]
            assert table["rows"] == 500 * starts, table
    assert any(key.endswith(".metadata.json") for key in site.keys("iceberg/shop/"))
    with site.mount("tables") as path:
        data = [file.read_bytes() for file in path.glob("shop/data/*.parquet")]
        assert data and all(file[:4] == file[-4:] == b"PAR1" for file in data)
        metadata = max(path.glob("shop/metadata/*.metadata.json"), key=lambda file: (len(file.name), file.name))
        snapshots = json.loads(metadata.read_bytes())["snapshots"]
        assert "1000" in [snapshot["summary"]["total-records"] for snapshot in snapshots], snapshots
    site.lsfs(f"verify node --store {site.url}")


def refusals(site: Site) -> None:
    done = site.attempt(f"seekfs ls --store {site.store.scheme}://missing/prefix")
    assert done.returncode == 3 and b"no such bucket" in done.stderr, done
    if site.store.scheme == "az":
        done = site.attempt("seekfs ls", AZURE_STORAGE_ACCOUNT_KEY=base64.b64encode(b"wrong").decode())
        assert done.returncode == 3 and b"denies these keys" in done.stderr, done


def seeded(site: Site) -> None:
    """Reads what `fake_gcs` has written."""
    files = tree(site.folder.parent / "in")
    assert site.fetch("files") == files
    with site.mount("files") as path:
        expect_ranges(path / "large", files["large"])
    assert site.lsfs(f"consume orders --from-store {site.url}") == (site.folder.parent / "lines").read_bytes()


CHECKS = [publish, racing_publishers, gc, mount, tiering, tables, refusals]
STORES = {azurite: CHECKS, google_model: CHECKS, fake_gcs: [seeded]}


def main(names: set[str]) -> int:
    of_stores, of_checks = {each.__name__ for each in STORES}, {each.__name__ for each in [*CHECKS, seeded]}
    if names - of_stores - of_checks:
        sys.exit(f"the stores are {sorted(of_stores)}, and the checks {sorted(of_checks)}")
    failures = 0
    for start, offered in STORES.items():
        checks = [check for check in offered if check.__name__ in (names & of_checks or of_checks)]
        if not checks or start.__name__ not in (names & of_stores or of_stores):
            continue
        with tempfile.TemporaryDirectory(prefix="lsfs-clouds-") as folder, start(Path(folder)) as store:
            for check in checks:
                site, begun, result = Site(store, Path(folder, check.__name__), check.__name__), time.monotonic(), "ok"
                site.folder.mkdir()
                try:
                    check(site)
                except Exception:
                    traceback.print_exc()
                    failures, result = failures + 1, "FAILED"
                print(f"{start.__name__} {check.__name__}: {result}, {time.monotonic() - begun:.0f} s", flush=True)
    return 1 if failures else 0


if __name__ == "__main__":
    # The emulators, nodes and mounts are stopped then, too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main(set(sys.argv[1:])))
