"""Three machines and an object store. Each machine has a network, a disk and a clock of its own."""

import contextlib
import glob
import os
import signal
import socket
import subprocess
import time
from pathlib import Path

CLIENTS, STORE = "10.77.0.254", "10.77.0.253"
STORE_URL = f"http://{STORE}:9000/soak"
DISK_BYTES = 4 << 30


class Failed(Exception):
    """The system has broken a promise."""


def run(*words, **options) -> str:
    done = subprocess.run([str(word) for word in words], capture_output=True, text=True, timeout=600, **options)
    if done.returncode:
        raise RuntimeError(f"{' '.join(done.args)}: exit code {done.returncode}: {done.stdout}{done.stderr}".strip())
    return done.stdout


def until(what: str, is_so, seconds: float = 120) -> float:
    """Waits for a condition, and returns how long that took."""
    begun = time.monotonic()
    while not is_so():
        if time.monotonic() - begun > seconds:
            raise Failed(f"{what} did not happen within {seconds} s")
        time.sleep(0.2)
    return time.monotonic() - begun


def listens(host: str, port: int) -> bool:
    with socket.socket() as probe:
        probe.settimeout(1)
        return probe.connect_ex((host, port)) == 0


class Process:
    """A program that may end only when it is told to. Its output goes to NAME.log."""

    def __init__(self, name: str):
        self.name, self.child = name, None

    def start(self, *words, **environment):
        with open(f"{self.name}.log", "ab") as log:
            self.child = subprocess.Popen(words, stdout=log, stderr=log, env=os.environ | environment)

    def kill(self):
        self.child.kill()
        self.child.wait()
        self.child = None

    def stop(self):
        self.child.send_signal(signal.SIGTERM)
        until(f"the end of {self.name}", lambda: self.child.poll() is not None)
        if self.child.returncode:
            raise Failed(f"{self.name} has ended with {self.child.returncode} when it was told to stop")
        self.child = None

    def check(self):
        if self.child and self.child.poll() is not None:
            raise Failed(f"{self.name} has ended by itself, with {self.child.returncode}")

    def usage(self) -> dict[str, int]:
        """Mapped files do not count as memory: the kernel takes them back."""
        proc = Path(f"/proc/{self.child.pid}")
        status = dict(line.split(":", 1) for line in (proc / "status").read_text().splitlines())
        memory = int(status["RssAnon"].split()[0]) >> 10
        files = []
        for link in (proc / "fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                files.append(os.readlink(link))
        mappings = (proc / "maps").read_text().splitlines()
        return {
            "MiB": memory,
            "descriptors": len(files),
            "mappings": len(mappings),
            "threads": int(status["Threads"]),
            "removed segments": sum(name.endswith(".seg (deleted)") for name in files + mappings),
        }


class Node(Process):
    """A machine with `lsfs up` on it."""

    def __init__(self, name: str, number: int, binary: str):
        super().__init__(name)
        self.host, self.binary = f"10.77.0.{number}", binary
        self.address, self.data = f"{self.host}:8400", f"{name}/data"
        run("ip", "netns", "add", name)
        run("ip", "link", "add", name, "master", "switch", "up", "type", "veth", "peer", "eth0", "netns", name)
        self.ip("address", "add", f"{self.host}/24", "dev", "eth0")
        self.ip("link", "set", "eth0", "up")
        self.ip("link", "set", "lo", "up")
        run("truncate", "--size", DISK_BYTES, f"{name}.disk")
        run("mkfs.ext4", "-q", "-m", "0", f"{name}.disk")
        os.mkdir(name)
        run("mount", "-o", "loop", f"{name}.disk", name)
        self.set_clock(0)

    def ip(self, *words):
        run("ip", "-n", self.name, *words)

    def up(self):
        certificate, key = f"certs/{self.name}.pem", f"certs/{self.name}-key.pem"
        flags = f"""--config {Path(__file__).with_name("node.toml")} --log info --store {STORE_URL}
            --node-name {self.name} --data-dir {self.data} --bind-addr {self.host}
            --server-tls-cert-file {certificate} --server-tls-key-file {key}
            --peer-tls-cert-file {certificate} --peer-tls-key-file {key} --peer-tls-ca-file certs/ca.pem""".split()
        if self.name != "one":
            flags += ["--start-join-addrs", "10.77.0.1:8401"]
        clock = [
            f"LD_PRELOAD={glob.glob('/usr/lib/*/faketime/libfaketimeMT.so.1')[0]}",
            f"FAKETIME_TIMESTAMP_FILE={self.name}.clock",
            "FAKETIME_CACHE_DURATION=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
        ]
        self.start("nsenter", f"--net=/run/netns/{self.name}", "env", *clock, self.binary, "up", *flags)

    def cut(self, host: str):
        """Packets to the host go to a card that does not exist: they vanish, and nobody is told."""
        self.ip("neighbour", "replace", host, "lladdr", "02:00:00:00:00:00", "dev", "eth0", "nud", "permanent")

    def mend(self, host: str):
        self.ip("neighbour", "delete", host, "dev", "eth0")

    def fill(self):
        with open(f"{self.name}/filler", "wb") as filler:
            size, step = 0, DISK_BYTES
            while step >= 4096:
                try:
                    os.posix_fallocate(filler.fileno(), size, step)
                    size += step
                except OSError:
                    step //= 2

    def make_room(self):
        os.remove(f"{self.name}/filler")

    def set_clock(self, seconds: int):
        Path(f"{self.name}.clock.new").write_text(f"{seconds:+}\n")
        os.replace(f"{self.name}.clock.new", f"{self.name}.clock")


class Cluster:
    """Made in the working directory, and in a network namespace that is empty."""

    def __init__(self, binary: str, earlier: str, s3_server: str):
        self.binary = binary
        os.makedirs("/run/netns", exist_ok=True)
        run("mount", "-t", "tmpfs", "none", "/run/netns")
        # faketime names semaphores by process ids, which each run has again, and a killed process leaves them.
        run("mount", "-t", "tmpfs", "none", "/dev/shm")
        run("ip", "link", "set", "lo", "up")
        # Else its address is that of one of its ports, and changes as they come.
        run("ip", "link", "add", "switch", "address", "02:00:00:00:00:01", "up", "type", "bridge")
        for host in [CLIENTS, STORE]:
            run("ip", "address", "add", f"{host}/24", "dev", "switch")
        self.nodes = [Node(name, number, earlier) for number, name in enumerate(["one", "two", "three"], 1)]
        self.servers = ",".join(node.address for node in self.nodes)
        os.environ.update(AWS_ACCESS_KEY_ID="soak", AWS_SECRET_ACCESS_KEY="soak-secret", AWS_REGION="us-east-1")
        os.environ.update(PROGLOG_SERVER=self.servers, PROGLOG_TLS_CA_FILE="certs/ca.pem")

        os.makedirs("buckets/soak")
        self.store = Process("store")
        self.store.start(s3_server, "buckets", f"{STORE}:9000")
        until("the start of the store", lambda: listens(STORE, 9000))
        self.cert("ca")
        for node in self.nodes:
            self.certify(node)
            node.up()
            until(f"the start of {node.name}", lambda node=node: listens(node.host, 8400))
        until("a whole cluster", self.is_well)

    def lsfs(self, *words, **options) -> str:
        return run(self.binary, *words, **options)

    def certify(self, node: Node):
        self.cert("server", "--name", node.name, "--san", node.host, "--replace")

    def cert(self, *words):
        """A node does not start with a certificate that is not valid yet, and its clock may be a month late."""
        run("faketime", "-f", "-40d", self.binary, "proglog", "cert", *words, "--out", "certs")

    def is_well(self) -> bool:
        """Whether all copies are complete, and each node says that all is well."""
        for process in [*self.nodes, self.store]:
            process.check()
        try:
            if "DIFFERS" in (status := self.lsfs("cluster", "status", "--wait", "2", "--nodes", "3")):
                raise Failed(status)
            for node in self.nodes:
                self.lsfs("status", "--server", node.address)
        except RuntimeError as error:
            Path("not-well.txt").write_text(str(error))
            if "DIFFERS" in str(error):
                raise Failed(error) from None
            return False
        return True
