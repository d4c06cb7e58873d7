"""Words the commands that end the wait for a missing volume, local or replicated. Pure."""

from __future__ import annotations

from typing import Literal, NamedTuple

from gotext.timestamps import rfc3339
from manager.store.backup_sets import get_target
from manager.store.tables import View
from proto.ids import NodeID
from proto.objects import BackupEntry, BackupSet, LocalVolume, ReplicatedVolume

_COMMANDS_MAX = 3


class Remedy(NamedTuple):
    """A way to bring a volume's data back: where that is, in words, and the command."""

    source: str
    command: str
    kind: Literal["restore-trash", "restore-backup", "use-copy"] = "use-copy"
    source_id: str = ""


def find_backup(
    view: View, node_id: NodeID, row: LocalVolume | ReplicatedVolume
) -> BackupEntry | None:
    """Return the last whole backup of this very volume; an inconsistent one only if all are."""
    sets = view.table(BackupSet)
    # A server that was removed and has joined again has its volumes under another ID.
    places = {node_id, *(key for key in sets.keys("node_id") if key not in view.nodes)}
    entries = [
        entry
        for place in sorted(places, key=str)
        for found in sets.find("volume", (place, row.name))
        if (found.volume_created_at, found.collection) == (row.volume_created_at, row.collection)
        for entry in found.entries
        if not entry.damage
    ]
    last = max(entries, key=lambda entry: (not entry.flaw, entry.taken_at), default=None)
    return last if get_target(view) is not None else None


def suggest_backup(name: str, entry: BackupEntry) -> Remedy:
    """Return the restore of one backup of a volume."""
    source = f"its backup of {rfc3339(int(entry.taken_at))}"
    command = f"swarm volume restore --id {entry.id[:12]} {name}"
    return Remedy(source, command, "restore-backup", entry.id)


def join_remedies(remedies: list[Remedy], fresh_start: str) -> str:
    """Return a clause with the first remedies, and the command for an empty volume."""
    ways = [f"from {way.source} with `{way.command}`" for way in remedies[:_COMMANDS_MAX]]
    restore = (
        f"restore it {', or '.join(ways)}, or" if ways else "no copy is known: bring it back, or"
    )
    return f"{restore} start empty with `{fresh_start}`"


def describe_replicated_remedies(view: View, row: ReplicatedVolume, promotion: str) -> str:
    """Name the commands for a volume whose owner's copy is gone; `promotion` may be ""."""
    remedies = [Remedy("a standby's copy", promotion)] if promotion else []
    is_lost = not promotion and row.owner not in view.nodes
    if is_lost and (entry := find_backup(view, row.owner, row)) is not None:
        remedies.append(suggest_backup(row.name, entry))
    for node in sorted(view.nodes, key=lambda node: node.name) if is_lost else ():
        if row.name in node.description.left_copies:
            remedies.append(Remedy("a former member's copy", f"swarm volume adopt {row.name}"))
            break
    return join_remedies(remedies, f"swarm volume recover --empty {row.name}")
