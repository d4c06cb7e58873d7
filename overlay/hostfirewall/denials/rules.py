"""The rules that close a published port which a firewall's input chain denies by name. Pure.

Packets for published ports are forwarded, so no input chain sees them. These rules repeat such a
chain for them, in its order and with its jumps, by the address and port that the client has asked
for. Only a denial that names a port is repeated, and they never apply to the node's own programs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Literal, NamedTuple

import msgspec

from overlay.hostfirewall.chains import Openings
from overlay.kernel.tables import Chain, Rule, chain
from proto.parsing.address import PORT_MAX

PROTOCOLS = frozenset({"tcp", "udp", "sctp"})
PROTOCOL_NAMES = {"6": "tcp", "17": "udp", "132": "sctp"}
Verdict = Literal["accept", "drop", "reject", "return", "jump", "goto"]
Span = tuple[int, int]
# The kernel allows 16 nested jumps, of which the base chain takes one.
_DEPTH_MAX = 14
# Where `overlay.ports.ipv4_only` may listen.
_RELAY_PORT_MIN = 32_768


class Match(NamedTuple):
    """A comparison in nftables' words; `values` may name a set of the firewall."""

    key: str
    values: tuple[str, ...] | str
    is_negated: bool = False


class InputRule(msgspec.Struct, frozen=True):
    """A rule of a firewall that a new connection to a published port can meet.

    A rule with a condition that cannot be repeated, such as an ipset, is left out.

    Attributes:
        target: the chain of a jump or goto.
        ports: the destination ports that it names; empty for any.
        spared_ports: those that it excepts.
    """

    verdict: Verdict
    target: str = ""
    protocols: frozenset[str] = PROTOCOLS
    ports: tuple[Span, ...] = ()
    spared_ports: tuple[Span, ...] = ()
    matches: tuple[Match, ...] = ()

    @property
    def names_ports(self) -> bool:
        """Whether it is for certain ports; a range of all of them is a catch-all."""
        return any(low > 1 or high < PORT_MAX for low, high in self.ports)


class InputChain(NamedTuple):
    """A firewall's input chain.

    Attributes:
        family: "ip", "ip6" or "inet".
        rules: those of all chains that it can reach, by chain.
        list_set: returns the elements of a named set; None if they change without notice.
    """

    name: str
    family: str
    rules: Mapping[str, Sequence[InputRule]]
    list_set: Callable[[str], tuple[str, ...] | None] = lambda _name: None

    def list_denied(self, name: str = "", ports: tuple[Span, ...] = ()) -> set[tuple[str, Span]]:
        """Return the protocols and ports that it denies by name, to any client."""
        found = set()
        for rule in self.rules.get(name or self.name, ()):
            named = rule.ports if rule.names_ports else ports
            if rule.target:
                inner = self.list_denied(rule.target, named)
                found |= {(kind, span) for kind, span in inner if kind in rule.protocols}
            elif rule.verdict in {"drop", "reject"}:
                found |= {(kind, span) for kind in rule.protocols for span in named}
        return found


def format_chains(firewalls: Sequence[InputChain], openings: Openings) -> list[Chain]:
    """Return the chains for some bridges; none if no firewall denies a port by name."""
    instance, chains = openings.instance, list[Chain]()
    links = [*openings.bridges, *([instance.mesh_link] if instance.has_peers else [])]
    # The node's containers count as the node itself. Other nodes have judged their own clients.
    inside = (*instance.from_containers, *(f'iifname "{x}*"' for x in ("swmesh", "swpx", "swpe")))
    hooks = {
        "forward": "oifname { " + ", ".join(f'"{link}"' for link in links) + " }",
        "input": f'iifname != "lo" meta nfproto ipv6 tcp dport >= {_RELAY_PORT_MIN}',
    }
    for number, firewall in enumerate(filter(InputChain.list_denied, firewalls)):
        copy = _Copy(firewall, f"sw_rules{number}")
        first = copy.add(firewall.name, is_named=False, depth=0)
        family = {"ip": "meta nfproto ipv4 ", "ip6": "meta nfproto ipv6 "}.get(firewall.family, "")
        chains += copy.chains
        chains += (
            chain(
                f"sw_{hook}{number}",
                f"type filter hook {hook} priority -20",
                "ct state established,related accept",
                *(f"{match} accept" for match in inside),
                f"{family}{match} ct status dnat jump {first}",
            )
            for hook, match in hooks.items()
            if first and (hook, firewall.family) != ("input", "ip")
        )
    return chains


class _Copy:
    """Repeats the chains of one firewall; each comes before those that jump to it."""

    def __init__(self, firewall: InputChain, prefix: str) -> None:
        self.chains: list[Chain] = []
        self._firewall = firewall
        self._prefix = prefix
        self._names: dict[tuple[str, bool], str] = {}

    def add(self, name: str, *, is_named: bool, depth: int) -> str:
        """Return the name of a chain's copy, or "" if it has no effect.

        `is_named` says that a rule on the way there has named a port.
        """
        if (name, is_named) not in self._names:
            rules = self._firewall.rules.get(name, ()) if depth < _DEPTH_MAX else ()
            texts = [text for r in rules for text in self._format(r, depth, is_named=is_named)]
            own = self._names[name, is_named] = f"{self._prefix}-{len(self.chains)}" * bool(texts)
            if own:
                self.chains.append(Chain(own, "", tuple(map(Rule, texts))))
        return self._names[name, is_named]

    def _format(self, rule: InputRule, depth: int, *, is_named: bool) -> Iterator[str]:
        is_named |= rule.names_ports
        verdict: str = rule.verdict
        if rule.target:
            target = self.add(rule.target, is_named=is_named, depth=depth + 1)
            verdict = f"{verdict} {target}" if target else "return" * (verdict == "goto")
        if not verdict or (verdict in {"drop", "reject"} and not is_named):
            return
        matches = []
        for key, given, is_negated in rule.matches:
            values = self._firewall.list_set(given) if isinstance(given, str) else given
            if values is None or not (values or is_negated):
                return
            if values:
                listed = values[0] if len(values) == 1 else f"{{ {', '.join(values)} }}"
                matches.append(f"{key} {'!= ' * is_negated}{listed}")
        # nftables reads these ports only after a protocol, and cannot list a set of them.
        spared = [f"ct original proto-dst != {_format_span(span)}" for span in rule.spared_ports]
        named = [[f"ct original proto-dst {_format_span(span)}"] for span in rule.ports]
        is_for_all = rule.protocols == PROTOCOLS and not (named or spared or verdict == "reject")
        for protocol in [""] if is_for_all else sorted(rule.protocols):
            kind = [f"meta l4proto {protocol}"] if protocol else []
            # `overlay.ports.ipv4_only` would take an ICMP error for a container without IPv6.
            end = verdict + " with tcp reset" * ((verdict, protocol) == ("reject", "tcp"))
            for ports in named or [[]]:
                yield " ".join([*kind, *ports, *spared, *matches, end])


def _format_span(span: Span) -> str:
    return "-".join(map(str, dict.fromkeys(span)))
