"""Finds the object that a user named: by its ID, its name, or the beginning of its ID. Pure.

An object with this ID is preferred to one with this name, and that to one whose ID begins so. If
several objects fit, the message is Docker's. Source: moby daemon/cluster/helpers.go.
Objects that the view's caller may not see do not fit.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from manager.store import TableView, View
from proto.errors import InvalidError, NotFoundError
from proto.ids import container_id_of
from proto.objects import ClientCertificate, Network, Node, Object, Service, Task, spec_version_id
from proto.parsing import names

_SLOT_DIGITS_MAX = 18

ServiceUse = tuple[Service, str]
"""A service that needs an object, and for what, such as `paused update`; "" if its spec says so."""


def find_service(view: View, ref: str) -> Service:
    """Return the service with this ID, name or beginning of an ID.

    Raises:
        NotFoundError: no service fits.
        InvalidError: several services fit, or `ref` is empty.
    """
    named = tuple(view.services.find("name", ref))
    return _one(view, "service", view.services, ref, named)


def find_node(view: View, ref: str) -> Node:
    """Return the node with this ID, name, host name or beginning of an ID.

    A node is found by its host name only if it has no other name. Errors are as in `find_service`.
    """
    named = {node.id: node for node in view.nodes.find("name", ref)}
    named |= {node.id: node for node in view.nodes.find("hostname", ref) if not node.spec.name}
    return _one(view, "node", view.nodes, ref, tuple(named.values()))


def find_network(view: View, ref: str) -> Network:
    """Return the network with this ID, name or beginning of an ID; errors as in `find_service`.

    A network that is being removed is not found.
    """
    network = _one(view, "network", view.networks, ref, tuple(view.networks.find("name", ref)))
    if network.removed_at:
        raise NotFoundError("network", ref)
    return network


def find_file[T: Object](view: View, kind: type[T], ref: str) -> T:
    """Return the secret or config with this ID, name or beginning of an ID.

    `kind` is `Secret` or `Config`. Errors are as in `find_service`.
    """
    table = view.table(kind)
    return _one(view, table.spec.noun, table, ref, tuple(table.find("name", ref)))


def find_client(view: View, ref: str) -> ClientCertificate:
    """Return the client with this ID, name or beginning of an ID; errors as in `find_service`."""
    return _one(view, "client", view.clients, ref, tuple(view.clients.find("name", ref)))


def find_task(view: View, ref: str) -> Task:
    """Return the task with this ID, name (`web.1` or `web.1.<id>`) or beginning of an ID.

    A name without a task ID fits all tasks of a slot, or those of a global service on a node.
    Errors are as in `find_service`.
    """
    return _one(view, "task", view.tasks, ref, tuple(_tasks_named(view, ref)))


def find_task_of_container(view: View, ref: str) -> Task | None:
    """Return the task whose container has this name, ID, or beginning of an ID; None if none has.

    Raises:
        InvalidError: several containers have IDs that begin so.
    """
    *_, task_id = names.parse_task_name(ref)
    named = view.tasks.get(task_id) if task_id else None
    if named is not None and task_name(view, named) == ref:
        return named
    if not re.fullmatch("[0-9a-f]{1,64}", ref):
        return None
    found = [task for task in view.tasks if container_id_of(task.id).startswith(ref)]
    if len(found) > 1:
        found = list(filter(view.shows, found))
    if len(found) > 1:
        raise InvalidError(f"Multiple IDs found with provided prefix: {ref}")
    return found[0] if found else None


def task_name(view: View, task: Task) -> str:
    """Return a task's full name, which begins with the service's name when the task was created."""
    row = view.spec_versions.get(spec_version_id(task.service_id, task.spec_version))
    service = view.services.get(task.service_id)
    spec = row.spec if row is not None else service.spec if service is not None else None
    service_name = spec.name if spec is not None else task.service_id
    return names.task_name(service_name, task.slot, task.node_id, task.id)


def _tasks_named(view: View, ref: str) -> Iterable[Task]:
    service_name, place, task_id = names.parse_task_name(ref)
    if not place:
        return
    for service in view.services.find("name", service_name):
        is_slot = place.isascii() and place.isdigit() and len(place) <= _SLOT_DIGITS_MAX
        # The tasks of a global service have no slot, and are few on one node.
        for task in view.tasks.find("slot", (service.id, int(place) if is_slot else 0)):
            if names.task_place(task.slot, task.node_id) == place and task_id in {"", task.id}:
                yield task


def _one[T: Object](view: View, noun: str, table: TableView[T], ref: str, named: Sequence[T]) -> T:
    if not ref:
        raise InvalidError(f"no {noun} specified: use a name or an ID")
    exact = table.get(ref)
    if exact is not None and view.shows(exact):
        return exact
    matches = list(filter(view.shows, named)) or [
        row for row in table if row.id.startswith(ref) and view.shows(row)
    ]
    if not matches:
        raise NotFoundError(noun, ref)
    if len(matches) > 1:
        raise InvalidError(f"{noun} {ref} is ambiguous ({len(matches)} matches found)")
    return matches[0]


def names_of(view: View, services: Iterable[Service]) -> list[str]:
    """Return the names of services for a message, sorted; one phrase stands for all hidden ones."""
    rows = {service.id: service for service in services}.values()
    shown = sorted(service.spec.name for service in rows if view.shows(service))
    return shown if len(shown) == len(rows) else [*shown, "(in another collection)"]
