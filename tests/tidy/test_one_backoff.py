"""Only `proto/system/backoff.py` makes a pause grow exponentially."""

import ast
import re

import pytest

from tests.support.packages import PACKAGES, ROOT
from tests.tidy.syntax import find_parts

TIME = re.compile(r"pause|delay|backoff|retry|seconds|wait|interval|timeout|sleep", re.IGNORECASE)
NO_BACKOFFS = {"min(2 * seconds, REST_SECONDS_MAX)": "the orchestrator rests by how long it worked"}


def is_factor(node):
    """Tell whether an expression is a number by which a pause might grow."""
    return isinstance(node, ast.Constant) and node.value in {1.5, 2, 3, 4}


def find_multiplied(node):
    """Return the `x` of `2 * x` or `x * 2`; "" for another expression."""
    match node:
        case ast.BinOp(left, ast.Mult(), right) if is_factor(left) or is_factor(right):
            return ast.unparse(right if is_factor(left) else left)
    return ""


def is_power(node):
    """Tell whether an expression is like `2**n` or `1 << n`."""
    match node:
        case ast.BinOp(ast.Constant(1 | 1.5 | 2), ast.Pow() | ast.LShift(), right):
            return not isinstance(right, ast.Constant)
    return False


def grows(node):
    """Tell whether a statement or expression has a form of exponential growth."""
    match node:
        case ast.AugAssign(_, ast.Mult(), value):
            return is_factor(value)
        case ast.Assign([target], ast.BinOp() as value):
            return is_power(value) or find_multiplied(value) == ast.unparse(target)
        case ast.BinOp(left, ast.Mult(), right):
            return is_power(left) or is_power(right)
        case ast.Call(ast.Name("min"), args):
            is_limited = any(getattr(arg, "id", "").endswith("SECONDS_MAX") for arg in args)
            return any(is_power(a) or (is_limited and find_multiplied(a).islower()) for a in args)
        case ast.Assign([target], ast.Call(ast.Name("min"), args)):
            return ast.unparse(target) in map(find_multiplied, args)
    return isinstance(node, ast.Call) and any(map(is_power, node.args))


def find_backoffs(source):
    """Return the lines in which a time grows exponentially."""
    nodes = find_parts(source, ast.AugAssign, ast.Assign, ast.BinOp, ast.Call)
    texts = [(node.lineno, ast.unparse(node)) for node in nodes if grows(node)]
    return sorted({line for line, text in texts if TIME.search(text) and text not in NO_BACKOFFS})


def test_no_backoff_is_written_by_hand():
    """Use `proto.system.backoff`."""
    found = [
        f"{path.relative_to(ROOT)}:{line}"
        for package in PACKAGES
        for path in sorted((ROOT / package).rglob("*.py"))
        if path != ROOT / "proto/system/backoff.py"
        for line in find_backoffs(path.read_text())
    ]
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("source", "is_backoff"),
    [
        ("pause *= 2", True),
        ("delay = delay * 2", True),
        ("self._pause = min(self._pause * 1.5, limit)", True),
        ("f(min(2 * former, DELAY_SECONDS_MAX))", True),
        ("due = now + RETRY_SECONDS * 2.0 ** min(failures, 16)", True),
        ("await asyncio.sleep(2**attempt)", True),
        ("size *= 2", False),
        ("timeout = 2 * heartbeat_seconds", False),
    ],
)
def test_the_usual_forms_are_found(source, is_backoff):
    """Other doublings are left alone."""
    assert bool(find_backoffs(source)) == is_backoff
