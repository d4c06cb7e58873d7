"""Reads the files of a stack, and the command `swarm stack config`."""

from __future__ import annotations

import codecs
import math
import os
import sys
from collections.abc import Callable, Mapping
from functools import cache, partial
from pathlib import Path
from typing import Any, NamedTuple

from cli.commands.stack_objects import checked_name
from cli.contentfile import STDIN, given_text, read_content, read_text
from cli.errors import CommandError
from cli.flags import Flags
from cli.program import Console
from proto.hostaccess import ALLOWABLE
from proto.text import system_reason
from stack.conversion import Conversion, Wanted
from stack.dotenv import OptionalDotenv, read_dotenv
from stack.loading import DOT_ENV, LoadSettings, Manifest, load
from stack.names import undefined_names
from stack.report import LoadError
from stack.variables import Variables
from stack.warnings import warnings_of

DEFAULT_FILES = (
    *("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"),
    *("stack.yml", "stack.yaml", "docker-stack.yml", "docker-stack.yaml"),
)
"""Without --compose-file, the first of these is read. The first four are Docker Compose's."""


class LoadedStack(NamedTuple):
    """What the files amount to; `texts` has the compose files as they are written, by name."""

    manifest: Manifest
    variables: Variables
    texts: Mapping[str, str]


def _variables(console: Console, flags: Flags, directory: str) -> Variables:
    """Return the environment with the file of --env-file, or with `.env` if there is one."""
    wanted = flags.text("env-file")
    if wanted == "none":
        return Variables(os.environ)
    if wanted:
        return Variables(os.environ, read_dotenv(given_text(wanted), os.environ, wanted))
    path = str(Path(directory) / DOT_ENV)
    read = partial(read_text, path, "surrogateescape")
    return Variables(os.environ, OptionalDotenv(read, os.environ, path, cache(_warner(console))))


def _warner(console: Console) -> Callable[[str], None]:
    return lambda message: console.warn(f"warning: {message}")


def _paths(console: Console, flags: Flags) -> list[str]:
    """Return the files that the flags name, or else those in the current directory."""
    paths = [path for given in flags.many("compose-file") for path in given.split(",")]
    if paths:
        return paths
    first = next((name for name in DEFAULT_FILES if Path(name).exists()), None)
    if first is None:
        raise CommandError(
            "specify a Compose file (with --compose-file): the current directory has no "
            f"{DEFAULT_FILES[0]}"
        )
    stem = first.rpartition(".")[0]
    overrides = (f"{stem}.override.{ending}" for ending in ("yml", "yaml"))
    paths = [first, *[name for name in overrides if Path(name).exists()][:1]]
    console.warn(f"Using {' and '.join(paths)}")
    return paths


def load_stack(console: Console, flags: Flags) -> LoadedStack:
    """Read the files of a stack, and print the warnings about them.

    Raises:
        SwarmError: the message has all errors.
    """
    paths = _paths(console, flags)
    directory = str(Path.cwd() if paths[0] == STDIN else Path(paths[0]).absolute().parent)
    variables = _variables(console, flags, directory)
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
        warn=_warner(console),
    )
    try:
        manifest = load([(path, given_text(path)) for path in paths], settings)
    except LoadError as error:
        names = (
            f"service {name}: {reason}"
            for name, service in error.manifest["services"].items()
            for reason in undefined_names(error.manifest, service)
        )
        raise CommandError("\n".join([error.message, *names])) from None
    if variables.used:
        source = flags.text("env-file") or DOT_ENV
        console.warn(f"Variables from {source}: {', '.join(sorted(variables.used))}\n")
    return LoadedStack(manifest, variables, texts)


def config(console: Console, flags: Flags) -> None:
    """Write what the files amount to, and warn about what `deploy` would ignore or refuse."""
    from stack.printing import to_yaml  # noqa: PLC0415 -- a deployment does not need it

    manifest = load_stack(console, flags).manifest
    is_expanded = not flags.is_on("skip-interpolation")
    is_ascii = codecs.lookup(sys.stdout.encoding).name != "utf-8"
    console.write(to_yaml(manifest, is_expanded=is_expanded, is_ascii=is_ascii))
    if is_expanded:
        faults = list(Conversion("stack", manifest, ALLOWABLE).faults())
        for warning in faults or warnings_of(manifest, ALLOWABLE):
            console.warn(warning)


def check(console: Console, flags: Flags, stack: str) -> None:
    """Refuse files that no cluster would take, without asking one."""
    manifest = load_stack(console, flags).manifest
    if faults := list(Conversion(checked_name(stack), manifest).faults()):
        raise CommandError("\n".join(faults))


def file_contents(
    section: str,
    files: Mapping[str, tuple[Wanted, dict[str, Any]]],
    variables: Mapping[str, str],
    bytes_max: float = math.inf,
) -> dict[str, bytes]:
    """Read the contents of a stack's own secrets or configs, by name.

    Raises:
        CommandError: with a line for each file that cannot be read; or they exceed `bytes_max`.
    """
    found: dict[str, bytes] = {}
    problems, size = [], 0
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
        size += len(data)
        if size > bytes_max:
            raise CommandError(
                f"the stack's {section} have more than {bytes_max} bytes: create large ones "
                "separately and declare them as external"
            )
        if found.setdefault(wanted.name, data) != data:
            problems.append(f"{label} is defined more than once, with different contents")
    if problems:
        raise CommandError("\n".join(problems))
    return found
