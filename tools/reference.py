"""mkdocs hooks: reference pages generated from the programs, and copies of linked files."""

from __future__ import annotations

import html
import re
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

from cli.main import TABLES
from node.configtext import default_text
from node.options import make_parser
from proto import choices

ROOT = Path(__file__).parents[1]
_SOURCE_LINK = re.compile(r"\]\(\.\./([\w./-]+)")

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

Swarm stores the settings that Docker's API lacks in labels. `swarm` has flags for them; with the
`docker` client use `--label`, and in a stack file `deploy.labels`. They are service labels, except:

- `swarm.drain.order` is a node label, and `swarm.volume.*` are volume labels in a mount.
- `swarm.preemption` and `swarm.rebalance.joined` are cluster labels, which `swarm update` sets.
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
| `swarm.update.steps` | `1,pause,50%` | [Updating in steps](services.md#updating-in-steps) |

[Devices and privileges](services.md#devices-and-privileges) are container labels.
"""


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
            case _:
                values = "not set"
        yield f"| `{rule.label}` | {values} | {_cell(rule.meaning)} |"
    yield _OTHER_LABELS


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the reference, and as plain text each file outside of `docs` that a page links to."""
    pages = "".join(page.content_string for page in files.documentation_pages())
    made = {
        "commands.md": "\n".join((_COMMANDS_INTRO, *_commands("swarm", "swarm", 2))),
        "options.md": f"{_OPTIONS_INTRO}\n```toml\n{default_text(make_parser())}```\n",
        "labels.md": "\n".join(_labels()),
        **{f"source/{path}.txt": (ROOT / path).read_text() for path in _SOURCE_LINK.findall(pages)},
    }
    for name, content in made.items():
        files.append(File.generated(config, name, content=content))
    return files


def on_page_markdown(markdown: str, **_others: object) -> str:
    """Let links to source files lead to their copies."""
    return _SOURCE_LINK.sub(r"](source/\1.txt", markdown)
