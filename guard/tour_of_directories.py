"""The commands that work on directories: intact ones, damaged ones and locked ones."""

import shutil
from contextlib import ExitStack
from pathlib import Path

from children import Failure
from tour import Tour

LINES = b"".join(b"record %05d %s\n" % (number, b"." * 30) for number in range(3000))
BINARY = b"\xff\xfe"


def damaged_copy(tour: Tour, name: str, pattern: str, text: bytes) -> str:
    """A copy of a directory in which one byte of `text` is wrong."""
    copy = Path(shutil.copytree(tour.folder / name, tour.folder / f"damaged-{name}"))
    for path in sorted(copy.rglob(pattern)):
        if text in (content := path.read_bytes()):
            path.write_bytes(content.replace(text, b"#" + text[1:], 1))
            return copy.name
    raise Failure(f"no {pattern} in {name} holds {text!r}")


def look_at(tour: Tour, name: str) -> None:
    tour.run("lsfs inspect", f"{name} --json")
    tour.run("lsfs verify", f"{name} --json")
    tour.run("lsfs repair", f"{name} --dry-run --json")


def streams(tour: Tour) -> None:
    tour.run("lsfs record", "events --segment-size 1MiB --json", LINES)
    # With a later sync, damage among the lines is no torn end, however they were batched.
    tour.run("lsfs record", "events --json", BINARY + b"\n")
    tour.run("lsfs record", "mapped --store mmap --json", LINES)
    tour.run("lsfs data write", "bytes --json", LINES)
    tour.run("lsfs data read", "bytes --length 10")
    for state in (BINARY, b"a state"):
        tour.run("lsfs state set", "state --json", state)
        tour.run("lsfs state get", "state --json")
    tour.run("lsfs cat", "events --last 2 --json")
    tour.run("lsfs clerk", "events --once --json")
    tour.run("lsfs index", "events --json")
    tour.run("lsfs verify", "events --index --json")
    damaged = damaged_copy(tour, "events", "*.seg", b"record 00100")
    for name in ("events", "mapped", "bytes", "state", damaged):
        look_at(tour, name)
    for file in ("events/00000000000000000000.seg", "events/manifest.a", f"{damaged}/00000000000000000000.seg"):
        tour.run("lsfs inspect", f"{file} --json")
        tour.run("lsfs dump", f"{file} --json")
    tour.run("lsfs cat", damaged)
    tour.run("lsfs repair", f"{damaged} --cut --dry-run --json")
    tour.run("lsfs repair", f"{damaged} --yes --json")
    tour.run("lsfs cat", f"{damaged} --skip-lost")
    look_at(tour, f"./{damaged}")
    tour.run("lsfs truncate", "events --after 2000 --json")
    tour.run("lsfs purge", "events --before 10 --json")
    tour.run("lsfs cat", "events --from 100000")
    tour.run("lsfs cat", "events --from first")
    tour.run("lsfs verify", "nowhere")
    tour.run("lsfs bench", ". --seconds 1 --size 16MiB --threads 2 --json")
    with ExitStack() as writing:
        tour.start("lsfs record busy --ack", b"one\n", writing)("0\n")
        tour.run("lsfs purge", "busy --before 1")


def keys(tour: Tour) -> None:
    pairs = b'{"key":"a","value":"the first value"}\n{"key_base64":"/w==","value_base64":"/w=="}\n'
    (tour.folder / "store").mkdir()
    tour.run("kvs load", "--dir store", pairs)
    tour.run("kvs batch", "--dir store", b'{"key":"b","value":"2"}\n{"key":"c","value":"3"}\n')
    for name, rest in [
        ("set", "d four"),
        ("set", "greeting"),
        ("get", "nobody"),
        ("get", "-e nobody"),
        ("rm", "c"),
        ("rm", "nobody"),
        ("cas", "d --expect four --set five"),
        ("cas", "d --expect four --set six"),
        ("list", "--json"),
        ("keys", "--json"),
        ("dump", ""),
        ("watch", "--from first --no-wait"),
        ("stats", "--json"),
        ("verify", "--json"),
        ("backup", "backup --json"),
    ]:
        tour.run(f"kvs {name}", f"--dir store {rest}".strip())
    tour.run("kvs restore", "--dir restored backup --json")
    tour.run("kvs compact", "--dir restored --json")
    tour.run("kvs stats", "--dir nowhere")
    tour.run("kvs bench", "--seconds 1 --json")
    damaged = damaged_copy(tour, "store", "*.seg", b"the first value")
    look_at(tour, "store")
    look_at(tour, damaged)
    tour.run("kvs get", f"--dir {damaged} a")
    tour.run("kvs verify", f"--dir {damaged} --json")
    tour.run("kvs repair", f"--dir {damaged} --dry-run --json")
    tour.run("kvs repair", f"--dir {damaged} --json")
