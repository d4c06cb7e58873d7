"""Writes the pages of `docs/reference` into the directory that is given; `make gen` runs it.

Commands, options and endpoints come from the programs' own tables. Limits, labels and alert rules
have their wording in `tools/tables`, where `{module:NAME}` stands for the value of a constant.
`{module:NAME size}` and `{module:NAME time}` print bytes and seconds with a unit.
`tests/golden/stack/test_keys.py` writes the page of compose keys, by trying each.
"""

from __future__ import annotations

import html
import itertools
import pkgutil
import re
import sys
import tomllib
from collections.abc import Iterable, Iterator, Sequence
from importlib import import_module
from pathlib import Path

import msgspec

from cli.main import TABLES
from engine.consistency.attempts import Kind
from engine.gate.route import Audience, Route
from engine.server.app import ROUTES
from gotext.units import binary_size
from node.settings.configtext import default_text
from node.settings.options import make_parser
from proto.services import choices

NOTICE = "<!-- `make gen` writes this page. Do not edit it. -->"
_PLACEHOLDER = re.compile(r"\{([\w.]+:[\w.]+)(?: (size|time))?\}")
_SIZE_UNITS = (("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10))
_TIME_UNITS = (("day", 86_400), ("hour", 3600), ("minute", 60))

_COMMANDS_INTRO = """\
All commands and options of `swarm`, as `--help` shows them. [The command line](../cli.md) covers
contexts, filters, formatting and exit codes."""
_OPTIONS_INTRO = """\
The keys of [`/etc/swarm/swarmd.toml`](../daemon.md#configuration), as `swarmd --print-config`
prints them. `swarmd --help` lists the matching flags."""
_LABELS_INTRO = """\
Settings that Docker's API lacks are labels, so every client can set them. `swarm` also has flags
for most."""
_LIMITS_INTRO = """\
These limits are built in, unless a row names an option. The number of services, secrets and configs
has none. The source tree also lists [internal timeouts and queues](../../INTERNAL_LIMITS.md)."""
_ALERTS_INTRO = """\
The rules that raise [alerts](../alerts.md). [Planned work](../alerts.md#few-messages) lengthens
the delays."""
_ENDPOINTS_INTRO = """\
Every request of the [API](../api.md). Each path also works below a version, such as `/v1.47`.

| Column | Meaning |
|---|---|
| Action | The name of the permission, and of the request in the [audit log](../audit.md). |
| Runs on | Managers forward requests to the leader, and relay them to the node of a task. \
Requests for a node's own networks, and reads with `consistency=stale`, are not forwarded. |
| Retried | Whether a manager sends the request again if its outcome is unknown after a failover. |
| Consistency | `local`: no quorum is needed. `fresh`: linearizable, or stale with a warning if \
there is no quorum. `quorum`: clients with a certificate need a quorum. `strict`: both. |
| Audited | Whether the audit log records it by default. Denials are always recorded. |

| Request | Action | Runs on | Retried | Consistency | Body limit | Audited |
|---|---|---|---|---|---|---|"""
_OWN_ENDPOINTS_INTRO = """
## Endpoints that Docker's API does not have

`GET /openapi/v1` returns the schemas of their requests and responses."""

type Row = tuple[str, str, str]


class Section(msgspec.Struct, forbid_unknown_fields=True):
    """A table of a file in `tools/tables`."""

    note: str = ""
    rows: list[Row] = []
    choices: list[str] = []


def read_sections(name: str) -> dict[str, Section]:
    """Return the tables of a file in `tools/tables`, by their headings."""
    text = (Path(__file__).parent / "tables" / f"{name}.toml").read_text()
    return msgspec.convert(tomllib.loads(text), dict[str, Section])


def format_number(number: float) -> str:
    """Return a number with separators, and without a fraction if it is whole."""
    return f"{int(number):,}" if number == int(number) else f"{number:g}"


def format_size(size_bytes: int) -> str:
    """Return a size in the largest unit that divides it."""
    for unit, factor in _SIZE_UNITS:
        if size_bytes % factor == 0:
            return f"{size_bytes // factor:,} {unit}"
    return f"{size_bytes:,} bytes"


def format_time(seconds: float) -> str:
    """Return a duration in the largest unit that divides it."""
    for unit, factor in _TIME_UNITS:
        if seconds and seconds % factor == 0:
            return f"{format_number(seconds / factor)} {unit}{'' if seconds == factor else 's'}"
    return f"{format_number(seconds)} s"


def _format_constant(placeholder: re.Match[str]) -> str:
    value = pkgutil.resolve_name(placeholder[1])
    match value, placeholder[2]:
        case _, "size":
            return format_size(value)
        case _, "time":
            return format_time(value)
        case str(), _:
            return value
        case re.Pattern(), _:  # A pattern for names stands for the length of the longest.
            return str(next(n for n in itertools.count(2) if not value.fullmatch("a" * (n + 1))))
        case _:
            return format_number(value)


def fill_constants(text: str) -> str:
    """Replace the placeholders in a text with the values of their constants."""
    return _PLACEHOLDER.sub(_format_constant, text)


def _cell(text: str) -> str:
    return html.escape(text, quote=False).replace("|", r"\|").replace("*", r"\*")


def _table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> Iterator[str]:
    yield f"| {' | '.join(head)} |"
    yield f"|{'---|' * len(head)}"
    yield from (f"| {' | '.join(row)} |" for row in rows)


def _sections(sections: dict[str, Section], *head: str) -> Iterator[str]:
    for heading, section in sections.items():
        yield f"\n## {heading}\n"
        if section.note:
            yield f"{section.note}\n"
        yield from _table(head, ([fill_constants(cell) for cell in row] for row in section.rows))


def _commands(table: str, words: str, depth: int) -> Iterator[str]:
    for name, entry in sorted(TABLES[table].items()):
        if entry.hidden:
            continue
        yield f"\n{'#' * depth} {words} {name}\n\n{entry.summary}."
        if not entry.module:
            yield from _commands(entry.name, f"{words} {name}", depth + 1)
            continue
        spec = getattr(import_module(f"cli.{entry.module}"), entry.name)
        yield f"\n```text\n{f'{words} {name} {spec.usage}'.rstrip()}\n```"
        flags = sorted(spec.flags, key=lambda flag: flag.name)
        if rows := [(f"`{f.display()}`", _cell(f.kind), _cell(f.help)) for f in flags]:
            yield ""
            yield from _table(("Option", "Value", "Description"), rows)


def _options() -> Iterator[str]:
    _head, *options = default_text(make_parser()).split("\n\n")
    rows = []
    for option in options:
        *meaning, setting = (line.removeprefix("# ") for line in option.splitlines())
        key, _, default = setting.partition(" = ")
        rows.append((f"`{key}`", f"`{default}`", _cell(" ".join(meaning))))
    yield ""
    yield from _table(("Key", "Default", "Description"), rows)


def _describe_choice(name: str) -> Row:
    rule = getattr(choices, name)
    match rule:
        case choices.Choice():
            values = ", ".join(f"`{word}`" for word in rule.words)
        case choices.Period():
            values = f"{format_time(rule.default_seconds)}, up to {format_time(rule.seconds_max)}"
        case choices.Count(_, default, least, most):
            values = f"{default}, from {least} to {most:,}"
        case choices.Percentage():
            values = f"{rule.default_percent:g}%, up to 100%"
        case _:
            values = "not set"
    return f"`{rule.label}`", values, _cell(rule.meaning[0].upper() + rule.meaning[1:])


def _labels() -> Iterator[str]:
    sections = read_sections("labels")
    # The default of the writers depends on the mount, so the table has its own row for them.
    placed = {"VOLUME_WRITERS", *(name for part in sections.values() for name in part.choices)}
    sections["Services"].choices = [
        name
        for name, rule in vars(choices).items()
        if isinstance(getattr(rule, "label", None), str) and name not in placed
    ]
    for section in sections.values():
        if section.choices:
            section.rows = sorted([*section.rows, *map(_describe_choice, section.choices)])
    return _sections(sections, "Label", "Values (default first)", "Description")


def _retried(route: Route) -> str:
    if route.retry is None:
        return ""
    if route.retry is Kind.ONCE:
        return "no"
    return "yes" if route.is_once is None else "depends on the query"


def _endpoints() -> Iterator[str]:
    routes = sorted(ROUTES, key=lambda route: (route.pattern, route.method))
    for route in routes:
        limit = route.body.bytes_max
        cells = (
            f"`{route.method} {route.pattern}`",
            f"`{route.action}`",
            route.place.value,
            _retried(route),
            route.consistency.value,
            "none" if limit is None else binary_size(limit),
            "yes" if route.is_recorded else "no",
        )
        yield f"| {' | '.join(cells)} |"
    yield _OWN_ENDPOINTS_INTRO
    for route in routes:
        if route.doc is None:
            continue
        yield f"\n### `{route.method} {route.pattern}`\n\n{route.doc.summary}"
        if route.audience is not Audience.AUTHORIZED:
            yield f"\nAllowed callers on port 2377: {route.audience.value}."
        if route.doc.query or route.doc.headers:
            yield ""
        yield from (f"- `{name}`: {text}" for name, text in route.doc.query.items())
        yield from (f"- Header `{name}`: {text}" for name, text in route.doc.headers.items())


def render_pages() -> dict[str, str]:
    """Return the text of each page, by the name of its file."""
    limits = _sections(read_sections("limits"), "What", "Limit", "Past the limit")
    alerts = _sections(read_sections("alerts"), "Rule", "Raised when", "After")
    pages = {
        "alerts.md": ("Alert rules", _ALERTS_INTRO, alerts),
        "commands.md": ("Commands", _COMMANDS_INTRO, _commands("swarm", "swarm", 2)),
        "endpoints.md": ("Endpoints", _ENDPOINTS_INTRO, _endpoints()),
        "labels.md": ("Labels", _LABELS_INTRO, _labels()),
        "limits.md": ("Limits", _LIMITS_INTRO, limits),
        "options.md": ("Daemon options", _OPTIONS_INTRO, _options()),
    }
    return {
        name: "\n".join((f"# {title}\n\n{NOTICE}\n", intro, *lines, ""))
        for name, (title, intro, lines) in pages.items()
    }


def main() -> None:
    """Write the pages."""
    directory = Path(sys.argv[1])
    directory.mkdir(parents=True, exist_ok=True)
    for name, text in render_pages().items():
        (directory / name).write_text(text)


if __name__ == "__main__":
    main()
