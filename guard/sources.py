"""What only the sources can tell: gRPC definitions, variables without a flag, and names to try on the programs."""

import re
from collections.abc import Iterator
from pathlib import Path

from listing import Listing

# Folders and files with code that no user runs.
NOT_SHIPPED = {"lsfs-proof", "xtask", "reference", "sim", "tests", "tests.rs", "examples", "benches", "target"}
# The programs set these for themselves.
INTERNAL = {"PROGLOG_ENDS_WITH_PARENT", "SEEKFS_DETACHED"}


def shipped(source: Path, pattern: str) -> Iterator[str]:
    """The text of each file, without its tests and lines of comment."""
    for path in sorted((source / "crates").rglob(pattern)):
        if not NOT_SHIPPED & set(path.relative_to(source).parts):
            yield re.sub(r"(?m)^\s*//.*", "", path.read_text().partition("mod tests {\n")[0])


def find(source: Path, pattern: str) -> set[str]:
    return {found for text in shipped(source, "*.rs") for found in re.findall(pattern, text)}


def route_paths(source: Path) -> set[str]:
    return {re.sub(r"\{[^}]*\}", "*", path) for path in find(source, r'\.route\(\s*"([^"]+)"')}


def hidden_names(source: Path) -> set[str]:
    """Words that may be commands or flags although no help shows them."""
    is_hidden = r"(?:\bhide = true|[ (](?:short_)?alias(?:es)? = )"
    flags = " ".join(find(source, rf"#\[arg(?=.*{is_hidden})(.*)"))
    aliases = " ".join(find(source, rf"#\[command(?=.*{is_hidden})(.*)"))
    commands = find(source, r"#\[command\(.*\bhide = true.*\s+(\w+)")
    return {
        *re.findall(r'"([a-z][a-z-]*)"', aliases),
        *(f"--{word}" for word in re.findall(r'"([a-z][a-z-]*)"', flags)),
        *(f"-{letter}" for letter in re.findall(r"'(\w)'", flags)),
        *(re.sub(r"\B(?=[A-Z])", "-", name).lower() for name in commands),
    }


def variables(source: Path) -> Listing:
    names = find(source, r'"([A-Z]+_[A-Z0-9_]+)"') | find(source, r'env::var(?:_os)?\("(\w+)"')
    others = find(source, r'env!\("(\w+)"') | INTERNAL
    of_flags = find(source, r'\benv = "(\w+)"')
    return Listing({f"variable {name}" for name in names - others - of_flags}, {f"variable {name}" for name in names})


def definitions(text: str) -> Iterator[str]:
    """The services, messages and enums of a file of protocol buffers."""
    text = re.sub(r"//.*|/\*(?s:.*?)\*/|\[[^\]]*\]", "", text)
    # A `oneof` adds no name to the path of its fields.
    scopes: list[tuple[str, str]] = []
    for statement, end in re.findall(r"([^{};]*)([{};])", text):
        words = re.findall(r"[\w.<>,-]+", statement)
        path = ".".join(name for kind, name in scopes if kind != "oneof")
        if end == "}":
            scopes.pop()
        elif words[:1] == ["package"]:
            scopes.append(("package", words[1]))
        elif words[:1] == ["rpc"]:
            yield f"{path}/{words[1]} rpc {' '.join(words[2:])}"
            scopes += [("rpc", words[1])] * (end == "{")
        elif end == "{":
            scopes.append((words[0], words[-1]))
            yield f"{path}.{words[-1]} {words[0]}"
        elif "=" in statement and words[0] not in ("syntax", "edition", "option"):
            group = f" in {scopes[-1][1]}" if scopes[-1][0] == "oneof" else ""
            yield " ".join([f"{path}.{words[-2]} field", words[-1], *words[:-2]]) + group


def grpc(source: Path) -> Listing:
    return Listing({fact for text in shipped(source, "*.proto") for fact in definitions(text)})
