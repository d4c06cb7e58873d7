"""The syntax trees that the tests of the text share: each text is parsed once in a run."""

import ast
import gc
from functools import cache


@cache
def parts_of(source):
    """Return every part of a module's syntax, in the order of `ast.walk`: the module is first."""
    # Trees have no circles; looking for them took half of the time.
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        return _flatten(ast.parse(source))
    finally:
        if was_enabled:
            gc.enable()


def _flatten(tree):
    """Return what `ast.walk` yields, in half of its time."""
    parts = [tree]
    for node in parts:
        for value in vars(node).values():
            if isinstance(value, ast.AST):
                parts.append(value)
            elif isinstance(value, list):
                parts += [item for item in value if isinstance(item, ast.AST)]
    return tuple(parts)


def find_parts(source, *kinds):
    """Return the parts of a module's syntax that are of some classes."""
    wanted = set(kinds)
    return [node for node in parts_of(source) if type(node) in wanted]
