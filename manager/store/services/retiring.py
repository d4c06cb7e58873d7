"""Keeps the services that a deployment has removed reachable for a while. Pure.

The service's own row is gone, so it counts for no quota, list or revision. A `RetiringService`
keeps its names, addresses, ports and routes. Without that row, its tasks are stopped.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import TYPE_CHECKING

from manager.store.tables import View
from manager.store.volumes.replicated.rows import is_up
from proto.ids import ServiceID
from proto.networking.fixed_addresses import has_fixed_address
from proto.objects import RetiringService, Service, ServiceSpec, is_job, ownership_of
from proto.parsing.names import NAMESPACE_LABEL
from proto.routing.routes import read_routes
from proto.states import TaskState

if TYPE_CHECKING:
    from manager.store.transaction import Transaction


def as_service(row: RetiringService) -> Service:
    """Return what load balancing needs of a retiring service."""
    return Service(id=ServiceID(row.id), spec=row.spec, endpoint=row.endpoint)


def find_reachable(view: View, service_id: str) -> Service | None:
    """Return a service that exists or is retiring."""
    row = view.table(RetiringService).get(service_id)
    return view.services.get(service_id) if row is None else as_service(row)


def list_reachable(view: View) -> list[Service]:
    """Return the services that exist or are retiring."""
    return [*view.services, *map(as_service, view.table(RetiringService))]


def retire_service(tx: Transaction, service: Service) -> None:
    """Let the running tasks of a service serve on that a deployment has just deleted."""
    if service.is_one_off or is_job(service.spec.mode):
        return
    tasks = tx.tasks.find("service_id", service.id)
    if any(task.status.state is task.desired_state is TaskState.RUNNING for task in tasks):
        tx.create(RetiringService(id=service.id, spec=service.spec, endpoint=service.endpoint))


def find_revivable(view: View, spec: ServiceSpec) -> RetiringService | None:
    """Return the retiring service that a new one can continue, with its ID and its tasks."""
    for row in view.table(RetiringService):
        is_same = row.spec.name == spec.name and type(row.spec.mode) is type(spec.mode)
        if is_same and _identify_owner(row.spec) == _identify_owner(spec):
            return row
    return None


def forget_retired(tx: Transaction) -> None:
    """Delete the rows of retiring services whose tasks have ended, or whose VIP was given away."""
    for row in sorted(tx.table(RetiringService), key=lambda row: row.id):
        tasks = tx.tasks.find("service_id", row.id)
        runs = any(t.status.state is TaskState.RUNNING and is_up(tx, t.node_id) for t in tasks)
        keys = [(place.network_id, ip) for place in row.endpoint.virtual for ip in place.addresses]
        if not runs or any(t.count("address", key) for t in (tx.tasks, tx.nodes) for key in keys):
            tx.delete(RetiringService, row.id)


def end_conflicting(tx: Transaction, service: Service, former: Service | None) -> None:
    """End the retiring services that hold something which a new or changed service needs."""
    for row in sorted(tx.table(RetiringService), key=lambda row: row.id):
        if _has_conflict(as_service(row), service, former):
            tx.delete(RetiringService, row.id)


def _has_conflict(old: Service, new: Service, former: Service | None) -> bool:
    gained = _list_holdings(new) - (_list_holdings(former) if former else set())
    if gained & _list_holdings(old) or _shares_data(old.spec, new.spec, former):
        return True
    # Within a stack both serve a route, so a rename fails no request.
    routes = [{route.name for route in read_routes(s.spec.labels)[0]} for s in (old, new)]
    return _identify_owner(old.spec) != _identify_owner(new.spec) and bool(routes[0] & routes[1])


def _identify_owner(spec: ServiceSpec) -> tuple[str | None, str]:
    return spec.labels.get(NAMESPACE_LABEL), ownership_of(spec.task).collection


def _list_holdings(service: Service) -> set[Hashable]:
    """Return a service's names, ports and addresses; all fixed ones of a network count as one."""
    spec, endpoint = service.spec, service.endpoint
    networks = spec.task.networks
    return {
        spec.name.lower(),
        *((port.protocol, port.published_port) for port in endpoint.ports if port.published_port),
        *((place.network_id, ip) for place in endpoint.virtual for ip in place.addresses),
        *((n.target, name.lower()) for n in networks for name in (spec.name, *n.aliases)),
        *((n.target, None) for n in networks if has_fixed_address(n.driver_options)),
    }


def _shares_data(old: ServiceSpec, new: ServiceSpec, former: Service | None) -> bool:
    """Tell whether a service would write to files of the old one, which they did not share.

    A new service needs them only after its migration, and once a task of it is prepared. The
    orchestrator waits for that.
    """
    from proto.databases.detection import has_single_writer  # noqa: PLC0415 -- only after a removal

    written = {m.source for m in old.task.container.mounts if m.source and m.keeps_writes}
    shared = {mount.source for mount in former.spec.task.container.mounts} if former else set()
    return any(
        mount.source not in shared or has_single_writer(new.task.container, mount)
        for mount in new.task.container.mounts
        if mount.source in written and mount.may_keep_writes
        if former is not None or mount.type not in {"volume", "bind"}
    )
