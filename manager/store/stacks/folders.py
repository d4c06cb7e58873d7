"""A stack's table from the paths of its project to volumes. Pure.

It is in the newest revision, and in a `LeftProject` once the stack is removed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from itertools import chain
from typing import TYPE_CHECKING

from msgspec.structs import replace

from manager.store.stacks.state import decode_state
from manager.store.tables import View
from manager.store.volumes.missing import is_awaited
from manager.store.volumes.replicated.rows import find_volume
from manager.store.volumes.rows import list_named
from manager.store.volumes.unwritten import find_replicated_copy, list_written
from proto.containers.archives import parse_archives
from proto.deployments.projects import FILES, HOST
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    BackupSet,
    LeftProject,
    ProjectMount,
    ServiceSpec,
    StackRevision,
    TrashedVolume,
    VolumeContent,
    ownership_of,
)
from proto.volumes.copies import find_family, name_place

if TYPE_CHECKING:
    from manager.store.transaction import Transaction

LEFT_PROJECTS_MAX = 1000
"""Beyond so many, the oldest tables go, first those without data."""
NO_DATA = frozenset({VolumeContent.EMPTY, VolumeContent.MISSING})


def add_uses(mount: ProjectMount, specs: Collection[ServiceSpec]) -> ProjectMount:
    """Return a row with its uses by some specs, beside those of other services."""
    if not (mount.place or mount.is_used):
        return mount  # It has lost the parts by which its files are known.
    names = {spec.name for spec in specs}
    uses = {(spec.name, target) for spec in specs for target in _list_targets(mount, spec)}
    uses.update(use for use in mount.uses if use[0] not in names)
    return replace(mount, uses=tuple(sorted(uses)))


def select_mounted(
    mounts: Iterable[ProjectMount], specs: Collection[ServiceSpec]
) -> list[ProjectMount]:
    """Return the rows whose places some specs mount, with the uses by those alone."""
    rows = [add_uses(replace(mount, uses=()), specs) for mount in mounts]
    places = {name_place(row.place) for row in rows if row.uses and row.place}
    return [row for row in rows if row.uses or name_place(row.place) in places]


def _list_targets(mount: ProjectMount, spec: ServiceSpec) -> Iterator[str]:
    container = spec.task.container
    if not mount.place:
        archives = parse_archives(container.labels)
        return (row.target for row in archives if not row.is_seed and row.parts == mount.parts)
    place = name_place(mount.place), mount.subpath
    return (m.target for m in container.mounts if (name_place(m.source), m.volume_subpath) == place)


def holds_data(view: View, mount: ProjectMount) -> bool:
    """Tell whether a row's place may have something that the project cannot deliver again."""
    if mount.kind == FILES:
        family = find_family(mount.place)
        return bool(family and (list_written(view, family) or find_replicated_copy(view, family)))
    if mount.kind == HOST or find_volume(view, mount.place):
        return True
    return any(
        (row.content not in NO_DATA and row.node_id in view.nodes) or is_awaited(view, row)
        for row in list_named(view, mount.place)
    )


def list_restorable(view: View) -> set[str]:
    """Return the places whose data is in the trash or in a backup."""
    trashed = (row.name for row in view.table(TrashedVolume))
    saved = (row.name for row in view.table(BackupSet) if row.entries and row.name)
    return {name_place(name) for name in chain(trashed, saved)}


def can_return(view: View, table: Iterable[ProjectMount], restorable: Collection[str]) -> bool:
    """Tell whether some of a table's data exists, or can be restored."""
    return any(name_place(row.place) in restorable or holds_data(view, row) for row in table)


def keep_table(tx: Transaction, revisions: Iterable[StackRevision]) -> None:
    """Store the table of a stack whose revisions are about to be deleted, the newest first."""
    newest = next((row for row in revisions if row.project), None)
    if newest is None or newest.project is None or tx.feature_level != FEATURE_LEVEL:
        return
    specs = list(decode_state(newest.data).services.values())
    mounts = tuple(replace(add_uses(mount, specs), parts=()) for mount in newest.project.mounts)
    if not specs or not any(mount.place for mount in mounts):
        return
    collection, table = min(ownership_of(s.task).collection for s in specs), tx.table(LeftProject)
    key = f"{collection} {newest.stack}"
    if (row := table.get(key)) is not None:
        tx.update(replace(row, mounts=mounts))
        return
    if len(table) >= LEFT_PROJECTS_MAX:
        rows = sorted(table, key=lambda row: (row.updated_at, row.id))
        restorable = list_restorable(tx)
        spare = (row for row in rows if not can_return(tx, row.mounts, restorable))
        tx.delete(LeftProject, next(spare, rows[0]).id)
    tx.create(LeftProject(key, stack=newest.stack, collection=collection, mounts=mounts))
