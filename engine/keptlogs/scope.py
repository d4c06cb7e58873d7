"""Finds the tasks that a search is about, also if their service has been removed."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial
from typing import NamedTuple

from aiohttp import web

from engine.gate.call import CALL
from engine.gate.policy import Resource
from engine.gate.rights import rights_of
from engine.http.requests import backend_of, once_per_request
from engine.keptlogs import choice
from engine.keptlogs.nodes import Inventory, describe_problem, get_whole_view, take_inventory
from manager.access.places import collection_of_service
from manager.store import View
from proto.errors import NotFoundError, UnavailableError
from proto.objects import Service
from proto.sessions.keptlogs import LoggedTask
from proto.text import printable

_REFERENCE_CHARACTERS_MAX = 256


class Scope(NamedTuple):
    """The present services that a request means, and the logs that belong to it."""

    services: Sequence[Service]
    inventory: Inventory

    def narrow(self, names: Collection[str]) -> Scope:
        """Keep only the services with these names."""
        tasks = [task for task in self.inventory.tasks if task.service_name in names]
        services = [service for service in self.services if service.spec.name in names]
        return Scope(services, self.inventory._replace(tasks=tasks))


def find_service(request: web.Request, reference: str) -> Service | None:
    """Return a service, unless it is gone or hidden from the caller."""
    try:
        service = backend_of(request).control().services.get(reference)
    except NotFoundError:
        return None
    return service if rights_of(request).knows("service", collection_of_service(service)) else None


async def find_scope(
    request: web.Request, *, service: str = "", stack: str = "", has_removed: bool = True
) -> Scope:
    """Find what the caller may read of the logs of a service or a stack.

    Without `has_removed`, only the nodes of its present tasks are asked.
    """
    may_read = partial(rights_of(request).allows, "service.logs")
    if stack:
        rows = get_whole_view(request).services.find("stack", stack)
        services = [row for row in rows if may_read(collection_of_service(row))]
    elif (row := find_service(request, service)) is not None:
        if not may_read(collection_of_service(row)):
            return Scope((), Inventory([], {}, {}))
        services, service = [row], row.spec.name
    else:
        services = []
    present = (get_whole_view(request).tasks.find("service_id", row.id) for row in services)
    asked = None if has_removed else {task.node_id for tasks in present for task in tasks}
    inventory = await take_inventory(request, service, stack, asked)
    view, tasks = get_whole_view(request), inventory.tasks
    if services:
        tasks = choice.choose_for_services(view, tasks, services, stack)
    else:
        wanted = request.query.get("task", "")
        tasks = [t for t in tasks if wanted in {"", t.id} and stack in {"", t.origin.stack}]
        tasks = choice.choose_for_removed(view, tasks, may_read)
    return Scope(services, inventory._replace(tasks=tasks))


@once_per_request
async def find_removed(request: web.Request) -> Scope:
    """Find the logs of the removed service in the request's path.

    Raises:
        NotFoundError: no node has any that the caller may read.
        UnavailableError: a node that may have some does not answer.
    """
    reference = request.match_info["id"]
    name = printable(reference, _REFERENCE_CHARACTERS_MAX)
    if not request[CALL].denial:  # The audit log also looks up what a denied request names.
        scope = await find_scope(request, service=reference)
        if scope.inventory.tasks and not scope.services:
            return scope
        for node_id, reason in scope.inventory.silent.items():
            problem = describe_problem(request, node_id, reason)
            raise UnavailableError(f"no node that responds has logs of service {name} ({problem})")
    raise NotFoundError("service", reference, f"No such service: {name}")


async def describe_removed(request: web.Request) -> Resource:
    """Describe that service for the gate.

    Raises:
        SwarmError: see `find_removed`.
    """
    task = (await find_removed(request)).inventory.tasks[0]
    return describe_service(get_whole_view(request), task)


def describe_service(view: View, task: LoggedTask) -> Resource:
    """Describe the service of a task for the policy."""
    place = choice.find_place(view, task)
    return Resource("service", task.service_id, task.service_name, collection=place)
