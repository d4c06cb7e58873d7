"""Reads an input chain of nftables or firewalld as `InputRule`s. Pure.

Source of the JSON format: libnftables-json(5).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache
from typing import Any, get_args

import msgspec
from msgspec.structs import replace

from overlay.hostfirewall.denials.rules import (
    PROTOCOL_NAMES,
    PROTOCOLS,
    InputChain,
    InputRule,
    Match,
    Verdict,
)
from overlay.hostfirewall.nftables import ChainHead

_ListSet = Callable[[str], list[Any] | None]
_Condition = tuple[Any, Any, bool]
"""What is compared, with which value or set, and whether it has to differ."""


def read_input(head: ChainHead, list_json: Callable[[str], str]) -> InputChain:
    """Read a chain and those it jumps to. Sets of addresses, which may be large, are read later."""

    def list_items(kind: str, name: str, member: str) -> list[Any]:
        listing = list_json(f"list {kind} {head.family} {head.table} {name}")
        return [item[member] for item in msgspec.json.decode(listing)["nftables"] if member in item]

    @cache
    def list_set(name: str, kind: str = "set") -> list[Any] | None:
        (found,) = list_items(kind, name, kind)
        is_changing = any(flag in found.get("flags", ()) for flag in ("dynamic", "timeout"))
        return None if is_changing else list(found.get("elem", ()))

    def list_texts(name: str) -> tuple[str, ...] | None:
        elements = list_set(name)
        return None if elements is None else tuple(map(_format_value, elements))

    rules: dict[str, list[InputRule]] = {}
    pending = [head.name]
    while pending:
        if (name := pending.pop()) not in rules:
            rules[name] = [
                rule
                for listed in list_items("chain", name, "rule")
                if not listed.get("comment", "").startswith("swarmd ")
                for rule in _read_rule(listed["expr"], list_set, lambda x: list_set(x, "map"))
            ]
            pending += (rule.target for rule in rules[name] if rule.target)
    return InputChain(head.name, head.family, rules, list_texts)


def _read_rule(  # noqa: C901 -- a case for each statement
    statements: list[Any], list_set: _ListSet, list_map: _ListSet
) -> Iterator[InputRule]:
    """Yield a rule; one for each element of its verdict map, or of a set of concatenations."""
    alternatives: list[list[_Condition]] = [[]]
    outcomes: list[tuple[list[_Condition], Any]] = []
    has_rate = False
    for statement in statements:
        if not isinstance(statement, dict):
            return  # An extension of iptables.
        ((kind, body),) = statement.items()
        if kind == "match" and body["op"] in {"==", "in", "!=", "<", "<=", ">", ">="}:
            options = _split_match(body, list_set)
            alternatives = [[*known, *added] for known in alternatives for added in options]
        elif kind == "vmap":
            data = body["data"]
            entries = list_map(data[1:]) if isinstance(data, str) else data["set"]
            outcomes = [(_pair(body["key"], key), outcome) for key, outcome in entries or ()]
        elif kind in get_args(Verdict):
            outcomes = [([], statement)]
        elif kind == "limit" and isinstance(body, dict) and not body.get("inv"):
            has_rate = True  # Clients within it pass. Those above it are not told apart.
        elif kind not in {"counter", "log"}:
            return
    for keys, outcome in outcomes:
        ((verdict, body),) = outcome.items()
        if verdict not in get_args(Verdict) or (has_rate and verdict not in {"accept", "return"}):
            continue
        for conditions in alternatives:
            target = body["target"] if verdict in {"jump", "goto"} else ""
            rule: InputRule | None = InputRule(verdict, target)
            for condition in (*conditions, *keys):
                rule = rule and _narrow(rule, condition, list_set)
            if rule and rule.protocols:
                yield rule


def _split_match(match: dict[str, Any], list_set: _ListSet) -> list[list[_Condition]]:
    left, right, operator = match["left"], match["right"], match["op"]
    if operator[0] in "<>":
        if not isinstance(right, int):
            return []
        step = "=" not in operator
        right = {"range": [0, right - step] if operator[0] == "<" else [right + step, 0xFFFF]}
    if not isinstance(left, dict) or "concat" not in left:
        return [[(left, right, operator == "!=")]]
    elements = None if operator == "!=" else _list_values(right, list_set)
    return [_pair(left, element) for element in elements or ()]


def _pair(key: Any, element: Any) -> list[_Condition]:
    element = _unwrap(element)
    if "concat" in key:
        return [(*pair, False) for pair in zip(key["concat"], element["concat"], strict=True)]
    return [(key, element, False)]


def _unwrap(element: Any) -> Any:
    """Return the value of an element that has a comment or a counter."""
    return element["elem"]["val"] if isinstance(element, dict) and "elem" in element else element


def _list_values(right: Any, list_set: _ListSet) -> list[Any] | None:
    if isinstance(right, str) and right.startswith("@"):
        return list_set(right[1:])
    values = right.get("set", right) if isinstance(right, dict) else right
    return values if isinstance(values, list) else [values]


def _format_value(element: Any) -> str:
    value = _unwrap(element)
    if isinstance(value, dict) and "prefix" in value:
        return f"{value['prefix']['addr']}/{value['prefix']['len']}"
    is_range = isinstance(value, dict) and "range" in value
    return "-".join(map(str, value["range"])) if is_range else str(value)


def _narrow(  # noqa: C901, PLR0911, PLR0912 -- a table
    rule: InputRule, condition: _Condition, list_set: _ListSet
) -> InputRule | None:
    """Add one condition; return None if no new connection meets it, or it cannot be repeated."""
    left, right, is_negated = condition
    if not isinstance(left, dict) or not left.keys() & {"payload", "meta", "ct", "fib", "&"}:
        return None
    if "&" in left:
        is_flags = left["&"][0] == {"payload": {"protocol": "tcp", "field": "flags"}}
        is_met = right in ("syn", ["syn"]) and "syn" in str(left["&"][1])
        is_known = is_flags and (is_met or not is_negated)
        return rule if is_known and is_met != is_negated else None
    (body,) = left.values()
    header, field = (
        body.get("protocol", ""),
        body.get("field") or body.get("key") or body.get("result"),
    )
    if header in PROTOCOLS:
        rule = replace(rule, protocols=rule.protocols & {header})
    elif header not in {"", "ip", "ip6", "th"}:
        return None
    key = f"{header} saddr" if field == "saddr" else f"ct original {header} daddr"
    if field in {"saddr", "daddr"} and header and str(right).startswith("@"):
        return replace(rule, matches=(*rule.matches, Match(key, right[1:], is_negated)))
    elements = _list_values(right, list_set)
    if elements is None:
        return None
    values = tuple(map(_format_value, elements))
    match field:
        case "l4proto" | "protocol" | "nexthdr" if field != "protocol" or header:
            kinds = {PROTOCOL_NAMES.get(value, value) for value in values}
            kept = rule.protocols - kinds if is_negated else rule.protocols & kinds
            rule = replace(rule, protocols=kept)
            if not header:
                return rule
            found = Match("meta nfproto", ("ipv6" if header == "ip6" else "ipv4",))
        case "dport":
            spans = tuple((int(v.partition("-")[0]), int(v.rpartition("-")[2])) for v in values)
            if is_negated:
                return replace(rule, spared_ports=(*rule.spared_ports, *spans))
            return replace(rule, ports=spans) if spans else None
        case "state" | "flags" | "type" if field != "type" or body.get("flags") == ["daddr"]:
            return rule if {"new", "syn", "local"}.isdisjoint(values) == is_negated else None
        case "saddr" | "daddr" if header:
            found = Match(key, values, is_negated)
        case "iif" | "iifname":
            found = Match("iifname", tuple(f'"{value}"' for value in values), is_negated)
        case "nfproto":
            found = Match("meta nfproto", values, is_negated)
        case _:
            return None
    return replace(rule, matches=(*rule.matches, found))
