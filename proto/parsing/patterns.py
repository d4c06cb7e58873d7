"""Regular expressions that users write, which have Go's syntax as in Docker. Pure.

Python's own could take years for a short text. Those of the library RE2 need no more than linear
time for any pattern, so nobody can stop a manager with one.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache

from proto.errors import InvalidError


@lru_cache(maxsize=256)
def searcher(pattern: str, *, ignores_case: bool = False) -> Callable[[str], bool]:
    """Return a function that tells whether a text contains a match.

    Raises:
        InvalidError: the pattern is not a regular expression.
    """
    import re2  # type: ignore[import-untyped]  # noqa: PLC0415 -- few services need it

    options = re2.Options()
    options.log_errors = False
    options.case_sensitive = not ignores_case
    try:
        compiled = re2.compile(pattern, options)
    except re2.error as error:
        reason = error.args[0].decode(errors="replace")
        raise InvalidError(f"{pattern!r} is not a valid regular expression: {reason}") from None
    except UnicodeEncodeError:
        raise InvalidError(
            f"{pattern!r} is not a valid regular expression: it is not valid Unicode"
        ) from None
    return lambda text: compiled.search(text) is not None
