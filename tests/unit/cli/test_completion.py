"""What completion proposes, and how it writes that for a shell."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cli import main
from cli.commands import completion
from cli.commands.services import flags as service_flags
from cli.commands.services import service
from cli.shells import proposals
from cli.shells.proposals import Possibilities, possibilities
from cli.shells.typed import Proposal, Typed, for_bash, for_fish, for_zsh, read_line

BREAKS = "\"'><=;|&(:"


@pytest.mark.parametrize(
    ("line", "typed"),
    [
        ("swarm ", Typed(["swarm"], "")),
        ("swarm service l", Typed(["swarm", "service"], "l")),
        ("a 'b c' d\\ e", Typed(["a", "b c"], "d e")),
        ("a --network=ba", Typed(["a"], "--network=ba", 10)),
        ("a web:", Typed(["a"], "web:", 4)),
        ('a "we b', Typed(["a"], "we b", 0, '"')),
        ("a --name='we", Typed(["a"], "--name=we", 7, "'")),
        ("a '' ", Typed(["a", ""], "")),
        ("a '\\", Typed(["a"], "\\", 0, "'")),
    ],
)
def test_a_line_is_split_as_bash_does(line: str, typed: Typed) -> None:
    """Words end at white space outside quotes; bash keeps what is before the last break."""
    assert read_line(line, BREAKS) == typed


@given(st.text(st.characters(codec="utf-8", categories=["L", "N", "P", "S", "Zs"]), min_size=1))
def test_a_name_is_one_word_to_bash(name: str) -> None:
    """Whatever a name contains, a shell reads it back as the same single word."""
    (written,) = for_bash(Typed([], ""), [Proposal(name)])
    assert shlex.split(written) == [name]


@pytest.mark.parametrize("quote", ["'", '"'])
def test_nothing_ends_an_open_quote(quote: str) -> None:
    """Within quotes only names are proposed that mean nothing there."""
    names = ["a b", "$(x)", "`x`", "a'b", 'a"b', "a\\b", "!!"]
    found = for_bash(Typed([], "", 0, quote), map(Proposal, names))
    assert found == (
        ["a b", "a'b"] if quote == '"' else [name for name in names if "'" not in name]
    )


def test_words_for_the_other_shells() -> None:
    """Each has its own mark between a word and its meaning."""
    words = [Proposal("bb:1", "An image"), Proposal("a\\b")]
    assert for_zsh(words) == ["bb\\:1:An image", "a\\\\b:"]
    assert for_fish(words) == ["bb:1\tAn image", "a\\b\t"]


def ask(*words: str, current: str = "") -> Possibilities:
    """Ask what may follow in `service update` or `service scale`."""
    spec = {"update": service_flags.UPDATE, "scale": service.SCALE.flags}[words[0]]
    usage = {"update": "[OPTIONS] SERVICE", "scale": service.SCALE.usage}[words[0]]
    return possibilities(words[0], usage, spec, words[1:], current, mixed=True)


def test_places() -> None:
    """The declaration of a command says what stands where."""
    assert ask("update") == Possibilities((proposals.SERVICES,))
    assert ask("update", "web").kinds == ()
    assert ask("update", "--network-add").kinds == (proposals.NETWORKS,)
    assert ask("update", current="--network-add=x") == Possibilities(
        (proposals.NETWORKS,), before="--network-add="
    )
    order = (Proposal("start-first"), Proposal("stop-first"))
    assert ask("update", "-d", "--update-order").words == order
    assert ask("update", "--", current="-").words == ()
    assert ask("scale", "web=3") == Possibilities((proposals.SERVICES,), after="=", used=("web",))


def test_flags_are_proposed_once() -> None:
    """A flag that is on the line is left out, unless it may be repeated."""
    words = {
        word.word for word in ask("update", "--image", "a", "--env-add", "b", current="-").words
    }
    assert "--image" not in words
    assert "--env-add" in words


def test_every_operand_is_known() -> None:
    """A word for a kind of object in any usage has a source of names."""
    no_names = {"COMMAND", "ARG", "HOST", "HOST:PORT", "TARGET_IMAGE[:TAG", "SHELL"}
    no_names |= {"LOCAL_PORT:]PORT", "REVISION", "ACTION", "OBJECT", "CODE", "URL"}
    no_names |= {"VULNERABILITY", "WEBHOOK", "REGISTRY", "DOMAIN", "ALERT", "TARGET", "SNAPSHOT"}
    no_names |= {"TEMPLATE", "FOLDER", "WORD"}
    for table, entries in main.TABLES.items():
        for name, entry in entries.items():
            if not entry.module:
                continue
            spec = entry.load()
            usage = spec.usage.partition("\n")[0].removeprefix("[OPTIONS]").split()
            for index, form in enumerate(usage):
                words = {part.strip("[]().-") for part in form.split("|")} - {""}
                if words <= no_names or form == "[--]":
                    continue
                found = proposals.of_operand("", spec.usage, ["x"] * index)
                assert found.kinds or found.words, f"{table} {name}: {form}"


def test_every_kind_has_a_source() -> None:
    """What a usage may name can be asked of the daemon, or is a file."""
    assert {*proposals.OPERANDS.values(), proposals.PLACES} - {proposals.FILES} == set(
        completion.SOURCES
    )


def test_completion_loads_little(tmp_path: Path) -> None:
    """A key press does not wait for the reader of compose files, nor for the template engine."""
    code = (
        "from cli.start import defer_imports; defer_imports();"
        "import io, sys; from cli import main;"
        "sys.stdin = io.TextIOWrapper(io.BytesIO(b' =\\0swarm stack deploy -\\0'));"
        "main.run(['__complete', 'bash']);"
        "print([name for name in ('yaml', 'msgspec', 'gotext.template') if name in sys.modules])"
    )
    done = subprocess.run(
        [sys.executable, "-c", code],
        capture_output=True,
        text=True,
        env={**os.environ, "SWARM_HOST": f"unix://{tmp_path}/none"},
        check=True,
        timeout=30,
    )
    assert "--compose-file" in done.stdout
    assert done.stdout.splitlines()[-1] == "[]"
