"""Plans `swarm stack replicate`: which volumes are converted or changed, and how. Pure.

Each step is tried on a copy of the state by the code of the real operation, so the plan has its
refusals, and a `Forecaster` can say what the result leaves open.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from manager.access.rights import Rights
from manager.control.services.replicated_volumes import change_settings
from manager.replication import local
from manager.store import Transaction, View
from manager.store.volumes import anonymous, rows
from manager.store.volumes.affinity import is_mount_bound
from manager.store.volumes.replicated.rows import list_mounted, store_volume
from manager.survival import copies
from proto.databases.detection import is_database_path
from proto.errors import ConflictError, InvalidError, PreconditionError
from proto.objects import (
    LocalVolume,
    Node,
    ReplicatedVolume,
    Service,
    VolumeContent,
    VolumeOperation,
    is_global,
)
from proto.text import quoted
from proto.volumes.replication.options import format_settings, parse_settings
from proto.volumes.replication.wire import VolumeChange, WireStep
from scheduler import eligible
from worker.copying.messages import VolumeFacts

MAX_LOSS_DEFAULT = "30s"
_GIB = 1 << 30


class Request(NamedTuple):
    """What the user has chosen; `sizes` are by the names of volumes."""

    stack: str
    max_loss: str
    sizes: Mapping[str, str]


class Plan(NamedTuple):
    """The steps, why other volumes stay local, and the state afterwards."""

    steps: Sequence[WireStep]
    obstacles: Sequence[str]
    view: View


def list_local(view: View, services: Sequence[Service]) -> dict[str, tuple[LocalVolume, bool]]:
    """Return the local volumes whose data some services need, each with whether a database's is."""
    found: dict[str, tuple[LocalVolume, bool]] = {}
    for service in (service for service in services if not is_global(service.spec.mode)):
        task = service.spec.task
        for row, binding in rows.list_bindings(view, service):
            mount = rows.find_mount(view, task, binding.template or row.name)
            if mount is None or mount.is_unwritten or row.content is VolumeContent.REMOTE:
                continue
            is_needed = is_mount_bound(mount) or anonymous.is_added(mount)
            if is_needed and rows.list_active_slots(view, row, binding):
                is_database = is_database_path(task.container, mount.target)
                found[row.id] = row, is_database or found.get(row.id, (row, False))[1]
    return found


def propose_size(used_bytes: int, *, is_database: bool) -> str:
    """Return three times the content, with room for growth and for a database's log."""
    return f"{math.ceil(3 * used_bytes / _GIB) + (3 if is_database else 1)}G"


def plan_steps(
    view: View,
    rights: Rights,
    services: Sequence[Service],
    request: Request,
    *,
    found: local.Inventories,
    now: float,
) -> Plan:
    """Plan for the services of a stack.

    Raises:
        SwarmError: an option is invalid, or the caller lacks a permission.
    """
    mounted = {row.name: row for s in services for row in list_mounted(view, s.spec.task)}
    volumes = sorted(list_local(view, services).values(), key=lambda pair: pair[0].name)
    sizes = _match_sizes(request, {*mounted, *(row.name for row, _ in volumes)})
    tx, obstacles = Transaction(view, now), []
    steps = [
        s for _, row in sorted(mounted.items()) for s in _plan_update(tx, rights, row, request)
    ]
    for row, is_database in volumes:
        options = {"size": sizes.get(row.name, ""), "max-loss": request.max_loss}
        trial = Transaction(tx.to_view(), now)
        try:
            step = _plan_conversion(trial, rights, row, options, found, is_database=is_database)
        except (ConflictError, InvalidError, PreconditionError) as error:
            obstacles.append(f"volume {row.name} stays local: {error.message}")
        else:
            steps.append(step)
            tx = trial
    return Plan(steps, list(dict.fromkeys(obstacles)), tx.to_view())


def _match_sizes(request: Request, names: set[str]) -> dict[str, str]:
    parse_settings({"size": "1G", "max-loss": request.max_loss})
    sizes = {}
    for given, size in request.sizes.items():
        parse_settings({"size": size})
        name = given if given in names else f"{request.stack}_{given}"
        if name not in names:
            known = ", ".join(sorted(names)) or "none"
            raise InvalidError(f"the stack has no volume {quoted(given)}; it has {known}")
        sizes[name] = size
    return sizes


def _plan_update(
    tx: Transaction, rights: Rights, row: ReplicatedVolume, request: Request
) -> Iterator[WireStep]:
    """Yield the step for a volume that is being converted, or lacks what a fail-over needs."""
    if row.origin is not None and row.operation_id in tx.table(VolumeOperation):
        options = format_settings(row.settings)
        yield WireStep(action="follow", volume=row.name, options=options, id=row.operation_id)
    wanted = {"copies": str(max(row.settings.copies, 2))}
    if request.max_loss or row.settings.max_loss_seconds is None:
        wanted["max-loss"] = request.max_loss or MAX_LOSS_DEFAULT
    if (settings := parse_settings(wanted, row.settings)) != row.settings:
        rights.require("volume.update", row.collection, f"volume {row.name}")
        change_settings(tx, row, settings)
        yield WireStep(action="update", volume=row.name, options=format_settings(settings))


def _list_fitting(services: Sequence[Service], nodes: Sequence[Node]) -> list[Node]:
    return [node for node in nodes if all(eligible(s.spec.task, [node]) for s in services)]


def _check_size(tx: Transaction, facts: VolumeFacts, node: Node, size: str) -> None:
    size_bytes = parse_settings({"size": size}).size_bytes
    if size_bytes <= (facts.used_bytes or 0):
        raise InvalidError(f"its content does not fit into {size}")
    planned = (row for row in tx.table(ReplicatedVolume) if row.created_at == tx.now)
    taken = sum(row.settings.size_bytes for row in planned if row.owner == node.id)
    if facts.spare_bytes is not None and size_bytes + taken > facts.spare_bytes:
        raise InvalidError(
            f"its node has no room for {size}: free some, or choose less with --size"
        )


def _plan_conversion(
    tx: Transaction,
    rights: Rights,
    row: LocalVolume,
    chosen: Mapping[str, str],
    found: local.Inventories,
    *,
    is_database: bool,
) -> WireStep:
    node = tx.nodes.get(row.node_id)
    facts = next((facts for facts in found.get(row.node_id, ()) if facts.name == row.name), None)
    if node is None or facts is None:
        raise PreconditionError("its node does not respond, or does not have it")
    users = rows.list_volume_users(tx, row)
    others = [other for other in tx.nodes if other.id != node.id]
    for service in (service for service in users if not eligible(service.spec.task, others)):
        raise PreconditionError(f"no other node may run {service.spec.name}")
    if all(copies.has_namesake(tx, row.name, other.id) for other in _list_fitting(users, others)):
        raise PreconditionError(
            "each other node has a volume of this name: see swarm volume ls --all-nodes, and "
            "remove one with swarm volume rm --node"
        )
    if facts.used_bytes is None and not chosen["size"]:
        raise PreconditionError(f"its node has not measured it: give --size {row.name}=SIZE")
    options = {
        "size": chosen["size"] or propose_size(facts.used_bytes or 0, is_database=is_database),
        "max-loss": chosen["max-loss"] or MAX_LOSS_DEFAULT,
    }
    _check_size(tx, facts, node, options["size"])
    change = VolumeChange(name=row.name, options=options)
    operation = local.request_conversion(tx, rights, (node, facts), change, row.name)
    for new in tx.table(ReplicatedVolume).find("name", row.name):
        store_volume(tx, replace(new, is_closed=False, is_ready=True, origin=None, operation_id=""))
    tx.delete(VolumeOperation, operation.id)
    return WireStep(
        action="convert",
        volume=row.name,
        options=options,
        node_id=node.id,
        used_bytes=facts.used_bytes,
        services=tuple(service.spec.name for service in users),
    )
