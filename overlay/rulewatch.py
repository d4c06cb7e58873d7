"""Notices when the overlay's rules in the node's namespace may need a repair. Blocking.

The kernel counts all changes of a namespace's rules, also those of tables that are not ours. A
repair is such a change too, so two that repair after each count, such as two daemons, would keep
each other busy for ever. So the tables are compared with their listing after the last repair.

A change that another program makes during a repair is part of that listing. So a listing is trusted
only when two repairs in a row have ended with it.
"""

from __future__ import annotations

import hashlib
import re

from overlay.instance import Instance
from overlay.kernel.nft import Nft
from overlay.kernel.tables import table_names
from overlay.ports import range_rules
from overlay.vxlan import segment

_FAMILIES = ("inet", "ip", "ip6", "bridge", "netdev")
# A rule gets a new handle each time it is written.
_HANDLE = re.compile(r'"handle": ?\d+')


class RuleWatch:
    """The state of one daemon's tables for overlay networks, the mesh and the proxy."""

    def __init__(self, instance: Instance, nft: Nft, home: int) -> None:
        """Begin with rules that count as changed; `home` is the node's namespace."""
        self._tables = {instance.overlay_table, instance.mesh_table, instance.proxy_table}
        self._tables.add(range_rules.mesh_table(instance).name)
        self._overlay_table = instance.overlay_table
        self._nft = nft
        self._home = home
        self._generation = -1
        self._digest = b""
        self._is_trusted = False
        self._is_busy = False

    def note_own_change(self) -> None:
        """Record that the listing may be outdated; none is made while such changes go on."""
        self._is_busy = True

    def note_repair(self) -> None:
        """Record the tables as a repair has left them."""
        former = self._digest
        self._generation = segment.generation(self._home)
        self._digest = b"" if self._is_busy else self._digest_tables()
        self._is_busy = False
        # A program that flushes all rules in a loop can hit two repairs in a row.
        if self._overlay_table not in table_names("inet"):
            self._digest = b""
        self._is_trusted = bool(self._digest) and self._digest == former

    def need_repair(self) -> bool:
        """Tell whether the tables may differ from what a repair makes of them."""
        generation = segment.generation(self._home)
        if generation == self._generation:
            self._is_busy = False
        elif self._is_trusted and not self._is_busy and self._digest == self._digest_tables():
            self._generation = generation
        else:
            self._is_trusted = False
        return not self._is_trusted

    def _digest_tables(self) -> bytes:
        digest = hashlib.blake2b()
        for family in _FAMILIES:
            for name in sorted(self._tables & table_names(family)):
                listing = self._nft.list_json(f"list table {family} {name}")
                digest.update(_HANDLE.sub("", listing).encode())
        return digest.digest()
