"""The chains of a host's firewall, and the place of Swarm's rules in them. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Literal

import msgspec

from overlay.instance import Instance
from proto.networking.networks import tunnel_ports

Hook = Literal["forward", "input", "output"]
HOOKS: tuple[Hook, ...] = ("forward", "input", "output")
Verdict = Literal["accept", "drop", "return", "none"]
LOCAL_LINKS = ("gwbr", "docker", "br-", "virbr", "swpx", "swpe")
"""Prefixes of links that lead to containers and VMs, not to other nodes."""
# The kernel's limit for nested jumps (NFT_JUMP_STACK_SIZE).
_DEPTH_MAX = 16


class Openings(msgspec.Struct, frozen=True):
    """The traffic of one NAT bridge that a firewall has to accept.

    Attributes:
        data_path_port: the cluster's VXLAN port; None if there is none, or it is not known yet.
        links: the names of the host's links.
        user_bridges: the bridges of user-defined networks, in place of the instance's own bridge.
        proxy_ports: the TCP ports of the node's HTTPS proxy; empty if it only leads the proxies to
            its tasks, and None while the cluster's proxy is off.
        volume_ports: the TCP port for the data of volumes, while the node sends or receives any.
        manager_ports: the TCP ports of the node's manager, which are adjacent; empty on a worker,
            and None while they are not known.
        members: the IP addresses of the cluster's nodes, which may connect to these.
    """

    instance: Instance
    data_path_port: int | None = None
    links: tuple[str, ...] = ()
    user_bridges: tuple[str, ...] = ()
    proxy_ports: tuple[int, ...] | None = None
    volume_ports: tuple[int, ...] = ()
    manager_ports: tuple[int, ...] | None = None
    members: tuple[str, ...] = ()

    def list_members(self, family: str) -> list[str]:
        """Return the addresses of "ip" or "ip6" that may connect to the manager's ports."""
        members = self.members if self.manager_ports else ()
        return [address for address in members if (":" in address) == (family == "ip6")]

    def format_manager_ports(self, separator: str) -> str:
        """Write the manager's ports as a range."""
        ports = self.manager_ports or ()
        return separator.join(map(str, sorted({min(ports), max(ports)})))

    @property
    def bridges(self) -> tuple[str, ...]:
        """The bridges whose traffic is accepted."""
        return self.user_bridges or (self.instance.bridge,)

    @property
    def udp_ports(self) -> tuple[int, int] | None:
        """The first and the last UDP port of the traffic between nodes."""
        port = self.data_path_port
        return None if port is None else (port, max(tunnel_ports(port)))


def names_link(rules: str, link: str) -> bool:
    """Tell whether rules, as text or JSON, name a NAT bridge or have a wildcard for all of them."""
    return re.search(rf'[" ](gwbr[*+]|{link}[" ])', rules) is not None


def names_user_bridge(rules: str, link: str) -> bool:
    """Tell the same of the bridge of a user-defined network."""
    wildcard = "br-[*+]|" if link.startswith("br-") else ""
    return re.search(rf'[" ]({wildcard}{re.escape(link)}[" ])', rules) is not None


class FirewallRule(msgspec.Struct, frozen=True, kw_only=True):
    """One rule, reduced to what decides where Swarm's rules go.

    Attributes:
        verdict: "none" if the rule only logs, counts or jumps.
        targets: the chains to which it may jump.
        is_conditional: whether it applies to some packets only.
        tcp_ports: the ranges of ports for which it may match a new TCP connection of another
            machine; None for all ports.
        owner: the mark of the Swarm daemon that added it; "" for the rules of others.
        handle: its number in nftables.
    """

    verdict: Verdict = "none"
    targets: tuple[str, ...] = ()
    is_conditional: bool = False
    tcp_ports: tuple[tuple[int, int], ...] | None = None
    owner: str = ""
    handle: int = 0


class BaseChain(msgspec.Struct, frozen=True):
    """A chain on a hook, with the rules of all chains that it can reach, by chain."""

    name: str
    has_drop_policy: bool
    rules: Mapping[str, Sequence[FirewallRule]]

    @property
    def foreign(self) -> list[FirewallRule]:
        """The chain's rules without those of any Swarm daemon."""
        return [rule for rule in self.rules.get(self.name, ()) if not rule.owner]

    @property
    def drops_by_default(self) -> bool:
        """Whether the policy or a catch-all rule drops what no other rule has accepted."""
        return self.has_drop_policy or any(self._is_catch_all(rule) for rule in self.foreign)

    @property
    def position(self) -> int:
        """How many of the foreign rules precede Swarm's rules.

        Final logging rules come after them, or accepted packets would be logged as blocked.
        """
        rules = self.foreign
        end = next((i for i, rule in enumerate(rules) if self._is_catch_all(rule)), len(rules))
        while end and self._only_logs(rules[end - 1]):
            end -= 1
        return end

    def positions_of(self, owner: str) -> list[int]:
        """Return how many foreign rules precede each rule of an owner."""
        found, count = [], 0
        for rule in self.rules.get(self.name, ()):
            if rule.owner == owner:
                found.append(count)
            count += not rule.owner
        return found

    def blocks_tcp(self, port: int) -> bool:
        """Tell whether no other machine can connect to a port; False if that is not certain.

        Swarm's rules for known nodes do not count, since a new node cannot join through them.
        """
        seen, pending = {self.name}, [self.name]
        while pending:
            for rule in self.rules.get(pending.pop(), ()):
                ranges = rule.tcp_ports
                if ranges is not None and not any(low <= port <= high for low, high in ranges):
                    continue
                if rule.verdict == "accept":
                    return False
                pending += [target for target in rule.targets if target not in seen]
                seen.update(rule.targets)
        return self.drops_by_default

    def _is_catch_all(self, rule: FirewallRule, depth: int = 0) -> bool:
        if rule.is_conditional or depth > _DEPTH_MAX:
            return False
        for target in rule.targets:
            for inner in self.rules.get(target, ()):
                if inner.verdict == "return":
                    return False
                if self._is_catch_all(inner, depth + 1):
                    return True
        return rule.verdict == "drop"

    def _only_logs(self, rule: FirewallRule, depth: int = 0) -> bool:
        if rule.verdict != "none" or depth > _DEPTH_MAX:
            return False
        inner = (one for target in rule.targets for one in self.rules.get(target, ()))
        return all(self._only_logs(one, depth + 1) for one in inner)
