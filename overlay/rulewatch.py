"""Notices when the overlay's rules in the node's namespace may need a repair. Blocking.

The kernel counts all changes of a namespace's rules, also those of tables that are not ours. A
repair is such a change too, so two that repair after each count, such as two daemons, would keep
each other busy for ever. So the tables are compared with their listing after the last repair.
"""

from __future__ import annotations

import hashlib

from overlay import segment
from overlay.instance import Instance
from overlay.nft import Nft
from overlay.ports import range_rules
from overlay.ports.tables import table_names

_FAMILIES = ("inet", "ip", "ip6", "bridge", "netdev")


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
        self._is_busy = False

    def note_own_change(self) -> None:
        """Record that the listing is outdated; none is made while such changes go on."""
        self._digest, self._is_busy = b"", True

    def note_repair(self) -> None:
        """Record that the tables are as they should be, unless they were flushed meanwhile."""
        self._generation = segment.generation(self._home)
        self._digest = b"" if self._is_busy else self._digest_tables()
        self._is_busy = False
        # Every repair writes this table first. It is checked last, so no flush goes unnoticed.
        if self._overlay_table not in table_names("inet"):
            self._generation, self._digest = -1, b""

    def have_changed(self) -> bool:
        """Tell whether the tables may differ from those of the last repair."""
        generation = segment.generation(self._home)
        if (
            generation != self._generation
            and self._digest
            and self._digest == self._digest_tables()
        ):
            self._generation = generation
        return generation != self._generation

    def _digest_tables(self) -> bytes:
        digest = hashlib.blake2b()
        for family in _FAMILIES:
            for name in sorted(self._tables & table_names(family)):
                digest.update(self._nft.list_json(f"list table {family} {name}").encode())
        return digest.digest()
