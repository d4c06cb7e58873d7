"""Describes who uses a volume, and which data is outside of named volumes. Pure."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator
from typing import NamedTuple

import msgspec

from gotext.timestamps import rfc3339
from manager.store.tables import View
from manager.store.volumes import missing, rows
from manager.store.volumes.replicated.rows import list_users
from proto.monitoring.checks import some_of
from proto.objects import LocalVolume, ReplicatedVolume, Service, VolumeContent, ownership_of
from proto.system.storedtimes import has_elapsed
from proto.volumes.volumereports import derive_volume_id

LEFT_BEHIND = "left behind"
LOSS_SECONDS = 86_400.0
"""For how long a volume that has vanished is reported although no task waits for it."""


class VolumeUse(msgspec.Struct, frozen=True, rename="pascal"):
    """The member `Use` of a volume in the list of all nodes.

    Attributes:
        state: `in use` by services, `left behind` by them, or "" if none ever had it.
        services: those that use it, or else those that last did.
    """

    id: str = msgspec.field(default="", name="ID")
    state: str = ""
    services: tuple[str, ...] = ()
    used_at: str = ""
    origin: str = ""


def describe_use(
    view: View, row: LocalVolume | ReplicatedVolume, is_known: Callable[[str], bool]
) -> VolumeUse:
    """Describe a volume's services, naming those of the collections that are known."""
    users = [
        (s.spec.name, ownership_of(s.spec.task).collection) for s in list_present_users(view, row)
    ]
    use = VolumeUse(derive_volume_id(row.name, row.volume_created_at), "in use" if users else "")
    if isinstance(row, LocalVolume):
        use = msgspec.structs.replace(use, origin=row.origin, used_at=format_last_use(row))
        if not users and row.bindings:
            users = [(b.service_name, b.collection or row.collection) for b in row.bindings]
            use = msgspec.structs.replace(use, state=LEFT_BEHIND)
    names = {name for name, collection in users if is_known(collection)}
    return msgspec.structs.replace(use, services=tuple(sorted(names)))


def list_bound_names(view: View, node_id: str) -> tuple[str, ...]:
    """Return the names of a node's named volumes that are `in use`, sorted."""
    stored = view.table(LocalVolume).find("node_id", node_id)
    bound = (row for row in stored if row.bindings and not row.target)
    return tuple(sorted(row.name for row in bound if list_present_users(view, row)))


def is_left_copy(view: View, row: ReplicatedVolume, node_id: str) -> bool:
    """Tell whether what a node has under a volume's name is a copy from a former cluster."""
    node = view.nodes.get(node_id)
    is_reported = node is not None and row.name in node.description.left_copies
    return is_reported and node_id not in row.members


def list_present_users(view: View, row: LocalVolume | ReplicatedVolume) -> list[Service]:
    """Return the services that use a volume, also stopped ones."""
    if isinstance(row, ReplicatedVolume):
        return list_users(view, row.name)
    if row.content is not VolumeContent.REMOTE:
        active = tuple(b for b in row.bindings if rows.list_active_slots(view, row, b))
        return rows.list_volume_users(view, msgspec.structs.replace(row, bindings=active))
    return [
        s for s in list_users(view, row.name) if rows.belongs_to(row, ownership_of(s.spec.task))
    ]


def format_last_use(row: LocalVolume) -> str:
    """Return when a volume was last used, restored or filled; "" if that is not known."""
    return rfc3339(int(row.used_at)) if 0 < row.volume_created_at <= row.used_at + 1 else ""


class Loss(NamedTuple):
    """A volume of services that has vanished from its node, with the texts of its alert."""

    volume: LocalVolume
    services: list[Service]
    summary: str
    affects: str
    advice: str


def list_losses(view: View, now: float) -> Iterator[Loss]:
    """Yield the volumes that have vanished, and are awaited or were lately replaced."""
    for row in sorted(view.table(LocalVolume).find("has_vanished", True), key=lambda row: row.id):
        services, node = rows.list_volume_users(view, row), view.nodes.get(row.node_id)
        is_awaited = missing.is_awaited(view, row)
        is_recent = not has_elapsed(row.vanished_at, LOSS_SECONDS, now)
        if node is None or not services or not (is_awaited or is_recent):
            continue
        names = some_of([service.spec.name for service in services])
        summary = f"Volume {row.name} has vanished from node {node.name}"
        if is_awaited:
            detail = missing.describe_absence(view, row, lambda key: _name_node(view, key))
            yield Loss(row, services, summary, f"New tasks of {names} wait.", f"It {detail}.")
        else:
            affects = f"New tasks of {names} do not get its data."
            advice = "Check that node's disk and its mounts, and set a backup target."
            yield Loss(row, services, summary, affects, advice)


def _name_node(view: View, node_id: str) -> str:
    node = view.nodes.get(node_id)
    return node_id if node is None else node.name


def describe_anonymous_data(view: View, skipped: Container[tuple[str, str]] = ()) -> Iterator[str]:
    """Describe the anonymous volumes with data, except for some by their node and name."""
    for row in view.table(LocalVolume):
        is_skipped = (row.node_id, row.name) in skipped
        if is_skipped or not row.target or row.content is not VolumeContent.DATA:
            continue
        if not row.bindings and (node := view.nodes.get(row.node_id)) is not None:
            yield f"a container on {node.name}: the anonymous volume at {row.target}"
        for service in rows.list_volume_users(view, row):
            yield f"service {service.spec.name}: the anonymous volume at {row.target}"
