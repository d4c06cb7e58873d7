"""Finds the command that a command line names, checks its flags and arguments, and runs it."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from itertools import dropwhile

from cli import helptext
from cli.errors import CommandError
from cli.parsing.flags import Flag, FlagError, Flags, UnknownFlagError, parse
from cli.program import Console, Entry, Spec, Tables
from proto.version import swarm_version

HELP_FLAG = Flag("help", "", "Show this message", short="h")
GLOBAL_FLAGS = (
    Flag("host", "string", "Daemon socket to connect to (SWARM_HOST, DOCKER_HOST)", "H"),
    Flag(
        "context",
        "string",
        'Name of the context to use (overrides SWARM_HOST, DOCKER_HOST and "swarm context use")',
        "c",
    ),
    Flag("version", "", "Print the version and quit", "v"),
)
_PROGRAM = Entry("", "swarm", "A container orchestrator with Docker Swarm's commands")
_PROJECT_OPTIONS = frozenset({"-f", "--file", "-p", "--project-name", "--env-file", "--profile"})
"""Compose has these before its command."""


def find_command(tables: Tables, words: Sequence[str]) -> tuple[list[str], Entry, list[str]]:
    """Return the words that name a command or else a group, its entry, and the other words."""
    entry, count = _PROGRAM, 0
    while not entry.module and count < len(words) and words[count] in tables.get(entry.name, ()):
        entry, count = tables[entry.name][words[count]], count + 1
    return list(words[:count]), entry, list(words[count:])


def dispatch(words: Sequence[str], basic: Tables, load_all: Callable[[], Tables]) -> None:
    """Run a command line. The tables of all features are loaded only if `basic` lacks it."""
    flags, words = _parse_global_flags(words)
    with contextlib.closing(Console(flags.text("host"), flags.text("context"))) as console:
        if flags.is_on("version"):
            console.line(f"Swarm version {swarm_version()}")
            return
        console.load_tables = load_all
        wants_help = flags.is_on("help") or words[:1] == ["help"]
        words = list(dropwhile("help".__eq__, words))
        tables = basic if find_command(basic, words)[1].module else load_all()
        path, entry, rest = find_command(tables, words)
        while not entry.module and rest:
            flags, rest = _parse_group_flags(path, rest)
            if rest and rest[0] not in tables[entry.name]:
                raise CommandError(helptext.describe_unknown(tables, path, entry, rest[0]))
            wants_help |= flags.is_on("help")
            path, entry, rest = find_command(tables, [*path, *rest])
        if entry.module:
            _run_command(console, path, entry, ["--help"] if wants_help else rest)
        else:
            console.line(helptext.format_group(tables, path, entry, GLOBAL_FLAGS))


def _parse_global_flags(words: Sequence[str]) -> tuple[Flags, list[str]]:
    try:
        return parse(words, (*GLOBAL_FLAGS, HELP_FLAG), interspersed=False)
    except FlagError as error:
        if isinstance(error, UnknownFlagError) and (name := error.name) in _PROJECT_OPTIONS:
            raise FlagError(f"{name} comes after the command, as in swarm up {name}") from error
        raise FlagError(f"{error.message}\n\n{helptext.point_to_help(())}") from error


def _parse_group_flags(path: list[str], words: list[str]) -> tuple[Flags, list[str]]:
    try:
        return parse(words, (HELP_FLAG,), interspersed=False)
    except FlagError as error:
        raise FlagError(f"{error.message}\n\n{helptext.point_to_help(path)}") from error


def _run_command(console: Console, path: list[str], entry: Entry, words: list[str]) -> None:
    spec = entry.load()
    is_taken = any(flag.short == HELP_FLAG.short for flag in spec.flags)
    known = (*spec.flags, HELP_FLAG._replace(short="") if is_taken else HELP_FLAG, *spec.habits)
    try:
        flags, arguments = parse(words, known, interspersed=spec.interspersed)
    except FlagError as error:
        raise FlagError(f"{error.message}\n\n{helptext.format_hint(path, spec)}") from error
    if flags.is_on("help"):
        console.line(helptext.format_command(path, spec, entry.summary))
        return
    _check_count(path, spec, len(arguments))
    console.command = (path, flags)
    spec.run(console, flags, arguments)


def _check_count(path: list[str], spec: Spec, count: int) -> None:
    least, most = spec.least, spec.most
    if least <= count and (most is None or count <= most):
        return
    name = helptext.name_command(path)
    if most == 0:
        hint = helptext.format_hint(path, spec)
        raise CommandError(f"swarm: '{name}' accepts no arguments\n\n{hint}")
    bound = "" if least == most else "at least " if count < least else "at most "
    number = least if count < least or least == most else most
    wants = f"requires {bound}{number} argument{'' if number == 1 else 's'}"
    usage = f"{helptext.format_usage(path, spec)}\n\nSee '{name} --help' for more information"
    raise CommandError(f"swarm: '{name}' {wants}\n\n{usage}")
