"""The differences that may stay: the rows of the tables under HEADING that end with a comment.

    | the difference | its reason | <!-- scenario: step; scenario: another step with * for any text -->

If a step has a semicolon in its name, the steps of its row are separated by " ; ".
"""

import re
from dataclasses import dataclass
from pathlib import Path

HEADING = "## Differences from Kafka"


class BadList(Exception):
    """The page does not have the form above."""


@dataclass(frozen=True)
class Pattern:
    scenario: str
    step: str

    def matches(self, scenario: str, step: str) -> bool:
        return _fits(self.scenario, scenario) and _fits(self.step, step)


def _fits(pattern: str, text: str) -> bool:
    return bool(re.fullmatch(".*".join(map(re.escape, pattern.split("*"))), text))


def patterns_in(page: Path) -> list[Pattern]:
    _, found, rest = f"\n{page.read_text(encoding='utf-8')}".partition(f"\n{HEADING}\n")
    if not found:
        raise BadList(f"{page} has no heading {HEADING!r}")
    patterns = []
    for line in rest.partition("\n## ")[0].splitlines():
        if not (line.startswith("|") and "<!--" in line):
            continue
        row = re.fullmatch(r"\|(.*?)\|?\s*<!--(.*)-->[\s|]*", line)
        cells = re.split(r"(?<!\\)\|", row[1]) if row else []
        if not row or len(cells) < 2 or not all(cell.strip() for cell in cells):
            raise BadList(f"{page}: a row needs a difference, a reason, and then its steps: {line}")
        for entry in filter(str.strip, row[2].split(" ; " if " ; " in row[2] else ";")):
            scenario, _, step = (part.strip() for part in entry.partition(":"))
            if not (scenario and step):
                raise BadList(f"{page}: {entry.strip()!r} is not of the form 'scenario: step'")
            patterns.append(Pattern(scenario, step))
    return patterns
