"""The table of published ports for the routing mesh, updated with each change in the store. Pure.

Every node is sent every port that is published in mode ingress, with the number of tasks that serve
it on each node. It distributes connections to the nodes in proportion to these numbers.

Consecutive ports of a service are one entry.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable, Collection
from operator import attrgetter

import msgspec

from manager.dispatcher.networking.versioned_map import VersionedMap
from manager.store.services.retiring import list_reachable
from manager.store.tables import View
from proto.ids import NodeID, ServiceID, TaskID
from proto.networking.networks import RANGE_PORTS_MIN, MeshPort, NetworkUpdate, Shortening
from proto.objects import NodeState, PortMode, Service, Task
from proto.services.choices import client_source
from proto.services.portaddresses import read_addresses
from proto.states import TaskState
from scheduler.filters import needs_data_path

PortKey = tuple[int, str]


class MeshPorts:
    """The table of published ports.

    `put_service` and `put_task` record changes, which appear in `ports` after `settle`.

    Attributes:
        ports: the published ports, by number and protocol.
    """

    def __init__(self, view: View, version: int, checkpoint: Callable[[], None]) -> None:
        """Read all services and tasks of a state; `version` is that of the first entries."""
        self.ports: VersionedMap[PortKey, MeshPort] = VersionedMap()
        self._published: dict[ServiceID, dict[PortKey, MeshPort]] = {}
        self._serving: dict[ServiceID, dict[TaskID, NodeID]] = {}
        # Tasks that have ended while their node's daemon is away, so that it still uses them.
        self._dead: dict[ServiceID, dict[TaskID, NodeID]] = {}
        self._stale: set[ServiceID] = set()
        # The keys in `ports` of each service.
        self._keys: dict[ServiceID, Collection[PortKey]] = {}
        # Each service's weights, and when each port last changed in anything else.
        self._weights: dict[ServiceID, VersionedMap[NodeID, int]] = {}
        self._defined: dict[PortKey, int] = {}
        # The services whose old tasks may have other ports, the IDs under which those appear,
        # and the state from which to find them again, if they may have changed.
        self._changing: set[ServiceID] = set()
        self._former: set[ServiceID] = set()
        self._unsettled: View | None = None
        for service in list_reachable(view):
            checkpoint()
            self.put_service(view, service)
        self.settle(version)

    def __contains__(self, service_id: ServiceID) -> bool:
        """Tell whether a service has a published port."""
        return service_id in self._published

    def put_service(self, view: View, service: Service, *, is_gone: bool = False) -> None:
        """Record that a service was created, changed or removed."""
        self._changing.discard(service.id)
        if not is_gone and _may_have_former_ports(view, service):
            self._changing.add(service.id)
        if self._changing or self._former:
            self._unsettled = view
        published = {} if is_gone else _ports_of(service)
        if published == self._published.get(service.id, {}):
            return
        self._stale.add(service.id)
        is_new = service.id not in self._published
        self._published[service.id] = published
        if is_new:
            self._serving[service.id], self._dead[service.id] = {}, {}
            for task in view.tasks.find("service_id", service.id):
                self.put_task(view, task)

    def put_task(self, view: View, task: Task, *, is_gone: bool = False) -> None:
        """Record that a task was created, changed or removed."""
        if task.service_id in self._changing:
            self._unsettled = view
        serving = self._serving.get(task.service_id)
        if serving is None:
            return
        before = serving.pop(task.id, None)
        after = task.node_id if not is_gone and is_serving(view, task) else None
        if after is not None:
            serving[task.id] = after
        dead = self._dead[task.service_id]
        was_dead = dead.pop(task.id, None) is not None
        if not is_gone and after is None and _is_ended_unseen(view, task):
            dead[task.id] = task.node_id
        if before != after or was_dead != (task.id in dead):
            self._stale.add(task.service_id)

    def _put_former_ports(self, view: View) -> None:
        from manager.dispatcher.networking.former_ports import find_former_ports  # noqa: PLC0415 -- rare

        self._stale |= self._former
        self._published |= {group_id: {} for group_id in self._former}
        self._former, self._unsettled = set(), None
        services = filter(None, map(view.services.get, sorted(self._changing)))
        for service, tasks in find_former_ports(view, services, is_serving):
            ports = _ports_of(service)
            # The state may be ahead of the recorded changes, in which a service still has the port.
            if all(ports.keys().isdisjoint(other.keys()) for other in self._published.values()):
                self._former.add(service.id)
                self._published[service.id] = ports
                self._serving[service.id], self._dead[service.id] = tasks, {}
        self._stale |= self._former

    def settle(self, version: int) -> bool:
        """Update `ports` with all recorded changes; return whether a port has changed."""
        if self._unsettled is not None:
            self._put_former_ports(self._unsettled)
        wanted: dict[PortKey, MeshPort | None] = {
            key: None
            for service_id in sorted(self._stale)
            for key in self._keys.pop(service_id, ())
            if (port := self.ports.current.get(key)) is not None and port.service_id == service_id
        }
        for service_id in self._stale:
            counts = sorted(Counter(self._serving[service_id].values()).items())
            avoided = set(self._dead[service_id].values())
            weights = tuple(pair for pair in counts if pair[0] not in avoided) or tuple(counts)
            for key, port in self._published[service_id].items():
                wanted[key] = msgspec.structs.replace(port, weights=weights)
            if self._published[service_id]:
                self._keys[service_id] = self._published[service_id].keys()
                self._put_weights(service_id, dict(weights), version)
            else:
                self._weights.pop(service_id, None)
                del self._published[service_id], self._serving[service_id], self._dead[service_id]
        self._stale.clear()
        for key, new in wanted.items():
            old = self.ports.current.get(key)
            if new is None:
                self._defined.pop(key, None)
            elif old is None or msgspec.structs.replace(old, weights=new.weights) != new:
                self._defined[key] = version
        are_new = [self.ports.put(key, port, version) for key, port in wanted.items()]
        return any(are_new)

    def _put_weights(self, service_id: ServiceID, weights: dict[NodeID, int], version: int) -> None:
        known = self._weights.setdefault(service_id, VersionedMap())
        for node_id in sorted({node_id for node_id, _ in known.current.items() ^ weights.items()}):
            known.put(node_id, weights.get(node_id), version)

    def shortened(self, update: NetworkUpdate, version: int) -> NetworkUpdate:
        """Return an update since `version` with changes of weights in place of whole ports."""
        whole: list[MeshPort] = []
        reweighted: dict[PortKey, ServiceID] = {}
        for port in update.ports:
            key, service_id = (port.published_port, port.protocol), ServiceID(port.service_id)
            if max(self._defined[key], self._weights[service_id].forgotten) > version:
                whole.append(port)
            else:
                reweighted[key] = service_id
        if not reweighted:
            return update
        weights = tuple(
            (service_id, node_id, count or 0)
            for service_id in dict.fromkeys(reweighted.values())
            for node_id, count in self._weights[service_id].since(version)
        )
        shortening = Shortening(reweighted=tuple(reweighted), weights=weights)
        return msgspec.structs.replace(update, ports=tuple(whole), shortening=shortening)


def _may_have_former_ports(view: View, service: Service) -> bool:
    """Tell whether an unfinished update has changed a service's ports."""
    status = service.update_status
    if not (status.completed_at is None if status else service.previous_spec):
        return False
    specs = (row.spec for row in view.spec_versions.find("service_id", service.id))
    return any(spec.endpoint and spec.endpoint != service.spec.endpoint for spec in specs)


def _ports_of(service: Service) -> dict[PortKey, MeshPort]:
    ports = [port for port in service.endpoint.ports if port.publish_mode is PortMode.INGRESS]
    if not ports:
        return {}
    ports.sort(key=attrgetter("published_port"))
    ports.sort(key=attrgetter("protocol"))
    address_of = read_addresses(service.spec.labels)
    starts = [
        position
        for position, (before, port) in enumerate(itertools.pairwise(ports), 1)
        if port.published_port != before.published_port + 1
        or port.protocol != before.protocol
        or address_of(port.protocol, port.published_port)
        != address_of(before.protocol, before.published_port)
    ]
    source = client_source(service.spec.labels)
    found: dict[PortKey, MeshPort] = {}
    for start, stop in itertools.pairwise((0, *starts, len(ports))):
        count = stop - start if stop - start >= RANGE_PORTS_MIN else 1
        for port in ports[start:stop:count]:
            found[port.published_port, port.protocol] = MeshPort(
                published_port=port.published_port,
                protocol=port.protocol,
                target_port=port.target_port,
                service_id=service.id,
                source=source,
                address=address_of(port.protocol, port.published_port),
                count=count,
            )
    return found


def _is_ended_unseen(view: View, task: Task) -> bool:
    node = view.nodes.get(task.node_id)
    return node is not None and node.absence is not None and task.id in node.absence.ended


def is_serving(view: View, task: Task) -> bool:
    """Tell whether clients may be sent to a task: one that runs, on a node that is heard."""
    if task.status.state is not TaskState.RUNNING or task.desired_state is not TaskState.RUNNING:
        return False
    node = view.nodes.get(task.node_id)
    if node is None or node.status.state is NodeState.DOWN:
        return False
    return node.absence is None or not (node.absence.is_silent or task.id in node.absence.ended)


def is_known_serving(view: View, task: Task) -> bool:
    """Tell the same for reports, which count on no timed-out or unreachable node."""
    node = view.nodes.get(task.node_id)
    if node is None or node.is_lost or not is_serving(view, task):
        return False
    service = view.services.get(task.service_id) if node.is_unreachable else None
    return service is None or not needs_data_path(service.spec)
