"""Runs everything at once on three nodes, and hurts them. Start it with soak/run; docs/soak.md says what it checks."""

import argparse
import os
import random
import re
import shutil
import statistics
import threading
import time
import traceback
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import clients as all_clients
import faults
from applications import Application, Franz, Java, Librdkafka
from clients import S3, Churn, Client, Console, Events, Fsspec, Group, Grpc, History, Mount, Publisher, Replay, State
from cluster import STORE_URL, Cluster, Node
from health import HealthWatch, expect_healthy_when_idle
from processes import Failed, Process, expect, run, until
from queues import Queue
from tables import Schemas

# Each comes after those that it needs.
CLIENTS: list[type[Client]] = [Replay, Events, State, Group, History, Grpc, Publisher, S3, Fsspec, Mount, Console]
CLIENTS += [Java, Librdkafka, Franz, Schemas, Churn, Queue]
BEGUN = time.monotonic()
# What a process may have more in the last quarter of its life than in the second: a factor, and on top of it.
GROWTH = {
    "MiB": (1.2, 8),
    "descriptors": (1.0, 16),
    "connections": (1.0, 16),
    "unconnected descriptors": (1.0, 16),
    "mappings": (1.1, 32),
    "threads": (1.0, 8),
    "removed segments": (0, 0),
}
# From so many minutes on, the second half must be level: the last quarter has at most this much more than the third.
LEVEL_MINUTES = 60
LEVEL = {"MiB": 4, "connections": 3, "unconnected descriptors": 3, "mappings": 16, "threads": 4, "removed segments": 0}
NEVER_LOGGED = re.compile("panicked|lost for ever|a copy differs")
# A node repairs its files with the help of the others, and says so only in its log. Most faults must damage none.
REPAIRS = re.compile(
    "a log is damaged|cannot be repaired|lost, and restored|the end of a log is lost"
    "|the checkpoint is damaged|this directory is an old copy"
)
checked_log_bytes = Counter[str]()


def say(words: str) -> None:
    line = f"{time.strftime('%H:%M:%S', time.gmtime(time.monotonic() - BEGUN))}  {words}"
    print(line, flush=True)
    with open("soak.log", "a") as log:
        print(line, file=log)


def check(clients: list[Client]) -> None:
    for client in clients:
        expect(not client.failure, f"{client.name}: {client.failure}")


def check_log(process: Process) -> None:
    """Checks what the process has logged since the last call."""
    with open(f"{process.name}.log", "rb") as log:
        log.seek(checked_log_bytes[process.name])
        lines = log.read().decode(errors="replace").splitlines()
        checked_log_bytes[process.name] = log.tell()
    may_repair = isinstance(process, Node) and process.is_damaged
    for line in lines:
        if NEVER_LOGGED.search(line) or (REPAIRS.search(line) and not may_repair):
            raise Failed(f"{process.name}.log says: {line}")


def wait_for_calm(cluster: Cluster, clients: list[Client]) -> float:
    """Waits until the cluster is well, and all clients work again. Nobody is restarted for that."""

    def has_no_errors() -> bool:
        before = [client.errors.total() for client in clients]
        time.sleep(3)
        return before == [client.errors.total() for client in clients]

    seconds = until("a cluster that is well (see not-well.txt)", cluster.is_well)
    healed = time.monotonic()
    for client in clients:
        until(f"progress of {client.name} in a healthy cluster", partial(client.has_worked_since, healed))
        client.audit()
    check(clients)
    until("an end of errors (see errors.txt)", has_no_errors)
    return seconds


def suffer(fault: faults.Fault, seconds: float, cluster: Cluster, clients: list[Client]) -> None:
    errors = {client: client.errors.total() for client in clients}
    for client in clients:
        client.longest_wait = 0
    say(f"{next(fault)}, for {seconds:.0f} s")
    time.sleep(seconds)
    next(fault, None)
    well = wait_for_calm(cluster, clients)
    for node in cluster.nodes:
        check_log(node)
        node.is_damaged = False
    seen = []
    for client in clients:
        failed = client.errors.total() - errors[client]
        if failed or client.longest_wait > 2 * client.pause + 1:
            seen.append(f"{client.name} {client.longest_wait:.1f} s" + (f", {failed} errors" if failed else ""))
    say(f"    well {well:.1f} s later. Longest waits: {'; '.join(seen) or 'none'}")


def take_samples(usage: dict[Process, list[dict[str, int]]], done: threading.Event) -> None:
    """Each second, because memory is a sawtooth: a node gives what it has freed back every two seconds."""
    while not done.wait(1):
        for process, samples in usage.items():
            samples.append(process.usage())


def level_of(unit: str, samples: list[dict[str, int]]) -> float:
    values = [sample[unit] for sample in samples]
    # A fault holds up to 20 more for a while: sockets whose requests wait for a quorum, and segments that a follower
    # catches up from. Their median follows the faults that were drawn. A leak also raises the lowest tenth.
    if unit == "unconnected descriptors":
        return sorted(values)[len(values) // 10]
    return statistics.median(values)


def grown_in(process: Process, samples: list[dict[str, int]], minutes: float) -> Iterator[str]:
    quarters = [samples[len(samples) * at // 4 : len(samples) * (at + 1) // 4] for at in (1, 2, 3)]
    for unit, (factor, slack) in GROWTH.items():
        early, third, late = (level_of(unit, quarter) for quarter in quarters)
        say(f"{process.name}: {early:.0f}, {third:.0f} and {late:.0f} {unit} in the last three quarters")
        must_be_level = minutes >= LEVEL_MINUTES and unit in LEVEL
        if late > early * factor + slack or (must_be_level and late > third + LEVEL[unit]):
            yield unit


def compare(clients: list[Client]) -> None:
    for client in clients:
        client.stop()
    check(clients)
    for client in clients:
        say(f"{client.name}: {client.compare()}")


def verify(cluster: Cluster) -> None:
    until("a cluster that is well (see not-well.txt)", cluster.is_well)
    for node in cluster.nodes:
        node.stop()
        check_log(node)
    for node in cluster.nodes:
        cluster.lsfs("verify", node.data, "--store", STORE_URL)
    say("each node verifies, with the store")


def suffer_all(arguments: argparse.Namespace, cluster: Cluster, clients: list[Client]) -> list[str]:
    """Returns what has grown meanwhile."""
    seed, deadline = random.Random(arguments.seed), BEGUN + arguments.minutes * 60
    lasting = [cluster.nodes[2], *(client.process for client in clients if isinstance(client, Mount))]
    usage, done = {process: [process.usage()] * 4 for process in lasting}, threading.Event()
    sampler = threading.Thread(target=take_samples, args=(usage, done), daemon=True)
    sampler.start()
    for fault in faults.draw(cluster, seed, arguments.faults, deadline):
        seconds = seed.choice([2, 10, 25, 70 if arguments.minutes > 30 else 25])
        suffer(fault, arguments.seconds or seconds, cluster, clients)
        for process in lasting:
            process.check()
        expect(sampler.is_alive(), "the samples have ended")
        shown = [", ".join(f"{value} {unit}" for unit, value in usage[one][-1].items()) for one in lasting]
        say("    " + "; ".join(f"{one.name}: {words}" for one, words in zip(lasting, shown, strict=True)))
    time.sleep(max(0, deadline - time.monotonic()))
    done.set()
    sampler.join()
    grown = [f"{unit} of {one.name}" for one in lasting for unit in grown_in(one, usage[one], arguments.minutes)]
    if "kill" in arguments.faults:
        suffer(faults.kill_all(cluster), 2, cluster, clients)
    if "power_cut" in arguments.faults:
        suffer(faults.power_cut(cluster, seed, cluster.nodes), 2, cluster, clients)
    return grown


def suffer_disaster(cluster: Cluster, clients: list[Client]) -> None:
    """It loses records by design, so it comes after the other checks, and has clients of its own."""
    for node in cluster.nodes:
        node.up()
    until("a cluster that is well (see not-well.txt)", cluster.is_well)
    earlier: list[Client] = [client for client in clients if isinstance(client, Application | Schemas)]
    running = all_clients.start(cluster, [type(client) for client in earlier])
    clients += running
    wait_for_calm(cluster, running)
    suffer(faults.disaster(cluster, running), 15, cluster, running)
    compare(running + earlier)
    verify(cluster)


def soak(arguments: argparse.Namespace, kinds: list[type[Client]]) -> None:
    say(f"seed {arguments.seed}, {arguments.minutes:g} minutes, from {time.strftime('%T')}")
    cluster = Cluster(arguments.binary, arguments.earlier or arguments.binary, arguments.s3_server)
    # An earlier release may lack transactions, schemas, tables and queues, whose clients then start after the upgrade.
    late: list[type[Client]] = [kind for kind in kinds if issubclass(kind, Application | Schemas | Churn | Queue)]
    clients = all_clients.start(cluster, [kind for kind in kinds if kind not in late])
    watch = HealthWatch(cluster, clients)
    watch.start()
    try:
        if not arguments.earlier or "tables" in run(arguments.earlier, "proglog", "--help").split():
            ready = [kind for kind in late if kind is not Queue or not arguments.earlier]
            clients += all_clients.start(cluster, ready)
            late = [kind for kind in late if kind not in ready]
        wait_for_calm(cluster, clients)
        if arguments.earlier or "upgrade" in arguments.faults:
            for number in [2, 0, 1]:
                suffer(faults.upgrade(cluster, number), 1, cluster, clients)
        if late:
            clients += all_clients.start(cluster, late)
            wait_for_calm(cluster, clients)
        if Publisher in kinds:
            all_clients.fill_caches(cluster)
        grown = suffer_all(arguments, cluster, clients)
        compare(clients)
        named = {client.name: client for client in clients}
        if isinstance(events := named.get("Events"), Events) and isinstance(state := named.get("State"), State):
            say(f"observers: {all_clients.compare_observers(cluster, events, state)}")
        if isinstance(mount := named.get("Mount"), Mount):
            mount.process.stop()
            check_log(mount.process)
        if "ledger" in cluster.topics:
            expect_healthy_when_idle(cluster)
        verify(cluster)
        if "disaster" in arguments.faults:
            suffer_disaster(cluster, clients)
    finally:
        errors = [f"{count:6} {one.name} {error}\n" for one in clients for error, count in one.errors.most_common()]
        Path("errors.txt").write_text("".join(errors))
    expect(watch.is_alive(), "the watch of the status has ended")
    expect(not grown, f"these grow: {', '.join(grown)}")
    say("PASSED")


def some_of(known: list[str], text: str) -> list[str]:
    names = text.split(",") if text else []
    if unknown := [name for name in names if name not in known]:
        raise argparse.ArgumentTypeError(f"unknown name {unknown[0]!r}: expected some of {', '.join(known)}")
    return names


def chosen_clients(arguments: argparse.Namespace) -> list[type[Client]]:
    """With those that they and the faults need."""
    chosen = {kind for kind in CLIENTS if kind.__name__ in set(arguments.clients) - set(arguments.without)}
    chosen |= {needed for kind in chosen for needed in kind.needs}
    if "read_error" in arguments.faults:
        chosen.add(Replay)
    if Console in chosen:
        chosen.add(Events)
    return [kind for kind in CLIENTS if kind in chosen]


def main() -> None:
    parser = argparse.ArgumentParser(prog="soak/run", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10, help="how long faults come (default: 10)")
    parser.add_argument("--seconds", type=float, help="how long each fault lasts (default: 2 to 70)")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="chooses the faults")
    parser.add_argument("--earlier", type=os.path.abspath, help="the binary that the nodes are upgraded from")
    parser.add_argument("--binary", type=os.path.abspath, required=True, help="the command lsfs, not a static one")
    parser.add_argument("--s3-server", type=os.path.abspath, required=True)
    parser.add_argument("--dir", type=Path, required=True, help="for disks and logs; an earlier run there is removed")
    names = [kind.__name__ for kind in CLIENTS]
    for flag, known in [("--clients", names), ("--faults", faults.NAMES)]:
        words = f"separated by commas (default: {', '.join(known)})"
        parser.add_argument(flag, type=partial(some_of, known), default=known, help=words)
    either = partial(some_of, names + faults.NAMES)
    parser.add_argument("--without", type=either, default=[], help="clients and faults to leave out")
    parser.add_argument("--list-clients", action="store_true", help="print the clients that would run, and exit")
    arguments = parser.parse_args()
    arguments.faults = [name for name in arguments.faults if name not in arguments.without]
    kinds = chosen_clients(arguments)
    if arguments.list_clients:
        print(*(kind.__name__ for kind in kinds))
        return
    if (arguments.dir / "soak.log").exists():
        shutil.rmtree(arguments.dir)
    arguments.dir.mkdir(parents=True)
    os.chdir(arguments.dir)
    try:
        soak(arguments, kinds)
    except Exception as failure:
        reason = failure if isinstance(failure, Failed) else traceback.format_exc()
        say(f"FAILED: {reason}\nThe logs are in {os.getcwd()}")
        # The clients still run, and their libraries may hang or crash in an orderly exit.
        os._exit(1)


main()
