"""Writes help and usage in the format of Docker's client. A `path` is the words after `swarm`."""

from __future__ import annotations

import textwrap
from collections.abc import Sequence

from cli.help_sections import DESTRUCTIVE, SECTIONS
from cli.parsing.flags import Flag
from cli.program import Entry, Spec, Tables
from proto.text import did_you_mean

_WIDTH = 80
_COLUMN_MAX = 38


def name_command(path: Sequence[str]) -> str:
    """Return a command as a user types it."""
    return " ".join(["swarm", *path])


def point_to_help(path: Sequence[str]) -> str:
    """Return the last line of a message about a wrong command line."""
    return f"Run '{name_command(path)} --help' for more information"


def format_usage(path: Sequence[str], spec: Spec) -> str:
    """Return the usage of a command."""
    return f"Usage:  {name_command(path)} {spec.usage}".rstrip()


def format_hint(path: Sequence[str], spec: Spec) -> str:
    """Return the usage of a command and where its help is, for an error message."""
    return f"{format_usage(path, spec)}\n\n{point_to_help(path)}"


def format_command(path: Sequence[str], spec: Spec, summary: str) -> str:
    """Return the help of a command."""
    options = [f"Options:\n{_format_flags(spec.flags)}"] if spec.flags else []
    return "\n\n".join([format_usage(path, spec), summary, *options])


def format_group(
    tables: Tables, path: Sequence[str], group: Entry, global_flags: Sequence[Flag]
) -> str:
    """Return the help of a group, or of the whole program, without importing its commands."""
    table, name = tables[group.name], name_command(path)
    shown = [member for member, entry in table.items() if not entry.hidden]
    width = max(map(len, shown)) + 2
    sections = {"Commands": shown} if path else {k: v.split() for k, v in SECTIONS.items()}
    parts = [f"Usage:  {name} COMMAND", group.summary]
    for title, members in sections.items():
        rows = (f"  {member.ljust(width)}{table[member].summary}" for member in members)
        parts.append("\n".join([f"{title}:", *rows]))
    if not path:
        parts.append(f"Global Options:\n{_format_flags(global_flags)}")
    return "\n\n".join([*parts, f"Run '{name} COMMAND --help' for more information on a command."])


def describe_unknown(tables: Tables, path: Sequence[str], group: Entry, word: str) -> str:
    """Say that a group lacks a command, and which of its own or of another may be meant."""
    shown = [member for member, entry in tables[group.name].items() if not entry.hidden]
    near = did_you_mean(word, [member for member in shown if member not in DESTRUCTIVE])
    if not (near or path or word in DESTRUCTIVE):
        others = [f"swarm {other} {word}" for other, table in tables.items() if word in table]
        near = f"; did you mean {' or '.join(others)}?" if others else ""
    name = name_command(path)
    usage = f"Usage:  {name}\n\n" if path else ""
    return f"swarm: unknown command: {name} {word}{near}\n\n{usage}{point_to_help(path)}"


def _format_flags(flags: Sequence[Flag]) -> str:
    names = []
    for flag in sorted(flags, key=lambda flag: flag.name):
        short = f"-{flag.short}, " if flag.short else "    "
        names.append((f"  {short}--{flag.name} {flag.kind}".rstrip(), flag.help))
    column = min(_COLUMN_MAX, max(len(name) for name, _ in names) + 3)
    lines = []
    for name, text in names:
        first, *more = textwrap.wrap(text, max(20, _WIDTH - column)) or [""]
        if len(name) + 2 > column:
            lines += [name, " " * column + first]
        else:
            lines.append(name.ljust(column) + first)
        lines += [" " * column + line for line in more]
    return "\n".join(lines)
