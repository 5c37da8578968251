#!/usr/bin/env python3
"""Draws the results of race.py, and prints them as a Markdown table. It needs the package matplotlib.

bench/kafka/chart.py RESULTS.jsonl CHART.svg
"""

import argparse
import json
from pathlib import Path
from typing import NamedTuple

import matplotlib
from matplotlib.figure import Figure

Results = dict[tuple[str, int], dict[str, float]]

# The label and the colour of each system.
SYSTEMS = {"lsfs": ("lsfs, which syncs", "#1f6feb"), "kafka": ("Kafka, which does not", "#a8b1bb")}
BAR_WIDTH = 0.42


class Metric(NamedTuple):
    field: str
    title: str
    higher_is_better: bool
    is_drawn: bool = True


METRICS = [
    Metric("produced_per_s", "records produced a second", True),
    Metric("server_us_per_record", "broker CPU per produced record, µs", False),
    Metric("steady_p99_ms", "p99 at 5,000 records a second, ms", False),
    Metric("steady_cores", "cores in use at that rate", False, is_drawn=False),
    Metric("consumed_per_s", "records consumed a second", True),
    Metric("server_us_per_consumed", "broker CPU per consumed record, µs", False),
    Metric("rdkafka_per_s", "librdkafka: records produced a second", True, is_drawn=False),
    Metric("rdkafka_p99_ms", "librdkafka: p99 at 5,000 records a second, ms", False, is_drawn=False),
    Metric("rdkafka_cores", "librdkafka: cores in use at that rate", False, is_drawn=False),
    Metric("rss_mb", "resident memory, MiB", False),
]


def read(path: Path) -> Results:
    rows = [json.loads(line) for line in path.read_text().splitlines()]
    results = {(row["system"], row["partitions"]): row for row in rows if row["system"] in SYSTEMS}
    if not results or len(results) != len(SYSTEMS) * len(partition_counts(results)):
        raise SystemExit(f"{path} must have results of both lsfs and kafka for each number of partitions")
    return results


def partition_counts(results: Results) -> list[int]:
    return sorted({count for _, count in results})


def figure_text(value: float) -> str:
    if value >= 10_000:
        return f"{float(f'{value:.3g}'):,.0f}"
    return f"{value:,.0f}" if value >= 100 or value == int(value) else f"{value:.2f}"


def bar_text(value: float) -> str:
    if value >= 10**6:
        return f"{value / 10**6:.1f}M"
    return f"{value / 1000:.0f}k" if value >= 10_000 else figure_text(value)


def table(results: Results) -> str:
    """A case that lsfs loses is bold."""
    counts = partition_counts(results)
    rows = [["partitions", *(f"{count:,}: {name}" for count in counts for name in ("lsfs", "Kafka"))]]
    rows.append(["-"] * len(rows[0]))
    for metric in (metric for metric in METRICS if all(metric.field in row for row in results.values())):
        rows.append([metric.title])
        for count in counts:
            ours, theirs = (results[system, count][metric.field] for system in SYSTEMS)
            is_lost = ours < theirs if metric.higher_is_better else ours > theirs
            rows[-1] += [f"**{figure_text(ours)}**" if is_lost else figure_text(ours), figure_text(theirs)]
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def draw(results: Results, path: Path) -> None:
    # With a fixed salt and no date, the same results give the same file.
    matplotlib.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "lsfs", "font.size": 9})
    figure, counts = Figure(figsize=(10, 5.2), layout="constrained"), partition_counts(results)
    for number, metric in enumerate((metric for metric in METRICS if metric.is_drawn), 1):
        axes = figure.add_subplot(2, 3, number)
        for side, (system, (label, colour)) in zip((-0.5, 0.5), SYSTEMS.items(), strict=True):
            values = [results[system, count][metric.field] for count in counts]
            places = [place + side * BAR_WIDTH for place in range(len(counts))]
            bars = axes.bar(places, values, BAR_WIDTH, color=colour, label=label if number == 1 else None)
            axes.bar_label(bars, [bar_text(value) for value in values], padding=2)
        axes.set_title(f"{metric.title}\n({'higher' if metric.higher_is_better else 'lower'} is better)", fontsize=10)
        axes.set_xticks(range(len(counts)), [f"{count:,}" for count in counts])
        axes.set(xlabel="partitions", yticks=[], ymargin=0.15)
        axes.spines[["left", "right", "top"]].set_visible(False)
    figure.legend(loc="outside upper center", ncols=len(SYSTEMS), frameon=False, fontsize=11)
    figure.savefig(path, metadata={"Date": None} if path.suffix == ".svg" else None)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("results", type=Path, help="what race.py has printed")
    parser.add_argument("chart", type=Path, help="the file to write, such as chart.svg or chart.png")
    args = parser.parse_args()
    results = read(args.results)
    draw(results, args.chart)
    print(table(results))


if __name__ == "__main__":
    main()
