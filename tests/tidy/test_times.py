"""No test of the real world asserts that something was quick: on a busy machine nothing is.

Show the same by what load cannot change: set the time that must not be waited for to an hour, count
attempts, packets or events, or wait until something is so, with a deadline that is only there to
end a failure.
"""

import ast

import pytest

from tests.support.packages import ROOT
from tests.tidy.syntax import parts_of

FOLDERS = ("tests/netns", "tests/integration", "tests/conformance")
MEASURING = {
    "tests/integration/raft_node/member.py": "benchmarks print what its commands measure",
}
CLOCKS = {"monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns"}
# A wait that is to run out may be short; one that is not has time for the busiest machine.
RUNS_OUT_SECONDS_MAX = 3.0
DEADLINE_SECONDS_MIN = 30.0


def is_now(node):
    """Tell whether an expression reads a clock: `time.monotonic()`, `loop.time()`."""
    match node:
        case ast.Call(func=ast.Attribute(value=ast.Name(id="time"), attr="time")):
            return False  # a date
        case ast.Call(func=ast.Attribute(attr=attr)):
            return attr in CLOCKS or attr == "time"
    return False


def is_elapsed(node):
    """Tell whether an expression is the time since something."""
    return isinstance(node, ast.BinOp) and isinstance(node.op, ast.Sub) and is_now(node.left)


def at_least(node):
    """Return the expressions that are said to be so large or larger; load makes them larger yet."""
    match node:
        case ast.Compare(left=left, ops=[ast.Gt() | ast.GtE()]):
            return [left]
        case ast.Compare(ops=[ast.Lt() | ast.LtE()], comparators=[right]):
            return [right]
        case ast.FormattedValue(value=value):
            return [value]  # printed, for people
    return []


def short_deadline(node):
    """Return the seconds of a wait that are neither short nor enough; None if there are none."""
    match node:
        case ast.Call(func=ast.Attribute(attr="timeout"), args=[ast.Constant(value=seconds)]):
            pass
        case ast.Call(func=ast.Attribute(attr="wait_for"), args=[_, ast.Constant(value=seconds)]):
            pass
        case ast.keyword(arg="timeout" | "within", value=ast.Constant(value=seconds)):
            pass
        case _:
            return None
    is_short = seconds is not None and RUNS_OUT_SECONDS_MAX < seconds < DEADLINE_SECONDS_MIN
    return seconds if is_short else None


def timed(source):
    """Return what depends on the machine's speed in a test, by line."""
    harmless = {id(one) for node in parts_of(source) for one in at_least(node)}
    found = []
    for node in parts_of(source):
        if is_elapsed(node) and id(node) not in harmless:
            found.append((node.lineno, "measures how long something takes"))
        elif (seconds := short_deadline(node)) is not None:
            found.append((node.lineno, f"waits for {seconds:g} s"))
    return sorted(found)


def test_no_test_depends_on_the_speed_of_the_machine():
    """No elapsed time has an upper bound, and no deadline is one in disguise."""
    found = [
        f"{path.relative_to(ROOT)}:{line} {what}"
        for folder in FOLDERS
        for path in sorted((ROOT / folder).rglob("*.py"))
        if str(path.relative_to(ROOT)) not in MEASURING
        for line, what in timed(path.read_text())
    ]
    assert found == [], (
        "a busy machine makes these fail. A time may be said to be so long at least; a wait that "
        f"is to run out takes {RUNS_OUT_SECONDS_MAX:g} s at most, any other "
        f"{DEADLINE_SECONDS_MIN:g} s at least. This test's file says what to do instead."
    )


def test_the_list_of_exceptions_is_needed():
    """A file that measures nothing any more is taken off the list."""
    assert [path for path in MEASURING if not timed((ROOT / path).read_text())] == []


@pytest.mark.parametrize(
    ("source", "lines"),
    [
        ("assert time.monotonic() - began < 2", 1),
        ("took = loop.time() - began\nassert took < 3", 1),
        ("return Answer(server, time.monotonic() - began)", 1),
        ("assert time.monotonic() - began > 0.2", 0),
        ("assert 0.2 <= time.monotonic() - began", 0),
        ("while time.monotonic() < deadline: pass", 0),
        ("print(f'{time.monotonic() - began:.2f} s')", 0),
        ("create(now=time.time() - 3600)", 0),
        ("async with asyncio.timeout(10): pass", 1),
        ("await eventually(is_up, within=5)", 1),
        ("async with asyncio.timeout(0.5): pass", 0),
        ("subprocess.run(command, timeout=60)", 0),
    ],
)
def test_what_depends_on_speed_is_seen_in_the_syntax(source, lines):
    """Upper bounds and short deadlines are found; lower bounds, dates and output are not."""
    assert len(timed(source)) == lines
