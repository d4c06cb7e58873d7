"""Each `swarm` command in a code block of the manual exists, with the flags that it shows."""

import re
import shlex
from importlib import import_module

import pytest

from cli.main import TABLES
from cli.parsing import flags
from proto.errors import SwarmError
from tests.support.packages import ROOT

PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
_BLOCK = re.compile(r"^```(?:sh|console|)\n(.*?)^```\n|^```.*?^```\n", re.MULTILINE | re.DOTALL)
_CALL = re.compile(r"(?:^|^\w*[#$] |[|;&(] *)swarm (.*)", re.MULTILINE)
_ROOT_OPTIONS = {"-H", "--host", "-c", "--context"}


def commands_in(text):
    """Yield the words after `swarm` of each command in a page's shell blocks."""
    for block in _BLOCK.findall(text):
        for line in _CALL.findall(block.replace("\\\n", " ")):
            lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
            lexer.whitespace_split = True
            words = []
            for word in lexer:
                if word and set(word) <= set(lexer.punctuation_chars):
                    break
                words.append(word)
            yield words


def fault_of(words):
    """Return what is wrong with a command line; "" if nothing is."""
    while words and words[0] in _ROOT_OPTIONS:
        words = words[2:]
    table = "swarm"
    while True:
        if words[:1] in (["help"], ["--help"], ["--version"]):
            return ""
        entry = TABLES[table].get(words[0]) if words else None
        if entry is None:
            return "no such command"
        words, table = words[1:], entry.name
        if entry.module:
            break
    spec = getattr(import_module(f"cli.{entry.module}"), entry.name)
    # Values are not parsed: they may be placeholders, or name files that only the reader has.
    known = [flag._replace(parse=str) if flag.kind else flag for flag in spec.flags]
    try:
        _, rest = flags.parse(words, known, interspersed=spec.interspersed)
    except SwarmError as error:
        return error.message
    if len(rest) < spec.least or (spec.most is not None and len(rest) > spec.most):
        return f"wrong number of arguments: {rest}"
    is_nested = entry.module == "commands.setup.lab" and "swarm" in rest
    return fault_of(rest[rest.index("swarm") + 1 :]) if is_nested else ""


@pytest.mark.capability("documented commands")
def test_commands_and_flags_exist():
    """Also in blocks that no test runs."""
    commands = [(page.name, words) for page in PAGES for words in commands_in(page.read_text())]
    assert len(commands) > 150
    faults = [(name, shlex.join(words), fault_of(words)) for name, words in commands]
    assert [fault for fault in faults if fault[-1]] == []


@pytest.mark.parametrize(
    "line",
    [
        "swarm service fly web",
        "m1# swarm service ls --wide",
        "echo x | swarm secret create --nope x -",
        "swarm -H ssh://node service create \\\n    --nope web:1",
        "swarm lab exec m1 swarm node fly",
        "swarm service rm",
    ],
)
def test_mistakes_are_found(line):
    """Behind prompts, pipes, continued lines and `lab exec`."""
    (words,) = commands_in(f"```sh\n{line}\n```\n")
    assert fault_of(words)
