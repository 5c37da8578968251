"""Reports whether a measurement meets its goal."""

import json
from collections.abc import Iterator


def alternating(now: str, before: str, rounds: int) -> Iterator[tuple[str, str]]:
    """The name and the program of each run. The two builds take turns at going first."""
    programs = [("now", now), ("before", before)]
    for _ in range(rounds):
        programs.reverse()
        yield from programs


def judge(goal: str, measured: float, reference: float, least: float = 0, most: float = float("inf")) -> bool:
    """Prints a line of JSON, and returns whether the ratio of the two figures is within the bounds."""
    ratio = measured / reference
    figures = {"measured": round(measured, 2), "reference": round(reference, 2), "ratio": round(ratio, 3)}
    is_met = least <= ratio <= most
    print(json.dumps({"goal": goal, **figures, "met": is_met}), flush=True)
    return is_met
