"""Swarm's rules in the filter table of iptables, which ufw and dockerd use too. Pure.

Each built-in chain that drops by default gets one jump to a chain of Swarm's. Its rules are spelled
as `iptables-save` prints them, so that comparing text shows whether they are in place.
"""

from __future__ import annotations

import re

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
from overlay.instance import Instance
from proto.routing.proxy import PROXY_UID

_PREFIX = "SWARM-"
_VERDICTS: dict[str, Verdict] = {
    "ACCEPT": "accept",
    "DROP": "drop",
    "REJECT": "drop",
    "RETURN": "return",
}
_COMMENT = re.compile(r' -m comment --comment ("(\\.|[^"\\])*"|\S+)')
_RULE = re.compile(r"(?P<matches>.*?)(?: -[jg] (?P<target>\S+).*)?")
_PORTS = re.compile(r"(?<!!) --dports? (\S+)")
_NOT_NEW_TCP = re.compile(
    rf"(?<!!) (-p (?!tcp\b)|-i (lo\b|{'|'.join(LOCAL_LINKS)})|--(ct)?state (?!\S*NEW))"
)
_DOCKER_BRIDGE = re.compile(r"br-[0-9a-f]{12}")
_TO_DOCKER = re.compile(r" -o (\S+) -j DOCKER")


class FilterTable(msgspec.Struct, frozen=True):
    """The filter table: the policy of each chain, and its rules as text without `-A CHAIN`."""

    policies: dict[str, str]
    lines: dict[str, list[str]]

    def chain(self, hook: Hook) -> BaseChain:
        """Return a built-in chain."""
        rules = {
            name: [self._rule(line) for line in lines if not _is_for_member(name, line)]
            for name, lines in self.lines.items()
        }
        return BaseChain(hook.upper(), self.policies.get(hook.upper()) == "DROP", rules)

    def text_from(self, name: str) -> str:
        """Return the rules of a chain and of all chains that it can reach."""
        reached = [name]
        for chain in reached:
            targets = (
                one for line in self.lines.get(chain, ()) for one in self._rule(line).targets
            )
            reached.extend(sorted(set(targets) - set(reached)))
        return "\n".join(line for chain in reached for line in self.lines.get(chain, ()))

    def _rule(self, line: str) -> FirewallRule:
        parts = _RULE.fullmatch(_COMMENT.sub("", line))
        assert parts is not None
        matches, target = parts["matches"], parts["target"] or ""
        return FirewallRule(
            verdict=_VERDICTS.get(target, "none"),
            targets=(target,) if target in self.policies else (),
            is_conditional=bool(matches),
            tcp_ports=_tcp_ports(matches),
            owner=target if target.startswith(_PREFIX) else "",
        )


def _is_for_member(chain: str, line: str) -> bool:
    return chain.startswith(_PREFIX) and line.startswith(" -s ")


def parse(saved: str) -> FilterTable:
    """Read the output of `iptables-save -t filter`."""
    table = FilterTable({}, {})
    for line in saved.splitlines():
        if line.startswith(":"):
            name, policy, *_ = line[1:].split()
            table.policies[name] = policy
        elif line.startswith("-A "):
            name = line.split()[1]
            table.lines.setdefault(name, []).append(line.removeprefix(f"-A {name}"))
    return table


def chain_name(instance: Instance, hook: Hook) -> str:
    """Name a daemon's chain for a hook."""
    return f"{_PREFIX}{hook.upper()}" + (f"-{instance.suffix}" if instance.suffix else "")


def changes(table: FilterTable, openings: Openings, family: str = "ip") -> str:
    """Write the input of `iptables-restore --noflush` that sets the rules; "" if they are set."""
    declared, commands = [], []
    for hook in HOOKS:
        chain, own = table.chain(hook), chain_name(openings.instance, hook)
        wanted, positions = _rules(table, openings, hook), chain.positions_of(own)
        if hook == "input":
            wanted += _member_rules(openings, family)
        if not wanted or not (positions or chain.drops_by_default):
            continue
        if table.lines.get(own) != wanted:
            # Declaring a chain creates or flushes it.
            declared.append(f":{own} - [0:0]")
            commands += [f"-A {own}{rule}" for rule in wanted]
        if positions != [chain.position]:
            commands += _jump_removals(table, hook, own)
            others = [rule for rule in chain.rules.get(chain.name, ()) if rule.owner != own]
            foreign = [i for i, rule in enumerate(others) if not rule.owner]
            index = [*foreign, len(others)][chain.position]
            commands.append(f"-I {chain.name} {index + 1} -j {own}")
    return _transaction([*declared, *commands])


def removal(table: FilterTable, instance: Instance) -> str:
    """Write the input that removes a daemon's chains; "" if there are none."""
    commands = []
    for hook in HOOKS:
        own = chain_name(instance, hook)
        if own in table.policies:
            commands += [*_jump_removals(table, hook, own), f"-F {own}", f"-X {own}"]
    return _transaction(commands)


def _jump_removals(table: FilterTable, hook: Hook, own: str) -> list[str]:
    name = hook.upper()
    return [f"-D {name}{line}" for line in table.lines.get(name, ()) if line.endswith(f" {own}")]


def _transaction(commands: list[str]) -> str:
    return "\n".join(["*filter", *commands, "COMMIT\n"]) if commands else ""


def _rules(table: FilterTable, openings: Openings, hook: Hook) -> list[str]:
    if hook != "forward":
        tcp = [f" -p tcp -m tcp --dport {port} -j ACCEPT" for port in openings.volume_ports]
        if openings.udp_ports is None:
            return tcp
        first, last = openings.udp_ports
        untracked = "-m conntrack --ctstate UNTRACKED"
        return [
            f" -p udp -m udp --dport {first}:{last} {untracked} -j ACCEPT",
            *tcp,
            *_proxy_rules(openings, hook),
        ]
    bridges, mesh = openings.bridges, openings.instance.mesh_link
    rules = [f" -o {b} -m conntrack --ctstate RELATED,ESTABLISHED,DNAT -j ACCEPT" for b in bridges]
    # The rules of `overlay.bridges` decide on the traffic within these bridges and between them.
    rules += [f" -i {bridge} -o {bridge} -j ACCEPT" for bridge in openings.user_bridges]
    if openings.instance.has_peers:
        rules += [
            f" -o {mesh} -m conntrack --ctstate RELATED,ESTABLISHED,DNAT -j ACCEPT",
            f" -i {mesh} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
        ]
    # Before version 28, dockerd protects its networks by the chain's policy alone. The wildcards
    # cover networks that it creates later, but an uplink may have a name such as br-ex, too.
    matches = (_TO_DOCKER.fullmatch(text) for texts in table.lines.values() for text in texts)
    named = {match[1] for match in matches if match}
    rules += [
        f" -i {bridge} -o {link} -j ACCEPT"
        for bridge in bridges
        for link in sorted(set(openings.links) - named - set(bridges))
        if link.startswith("br-") and not _DOCKER_BRIDGE.fullmatch(link)
    ]
    custom = sorted(link for link in named if not link.startswith(("docker", "br-")))
    rules += [f" -o {link} -j RETURN" for link in ("docker+", "br-+", *custom)]
    return [*rules, *(f" -i {bridge} -j ACCEPT" for bridge in bridges)]


def _member_rules(openings: Openings, family: str) -> list[str]:
    bits = 128 if family == "ip6" else 32
    return [
        f" -s {address}/{bits} -p tcp -m tcp --dport {openings.format_manager_ports(':')} -j ACCEPT"
        for address in openings.list_members(family)
    ]


def _proxy_rules(openings: Openings, hook: Hook) -> list[str]:
    """Accept the proxy's clients, and its connections, which `overlay.proxy` has checked."""
    if openings.proxy_ports is None:
        return []
    way = "-i" if hook == "input" else "-o"
    matches = [f"{way} {link}" for link in openings.instance.proxy_links]
    if hook == "input":
        matches += [f"-p tcp -m tcp --dport {port}" for port in openings.proxy_ports]
    elif openings.proxy_ports:
        matches.append(f"-m owner --uid-owner {PROXY_UID}")
    return [f" {match} -j ACCEPT" for match in matches]


def _tcp_ports(matches: str) -> tuple[tuple[int, int], ...] | None:
    if _NOT_NEW_TCP.search(matches):
        return ()
    ports = _PORTS.search(matches)
    if ports is None:
        return None
    ranges = (text.split(":") for text in ports[1].split(","))
    return tuple((int(ends[0]), int(ends[-1])) for ends in ranges)
