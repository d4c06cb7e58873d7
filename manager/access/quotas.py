"""Adds up what the workloads of collections may use, and enforces their quotas. Pure.

Quotas count what specs ask for, not what runs, so a change is rejected before any task starts. A
change that does not raise the usage is always accepted, also if a quota was lowered below it.
Previews do not count against a change of production; `manager.control.displacing` then stops them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple, assert_never

from manager.access.places import collection_of_service
from manager.store import View
from manager.store.git_sources import find_preview_in, find_preview_of
from manager.store.tasks.spec_versions import is_revertible
from proto.access.collections import ROOT, ancestors, is_within
from proto.errors import DeniedError
from proto.objects import (
    GlobalJobMode,
    GlobalMode,
    Quota,
    ReplicatedJobMode,
    ReplicatedMode,
    ReplicatedVolume,
    Service,
    ServiceSpec,
)
from proto.services.autoscaling import scaling_rule
from scheduler.filters import may_use_node


class Usage(NamedTuple):
    """What workloads may use at most; the first four fields are those of `Quota`.

    Attributes:
        without_cpu_limit: how many of the tasks have no CPU limit; the last field is for memory.
    """

    nano_cpus: int = 0
    memory_bytes: int = 0
    tasks: int = 0
    ports: int = 0
    without_cpu_limit: int = 0
    without_memory_limit: int = 0


class Allowance(NamedTuple):
    """The quota of a collection, and what its services use of it."""

    path: str
    quota: Quota
    used: Usage


def usage_of_tasks(count: int, nano_cpus: int, memory_bytes: int, ports: int) -> Usage:
    """Return the usage of some equal tasks or containers; a limit of 0 means none."""
    return Usage(
        *(count * nano_cpus, count * memory_bytes, count, ports),
        without_cpu_limit=0 if nano_cpus else count,
        without_memory_limit=0 if memory_bytes else count,
    )


def total(usages: Iterable[Usage]) -> Usage:
    """Add up usages."""
    return Usage(*map(sum, zip(*usages, strict=True)))


def usage_of_service(view: View, service: Service) -> Usage:
    """Return a service's usage; during an update that may roll back, the larger of both specs."""
    spec, previous, status = service.spec, service.previous_spec, service.update_status
    usage = _usage_of_spec(view, spec)
    may_return = (
        (
            (spec.update is not None and spec.update.failure_action == "rollback")
            or is_revertible(service)
        )
        and service.previous_spec_version != service.spec_version
        and (status is None or status.state.is_active or status.state.is_paused)
    )
    if previous is None or not may_return:
        return usage
    return Usage(*map(max, usage, _usage_of_spec(view, previous), strict=True))


def _usage_of_spec(view: View, spec: ServiceSpec) -> Usage:
    match spec.mode:
        case ReplicatedMode(replicas=count):
            rule = scaling_rule(spec.labels)
            count = max(count, rule.most) if rule else count
        case ReplicatedJobMode(at_once=count):
            pass
        case GlobalMode() | GlobalJobMode():
            count = max(sum(may_use_node(spec.task, node) for node in view.nodes), 1)
        case mode:
            assert_never(mode)
    limits, reserved = spec.task.resources.limits, spec.task.resources.reservations
    return usage_of_tasks(
        count,
        limits.nano_cpus and max(limits.nano_cpus, reserved.nano_cpus),
        limits.memory_bytes and max(limits.memory_bytes, reserved.memory_bytes),
        len(spec.endpoint.ports) if spec.endpoint else 0,
    )


def usage_in(view: View, subtree: str, *, counts_previews: bool = True) -> Usage:
    """Return the usage of the services in a collection and below it."""
    services: Iterable[Service] = view.services
    if subtree != ROOT:
        paths = (path for path in view.services.keys("collection") if is_within(path, subtree))
        services = (row for path in paths for row in view.services.find("collection", path))
    if not counts_previews:
        services = (row for row in services if not find_preview_of(view, row.spec))
    return total(usage_of_service(view, service) for service in services)


def quotas_over(view: View, collection: str) -> Iterator[tuple[str, Quota]]:
    """Yield the quotas of a collection and of those above it, each with its path."""
    for path in ancestors(collection):
        row = view.collections.get(path)
        if row is not None and row.quota != Quota():
            yield path, row.quota


def check_services(view: View, changed: Iterable[tuple[Service | None, Service | None]]) -> None:
    """Reject changes of services, each as its old and new row, that `view` has already.

    Raises:
        DeniedError: they raise a usage above its quota.
    """
    quotas: dict[str, Quota] = {}
    sides: tuple[dict[str, list[Usage]], dict[str, list[Usage]]] = {}, {}
    is_preview = False
    for pair in changed:
        is_preview |= any(row.run_of or find_preview_of(view, row.spec) for row in pair if row)
        for service, side in zip(pair, sides, strict=True):
            for path, quota in quotas_over(view, collection_of_service(service)) if service else ():
                assert service is not None
                quotas[path] = quota
                side.setdefault(path, []).append(usage_of_service(view, service))
    for path, quota in sorted(quotas.items()):
        old, new = (total(side.get(path, ())) for side in sides)
        if any(after > before for before, after in zip(old, new, strict=True)):
            _check(path, quota, usage_in(view, path, counts_previews=is_preview), old, new)


def count_volume_bytes(view: View, subtree: str, *, counts_previews: bool = True) -> int:
    """Return the size of all copies of the replicated volumes in a collection and below it."""
    return sum(
        row.settings.size_bytes * row.settings.copies
        for row in view.table(ReplicatedVolume)
        if not row.is_removed and is_within(row.collection, subtree)
        if counts_previews or not find_preview_in(view, row.collection)
    )


def check_volumes(view: View, collection: str) -> None:
    """Reject a replicated volume that `view` has already, if it exceeds a quota.

    Raises:
        DeniedError: the message names the quota.
    """
    is_preview = find_preview_in(view, collection) is not None
    for path, quota in quotas_over(view, collection):
        limit = quota.volume_bytes
        wanted = count_volume_bytes(view, path, counts_previews=is_preview)
        if limit is not None and wanted > limit:
            raise DeniedError(
                f"quota exceeded: the copies of the replicated volumes of collection {path} would "
                f"come to {wanted / 2**20:.10g} MiB, but its quota is {limit / 2**20:.10g} MiB"
            )


def allowances_of(view: View, collection: str = "") -> tuple[Allowance, ...]:
    """Return the quotas that apply to a collection; without one, all quotas."""
    every = ((row.id, row.quota) for row in view.collections if row.quota != Quota())
    quotas = quotas_over(view, collection) if collection else every
    return tuple(Allowance(path, quota, usage_in(view, path)) for path, quota in quotas)


def check_allowances(
    allowances: Iterable[Allowance],
    collection: str,
    usage: Usage,
    former: Usage,
    others: Iterable[tuple[str, Usage]],
) -> None:
    """Do what `check_containers` does, on a node that has no cluster state."""
    applying = [row for row in allowances if is_within(collection, row.path)]
    local = list(others) if applying else []
    for path, quota, of_services in applying:
        within = (used for place, used in local if is_within(place, path))
        _check(path, quota, total([of_services, usage, *within]), former, usage)


def _check(path: str, quota: Quota, used: Usage, old: Usage, new: Usage) -> None:
    for noun, limit, before, after in (
        ("CPU", quota.nano_cpus, old.without_cpu_limit, new.without_cpu_limit),
        ("memory", quota.memory_bytes, old.without_memory_limit, new.without_memory_limit),
    ):
        if limit is not None and after > before:
            raise DeniedError(
                f"collection {path} has a {noun} quota, so each workload in it needs a {noun} "
                f"limit: set one, such as with --limit-{noun.lower()}"
            )
    for field, noun, unit, suffix in (
        ("nano_cpus", "CPU", 1e9, ""),
        ("memory_bytes", "memory", 2**20, " MiB"),
        ("tasks", "tasks", 1, ""),
        ("ports", "published ports", 1, ""),
    ):
        limit, wanted = getattr(quota, field), getattr(used, field)
        if limit is not None and wanted > limit and getattr(new, field) > getattr(old, field):
            raise DeniedError(
                f"quota exceeded: the {noun} of collection {path} would come to "
                f"{wanted / unit:.10g}{suffix}, but its quota is {limit / unit:.10g}{suffix}"
            )
