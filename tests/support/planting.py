"""Plants a mistake in a function, in memory, to see whether tests notice it."""

import __future__

import contextlib
import inspect
import textwrap
from types import CodeType


class StaleMistakeError(LookupError):
    """The function no longer has the text that the mistake replaces."""


def compile_mistake(function, old, new):
    """Return a function's code with each occurrence of a text replaced."""
    source = textwrap.dedent(inspect.getsource(function))
    if old not in source:
        raise StaleMistakeError(f"{function.__qualname__} no longer contains {old!r}")
    flags = __future__.annotations.compiler_flag
    module = compile(source.replace(old, new), "<mistake>", "exec", flags)
    return next(_find_code(module, function.__name__))


def _find_code(outer, name):
    """Yield the code of functions with a name. A generic one is inside that of its parameters."""
    for value in outer.co_consts:
        if isinstance(value, CodeType):
            yield from [value] if value.co_name == name else _find_code(value, name)


@contextlib.contextmanager
def plant_mistake(function, old, new):
    """Let all callers of a function run it with the mistake."""
    original, function.__code__ = function.__code__, compile_mistake(function, old, new)
    try:
        yield
    finally:
        function.__code__ = original
