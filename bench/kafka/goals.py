"""Reports whether a measurement meets its goal."""

import json


def judge(goal: str, measured: float, reference: float, least: float = 0, most: float = float("inf")) -> bool:
    """Prints a line of JSON, and returns whether the ratio of the two figures is within the bounds."""
    ratio = measured / reference
    figures = {"measured": round(measured, 2), "reference": round(reference, 2), "ratio": round(ratio, 3)}
    is_met = least <= ratio <= most
    print(json.dumps({"goal": goal, **figures, "met": is_met}), flush=True)
    return is_met
