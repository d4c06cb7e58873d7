"""Gives the tasks of a slot with data one host name. Pure.

Programs such as RabbitMQ name their files after the host. The name is derived from the service and
the slot, unless the data was written under another one.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

from msgspec.structs import replace

from manager.store.tables import View
from manager.store.transaction import Transaction
from manager.store.volumes import rows
from manager.store.volumes.affinity import rank_use
from proto.containers.hostaccess import host_access_of
from proto.ids import container_id_of, default_hostname
from proto.levels import FEATURE_LEVEL
from proto.objects import Service, ServiceSpec, Task, is_job, ownership_of
from proto.states import TaskState
from proto.volumes.hostpaths import list_paths, reads_docker
from scheduler import volumes_on_nodes


def _needs_hostname(spec: ServiceSpec) -> bool:
    """A program with Docker's socket finds its own container by its host name."""
    container = spec.task.container
    has_volume = any(
        m.type == "volume" and m.source and m.may_keep_writes for m in container.mounts
    )
    if not (has_volume or list_paths(spec, only_written=True)) or container.hostname:
        return False
    is_on_host = any(network.target == "host" for network in spec.task.networks)
    is_on_host = is_on_host or "uts" in host_access_of(container.labels).shared
    return not (is_on_host or is_job(spec.mode) or reads_docker(spec))


def _get_key(task: Task) -> str:
    return str(task.slot or task.node_id)


def _derive_hostname(service: Service, key: str) -> str:
    digest = hashlib.sha256(f"{service.spec.name} {key}".encode()).hexdigest()
    return service.hostnames.get(key, digest[:12])


def set_hostname(view: View, spec: ServiceSpec, task: Task) -> ServiceSpec:
    """Return a task's spec as its node gets it."""
    service = view.services.get(task.service_id)
    if service is None or view.feature_level < FEATURE_LEVEL or not _needs_hostname(spec):
        return spec
    container = replace(spec.task.container, hostname=_derive_hostname(service, _get_key(task)))
    return replace(spec, task=replace(spec.task, container=container))


def record_hostnames(tx: Transaction, service: Service, *, only_new: bool = False) -> Service:
    """Store the names of a service's containers; with `only_new`, unless it has data already."""
    if tx.feature_level < FEATURE_LEVEL or (only_new and _needs_hostname(service.spec)):
        return service
    if not (only_new or _needs_hostname(service.spec)):
        return service
    tasks = (
        t for t in tx.tasks.find("service_id", service.id) if t.status.state >= TaskState.ASSIGNED
    )
    ranked = sorted(tasks, key=lambda task: (rank_use(task), task.created_at))
    names = {_get_key(task): default_hostname(container_id_of(task.id)) for task in ranked}
    names.update(service.hostnames)
    return service if names == service.hostnames else tx.update(replace(service, hostnames=names))


def list_hostnames(view: View, service: Service, slots: Iterable[int]) -> dict[str, str]:
    """Return the names that some slots of a removed service leave with their volume."""
    if view.feature_level < FEATURE_LEVEL or not _needs_hostname(service.spec):
        return {}
    return {str(slot): _derive_hostname(service, str(slot)) for slot in slots if slot}


def inherit_hostnames(view: View, service: Service) -> Service:
    """Give a new service the names that it had before, or else those of the one that it renames."""
    own = [binding for _, binding in rows.list_bindings(view, service) if binding.hostnames]
    collection = ownership_of(service.spec.task).collection
    renamed = [
        binding
        for name in ([] if own else sorted(volumes_on_nodes(service.spec.task)))
        for row in rows.list_named(view, name)
        for binding in row.bindings
        if binding.slots and binding.collection == collection
        if not rows.list_volume_users(view, row)
    ]
    names = {key: name for binding in own or renamed for key, name in binding.hostnames.items()}
    return replace(service, hostnames=names)
