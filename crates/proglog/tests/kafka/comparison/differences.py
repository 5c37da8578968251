"""Finds and describes the fields in which the answers of two servers differ."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from .connection import NO_ANSWER
from .runs import Outcome, Run
from .script import errors_of

ABSENT = "nothing"


@dataclass(frozen=True)
class Difference:
    path: str
    kafka: str
    other: str


@dataclass(frozen=True)
class Step:
    """One request in one version, and how its two answers differ."""

    scenario: str
    what: str
    request: str
    version: int
    differences: tuple[Difference, ...]


def steps_of(run: Run, kafka: Outcome, other: Outcome) -> Iterator[Step]:
    for what, right in kafka.answers.items():
        if got := other.answers.get(what):
            found = tuple(_differences("", right.fields, got.fields))
        else:
            found = (Difference("the answer", _brief(right.fields), f"was not asked, because {other.stuck}"),)
        yield Step(run.scenario.name, what, right.request, right.version, found)


def _differences(path: str, kafka: object, other: object) -> Iterator[Difference]:
    if kafka == other:
        return
    if not (isinstance(kafka, dict) and isinstance(other, dict)) or NO_ANSWER in kafka | other:
        yield Difference(path.lstrip(".") or "the answer", _brief(kafka), _brief(other))
        return
    # With another error, the other fields differ as a matter of course.
    names = ["ErrorCode"] if kafka.get("ErrorCode") != other.get("ErrorCode") else kafka | other
    for name in names:
        inner = path + name if name.startswith("[") else f"{path}.{name}"
        yield from _differences(inner, kafka.get(name, ABSENT), other.get(name, ABSENT))


def _brief(value: object) -> str:
    if isinstance(value, dict):
        if NO_ANSWER in value:
            return str(value[NO_ANSWER])
        if errors := errors_of(value):
            return f"an answer with {', '.join(sorted(errors))}"
    text = value if isinstance(value, str) and value else repr(value)
    return text if len(text) <= 80 else text[:77] + "..."


def spans(versions: Iterable[int]) -> str:
    """Versions in the form "0-3, 7"."""
    known = set(versions)
    firsts, lasts = sorted(v for v in known if v - 1 not in known), sorted(v for v in known if v + 1 not in known)
    return ", ".join(str(a) if a == b else f"{a}-{b}" for a, b in zip(firsts, lasts, strict=True))


def described(steps: Iterable[Step], other: str) -> dict[tuple[str, str], list[str]]:
    """By scenario and step, a line for each difference, with the versions that have it. No lines mean agreement."""
    found = defaultdict[tuple[str, str], dict[tuple[str, Difference], set[int]]](dict)
    for step in steps:
        own = found[step.scenario, step.what]
        for difference in step.differences:
            own.setdefault((step.request, difference), set()).add(step.version)
    return {
        name: [
            f"{request} {spans(versions)}, {one.path}: Kafka {one.kafka}; {other} {one.other}"
            for (request, one), versions in own.items()
        ]
        for name, own in found.items()
    }
