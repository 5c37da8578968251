"""Runs everything at once on three nodes, and hurts them. Start it with soak/run; docs/soak.md says what it checks."""

import argparse
import os
import random
import re
import shutil
import statistics
import sys
import threading
import time
import traceback
from pathlib import Path

import clients as all_clients
import faults
from clients import Client, expect
from cluster import STORE_URL, Cluster, Failed, Process, until

BEGUN = time.monotonic()
# What a process may have more in the last quarter of its life than in the second: a factor, and on top of it.
GROWTH = {
    "MiB": (1.2, 8),
    "descriptors": (1.0, 16),
    "mappings": (1.1, 32),
    "threads": (1.0, 8),
    "removed segments": (0, 0),
}
# From so many minutes on, the second half must be level: the last quarter has at most this much more than the third.
LEVEL_MINUTES = 120
LEVEL = {"MiB": 4, "descriptors": 3, "mappings": 16, "threads": 4, "removed segments": 0}
# No fault of the soak damages a file. A node would repair one with the help of the others, and say so only in its log.
NEVER_LOGGED = re.compile(
    "panicked|a log is damaged|cannot be repaired|lost, and restored|lost for ever|the end of a log is lost"
    "|the checkpoint is damaged|a copy differs|this directory is an old copy"
)


def say(words: str):
    line = f"{time.strftime('%H:%M:%S', time.gmtime(time.monotonic() - BEGUN))}  {words}"
    print(line, flush=True)
    with open("soak.log", "a") as log:
        print(line, file=log)


def check(clients: list[Client]):
    for client in clients:
        expect(not client.failure, f"{client.name}: {client.failure}")


def wait_for_calm(cluster: Cluster, clients: list[Client]) -> float:
    """Waits until the cluster is well, and all clients work again. Nobody is restarted for that."""

    def has_no_errors():
        before = [client.errors.total() for client in clients]
        time.sleep(3)
        return before == [client.errors.total() for client in clients]

    seconds = until("a cluster that is well (see not-well.txt)", cluster.is_well)
    for client in clients:
        client.working.clear()
    for client in clients:
        until(f"progress of {client.name}", lambda one=client: len(one.working) == one.lanes or one.failure)
    check(clients)
    until("an end of errors (see errors.txt)", has_no_errors)
    return seconds


def suffer(fault, seconds: float, cluster: Cluster, clients: list[Client]):
    errors = {client: client.errors.total() for client in clients}
    for client in clients:
        client.longest_wait = 0
    say(f"{next(fault)}, for {seconds:.0f} s")
    time.sleep(seconds)
    next(fault, None)
    well = wait_for_calm(cluster, clients)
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


def grown_in(process: Process, samples: list[dict[str, int]], minutes: float):
    quarters = [samples[len(samples) * at // 4 : len(samples) * (at + 1) // 4] for at in (1, 2, 3)]
    for unit, (factor, slack) in GROWTH.items():
        early, third, late = (statistics.median(sample[unit] for sample in quarter) for quarter in quarters)
        say(f"{process.name}: {early:.0f}, {third:.0f} and {late:.0f} {unit} in the last three quarters")
        if late > early * factor + slack or (minutes >= LEVEL_MINUTES and late > third + LEVEL[unit]):
            yield unit


def soak(arguments):
    seed = random.Random(arguments.seed)
    say(f"seed {arguments.seed}, {arguments.minutes:g} minutes")
    cluster = Cluster(arguments.binary, arguments.earlier or arguments.binary, arguments.s3_server)
    clients = all_clients.start(cluster)
    named = {client.name: client for client in clients}
    lasting = [cluster.nodes[2], named["Mount"].process]
    try:
        wait_for_calm(cluster, clients)
        for number in [2, 0, 1]:
            suffer(faults.upgrade(cluster, number), 1, cluster, clients)
        all_clients.fill_caches(cluster)
        usage, done = {process: [] for process in lasting}, threading.Event()
        sampler = threading.Thread(target=take_samples, args=(usage, done), daemon=True)
        sampler.start()
        for count, fault in enumerate(faults.draw(cluster, seed)):
            if count >= len(faults.KINDS) and time.monotonic() - BEGUN > arguments.minutes * 60:
                break
            suffer(fault, seed.choice([2, 10, 25, 70 if arguments.minutes > 30 else 25]), cluster, clients)
            for process in lasting:
                process.check()
            expect(sampler.is_alive(), "the samples have ended")
            shown = [", ".join(f"{value} {unit}" for unit, value in usage[one][-1].items()) for one in lasting]
            say("    " + "; ".join(f"{one.name}: {words}" for one, words in zip(lasting, shown, strict=True)))
        done.set()
        sampler.join()
        suffer(faults.kill_all(cluster), 2, cluster, clients)
        for client in clients:
            client.stop()
        check(clients)
        for client in clients:
            say(f"{client.name}: {client.compare()}")
    finally:
        errors = [f"{count:6} {one.name} {error}\n" for one in clients for error, count in one.errors.most_common()]
        Path("errors.txt").write_text("".join(errors))
    say(f"observers: {all_clients.compare_observers(cluster, named['Events'], named['State'])}")
    expect("DIFFERS" not in cluster.lsfs("cluster", "status"), "copies differ")
    for process in [named["Mount"].process, *cluster.nodes]:
        process.stop()
        if found := NEVER_LOGGED.search(Path(f"{process.name}.log").read_text(errors="replace")):
            raise Failed(f"{process.name}.log says: {found[0]}")
    for node in cluster.nodes:
        cluster.lsfs("verify", node.data, "--store", STORE_URL)
    say("each node verifies, with the store")
    grown = [f"{unit} of {one.name}" for one in lasting for unit in grown_in(one, usage[one], arguments.minutes)]
    expect(not grown, f"these grow: {', '.join(grown)}")
    say("PASSED")


def main():
    parser = argparse.ArgumentParser(prog="soak/run", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10, help="how long faults come (default: 10)")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="chooses the faults")
    parser.add_argument("--earlier", type=os.path.abspath, help="the binary that the nodes are upgraded from")
    parser.add_argument("--binary", type=os.path.abspath, required=True, help="the command lsfs, not a static one")
    parser.add_argument("--s3-server", type=os.path.abspath, required=True)
    parser.add_argument("--dir", type=Path, required=True, help="for disks and logs; an earlier run there is removed")
    arguments = parser.parse_args()
    if (arguments.dir / "soak.log").exists():
        shutil.rmtree(arguments.dir)
    arguments.dir.mkdir(parents=True)
    os.chdir(arguments.dir)
    try:
        soak(arguments)
    except Exception as failure:
        reason = failure if isinstance(failure, Failed) else traceback.format_exc()
        say(f"FAILED: {reason}\nThe logs are in {os.getcwd()}")
        sys.exit(1)


main()
