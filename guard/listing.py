"""Listings of interfaces: their files, and what counts as a break.

A fact is one line, and a release promises each of its facts. Two forms limit what may be added:

- `TYPE exhaustive ...`: a program can write out all fields or variants. No new one may appear.
- `SUBJECT requires {NAME}`: a program must provide it. It may go, but a released subject gets no new one.

In a file, facts that differ only between their first or last braces share a line:
`{kvs get | lsfs kvs get} takes {--no-newline | -n}` is four facts.
"""

import re
import tomllib
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

REQUIRES = " requires {"


@dataclass
class Listing:
    facts: set[str] = field(default_factory=set)
    # What works but is not promised, such as `#[doc(hidden)]` items: it keeps a promise, and makes none.
    hidden: set[str] = field(default_factory=set)

    def add(self, fact: str, hidden: bool = False) -> None:
        (self.hidden if hidden else self.facts).add(fact)


@dataclass(frozen=True)
class Accepted:
    """A change that breaks no program. `now` must be there in place of `was`; either may be missing."""

    reason: str
    was: str | None = None
    now: str | None = None


def read_accepted(path: Path) -> list[Accepted]:
    return [Accepted(**change) for change in tomllib.loads(path.read_text()).get("change", [])]


def braced(words: list[str]) -> str:
    return "{" + " | ".join(words) + "}"


def fold(facts: set[str]) -> str:
    lines = []
    subjects: dict[tuple[str, str], list[str]] = defaultdict(list)
    for fact in sorted(facts):
        if found := re.fullmatch(r"\{([^{}|]*)\}( .* )\{([^{}|]*)\}", fact):
            subjects[found[2], found[3]].append(found[1])
        elif found := re.fullmatch(r"(.* )\{([^{}|]*)\}", fact):
            subjects[found[1], found[2]] = []
        else:
            lines.append(fact)
    ends = defaultdict(list)
    for (middle, end), names in subjects.items():
        ends[(braced(names) if names else "") + middle].append(end)
    lines += [start + braced(sorted(words)) for start, words in ends.items()]
    return "".join(f"{line}\n" for line in sorted(lines))


def unfold(text: str) -> set[str]:
    facts = set()
    for line in text.splitlines():
        if found := re.fullmatch(r"(?:\{([^{}]*)\})?(.* )\{([^{}]*)\}", line):
            starts = [braced([name]) for name in found[1].split(" | ")] if found[1] else [""]
            facts |= {start + found[2] + braced([end]) for start in starts for end in found[3].split(" | ")}
        else:
            facts.add(line)
    return facts


def is_exhaustive(fact: str) -> bool:
    return fact.split()[1:2] == ["exhaustive"]


def breaks(released: set[str], now: Listing, accepted: list[Accepted]) -> list[str]:
    """A line for each promise of a release that is not kept."""
    present = now.facts | now.hidden
    allowed = [change for change in accepted if change.now is None or change.now in present]
    gone = released - present - {change.was for change in allowed}
    added = present - released - {change.now for change in allowed}
    lines = []
    for fact in sorted(gone):
        if REQUIRES not in fact:
            # What has taken its place, if that is plain.
            start = re.match(r".*\{.*: " if fact.endswith("}") else r"\S+ \w+", fact)
            similar = [other for other in added if start and other.startswith(start[0])]
            lines.append(f"changed: {fact}\n    now: {similar[0]}" if len(similar) == 1 else f"removed: {fact}")
    for fact in sorted(added):
        subject, requires, _ = fact.partition(REQUIRES)
        if requires and any(other.startswith(f"{subject} ") for other in released):
            lines.append(f"newly required: {fact}")
    return lines


def new_exhaustive(released: set[str], now: Listing, accepted: list[Accepted]) -> list[str]:
    """A line for each type that could never grow, and that the release did not have in that form."""
    known = {fact.split()[0] for fact in released if is_exhaustive(fact)}
    new = now.facts - {change.now for change in accepted}
    return [
        f"needs #[non_exhaustive]: {fact}"
        for fact in sorted(new)
        if is_exhaustive(fact) and fact.split()[0] not in known
    ]
