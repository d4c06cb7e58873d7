"""Decides whether two tasks of a slot may run at the same time. Pure.

They never may if both would have a volume with a single writer, or a fixed address. They may in an
update if its user has asked for start-first. Without that they overlap only where it is harmless,
and where clients would otherwise get no answer (`proto.services.defaultorder`).
"""

from __future__ import annotations

from manager.store.volumes.affinity import is_bound
from proto.networking.fixed_addresses import has_fixed_address
from proto.objects import (
    ReplicatedMode,
    Resources,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
    is_job,
)
from proto.routing.routes import route_labels
from proto.services.defaultorder import START_FIRST, defaults_to_start_first, has_default_order
from scheduler.filters import names_replicated_driver


def has_exclusive_volume(spec: TaskSpec) -> bool:
    """Tell whether tasks mount a volume that only one of a slot may have."""
    if not spec.container.mounts:
        return False
    from proto.databases.detection import has_single_writer  # noqa: PLC0415 -- only with mounts

    return names_replicated_driver(spec) or any(
        mount.keeps_writes and has_single_writer(spec.container, mount)
        for mount in spec.container.mounts
    )


def _has_fixed_address(spec: TaskSpec) -> bool:
    return any(has_fixed_address(network.driver_options) for network in spec.networks)


def _can_coexist(spec: TaskSpec) -> bool:
    return not (has_exclusive_volume(spec) or _has_fixed_address(spec))


def starts_first(spec: ServiceSpec, *, is_rollback: bool = False) -> bool:
    """Tell whether an update, or a rollback, starts a new task before it stops the old one."""
    config, task = spec.rollback if is_rollback else spec.update, spec.task
    if (config is not None and config.order != START_FIRST) or not _can_coexist(task):
        return False
    is_default = has_default_order(spec.labels, is_rollback=is_rollback)
    if config is not None and not is_default:
        return True
    # With reservations two tasks may not fit. Only under the client's label does the old one yield.
    return (is_default or task.resources.reservations == Resources()) and defaults_to_start_first(
        has_route=bool(route_labels(spec.labels)),
        is_job=is_job(spec.mode),
        keeps_writes=task.container.keeps_writes,
        has_fixed_address=_has_fixed_address(task),
    )


def may_move_first(spec: ServiceSpec) -> bool:
    """Tell whether a task that leaves its node can run on until its successor does elsewhere."""
    is_replica = isinstance(spec.mode, ReplicatedMode)
    return is_replica and _can_coexist(spec.task) and not is_bound(spec.task)


def may_evict_first(spec: ServiceSpec, *, is_rollback: bool) -> bool:
    """Tell the same of a move that nobody has asked for: two writers need their user's consent."""
    is_allowed = not spec.task.container.keeps_writes or starts_first(spec, is_rollback=is_rollback)
    return is_allowed and may_move_first(spec)


def may_serve_on(spec: ServiceSpec) -> bool:
    """Tell whether a task that has lost its place serves its clients until its successor does.

    That is so for a replica of a routed or published service, unless two tasks could write to the
    same files, or its user has asked for stop-first.
    """
    has_clients = bool(route_labels(spec.labels) or (spec.endpoint and spec.endpoint.ports))
    return (
        has_clients
        and isinstance(spec.mode, ReplicatedMode)
        and (spec.update is None or spec.update.order == START_FIRST)
        and not spec.task.container.keeps_writes
        and _can_coexist(spec.task)
    )


def has_overlap(spec: ServiceSpec) -> bool:
    """Tell whether an update runs tasks of both versions at the same time, in any slots."""
    is_single = isinstance(spec.mode, ReplicatedMode) and spec.mode.replicas <= 1
    return not is_single or starts_first(spec)


def has_gap(spec: ServiceSpec) -> bool:
    """Tell whether an update stops all tasks of a routed service at the same time."""
    if not route_labels(spec.labels) or starts_first(spec):
        return False
    parallelism = (spec.update or UpdateConfig()).parallelism
    replicas = spec.mode.replicas if isinstance(spec.mode, ReplicatedMode) else None
    return not parallelism or (replicas is not None and 0 < replicas <= parallelism)


def advise_on_gap(spec: ServiceSpec) -> str:
    """Return what to do about a gap, without advising a second writer or a second, empty volume."""
    if spec.task.container.keeps_writes or has_exclusive_volume(spec.task):
        return "that keeps two tasks from writing to its mounts"
    return "use the update order start-first, or more replicas"
