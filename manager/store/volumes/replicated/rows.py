"""What other features ask about replicated volumes, and how their rows are written. Pure."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from manager.store.database_changes import await_change, find_open_upgrade
from manager.store.tables import View
from manager.store.transaction import Transaction
from manager.store.volumes.affinity import is_mount_bound
from proto.ids import NodeID
from proto.objects import (
    Mount,
    ReplicatedVolume,
    Service,
    TaskSpec,
    VolumeOperation,
    WaitKind,
    spec_version_id,
)
from proto.objects.replication import (
    MIGRATE,
    NO_NODE,
    REPLICATED_DRIVER,
    RUNNING,
    TAKEN,
    WANTED,
    is_replicated_driver,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.waits import Blocks, Wait, await_volume, make_wait
from scheduler import eligible, suits, volumes_on_nodes

PLUGIN = ("Volume", REPLICATED_DRIVER)
MOVE_RETRY_SECONDS = 60.0
"""How long after a failed move the cluster tries another by itself."""
FENCING = "fencing"
"""The first phase of the promotion that follows an owner's silence."""

_TASKS = Blocks.PLACE | Blocks.START


class VolumePin(msgspec.Struct, frozen=True, kw_only=True):
    """What the volumes of a service demand of its tasks.

    Attributes:
        node_id: the only node on which they may run; "" for any.
        closed: a node on which none may run now.
        is_leaving: whether tasks stay on `node_id` although it is drained or does not fit, since
            its volumes are being sent ahead.
        has_local: whether they also need the node of their local volumes.
        reason: why no task may start now; "" if they may.
        is_update_held: whether an update waits for that reason too.
        ignores_drain: whether tasks run and start on `node_id`, as its volumes could not leave.
        cause: the wait whose message `reason` is.
    """

    names: tuple[str, ...] = ()
    node_id: NodeID = NO_NODE
    closed: NodeID = NO_NODE
    is_leaving: bool = False
    has_local: bool = False
    reason: str = ""
    is_update_held: bool = False
    ignores_drain: bool = False
    cause: Wait | None = None

    @property
    def wait(self) -> Wait | None:
        """What keeps all tasks from starting now; None if nothing."""
        return self.cause or (Wait(WaitKind.UNKNOWN, _TASKS, self.reason) if self.reason else None)


def find_volume(view: View, name: str) -> ReplicatedVolume | None:
    """Return the replicated volume with a name."""
    return next(iter(view.table(ReplicatedVolume).find("name", name)), None)


def find_mounted(view: View, mount: Mount) -> ReplicatedVolume | None:
    """Return the replicated volume of a mount, which need not name the driver."""
    driver = mount.volume_driver
    is_plain = driver.name in {"", "local"} and not driver.options
    if mount.type == "volume" and (is_plain or driver.name == REPLICATED_DRIVER):
        return find_volume(view, mount.source)
    return None


def list_mounted(view: View, task: TaskSpec) -> list[ReplicatedVolume]:
    """Return the replicated volumes of a template, sorted by name."""
    found = {row.name: row for m in task.container.mounts if (row := find_mounted(view, m))}
    return [found[name] for name in sorted(found)]


def list_users(view: View, name: str) -> list[Service]:
    """Return the services that mount a volume by its plain name."""
    return sorted(view.services.find("volume", name), key=lambda service: service.id)


def list_stack_volumes(view: View, stack: str) -> list[ReplicatedVolume]:
    """Return the replicated volumes that the services of a stack mount, sorted by name."""
    services = view.services.find("stack", stack) if stack else ()
    found = {row.name: row for s in services for row in list_mounted(view, s.spec.task)}
    return [found[name] for name in sorted(found)]


def list_local_names(view: View, task: TaskSpec) -> frozenset[str]:
    """Return the local volumes for whose node a template's tasks wait."""
    names = volumes_on_nodes(task)
    return frozenset(
        mount.source
        for mount in task.container.mounts
        if mount.source in names and is_mount_bound(mount) and not find_mounted(view, mount)
    )


def list_data_names(view: View, task: TaskSpec) -> frozenset[str]:
    """Return those of `list_local_names` that may hold data."""
    unwritten = {mount.source for mount in task.container.mounts if mount.is_unwritten}
    return list_local_names(view, task) - unwritten


def has_plugin(view: View) -> bool:
    """Tell whether a node has a plugin with the driver's name, which then gets new volumes."""
    return any(PLUGIN in node.description.engine.plugins for node in view.nodes)


def is_up(view: View, node_id: NodeID) -> bool:
    """Tell whether a node is in the cluster, and has not timed out, held or not."""
    node = view.nodes.get(node_id)
    return node is not None and not node.is_lost


def find_address(view: View, node_id: NodeID) -> str:
    """Return the address at which other nodes send volumes to a node; "" if it has none."""
    node = view.nodes.get(node_id)
    return "" if node is None else node.data_path_address


def list_kept_names(task: TaskSpec) -> frozenset[str]:
    """Return the volumes of a template whose data is on nodes: local and replicated ones."""
    mounts = (m for m in task.container.mounts if m.type == "volume" and m.source)
    names = (
        m.source
        for m in mounts
        if is_replicated_driver(m.volume_driver.name, m.volume_driver.options)
    )
    return volumes_on_nodes(task).union(names)


def has_only_own_drivers(task: TaskSpec) -> bool:
    """Tell whether a template mounts no volume of a plugin."""
    drivers = (mount.volume_driver for mount in task.container.mounts)
    return all(d.name in {"", "local"} or is_replicated_driver(d.name, d.options) for d in drivers)


def store_volume(tx: Transaction, row: ReplicatedVolume) -> ReplicatedVolume:
    """Store a changed row under its next serial, and return it."""
    stored = tx.table(ReplicatedVolume).get(row.id)
    assert stored is not None
    row = msgspec.structs.replace(row, version=stored.version, updated_at=stored.updated_at)
    if row == stored:
        return stored
    return tx.update(msgspec.structs.replace(row, serial=max(row.serial, stored.serial) + 1))


def list_migrations(view: View) -> Iterator[VolumeOperation]:
    """Yield the migrations of local volumes that are running."""
    running = view.table(VolumeOperation).find("state", RUNNING)
    return (operation for operation in running if operation.kind == MIGRATE)


def list_arriving_versions(view: View, node_id: NodeID) -> list[str]:
    """Return the spec versions whose images a node fetches for a move, or as a standby."""
    running = view.table(VolumeOperation).find("state", RUNNING)
    keys = {key for found in running if found.destination == node_id for key in found.unchecked}
    for row in view.table(ReplicatedVolume):
        if node_id in row.members:
            keys.update(_list_next_versions(view, row))
    return sorted(keys)


def _list_next_versions(view: View, row: ReplicatedVolume) -> Iterator[str]:
    from manager.store.interruptions import successors  # noqa: PLC0415 -- only with volumes

    for service in list_users(view, row.name):
        if row in list_mounted(view, service.spec.task):
            for task in successors.list_expected(view, service):
                yield spec_version_id(service.id, successors.find_next_version(view, task))


def find_pin(view: View, service: Service) -> VolumePin | None:
    """Return what replicated, moving or upgraded volumes demand of a service; None if nothing."""
    pin, upgrade = _find_volume_pin(view, service), find_open_upgrade(view, service.id)
    if upgrade is None or not upgrade.stops_tasks:
        return pin
    pin, wait = pin or VolumePin(names=(upgrade.volume,)), await_change(service, upgrade, _TASKS)
    closed = pin.node_id or upgrade.node_id
    return msgspec.structs.replace(pin, closed=closed, reason=wait.reason, cause=wait)


def _find_volume_pin(view: View, service: Service) -> VolumePin | None:
    for operation in list_migrations(view):
        if not operation.unchecked and any(
            user.service_id == service.id for user in operation.users
        ):
            return VolumePin(names=operation.names, closed=operation.source, has_local=True)
    if not len(view.table(ReplicatedVolume)):
        return None
    rows = list_mounted(view, service.spec.task)
    related = (*rows, *list_stack_volumes(view, service.spec.labels.get(NAMESPACE_LABEL, "")))
    held = next(filter(None, map(_find_hold, related)), None)
    if not rows:
        return VolumePin(reason=held.reason, cause=held, is_update_held=True) if held else None
    owner = rows[0].owner
    has_local = bool(list_data_names(view, service.spec.task))
    is_closed = any(_is_closed(view, row) or row.owner != owner for row in rows)
    is_kept = any(row.move_error for row in rows) and _may_stay(view, service, owner)
    wait = held or next(filter(None, (_find_wait(view, row, owner) for row in rows)), None)
    return VolumePin(
        names=tuple(row.name for row in rows),
        node_id=owner,
        closed=owner if is_closed else NO_NODE,
        is_leaving=not has_local and (is_kept or all(_may_leave(view, service, r) for r in rows)),
        ignores_drain=is_kept and not has_local,
        has_local=has_local,
        reason="" if wait is None else wait.reason,
        cause=wait,
        is_update_held=bool(held),
    )


def _is_closed(view: View, row: ReplicatedVolume) -> bool:
    """Tell whether the owner's tasks must stop.

    A silent owner's need not before a copy is promoted: the lease fences them, and it may return.
    """
    operation = view.table(VolumeOperation).get(row.operation_id)
    is_silent = operation is not None and operation.phase == FENCING
    return row.is_closed or (row.is_revoked and not is_silent)


def _find_hold(row: ReplicatedVolume) -> Wait | None:
    """Return what holds all services of the volume's stack, and their updates."""
    if row.restoring or row.pending_restore:
        kind = WaitKind.SNAPSHOT_RESTORE
    elif any(s.state == WANTED and s.id.startswith("update.") for s in row.snapshots):
        kind = WaitKind.SNAPSHOT
    else:
        return None
    return make_wait(kind, _TASKS | Blocks.UPDATE, await_volume(row.name))


def _find_wait(view: View, row: ReplicatedVolume, owner: NodeID) -> Wait | None:
    problem = ""
    if row.is_revoked:
        kind = WaitKind.PROMOTION
    elif row.owner and row.owner not in view.nodes:
        from manager.store.volumes import remedies  # noqa: PLC0415 -- only then

        kind, promotion = WaitKind.VOLUME_MISSING, f"swarm volume promote {row.name}"
        has_copy = any(
            s.node_id in view.nodes for s in row.standbys if s.is_complete or s.succeeded_at
        )
        commands = remedies.describe_replicated_remedies(view, row, promotion * has_copy)
        problem = f"was owned by a node that has been removed: {commands}"
    elif row.owner and not is_up(view, row.owner):
        kind = WaitKind.VOLUME_OWNER
    elif row.is_closed or row.owner != owner:
        kind = WaitKind.VOLUME_MOVE
    elif not row.is_ready:
        kind = WaitKind.VOLUME_PREPARATION
        problem = f": {row.problems[0].summary}. {row.problems[0].advice}" if row.problems else ""
    else:
        return None
    return make_wait(kind, _TASKS, await_volume(row.name), detail=problem)


def _list_templates(view: View, service: Service) -> list[TaskSpec]:
    from manager.store.interruptions import successors  # noqa: PLC0415 -- only with volumes

    return successors.list_templates(view, service)


def _may_stay(view: View, service: Service, node_id: NodeID) -> bool:
    """Tell whether nothing but a drain keeps a service from a node."""
    node = view.nodes.get(node_id)
    if node is None or node.is_shutting_down or not is_up(view, node_id):
        return False
    return all(suits(template, node) for template in _list_templates(view, service))


def _may_leave(view: View, service: Service, row: ReplicatedVolume) -> bool:
    """Tell whether a volume is being moved, or will be if its owner does not fit."""
    node = view.nodes.get(row.owner)
    if node is None or node.is_shutting_down or not is_up(view, node.id):
        return False
    if row.successor or row.move_failed_at:
        return bool(row.successor)
    others = [other for other in view.nodes if other.id != node.id]
    return all(eligible(template, others) for template in _list_templates(view, service))


def list_unsent(row: ReplicatedVolume) -> list[str]:
    """Return the names of the snapshots with writes that a promotion has left behind."""
    from proto.volumes.replication.snapshots import UNSENT, get_kind  # noqa: PLC0415 -- only with such volumes

    return [s.name for s in row.snapshots if s.state == TAKEN and get_kind(s.id) == UNSENT]
