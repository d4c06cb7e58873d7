"""Finds new major versions of databases, and begins the upgrades of PostgreSQL's data. Pure.

A new image is compared with the one that has served, since an update in between may have failed.
Only tags are known here. For an image whose tag names no version, its node compares the data with
it before the old task stops (`worker/volume/postgres.py`), and consent alone begins an upgrade.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from manager.control.consequences.change import Change
from manager.control.consequences.mounts import has_data
from manager.store import Transaction, View
from manager.store import database_changes as upgrades
from manager.store import database_passwords as passwords
from manager.store.database_changes import CLOCK_SECONDS
from manager.store.volumes import anonymous, rows
from manager.store.volumes.replicated.rows import find_mounted, find_volume
from proto.databases.detection import is_database_mount
from proto.databases.versions import (
    POSTGRES,
    Version,
    find_data_mount,
    is_inside,
    name_mount_path,
    read_variable,
    read_version,
)
from proto.errors import ConflictError, PreconditionError
from proto.ids import NodeID, new_id
from proto.objects import (
    ContainerSpec,
    DatabaseUpgrade,
    Mount,
    Service,
    TrashedVolume,
    UpgradePhase,
    is_job,
    spec_version_id,
)
from proto.objects.replication import TAKEN
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.consequences import Client, Consequence, Grade, Harm
from proto.volumes.replication import snapshots
from scheduler import volumes_on_nodes

_NAME_CHARACTERS_MAX = 200


class VersionPlan(NamedTuple):
    """The harm of a service's new image, and what is done for its data."""

    consequence: Consequence | None = None
    store: Callable[[Transaction], object] | None = None


class _Case(NamedTuple):
    """A service whose `former` container, of the spec version `served`, has written its data."""

    view: View
    old: Service
    new: Service
    former: ContainerSpec
    served: int

    @property
    def container(self) -> ContainerSpec:
        return self.new.spec.task.container

    def state(self, harm: Harm, grade: Grade, text: str) -> Consequence:
        return Consequence(harm, grade, f"service {self.new.spec.name}: {text}", self.new.spec.name)


def plan_version(
    change: Change, old: Service, new: Service, accepted: frozenset[Harm]
) -> VersionPlan:
    """Plan for a service that exists, given the harms that the change's author accepts for it.

    Raises:
        SwarmError: no consent can make the change safe now.
    """
    view, image = change.before, new.spec.task.container.image
    is_asked = Harm.UPGRADE_DATABASE in accepted
    if is_job(new.spec.mode) or (image == old.spec.task.container.image and not is_asked):
        return VersionPlan()
    if running := upgrades.find_open_upgrade(view, old.id):
        is_cancelled = image == running.former_image and running.phase is not UpgradePhase.SWITCHING
        if image != running.image and not is_cancelled:
            raise ConflictError(f"service {old.spec.name} is changing its data: wait for the end")
        return VersionPlan()
    stored = view.spec_versions.get(spec_version_id(old.id, new.served_version))
    spec, served = (stored.spec, stored.spec_version) if stored else (old.spec, old.spec_version)
    case = _Case(view, old, new, spec.task.container, served)
    had, has = _read_versions(case)
    tasks = list(view.tasks.find("service_id", old.id))
    is_untried = stored is None and tasks and not any(task.status.running_at for task in tasks)
    if image == case.former.image or is_untried or not _keeps_data(case):
        return VersionPlan()
    if had and has and has.is_before(had):
        plan = _plan_downgrade(case, had, has)
        if change.consent.client is Client.AUTOMATIC_ROLLBACK and plan.consequence:
            raise ConflictError(plan.consequence.message)
        return plan
    is_newer = had.is_before(has) if had and has else is_asked
    mount = find_data_mount(case.former)
    return _plan_upgrade(case, mount, had, has) if mount and is_newer else VersionPlan()


def _read_versions(case: _Case) -> tuple[Version | None, Version | None]:
    """Return the former and the new one. The last upgrade knows them where the tags do not."""
    last = upgrades.find_last_upgrade(case.view, case.old.id)
    known = {last.former_image: last.former_major, last.image: last.major} if last else {}
    first, second = (
        read_version(c) or (Version(POSTGRES, (known[c.image],)) if c.image in known else None)
        for c in (case.former, case.container)
    )
    return first, second


def _keeps_data(case: _Case) -> bool:
    sources = {mount.source for mount in case.container.mounts}
    own = find_data_mount(case.former)
    mounts = [own] if own else [m for m in case.former.mounts if is_database_mount(case.former, m)]
    return any(m.source in sources and has_data(case.view, case.old, m) for m in mounts)


def _plan_upgrade(
    case: _Case, mount: Mount, had: Version | None, has: Version | None
) -> VersionPlan:
    opening = f"{has.describe() if has else 'a new major version'} cannot read the data of "
    opening += had.describe() if had else "the present one"
    place = _find_place(case, mount)
    if has and (plan := _plan_other_path(case, mount, has, Harm.UPGRADE_DATABASE)):
        return plan
    if place is None:
        text = (
            f"{opening}, and Swarm upgrades only a whole local or replicated volume of one "
            "replica: upgrade the files yourself first"
        )
        return VersionPlan(case.state(Harm.UPGRADE_DATABASE, Grade.PROHIBITION, text))
    if not passwords.is_current(case.view, place[0]):
        raise PreconditionError(
            f"service {case.new.spec.name}: {opening}: upgrade swarmd on its node and on the "
            "managers first, so that Swarm can upgrade the data"
        )
    text = (
        f"{opening}, so Swarm dumps it and loads it into the new version; the database is down "
        "meanwhile"
    )
    row = DatabaseUpgrade(id="", node_id=place[0], volume=place[1])
    begin = partial(_begin, case=case, row=row)
    return VersionPlan(case.state(Harm.UPGRADE_DATABASE, Grade.QUESTION, text), begin)


def _plan_other_path(case: _Case, mount: Mount, has: Version, harm: Harm) -> VersionPlan | None:
    """Plan for a version that would start empty, unless it finds the volume that has the data.

    Raises:
        PreconditionError: it has no other volume either, so its author has only missed the path.
    """
    path, new = name_mount_path(has.numbers[0]), find_data_mount(case.container)
    has_own_path = bool(read_variable(case.container.env, "PGDATA"))
    if new and not (has_own_path or is_inside(new.target, path)):
        new = None  # The image's own volume would hide it.
    if new and new.source == mount.source:
        return None
    name = f'the volume with `name: "{mount.source}"`' if anonymous.get_origin(mount) else "it"
    text = (
        f"{has.describe()} would not use {mount.source}, which has the data: mount {name} at "
        f"{path}, and accept {harm}"
    )
    consequence = case.state(Harm.LEAVE_DATA, Grade.PROHIBITION, text)
    if new is None or anonymous.is_added(new):
        raise PreconditionError(consequence.message)
    return VersionPlan(consequence)


def _find_place(case: _Case, mount: Mount) -> tuple[NodeID, str] | None:
    """Return the node and the name of a volume whose content can be replaced."""
    own = [m for m in (*case.former.mounts, *case.container.mounts) if m.source == mount.source]
    if not passwords.has_one_server(case.new) or any(m.volume_subpath for m in own):
        return None
    if shared := find_mounted(case.view, mount):
        return shared.owner, shared.name
    places = [
        (row.node_id, row.name)
        for row, binding in rows.list_bindings(case.view, case.old)
        if (binding.template or row.name) == mount.source
        if rows.list_active_slots(case.view, row, binding) or binding.slots
    ]
    is_local = mount.source in volumes_on_nodes(case.old.spec.task)
    return places[0] if is_local and len(places) == 1 else None


def _begin(tx: Transaction, case: _Case, row: DatabaseUpgrade) -> None:
    rng = random.Random(f"{case.new.id} {tx.version} {tx.now}")  # noqa: S311 -- an ID is no secret
    service, key = tx.services.get(case.new.id), new_id(rng)
    assert service is not None
    default_name = f"{row.volume[:_NAME_CHARACTERS_MAX]}-replaced-{key[:8]}"
    tx.create(
        replace(
            row,
            id=key,
            former_id=new_id(rng),
            service_id=service.id,
            stack=service.spec.labels.get(NAMESPACE_LABEL, ""),
            image=case.container.image,
            former_image=case.former.image,
            former_version=case.served,
            former_name=row.former_name or default_name,
        )
    )
    status = service.update_status
    is_paused = status is not None and status.state.is_paused
    tx.update(
        replace(service, served_version=case.served, update_status=None if is_paused else status)
    )


def _plan_downgrade(case: _Case, had: Version, has: Version) -> VersionPlan:
    text = f"{has.describe()} cannot read the data of {had.describe()}"
    last = upgrades.find_last_upgrade(case.view, case.old.id)
    is_undone = last and (last.former_major, last.major) == (has.numbers[0], had.numbers[0])
    store = _plan_return(case, last) if last and is_undone else None
    if last and store:
        mount = find_data_mount(case.former)
        if mount and (plan := _plan_other_path(case, mount, has, Harm.DOWNGRADE_DATABASE)):
            return plan
        since = f"{datetime.fromtimestamp(last.ended_at, UTC):%Y-%m-%d %H:%M:%S} UTC"
        text += (
            f", so volume {last.volume} returns to its content before the upgrade: the database "
            f"loses all commits since {since}"
        )
    else:
        text += ": keep that version, or restore a backup of the earlier one after this change"
    return VersionPlan(case.state(Harm.DOWNGRADE_DATABASE, Grade.PROHIBITION, text), store)


def _plan_return(case: _Case, last: DatabaseUpgrade) -> Callable[[Transaction], object] | None:
    """Return what brings the content from before an upgrade back; None if that is gone."""
    mount, snapshot = find_data_mount(case.former), ""
    node_id, name = (_find_place(case, mount) if mount else None) or (NodeID(""), "")
    if shared := find_volume(case.view, name):
        start, end = last.created_at - CLOCK_SECONDS, last.ended_at + CLOCK_SECONDS
        replaced = (
            kept.id
            for kept in shared.snapshots
            if kept.state == TAKEN and snapshots.get_kind(kept.id) == snapshots.REPLACED
            if start <= snapshots.get_time(kept.id) <= end
        )
        snapshot = max(replaced, default="")
    trashed = () if shared else case.view.table(TrashedVolume).find("name", last.former_name)
    if name != last.volume or not (snapshot or any(row.node_id == node_id for row in trashed)):
        return None
    row = DatabaseUpgrade(
        id="",
        node_id=node_id,
        volume=name,
        phase=UpgradePhase.SWITCHING,
        former_major=last.major,
        major=last.former_major,
        former_name=last.former_name,
        is_return=True,
        snapshot=snapshot,
        digest=last.digest,
    )
    return partial(_begin, case=case, row=row)
