"""Runs the examples of docs/applications.md, each against an open node and against one with TLS and ACLs.

Usage: applications.py [LANGUAGE ...]. The topics, the user and the ACLs come from the commands on that page.
"""

import json
import os
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster import HERE, JVM, brokers, given, wait_for

ROOT = HERE.parents[4]
EXAMPLES = ROOT / "examples"
CREATE_TOPICS, CREATE_LOGIN = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/applications.md").read_text(), re.DOTALL)
LOGIN_VARIABLES = ["CA_FILE", "SASL_USER", "SASL_PASSWORD"]
PREPARE_SECURITY = """
lsfs cert ca --out certs
lsfs cert server --out certs --name node
lsfs cert client --out certs --name root
echo 'p, root, *, admin' > policy.csv
echo 'only for this "test"' > app.password
"""


class Shell:
    """A folder and the variables of the commands that run in it."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self.folder = folder
        self.env = {name: value for name, value in os.environ.items() if name not in LOGIN_VARIABLES}
        self.env["PATH"] = f"{Path(given('LSFS')).parent}:{os.environ['PATH']}"

    def run(self, *command: str | Path) -> str:
        return subprocess.check_output(command, cwd=self.folder, env=self.env, text=True, timeout=300)

    def succeeds(self, *command: str) -> bool:
        return subprocess.run(command, cwd=self.folder, env=self.env, capture_output=True, timeout=60).returncode == 0

    @contextmanager
    def background(self, output: str, *command: str | Path) -> Iterator[subprocess.Popen[bytes]]:
        with open(self.folder / output, "w") as file:
            process = subprocess.Popen(command, cwd=self.folder, env=self.env, stdout=file)
        try:
            yield process
        finally:
            process.kill()
            process.wait()


def build(language: str, shell: Shell) -> list[str | Path]:
    """Returns the command that runs the example."""
    if language == "java":
        jars = given("KAFKA_LIBS") + "/*"
        shell.run("javac", "-proc:none", "-cp", jars, "-d", ".", EXAMPLES / "java/Orders.java")
        return ["java", *JVM, "-cp", f"{shell.folder}:{jars}", "Orders"]
    if language == "go":
        # No test installs anything: the example has the versions of go/go.mod, which are in Go's cache.
        shell.env["GOPROXY"] = "off"
        shell.run("go", "build", "-C", EXAMPLES / "go", "-buildvcs=false", "-o", shell.folder / "orders")
        return [shell.folder / "orders"]
    interpreter, script = {"python": (sys.executable, "orders.py"), "node": ("node", "orders.js")}[language]
    return [interpreter, EXAMPLES / language / script]


@contextmanager
def node(shell: Shell, is_secured: bool) -> Iterator[None]:
    port, peer_port = brokers.free_ports(2)
    shell.env["BROKERS"] = shell.env["PROGLOG_SERVER"] = f"127.0.0.1:{port}"
    flags = [f"--rpc-port={port}", f"--bind-addr=127.0.0.1:{peer_port}"]
    if is_secured:
        shell.run("sh", "-ec", PREPARE_SECURITY)
        flags.append("--acl-policy-file=policy.csv")
        for kind, server, admin in ("ca", "ca", "ca"), ("cert", "node", "root"), ("key", "node-key", "root-key"):
            flags += [f"--{side}-tls-{kind}-file=certs/{server}.pem" for side in ("server", "peer")]
            shell.env[f"PROGLOG_TLS_{kind.upper()}_FILE"] = f"certs/{admin}.pem"
    with shell.background("node.out", "lsfs", "up", *flags):
        assert wait_for(lambda: shell.succeeds("lsfs", "topics"), 60), "the node does not start"
        shell.run("sh", "-ec", CREATE_TOPICS)
        if is_secured:
            lines = shell.run("sh", "-ec", f"{CREATE_LOGIN}printenv {' '.join(LOGIN_VARIABLES)}").splitlines()
            shell.env.update(zip(LOGIN_VARIABLES, lines[-len(LOGIN_VARIABLES) :], strict=True))
        yield


def check(shell: Shell, example: list[str | Path]) -> dict[str, int]:
    """Returns the partition of each order's key."""

    def records(topic: str) -> list[dict]:
        return [json.loads(line) for line in shell.run("lsfs", "consume", topic, "--json").splitlines()]

    def group() -> dict:
        return json.loads(shell.run("lsfs", "groups", "describe", "billing", "--json"))

    def consumed() -> list[str]:
        return sorted((shell.folder / "consumer.out").read_text().splitlines())

    def is_committed() -> bool:
        offsets = {each["partition"]: each["offset"] for each in group()["offsets"]}
        return all(offsets.get(order["partition"], 0) > order["offset"] for order in orders)

    for command in "produce", "transact", "schema":
        shell.run(*example, command)
    assert [each["value"] for each in wait_for(lambda: records("invoices"), 60)] == ["40 EUR"]
    assert [each["value_json"] for each in records("payments")] == [{"cents": 4000}]
    assert "checkout-1" in shell.run("lsfs", "transactions", "describe", "checkout-1", "--json")
    with shell.background("consumer.out", *example, "consume") as consumer:
        assert wait_for(lambda: consumed() == ["1 lamp", "2 books"], 60), consumed()
        orders = records("orders")
        assert wait_for(is_committed, 60), group()
        consumer.send_signal(signal.SIGINT)
        assert consumer.wait(60) in (0, 128 + signal.SIGINT)
    assert not group()["members"], group()
    return {order["key"]: order["partition"] for order in orders}


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    # Consumers would inherit an ignored SIGINT.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    placements = []
    for language in sys.argv[1:] or ["python", "go", "node", "java"]:
        with tempfile.TemporaryDirectory(prefix="lsfs-applications-") as folder:
            example = build(language, Shell(Path(folder, "build")))
            for kind in "open", "secured":
                shell = Shell(Path(folder, kind))
                with node(shell, kind == "secured"):
                    placements.append(check(shell, example))
                print(f"{language}, {kind} node: {placements[-1]}", flush=True)
    assert all(each == placements[0] for each in placements), "the clients partition keys differently"


main()
