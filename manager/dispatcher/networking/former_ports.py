"""The ports that an update gives up, but on which its old tasks still serve. Pure.

They stay in the routing mesh as long as those tasks, so a failed update closes none.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from msgspec.structs import replace

from manager.dispatcher.assignments import list_task_ports
from manager.store.tables import View
from proto.ids import NodeID, ServiceID, TaskID
from proto.objects import PortConfig, PortMode, Service, ServiceEndpoint, Task, spec_version_id


class FormerPorts(NamedTuple):
    """Old tasks with the same such ports. `service` has these, their spec, and an ID of its own."""

    service: Service
    tasks: dict[TaskID, NodeID]


def find_former_ports(
    view: View, services: Iterable[Service], is_serving: Callable[[View, Task], bool]
) -> list[FormerPorts]:
    """Return the groups of some services. No port is in two, or is one that a service has now."""
    found: list[FormerPorts] = []
    taken: set[tuple[str, int]] = set()
    for service in services:
        taken |= set(map(_get_key, service.endpoint.ports))
        versions: dict[int, dict[TaskID, NodeID]] = {}
        for task in view.tasks.find("service_id", service.id):
            if task.spec_version != service.spec_version and is_serving(view, task):
                versions.setdefault(task.spec_version, {})[task.id] = task.node_id
        groups: dict[tuple[PortConfig, ...], FormerPorts] = {}
        for number, tasks in sorted(versions.items(), reverse=True):
            row = view.spec_versions.get(spec_version_id(service.id, number))
            assert row is not None, "a spec version is kept while a task names it"
            held = list_task_ports(view, row.spec, service)
            ports = tuple(
                port
                for port in held
                if port.publish_mode is PortMode.INGRESS and port.published_port
                if _get_key(port) not in taken
            )
            if held in groups:
                groups[held].tasks.update(tasks)
            elif ports:
                taken |= set(map(_get_key, ports))
                endpoint = ServiceEndpoint(ports=ports)
                former = replace(service, id=ServiceID(row.id), spec=row.spec, endpoint=endpoint)
                groups[held] = FormerPorts(former, tasks)
        found += groups.values()
    return found


def _get_key(port: PortConfig) -> tuple[str, int]:
    return port.protocol, port.published_port
