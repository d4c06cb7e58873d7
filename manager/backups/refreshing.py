"""Fills the volumes of one stack from the backups of another. Pure.

Volumes belong together if services of the same name mount them at the same path. Each gets an
ordinary restore into an existing volume, so the stack keeps its former content.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from gotext.timestamps import rfc3339
from manager.access.places import collection_of_service
from manager.access.rights import Rights
from manager.backups import requests
from manager.backups.chains import find_log_end
from manager.store import Transaction, View
from manager.store.database_passwords import read_own_password, read_passwords
from manager.store.volumes import rows
from manager.store.volumes.replicated.rows import find_mounted, list_users
from proto.databases.detection import FIRST_START_NAMES, is_database_mount
from proto.errors import NotFoundError, PreconditionError
from proto.ids import NodeID, new_id
from proto.objects import BackupEntry, BackupJob, BackupSet, Mount, Node, Service, is_global
from proto.parsing.names import NAMESPACE_LABEL, clean_target
from proto.text import quoted
from proto.volumes.backuplabels import DUMP, DUMP_LABEL
from proto.volumes.backupwire import RefreshSpec, VolumeChoice, WireRefill, WireRefreshPlan


class _Use(NamedTuple):
    """The volume that one replica has at one path."""

    name: str
    node_id: NodeID
    collection: str
    service: Service
    mount: Mount


class Refill(NamedTuple):
    """One restore, and what its user is told."""

    choice: VolumeChoice
    node: Node
    shown: WireRefill


class Plan(NamedTuple):
    """The restores, and why other volumes stay as they are."""

    refills: Sequence[Refill]
    notes: tuple[str, ...]

    def describe(self) -> WireRefreshPlan:
        """Return its JSON."""
        return WireRefreshPlan(refills=tuple(r.shown for r in self.refills), notes=self.notes)


def plan_refresh(view: View, rights: Rights, spec: RefreshSpec) -> Plan:
    """Say whose data would land where.

    Raises:
        SwarmError: a permission is missing, or a volume cannot take the other's data.
    """
    sources, targets = (dict(_list_uses(view, rights, name)) for name in (spec.source, spec.stack))
    names = {use.name for use in targets.values()}
    wanted = {name if name in names else f"{spec.stack}_{name}" for name in spec.volumes}
    for name in sorted(wanted - names):
        raise NotFoundError("volume", name, f"stack {spec.stack} has no volume {quoted(name)}")
    refills, kept = dict[str, Refill](), dict[str, str]()
    for key in sorted(key for key, use in targets.items() if use.name in (wanted or names)):
        source, target = sources.get(key), targets[key]
        if source is None or source.name == target.name:
            kept[target.name] = f"stack {spec.source} has no other volume in its place"
        elif not any(row.entries for row in requests.list_visible(view, rights, source.name)):
            kept[target.name] = f"volume {source.name} has no backup"
        else:
            refill = _plan_refill(view, rights, spec, source, target)
            if refills.setdefault(target.name, refill) != refill:
                raise PreconditionError(f"volume {target.name} stands for several of {spec.source}")
    notes = tuple(f"{n} stays as it is, since {why}" for n, why in kept.items() if n not in refills)
    if not refills or (wanted and notes):
        problems = "; ".join(notes) or "it has no volumes before its tasks have run"
        raise PreconditionError(f"stack {spec.stack} was not refreshed: {problems}")
    return Plan(list(refills.values()), notes)


def request_refresh(
    tx: Transaction, rights: Rights, spec: RefreshSpec, request_id: str
) -> list[BackupJob]:
    """Queue all restores together. A repetition of the request finds those of the first."""
    rng = random.Random(request_id)  # noqa: S311 -- an ID is no secret
    return [
        requests.request_restore(tx, rights, refill.choice, refill.node, new_id(rng))
        for refill in plan_refresh(tx, rights, spec).refills
    ]


def _list_uses(
    view: View, rights: Rights, stack: str
) -> Iterator[tuple[tuple[str, str, int], _Use]]:
    """Yield a stack's volumes, each by its service, its path and its replica."""
    found = view.services.find("stack", stack) if stack else ()
    services = [s for s in found if rights.knows("service", collection_of_service(s))]
    if not services:
        raise NotFoundError("stack", stack, f"nothing found in stack: {quoted(stack)}")
    for service in (s for s in services if not (is_global(s.spec.mode) or s.run_of)):
        short = service.spec.name.removeprefix(f"{stack}_")
        for mount in service.spec.task.container.mounts:
            path = clean_target(mount.target)
            if (shared := find_mounted(view, mount)) is not None:
                use = _Use(shared.name, shared.owner, shared.collection, service, mount)
                yield (short, path, 1), use
                continue
            for row, binding in rows.list_bindings(view, service):
                if (binding.template or row.name) == mount.source and binding.slots:
                    slot = min(binding.slots) if binding.template else 1
                    yield (
                        (short, path, slot),
                        _Use(row.name, row.node_id, row.collection, service, mount),
                    )


def _plan_refill(
    view: View, rights: Rights, spec: RefreshSpec, source: _Use, target: _Use
) -> Refill:
    rights.require("backup.restore", target.collection, f"volume {target.name}")
    users = list_users(view, target.name)
    if any(user.spec.labels.get(NAMESPACE_LABEL) != spec.stack for user in users):
        raise _refuse(target, "services of another stack have it too")
    if (node := view.nodes.get(target.node_id)) is None:
        raise _refuse(target, "its node is gone")
    choice = VolumeChoice(
        name=source.name, node=source.node_id, before=spec.before, to=target.name, force=True
    )
    row, entry, _ = requests.plan_restore(view, rights, choice, node)
    if key := _find_other_login(view, source, target, row, entry):
        raise _refuse(target, f"its database would get the other's {key}, and lock clients out")
    end = find_log_end(row, entry)
    shown = WireRefill(
        source=source.name,
        source_collection=source.collection,
        taken_at=rfc3339(int(min(end, spec.before or end) or entry.taken_at)),
        volume=target.name,
        collection=target.collection,
    )
    return Refill(choice, node, shown)


def _refuse(target: _Use, reason: str) -> PreconditionError:
    return PreconditionError(
        f"volume {target.name} cannot be refreshed, since {reason}; to refresh other volumes, name "
        "them"
    )


def _find_other_login(
    view: View, source: _Use, target: _Use, row: BackupSet, entry: BackupEntry
) -> str:
    """Return a variable that the data would bring along, and that has another value there."""
    containers = [use.service.spec.task.container for use in (source, target)]
    if not is_database_mount(containers[1], target.mount):
        return ""
    first, second = ({t.partition("=")[0]: t.encode() for t in c.env} for c in containers)
    first, second = ({k: env[k] for k in FIRST_START_NAMES if k in env} for env in (first, second))
    # Such a dump has no accounts, and is loaded with the target's login.
    has_no_logins = entry.method == DUMP and row.labels.get(DUMP_LABEL) == "mysql-database"
    if has_no_logins and source.collection == target.collection:
        return ""
    if not all(read_own_password(view, use.service.spec) for use in (source, target)):
        first |= read_passwords(view, containers[0])
        second |= read_passwords(view, containers[1])
    return min(
        (k for k in first.keys() | second.keys() if first.get(k) != second.get(k)), default=""
    )
