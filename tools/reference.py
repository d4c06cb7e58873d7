"""Hooks of mkdocs: pages that are made from the programs, and copies of linked source files."""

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
            yield "| option | value | meaning |\n|---|---|---|"
        for flag in sorted(spec.flags, key=lambda flag: flag.name):
            yield f"| `{flag.display()}` | {_cell(flag.kind)} | {_cell(flag.help)} |"


def _labels() -> Iterator[str]:
    yield "Flags of `swarm` store these settings in labels, which any client can set as well."
    yield "For schedules, steps, autoscaling and dependencies see [Services](services.md).\n"
    yield "| label | values, the default first | meaning |\n|---|---|---|"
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


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the reference, and as plain text each file outside of `docs` that a page links to."""
    pages = "".join(page.content_string for page in files.documentation_pages())
    made = {
        "commands.md": "\n".join(("# Commands", *_commands("swarm", "swarm", 2))),
        "options.md": f"# Options of swarmd\n\n```toml\n{default_text(make_parser())}```\n",
        "labels.md": "\n".join(("# Labels\n", *_labels())),
        **{f"source/{path}.txt": (ROOT / path).read_text() for path in _SOURCE_LINK.findall(pages)},
    }
    for name, content in made.items():
        files.append(File.generated(config, name, content=content))
    return files


def on_page_markdown(markdown: str, **_others: object) -> str:
    """Let links to source files lead to their copies."""
    return _SOURCE_LINK.sub(r"](source/\1.txt", markdown)
