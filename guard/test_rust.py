"""Changes of small crates, through the real rustdoc."""

import os
import tempfile
import unittest
from pathlib import Path

import rust
from children import Failure, output_of
from listing import Listing, breaks, new_exhaustive

RELEASED = """
pub struct Point { pub x: u8 }
pub enum Side { Left, Right(u8) }
#[non_exhaustive] pub struct Open { pub a: u8 }
pub struct Log { len: u8 }
impl Log { pub fn get<K: Clone>(&self, key: K) -> Option<Point> { None } }
impl From<Side> for Log { fn from(_: Side) -> Log { loop {} } }
pub trait Disk { fn read(&self); fn hint(&self) {} }
pub fn open(side: Side) -> Log { loop {} }
"""


def listed(released: set[str], text: str, below: str | None = None) -> Listing:
    """The listing of the crate `top`, which may use the crate `below`."""
    crates = {"top": text} if below is None else {"below": below, "top": text}
    with tempfile.TemporaryDirectory() as name:
        folder, flags = Path(name), ["--edition=2024", "--crate-type=lib", "--out-dir=."]
        for crate, code in crates.items():
            (folder / f"{crate}.rs").write_text(code)
            output_of([rust.RUSTDOC, f"{crate}.rs", *flags, *rust.FLAGS.split()], folder, os.environ)
            if crate == "below":
                output_of(["rustc", "below.rs", "--emit=metadata", *flags], folder, os.environ)
                flags.append("--extern=below=libbelow.rmeta")
        targets = {crate: [{"name": crate, "kind": ["lib"]}] for crate in crates}
        packages: list[object] = [
            {"name": crate, "publish": None, "targets": targets[crate], "features": {}} for crate in crates
        ]
        return rust.interfaces(rust.load(packages, folder), released)


class Changes(unittest.TestCase):
    released: set[str]

    @classmethod
    def setUpClass(cls) -> None:
        cls.released = listed(set(), RELEASED).facts

    def broken(self, text: str, below: str | None = None) -> str:
        now = listed(self.released, text, below)
        return "\n".join(breaks(self.released, now, []) + new_exhaustive(self.released, now, []))

    def test_breaks_are_named(self) -> None:
        for old, new, expected in [
            ("pub fn open", "fn open", "removed: top::open fn(top::Side) -> top::Log"),
            ("side: Side", "side: &Side", "now: top::open fn(&top::Side) -> top::Log"),
            ("K: Clone", "K: Copy", "changed: top::Log::get"),
            ("pub x: u8", "pub x: u16", "now: top::Point.x field u16"),
            ("pub x: u8", "pub x: u8, pub y: u8", "now: top::Point exhaustive (x, y)"),
            ("pub x: u8", "pub x: u8, y: u8", "removed: top::Point exhaustive (x)"),
            ("Left,", "Left, Up,", "now: top::Side exhaustive (Left, Up, Right)"),
            ("Right(u8)", "Right(u8, u8)", "now: top::Side::Right variant (0, 1)"),
            ("pub enum", "#[non_exhaustive] pub enum", "removed: top::Side exhaustive"),
            ("len: u8", "len: std::rc::Rc<u8>", "removed: top::Log impl {Send}"),
            ("fn hint(&self) {}", "fn hint(&self);", "newly required: top::Disk requires {hint}"),
            ("fn read(&self);", "fn read(&self); fn more(&self);", "newly required: top::Disk requires {more}"),
            ("pub trait", "pub enum New { A } pub trait", "needs #[non_exhaustive]: top::New"),
            ("pub trait", "pub struct New { pub a: u8 } pub trait", "needs #[non_exhaustive]: top::New"),
        ]:
            with self.subTest(new):
                self.assertIn(expected, self.broken(RELEASED.replace(old, new)))

    def test_compatible_changes_pass(self) -> None:
        text = RELEASED + "#[non_exhaustive] pub enum New { A } pub trait Other { fn must(&self); }"
        for old, new in [
            ("fn read(&self);", "fn read(&self) {}"),
            ("pub a: u8", "pub a: u8, pub b: u8"),
            ("<K: Clone>(&self, key: K) -> Option<Point>", "<Q>(&self, query: Q) -> Option<Point> where Q: Clone"),
            ("pub fn open", "pub const fn open"),
            ("pub struct Log", "pub type Log = Journal; pub struct Journal"),
        ]:
            text = text.replace(old, new)
        self.assertEqual(self.broken(text), "")

    def test_items_may_move_to_another_crate(self) -> None:
        self.assertEqual(self.broken("pub use below::log::*;", f"pub mod log {{ {RELEASED} }}"), "")
        below = f"#[doc(hidden)] pub mod inner {{ mod private {{ {RELEASED} pub enum Own {{}} }} pub use private::*; }}"
        self.assertEqual(self.broken("pub use below::inner::{Disk, Log, Open, Point, Side, open};", below), "")
        self.assertIn("removed: top::open", self.broken("pub use below::inner::{Disk, Log, Open, Point, Side};", below))

    def test_an_unknown_format_is_refused(self) -> None:
        with tempfile.TemporaryDirectory() as name, self.assertRaisesRegex(Failure, "format 999"):
            Path(name, "top.json").write_text('{"format_version": 999}')
            rust.load([{"publish": None, "targets": [{"name": "top", "kind": ["lib"]}]}], Path(name))
