"""`packaging/programs.toml` lists the programs of a host that Swarm runs."""

import functools
import re

import pytest

from tests.support.packages import PACKAGES, ROOT
from tests.tidy.programs import (
    LIST,
    MOVERS,
    list_module_commands,
    list_script_commands,
    list_unit_commands,
    starts_process,
)
from tests.tidy.test_house import tracked

FILES = {path: set(programs.split()) for path, programs in LIST["files"].items()}
INCLUDED_FUNCTIONS = re.findall(r"(\w+)\(\) \{", (ROOT / "packaging/debian/copies.sh").read_text())


@functools.cache
def find_commands():
    """Return the commands of each file that is listed, or starts a process. Labs are for tests."""
    found = {}
    for path in tracked(*set(PACKAGES) - {"lab"}, "packaging", ":!packaging/debian/rules"):
        name, text = str(path.relative_to(ROOT)), path.read_text()
        if path.is_symlink():
            continue
        if text.startswith("#!/bin/sh"):
            included = INCLUDED_FUNCTIONS if "#COPIES#" in text else ()
            found[name] = [c for c in list_script_commands(text) if c[0] not in included]
        elif path.suffix == ".service":
            found[name] = list_unit_commands(text)
        elif path.suffix == ".py" and (name in FILES or starts_process(text)):
            found[name] = list_module_commands(text)
    return found


def test_each_file_lists_the_programs_that_it_runs():
    """Add what is missing to `[files]`."""
    assert sorted(find_commands()) == sorted(FILES)
    missing = {
        f"{path}: {name}"
        for path, commands in find_commands().items()
        for name, *_ in commands
        if name not in FILES[path]
    }
    assert sorted(missing) == []


def test_each_listed_program_is_used_and_has_one_package():
    """A program that is no longer run leaves the list."""
    unused = [
        f"{path}: {name}"
        for path, names in FILES.items()
        for name in names
        if not re.search(rf"\b{re.escape(name)}\b", (ROOT / path).read_text())
    ]
    assert unused == []
    groups = LIST["packages"].values()
    packaged = [name for group in groups for names in group.values() for name in names.split()]
    assert sorted([*packaged, *LIST["coreutils"]]) == sorted(set().union(*FILES.values()))


def test_coreutils_move_no_data_and_get_only_listed_options():
    """Their two implementations differ, as when the Rust `cat` blocks a pipe's reader."""
    wrong = []
    for path, commands in find_commands().items():
        for name, *words in commands:
            if name in MOVERS or (name == "cp" and not re.fullmatch(r"-\w*l\w*", words[0])):
                wrong.append(f"{path}: {name} moves data")
            elif name in LIST["coreutils"]:
                options = [word.partition("=")[0] for word in words if word.startswith("--")]
                options += [f"-{c}" for word in words if re.match(r"-\w", word) for c in word[1:]]
                wrong += [
                    f"{path}: {name} {o}" for o in {*options} - {*LIST["coreutils"][name].split()}
                ]
    assert wrong == []


def test_the_package_and_the_manual_name_the_packages():
    """Users need those that a base system lacks."""
    control = (ROOT / "packaging/debian/control").read_text()
    relations = re.findall(r"[\w.-]+", control.partition("\nDepends:")[2].split("\nConflicts")[0])
    assert set(LIST["packages"]["installed"]) - set(relations) == set()
    manual = (ROOT / "docs/hosts.md").read_text().partition("## Programs")[2].split("\n## ")[0]
    wanted = [*LIST["packages"]["installed"], *LIST["packages"]["optional"]]
    assert [name for name in wanted if f"`{name}`" not in manual] == []


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ('x="$(a "$(b)")" 2>&1 c | d >"$f" && ! /bin/e # f', "a b c d e"),
        ("case $x in\na | b) c ;;\n*) if d; then e; fi ;;\nesac; f", "c d e f"),
        ("find . -exec a {} + | xargs -n 1 b; env -i X=1 c", "a b c env find xargs"),
        ("f() { a; }\nf; trap 'b' EXIT; sh -c 'c $((1))'; echo 'd; e' \"f | g\"", "a b c sh"),
    ],
)
def test_commands_are_found_in_scripts(script, expected):
    """Patterns, comments, arguments and functions are no programs."""
    assert sorted(name for name, *_ in list_script_commands(script)) == expected.split()


@pytest.mark.parametrize(
    "module",
    [
        'subprocess.run(["cat", path])',
        'command = [*prefix, "cat"]',
        'command = ["sh", "-c", "echo $PID; exec cat"]',
        "option = f\"rclone.program=bash -c 'cat <&{number}'\"",
    ],
)
def test_commands_are_found_in_modules(module):
    """Also where the command is built away from the call that starts it."""
    assert "cat" in [name for name, *_ in list_module_commands(module)]
