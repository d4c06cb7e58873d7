"""mkdocs hooks: reference pages generated from the programs, and copies of linked files."""

from __future__ import annotations

import html
import json
import re
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

from cli.main import TABLES
from engine.consistency.attempts import Kind
from engine.gate.route import Audience, Route
from engine.routes.openapi_document import openapi_document
from engine.server.app import ROUTES
from gotext.units import binary_size
from node.settings.configtext import default_text
from node.settings.options import make_parser
from proto.services import choices
from proto.version import swarm_version

ROOT = Path(__file__).parents[1]

_COMMANDS_INTRO = """\
# Command reference

All commands and options of `swarm`, as `--help` shows them. [The command line](cli.md) covers
contexts, filters, formatting and exit codes.
"""
_OPTIONS_INTRO = """\
# Daemon options

These are the keys of `/etc/swarm/swarmd.toml`, as `swarmd --print-config` prints them.
`swarmd --help` lists the matching flags. See also [Configuration](daemon.md#configuration).
"""
_LABELS_INTRO = """\
# Labels

Swarm stores the settings that Docker's API lacks in labels. `swarm` has flags for most; with the
`docker` client use `--label`, and in a stack file `deploy.labels`. They are service labels, except:

- `swarm.drain.order` and [`swarm.builder`](build.md#building-on-another-node) are node labels, and
  `swarm.volume.*` are volume labels in a mount.
- `swarm.catalog`, `swarm.outage.wait`, `swarm.preemption`, `swarm.rebalance.joined` and
  `swarm.volume.trash` are cluster labels, which
  `swarm update` sets.
- `swarm.placement.strategy` also applies to the cluster, and `swarm.versions.kept` to secrets and
  configs.
"""
_OTHER_LABELS = """
These labels have a syntax of their own:

| Label | Example | Description |
|---|---|---|
| `swarm.autoscale` | `min=2,max=10,cpu=70%` | [Autoscaling](placement.md#autoscaling) |
| `swarm.depends.on` | `db=healthy,cache` | [Startup order](services.md#startup-order) |
| `swarm.job.schedule` | `*/5 * * * *` | The schedule of a [cron job](services.md#cron-jobs) |
| `swarm.job.zone` | `Europe/Berlin` | The time zone of that schedule |
| `swarm.public-address` | `192.0.2.1` | A node's addresses for [visitors](proxy.md) |
| `swarm.route`, `swarm.route.NAME` | `example.com:8000` | [HTTPS routes](proxy.md#routes) |
| `swarm.update.steps` | `1,pause,50%` | [Updating in steps](services.md#updating-in-steps) |

[Devices and privileges](services.md#devices-and-privileges) and
[`swarm.api.*`](access.md#api-access-for-services) are container labels.
"""
_ENDPOINTS_INTRO = """\
# Endpoint reference

Every request of the [API](api.md). Each path also works below a version, such as `/v1.47`.

| Column | Meaning |
|---|---|
| Action | The name of the permission, and of the request in the [audit log](audit.md). |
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

The [OpenAPI document](openapi.json) has the schemas of their requests and responses."""


def _cell(text: str) -> str:
    return html.escape(text, quote=False).replace("|", r"\|").replace("*", r"\*")


def _commands(table: str, words: str, depth: int) -> Iterator[str]:
    for name, entry in sorted(TABLES[table].items()):
        if entry.hidden:
            continue
        yield f"\n{'#' * depth} {words} {name}\n\n{entry.summary}.\n"
        if not entry.module:
            yield from _commands(entry.name, f"{words} {name}", depth + 1)
            continue
        spec = getattr(import_module(f"cli.{entry.module}"), entry.name)
        yield f"```text\n{words} {name} {spec.usage}\n```\n"
        if spec.flags:
            yield "| Option | Value | Description |\n|---|---|---|"
        for flag in sorted(spec.flags, key=lambda flag: flag.name):
            yield f"| `{flag.display()}` | {_cell(flag.kind)} | {_cell(flag.help)} |"


def _labels() -> Iterator[str]:
    yield _LABELS_INTRO
    yield "| Label | Values (default first) | Description |\n|---|---|---|"
    rules = [one for one in vars(choices).values() if isinstance(getattr(one, "label", 0), str)]
    for rule in sorted(rules, key=lambda rule: rule.label):
        match rule:
            case choices.Choice():
                values = ", ".join(rule.words)
            case choices.Period():
                values = f"{rule.default_seconds:.0f}s, up to {rule.seconds_max:.0f}s"
            case choices.Count(_, default, least, most):
                values = f"{default}, from {least} to {most}"
            case choices.Percentage():
                values = f"{rule.default_percent:g}%, up to 100%"
            case _:
                values = "not set"
        yield f"| `{rule.label}` | {values} | {_cell(rule.meaning)} |"
    yield _OTHER_LABELS


def _retried(route: Route) -> str:
    if route.retry is None:
        return ""
    if route.retry is Kind.ONCE:
        return "no"
    return "yes" if route.is_once is None else "depends on the query"


def _endpoints() -> Iterator[str]:
    routes = sorted(ROUTES, key=lambda route: (route.pattern, route.method))
    yield _ENDPOINTS_INTRO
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
        yield f"\n### `{route.method} {route.pattern}`\n\n{route.doc.summary}\n"
        if route.audience is not Audience.AUTHORIZED:
            yield f"Allowed callers on port 2377: {route.audience.value}.\n"
        yield from (f"- `{name}`: {text}" for name, text in route.doc.query.items())
        yield from (f"- Header `{name}`: {text}" for name, text in route.doc.headers.items())


def _source_link(page: File) -> re.Pattern[str]:
    """Return the pattern of a page's links that leave `docs`: the way to `docs`, and the path."""
    depth = page.src_uri.count("/")
    return re.compile(rf"\]\(((?:\.\./){{{depth}}})\.\./([\w./-]+)")


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the reference, and as plain text each file outside of `docs` that a page links to."""
    linked = {
        path
        for page in files.documentation_pages()
        for _, path in _source_link(page).findall(page.content_string)
    }
    made = {
        "commands.md": "\n".join((_COMMANDS_INTRO, *_commands("swarm", "swarm", 2))),
        "options.md": f"{_OPTIONS_INTRO}\n```toml\n{default_text(make_parser())}```\n",
        "endpoints.md": "\n".join(_endpoints()),
        "openapi.json": json.dumps(openapi_document(ROUTES, swarm_version()), indent=1),
        "labels.md": "\n".join(_labels()),
        **{f"source/{path}.txt": (ROOT / path).read_text() for path in sorted(linked)},
    }
    for name, content in made.items():
        files.append(File.generated(config, name, content=content))
    return files


def on_page_markdown(markdown: str, page: Page, **_others: object) -> str:
    """Let links to source files lead to their copies."""
    return _source_link(page.file).sub(r"](\1source/\2.txt", markdown)
