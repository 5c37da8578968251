"""The names and signatures of the Python package, from its source and the stub of its native part."""

import ast
import tomllib
from collections.abc import Iterator
from pathlib import Path

from listing import Listing


def is_public(name: str) -> bool:
    return not name.startswith("_") or (name.endswith("__") and name not in ("__all__", "__slots__", "__del__"))


def statements(body: list[ast.stmt]) -> Iterator[ast.stmt]:
    for statement in body:
        if isinstance(statement, ast.If | ast.Try):
            yield from statements(statement.body + statement.orelse)
        else:
            yield statement


def assigned(statement: ast.stmt) -> list[str]:
    match statement:
        case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
            return [name]
        case ast.AnnAssign(target=ast.Name(id=name)) | ast.TypeAlias(name=ast.Name(id=name)):
            return [name]
        case ast.Assign(targets=targets):
            return [target.id for target in targets if isinstance(target, ast.Name)]
    return []


def alternatives(annotation: ast.expr | None) -> list[str]:
    if isinstance(annotation, ast.BinOp):
        return alternatives(annotation.left) + alternatives(annotation.right)
    return [ast.unparse(annotation).replace(" | ", " or ").strip("'")] if annotation else []


def function(path: str, node: ast.FunctionDef | ast.AsyncFunctionDef, is_method: bool) -> Iterator[str]:
    """Each parameter has its own facts, and so has each type that it takes: there may be more of both."""
    decorators = {ast.unparse(each).split(".")[-1] for each in node.decorator_list}
    kinds = sorted(decorators & {"property", "setter", "staticmethod", "classmethod"})
    kinds += ["async def" if isinstance(node, ast.AsyncFunctionDef) else "def"]
    yield f"{path} {' '.join(kinds)} -> {' or '.join(sorted(alternatives(node.returns))) or 'Any'}"
    arguments = node.args
    positional = arguments.posonlyargs + arguments.args
    defaults = [*[None] * (len(positional) - len(arguments.defaults)), *arguments.defaults, *arguments.kw_defaults]
    skipped = int(is_method and "staticmethod" not in decorators)
    every = list(zip(positional + arguments.kwonlyargs, defaults, strict=True))
    for place, (argument, default) in enumerate(every[skipped:]):
        name = f"#{place}" if argument in arguments.posonlyargs else argument.arg
        if argument in positional:
            yield f"{path} takes {{{name} at {place}}}"
        yield from (f"{path} takes {{{name}: {each}}}" for each in alternatives(argument.annotation) or ["Any"])
        yield f"{path} takes {{{name} = {ast.unparse(default)}}}" if default else f"{path} requires {{{name}}}"
    for stars, rest in (("*", arguments.vararg), ("**", arguments.kwarg)):
        if rest:
            yield from (f"{path} takes {{{stars}: {each}}}" for each in alternatives(rest.annotation) or ["Any"])


class Package:
    def __init__(self, folder: Path) -> None:
        files = [*folder.glob("*.py"), *folder.glob("*.pyi")]
        self.modules = {file.stem: list(statements(ast.parse(file.read_text()).body)) for file in files}

    def find(self, module: str, name: str) -> list[tuple[str, ast.stmt]]:
        """The definitions of a name, through imports, each with its module."""
        for statement in self.modules.get(module, []):
            if isinstance(statement, ast.ImportFrom):
                origin = ("." * statement.level + (statement.module or "")).removeprefix("lsfs")
                origin = "__init__" if origin in ("", ".") else origin[1:] if origin.startswith(".") else ""
                for alias in statement.names:
                    if (alias.asname or alias.name) == name and origin != module:
                        return self.find(origin, alias.name)
        return [(module, statement) for statement in self.modules.get(module, []) if name in assigned(statement)]

    def exported(self, module: str) -> list[str]:
        names = [name for statement in self.modules[module] for name in assigned(statement) if is_public(name)]
        for statement in self.modules[module]:
            if isinstance(statement, ast.Assign) and assigned(statement) == ["__all__"]:
                return [*ast.literal_eval(statement.value), *(name for name in names if name.startswith("__"))]
        return names

    def lineage(self, module: str, node: ast.ClassDef) -> Iterator[ast.ClassDef | str]:
        """A class and its bases; foreign ones by name."""
        yield node
        if node.type_params:
            yield "Generic"
        for base in node.bases:
            name = ast.unparse(base.value if isinstance(base, ast.Subscript) else base)
            *qualifier, last = name.split(".")
            found = self.find(qualifier[-1] if qualifier else module, last)
            if found and isinstance(found[0][1], ast.ClassDef):
                yield from self.lineage(found[0][0], found[0][1])
            else:
                yield last

    def of_class(self, path: str, module: str, node: ast.ClassDef) -> Iterator[str]:
        yield f"{path} class"
        lineage = list(self.lineage(module, node))
        bases = [each if isinstance(each, str) else each.name for each in lineage[1:]]
        yield from (f"{path} extends {{{base}}}" for base in bases if is_public(base))
        is_record = "NamedTuple" in bases or any("dataclass" in ast.unparse(each) for each in node.decorator_list)
        fields = [each for each in node.body if isinstance(each, ast.AnnAssign)]
        if "NamedTuple" in bases:
            yield f"{path} unpacks into {len(fields)}"
        for place, field in enumerate(fields if is_record else []):
            name = ast.unparse(field.target)
            yield f"{path} takes {{{name} at {place}}}"
            yield (
                f"{path} takes {{{name} = {ast.unparse(field.value)}}}"
                if field.value
                else f"{path} requires {{{name}}}"
            )
        seen: set[str] = set()
        for each in (each for each in lineage if isinstance(each, ast.ClassDef)):
            members = [(name, statement) for statement in statements(each.body) for name in assigned(statement)]
            for name, statement in members:
                if is_public(name) and name not in seen:
                    yield from self.definition(f"{path}.{name}", module, statement, is_method=True)
            seen |= {name for name, _ in members}
            for inner in ast.walk(each):
                match inner:
                    case ast.Attribute(value=ast.Name(id="self"), attr=name, ctx=ast.Store()) if is_public(name):
                        yield f"{path}.{name} value"

    def definition(self, path: str, module: str, statement: ast.stmt, is_method: bool = False) -> Iterator[str]:
        if isinstance(statement, ast.ClassDef):
            yield from self.of_class(path, module, statement)
        elif isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef):
            yield from function(path, statement, is_method)
        elif isinstance(statement, ast.AnnAssign):
            yield f"{path} value: {' or '.join(sorted(alternatives(statement.annotation)))}"
        else:
            yield f"{path} value"


def interfaces(source: Path) -> Listing:
    package, listing = Package(source / "python/lsfs"), Listing()
    for module in filter(is_public, package.modules):
        path = "lsfs" if module == "__init__" else f"lsfs.{module}"
        for name in package.exported(module):
            for origin, statement in package.find(module, name):
                listing.facts.update(package.definition(f"{path}.{name}", origin, statement))
    project = tomllib.loads((source / "pyproject.toml").read_text())["project"]
    listing.add(f"package {project['name']}")
    listing.facts.update(f"package extra {{{name}}}" for name in project.get("optional-dependencies", {}))
    for group, names in project.get("entry-points", {}).items():
        listing.facts.update(f"package entry point {group} {{{name}}}" for name in names)
    return listing
