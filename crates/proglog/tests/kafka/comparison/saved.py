"""Kafka's outcomes in a file, one in each line, so that work on lsfs need not start Kafka again and again."""

import ast
import functools
import hashlib
import lzma
from collections import defaultdict
from dataclasses import astuple
from pathlib import Path

from .runs import Outcome, Run, Scenario
from .script import Answer


class Saved:
    """An outcome serves each run that has the same source, and the same versions of the requests that it used."""

    def __init__(self, file: Path | None) -> None:
        content = file.read_bytes() if file and file.exists() else b""
        if file and file.suffix == ".xz":
            # A compressed recording is only read.
            content, file = lzma.decompress(file.read_bytes()), None
        self._file = file
        self._outcomes = defaultdict[str, list[Outcome]](list)
        for line in content.decode().splitlines():
            key, (answers, stuck, versions) = ast.literal_eval(line)
            self._outcomes[key].append(Outcome({what: Answer(*one) for what, one in answers.items()}, stuck, versions))

    def get(self, run: Run) -> Outcome | None:
        outcomes = self._outcomes[_key(run.scenario)]
        return next((one for one in outcomes if one.versions.items() <= run.versions.items()), None)

    def add(self, run: Run, outcome: Outcome) -> None:
        if self._file and not outcome.stuck:
            with self._file.open("a") as file:
                print(ascii((_key(run.scenario), astuple(outcome))), file=file)


def _key(scenario: Scenario) -> str:
    return f"{scenario.name} {_digest(scenario.play.__code__.co_filename, scenario.name)}"


@functools.cache
def _digest(file: str, name: str) -> str:
    """Of a scenario, and of the constants and functions beside it. Layout and other scenarios do not count."""

    def counts(node: ast.stmt) -> bool:
        if isinstance(node, ast.FunctionDef) and node.name != name:
            return not any(ast.unparse(one).startswith("scenario(") for one in node.decorator_list)
        return not isinstance(node, ast.Import | ast.ImportFrom)

    source = "\n".join(ast.unparse(node) for node in ast.parse(Path(file).read_bytes()).body if counts(node))
    return hashlib.sha256(source.encode()).hexdigest()[:16]
