"""What is done to the machines. Each fault says what it has done, and is undone when it goes on.

The third node is killed only at the end: what grows in it would not show otherwise.
"""

import re
import shutil
import signal
import ssl
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from random import Random

import reassignments
from clients import PARTITIONS, Client, Replay, admin_client, read_all
from cluster import CLIENTS, STORE, Cluster, Node
from processes import expect, listens, run, until

Fault = Iterator[str]


def kill(cluster: Cluster, random: Random) -> Fault:
    nodes = random.sample(cluster.nodes[:2], random.choice([1, 1, 2]))
    for node in nodes:
        node.kill()
    yield f"kill -9 {' and '.join(node.name for node in nodes)}"
    for node in nodes:
        node.up()


def pause(cluster: Cluster, random: Random) -> Fault:
    process = random.choice([*cluster.nodes, cluster.store])
    process.child.send_signal(signal.SIGSTOP)
    yield f"pause {process.name}"
    process.child.send_signal(signal.SIGCONT)


def cut(cluster: Cluster, random: Random) -> Fault:
    node, other, third = random.sample(cluster.nodes, 3)
    links = {
        f"{node.name} off from both others": [(node, other.host), (node, third.host)],
        f"the link between {node.name} and {other.name}": [(node, other.host), (other, node.host)],
        f"{node.name} off from all": [(node, host) for host in [other.host, third.host, CLIENTS, STORE]],
        f"{node.name} off from the clients": [(node, CLIENTS)],
        "all nodes off from the store": [(node, STORE) for node in cluster.nodes],
    }
    words = random.choice(list(links))
    for node, host in links[words]:
        node.cut(host)
    yield f"cut {words}"
    for node, host in links[words]:
        node.mend(host)


def fill(cluster: Cluster, random: Random) -> Fault:
    nodes = random.sample(cluster.nodes, random.choice([1, 1, 2, 3]))
    for node in nodes:
        node.disk.fill()
    yield f"fill the disk of {' and '.join(node.name for node in nodes)}"
    for node in nodes:
        node.disk.make_room()


def move_clock(cluster: Cluster, random: Random, is_alone: bool = True) -> Fault:
    node, hours = random.choice(cluster.nodes), random.choice([-30 * 24, -2, -0.1, 0.1, 2, 30 * 24])
    node.set_clock(int(hours * 3600))
    yield f"move the clock of {node.name} by {hours:+} h"
    if is_alone:
        until("a report of the wrong clock", lambda: f"clock of {node.name}" in node.http("/v1/status").decode())
    node.set_clock(0)


def renew(cluster: Cluster, random: Random) -> Fault:
    node = random.choice(cluster.nodes)
    cluster.certify(node)
    yield f"renew the certificate of {node.name}"
    new = ssl.PEM_cert_to_DER_cert(Path(f"certs/{node.name}.pem").read_text())

    def shown(port: int) -> bytes:
        return ssl.PEM_cert_to_DER_cert(ssl.get_server_certificate((node.host, port)))

    until("the new certificate", lambda: shown(8400) == shown(8401) == new)


def upgrade(cluster: Cluster, number: int) -> Fault:
    node = cluster.nodes[number]
    node.stop()
    yield f"stop {node.name}, and start it with {'the same' if node.binary == cluster.binary else 'the new'} binary"
    node.binary = cluster.binary
    node.up()


def kill_all(cluster: Cluster) -> Fault:
    for node in cluster.nodes:
        node.kill()
    yield "kill -9 all three"
    for node in cluster.nodes:
        node.up()


def kill_beside_another(cluster: Cluster, random: Random) -> Fault:
    """The node starts again while the other fault lasts."""
    first = random.choice([cut(cluster, random), fill(cluster, random), move_clock(cluster, random, is_alone=False)])
    second = kill(cluster, random)
    yield f"{next(first)}; {next(second)}"
    next(second, None)
    time.sleep(3)
    next(first, None)


def cut_power(nodes: list[Node], random: Random) -> None:
    """Ends the nodes in the middle of a flush, and mounts what is left of their disks."""
    for node in nodes:
        node.disk.tell("hold", random.randint(1, 8))
    for node in nodes:
        node.child.kill()
    for node in nodes:
        node.disk.tell("cut")
    for node in nodes:
        node.kill()
        node.disk.power_on(random.getrandbits(32))
        node.change_boot_id()


def power_cut(cluster: Cluster, random: Random, nodes: list[Node] | None = None) -> Fault:
    nodes, twice = nodes or random.sample(cluster.nodes[:2], random.choice([1, 2])), random.random() < 0.3
    cut_power(nodes, random)
    yield f"cut the power of {' and '.join(node.name for node in nodes)}{', and again at the start' if twice else ''}"
    if twice:
        for node in nodes:
            node.up()
        time.sleep(2 * random.random())
        cut_power(nodes, random)
    for node in nodes:
        node.up()


def read_error(cluster: Cluster, random: Random) -> Fault:
    """Strikes an old segment at the leader, which a consumer reads."""
    metadata = admin_client(cluster).list_topics("archive", 60)
    leader = metadata.brokers.get(metadata.topics["archive"].partitions[0].leader)
    node = next((node for node in cluster.nodes if leader and node.host == leader.host), cluster.nodes[0])
    sectors = [
        (file, found.start())
        for file in sorted(Path(node.data).glob("topics/archive*/**/entries/*.seg"))
        for found in re.finditer(rb"archived-\d\d? ", file.read_bytes())
    ]
    file, position = sectors[int(random.random() * len(sectors))]
    node.is_damaged = True
    node.disk.spoil(file, position)
    yield f"make byte {position} of {file} unreadable"
    expect(len(list(read_all(cluster, "archive", 1))) == Replay.records, "the archive has lost records")
    until("a healthy cluster despite the sector (see not-well.txt)", cluster.is_well)
    node.disk.tell("readable")


def read_error_at_start(cluster: Cluster, random: Random) -> Fault:
    """Strikes near the end of a log, which a start reads."""
    node = random.choice(cluster.nodes[:2])
    node.kill()
    folder = Path(node.data, random.choice(["journal", "meta", "topics"]))
    files = sorted(folder.glob("**/*.seg"))
    file = files[int(random.random() * len(files))]
    written = file.read_bytes().rstrip(b"\0")
    # Zeros may be a hole, which has no sector.
    position = len(written[: max(1, len(written) - random.randrange(20_000))].rstrip(b"\0")) - 1
    node.is_damaged = True
    node.disk.spoil(file, position)
    yield f"kill -9 {node.name}, and make byte {position} of {file} unreadable"
    node.up()
    until("a healthy cluster despite the sector (see not-well.txt)", cluster.is_well)
    # The node need not have read it, and `verify` would find it at the end.
    node.disk.tell("readable")


def reassign(cluster: Cluster, random: Random) -> Fault:
    """Each partition of a topic loses a replica. A node is killed or paused while it is copied back."""
    topic, brokers = random.choice(cluster.topics), reassignments.broker_ids(cluster)
    two, three = ([random.sample(brokers, count) for _ in range(PARTITIONS)] for count in (2, 3))
    reassignments.request(cluster, topic, two)
    reassignments.wait_for(cluster, topic, two)
    time.sleep(random.choice([0, 10, 35]))
    reassignments.request(cluster, topic, three)
    other = random.choice([kill, pause])(cluster, random)
    yield f"move {topic} to {two} and then to {three}; {next(other)}"
    next(other, None)
    until("a healthy cluster (see not-well.txt)", cluster.is_well)
    reassignments.wait_for(cluster, topic, three)


def back_up(cluster: Cluster, node: Node) -> None:
    shutil.rmtree(f"{node.name}.backup", ignore_errors=True)
    cluster.lsfs("backup", node.data, f"{node.name}.backup")


def wipe(node: Node) -> None:
    node.kill()
    shutil.rmtree(node.data)
    node.is_damaged = True


def restore(cluster: Cluster, random: Random) -> Fault:
    """The other nodes have what the backup lacks, so nothing may be lost."""
    node = random.choice(cluster.nodes[:2])
    is_new = random.random() < 0.5 or not Path(f"{node.name}.backup").exists()
    if is_new:
        back_up(cluster, node)
    yield f"restore {node.name} from {'a new' if is_new else 'its previous'} backup, after it has run on"
    wipe(node)
    run("cp", "--archive", f"{node.name}.backup", node.data)
    node.up()


def disaster(cluster: Cluster, clients: list[Client]) -> Fault:
    """All nodes are lost, and the cluster is rebuilt from the backup of one. The clients keep running."""
    first, *others = cluster.nodes
    for client in clients:
        client.before_backup()
    # A replica that is in sync may be 10 s behind.
    time.sleep(10)
    until("a healthy cluster (see not-well.txt)", cluster.is_well)
    back_up(cluster, first)
    yield f"lose all nodes, and restore a backup of {first.name}, after they have run on"
    for node in cluster.nodes:
        wipe(node)
    # The folder of the observer is lost with its node.
    shutil.rmtree("two/backup")
    run("cp", "--archive", f"{first.name}.backup", first.data)
    cluster.lsfs("cluster", "rescue", first.data, "--yes")
    # The applications take the last answers of the lost nodes from their libraries.
    time.sleep(10)
    for client in clients:
        client.before_restore()
    first.up()
    until(f"the start of {first.name}", partial(listens, first.host, 8400))
    for node in others:
        node.up()


KINDS: list[Callable[[Cluster, Random], Fault]] = [kill, pause, cut, fill, move_clock, renew, kill_beside_another]
KINDS += [power_cut, read_error, read_error_at_start, reassign, restore]
# The first and the last of these happen once.
NAMES = ["upgrade", *(kind.__name__ for kind in KINDS), "disaster"]


def draw(cluster: Cluster, random: Random, names: list[str], deadline: float) -> Iterator[Fault]:
    """Each kind has its turn before any comes again, and has at least one."""
    kinds, is_first_round = [kind for kind in KINDS if kind.__name__ in names], True
    while kinds:
        for kind in random.sample(kinds, len(kinds)):
            if not is_first_round and time.monotonic() > deadline:
                return
            yield kind(cluster, random)
        is_first_round = False
