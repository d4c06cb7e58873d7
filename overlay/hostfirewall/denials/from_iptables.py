"""Reads the input chain of iptables and ufw as `InputRule`s. Pure.

Source: iptables-extensions(8); ufw's `after.rules`.
"""

from __future__ import annotations

import re
from collections.abc import Collection

from msgspec.structs import replace

from overlay.hostfirewall.denials.rules import (
    PROTOCOL_NAMES,
    PROTOCOLS,
    InputChain,
    InputRule,
    Match,
    Verdict,
)
from overlay.hostfirewall.iptables import FilterTable

_COMMENT = re.compile(r' -m comment --comment ("(\\.|[^"\\])*"|\S+)')
_RULE = re.compile(r"(?P<matches>.*?) -(?P<way>[jg]) (?P<target>\S+).*")
_OPTION = re.compile(r" (! )?(-\S+)((?: [^-!\s]\S*)*)")
_VERDICTS: dict[str, Verdict] = {
    "ACCEPT": "accept",
    "DROP": "drop",
    "REJECT": "reject",
    "RETURN": "return",
}
# ufw sends some ports, such as SMB's, to its default verdict early, so that they are not logged.
_UNRELATED = re.compile(r"ufw6?-skip-to-policy-.*|SWARM-.*")
_RATES = re.compile(r"--(limit.*|hashlimit-(?!above).*|connlimit-(?!above).*)")


def read_input(table: FilterTable, family: str) -> InputChain:
    """Return the chain INPUT of a filter table."""
    rules = {
        name: [rule for line in lines if (rule := _read_rule(line, family, table.policies))]
        for name, lines in table.lines.items()
    }
    return InputChain("INPUT", family, rules)


def _read_rule(line: str, family: str, chains: Collection[str]) -> InputRule | None:
    parts = _RULE.fullmatch(_COMMENT.sub("", line))
    if parts is None or _UNRELATED.fullmatch(target := parts["target"]):
        return None
    rule: InputRule | None = None
    if target in _VERDICTS:
        rule = InputRule(_VERDICTS[target])
    elif target in chains:
        rule = InputRule("goto" if parts["way"] == "g" else "jump", target)
    for negation, option, value in _OPTION.findall(parts["matches"]):
        rule = rule and _narrow(rule, family, option, value.strip(), is_negated=bool(negation))
    return rule if rule and rule.protocols else None


def _narrow(  # noqa: PLR0911 -- a table
    rule: InputRule, family: str, option: str, value: str, *, is_negated: bool
) -> InputRule | None:
    """Add one condition; return None if no new connection meets it, or it cannot be repeated."""
    keys = {"s": f"{family} saddr", "d": f"ct original {family} daddr"}
    match option:
        case "-m":
            return rule
        case "-p":
            kinds = {PROTOCOL_NAMES.get(value, value)}
            return replace(rule, protocols=PROTOCOLS - kinds if is_negated else PROTOCOLS & kinds)
        case "--dport" | "--dports" | "--ports":
            ends = (text.split(":") for text in value.split(","))
            spans = tuple((int(span[0]), int(span[-1])) for span in ends)
            return replace(rule, spared_ports=spans) if is_negated else replace(rule, ports=spans)
        case "-s" | "-d" | "--src-range" | "--dst-range" if not re.search(r"/.*[.:]", value):
            match = Match(keys[option.lstrip("-")[0]], (value,), is_negated)
        case "-i":
            match = Match("iifname", (f'"{value.replace("+", "*")}"',), is_negated)
        case "--state" | "--ctstate" | "--dst-type":
            return rule if {"NEW", "LOCAL"}.isdisjoint(value.split(",")) == is_negated else None
        case "--tcp-flags":
            examined, wanted = value.split()
            is_met = wanted == ("SYN" if "SYN" in examined else "NONE")
            return rule if is_met != is_negated else None
        case _:
            # Clients within a rate pass. Those above it are not told apart.
            return (
                rule if _RATES.fullmatch(option) and rule.verdict in {"accept", "return"} else None
            )
    return replace(rule, matches=(*rule.matches, match))
