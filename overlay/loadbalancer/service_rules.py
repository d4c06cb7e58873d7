"""Services' virtual addresses in a container's own namespace, as nftables text. Pure.

`table inet swarm_services` translates what the container itself sends, so that the service's
container sees the true client and may be the client itself. For each IP version there are two maps:
`sw_services` from a virtual address to a chain, and `sw_backends` from (virtual address, slot) to
an address. The chains are shared by all services: `sw_ip-3` picks one of three slots at random.

Why the order of transactions is what it is. A packet that is on its way while the rules change may
find the chain of one generation and the slots of the next, but never of the one before. So slots
are added together with the chain that reads them, and deleted after it is chosen no more: two
transactions at most. Should a slot be missing all the same, the chain ends in `drop`, and the
client's next attempt succeeds. The same holds for chains: the kernel reads the rules of the
generation in which a packet came, but a map's elements of the newest. So a packet may be led to a
chain that is made just then, and has no rules for it. That ends in the policy of the chain where it
began, which is `drop` as well: otherwise the connection would stay without a translation for ever.
Connection tracking keeps established connections on the backend that they have.

A service with affinity has one backend for each client, and this is the client: `assigned` chooses
by rendezvous hashing, so that clients of other backends stay where they are when one comes or goes.
"""

from __future__ import annotations

import functools
import hashlib
import socket
import struct
from collections.abc import Collection, Iterable, Mapping
from typing import Any

import msgspec

from overlay.kernel.nf_tables import (
    Elements,
    Picking,
    address_value,
    element,
    goto_value,
    transaction,
)
from overlay.kernel.rtnetlink import Message

TABLE = "swarm_services"
_NONE = "sw_none"
_SWITCH, _SLOTS = "sw_services", "sw_backends"
_FAMILIES = ("ip", "ip6")
_HOOKS = {"sw_output": "output", "sw_prerouting": "prerouting"}
# How many rules a chain has, which shows that nobody else changed it.
_RULES_EACH = 2
_RULES_OF_HOOKS = 3
# Limits of the cache of packed services: at most about 2 MB.
_PACKED_SERVICES_MAX, _PACKED_SLOTS_MAX = 1_024, 16

# Virtual address to the backends' addresses in slot order.
Services = Mapping[str, tuple[str, ...]]
# A virtual address, and in the map of backends a slot.
_Key = tuple[str, int | None]


def table_text() -> str:
    """Write the transaction that makes the table, without services; it is not there yet."""
    lines = [f"add table inet {TABLE}"]
    lines += [
        f"add map inet {TABLE} {_SWITCH}4 {{ type ipv4_addr : verdict; }}",
        f"add map inet {TABLE} {_SWITCH}6 {{ type ipv6_addr : verdict; }}",
    ]
    for family, suffix in zip(_FAMILIES, "46", strict=True):
        lines.append(
            f"add map inet {TABLE} {_SLOTS}{suffix} "
            f"{{ typeof {family} daddr . numgen random mod 2 : {family} daddr; }}"
        )
    # A service without backend refuses at once.
    lines += [
        f"add chain inet {TABLE} {_NONE}",
        f"add rule inet {TABLE} {_NONE} meta l4proto tcp reject with tcp reset",
        f"add rule inet {TABLE} {_NONE} reject",
    ]
    # Without any translation the kernel tracks no connections, and calls no chain of type nat.
    for family in _FAMILIES:
        lines += _chain(family, 1)
    for chain, name in _HOOKS.items():
        hook = f"type nat hook {name} priority -100; policy drop;"
        lines += [
            f"add chain inet {TABLE} {chain} {{ {hook} }}",
            f"add rule inet {TABLE} {chain} ip daddr vmap @{_SWITCH}4",
            f"add rule inet {TABLE} {chain} ip6 daddr vmap @{_SWITCH}6",
            f"add rule inet {TABLE} {chain} accept",
        ]
    return _text(lines)


def delete_text() -> str:
    """Write the transaction that removes the table; it succeeds without one too."""
    return f"add table inet {TABLE}\ndelete table inet {TABLE}\n"


def arranged(current: tuple[str, ...], backends: Collection[str]) -> tuple[str, ...]:
    """Put a service's backends into slots, moving as few as possible.

    Args:
        current: the slots in force.
        backends: the addresses that are to have one from now on.
    """
    fresh = sorted(set(backends) - set(current))
    slots = [address if address in backends else "" for address in current]
    for place, address in enumerate(slots):
        if not address and fresh:
            slots[place] = fresh.pop(0)
    slots += fresh
    while "" in slots:
        last = slots.pop()
        if last:
            slots[slots.index("")] = last
    return tuple(slots)


def assigned(client: str, backends: Iterable[str]) -> tuple[str, ...]:
    """Choose the one backend of a client of a service with affinity; () when there is none."""

    def weight(backend: str) -> bytes:
        return hashlib.blake2b(f"{client} {backend}".encode(), digest_size=8).digest()

    chosen = max(backends, key=weight, default=None)
    return () if chosen is None else (chosen,)


def changes(
    current: Services, wanted: Services, chains: Collection[str] = frozenset()
) -> list[TableChange]:
    """Write the transactions from the services in force to those wanted.

    Args:
        current: what the table holds of them.
        wanted: what it is to hold.
        chains: those that are surely there (see `chains_of`). Others are restated, which no packet
            notices, but which takes long when the maps are large.

    Returns:
        Transactions to run in this order, each only after the one before succeeded; empty when
        nothing differs.
    """
    switch, end = TableChange(chains), TableChange(chains)
    for address, slots in wanted.items():
        former = current.get(address)
        if former is None:
            switch.add_slots(address, range(len(slots)), slots)
            switch.choose(address, slots)
        elif former != slots:
            _change(address, former, slots, switch, end)
    for address, slots in current.items():
        if address not in wanted:
            switch.forget(address)
            end.delete_slots(address, range(len(slots)))
    return [one for one in (switch, end) if one.is_needed]


def filling(services: Services) -> list[Message]:
    """Write the netlink messages that put services into a table without any.

    Each new container gets all services of its networks, so their packed elements are cached.
    """
    chains: set[tuple[str, int]] = set()
    elements: dict[str, list[bytes]] = {}
    for address, slots in services.items():
        pack = _packed_service if len(slots) <= _PACKED_SLOTS_MAX else _packed_service.__wrapped__
        chain, parts = pack(address, slots)
        chains.add(chain)
        for name, packed in parts:
            elements.setdefault(name, []).extend(packed)
    pickings = [
        Picking(_picking_name(family, count), family == "ip6", count, _slots_of(family))
        for family, count in sorted(chains)
        if count > 1  # `table_text` has the others.
    ]
    added = [
        Elements(name, is_added=True, packed=tuple(elements[name]))
        for name in sorted(elements)
        if elements[name]
    ]
    return transaction(TABLE, pickings, added)


@functools.lru_cache(maxsize=_PACKED_SERVICES_MAX)
def _packed_service(
    address: str, slots: tuple[str, ...]
) -> tuple[tuple[str, int], tuple[tuple[str, tuple[bytes, ...]], ...]]:
    """Return the family and size of a service's chain, and its elements by map."""
    backends = tuple(_packed((address, number), backend) for number, backend in enumerate(slots))
    switch = (_packed((address, None), _chain_name(address, slots)),)
    parts = ((_map(_SLOTS, address), backends), (_map(_SWITCH, address), switch))
    return (_family(address), len(slots)), parts


def chains_of(services: Services) -> frozenset[str]:
    """Name the chains that services use; once made they stay."""
    examples = {(":" in address, len(slots)): address for address, slots in services.items()}
    return frozenset(_chain_name(address, services[address]) for address in examples.values())


def _change(
    address: str,
    former: tuple[str, ...],
    slots: tuple[str, ...],
    switch: TableChange,
    end: TableChange,
) -> None:
    """Change a service's slots; those that keep their backend are not touched."""
    differing = [
        number
        for number, backend in enumerate(slots)
        if number >= len(former) or former[number] != backend
    ]
    switch.delete_slots(address, [number for number in differing if number < len(former)])
    switch.add_slots(address, differing, slots)
    if len(former) != len(slots):
        switch.forget(address)
        switch.choose(address, slots)
    end.delete_slots(address, range(len(slots), len(former)))


def parse_table(listing: str) -> dict[str, tuple[str, ...]] | None:
    """Read the services in force from the JSON of `list table`.

    Returns:
        None when the table is not as we write it.
    """
    slots: dict[str, dict[int, str]] = {}
    chosen: dict[str, str] = {}
    rules: dict[str, int] = {}
    for item in msgspec.json.decode(listing)["nftables"]:
        if "rule" in item:
            chain = item["rule"]["chain"]
            rules[chain] = rules.get(chain, 0) + 1
        elif "map" in item and item["map"]["name"].startswith(_SWITCH):
            chosen |= {address: _target(verdict) for address, verdict in _elements(item["map"])}
        elif "map" in item and item["map"]["name"].startswith(_SLOTS):
            for key, backend in _elements(item["map"]):
                address, number = key["concat"]
                slots.setdefault(address, {})[number] = backend
    services: dict[str, tuple[str, ...]] = {}
    for address in chosen.keys() | slots.keys():
        found = slots.get(address, {})
        services[address] = tuple(found[number] for number in sorted(found))
        is_whole = list(range(len(found))) == sorted(found)
        if not is_whole or chosen.get(address) != _chain_name(address, services[address]):
            return None
    expected = dict.fromkeys((_NONE, *chosen.values()), _RULES_EACH)
    expected |= dict.fromkeys(_HOOKS, _RULES_OF_HOOKS)
    if any(rules.get(chain) != count for chain, count in expected.items()):
        return None
    return services


class TableChange:
    """Changes of the table that come into force together.

    It can be run as text, together with other text, and as netlink messages, which is faster.
    """

    def __init__(self, present: Collection[str]) -> None:
        """Begin one for a table that surely has the chains `present`."""
        self._present = present
        self._chains: set[tuple[str, int]] = set()
        # By verb and map: key (virtual address and perhaps a slot) and value (backend or chain).
        self._elements: dict[tuple[str, str], list[tuple[_Key, str]]] = {}

    @property
    def is_needed(self) -> bool:
        """Whether it changes anything."""
        return bool(self._elements)

    def choose(self, address: str, slots: tuple[str, ...]) -> None:
        """Let a virtual address lead to the chain for so many slots."""
        chain = _chain_name(address, slots)
        if slots and chain not in self._present:
            self._chains.add((_family(address), len(slots)))
        self._put("add", _SWITCH, (address, None), chain)

    def add_slots(self, address: str, numbers: Iterable[int], slots: tuple[str, ...]) -> None:
        """Add backends by the numbers of their slots."""
        for number in numbers:
            self._put("add", _SLOTS, (address, number), slots[number])

    def delete_slots(self, address: str, numbers: Iterable[int]) -> None:
        """Delete slots by number."""
        for number in numbers:
            self._put("delete", _SLOTS, (address, number))

    def forget(self, address: str) -> None:
        """Let a virtual address lead nowhere."""
        self._put("delete", _SWITCH, (address, None))

    def text(self) -> str:
        """Write it for nftables; elements of a map go into one command, which is read faster."""
        lines: list[str] = []
        for family, count in sorted(self._chains):
            lines += _chain(family, count)
        for (verb, name), elements in self._ordered():
            written = ", ".join(_written(key, value) for key, value in elements)
            lines.append(f"{verb} element inet {TABLE} {name} {{ {written} }}")
        return _text(lines)

    def messages(self) -> list[Message]:
        """Write it for `NetlinkSocket.transact`."""
        chains = [
            Picking(_picking_name(family, count), family == "ip6", count, _slots_of(family))
            for family, count in sorted(self._chains)
        ]
        changes = [
            Elements(name, verb == "add", tuple(_packed(key, value) for key, value in elements))
            for (verb, name), elements in self._ordered()
        ]
        return transaction(TABLE, chains, changes)

    def _put(self, verb: str, collection: str, key: _Key, value: str = "") -> None:
        self._elements.setdefault((verb, _map(collection, key[0])), []).append((key, value))

    def _ordered(self) -> list[tuple[tuple[str, str], list[tuple[_Key, str]]]]:
        # Deletions first: an element that is replaced is deleted and added.
        return sorted(self._elements.items(), key=lambda item: (item[0][0] == "add", item[0][1]))


def _written(key: _Key, value: str) -> str:
    address, slot = key
    if slot is None:
        return f"{address} : goto {value}" if value else address
    return f"{address} . {slot} : {value}" if value else f"{address} . {slot}"


def _packed(key: _Key, value: str) -> bytes:
    address, slot = key
    if slot is None:
        return element(_bytes(address), goto_value(value) if value else b"")
    packed = _bytes(address) + struct.pack("=I", slot)
    return element(packed, address_value(_bytes(value)) if value else b"")


def _bytes(address: str) -> bytes:
    return socket.inet_pton(socket.AF_INET6 if ":" in address else socket.AF_INET, address)


def _text(lines: list[str]) -> str:
    return "\n".join(lines) + "\n" if lines else ""


def _family(address: str) -> str:
    return "ip6" if ":" in address else "ip"


def _map(collection: str, address: str) -> str:
    return collection + ("6" if ":" in address else "4")


def _chain_name(address: str, slots: tuple[str, ...]) -> str:
    return _picking_name(_family(address), len(slots)) if slots else _NONE


def _picking_name(family: str, count: int) -> str:
    return f"sw_{family}-{count}"


def _slots_of(family: str) -> str:
    return f"{_SLOTS}{'6' if family == 'ip6' else '4'}"


def _chain(family: str, count: int) -> list[str]:
    """Restate the chain that picks one of `count` slots."""
    name = _picking_name(family, count)
    picked = f"{family} daddr . numgen random mod {count} map @{_slots_of(family)}"
    return [
        f"add chain inet {TABLE} {name}",
        f"flush chain inet {TABLE} {name}",
        f"add rule inet {TABLE} {name} dnat {family} to {picked}",
        f"add rule inet {TABLE} {name} drop",
    ]


def _elements(described: dict[str, Any]) -> list[tuple[Any, Any]]:
    return [(key, value) for key, value in described.get("elem", [])]


def _target(verdict: dict[str, Any]) -> str:
    return str(verdict["goto"]["target"])
