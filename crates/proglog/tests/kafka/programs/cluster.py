"""Three nodes of $LSFS in a temporary folder, and the processes that use them."""

import json
import os
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[4] / "bench/kafka"))
import brokers  # noqa: E402

PARTITIONS = range(3)
JVM = ["-Xmx256M", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"]


def given(variable):
    return os.path.abspath(os.environ.get(variable) or sys.exit(f"{variable} is not set"))


def string(text):
    return struct.pack(">h", len(text)) + text.encode()


def wait_for(condition, seconds):
    deadline = time.monotonic() + seconds
    while not (met := condition()) and time.monotonic() < deadline:
        time.sleep(0.2)
    return met


def background(function):
    thread = threading.Thread(target=function, daemon=True)
    thread.start()
    return thread


def add_connector(worker, name, settings):
    url = worker.cluster.folder / "connect.url"

    def put():
        connection = HTTPConnection(urlsplit(url.read_text()).netloc, timeout=30)
        try:
            headers = {"Content-Type": "application/json"}
            connection.request("PUT", f"/connectors/{name}/config", json.dumps(settings), headers)
            return connection.getresponse().status in (200, 201)
        except OSError:
            return False
        finally:
            connection.close()

    # If the connector is never made, its activity is found idle.
    wait_for(lambda: worker.ended() or (url.exists() and put()), 120)


class Cluster:
    def __init__(self, folder, flags):
        self.folder, self.children, self.program = folder, [], given("LSFS")
        self.nodes = self.start_nodes(flags)
        self.address = self.nodes.address

    def start_nodes(self, flags):
        return brokers.lsfs(self.folder, 3, flags)

    def create(self, topic, *settings):
        command = [self.program, "topics", "create", topic, f"-p{len(PARTITIONS)}", "--server", self.address]
        subprocess.run(command + [f"-c{each}" for each in settings], check=True, stdout=subprocess.DEVNULL, timeout=60)

    def create_led_by_all(self, topic):
        """The cluster spreads the leaders of all topics together, so a node may lead none of one."""
        rows = [struct.pack(">5i", first, 3, *((first + at) % 3 + 1 for at in range(3))) for first in PARTITIONS]
        body = struct.pack(">i", 1) + string(topic) + struct.pack(">ihi", -1, -1, len(rows)) + b"".join(rows)
        error = self.ask(19, 2, body + struct.pack(">ii?", 0, 60_000, False))("iiSh")[-1]
        assert error == 0, f"CreateTopics answers {error}"

    def spawn(self, name, command, **options):
        """Our programs end when their standard input closes, so also if this process is killed."""
        with open(self.folder / f"{name}.log", "a") as log:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
            self.children.append(subprocess.Popen(command, cwd=self.folder, text=True, **pipes, **options))
        return self.children[-1]

    def compile(self, main):
        classes, jars = self.folder / "classes", given("KAFKA_LIBS") + "/*"
        if not classes.exists():
            javac = ["javac", *(f"-J{flag}" for flag in JVM), "-proc:none", "-cp", jars, "-d", classes]
            subprocess.run([*javac, *HERE.glob("*.java")], check=True, timeout=120)
            services = classes / "META-INF/services"
            services.mkdir(parents=True)
            for kind in "Source", "Sink":
                (services / f"org.apache.kafka.connect.{kind.lower()}.{kind}Connector").write_text(f"Connect${kind}")
        log = [f"-Dorg.slf4j.simpleLogger.{each}" for each in ("showDateTime=true", "dateTimeFormat=HH:mm:ss.SSS")]
        return ["java", *JVM, *log, "-cp", f"{classes}:{jars}", main]

    def show_log(self, name):
        lines = (self.folder / f"{name}.log").read_text(errors="replace").splitlines()
        print(f"-- the end of {name}.log", *(line[:300] for line in lines[-25:]), sep="\n")

    def ask(self, key, version, body, node=None):
        """Sends a request to the node or to any that lives. The result unpacks the answer, piece by piece."""
        if node is None:
            node = next(node for node, process in self.nodes.processes.items() if process.poll() is None)
        with socket.create_connection(("127.0.0.1", self.nodes.ports[node]), timeout=10) as connection:
            connection.sendall(struct.pack(">ihhih", 10 + len(body), key, version, 0, -1) + body)
            with connection.makefile("rb") as stream:
                rest = stream.read(int.from_bytes(stream.read(4), "big"))[4:]
        if not rest:
            raise ConnectionError(f"node {node + 1} hung up")

        def take(form):
            """Takes `struct`'s letters, and skips a string for S and an array of int32 for A."""
            nonlocal rest
            values = []
            for letter in form:
                code, width = {"S": (">h", 1), "A": (">i", 4)}.get(letter, (">" + letter, 0))
                (value,) = struct.unpack_from(code, rest)
                rest = rest[struct.calcsize(code) + width * max(value, 0) :]
                values += [] if width else [value]
            return values

        return take

    def coordinator(self, group):
        """The node that FindCoordinator names, or None."""
        error, _, port = self.ask(10, 0, string(group))("hiSi")
        return None if error else self.nodes.ports.index(port)

    def leaders(self, topic):
        """The nodes that lead a partition, by Metadata."""
        take = self.ask(3, 0, struct.pack(">i", 1) + string(topic))
        ports = dict(take("iSi") for _ in range(*take("i")))
        leaders = [take("hiiAA")[-1] for _ in range(take("ihSi")[-1])]
        return {self.nodes.ports.index(ports[leader]) for leader in leaders if leader in ports}

    def committed(self, group, topic):
        """Pairs of partition and offset, by OffsetFetch."""
        partitions = b"".join(struct.pack(">i", number) for number in (len(PARTITIONS), *PARTITIONS))
        body = string(group) + struct.pack(">i", 1) + string(topic) + partitions
        take = self.ask(9, 1, body, self.coordinator(group))
        rows = [take("iqSh") for _ in range(*take("i")) for _ in range(*take("Si"))]
        return [(partition, offset) for partition, offset, error in rows if not error and offset > 0]


@contextmanager
def three_nodes(*flags, kind=Cluster):
    """After a failure, the folder with the logs stays."""
    sys.stdout.reconfigure(line_buffering=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    cluster = kind(Path(tempfile.mkdtemp(prefix="lsfs-programs-")), flags)
    try:
        yield cluster
    except BaseException:
        print(f"the logs are in {cluster.folder}")
        raise
    finally:
        for child in cluster.children:
            child.kill()
            child.wait()
        cluster.nodes.stop()
    shutil.rmtree(cluster.folder)
