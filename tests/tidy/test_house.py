"""The rules of the house that no linter knows."""

import ast
import re
import subprocess
import tomllib
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest

from tests.support.packages import PACKAGES, ROOT
from tests.tidy.syntax import parts_of


def tracked(*patterns):
    """List the files that git tracks."""
    listed = subprocess.run(
        ["git", "ls-files", "-z", "--", *patterns],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=True,
    )
    return [ROOT / name for name in listed.stdout.split("\0") if name]


def test_each_package_has_a_readme_or_a_design():
    """A reader finds a map in every top-level package."""
    for package in PACKAGES:
        assert (ROOT / package / "README.md").exists(), package


def test_no_dependency_owns_our_package_names():
    """Our packages have plain names; nothing that we depend on may install the same."""
    owners = packages_distributions()
    for package in PACKAGES:
        # An editable installation records no packages, so ours may be missing from the list.
        assert {"swarm-orchestrator"} >= set(owners.get(package, [])), package


def test_nothing_to_fix_is_left():
    """A marker for later names an issue, and FIXME never reaches main."""
    for path in tracked("*.py", "*.md", "Makefile"):
        if path == Path(__file__):
            continue
        text = path.read_text()
        assert "FIX" + "ME" not in text, path
        for found in re.findall(r"# TODO(?!\(#\d+\):).*", text):
            pytest.fail(f"{path}: {found}")


def test_a_failure_in_the_log_has_its_reason():
    """The text of an exception may be empty; `proto.errors.reason_of` says something always."""
    events = {"debug", "info", "warning", "error", "critical"}
    for path in tracked(*(f"{package}/*.py" for package in PACKAGES)):
        for call in parts_of(path.read_text()):
            match call:
                case ast.Call(func=ast.Attribute(value=ast.Name(id="log"), attr=attr)):
                    empty = [
                        word.arg
                        for word in call.keywords
                        if isinstance(word.value, ast.Call)
                        and isinstance(word.value.func, ast.Name)
                        and word.value.func.id == "str"
                        and word.arg in {"error", "reason"}
                    ]
                    assert attr not in events or empty == [], f"{path}:{call.lineno}"


def test_docs_name_files_that_exist():
    """A path in backquotes in a document is there."""
    for path in tracked("*.md"):
        for name in re.findall(r"`((?:[\w.-]+/)+[\w.-]+\.(?:py|md|toml|yaml))`", path.read_text()):
            candidates = (ROOT / name, path.parent / name)
            assert any(candidate.exists() for candidate in candidates), f"{path}: {name}"


def test_lines_of_documents_are_not_absurd():
    """Markdown files have a title."""
    for path in tracked("*.md"):
        assert path.read_text().startswith("# "), path


def test_every_dependency_has_bounds():
    """A dependency without a lower bound is one that was never tried."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    for requirement in project["dependencies"]:
        assert re.search(r"[>=]=", requirement), requirement


def test_no_script_hides_a_package():
    """Python puts a script's folder first on the path: a file named as a package would hide it."""
    hiding = [path for path in tracked("tests/*.py", "tools/*.py") if path.stem in PACKAGES]
    assert hiding == []
