"""Types and signatures of rustdoc's JSON as text that does not depend on how the source spells them."""

from collections.abc import Callable, Iterable
from typing import Any

Json = Any


def tagged(value: Json) -> tuple[str, Json]:
    """The variant of one of rustdoc's enums, and its content."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(part for part in parts if part)
    return f"<{text}>" if text else ""


class Writer:
    """Writes within one item. Generic parameters are numbered, and all their bounds are in a sorted `where`."""

    def __init__(self, name_of: Callable[[int], str], outer: Writer | None = None) -> None:
        self.name_of = name_of
        self.parameters: dict[str, str] = dict(outer.parameters) if outer else {}
        self.own_type: str | None = outer.own_type if outer else None

    def declare(self, parameters: Json) -> list[Json]:
        named = [each for each in parameters if not each["kind"].get("type", {}).get("is_synthetic")]
        for each in named:
            letter = "'l" if "lifetime" in each["kind"] else "T"
            number = sum(name.startswith(letter) for name in self.parameters.values())
            self.parameters[each["name"]] = f"{letter}{number}"
        return named

    def generics(self, generics: Json) -> tuple[str, str]:
        """Declares the parameters, and returns their list and the `where`."""
        heads: list[str] = []
        clauses: set[str] = set()
        for each in self.declare(generics["params"]):
            name, (kind, about) = self.parameters[each["name"]], tagged(each["kind"])
            if kind == "lifetime":
                heads.append(name)
                clauses |= {f"{name}: {self.lifetime(other)}" for other in about["outlives"]}
            elif kind == "type":
                heads.append(name + (f" = {self.type(about['default'])}" if about["default"] else ""))
                clauses |= {f"{name}: {self.bound(bound)}" for bound in about["bounds"]}
            else:
                default = f" = {about['default']}" if about["default"] else ""
                heads.append(f"const {name}: {self.type(about['type'])}{default}")
        for kind, about in map(tagged, generics["where_predicates"]):
            if kind == "bound_predicate":
                self.declare(about["generic_params"])
                clauses |= {f"{self.type(about['type'])}: {self.bound(bound)}" for bound in about["bounds"]}
            elif kind == "lifetime_predicate":
                clauses |= {f"{self.lifetime(about['lifetime'])}: {self.lifetime(each)}" for each in about["outlives"]}
            else:
                clauses.add(f"{self.type(about['lhs'])} = {self.term(about['rhs'])}")
        # It holds anyway, and rustdoc adds it to some auto traits.
        clauses = {clause for clause in clauses if not clause.endswith(": Sized")}
        return angled(heads), " where " + ", ".join(sorted(clauses)) if clauses else ""

    def lifetime(self, name: str | None) -> str:
        return "" if name is None or name == "'_" else self.parameters.get(name, name)

    def bound(self, bound: Json) -> str:
        kind, about = tagged(bound)
        if kind == "trait_bound":
            return ("?" if about["modifier"] == "maybe" else "") + self.trait(about)
        if kind == "outlives":
            return self.lifetime(about) or "'_"
        return "use" + angled(self.constant(name) for _, name in map(tagged, about))

    def bounds(self, bounds: Json) -> str:
        return " + ".join(sorted(map(self.bound, bounds)))

    def trait(self, about: Json) -> str:
        inner = Writer(self.name_of, self)
        inner.declare(about["generic_params"])
        return inner.path(about["trait"])

    def term(self, term: Json) -> str:
        kind, about = tagged(term)
        return self.type(about) if kind == "type" else self.constant(about["expr"])

    def constant(self, text: str) -> str:
        return self.parameters.get(text, text)

    def path(self, path: Json) -> str:
        return self.name_of(path["id"]) + self.arguments(path["args"])

    def arguments(self, arguments: Json) -> str:
        if not arguments:
            return ""
        kind, about = tagged(arguments)
        if kind == "parenthesized":
            return self.call(map(self.type, about["inputs"]), about["output"])
        if kind == "return_type_notation":
            return "(..)"
        given = [self.lifetime(each["lifetime"]) if "lifetime" in each else self.term(each) for each in about["args"]]
        bound = []
        for each in about["constraints"]:
            how, to = tagged(each["binding"])
            bound.append(each["name"] + (f" = {self.term(to)}" if how == "equality" else f": {self.bounds(to)}"))
        return angled(given + sorted(bound))

    def call(self, inputs: Iterable[str], output: Json) -> str:
        result = self.type(output) if output else "()"
        return f"({', '.join(inputs)})" + ("" if result == "()" else f" -> {result}")

    def function(self, about: Json) -> str:
        head, where = self.generics(about["generics"]) if "generics" in about else ("", "")
        inputs = []
        for name, of in about["sig"]["inputs"]:
            text = self.type(of)
            is_short = text.endswith("Self")
            inputs.append(text if name != "self" else text[:-4] + "self" if is_short else f"self: {text}")
        header = about["header"]
        words = [word for word in ("async", "unsafe") if header[f"is_{word}"]]
        words += [] if header["abi"] == "Rust" else [f"extern {tagged(header['abi'])[0]}"]
        return " ".join([*words, "fn"]) + head + self.call(inputs, about["sig"]["output"]) + where

    def type(self, of: Json) -> str:
        kind, about = tagged(of)
        match kind:
            case "resolved_path":
                text = self.path(about)
                return "Self" if text == self.own_type else text
            case "generic" | "primitive":
                return self.constant(about)
            case "borrowed_ref":
                words = [self.lifetime(about["lifetime"]), "mut" * about["is_mutable"], self.type(about["type"])]
                return "&" + " ".join(word for word in words if word)
            case "raw_pointer":
                return ("*mut " if about["is_mutable"] else "*const ") + self.type(about["type"])
            case "tuple":
                return "(" + ", ".join(map(self.type, about)) + "," * (len(about) == 1) + ")"
            case "slice":
                return f"[{self.type(about)}]"
            case "array":
                return f"[{self.type(about['type'])}; {self.constant(about['len'])}]"
            case "impl_trait":
                return f"impl {self.bounds(about)}"
            case "dyn_trait":
                parts = [*sorted(map(self.trait, about["traits"])), self.lifetime(about["lifetime"])]
                return "dyn " + " + ".join(part for part in parts if part)
            case "function_pointer":
                inner = Writer(self.name_of, self)
                inner.declare(about["generic_params"])
                return inner.function(about)
            case "qualified_path":
                return f"{self.type(about['self_type'])}::{about['name']}{self.arguments(about['args'])}"
        raise ValueError(f"rustdoc has a kind of type that is not known here: {kind}")
