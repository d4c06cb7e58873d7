"""Says where a program of a node keeps a port that a service publishes. Pure.

Nodes report where their programs listen (`NodeDescription.listeners`), and leave these ports to
them (`overlay.ports.host_programs`). The texts are derived whenever they are read, so they end with
the program, and nothing has to be kept up to date. A standalone container counts as a program.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from types import MappingProxyType
from typing import TYPE_CHECKING

import msgspec

from proto.ids import NodeID, ServiceID
from proto.monitoring.checks import Check, some_of
from proto.objects import Listener, Node, PortMode, Service, Task, are_addresses_apart
from proto.services.portaddresses import read_addresses
from proto.states import TaskState

if TYPE_CHECKING:
    from manager.store import View

REMEDY = "stop the program or standalone container, or publish a different port"


class KeptPorts:
    """Compares services' ports with the programs of nodes, for many tasks or services.

    Args:
        nodes: all nodes.
        service_of: returns the service with an ID; None if it is gone.
        fresh: listeners that are newer than those in the descriptions of some nodes.
    """

    def __init__(
        self,
        nodes: Iterable[Node],
        service_of: Callable[[ServiceID], Service | None],
        fresh: Mapping[NodeID, Sequence[Listener]] = MappingProxyType({}),
    ) -> None:
        """Compare nothing yet: most requests concern no published port."""
        self._nodes = {node.id: node for node in nodes}
        self._service_of = service_of
        self._fresh = fresh
        self._known: dict[ServiceID, dict[tuple[Listener, PortMode], set[NodeID]]] = {}

    @cached_property
    def _listeners(self) -> dict[tuple[str, int], list[tuple[NodeID, Listener]]]:
        found: dict[tuple[str, int], list[tuple[NodeID, Listener]]] = {}
        for node in self._nodes.values():
            for listener in self._fresh.get(node.id, node.description.listeners):
                found.setdefault((listener.protocol, listener.port), []).append((node.id, listener))
        return found

    def warnings(self, service: Service, host_nodes: Iterable[NodeID] | None = None) -> list[str]:
        """Return a sentence about the ports of a service that programs keep; none if all is well.

        Args:
            service: the service.
            host_nodes: where its ports of mode host count; by default wherever it may run.
        """
        kept = self._kept(service)
        if not kept:
            return []
        if host_nodes is None:
            from scheduler.place import eligible  # noqa: PLC0415 -- workers load this module too

            host_nodes = eligible(service.spec.task, self._nodes.values())
        hosts = set(host_nodes)
        places = [
            f"{listener} on {some_of(sorted(self._nodes[i].name or i for i in concerned))}"
            for (listener, mode), node_ids in sorted(kept.items())
            if (concerned := node_ids & hosts if mode is PortMode.HOST else node_ids)
        ]
        if not places:
            return []
        return [f"port in use by a program of the node, which keeps it: {some_of(places)}"]

    def shown(self, task: Task) -> Task:
        """Return a task whose error names the kept ports, if it runs and has no other error."""
        is_running = task.status.state is task.desired_state is TaskState.RUNNING
        if not is_running or task.status.err:
            return task
        service = self._service_of(task.service_id)
        found = [] if service is None else self.warnings(service, (task.node_id,))
        if not found:
            return task
        status = msgspec.structs.replace(task.status, err=f"{found[0]}; {REMEDY}")
        return msgspec.structs.replace(task, status=status)

    def _kept(self, service: Service) -> dict[tuple[Listener, PortMode], set[NodeID]]:
        if service.id not in self._known:
            found = self._known[service.id] = {}
            address_of = read_addresses(service.spec.labels)
            for port in service.endpoint.ports:
                address = {address_of(port.protocol, port.published_port)}
                for node_id, other in self._listeners.get((port.protocol, port.published_port), ()):
                    if not are_addresses_apart(address, {other.address}):
                        found.setdefault((other, port.publish_mode), set()).add(node_id)
        return self._known[service.id]


def port_checks(view: View) -> Iterator[Check]:
    """Name the services whose published ports are kept by programs of nodes, for the doctor."""
    kept = KeptPorts(view.nodes, view.services.get)
    for service in sorted(view.services, key=lambda row: row.spec.name):
        if service.endpoint.ports:
            tasks = view.tasks.find("service_id", service.id)
            hosts = (task.node_id for task in tasks if task.status.state is TaskState.RUNNING)
            for text in kept.warnings(service, hosts):
                what = f"Service {service.spec.name}: {text}."
                yield Check("ports", "warning", what, f"{REMEDY.capitalize()}.")
