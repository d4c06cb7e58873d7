"""The package's smaller bytecode behaves like the source."""

import re
import subprocess
import sys

import pytest

from node.install import bytecode

SOURCE = '''\
import dataclasses
@dataclasses.dataclass
class Point:
    x: int = 1
    async def move(self, a: int, /, b: int = 2, *c: int, d: int = 3, **e: int) -> None:
        """Move it."""
def check(value: int) -> None:
    """Check it."""
    assert value
'''


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Compile a package that had plain bytecode, and run a statement with its names."""

    def run_statement(statement):
        command = [sys.executable, "-E", "-c", f"from sample import *; {statement}"]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        return (done.stdout + done.stderr).strip()

    (tmp_path / "sample").mkdir()
    (tmp_path / "sample/__init__.py").write_text(SOURCE)
    assert run_statement("print(check.__doc__)") == "Check it."
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.setattr(sys, "pycache_prefix", None)
    bytecode._compile_packages(("sample",))
    return run_statement


def test_functions_lose_only_annotations_and_docstrings(run):
    """Fields, defaults, assertions and line numbers stay."""
    assert run("print(repr(Point.move.__doc__))") == "''"
    signature = run("import inspect; print(inspect.signature(Point.move))")
    assert signature == "(self, a, /, b=2, *c, d=3, **e)"
    assert run("print(Point(x=5))") == "Point(x=5)"
    assert "line 9, in check\n    assert value" in run("check(0)")


@pytest.mark.parametrize(
    ("source", "expression", "expected"),
    [
        ('"""Text."""', "sample.__doc__", "''"),
        ('"""Text."""\nHELP = __doc__', "HELP", "'Text.'"),
        ('class A:\n """Text."""\nA.__doc__ += "x"', "A.__doc__", "'x'"),
        ('def f(a: int):\n """Text."""', "f.__doc__, f.__annotations__", "'' {'a': <class 'int'>}"),
    ],
)
def test_docstrings_are_emptied_unless_a_module_reads_its_own(
    run, tmp_path, source, expression, expected
):
    """A package whose annotations may be read keeps them."""
    (tmp_path / "sample/__init__.py").write_text(source)
    bytecode._compile_packages(("sample",), keeps_annotations=True)
    assert run(f"import sample; print(*map(repr, [{expression}]))") == expected


def test_standard_library_is_listed_with_its_sources():
    """Modules without a source file are left out."""
    names = bytecode._list_standard_packages()
    assert {"asyncio", "ssl"} <= set(names)
    assert {path.suffix for name in names for path in bytecode._list_sources(name)} == {".py"}


def test_changed_source_is_used(run, tmp_path):
    """An upgrade that is cut off before it compiles must not run the old code."""
    (tmp_path / "sample/__init__.py").write_text("VERSION = 2\n")
    assert run("print(VERSION)") == "2"


@pytest.mark.parametrize("package", bytecode._PACKAGES)
def test_package_reads_no_annotations_of_functions(package):
    """A package that does must leave the list. Those of a class may be read."""
    reading = re.compile(
        r"singledispatch|inspect\.signature|(?<!cls)\.__annotations__"
        r"|get_(type_hints|annotations)\((?!cls\b)"
    )
    sources = bytecode._list_sources(package)
    assert [path for path in sources if reading.search(path.read_text())] == []
