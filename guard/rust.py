"""The public items of the published crates, from rustdoc's JSON.

An item is listed once, under one of its public paths, and signatures call it by that path; its other paths are
`PATH is NAME`. The path that a release chose is chosen again if it still leads to an item, so it does not matter
where the item is defined. An item that signatures show but no path reaches is `_::Name`.
"""

import json
import os
import shutil
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from children import Failure, output_of
from listing import Listing
from rust_types import Json, Writer, tagged

# Not `crt`, which builds a large C library.
FEATURES = "lsfs/testing,lsfs-raft/openraft,lsfs-proglog/opentelemetry,seekfs-server/gcs,seekfs-server/azure"
RUSTDOC = str(Path(__file__).resolve().with_name("rustdoc"))
FLAGS = "-Zunstable-options --output-format=json --document-hidden-items --cap-lints=allow"
FORMAT_VERSIONS = {61}
# The compiler implements them, and no program can name them.
UNSTABLE = {"Freeze", "UnsafeUnpin", "StructuralPartialEq", "clone::TrivialClone"}
# Modules of the standard library whose names say enough without them.
PLAIN = {"option", "vec", "string", "boxed", "marker", "convert", "cmp", "default", "ops", "panic", "path", "future"}
PRELUDE = {"result::Result", "clone::Clone", "fmt::Debug", "fmt::Display", "hash::Hash", "iter::Iterator"}


@dataclass(frozen=True)
class Ref:
    """An item, by the crate that defines it and its number there."""

    crate: str
    id: int


@dataclass
class Workspace:
    packages: list[Json]
    crates: dict[str, Json]


def library(package: Json) -> str | None:
    return next((each["name"] for each in package["targets"] if {"lib", "proc-macro"} & set(each["kind"])), None)


def metadata_of(folder: Path) -> Json:
    return json.loads(output_of(["cargo", "metadata", "--no-deps", "--format-version=1"], folder, os.environ))


def packages_apart(source: Path) -> list[Json]:
    """Those that are workspaces of their own."""
    folders = [path.parent for path in source.glob("crates/*/Cargo.toml") if "\n[workspace]" in path.read_text()]
    return [package for folder in folders for package in metadata_of(folder)["packages"]]


def document(source: Path) -> Workspace:
    """Runs rustdoc, with the features of .ci/lint."""
    environment = {**os.environ, "RUSTDOC": RUSTDOC, "RUSTDOCFLAGS": FLAGS}
    command = "cargo doc --locked --no-deps --workspace --lib --examples --features".split()
    output_of([*command, FEATURES], source, environment, seconds=3600)
    metadata, apart = metadata_of(source), packages_apart(source)
    target = Path(metadata["target_directory"])
    for package in apart:
        if package["publish"] != [] and (name := library(package)):
            # In the directory of .ci/lint, which has checked the dependencies.
            command = ["cargo", "doc", "--no-deps", "--lib", "--examples", "--target-dir", str(target / "apart")]
            output_of([*command, "--manifest-path", package["manifest_path"]], source, environment, seconds=3600)
            shutil.copy(target / "apart" / "doc" / f"{name}.json", target / "doc")
    return load(metadata["packages"] + apart, target / "doc")


def load(packages: list[Json], folder: Path) -> Workspace:
    names = [library(package) for package in packages if package["publish"] != []]
    crates = {name: json.loads((folder / f"{name}.json").read_bytes()) for name in names if name}
    if unknown := {crate["format_version"] for crate in crates.values()} - FORMAT_VERSIONS:
        raise Failure(
            f"this rustdoc writes JSON of format {min(unknown)}, and guard/rust.py reads {sorted(FORMAT_VERSIONS)}"
            " (Rust 1.100). Use that Rust, or add the format to FORMAT_VERSIONS once the released sources pass with it"
        )
    return Workspace(packages, crates)


def is_hidden(item: Json) -> bool:
    return {"other": "#[doc(hidden)]"} in item["attrs"]


def foreign_name(path: list[str]) -> str:
    """Without the private modules, which a new version of Rust or of the dependency may change."""
    if path[0] not in ("std", "core", "alloc"):
        return "::".join(path[:1] + path[1:][-1:])
    name = f"{path[1]}::{path[-1]}"
    return path[-1] if path[1] in PLAIN or name in PRELUDE else name


class Items:
    """All items with their paths. `released` is the listing whose names are preferred."""

    def __init__(self, workspace: Workspace, released: set[str]) -> None:
        self.crates = workspace.crates
        self.preferred = {words[0] for words in map(str.split, released) if words[1] not in ("is", "mod")}
        self.defined = {
            (*summary["path"], summary["kind"]): Ref(name, int(number))
            for name, crate in self.crates.items()
            for number, summary in crate["paths"].items()
            if summary["crate_id"] == 0 and number in crate["index"]
        }
        self.listing = Listing()
        # For each item its paths, and whether each is hidden.
        self.paths: dict[Ref, dict[str, bool]] = defaultdict(dict)
        self.mentioned: set[Ref] = set()
        for name, crate in self.crates.items():
            root = Ref(name, crate["root"])
            self.walk(root, name, is_hidden(self.item(root)), ())

    def item(self, ref: Ref) -> Json:
        return self.crates[ref.crate]["index"][str(ref.id)]

    def resolve(self, crate: str, number: int) -> Ref | str:
        """The item of the workspace, or the name of a foreign one."""
        item = self.crates[crate]["index"].get(str(number))
        if item and item["crate_id"] == 0:
            return Ref(crate, number)
        summary = self.crates[crate]["paths"].get(str(number))
        if summary is None:
            return "_"
        if summary["path"][0] in self.crates:
            return self.defined.get((*summary["path"], summary["kind"]), "_::" + summary["path"][-1])
        return foreign_name(summary["path"])

    def renamed(self, ref: Ref) -> Ref:
        """What `type Old = New;` stands for, if a program can use it as it uses `New`; else the item itself."""
        alias = self.item(ref)["inner"].get("type_alias")
        path = alias and alias["type"].get("resolved_path")
        if not path or path["args"] or alias["generics"]["params"]:
            return ref
        target = self.resolve(ref.crate, path["id"])
        if isinstance(target, str):
            return ref
        shape, fields = tagged(self.item(target)["inner"].get("struct", {"kind": "plain"})["kind"])
        has_constructor = shape == "unit" or (shape == "tuple" and None not in fields)
        return ref if has_constructor else self.renamed(target)

    def children(self, ref: Ref, globs: tuple[Ref, ...] = ()) -> Iterator[tuple[str, Ref | str, bool]]:
        """The names in a module or an enum, what each leads to, and whether the way is hidden."""
        inner = self.item(ref)["inner"]
        own, globbed = list[tuple[str, Ref | str, bool]](), list[tuple[str, Ref | str, bool]]()
        for number in inner["module"]["items"] if "module" in inner else inner["enum"]["variants"]:
            item = self.item(Ref(ref.crate, number))
            kind, about = tagged(item["inner"])
            if kind == "use":
                target = about["source"] if about["id"] is None else self.resolve(ref.crate, about["id"])
                if not about["is_glob"]:
                    own.append((about["name"], target, is_hidden(item)))
                elif isinstance(target, str):
                    own.append((f"*{target}", target, is_hidden(item)))
                elif target not in globs:
                    below = self.children(target, (*globs, ref))
                    globbed += [(name, child, hidden or is_hidden(item)) for name, child, hidden in below]
            elif kind == "extern_crate":
                crate = self.crates.get(about["name"])
                target = Ref(about["name"], crate["root"]) if crate else about["name"]
                own.append((item["name"], target, is_hidden(item)))
            elif kind != "impl" and not (kind == "module" and about["is_stripped"]):
                own.append((item["name"], Ref(ref.crate, number), False))
        taken = {(name, self.is_value(child)) for name, child, _ in own}
        yield from own
        yield from (each for each in globbed if (each[0], self.is_value(each[1])) not in taken)

    def is_value(self, ref: Ref | str) -> bool:
        return isinstance(ref, Ref) and tagged(self.item(ref)["inner"])[0] in ("function", "constant", "static")

    def walk(self, module: Ref, path: str, hidden: bool, above: tuple[Ref, ...]) -> None:
        self.listing.add(f"{path} mod", hidden)
        if module in above:
            return
        for name, child, by_hidden in self.children(module):
            below = f"{path}::{name}"
            if isinstance(child, str):
                self.listing.add(f"{below} is {child}", hidden or by_hidden)
                continue
            is_below_hidden = hidden or by_hidden or is_hidden(self.item(child))
            if "module" in self.item(child)["inner"]:
                self.walk(child, below, is_below_hidden, (*above, module))
            else:
                paths = self.paths[self.renamed(child)]
                paths[below] = paths.get(below, True) and is_below_hidden

    def name(self, ref: Ref) -> str:
        paths, unnamed = self.paths.get(ref, {}), f"_::{self.item(ref)['name']}"
        names = [path for path in paths if path in self.preferred]
        if not names and unnamed not in self.preferred:
            names = [path for path, hidden in paths.items() if not hidden]
        return min(names, key=lambda path: (path.count("::"), len(path), path), default=unnamed)

    def mention(self, crate: str, number: int) -> str:
        ref = self.resolve(crate, number)
        if isinstance(ref, str):
            return ref
        ref = self.renamed(ref)
        self.mentioned.add(ref)
        return self.name(ref)

    def writer(self, crate: str) -> Writer:
        return Writer(partial(self.mention, crate))

    def member(self, name: str, item: Json, outer: Writer, context: str = "") -> Iterator[str]:
        """A function, constant, field or alias, by itself or in a type or trait."""
        writer, (kind, about) = Writer(outer.name_of, outer), tagged(item["inner"])
        match kind:
            case "function":
                yield f"{name} {writer.function(about)}{context}"
                if about["header"]["is_const"]:
                    yield f"{name} const fn"
            case "constant" | "assoc_const":
                yield f"{name} const {writer.type(about['type'])}{context}"
            case "static":
                yield f"{name} static {'mut ' * about['is_mutable']}{writer.type(about['type'])}"
            case "struct_field":
                yield f"{name} field {writer.type(about)}"
            case "type_alias":
                head, where = writer.generics(about["generics"])
                yield f"{name} type{head} = {writer.type(about['type'])}{where}"
            case "assoc_type":
                head, where = writer.generics(about["generics"])
                yield f"{name} type{head}: {writer.bounds(about['bounds']) or 'Sized'}{where}"
            case "macro" | "proc_macro" | "variant":
                yield f"{name} {kind}"
            case _:
                raise Failure(f"{name} is a kind of item that guard/rust.py does not know: {kind}")

    def fields(self, name: str, ref: Ref, writer: Writer, word: str) -> Iterator[tuple[str, bool]]:
        """The fields of a struct or variant, and after `word` its shape if a program can write that out."""
        item = self.item(ref)
        shape, about = tagged(tagged(item["inner"])[1]["kind"])
        numbers = about if shape == "tuple" else about["fields"] if about else []
        is_whole = None not in numbers if shape == "tuple" else not (about and about["has_stripped_fields"])
        fields = [self.item(Ref(ref.crate, number)) for number in numbers if number is not None]
        for field in fields:
            yield from ((fact, is_hidden(field)) for fact in self.member(f"{name}.{field['name']}", field, writer))
        if is_whole and "non_exhaustive" not in item["attrs"]:
            names = ", ".join(sorted(field["name"] for field in fields))
            yield f"{name} {word} " + ("unit" if about is None else f"({names})"), False

    def definition(self, ref: Ref) -> Iterator[tuple[str, bool]]:
        """The facts of an item, and whether each is hidden."""
        name, item, writer = self.name(ref), self.item(ref), self.writer(ref.crate)
        kind, about = tagged(item["inner"])
        if kind not in ("struct", "enum", "trait"):
            yield from ((fact, False) for fact in self.member(name, item, writer))
            return
        head, where = writer.generics(about["generics"])
        if kind == "trait":
            above = f": {writer.bounds(about['bounds'])}" if about["bounds"] else ""
            yield f"{name} {'unsafe ' * about['is_unsafe']}trait{head}{above}{where}", False
            if about["is_dyn_compatible"]:
                yield f"{name} dyn compatible", False
            for member in (self.item(Ref(ref.crate, number)) for number in about["items"]):
                for fact in self.member(f"{name}::{member['name']}", member, writer):
                    yield fact, is_hidden(member)
                of_kind, inner = tagged(member["inner"])
                has_default = inner[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[of_kind]]
                yield f"{name} {'provides' if has_default else 'requires'} {{{member['name']}}}", False
            return
        yield f"{name} {kind}{head}{where}", False
        if kind == "struct":
            yield from self.fields(name, ref, writer, "exhaustive")
            return
        variants = [Ref(ref.crate, number) for number in about["variants"]]
        if "non_exhaustive" not in item["attrs"]:
            yield f"{name} exhaustive ({', '.join(self.item(each)['name'] for each in variants)})", False
        for each in variants:
            variant = self.item(each)
            path = f"{name}::{variant['name']}"
            facts = [*self.fields(path, each, writer, "variant")]
            if "non_exhaustive" in variant["attrs"]:
                facts.append((f"{path} variant ..", False))
            if number := variant["inner"]["variant"]["discriminant"]:
                facts.append((f"{path} = {number['value']}", False))
            yield from ((fact, hidden or is_hidden(variant)) for fact, hidden in facts)

    def implementation(self, crate: str, item: Json) -> tuple[set[Ref], list[tuple[str, bool]]]:
        """The items that an `impl` is about, and its facts."""
        about, writer = item["inner"]["impl"], self.writer(crate)
        head, where = writer.generics(about["generics"])
        self.mentioned = set()
        own = writer.type(about["for"])
        trait = about["trait"] and writer.path(about["trait"])
        subjects = set(self.mentioned)
        path = about["for"].get("resolved_path")
        name = writer.name_of(path["id"]) if path else own
        context = f" in impl{head} {own}{where}" if head or own != name else ""
        members = [self.item(Ref(crate, number)) for number in about["items"]]
        if trait in UNSTABLE:
            return subjects, []
        if trait:
            types = [(each["name"], each["inner"].get("assoc_type")) for each in members]
            given = sorted(f"{each} = {writer.type(of['type'])}" for each, of in types if of)
            trait += f" with {', '.join(given)}" if given else ""
            return subjects, [(f"{name} impl {{{trait}}}" if not context else f"{name}{context} {{{trait}}}", False)]
        writer.own_type = own
        return subjects, [
            (fact, is_hidden(member))
            for member in members
            for fact in self.member(f"{name}::{member['name']}", member, writer, context)
        ]

    def facts(self) -> Listing:
        # Each has the items that must be there, its facts, and the items that those show.
        waiting: list[tuple[set[Ref], list[tuple[str, bool]], set[Ref], bool]] = []
        for name, crate in self.crates.items():
            for item in crate["index"].values():
                about = item["inner"].get("impl")
                if about and not about["blanket_impl"] and not about["is_negative"]:
                    subjects, facts = self.implementation(name, item)
                    if subjects:
                        waiting.append((subjects, facts, self.mentioned, is_hidden(item)))
        listed: set[Ref] = set()
        # First what the documentation shows, then the rest.
        for hidden in (False, True):
            new = {ref for ref, paths in self.paths.items() if hidden or not all(paths.values())} - listed
            while new:
                listed |= new
                self.mentioned = set()
                for ref in new:
                    for fact, is_member_hidden in self.definition(ref):
                        self.listing.add(fact, hidden or is_member_hidden)
                    for path, is_path_hidden in self.paths.get(ref, {}).items():
                        if path != self.name(ref):
                            self.listing.add(f"{path} is {self.name(ref)}", is_path_hidden)
                shown = set(self.mentioned)
                for subjects, facts, mentioned, is_impl_hidden in waiting:
                    if subjects <= listed and subjects & new:
                        shown |= mentioned
                        for fact, is_member_hidden in facts:
                            self.listing.add(fact, hidden or is_impl_hidden or is_member_hidden)
                # What has only hidden paths stays hidden.
                new = {ref for ref in shown - listed if ref not in self.paths}
        return self.listing


def interfaces(workspace: Workspace, released: set[str]) -> Listing:
    listing = Items(workspace, released).facts()
    for package in workspace.packages:
        subject = f"package {package['name']}"
        if package["publish"] == [] and not any(fact.startswith(f"{subject} ") for fact in released):
            continue
        for target in package["targets"]:
            for kind in {"lib", "bin"} & set(target["kind"]):
                listing.add(f"{subject} {kind} {{{target['name']}}}")
        for feature in package["features"]:
            listing.add(f"{subject} feature {{{feature}}}")
        for feature in set(package["features"].get("default", [])) & set(package["features"]):
            listing.add(f"{subject} default feature {{{feature}}}")
    return listing
