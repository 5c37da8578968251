"""Checks that the tree still has all that its releases offered. Ends with 1 if not, and with 3 if it cannot tell.

guard/released has the listing of the last release, one file for each part. After a release has passed, `--write`
replaces it. Changes that break no program go into guard/accepted.toml, each with its reason.
"""

import argparse
import os
import re
import signal
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import commands
import python_names
import rust
import sources
import tour_of_directories
import tour_of_servers
from children import Failure
from listing import Listing, breaks, fold, new_exhaustive, read_accepted, unfold
from tour import Tour

HERE = Path(__file__).resolve().parent
GROUPS = ["sources", "commands", "tour", "rust"]


def released(part: str) -> set[str]:
    return {fact for path in (HERE / "released").glob(f"{part}*.txt") for fact in unfold(path.read_text())}


def toured(bin_dir: Path, source: Path, folder: Path) -> Tour:
    tour = Tour(bin_dir, folder)
    paths = sources.route_paths(source) | {fact.split()[1] for fact in released("routes") if " allows " in fact}
    tour_of_directories.streams(tour)
    tour_of_directories.keys(tour)
    tour_of_servers.settings(tour)
    tour_of_servers.cluster(tour, paths)
    tour_of_servers.file_server(tour, paths)
    return tour


def left_out(tour: Tour) -> list[str]:
    """Commands with `--json`, and routes, that the tour lacks. Other names of a command do not count."""

    def is_covered(name: str) -> bool:
        name = re.sub(r"\b(?<!/)(topic|group)s\b", r"\1", re.sub(r"^lsfs |-ctl", "", name))
        names = {name, name.replace(" ls", " list").replace(" rm", " remove")}
        return any(start + each in tour.covered for each in names for start in ("", "lsfs ", "proglog ", "seekfs "))

    takers = {fact[1:].partition("}")[0] for fact in released("commands") if fact.endswith(" takes {--json}")}
    allowed = [fact.split() for fact in tour.parts["routes"].facts if " allows " in fact]
    routes = {f"{words[3][1:-1]} {words[1]}" for words in allowed if words[3] != "{HEAD}"}
    return sorted(name for name in takers | routes if not is_covered(name))


def listings(group: str, bin_dir: Path, source: Path, is_writing: bool) -> Iterator[tuple[str, Listing]]:
    with tempfile.TemporaryDirectory(prefix="lsfs-guard-") as name:
        if group == "sources":
            yield "grpc", sources.grpc(source)
            yield "variables", sources.variables(source)
            yield "python", python_names.interfaces(source)
        elif group == "commands":
            guesses = sources.hidden_names(source) if is_writing else set()
            yield "commands", commands.interfaces(bin_dir, Path(name), released("commands"), guesses)
        elif group == "tour":
            tour = toured(bin_dir, source, Path(name))
            if is_writing:
                print("not on the tour:", *left_out(tour), sep="\n  ")
            yield from tour.parts.items()
        else:
            yield "rust", rust.interfaces(rust.document(source), released("rust"))


def main() -> int:
    target = Path(os.environ.get("CARGO_TARGET_DIR", HERE.parent / "target"))
    parser = argparse.ArgumentParser(prog="guard/run", description=__doc__)
    parser.add_argument("--bin-dir", type=Path, default=target / "debug", help="the built commands (%(default)s)")
    parser.add_argument("--source", type=Path, default=HERE.parent, help="their sources (%(default)s)")
    parser.add_argument("--only", choices=GROUPS, action="append", help="this group of parts; can be repeated")
    parser.add_argument("--write", action="store_true", help="write the listing of a new release")
    arguments = parser.parse_args()
    bin_dir, source, groups = arguments.bin_dir.resolve(), arguments.source.resolve(), arguments.only or GROUPS
    if "CARGO_TARGET_DIR" in os.environ:
        os.environ["CARGO_TARGET_DIR"] = str(target.resolve())
    lacking = [name for name in commands.PROGRAMS if not (bin_dir / name).is_file()]
    if lacking and {"commands", "tour"} & set(groups):
        raise Failure(f"{bin_dir} lacks {', '.join(lacking)}: `cargo build` builds them")

    accepted, count = read_accepted(HERE / "accepted.toml"), 0
    for group in groups:
        for part, now in listings(group, bin_dir, source, arguments.write):
            if arguments.write:
                (HERE / "released" / f"{part}.txt").write_text(fold(now.facts))
                print(f"{part}: {len(now.facts)} facts written", flush=True)
                continue
            if not (promised := released(part)):
                raise Failure(f"guard/released/{part}.txt is missing or empty")
            lines = breaks(promised, now, accepted) + new_exhaustive(promised, now, accepted)
            count += len(lines)
            summary = f"{part}: {len(promised)} released, {len(now.facts - promised)} new, {len(lines)} broken"
            print(summary, *(line.replace("\n", "\n  ") for line in lines), sep="\n  ", flush=True)
    if count:
        print(f"guard: {count} broken. Keep what was released; if no program can break, say why in guard/accepted.toml")
    return int(count > 0)


if __name__ == "__main__":
    # So that children are ended and the temporary directory goes.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    try:
        sys.exit(main())
    except Failure as failure:
        print(f"guard: {failure}", file=sys.stderr)
        sys.exit(3)
