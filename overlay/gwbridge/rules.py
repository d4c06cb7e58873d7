"""The node's nftables rules: base chains, one chain per published port, and how to change them.

Pure: text in and out. `table ip swarm` holds a verdict map `sw_ports` from (protocol, port) to the
port's own chain, and the base chains look a packet for a local address up in it. A port's chain
picks a backend by its position: of N rules the first takes every Nth connection, the second every
(N-1)th of the rest, the last what remains, which is exactly even for each port by itself. The
chain of a port without backend is empty: the packet goes on to the node itself, where chain
`sw_input` refuses it because the port is in the set `sw_refused`. (`reject` in the output hook
would make a local UDP sender's `send` fail with "operation not permitted".)

Why the order of transactions is what it is. A chain's rules are replaced in one step, and a packet
sees either all old or all new ones; a map lookup may see the next generation while the packet is
still on the old rules. So chains are made and changed first, then map elements are added (the
chain is there), and elements and chains that go away come last. Connection tracking keeps
established connections on the backend they have, whatever the rules become.
"""

from __future__ import annotations

import hashlib
import ipaddress
import itertools
from collections.abc import Iterable, Mapping
from typing import Any, Literal, get_args

import msgspec

from overlay.api import PortKey, PublishedPort
from overlay.instance import FORWARDING_LINKS, Instance
from proto.errors import InvalidError
from proto.objects import ALL_ADDRESSES, ALL_ADDRESSES6, are_addresses_apart
from proto.parsing.address import PORT_MAX

_PORTS = "sw_ports"
_REFUSED = "sw_refused"
_MARKER_PREFIX = "sw_base-"
_MARKER_CHARACTERS = 12
_BASE_CHAINS = {
    "sw_raw": "type filter hook prerouting priority -300",
    "sw_prerouting": "type nat hook prerouting priority -100",
    "sw_output": "type nat hook output priority -100",
    "sw_input": "type filter hook input priority 0",
    "sw_forward": "type filter hook forward priority 0",
    "sw_postrouting": "type nat hook postrouting priority 100",
}

Protocol = Literal["tcp", "udp", "sctp"]
# Without /etc/protocols, nftables lists protocols by number.
_PROTOCOL_NAMES = {6: "tcp", 17: "udp", 132: "sctp"}
Key = PortKey


class Base(msgspec.Struct, frozen=True):
    """The base chains: their text and what shows that the kernel has them."""

    marker: str
    text: str
    rule_counts: dict[str, int]


class TableState(msgspec.Struct, frozen=True, kw_only=True):
    """What the kernel's table holds.

    Attributes:
        markers: names of the marker chains, one when all is well.
        rule_counts: number of rules in each base chain.
        ports: the ports in force, by key.
        stray: ports of which the chain, the map's and the set's element do not fit together or
            are not as we write them, after an interruption or a change from outside.
    """

    exists: bool = False
    markers: tuple[str, ...] = ()
    rule_counts: dict[str, int] = {}
    ports: dict[Key, PublishedPort] = {}
    stray: frozenset[Key] = frozenset()


NAME_SERVERS = ("127.0.0.53", "127.0.0.54", "127.0.1.1")
TO_THE_NODE = f"ip daddr != {{ {', '.join(NAME_SERVERS)} }} fib daddr type local"
"""Matches IPv4 packets to addresses of the node at which published ports answer.

Those of the node's own name server are left out: a published port 53 would take it from the node,
and from the containers, whose queries for names outside are forwarded to it. Source:
systemd-resolved.service(8); Debian's dnsmasq under NetworkManager.
"""

KEPT_MARK = 0x4B000000
"""The conntrack mark of connections to a program of the node; see `overlay.ports.host_programs`."""
IS_KEPT = f"ct mark {KEPT_MARK:#x}"

MASQUERADE_MARK = 0x4D000000
"""The first byte of the conntrack mark of connections whose task is not to see the client."""


def base(instance: Instance, pool: ipaddress.IPv4Network) -> Base:
    """Write the base chains for a daemon's bridge, whose network is `pool`."""
    bridge = instance.bridge
    lookup = f"{TO_THE_NODE} meta l4proto . th dport vmap @{_PORTS}"
    # The port comes first, since for almost all connections that is the end of it.
    refused = f"ct state new meta l4proto . th dport @{_REFUSED} {TO_THE_NODE}"
    kept = f"{IS_KEPT} accept"
    rules = {
        "sw_raw": [
            # The bridge routes 127.0.0.0/8 (route_localnet): nobody may come in with it.
            'iifname != "lo" ip daddr 127.0.0.0/8 drop',
            f'iifname "{bridge}" ip saddr 127.0.0.0/8 drop',
            # Strict reverse path filtering, whatever the host's rp_filter settings are.
            f'iifname "{bridge}" ip saddr != {pool} fib saddr . iif oif missing drop',
        ],
        "sw_prerouting": [kept, lookup],
        "sw_output": [kept, lookup],
        "sw_input": [
            kept,
            f"{refused} meta l4proto tcp reject with tcp reset",
            f"{refused} reject",
        ],
        "sw_forward": [
            # A packet that belongs to no connection would leave with the container's own address.
            f'iifname "{bridge}" oifname != "{bridge}" ct state invalid drop',
            f'oifname "{bridge}" ct state established,related accept',
            f'oifname "{bridge}" ct status dnat accept',
            # Where bridged packets pass these rules, too (br_netfilter).
            *([f'iifname "{bridge}" oifname "{bridge}" accept'] if instance.is_open else []),
            f'oifname "{bridge}" drop',
        ],
        "sw_postrouting": [
            # Containers reach each other's published ports, and the node itself 127.0.0.1's,
            # only when the answer comes back this way.
            f'oifname "{bridge}" ip saddr {{ 127.0.0.0/8, {pool} }} masquerade',
            f'oifname != "{bridge}" ip saddr {pool} masquerade',
        ],
    }
    lines = [
        f"add table ip {instance.table}",
        f"add map ip {instance.table} {_PORTS} {{ type inet_proto . inet_service : verdict; }}",
        f"add set ip {instance.table} {_REFUSED} {{ type inet_proto . inet_service; }}",
    ]
    for chain, hook in _BASE_CHAINS.items():
        lines.append(f"add chain ip {instance.table} {chain} {{ {hook}; policy accept; }}")
        lines.append(f"flush chain ip {instance.table} {chain}")
        lines += [f"add rule ip {instance.table} {chain} {rule}" for rule in rules[chain]]
    text = "\n".join(lines) + "\n"
    marker = _MARKER_PREFIX + hashlib.sha256(text.encode()).hexdigest()[:_MARKER_CHARACTERS]
    counts = {chain: len(rules[chain]) for chain in _BASE_CHAINS}
    return Base(marker, text + f"add chain ip {instance.table} {marker}\n", counts)


def base_change(instance: Instance, wanted: Base, current: TableState) -> str:
    """Write the transaction that brings the base chains about; "" when the kernel has them.

    Restating a chain within a transaction disturbs nothing: packets of known connections do not
    pass the NAT chains, and no packet sees a chain without its rules.
    """
    if current.markers == (wanted.marker,) and current.rule_counts == wanted.rule_counts:
        return ""
    old = [marker for marker in current.markers if marker != wanted.marker]
    return wanted.text + "".join(f"delete chain ip {instance.table} {marker}\n" for marker in old)


def check_ports(ports: Iterable[PublishedPort]) -> dict[Key, PublishedPort]:
    """Index ports by protocol and number; one at several addresses of the node is one port.

    Raises:
        InvalidError: a port is out of range, a backend is no IPv4 address, or two entries want the
            same port at the same address.
    """
    indexed: dict[Key, PublishedPort] = {}
    for port in ports:
        name = f"{port.published_port}/{port.protocol}"
        if port.protocol not in get_args(Protocol):
            raise InvalidError(f"port {name}: the protocol must be tcp, udp or sctp")
        for number in (port.published_port, port.target_port):
            if not 1 <= number <= PORT_MAX:
                raise InvalidError(f"port {name}: {number} is not between 1 and {PORT_MAX}")
        for backend in port.backends:
            try:
                ipaddress.IPv4Address(backend)
            except ValueError as error:
                raise InvalidError(
                    f"port {name}: backend {backend!r} is not an IPv4 address"
                ) from error
        key = (port.protocol, port.published_port)
        known = indexed.get(key)
        if known is None:
            # The kernel does not keep the target of a port that is refused.
            indexed[key] = port if port.backends else msgspec.structs.replace(port, target_port=0)
            continue
        places = sorted((*known.places, port), key=lambda one: one.address)
        if not are_apart(known, port) or not all(one.backends for one in places):
            raise InvalidError(f"port {name} is published twice on this node")
        indexed[key] = _joined(places)
    return indexed


def _joined(places: Iterable[PublishedPort]) -> PublishedPort:
    """Write the same port at several addresses as one, in their order."""
    first, *others = (msgspec.structs.replace(one, elsewhere=()) for one in places)
    return msgspec.structs.replace(first, elsewhere=tuple(others))


def is_wider(port: PublishedPort, former: PublishedPort | None) -> bool:
    """Tell whether a port answers at an address of the node where it did not before."""
    known = () if former is None else former.places
    return not {one.address for one in port.places} <= {one.address for one in known}


def are_apart(one: PublishedPort, other: PublishedPort) -> bool:
    """Tell whether two ports with the same number answer at different addresses of the node."""
    own, others = ({place.address for place in port.places} for port in (one, other))
    return are_addresses_apart(own, others)


def port_changes(
    instance: Instance,
    current: Mapping[Key, PublishedPort],
    wanted: Mapping[Key, PublishedPort],
    stray: Iterable[Key],
    *,
    is_ipv6: bool = False,
) -> list[str]:
    """Write the transactions from the ports in force to those wanted.

    With `is_ipv6` the rules match the node's addresses as the table of `ipv6_rules` needs it.

    Returns:
        Transactions to run in this order, each only after the one before succeeded; empty when
        nothing differs.
    """
    unclear = frozenset(stray)
    assert not unclear & current.keys()
    chains: list[str] = []
    shown: list[Key] = []
    welcomed: list[Key] = []
    for key, port in sorted(wanted.items()):
        if current.get(key) == port:
            continue
        chains.append(f"add chain ip {instance.table} {_chain(key)}")
        if key in current or key in unclear:
            chains.append(f"flush chain ip {instance.table} {_chain(key)}")
        chains += _port_rules(instance, port, is_ipv6=is_ipv6)
        if key not in current:
            shown.append(key)
        if not port.backends or key in unclear:
            chains.append(_element(instance, "add", _REFUSED, key))
        if port.backends and (key in unclear or (key in current and not current[key].backends)):
            welcomed.append(key)
    elements = [_element(instance, "add", _PORTS, key, _verdict(key)) for key in shown]
    removals = [_element(instance, "delete", _REFUSED, key) for key in welcomed]
    for key in sorted({*current, *unclear} - wanted.keys()):
        removals += _removal(instance, key, current.get(key))
    return ["\n".join(lines) + "\n" for lines in (chains, elements, removals) if lines]


def by_ipv6(ports: Mapping[Key, PublishedPort]) -> dict[Key, PublishedPort]:
    """Leave the addresses out at which ports answer by IPv4 only, and ports without others."""
    found = {
        key: [one for one in port.places if not one.address or ":" in one.address]
        for key, port in ports.items()
    }
    return {key: _joined(places) for key, places in found.items() if places}


def relayed(ports: Mapping[Key, PublishedPort]) -> dict[int, tuple[str, int] | None]:
    """Return the TCP ports that answer at ::1, with their backend unless 127.0.0.1 leads there."""
    return {
        number: (place.backends[0], place.target_port) if place.address else None
        for (protocol, number), port in ports.items()
        for place in port.places
        if protocol == "tcp" and place.address in {"", ALL_ADDRESSES6, "::1"}
    }


def delete_table(instance: Instance) -> str:
    """Write the transaction that removes everything; it succeeds without a table too."""
    return f"add table ip {instance.table}\ndelete table ip {instance.table}\n"


def has_table(instance: Instance, listing: str) -> bool:
    """Tell from the JSON of `list tables` whether ours is there."""
    items = msgspec.json.decode(listing)["nftables"]
    return any(item.get("table", {}).get("name") == instance.table for item in items)


def parse_table(listing: str) -> TableState:
    """Read the JSON of `list table`; what is not as we write it ends up in `stray`."""
    chains: list[str] = []
    rules: dict[str, list[list[dict[str, Any]]]] = {}
    mapped: set[Key] = set()
    refused: set[Key] = set()
    for item in msgspec.json.decode(listing)["nftables"]:
        if "chain" in item:
            chains.append(item["chain"]["name"])
        elif "rule" in item:
            rules.setdefault(item["rule"]["chain"], []).append(_parts_of(item["rule"]))
        elif "map" in item and item["map"]["name"] == _PORTS:
            mapped |= {_element_key(element[0]) for element in item["map"].get("elem", [])}
        elif "set" in item and item["set"]["name"] == _REFUSED:
            refused |= {_element_key(element) for element in item["set"].get("elem", [])}
    chained = {key for chain in chains if (key := _key_of(chain)) is not None}
    ports: dict[Key, PublishedPort] = {}
    for key in sorted(chained & mapped):
        port = _read_port(key, rules.get(_chain(key), []))
        if port is not None and (key in refused) == (not port.backends):
            ports[key] = port
    return TableState(
        exists=True,
        markers=tuple(sorted(name for name in chains if name.startswith(_MARKER_PREFIX))),
        rule_counts={name: len(rules.get(name, [])) for name in chains if name in _BASE_CHAINS},
        ports=ports,
        stray=frozenset((chained | mapped | refused) - ports.keys()),
    )


def rules_of_port(instance: Instance, key: Key) -> str:
    """Write the command that lists where a published port leads."""
    return f"list chain ip {instance.table} {_chain(key)}"


def listed_port(key: Key, listing: str) -> PublishedPort | None:
    """Read the answer to `rules_of_port`; None if it is not as we write it."""
    items = msgspec.json.decode(listing)["nftables"]
    return _read_port(key, [_parts_of(item["rule"]) for item in items if "rule" in item])


def published_by(instance: Instance) -> str:
    """Write the command that lists the ports which a daemon's own tasks serve."""
    return f"list map ip {instance.table} {_PORTS}"


def listed_ports(listing: str) -> frozenset[Key]:
    """Read the ports of one set or map from the JSON of its listing."""
    found: set[Key] = set()
    for item in msgspec.json.decode(listing)["nftables"]:
        for element in (item.get("map") or item.get("set") or {}).get("elem", []):
            found.add(_element_key(element[0] if "map" in item else element))
    return frozenset(found)


def forward_obstacles(listing: str) -> tuple[str, ...]:
    """Name the chains of others that drop forwarded packets, from the JSON of `list chains`.

    A verdict `accept` of ours ends our chain only: a later chain of the same hook still drops.
    """
    found: list[str] = []
    for item in msgspec.json.decode(listing)["nftables"]:
        chain = item.get("chain")
        if chain is None or chain.get("hook") != "forward":
            continue
        if chain["family"] not in {"ip", "ip6", "inet"}:
            continue
        if chain.get("policy") == "drop" or chain["table"] == "firewalld":
            found.append(f"{chain['family']} {chain['table']} {chain['name']}")
    return tuple(sorted(found))


def forward_remedy(chain: str) -> str:
    """Say what one of the `forward_obstacles` has to do; a rule in another chain would not help."""
    ways = [(link, way) for link in FORWARDING_LINKS for way in "io"]
    family, table, name = chain.split()
    if table == "firewalld":
        add = "firewall-cmd --permanent --zone=trusted --add-interface"
        steps = [*(f"{add}={link}+" for link in FORWARDING_LINKS), "firewall-cmd --reload"]
        how = f"run {'; '.join(steps)}"
    elif family != "inet" and table in {"filter", "legacy"} and name == "FORWARD":
        steps = [f"-A FORWARD -{way} {link}+ -j ACCEPT" for link, way in ways]
        file = "rules.v6" if family == "ip6" else "rules.v4"
        how = (
            f"add {'; '.join(steps)} to /etc/iptables/{file}, or with ufw run "
            "ufw route allow in on LINK and ufw route allow out on LINK for each of them"
        )
    else:
        steps = [f'{way}ifname "{link}*" accept' for link, way in ways]
        how = f"add {'; '.join(steps)} to the chain in /etc/nftables.conf, and reload it"
    return f"accept packets from and to swarmd's interfaces: {how}"


def _chain(key: Key) -> str:
    return f"sw_{key[0]}-{key[1]}"


def _key_of(chain: str) -> Key | None:
    protocol, _, number = chain.removeprefix("sw_").partition("-")
    if protocol not in get_args(Protocol) or not number.isdecimal():
        return None
    return protocol, int(number)


def _verdict(key: Key) -> str:
    return f" : goto {_chain(key)}"


def _element(instance: Instance, verb: str, collection: str, key: Key, verdict: str = "") -> str:
    return f"{verb} element ip {instance.table} {collection} {{ {key[0]} . {key[1]}{verdict} }}"


def _removal(instance: Instance, key: Key, port: PublishedPort | None) -> list[str]:
    """Take a port away; of one that is not as we write it nobody knows which parts there are."""
    chain = f"chain ip {instance.table} {_chain(key)}"
    lines: list[str] = []
    if port is None:
        lines = [
            f"add {chain}",
            _element(instance, "add", _PORTS, key, _verdict(key)),
            _element(instance, "add", _REFUSED, key),
        ]
    if port is None or not port.backends:
        lines.append(_element(instance, "delete", _REFUSED, key))
    return [*lines, _element(instance, "delete", _PORTS, key), f"flush {chain}", f"delete {chain}"]


def _port_rules(instance: Instance, port: PublishedPort, *, is_ipv6: bool) -> list[str]:
    protocol, number = port.protocol, port.published_port
    lines: list[str] = []
    for place in port.places:
        start, end = f"add rule ip {instance.table} {_chain((protocol, number))}", ""
        if is_ipv6:
            start += "" if place.address in {"", ALL_ADDRESSES6} else f" ip6 daddr {place.address}"
        elif ":" in place.address:
            # This is true of no packet. The next daemon reads only this table, and finds it here.
            start, end = f"{start} ip daddr {ALL_ADDRESSES}", f' comment "{place.address}"'
        elif place.address == ALL_ADDRESSES:
            # This is true of all packets, and tells the next daemon that IPv6 is left out.
            start += f" ip daddr != {ALL_ADDRESSES}"
        elif place.address:
            start += f" ip daddr {place.address}"
        start += f" meta l4proto {protocol}"
        for position, backend in enumerate(place.backends):
            remaining = len(place.backends) - position
            share = f"numgen inc mod {remaining} 0 " if remaining > 1 else ""
            lines.append(f"{start} {share}dnat to {backend}:{place.target_port}{end}")
    return lines


def _parts_of(rule: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the expressions of a listed rule, and its comment if it has one."""
    return [*rule["expr"], *([{"comment": rule["comment"]}] if "comment" in rule else [])]


def _element_key(element: dict[str, Any]) -> Key:
    protocol, number = element["concat"]
    return _PROTOCOL_NAMES.get(protocol, protocol), number


def _read_port(key: Key, rules: list[list[dict[str, Any]]]) -> PublishedPort | None:
    """Read the rules of a port's chain, which come by addresses of the node in their order."""
    groups = itertools.groupby(rules, _address_of)
    places = [_read_place(key, list(group)) for _, group in groups] or [_read_place(key, [])]
    read = [place for place in places if place is not None]
    addresses = [place.address for place in read]
    if len(read) < len(places) or sorted(set(addresses)) != addresses:
        return None
    return _joined(read)


def _address_of(rule: list[dict[str, Any]]) -> str:
    """Return the address of the node that a port's rule is for; "" for all."""
    matches = [part["match"] for part in rule if "match" in part]
    found = (one for one in matches if one["left"].get("payload", {}).get("field") == "daddr")
    address = next((str(one["right"]) for one in found), "")
    return str(rule[-1].get("comment", address)) if address == ALL_ADDRESSES else address


def _read_place(key: Key, rules: list[list[dict[str, Any]]]) -> PublishedPort | None:
    """Read the rules for one address; a refused port's target, not in the kernel, becomes 0."""
    translations = [part["dnat"] for rule in rules for part in rule if "dnat" in part]
    targets = {translation["port"] for translation in translations} or {0}
    if len(translations) != len(rules) or len(targets) != 1:
        return None
    return PublishedPort(
        published_port=key[1],
        protocol=key[0],  # type: ignore[arg-type] # checked by _key_of
        target_port=targets.pop(),
        backends=tuple(translation["addr"] for translation in translations),
        address=_address_of(rules[0]) if rules else "",
    )
