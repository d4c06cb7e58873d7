"""What a coroutine cleans up at its end is cleaned up also if it is cancelled while it does so."""

import ast

from tests.support.packages import PACKAGES, ROOT
from tests.tidy.syntax import parts_of

WAITS = (ast.Await, ast.AsyncWith, ast.AsyncFor)


def followed_waits(text):
    """Return the lines on which a `finally` waits before its last statement."""
    return [
        statement.lineno
        for node in parts_of(text)
        if isinstance(node, ast.Try)
        for statement in node.finalbody[:-1]
        if any(isinstance(part, WAITS) for part in ast.walk(statement))
    ]


def test_a_finally_waits_only_at_its_end():
    """A task may be cancelled at any `await`, and what follows in the `finally` is then left out.

    So a peer's next connection once waited for one that was gone. What need not wait comes first;
    what has to come after the wait stands in a `finally` of its own.
    """
    found = [
        f"{path.relative_to(ROOT)}:{line}"
        for package in PACKAGES
        for path in sorted((ROOT / package).rglob("*.py"))
        for line in followed_waits(path.read_text())
    ]
    assert found == []


def test_it_finds_one():
    """The check itself is right."""
    text = "async def f():\n try:\n  pass\n finally:\n  {}\n  {}\n"
    assert followed_waits(text.format("await g()", "h()")) == [5]
    assert followed_waits(text.format("h()", "await g()")) == []
