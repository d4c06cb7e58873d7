"""Swarm's rules in chains that were written with `nft`, as by nftables.service. Pure.

The rules go directly into the chain. Their comment names the bridge and has a hash of their text.
Source of the JSON format: libnftables-json(5).
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Any

import msgspec

from overlay.hostfirewall.chains import (
    HOOKS,
    LOCAL_LINKS,
    BaseChain,
    FirewallRule,
    Hook,
    Openings,
    Verdict,
)
from overlay.hostfirewall.firewalld import MEMBERS_POLICY
from overlay.instance import Instance, is_own_table
from proto.routing.proxy import PROXY_UID

_PREFIX = "swarmd "
_VERDICTS: dict[str, Verdict] = {
    "accept": "accept",
    "drop": "drop",
    "reject": "drop",
    "return": "return",
}
_WITH_TCP = frozenset({"tcp", "6", "ip", "ip6"})  # TCP is listed as 6 without /etc/protocols.
_UNCONDITIONAL = frozenset({*_VERDICTS, "jump", "goto", "counter", "log"})


class ChainHead(msgspec.Struct, frozen=True):
    """A base chain as `list chains` shows it."""

    family: str
    table: str
    name: str
    hook: Hook
    has_drop_policy: bool

    @property
    def path(self) -> str:
        """The chain as nft commands name it."""
        return f"{self.family} {self.table} {self.name}"

    @property
    def is_of_iptables(self) -> bool:
        """Whether it is named like a built-in chain of iptables-nft."""
        tables = {"filter", "mangle", "raw", "security"}
        return self.family != "inet" and self.table in tables and self.name == self.hook.upper()

    @property
    def is_of_firewalld(self) -> bool:
        """Whether firewalld manages it; it has a second table while it reloads or panics."""
        return self.table.startswith("firewalld")


def foreign_heads(listing: str) -> list[ChainHead]:
    """Read the filter chains of other programs from the JSON of `list chains`."""
    chains = [item.get("chain", {}) for item in msgspec.json.decode(listing)["nftables"]]
    return [
        ChainHead(one["family"], one["table"], one["name"], one["hook"], one["policy"] == "drop")
        for one in chains
        if one.get("hook") in HOOKS
        and one["type"] == "filter"
        and one["family"] in {"ip", "ip6", "inet"}
        and not is_own_table(one["table"])
    ]


def read_chain(head: ChainHead, list_json: Callable[[str], str]) -> BaseChain:
    """Read a chain and those it jumps to; the whole table may hold very large sets."""
    rules: dict[str, list[FirewallRule]] = {}
    pending = [head.name]
    while pending:
        name = pending.pop()
        if name not in rules:
            listing = list_json(f"list chain {head.family} {head.table} {name}")
            items = msgspec.json.decode(listing)["nftables"]
            rules[name] = [_rule(item["rule"]) for item in items if "rule" in item]
            pending += [target for rule in rules[name] for target in rule.targets]
    return BaseChain(head.name, head.has_drop_policy, rules)


def changes(head: ChainHead, chain: BaseChain, openings: Openings) -> str:
    """Write the transaction that sets the rules in a chain; "" if they are set."""
    wanted = _rules(openings, head.hook)
    stale = removal(head, chain, openings.instance)
    if not wanted or not (stale or chain.drops_by_default):
        return ""
    digest = hashlib.sha256("\n".join(wanted).encode()).hexdigest()[:8]
    owner = f"{_PREFIX}{openings.instance.bridge} {digest}"
    if chain.positions_of(owner) == [chain.position] * len(wanted):
        return ""
    following = chain.foreign[chain.position :]
    command = f"add rule {head.path}"
    if following:
        command = f"insert rule {head.path} position {following[0].handle}"
    return "".join(f'{command} {rule} accept comment "{owner}"\n' for rule in wanted) + stale


def removal(head: ChainHead, chain: BaseChain, instance: Instance) -> str:
    """Write the transaction that removes a daemon's rules from a chain; "" if it has none."""
    return "".join(
        f"delete rule {head.path} handle {rule.handle}\n"
        for rule in chain.rules[chain.name]
        if rule.owner.startswith(f"{_PREFIX}{instance.bridge} ")
    )


def _rules(openings: Openings, hook: Hook) -> list[str]:
    if hook != "forward":
        ports = openings.udp_ports
        udp = [] if ports is None else [f"udp dport {ports[0]}-{ports[1]} ct state untracked"]
        tcp = [f"tcp dport {port}" for port in openings.volume_ports]
        return udp + tcp + _proxy_rules(openings, hook) + _member_rules(openings, hook)
    mesh, names = openings.instance.mesh_link, ", ".join(f'"{name}"' for name in openings.bridges)
    bridges = f"{{ {names} }}" if len(openings.bridges) > 1 else names
    # The networks of dockerd need no exception here, since its own chains see the packet too.
    rules = [
        f"iifname {bridges}",
        f"oifname {bridges} ct state established,related",
        f"oifname {bridges} ct status dnat",
    ]
    if openings.instance.has_peers:
        rules += [
            f'oifname "{mesh}" ct status dnat',
            f'iifname "{mesh}" ct state established,related',
        ]
    return rules


def _member_rules(openings: Openings, hook: Hook) -> list[str]:
    return [
        f"{family} saddr {{ {', '.join(members)} }} tcp dport {openings.format_manager_ports('-')}"
        for family in ("ip", "ip6")
        if hook == "input" and (members := openings.list_members(family))
    ]


def _proxy_rules(openings: Openings, hook: Hook) -> list[str]:
    """Accept the proxy's clients, and its connections, which `overlay.proxy` has checked."""
    if openings.proxy_ports is None:
        return []
    way = "i" if hook == "input" else "o"
    rules = [f'{way}ifname "{link}"' for link in openings.instance.proxy_links]
    if hook == "input":
        return rules + [f"tcp dport {port}" for port in openings.proxy_ports]
    return rules + [f"meta skuid {PROXY_UID}"] * bool(openings.proxy_ports)


def _rule(listed: dict[str, Any]) -> FirewallRule:
    statements = [one for one in listed["expr"] if isinstance(one, dict)]
    kinds = [kind for one in statements for kind in one]
    verdict: Verdict = next((_VERDICTS[kind] for kind in kinds if kind in _VERDICTS), "none")
    targets = [one[kind]["target"] for one in statements for kind in one.keys() & {"jump", "goto"}]
    limits = [_tcp_ports(one["match"]) for one in statements if "match" in one]
    for lookup in (one["vmap"] for one in statements if "vmap" in one):
        # A named map is not read, so it may accept anything.
        is_named = not isinstance(lookup["data"], dict)
        entries: list[Any] = [("", {"accept": None})] if is_named else lookup["data"]["set"]
        verdict = "drop"
        for key, outcome in entries:
            if is_named or _tcp_ports({"op": "==", "left": lookup["key"], "right": key}) != ():
                verdict = "accept" if "accept" in outcome else verdict
                targets += [outcome[kind]["target"] for kind in outcome.keys() & {"jump", "goto"}]
    comment = listed.get("comment", "")
    is_own = comment.startswith(_PREFIX) or MEMBERS_POLICY in listed.get("chain", "")
    matches = (statement["match"] for statement in statements if "match" in statement)
    if is_own and any(map(_matches_source, matches)):
        limits.append(())  # It admits known nodes only.
    return FirewallRule(
        verdict=verdict,
        targets=tuple(targets),
        is_conditional=not _UNCONDITIONAL.issuperset(kinds),
        tcp_ports=min((one for one in limits if one is not None), key=len, default=None),
        owner=comment if comment.startswith(_PREFIX) else "",
        handle=listed["handle"],
    )


def _matches_source(match: dict[str, Any]) -> bool:
    left = match["left"]
    return isinstance(left, dict) and left.get("payload", {}).get("field") == "saddr"


def _tcp_ports(match: dict[str, Any]) -> tuple[tuple[int, int], ...] | None:
    """Return the ports to which a match limits new TCP connections; None if it sets no limit."""
    left, right = match["left"], match["right"]
    if match["op"] not in {"==", "in"} or not isinstance(left, dict) or str(right).startswith("@"):
        return None
    values = right.get("set", [right]) if isinstance(right, dict) else right
    values = values if isinstance(values, list) else [values]
    payload = left.get("payload", {})
    key = payload.get("field") or (left.get("meta") or left.get("ct") or {}).get("key")
    is_excluded = (
        payload.get("protocol") in {"udp", "icmp", "icmpv6", "igmp", "sctp"}
        or (key in {"l4proto", "protocol", "nexthdr"} and not _WITH_TCP & _texts(values))
        or (key == "state" and "new" not in values)
        or (key == "status" and "dnat" in values)
        or (key in {"iif", "iifname"} and all(map(_is_local_link, _texts(values))))
    )
    if is_excluded:
        return ()
    if key != "dport":
        return None
    ranges = [one.get("range") if isinstance(one, dict) else (one, one) for one in values]
    is_plain = all(one and isinstance(one[0], int) for one in ranges)
    return tuple((one[0], one[1]) for one in ranges if one) if is_plain else None


def _texts(values: list[Any]) -> set[str]:
    return {str(value) for value in values}


def _is_local_link(name: str) -> bool:
    return name == "lo" or name.startswith(LOCAL_LINKS)
