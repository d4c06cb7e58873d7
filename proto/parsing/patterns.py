"""Regular expressions that users write, which have Go's syntax as in Docker. Pure.

Python's own could take years for a short text. RE2 needs at most the size of a pattern times the
length of the text, which can still be seconds. So a daemon bounds that product with `measure`, or
leaves the pattern to a child process.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Any

from proto.errors import InvalidError

_MEMORY_BYTES_MAX = 1 << 20
"""Also bounds the time for compiling a pattern, to about 50 ms."""


def searcher(pattern: str, *, ignores_case: bool = False) -> Callable[[str], bool]:
    """Return a function that tells whether a text contains a match.

    Raises:
        InvalidError: the pattern is not a regular expression.
    """
    search = _compile(pattern, ignores_case=ignores_case).search
    return lambda text: search(text) is not None


def measure(pattern: str, *, ignores_case: bool = False) -> int:
    """Return a pattern's size: at most so many steps, of about 6 ns, for each byte of a text.

    Raises:
        InvalidError: the pattern is not a regular expression.
    """
    return max(len(pattern), int(_compile(pattern, ignores_case=ignores_case).programsize))


@lru_cache(maxsize=256)
def _compile(pattern: str, *, ignores_case: bool) -> Any:
    import re2  # type: ignore[import-untyped]  # noqa: PLC0415 -- few services need it

    options = re2.Options()
    options.log_errors, options.max_mem = False, _MEMORY_BYTES_MAX
    options.case_sensitive = not ignores_case
    try:
        return re2.compile(pattern, options)
    except re2.error as error:
        reason = error.args[0].decode(errors="replace")
        raise InvalidError(f"{pattern!r} is not a valid regular expression: {reason}") from None
    except UnicodeEncodeError:
        raise InvalidError(
            f"{pattern!r} is not a valid regular expression: it is not valid Unicode"
        ) from None
