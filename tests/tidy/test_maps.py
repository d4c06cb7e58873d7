"""The map in each room's README is true, and no two modules import each other."""

import ast
import re
import tomllib
from fnmatch import fnmatch
from graphlib import CycleError, TopologicalSorter

import pytest

from tests.support.packages import PACKAGES, ROOT
from tests.tidy.syntax import parts_of

MODULES = {
    ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
    for package in PACKAGES
    for path in sorted((ROOT / package).rglob("*.py"))
}


def imports_of(path, modules):
    """List the modules of ours that a module imports, for their types alone included."""
    found = set()
    for statement in parts_of(path.read_text()):
        match statement:
            case ast.Import(names=names):
                found.update(alias.name for alias in names)
            case ast.ImportFrom(module=module, names=names):
                inner = {f"{module}.{alias.name}" for alias in names}
                found.update(inner & modules.keys() or {module})
    return found & modules.keys()


def circle_in(modules):
    """Return modules that import each other in a circle, or nothing."""
    graph = {name: imports_of(path, modules) - {name} for name, path in modules.items()}
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return error.args[1]
    return []


def modules_of(layer):
    """Return the modules of a layer as a document or `pyproject.toml` writes it."""
    for sibling in layer.split(" | "):
        room, _, parts = sibling.partition(".{")
        yield from (f"{room}.{part}" for part in parts.rstrip("}").split(", ")) if parts else [room]


def map_of(path):
    """Return the README above a module, and the names that it has in backquotes."""
    folder = next(folder for folder in path.parents if (folder / "README.md").exists())
    quoted = re.findall(r"`([^`\n]+)`", (folder / "README.md").read_text())
    return folder, {name for text in quoted for name in re.split(r"[ ,]+", text)}


def is_on_map(path):
    """Tell whether the README above a module names the module or a folder that it is in."""
    folder, names = map_of(path)
    below = path.relative_to(folder)
    folders = {f"{parent.as_posix()}/" for parent in below.parents}
    return bool(folders & names) or any(
        fnmatch(below.with_suffix("").as_posix(), name.removesuffix(".py")) for name in names
    )


def test_no_modules_import_each_other():
    """What imports each other is one module cut in two: neither is understood alone."""
    assert circle_in(MODULES) == []


def test_a_circle_of_types_is_found(tmp_path):
    """An import for the type checker makes a circle like any other."""
    one, two = tmp_path / "one.py", tmp_path / "two.py"
    one.write_text("from two import B")
    two.write_text("if TYPE_CHECKING:\n    from one import A")
    assert set(circle_in({"one": one, "two": two})) == {"one", "two"}


def test_the_map_of_the_house_shows_the_layers_that_are_checked():
    """README.md shows what `lint-imports` holds, in the same order."""
    tools = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]
    layers = tools["importlinter"]["contracts"][0]["layers"]
    block = (ROOT / "README.md").read_text().partition("## Where things are")[2].split("```")[1]
    shown = [re.split(r" {2,}", line)[0] for line in block.strip().splitlines() if line[0] != " "]
    assert [set(modules_of(line)) for line in shown] == [set(modules_of(line)) for line in layers]


@pytest.mark.parametrize("package", ["engine", "node", "worker"])
def test_package_readme_shows_the_layers_that_are_checked(package):
    """It has the layers of the package's contract, in the same order."""
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]
    (contract,) = (each for each in contracts["contracts"] if each.get("containers") == [package])
    block = (ROOT / package / "README.md").read_text().partition("## Layers")[2].split("```")[1]
    shown = [re.split(r" {2,}", line)[0] for line in block.strip().splitlines() if line[0] != " "]
    assert shown == contract["layers"]


@pytest.mark.parametrize("package", PACKAGES)
def test_each_module_is_on_the_map_of_its_room(package):
    """A newcomer finds each module of a room in its README."""
    paths = [path for path in sorted((ROOT / package).rglob("*.py")) if path.stem != "__init__"]
    missing = [path.relative_to(ROOT).as_posix() for path in paths if not is_on_map(path)]
    assert missing == []


def test_maps_name_no_module_that_is_gone():
    """A module in the README of a room is there."""
    for package in PACKAGES:
        for readme in sorted((ROOT / package).rglob("README.md")):
            _, names = map_of(readme)
            for name in names:
                if re.fullmatch(r"[a-z_]+\.py", name):
                    assert list(readme.parent.rglob(name)), f"{readme.relative_to(ROOT)}: {name}"
