"""Scenarios, and their runs: one for each version of the requests that a scenario is about."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from .schemas import span
from .script import Answer, Script, Server, Stuck

RUNS_AT_ONCE = 6


@dataclass(frozen=True)
class Scenario:
    play: Callable[[Script], None]
    subjects: dict[str, range]
    nodes: int
    # It runs alone, after the others, since it stops a node or changes what they would see.
    is_last: bool
    # lsfs gets the mapping rules, which turn its short names off. Kafka always has them; they match no other subjects.
    maps_principals: bool

    @property
    def name(self) -> str:
        return self.play.__name__


@dataclass(frozen=True)
class Run:
    scenario: Scenario
    versions: dict[str, int]


@dataclass(frozen=True)
class Outcome:
    answers: dict[str, Answer]
    # Why the run has not come to its end.
    stuck: str | None
    # The versions that the run has used. The outcome does not depend on those of other requests.
    versions: dict[str, int]


class _WatchedVersions(dict[str, int]):
    def __init__(self, versions: dict[str, int]) -> None:
        super().__init__(versions)
        self.used: dict[str, int] = {}

    def __getitem__(self, request: str) -> int:
        return self.used.setdefault(request, super().__getitem__(request))


def scenario(
    *subjects: str, nodes: int = 1, is_last: bool = False, maps_principals: bool = False
) -> Callable[[Callable[[Script], None]], Scenario]:
    """Marks a function as a scenario about these requests, each given as "Fetch", "Fetch 9+" or "Fetch 4-8".

    Without any, it runs once, in the newest versions.
    """
    parts = [subject.partition(" ") for subject in subjects]
    spans = {name: span(versions or "0+") for name, _, versions in parts}
    return lambda play: Scenario(play, spans, nodes, is_last, maps_principals)


def plan(scenarios: list[Scenario], common: dict[str, range]) -> list[Run]:
    """The subjects go through their versions side by side. All other requests have their newest version."""
    newest, runs = {name: versions[-1] for name, versions in common.items()}, []
    for one in scenarios:
        wanted = {name: [v for v in common.get(name, ()) if v in versions] for name, versions in one.subjects.items()}
        for turn in range(max(map(len, wanted.values()), default=1) if all(wanted.values()) else 0):
            runs.append(Run(one, newest | {name: each[min(turn, len(each) - 1)] for name, each in wanted.items()}))
    return runs


def play(server: Server, runs: list[Run]) -> list[Outcome]:
    def play_one(number: int) -> Outcome:
        return _play_one(server, runs[number], f"run{number:05}-")

    with ThreadPoolExecutor(RUNS_AT_ONCE) as pool:
        begun = [None if run.scenario.is_last else pool.submit(play_one, number) for number, run in enumerate(runs)]
    return [one.result() if one else play_one(number) for number, one in enumerate(begun)]


def _play_one(server: Server, run: Run, prefix: str) -> Outcome:
    versions = _WatchedVersions(run.versions)
    script = Script(server, versions, prefix)
    try:
        run.scenario.play(script)
        return Outcome(script.answers, None, dict(versions.used))
    except (Stuck, LookupError) as error:
        return Outcome(script.answers, str(error) if isinstance(error, Stuck) else repr(error), dict(versions.used))
    finally:
        script.close()
