#!/usr/bin/env python3
"""Sends the same requests to Apache Kafka and to lsfs, and prints the differences that docs/kafka.md does not list.

It fails for such a difference, for a listed one that is gone, and if too few of the core requests agree.
It needs Python 3.15, Java 25, OpenSSL 3, LSFS (the program) and KAFKA_LIBS (the jars of bench/kafka/pom.xml),
and installs nothing. It starts each server on loopback, one after the other, with one node and with three.

In comparison/, scenarios/ has the core requests, which are a fixed measure; new ones go into relatives/.
normal.py says what is not compared, and listed.py how a difference is listed.
"""

import argparse
import os
import runpy
import signal
import sys
from pathlib import Path

from comparison import REPOSITORY
from comparison.differences import described, spans, steps_of
from comparison.listed import BadList, Pattern, patterns_in
from comparison.runs import Outcome, Run, Scenario, plan, play
from comparison.saved import Saved
from comparison.servers import common_versions, started

PARTS = Path(__file__).resolve().parent / "comparison"
CORE, RELATIVES = sorted(PARTS.glob("scenarios/*.py")), sorted(PARTS.glob("relatives/*.py"))
CORE_REQUESTS, CORE_MUST_AGREE = 530, 480


def load(files: list[Path], word: str = "") -> list[Scenario]:
    defined = [value for file in files for value in runpy.run_path(str(file)).values()]
    scenarios = [one for one in defined if isinstance(one, Scenario) and word in one.name]
    assert len({one.name for one in scenarios}) == len(scenarios), "two scenarios have the same name"
    return scenarios


def outcomes_of_kafka(runs: list[Run], saved: Saved) -> list[Outcome]:
    known, fresh = [saved.get(run) for run in runs], []
    if lacking := [run for run, outcome in zip(runs, known, strict=True) if outcome is None]:
        print(f"starting Kafka for {len(lacking)} of {len(runs)} runs", file=sys.stderr)
        with started("kafka", lacking[0].scenario.nodes) as server:
            fresh = play(server, lacking)
        for run, outcome in zip(lacking, fresh, strict=True):
            saved.add(run, outcome)
    return [outcome or fresh.pop(0) for outcome in known]


def compare(scenarios: list[Scenario], patterns: list[Pattern], arguments: argparse.Namespace) -> list[str]:
    """Prints the differences and the counts, and returns the reasons to fail."""
    played: list[tuple[Run, Outcome, Outcome]] = []
    for setup in sorted({(one.nodes, one.maps_principals) for one in scenarios}):
        with started(arguments.other, *setup) as server:
            runs = plan(
                [one for one in scenarios if (one.nodes, one.maps_principals) == setup], common_versions(server)
            )
            got = play(server, runs)
        played += zip(runs, outcomes_of_kafka(runs, Saved(arguments.kafka_answers)), got, strict=True)
    other = "lsfs" if arguments.other == "lsfs" else "the other Kafka"
    steps = described((step for outcomes in played for step in steps_of(*outcomes)), other)
    different = [name for name, lines in steps.items() if lines]
    unlisted = [name for name in different if not any(pattern.matches(*name) for pattern in patterns)]
    for name in different if arguments.all else unlisted:
        print(": ".join(name) + ("" if name in unlisted else " (listed)"), *steps[name], sep="\n    ")

    of_core = {one.name for one in load(CORE)}
    core = [not lines for (scenario, _), lines in steps.items() if scenario in of_core]
    further = [not lines for (scenario, _), lines in steps.items() if scenario not in of_core]
    print(f"{sum(core)} of {len(core)} core requests agree in all their versions")
    print(f"{sum(further)} of {len(further)} further requests agree")

    faults = [f"{run.scenario.name} is stuck with Kafka: {kafka.stuck}" for run, kafka, _ in played if kafka.stuck]
    names, is_whole = {run.scenario.name for run, _, _ in played}, not (arguments.only or arguments.scenarios)
    faults += [f"{one.name} needs a version that {other} lacks" for one in scenarios if one.name not in names]
    if unlisted:
        faults.append(f"{len(unlisted)} of {len(different)} differences are not listed in {arguments.list}")
    for pattern in patterns:
        if (is_whole or pattern.scenario in names) and not any(pattern.matches(*name) for name in different):
            faults.append(f"listed, but matches no difference: {pattern.scenario}: {pattern.step}")
    if is_whole and len(core) != CORE_REQUESTS:
        faults.append(f"there are {len(core)} core requests instead of {CORE_REQUESTS}")
    if is_whole and sum(core) < CORE_MUST_AGREE:
        faults.append(f"fewer than {CORE_MUST_AGREE} core requests agree")
    return faults


def print_offers() -> None:
    with started("lsfs") as server:
        own = server.offers
    with started("kafka") as server:
        for name, versions in server.offers.items():
            if lacking := set(versions) - set(own.get(name, ())):
                print(f"{name}: Kafka {spans(versions)}; lsfs lacks {spans(lacking) if name in own else 'all'}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--all", action="store_true", help="print the listed differences, too")
    parser.add_argument("--scenarios", type=Path, nargs="+", metavar="FILE", help="play these files")
    parser.add_argument("--only", default="", metavar="WORD", help="play the scenarios that have this in their names")
    parser.add_argument(
        "--kafka-answers",
        type=Path,
        metavar="FILE",
        help="keep Kafka's answers here, and start it only for new or changed scenarios; "
        "delete the file when Kafka or the rest of this tool changes. FILE.xz is only read",
    )
    parser.add_argument("--list", type=Path, default=REPOSITORY / "docs/kafka.md", metavar="PAGE", help="another list")
    parser.add_argument("--other", choices=["lsfs", "kafka"], default="lsfs", help="a second Kafka checks this tool")
    parser.add_argument("--offers", action="store_true", help="only list the requests and versions that lsfs lacks")
    arguments = parser.parse_args()
    if not (libs := os.environ.get("KAFKA_LIBS")) or not any(Path(libs).glob("kafka-clients-*.jar")):
        parser.error("KAFKA_LIBS must name a folder with the jars of bench/kafka/pom.xml")
    if (arguments.other == "lsfs" or arguments.offers) and not os.path.isfile(os.environ.get("LSFS", "")):
        parser.error("LSFS must name the program")
    # Unwinding stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    if arguments.offers:
        print_offers()
        return
    try:
        patterns = patterns_in(arguments.list) if arguments.other == "lsfs" else []
    except (BadList, OSError) as error:
        sys.exit(str(error))
    if not (scenarios := load(arguments.scenarios or CORE + RELATIVES, arguments.only)):
        parser.error("there is no such scenario")
    faults = compare(scenarios, patterns, arguments)
    for fault in dict.fromkeys(faults):
        print(f"FAILED: {fault}")
    sys.exit(1 if faults else 0)


if __name__ == "__main__":
    main()
