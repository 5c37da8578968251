#!/usr/bin/env python3
"""franz-go's own tests of share groups pass on three nodes, in a network namespace with only loopback.

It needs LSFS and FRANZ_TESTS, as busy.py does. KGO_TEST_RECORDS sets the size of the ETL test, by default 20,000.
"""

import os
import subprocess
import sys
import time

from cluster import background, given, three_nodes
from network import enter_own_network

TESTS = [
    "TestShareGroup",
    "TestShareGroupAckOnClose",
    "TestShareGroupOffsetsAdmin",
    "TestConsumeRegexShareSkipsInternal",
    "TestShareGroupETL",
]
GROUP_RESOURCE = 32


def groups_with_settings(cluster):
    """By ListConfigResources 1. Its lengths are one too high, and take one byte here."""
    take = cluster.ask(74, 1, bytes([0, 2, GROUP_RESOURCE, 0]))
    *_, error, count = take("BihB")
    assert error == 0, f"ListConfigResources answers {error}"
    return {bytes(take("B" * (take("B")[0] - 1) + "bB")[:-2]).decode() for _ in range(count - 1)}


def raise_delivery_limits(cluster, process):
    """The ETL test can release a record five times, so franz-go's CI gives Kafka a default limit of ten.

    Ours is a setting of each group. The test configures its groups seconds before it starts the workers that release.
    """
    raised = set()
    while process.poll() is None:
        for group in groups_with_settings(cluster) - raised:
            command = [cluster.program, "groups", "settings", group, "-cshare.delivery.count.limit=10"]
            subprocess.run([*command, "--server", cluster.address], check=True, stdout=subprocess.DEVNULL, timeout=60)
            raised.add(group)
        time.sleep(0.1)


def passes(cluster, program, test):
    """A test that skips itself does not pass."""
    variables = {"KGO_TEST_RECORDS": "20000"} | os.environ | {"KGO_SEEDS": cluster.address}
    process = cluster.spawn("franz-go", [program, f"-test.run=^{test}$", "-test.v", "-test.timeout=10m"], env=variables)
    if test == "TestShareGroupETL":
        background(lambda: raise_delivery_limits(cluster, process))
    lines = process.stdout.read().splitlines()
    verdicts = [line for line in lines if line.lstrip().startswith("--- ")]
    passed = process.wait() == 0 and any(line.startswith(f"--- PASS: {test} ") for line in verdicts)
    print(*(verdicts if passed else lines[-200:]), sep="\n")
    return passed


def main():
    program = given("FRANZ_TESTS")
    enter_own_network()
    with three_nodes() as cluster:
        if failed := [test for test in TESTS if not passes(cluster, program, test)]:
            cluster.show_log("franz-go")
            sys.exit(f"FAILED {', '.join(failed)}")


if __name__ == "__main__":
    main()
