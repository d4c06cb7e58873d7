"""Decides which routed services start a new task before they stop the old one. Pure.

With Docker's default order, stop-first, a service with one replica answers no requests during an
update. So a routed service without update settings overlaps its tasks, where that is harmless.
So does one for which the client has chosen that order (`stack.order`).
"""

from __future__ import annotations

from proto.networking.fixed_addresses import has_fixed_address
from proto.objects import ReplicatedMode, Resources, ServiceSpec, UpdateConfig
from proto.routing.routes import route_labels
from proto.services.defaultorder import has_default_order


def _has_writable_mount(spec: ServiceSpec) -> bool:
    return any(mount.keeps_writes for mount in spec.task.container.mounts)


def starts_first(
    spec: ServiceSpec, config: UpdateConfig | None, *, is_rollback: bool = False
) -> bool:
    """Tell whether a service's order is start-first, given its update or rollback settings."""
    if config is not None and config.order != "start-first":
        return False
    is_default = has_default_order(spec.labels, is_rollback=is_rollback)
    if config is not None and not is_default:
        return True
    task = spec.task
    return (
        bool(route_labels(spec.labels))
        # Two tasks could write to the same files, or need the same address or capacity.
        and not _has_writable_mount(spec)
        and not any(has_fixed_address(place.driver_options) for place in task.networks)
        and (is_default or task.resources.reservations == Resources())
    )


def has_overlap(spec: ServiceSpec) -> bool:
    """Tell whether an update runs tasks of both versions at the same time."""
    is_single = isinstance(spec.mode, ReplicatedMode) and spec.mode.replicas <= 1
    return not is_single or starts_first(spec, spec.update)


def has_gap(spec: ServiceSpec) -> bool:
    """Tell whether an update stops all tasks of a routed service at the same time."""
    if not route_labels(spec.labels) or starts_first(spec, spec.update):
        return False
    parallelism = (spec.update or UpdateConfig()).parallelism
    replicas = spec.mode.replicas if isinstance(spec.mode, ReplicatedMode) else None
    return not parallelism or (replicas is not None and 0 < replicas <= parallelism)


def advise_on_gap(spec: ServiceSpec) -> str:
    """Return what to do about a gap, without advising a second writer or a second, empty volume."""
    if _has_writable_mount(spec):
        return "that keeps two tasks from writing to its mounts"
    return "use the update order start-first, or more replicas"


def may_serve_on(spec: ServiceSpec) -> bool:
    """Tell whether a task that has lost its place serves its clients until its successor does.

    That is so for a replica of a routed or published service, unless two tasks could write to the
    same files or need the same address, or its user has asked for stop-first.
    """
    has_clients = bool(route_labels(spec.labels) or (spec.endpoint and spec.endpoint.ports))
    return (
        has_clients
        and isinstance(spec.mode, ReplicatedMode)
        and (spec.update is None or spec.update.order == "start-first")
        and not _has_writable_mount(spec)
        and not any(has_fixed_address(place.driver_options) for place in spec.task.networks)
    )
