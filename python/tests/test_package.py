"""Examples, types and wheels."""

import asyncio
import doctest
import glob
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import lsfs
import lsfs.aio
import lsfs.raftengine
import lsfs.seekfs
import pytest
from conftest import ROOT

MODULES = [module for name, module in sys.modules.items() if name.partition(".")[0] == "lsfs"]
NAMES = {"lsfs": lsfs, "asyncio": asyncio}
# Without a module of their own to be in, the public classes are found, too.
EXAMPLES = {
    test.name: test for module in MODULES for test in doctest.DocTestFinder().find(module, globs=NAMES) if test.examples
}
PROGRAMS = re.findall(
    r"```python\n(.*?)```", (ROOT / "README.md").read_text() + (ROOT / "docs/python.md").read_text(), re.S
)
# The others need a daemon, or a library that may not be there.
PLAIN_PROGRAMS = [program for program in PROGRAMS if not re.search("seekfs|raftengine", program)]


@pytest.mark.parametrize("name", EXAMPLES)
def test_an_example_in_a_docstring(name):
    assert doctest.DocTestRunner().run(EXAMPLES[name]).failed == 0


def test_each_class_and_function_has_an_example():
    public = [getattr(module, name) for module in (lsfs, lsfs.aio) for name in module.__all__]
    assert [of for of in public if ">>>" not in of.__doc__ and not issubclass(of, lsfs.Error)] == []


@pytest.mark.parametrize("number", range(len(PLAIN_PROGRAMS)))
def test_a_program_of_the_documents(run, number):
    run(PLAIN_PROGRAMS[number])


def test_package_and_programs_have_their_types():
    for number, program in enumerate(PROGRAMS):
        Path(f"program_{number}.py").write_text(program)
    mypy = [sys.executable, "-m", "mypy", "--config-file", ROOT / "pyproject.toml"]
    # The programs see the installed package.
    for checked in (glob.glob("program_*.py"), [ROOT / "python/lsfs"]):
        subprocess.run([*mypy, *checked], check=True)


def test_the_import_takes_nothing_large():
    taken = subprocess.check_output([sys.executable, "-c", "import lsfs, sys; print(*sys.modules)"], text=True).split()
    assert not {"asyncio", "dataclasses", "fsspec", "json", "threading", "typing_extensions"} & set(taken)


def test_a_wheel_without_the_command_says_how_to_get_it_and_hides_none():
    scripts = Path(sys.executable).parent
    os.mkdir("bin")
    os.symlink(shutil.which("head"), "bin/head")
    env = {"PATH": f"{scripts}:{os.path.abspath('bin')}"}
    alone = subprocess.run(["lsfs", "up"], env=env, capture_output=True, text=True, timeout=60)
    assert (alone.returncode, alone.stdout) == (3, "") and "cargo install --locked" in alone.stderr
    shutil.copy(shutil.which("echo"), "bin/lsfs")
    assert subprocess.check_output(["lsfs", "a  b", "c"], env=env, text=True, timeout=60) == "a  b c\n"


def pythons():
    found = {}
    for minor in range(15, 20):
        pyenv = glob.glob(os.path.expanduser(f"~/.pyenv/versions/3.{minor}.*/bin/python"))
        for path in filter(None, [*pyenv, shutil.which(f"python3.{minor}")]):
            # pyenv has commands for versions that are not chosen.
            if subprocess.run([path, "-c", "import ensurepip"], capture_output=True).returncode == 0:
                found.setdefault(f"3.{minor}", path)
    return found


PYTHONS = pythons()
# It has crashed wheels with a second unwinder.
EXIT_BESIDE_A_THREAD = """
import lsfs, threading, time
log = lsfs.RecordStream("events")
threading.Thread(target=lambda: [log.append(b"") for _ in iter(int, 1)], daemon=True).start()
time.sleep(0.05)
"""


@pytest.mark.parametrize("version", PYTHONS)
def test_one_wheel_works_in_each_python(version, capsys):
    wheels = os.environ.get("LSFS_TEST_WHEELS") or pytest.skip("python/test builds the wheel")
    subprocess.run([PYTHONS[version], "-m", "venv", "--without-pip", "venv"], check=True)
    install = ["--python", "venv/bin/python", "install", "--no-deps", "--no-index", "--find-links", wheels, "lsfs"]
    subprocess.run([sys.executable, "-m", "pip", "--quiet", *install], check=True)
    for number, program in enumerate(program for program in PLAIN_PROGRAMS if "polars" not in program):
        os.mkdir(directory := f"program-{number}")
        subprocess.run([os.path.abspath("venv/bin/python"), "-c", program], check=True, cwd=directory)
    for _ in range(5):
        subprocess.run(["venv/bin/python", "-c", EXIT_BESIDE_A_THREAD], check=True)
    assert subprocess.check_output(["venv/bin/lsfs", "-V"], text=True) == f"lsfs {lsfs.__version__}\n"
    with capsys.disabled():
        print(f" Python {version} ", end="")
