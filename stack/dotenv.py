"""Reads `.env`, the file of variables beside a compose file. Pure.

Source: "Env file syntax" of Docker Compose, where such files come from. The files of `env_file` and
of `docker service create --env-file` have another syntax, without quotes: `envfile.py`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from proto.errors import InvalidError
from stack.variables import ExpressionError, Variables, expand

_SKIPPED = re.compile(r"(?:\s+|#[^\n]*)*")
_NAME = re.compile(r"(?:export[ \t]+)?([\w.-]+)[ \t]*(?:([=:])[ \t]*|(?=\n|\Z))")
_VALUE = re.compile(
    r"""
    ' (?P<literal> (?: \\. | [^'\\] )* ) ' [ \t]* (?: \#[^\n]* )? (?= \n | \Z )
    | " (?P<quoted> (?: \\. | [^"\\] )* ) " [ \t]* (?: \#[^\n]* )? (?= \n | \Z )
    | (?P<bare> (?!['"]) [^\n]*? ) (?: [ ]\#[^\n]* )? (?= \n | \Z )
    """,
    re.VERBOSE | re.DOTALL,
)
_ESCAPE = re.compile(r"\\(.)", re.DOTALL)
_ESCAPES = {"n": "\n", "r": "\r", "t": "\t", "\\": "\\", '"': '"', "$": "$$"}
# A dollar sign that begins no expression stands for itself, as in many passwords.
_LONE_DOLLAR = re.compile(r"\$\$|\$(?![_a-zA-Z{])")


def read_dotenv(text: str, environment: Mapping[str, str], path: str) -> dict[str, str]:
    """Return the variables of a file.

    Args:
        text: the content of the file.
        environment: what values may refer to, beside the variables above them; it overrides these.
        path: the name of the file, for messages. They never contain a value, as it may be secret.

    Raises:
        InvalidError: a line is malformed.
    """
    found: dict[str, str] = {}
    known = Variables(environment, found)
    text = text.removeprefix("\ufeff").replace("\r\n", "\n")
    at = _end(_SKIPPED.match(text))
    while at < len(text):
        try:
            at = _read_one(text, at, found, known)
        except InvalidError as error:
            line = text.count("\n", 0, at) + 1
            raise InvalidError(f"{path}:{line}: {error.message}") from None
        at = _end(_SKIPPED.match(text, at))
    return found


def _read_one(text: str, at: int, found: dict[str, str], known: Mapping[str, str]) -> int:
    """Read the variable that begins at a position; return where it ends."""
    name = _NAME.match(text, at)
    if name is None:
        raise InvalidError("invalid variable definition: use NAME=value")
    if name[2] is None:
        return name.end()  # Its value is that of the environment.
    value = _VALUE.match(text, name.end())
    if value is None:
        raise InvalidError(
            f"the value of {name[1]} has an unterminated quote, or text after the closing quote"
        )
    try:
        found[name[1]] = _value_of(value, known)
    except ExpressionError as error:
        raise InvalidError(f"{name[1]} cannot be expanded: {error.message}") from None
    return value.end()


def _end(match: re.Match[str] | None) -> int:
    assert match is not None, "the pattern also matches nothing"
    return match.end()


def _value_of(match: re.Match[str], known: Mapping[str, str]) -> str:
    if match["literal"] is not None:
        return match["literal"].replace("\\'", "'")
    if match["quoted"] is not None:
        text = _ESCAPE.sub(lambda one: _ESCAPES.get(one[1], one[0]), match["quoted"])
    else:
        text = match["bare"].strip()
    return str(expand(_LONE_DOLLAR.sub("$$", text), known))
