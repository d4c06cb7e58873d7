"""Parses a router's rule into the alternatives that it matches."""

from __future__ import annotations

import re

import msgspec

from proto.errors import InvalidError
from proto.routing.routes import parse_host

ALTERNATIVES_MAX = 1000
DEPTH_MAX = 20

_STRING = r'`[^`]*`|"(?:[^"\\]|\\.)*"'
_TOKEN = re.compile(rf"&&|\|\||\w+|{_STRING}|\S")
_UNREADABLE = "its rule is not valid"


class Match(msgspec.Struct, frozen=True):
    """One alternative of a rule.

    Attributes:
        host: "" for any host, or for an unknown one.
        prefix: what the path starts with; Traefik compares characters, not segments.
        problem: why no route matches the same requests. Host and prefix then cover more of them.
    """

    host: str = ""
    prefix: str = ""
    problem: str = ""

    def overlaps(self, other: Match) -> bool:
        """Tell whether a request may match both."""
        shorter, longer = sorted((self.prefix, other.prefix), key=len)
        return len({self.host, other.host} - {""}) <= 1 and longer.startswith(shorter)


def parse_rule(rule: str) -> list[Match]:
    """Return the alternatives; a rule that is not valid has one, which may match anything."""
    tokens = _TOKEN.findall(rule)[::-1]
    try:
        matches = _alternatives(tokens, 0)
    except InvalidError as error:
        return [Match(problem=error.message)]
    return [Match(problem=_UNREADABLE)] if tokens else list(dict.fromkeys(matches))


def _take(tokens: list[str], pattern: str) -> str:
    """Remove and return the next token if it matches; otherwise return ""."""
    return tokens.pop() if tokens and re.fullmatch(pattern, tokens[-1]) else ""


def _expect(tokens: list[str], pattern: str) -> str:
    if token := _take(tokens, pattern):
        return token
    raise InvalidError(_UNREADABLE)


def _alternatives(tokens: list[str], depth: int) -> list[Match]:
    found: list[Match] = []
    while True:
        matches = _operand(tokens, depth)
        while _take(tokens, "&&"):
            others = _operand(tokens, depth)
            if len(found) + len(matches) * len(others) > ALTERNATIVES_MAX:
                raise InvalidError(f"its rule has more than {ALTERNATIVES_MAX} alternatives")
            matches = [_both(left, right) for left in matches for right in others]
        found += matches
        if not _take(tokens, r"\|\|"):
            return found


def _operand(tokens: list[str], depth: int) -> list[Match]:
    if depth > DEPTH_MAX:
        raise InvalidError(f"its rule is nested more than {DEPTH_MAX} levels deep")
    if _take(tokens, "!"):
        _operand(tokens, depth + 1)
        return [Match(problem="a negation in a rule has no equivalent")]
    if _take(tokens, r"\("):
        found = _alternatives(tokens, depth + 1)
    else:
        name = _expect(tokens, r"\w+")
        _expect(tokens, r"\(")
        found = [_matcher(name, _expect(tokens, _STRING)[1:-1])]
        while _take(tokens, ","):
            found.append(_matcher(name, _expect(tokens, _STRING)[1:-1]))
    _expect(tokens, r"\)")
    return found


def _matcher(name: str, value: str) -> Match:
    kind = name.lower()
    if kind == "hostregexp" or (kind == "host" and "*" in value):
        return Match(
            problem=f"a pattern in {name} has no equivalent, but a route can have *.DOMAIN"
        )
    if kind in {"host", "hostheader"}:
        try:
            return Match(host=parse_host(value))
        except InvalidError as error:
            return Match(problem=error.message)
    if kind not in {"path", "pathprefix"}:
        return Match(problem=f"the matcher {name} has no equivalent")
    return _path_matcher(name, value)


def _path_matcher(name: str, value: str) -> Match:
    prefix, has_pattern, _ = value.partition("{")
    if not prefix.startswith("/"):
        return Match(problem=f"the path in {name} does not start with /")
    if name.lower() == "path" or has_pattern:
        return Match(prefix=prefix, problem="an exact path or a path pattern has no equivalent")
    return Match(prefix="" if prefix == "/" else prefix)


def _both(left: Match, right: Match) -> Match:
    problem = left.problem or right.problem
    if not left.overlaps(right):
        problem = problem or "its rule needs two hosts or paths at once"
    return Match(left.host or right.host, max(left.prefix, right.prefix, key=len), problem)
