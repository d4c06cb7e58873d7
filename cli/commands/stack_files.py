"""Reads the files of a stack, and the command `swarm stack config`."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from cli.commands.stack_objects import checked_name
from cli.contentfile import STDIN, given_text, read_content, read_text
from cli.errors import CommandError
from cli.flags import Flags
from cli.program import Console
from proto.text import system_reason
from stack.conversion import Conversion, Wanted
from stack.dotenv import read_dotenv
from stack.loading import DOT_ENV, LoadSettings, Manifest, load
from stack.printing import to_yaml
from stack.variables import Variables


class LoadedStack(NamedTuple):
    """What the files amount to; `texts` has the compose files as they are written, by name."""

    manifest: Manifest
    variables: Variables
    texts: Mapping[str, str]


def _variables(flags: Flags, directory: str) -> Variables:
    """Read the file of variables: that of --env-file, or `.env` where there is one."""
    wanted = flags.text("env-file")
    path = wanted or str(Path(directory) / DOT_ENV)
    if wanted == "none" or (not wanted and not Path(path).exists()):
        return Variables(os.environ)
    return Variables(os.environ, read_dotenv(given_text(path), os.environ, path))


def load_stack(console: Console, flags: Flags) -> LoadedStack:
    """Read the files that the flags name."""
    paths = [path for given in flags.many("compose-file") for path in given.split(",")]
    if not paths:
        raise CommandError("specify a Compose file (with --compose-file)")
    directory = str(Path.cwd() if paths[0] == STDIN else Path(paths[0]).absolute().parent)
    variables = _variables(flags, directory)
    texts: dict[str, str] = {}
    settings = LoadSettings(
        directory=directory,
        home=str(Path.home()),
        variables=variables,
        read=read_text,
        profiles=frozenset(flags.many("profile")),
        expands=not flags.is_on("skip-interpolation"),
        has_dotenv=flags.text("env-file") != "none",
        note_compose_file=texts.__setitem__,
    )
    manifest = load([(path, given_text(path)) for path in paths], settings)
    if variables.used:
        source = flags.text("env-file") or DOT_ENV
        console.warn(f"Variables from {source}: {', '.join(sorted(variables.used))}\n")
    return LoadedStack(manifest, variables, texts)


def config(console: Console, flags: Flags) -> None:
    """Write what the files amount to, and warn about what `deploy` would refuse."""
    manifest = load_stack(console, flags).manifest
    is_expanded = not flags.is_on("skip-interpolation")
    console.write(to_yaml(manifest, is_expanded=is_expanded))
    if is_expanded:
        for fault in Conversion("stack", manifest).faults():
            console.warn(fault)


def check(console: Console, flags: Flags, stack: str) -> None:
    """Refuse files that no cluster would take, without asking one."""
    manifest = load_stack(console, flags).manifest
    if faults := list(Conversion(checked_name(stack), manifest).faults()):
        raise CommandError("\n".join(faults))


def file_contents(
    section: str,
    files: Mapping[str, tuple[Wanted, dict[str, Any]]],
    variables: Mapping[str, str],
) -> dict[str, bytes]:
    """Read the contents of a stack's own secrets or configs, by name.

    Raises:
        CommandError: with a line for each file that cannot be read.
    """
    found: dict[str, bytes] = {}
    problems = []
    for wanted, item in files.values():
        if wanted.body is None or "driver" in item:
            continue
        label = f"{section.removesuffix('s')} {wanted.name}"
        if "content" in item:
            data = item["content"].encode()
        elif "environment" in item:
            data = variables[item["environment"]].encode(errors="surrogateescape")
        else:
            try:
                data = read_content(item["file"])
            except OSError as error:
                problems.append(f"{label}: open {item['file']}: {system_reason(error)}")
                continue
        if found.setdefault(wanted.name, data) != data:
            problems.append(f"{label} is defined more than once, with different contents")
    if problems:
        raise CommandError("\n".join(problems))
    return found
