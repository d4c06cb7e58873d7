"""Whatever the stock client takes on its command line, `swarm` takes as well."""

from __future__ import annotations

import re
import subprocess
from importlib import import_module
from typing import NamedTuple

import pytest

from cli.main import TABLES
from cli.program import Spec
from tests.support import needs

GROUPS = ("config", "image", "network", "node", "secret", "service", "stack", "swarm", "volume")
# Commands and options that are not here, and why.
LEFT_OUT = {
    "image build": "the stock client has other options with buildx than without",
    "image ls --tree": "an experiment, and images here have one platform",
    "volume update": "changes volumes of a cluster, which need CSI drivers",
    "volume ls --cluster": "the same",
    **dict.fromkeys(
        f"volume create --{name}"
        for name in (
            *("availability", "group", "limit-bytes", "required-bytes", "scope", "secret"),
            *("sharing", "topology-preferred", "topology-required", "type"),
        )
    ),
    # Of older clients, which could also deploy to Kubernetes.
    "--kubeconfig": "",
    "--namespace": "",
    "--orchestrator": "",
}


class Option(NamedTuple):
    """An option as a command line has it."""

    short: str
    has_value: bool


def helped(*command: str) -> str:
    """Return what the stock client says of a command."""
    docker = needs.program("docker")
    return subprocess.run(
        [docker, *command, "--help"], capture_output=True, text=True, check=True, timeout=30
    ).stdout


def spec_of(group: str, name: str) -> Spec | None:
    """Return our declaration of a command; None if there is none."""
    entry = TABLES[group].get(name)
    if entry is None:
        return None
    found = getattr(import_module(f"cli.{entry.module}"), entry.name)
    assert isinstance(found, Spec)
    return found


def takes_flags_behind(group: str, name: str) -> bool:
    """Tell whether the stock client reads a flag behind the first operand as one of its own."""
    command = [needs.program("docker"), "-H", "unix:///none", group, name, "x", "--unheard-of"]
    done = subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, timeout=30
    )
    return "unknown flag: --unheard-of" in done.stderr


def wanting(group: str, name: str) -> list[str]:
    """Return what our command lacks of the stock client's."""
    spec, path = spec_of(group, name), f"{group} {name}"
    if path in LEFT_OUT:
        return []
    if spec is None:
        return [path]
    text = helped(group, name)
    lines = re.findall(r"^  (?:-(\w), |    )--([\w-]+)(?: (\S+))?(?=  |$)", text, re.MULTILINE)
    options = {option: Option(short, bool(kind)) for short, option, kind in lines}
    ours = {flag.name: Option(flag.short, bool(flag.kind)) for flag in spec.flags}
    known = {name for name in options if LEFT_OUT.keys() & {f"--{name}", f"{path} --{name}"}}
    lacking = [
        f"{path} --{option}: {ours.get(option)} instead of {theirs}"
        for option, theirs in options.items()
        if option not in known and ours.get(option) != theirs
    ]
    aliases = re.search(r"Aliases:\n(.*)", text)
    if spec.interspersed != takes_flags_behind(group, name):
        lacking.append(f"{path}: flags behind operands are {spec.interspersed}")
    others = re.findall(rf"docker {group} (\w+)", aliases[1]) if aliases else []
    return lacking + [f"{group} {other}" for other in others if other not in TABLES[group]]


@pytest.mark.parametrize("group", GROUPS)
def test_options(group: str) -> None:
    """Each command has the options of the stock client, and each alias."""
    commands = re.search(r"Commands:\n(.*?)(\n\n|\Z)", helped(group), re.DOTALL)
    assert commands is not None
    names = re.findall(r"^  (\S+)", commands[1], re.MULTILINE)
    assert names
    assert [line for name in names for line in wanting(group, name)] == []
