"""States have their colours on a terminal, and nowhere else."""

from __future__ import annotations

import pytest

from cli.formats.task import VIEW
from cli.output.colours import colour_of
from cli.output.views import render
from cli.program import Console

ROW = dict.fromkeys(VIEW.headers, "x") | {"CurrentState": "Failed 2 minutes ago"}


@pytest.mark.parametrize(
    ("field", "text", "colour"),
    [
        ("CurrentState", "Running 3 seconds ago", "green"),
        ("CurrentState", "Shutdown 3 seconds ago", ""),
        ("Status", "Down", "red"),
        ("Replicas", "3/3", ""),
        ("Replicas", "1/3 (max 1 per node)", "yellow"),
        ("Replicas", "0/3", "red"),
        ("Name", "failed", ""),
    ],
)
def test_colours(field: str, text: str, colour: str) -> None:
    """What is wrong is red, what is on its way yellow."""
    assert colour_of(field, text) == colour


def test_colours_keep_the_table() -> None:
    """Without its codes a coloured table is the plain one; a cell cannot bring codes of its own."""
    row = ROW | {"_Name": "a\x1b[31mb"}
    coloured = render(VIEW, [row], in_colour=True)
    assert "\x1b[31mFailed 2 minutes ago\x1b[0m" in coloured
    assert "a\\x1b[31mb" in coloured
    assert coloured.replace("\x1b[31m", "").replace("\x1b[0m", "") == render(VIEW, [row])


@pytest.mark.parametrize(
    ("is_terminal", "environment", "expected"),
    [
        (True, {"TERM": "xterm"}, True),
        (False, {"TERM": "xterm"}, False),
        (True, {"TERM": "xterm", "NO_COLOR": "1"}, False),
        (True, {"TERM": "xterm", "NO_COLOR": ""}, True),
        (True, {"TERM": "dumb"}, False),
    ],
)
def test_who_gets_colours(
    monkeypatch: pytest.MonkeyPatch,
    *,
    is_terminal: bool,
    environment: dict[str, str],
    expected: bool,
) -> None:
    """A terminal does, unless its user has set NO_COLOR."""
    monkeypatch.delenv("NO_COLOR", raising=False)
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr("sys.stdout.isatty", lambda: is_terminal)
    assert Console("unix:///x").has_colours == expected
