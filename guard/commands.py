"""Commands, flags and their variables, as the programs print and accept them.

An alias of a command is listed as a command of its own. A name that no help shows is found by trying it.
"""

import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from children import run
from listing import Listing

PROGRAMS = ["kvs", "proglog", "seekfs", "seekfs-ctl", "seekfs-daemon", "lsfs"]
# Links to `lsfs` under these names are those commands.
LINKS = ["kvs", "proglog", "seekfs", "seekfs-ctl", "seekfs-daemon", "mount.seekfs"]
FLAG = r"(?<![\w-])--?\w[\w-]*"


@dataclass
class Argument:
    """A flag with all its names, or an argument by its position, as `#1`."""

    names: list[str]
    value: str = ""
    repeats: bool = False
    choices: list[str] = field(default_factory=list)
    variables: list[str] = field(default_factory=list)

    def facts(self) -> Iterator[str]:
        for name in self.names:
            yield name + self.value
            yield from (f"{name}={choice}" for choice in self.choices)
            if self.repeats:
                yield f"{name}..."
            if name.startswith("--"):
                yield from (f"${variable} as {name}" for variable in self.variables)
                yield from (f"{short} as {name}" for short in self.names if not short.startswith("--"))


@dataclass
class Help:
    subcommands: list[str] = field(default_factory=list)
    arguments: list[Argument] = field(default_factory=list)
    required: list[str] = field(default_factory=list)


def noted(label: str, text: str) -> list[str]:
    lists = re.findall(rf"\[{label}: ([^\]]*)\]", " ".join(text.split()))
    return [word for words in lists for word in words.split(", ")]


def parse(text: str) -> Help:
    """Reads what clap prints for `--help`."""
    usage, _, rest = text.partition("Usage: ")[2].partition("\n\n")
    found, position = Help(), 0
    for heading, body in re.findall(r"(?m)^(\S.*):\n((?:(?: .*)?\n)*)", rest + "\n"):
        for entry in re.split(r"(?m)^(?= {2}\S| {6}--)", body)[1:]:
            head = re.split(r" {2}|\n", entry.strip())[0]
            listed = re.findall(r"(?m)^ +- ([^\s:]+)", entry.partition("Possible values:")[2])
            choices, repeats = noted("possible values", entry) + listed, head.endswith("...")
            if heading.startswith("Example"):
                break
            if re.match(FLAG, head):
                names = re.findall(FLAG, re.split(r"[<\[]", head)[0]) + noted(r"(?:short )?alias(?:es)?", entry)
                value = "[=VALUE]" if "[=" in head else " [VALUE]" if "[" in head else " VALUE" * head.count("<")
                variables = [each.partition("=")[0] for each in noted("env", entry)]
                found.arguments.append(Argument(names, value, repeats, choices, variables))
            elif re.fullmatch(r"[<\[][^ ]+[>\]](\.\.\.)?", head):
                position += 1
                found.arguments.append(Argument([f"#{position}"], "", repeats, choices))
                found.required += [f"#{position}"] * head.startswith("<")
            elif re.fullmatch(r"[a-z][a-z0-9-]*", head) and head != "help":
                found.subcommands += [head, *noted("alias(?:es)?", entry)]
    if "<COMMAND>" in usage and "\nCommands:\n" not in text:
        # The list is written by hand, so any word of it may be a command.
        found.subcommands = sorted(set(re.findall(r"\b[a-z][a-z0-9-]*", rest)) - {"help"})
    first_usage = usage.partition("\n")[0]
    found.required += re.findall(FLAG, re.sub(r"\[[^\]]*\]|<-(?:<[^>]*>|[^>])*>", "", first_usage))
    found.required += ["a command"] * ("<COMMAND>" in first_usage and "\n" not in usage)
    return found


class Walk:
    def __init__(self, folder: Path, released: set[str], guesses: set[str]) -> None:
        self.folder, self.guesses, self.listing = folder, guesses, Listing()
        # The names of flags and subcommands that each command had.
        self.known: dict[str, set[str]] = defaultdict(set)
        for fact in released:
            if found := re.fullmatch(rf"\{{(.*)\}} (?:takes \{{({FLAG}).*|has \{{(.*))\}}", fact):
                self.known[found[1]].add(found[2] or found[3])
        # The flags of all commands so far, by their last word: `lsfs mount` hides some of `seekfs mount`.
        self.flags_of_namesakes: dict[str, set[str]] = defaultdict(set)

    def ask(self, command: list[str], *words: str) -> tuple[int, str, str]:
        # Twice, since a flag may take the first as its value: no command is ever carried out.
        return run([*command, *words, "--help", "--help"], self.folder, {"NO_COLOR": "1"})

    def try_flag(self, command: list[str], name: str, arguments: list[Argument]) -> None:
        """Adds a hidden flag or alias, if there is one. clap's complaint about its value has its main name."""
        code, _, errors = self.ask(command, name)
        takes_value = "a value is required for" in errors
        if code != 0 and not takes_value:
            return
        if not takes_value and name.startswith("--"):
            errors = self.ask(command, f"{name}=x")[2]
        main = re.findall(rf" for '({FLAG})", errors)[:1]
        same = next((argument for argument in arguments if set(main) & set(argument.names)), None)
        if same:
            same.names.append(name)
        else:
            arguments.append(Argument([name], " VALUE" * takes_value))

    def visit(self, name: str, command: list[str], deep: bool = True) -> bool:
        code, text, _ = self.ask(command)
        if code != 0:
            return False
        found, last = parse(text), name.split()[-1]
        tried = self.known[name] | self.guesses | (self.flags_of_namesakes[last] if self.guesses else set())
        flags = {word for word in tried if word.startswith("-")}
        flags -= {each for argument in found.arguments for each in argument.names}
        # Some commands take any word as a value.
        if flags and self.ask(command, "--no-such-flag")[0] != 0:
            for flag in sorted(flags):
                self.try_flag(command, flag, found.arguments)
        for argument in found.arguments:
            if "--help" not in argument.names:
                self.listing.facts.update(f"{{{name}}} takes {{{fact}}}" for fact in argument.facts())
                self.flags_of_namesakes[last].update(each for each in argument.names if each.startswith("-"))
        self.listing.facts.update(f"{{{name}}} requires {{{each}}}" for each in found.required)
        others = {word for word in tried if not word.startswith("-")} if found.subcommands else set()
        for word in sorted({*found.subcommands, *others}):
            if self.visit(f"{name} {word}", [*command, word]) if deep else self.ask(command, word)[0] == 0:
                self.listing.add(f"{{{name}}} has {{{word}}}")
        return True


def interfaces(bin_dir: Path, folder: Path, released: set[str], guesses: set[str]) -> Listing:
    walk = Walk(folder, released, guesses)
    for program in PROGRAMS:
        walk.visit(program, [str(bin_dir / program)])
    for name in LINKS:
        (folder / name).symlink_to(bin_dir / "lsfs")
        walk.visit(f"lsfs as {name}", [str(folder / name)], deep=False)
    return walk.listing
