"""The comparison, and the listings that need no build: python3 -m unittest discover -s guard"""

import ast
import unittest

import commands
import python_names
import sources
from listing import Accepted, Listing, breaks, fold, new_exhaustive, unfold
from tour import shape


class Comparison(unittest.TestCase):
    def test_additions_pass(self) -> None:
        self.assertEqual(breaks({"a::f fn()"}, Listing({"a::f fn()", "a::g fn()"}), []), [])

    def test_each_removal_and_change_is_named(self) -> None:
        found = breaks({"a::f fn(u8)", "a::g fn()"}, Listing({"a::f fn(u16)"}), [])
        self.assertEqual(found, ["changed: a::f fn(u8)\n    now: a::f fn(u16)", "removed: a::g fn()"])

    def test_an_accepted_change_holds_only_with_its_new_form(self) -> None:
        accepted = [Accepted("wider", was="f fn(u8)", now="f fn(impl Into<u8>)")]
        self.assertEqual(breaks({"f fn(u8)"}, Listing({"f fn(impl Into<u8>)"}), accepted), [])
        self.assertEqual(breaks({"f fn(u8)"}, Listing(), accepted), ["removed: f fn(u8)"])

    def test_a_requirement_may_go_but_comes_only_with_its_subject(self) -> None:
        released = {"{kvs get} takes {#1}", "{kvs get} requires {#1}"}
        now = {"{kvs get} takes {#1}", "{kvs get} requires {--dir}", "{kvs new} requires {#1}"}
        self.assertEqual(breaks(released, Listing(now), []), ["newly required: {kvs get} requires {--dir}"])

    def test_what_is_hidden_keeps_a_promise_and_makes_none(self) -> None:
        now = Listing(set(), {"a::f fn()", "a::S exhaustive (x)"})
        self.assertEqual(breaks({"a::f fn()"}, now, []) + new_exhaustive({"a::f fn()"}, now, []), [])

    def test_folding_loses_nothing(self) -> None:
        facts = {"{a} has {x}", "{a} has {y}", "{b c} has {x}", "{b c} has {y}", "{a} has {z}"}
        facts |= {"T impl {From<[u8; 4]>}", "T impl {Send}", "T struct"}
        text = "T impl {From<[u8; 4]> | Send}\nT struct\n{a | b c} has {x | y}\n{a} has {z}\n"
        self.assertEqual(fold(facts), text)
        self.assertEqual(unfold(text), facts)


class Listings(unittest.TestCase):
    def test_json_may_fill_a_null_but_not_retype_or_rename(self) -> None:
        released = shape({"a": [{"n": 1}], "b": None, "c": []}).facts
        self.assertEqual(breaks(released, shape({"a": [{"n": 2, "m": 1}], "b": "x", "c": [1]}), []), [])
        found = breaks(released, shape({"a": [{"n": "1"}], "c": []}), [])
        self.assertEqual(found, ["removed: .a[].n: integer", "removed: .b"])

    def test_python_may_get_an_optional_parameter_at_the_end(self) -> None:
        def listed(parameters: str) -> set[str]:
            node = ast.parse(f"def f({parameters}) -> int: ...").body[0]
            assert isinstance(node, ast.FunctionDef)
            return set(python_names.function("f", node, is_method=False))

        released = listed("a: int, b: int = 1")
        self.assertEqual(breaks(released, Listing(listed("a: int | str = 0, b: int = 1, c: int = 2")), []), [])
        for changed in ("x: int, b: int = 1", "a: int, *, b: int = 1", "a: int, b: int", "a: str, b: int = 1"):
            self.assertNotEqual(breaks(released, Listing(listed(changed)), []), [], changed)

    def test_help_is_read(self) -> None:
        found = commands.parse(
            "Usage: x [OPTIONS] --to <TO> <KEY>\n\nArguments:\n  <KEY>  The key\n\nOptions:\n"
            "  -e, --exit  Unlike --other\n      --to <TO>\n          [env: X_TO=]\n          [possible values: a, b]\n"
        )
        facts = {fact for argument in found.arguments for fact in argument.facts()}
        self.assertEqual(
            facts, {"#1", "-e", "--exit", "-e as --exit", "--to VALUE", "--to=a", "--to=b", "$X_TO as --to"}
        )
        self.assertEqual(found.required, ["#1", "--to"])

    def test_protocol_buffers_have_their_numbers(self) -> None:
        text = "package p; message M { repeated bytes a = 3; oneof o { M b = 4; } enum E { Z = 0; } }"
        expected = ["p.M message", "p.M.a field 3 repeated bytes", "p.M.o oneof", "p.M.b field 4 M in o"]
        self.assertEqual(list(sources.definitions(text)), [*expected, "p.M.E enum", "p.M.E.Z field 0"])
