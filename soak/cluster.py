"""Three machines and an object store. Each machine has a network, a disk and a clock of its own."""

import glob
import http.client
import json
import os
import ssl
import uuid
from contextlib import closing
from functools import cached_property, partial
from pathlib import Path

from disk import Disk
from processes import Failed, Process, listens, run, until

CLIENTS, STORE = "10.77.0.254", "10.77.0.253"
STORE_URL = f"http://{STORE}:9000/soak"


class Node(Process):
    """A machine with `lsfs up` on it."""

    def __init__(self, name: str, number: int, binary: str) -> None:
        super().__init__(name)
        self.host, self.binary = f"10.77.0.{number}", binary
        self.address, self.data = f"{self.host}:8400", f"{name}/data"
        run("ip", "netns", "add", name)
        run("ip", "link", "add", name, "master", "switch", "up", "type", "veth", "peer", "eth0", "netns", name)
        self.ip("address", "add", f"{self.host}/24", "dev", "eth0")
        self.ip("link", "set", "eth0", "up")
        self.ip("link", "set", "lo", "up")
        self.disk = Disk(name)
        self.unreachable: set[str] = set()
        self.join = [] if number == 1 else ["10.77.0.1:8401"]
        # Whether the current fault has damaged its files, so that it may log a repair.
        self.is_damaged = False
        self.set_clock(0)
        self.change_boot_id()

    def change_boot_id(self) -> None:
        Path(f"{self.name}.boot").write_text(f"{uuid.uuid4()}\n")

    @cached_property
    def tls(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile="certs/ca.pem")

    def http(self, path: str, body: object = None, timeout: float = 15) -> bytes:
        """A GET, or a POST of JSON."""
        with closing(http.client.HTTPSConnection(self.address, timeout=timeout, context=self.tls)) as connection:
            if body is None:
                connection.request("GET", path)
            else:
                connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
            answer = connection.getresponse()
            if answer.status != 200:
                raise OSError(f"{self.name} answers {path} with {answer.status}: {answer.read()!r}")
            return answer.read()

    def ip(self, *words: object) -> None:
        run("ip", "-n", self.name, *words)

    def up(self) -> None:
        certificate, key = f"certs/{self.name}.pem", f"certs/{self.name}-key.pem"
        flags = f"""--config {Path(__file__).with_name("node.toml")} --log info --store {STORE_URL}
            --node-name {self.name} --data-dir {self.data} --bind-addr {self.host}
            --server-tls-cert-file {certificate} --server-tls-key-file {key}
            --peer-tls-cert-file {certificate} --peer-tls-key-file {key} --peer-tls-ca-file certs/ca.pem""".split()
        if self.join:
            flags += ["--start-join-addrs", ",".join(self.join)]
        clock = [
            f"LD_PRELOAD={glob.glob('/usr/lib/*/faketime/libfaketimeMT.so.1')[0]}",
            f"FAKETIME_TIMESTAMP_FILE={self.name}.clock",
            "FAKETIME_CACHE_DURATION=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
        ]
        bind = f'mount --bind {self.name}.boot /proc/sys/kernel/random/boot_id && exec "$@"'
        boot = ["unshare", "--mount", "--propagation", "slave", "sh", "-c", bind, "sh"]
        self.start("nsenter", f"--net=/run/netns/{self.name}", *boot, "env", *clock, self.binary, "up", *flags)

    def cut(self, host: str) -> None:
        """Packets to the host go to a card that does not exist: they vanish, and nobody is told."""
        self.ip("neighbour", "replace", host, "lladdr", "02:00:00:00:00:00", "dev", "eth0", "nud", "permanent")
        self.unreachable.add(host)

    def mend(self, host: str) -> None:
        self.ip("neighbour", "delete", host, "dev", "eth0")
        self.unreachable.remove(host)

    def set_clock(self, seconds: int) -> None:
        Path(f"{self.name}.clock.new").write_text(f"{seconds:+}\n")
        os.replace(f"{self.name}.clock.new", f"{self.name}.clock")


class Cluster:
    """Made in the working directory, and in a network namespace that is empty."""

    def __init__(self, binary: str, earlier: str, s3_server: str) -> None:
        self.binary = binary
        self.topics: list[str] = []
        # An unmount must reach the nodes' mount namespaces. These mounts are already cut off from the system's.
        run("mount", "--make-rshared", "/")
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
            node.disk.mount()
            node.up()
            until(f"the start of {node.name}", partial(listens, node.host, 8400))
        until("a whole cluster", self.is_well)
        for node in self.nodes:
            node.join = [f"{other.host}:8401" for other in self.nodes if other is not node]

    def lsfs(self, *words: object) -> str:
        return run(self.binary, *words)

    def certify(self, node: Node) -> None:
        self.cert("server", "--name", node.name, "--san", node.host, "--replace")

    def cert(self, *words: object) -> None:
        """A node does not start with a certificate that is not valid yet, and its clock may be a month late."""
        run("faketime", "-f", "-40d", self.binary, "proglog", "cert", *words, "--out", "certs")

    def is_well(self) -> bool:
        """Whether all copies are complete, and each node says that all is well."""
        for process in [*self.nodes, self.store]:
            process.check()
        status = ""
        try:
            if "DIFFERS" in (status := self.lsfs("cluster", "status", "--wait", "2", "--nodes", "3")):
                raise Failed(status)
            for node in self.nodes:
                self.lsfs("status", "--server", node.address)
                node.http("/readyz")
                node.http("/readyz?scope=cluster")
        except (RuntimeError, OSError, http.client.HTTPException) as error:
            Path("not-well.txt").write_text(f"{error}\n{status}")
            if "DIFFERS" in str(error):
                raise Failed(error) from None
            return False
        return True
