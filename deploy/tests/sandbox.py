"""Containers without a runtime: a network namespace on a bridge, a read-only root, and the image's user."""

import os
import shlex
import subprocess
import tempfile
import threading
import time
from pathlib import Path

LSFS = os.environ["LSFS"]
WORK = Path(tempfile.mkdtemp(prefix="lsfs-deploy-"))
HOSTS = WORK / "hosts"
USER = 65532
GATEWAY = "10.77.0.1"
numbers = {}


def run(*command, check=True, **options):
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=300, **options)
    assert not check or done.returncode == 0, f"{command}: {done.returncode}\n{done.stdout[-2000:]}{done.stderr}"
    return done


def start(name, *command, **options):
    with open(WORK / f"{name}.log", "a") as log:
        words = [str(word) for word in command]
        return subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **options)


def wait(what, condition, seconds=120):
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, f"waited {seconds} s for {what}"
        time.sleep(0.2)


def set_up():
    assert os.getpid() == 1, "run this with .ci/deploy, which gives it namespaces of its own"
    os.environ.update(HOME=str(WORK), PATH=f"{os.environ['TOOLS']}:{os.environ['PATH']}")
    HOSTS.write_text("127.0.0.1 localhost\n")
    run("mount", "--bind", HOSTS, "/etc/hosts")
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    for line in (
        "link set lo up",
        "link add lan address 02:00:00:00:00:01 type bridge",
        f"addr add {GATEWAY}/24 dev lan",
        "addr add fd77::1/64 dev lan nodad",
        "link set lan up",
    ):
        run("ip", *line.split())


def network(name, aliases=(), ipv6=False):
    """Makes the network namespace of this name, unless it is there, and returns its only address."""
    is_new = name not in numbers
    number = numbers.setdefault(name, len(numbers) + 2)
    address = f"fd77::{number}" if ipv6 else f"10.77.0.{number}"
    if is_new:
        for line in (
            f"netns add {name}",
            f"link add v{number} type veth peer name eth0 netns {name}",
            f"link set v{number} master lan up",
            f"-n {name} addr add {address}/{'64 nodad' if ipv6 else '24'} dev eth0",
            f"-n {name} link set eth0 up",
            f"-n {name} link set lo up",
        ):
            run("ip", *line.split())
        with HOSTS.open("a") as hosts:
            hosts.writelines(f"{address} {alias}\n" for alias in aliases)
    return address


def volume(name):
    path = WORK / "volumes" / name
    path.mkdir(parents=True, exist_ok=True)
    os.chown(path, USER, USER)
    return path


def container(name, command, env, mounts):
    """The command line that runs `command` in the network `name`. Libraries are there for a program that needs them."""
    root = WORK / "roots" / name
    root.mkdir(parents=True, exist_ok=True)
    system = {path: path for path in ("/lib", "/lib64", "/proc", "/dev", "/etc/hosts") if Path(path).exists()}
    steps = [["hostname", name], ["mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", root], ["mkdir", root / "etc"]]
    for inside, outside in {**system, "/lsfs": LSFS, **mounts}.items():
        steps.append(["mkdir" if Path(outside).is_dir() else "touch", f"{root}{inside}"])
        steps.append(["mount", "--rbind", outside, f"{root}{inside}"])
    steps.append(["mount", "-o", "remount,ro", root])
    variables = [f"{key}={value}" for key, value in env.items()]
    steps.append(["exec", "env", "-i", *variables, "/usr/sbin/chroot", f"--userspec={USER}:{USER}", root, *command])
    script = " && ".join(shlex.join(map(str, step)) for step in steps)
    return ["nsenter", f"--net=/run/netns/{name}", "unshare", "--mount", "--uts", "sh", "-c", script]


class Load:
    """Writes with kcat until `finish`, and remembers what was acknowledged."""

    def __init__(self, *kcat):
        self.kcat = [*kcat, "-t", "orders"]
        self.acknowledged, self.failed, self.is_over = set(), 0, False
        self.thread = threading.Thread(target=self.write, daemon=True)
        self.thread.start()

    def write(self):
        batch = 0
        while not self.is_over:
            batch += 1
            records = [f"{batch}-{number}" for number in range(50)]
            lines = "".join(f"{record}:{record}\n" for record in records)
            done = run(*self.kcat, "-P", "-K:", "-Xacks=all", "-Xmessage.timeout.ms=20000", input=lines, check=False)
            if done.returncode == 0:
                self.acknowledged.update(records)
            else:
                self.failed += 1
            time.sleep(0.1)

    def verify(self, step):
        count = len(self.acknowledged)
        wait(f"writes after {step}", lambda: len(self.acknowledged) > count)
        expected = self.acknowledged.copy()
        # kcat sees the end only in an empty fetch, which a long wait never returns during writes.
        lost = expected - set(run(*self.kcat, "-C", "-e", "-q", "-Xfetch.wait.max.ms=10").stdout.split())
        assert not lost, f"{len(lost)} records are lost after {step}"
        print(f"ok: {step}: all {len(expected)} acknowledged records are there; {self.failed} runs of kcat failed")

    def finish(self):
        self.is_over = True
        self.thread.join()
