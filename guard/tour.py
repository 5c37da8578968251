"""Runs commands and requests, and lists their exit codes, statuses and JSON fields.

A step that fails is no error here: its facts are then missing, and the comparison names them.
"""

import http.client
import json
import re
import shlex
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from children import SECONDS, Failure, run, started, wait_for
from listing import Listing

TYPES = {bool: "boolean", int: "integer", float: "float", str: "string", list: "array", dict: "object"}
# A key or value that nothing knows. serde answers it with all that it does know.
UNKNOWN = "zzzz"
# These are filled only at times, as while a partition opens or the machine is busy: their content is no promise.
PASSING = re.compile(r"\.(fault|findings|silent|trouble|waited|warnings)[:.\[]")


def shape(value: Any, path: str = "") -> Listing:
    """The paths in a JSON value, as jq writes them, with their types. Of `null`, only the path is promised."""
    listing = Listing()
    if path:
        listing.add(path, hidden=value is not None)
    if value is not None:
        # What is in an array or object shows its type.
        listing.add(f"{path or '.'}: {TYPES[type(value)]}", hidden=bool(value) and isinstance(value, list | dict))
    below = [(f"{path}[]", each) for each in value] if isinstance(value, list) else []
    below += [(f"{path}.{key}", each) for key, each in value.items()] if isinstance(value, dict) else []
    for inner_path, inner in below:
        found = shape(inner, inner_path)
        listing.facts |= found.facts
        listing.hidden |= found.hidden
    return listing


def values(text: str) -> list[Any]:
    """One JSON value, or those lines that are one."""
    with suppress(ValueError):
        return [json.loads(text)]
    found = []
    for line in text.splitlines():
        with suppress(ValueError):
            found += [json.loads(line)] if line.startswith(("{", "[")) else []
    return found


def expected_names(complaint: str) -> list[str]:
    return re.findall(r"`([^`]+)`", complaint.partition(UNKNOWN)[2].partition("expected")[2])


class Tour:
    def __init__(self, bin_dir: Path, folder: Path) -> None:
        self.bin_dir, self.folder = bin_dir, folder
        self.environment = {
            "NO_COLOR": "1",
            "AWS_ACCESS_KEY_ID": "dummy",
            "AWS_SECRET_ACCESS_KEY": "dummy",
            "AWS_EC2_METADATA_DISABLED": "true",
            # Until a server of the tour runs, no command reaches any.
            "PROGLOG_SERVER": "127.0.0.1:0",
            "SEEKFS_API_LISTEN": "127.0.0.1:0",
        }
        self.parts = {name: Listing() for name in ("exit-codes", "json", "routes", "metrics", "settings")}
        self.running = ExitStack()
        # The commands that were run with `--json`, and the requests.
        self.covered: set[str] = set()

    def command(self, line: str) -> list[str]:
        program, *words = shlex.split(line)
        return [str(self.bin_dir / program), *words]

    def quietly(self, line: str, given: bytes = b"") -> tuple[int, str, str]:
        return run(self.command(line), self.folder, self.environment, given)

    def note_json(self, subject: str, verb: str, text: str) -> None:
        for value in values(text):
            found = shape(value)
            for fact in found.facts | found.hidden:
                is_promised = fact in found.facts and (fact.endswith(": array") or not PASSING.search(fact))
                self.parts["json"].add(f"{{{subject}}} {verb} {{{fact}}}", hidden=not is_promised)

    def run(self, name: str, rest: str = "", given: bytes = b"") -> str:
        code, out, errors = self.quietly(f"{name} {rest}", given)
        self.parts["exit-codes"].add(f"{name} {rest}".strip() + f" exits with: {code}")
        self.note_json(name, "prints", out)
        self.note_json(name, "reports", errors)
        if "--json" in rest.split():
            self.covered.add(name)
        return out

    def start(self, line: str, given: bytes = b"", until: ExitStack | None = None) -> Callable[[str], str]:
        """Starts a command that goes on. The result waits for a pattern in its output, and returns the match."""
        log = self.folder / f"output-{len(list(self.folder.glob('output-*')))}"
        with log.open("wb") as output:
            child = (until or self.running).enter_context(
                started(self.command(line), self.folder, self.environment, output)
            )
        assert child.stdin
        child.stdin.write(given)
        child.stdin.flush()

        def wait(pattern: str) -> str:
            def look() -> re.Match[str] | None:
                has_ended = child.poll() is not None
                if not (found := re.search(pattern, log.read_text(errors="replace"))) and has_ended:
                    raise Failure(f"`{line}` has ended with {child.returncode}:\n{log.read_text(errors='replace')}")
                return found

            return wait_for(f"{pattern} from `{line}`", look)[0]

        return wait


class Server:
    """The HTTP port of a server of the tour. Facts call it `name`."""

    def __init__(self, tour: Tour, name: str, address: str) -> None:
        self.tour, self.name, self.address = tour, name, address

    @contextmanager
    def open(self, method: str, target: str, body: Any = None) -> Iterator[http.client.HTTPResponse]:
        connection = http.client.HTTPConnection(self.address, timeout=SECONDS)
        try:
            headers = {} if method == "GET" else {"Content-Type": "application/json"}
            connection.request(method, re.sub("[<>]", "", target), None if body is None else json.dumps(body), headers)
            yield connection.getresponse()
        except (OSError, http.client.HTTPException) as error:
            raise Failure(f"{method} {target} of {self.name}: {error!r}") from error
        finally:
            connection.close()

    def text(self, target: str, method: str = "GET", body: Any = None) -> str:
        with self.open(method, target, body) as answer:
            return answer.read().decode(errors="replace")

    def wait(self, target: str, pattern: str) -> None:
        """Waits until the answer matches. If it never does, the steps that follow show what has changed."""
        with suppress(Failure):
            wait_for(pattern, lambda: re.search(pattern, self.text(target)))

    def ask(self, request: str, body: Any = None, until: str = "", then: Callable[[], object] = object) -> None:
        """Sends `METHOD /path/<parameter>?query`. Of a stream, it reads after `then` an event with `until`."""
        method, target = request.split()
        path = target.partition("?")[0]
        route = f"{method} {re.sub('<[^>]*>', '*', path)}"
        subject, routes = f"{self.name}: {route}", self.tour.parts["routes"]
        self.tour.covered.add(route)
        if not until:
            complaint = self.text(f"{path}?{UNKNOWN}=1") if method == "GET" else ""
            routes.facts.update(f"{subject} takes parameter {{{name}}}" for name in expected_names(complaint))
        if body:
            wrong = [{UNKNOWN: 1}] if isinstance(body, list) else {UNKNOWN: 1}
            complaint = self.text(target, method, wrong)
            routes.facts.update(f"{subject} takes field {{{name}}}" for name in expected_names(complaint))
        with self.open(method, target, body) as answer:
            kind = answer.getheader("Content-Type", "nothing").partition(";")[0]
            shown = re.sub(r"[<>]|(?<==)[0-9a-f]{32,}", "", request)
            routes.add(f"{self.name}: {shown} answers with: {answer.status} {kind}")
            if kind == "application/json":
                self.tour.note_json(subject, "answers", answer.read().decode())
            elif kind == "text/event-stream":
                then()
                event = wait_for(
                    f"an event of {request}", lambda: re.match(f"data:(.*{until}.*)", answer.readline().decode())
                )
                self.tour.note_json(subject, "sends", event[1])

    def note_methods(self, paths: set[str]) -> None:
        """The router answers a method that a route lacks with those that it has."""
        for path in paths:
            with self.open("TRACE", path.replace("*", "0")) as answer:
                methods = re.findall(r"\w+", answer.getheader("Allow", ""))
            self.tour.parts["routes"].facts.update(f"{self.name}: {path} allows {{{each}}}" for each in methods)

    def note_metrics(self, target: str) -> None:
        text, metrics = self.text(target), self.tour.parts["metrics"]
        for name, kind in re.findall(r"(?m)^# TYPE (\S+) (\S+)", text):
            metrics.add(f"{name} type: {kind}")
        for name, labels in re.findall(r"(?m)^(\w+)(?:\{(.*)\})? ", text):
            names = sorted(re.findall(r'(\w+)="(?:[^"\\]|\\.)*"', labels))
            metrics.add(f"{name} labels: ({', '.join(names)})")
