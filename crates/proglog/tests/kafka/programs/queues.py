#!/usr/bin/env python3
"""franz-go's own tests of share groups pass on three nodes, in a network namespace with only loopback.

It needs LSFS and FRANZ_TESTS, as busy.py does. KGO_TEST_RECORDS sets the size of the ETL test, by default 20,000.
"""

import os
import sys

from cluster import given, three_nodes
from network import enter_own_network

TESTS = [
    "TestShareGroup",
    "TestShareGroupAckOnClose",
    "TestShareGroupOffsetsAdmin",
    "TestConsumeRegexShareSkipsInternal",
    "TestShareGroupETL",
]


def passes(cluster, program, test):
    """A test that skips itself does not pass."""
    variables = {"KGO_TEST_RECORDS": "20000"} | os.environ | {"KGO_SEEDS": cluster.address}
    process = cluster.spawn("franz-go", [program, f"-test.run=^{test}$", "-test.v", "-test.timeout=10m"], env=variables)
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
