"""Decides whose logs belong to a service or a stack, and who may read them. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from engine.volumes.trash.choice import find_heir
from manager.access.places import collection_of_service, is_access_used
from manager.store import View
from proto.access.collections import ROOT
from proto.ids import ServiceID
from proto.objects import Service
from proto.sessions.keptlogs import END_SLACK_NS, LoggedTask
from proto.sessions.logs import LogOptions

_DIVIDED_BYTES_MIN = 256 << 20


def find_place(view: View, task: LoggedTask) -> str:
    """Return the collection whose rights apply to a task's log."""
    if (service := view.services.get(ServiceID(task.service_id))) is not None:
        return collection_of_service(service)
    return find_heir(view, task.origin.collection or ROOT, task.origin.created_at)


def _find_home(view: View, task: LoggedTask) -> str | None:
    """Return the collection whose later services inherit the log of a removed service's task."""
    if ServiceID(task.service_id) in view.services:
        return None
    if not task.origin.collection:
        return None if is_access_used(view) else ROOT
    place = find_place(view, task)
    return place if place == task.origin.collection else None


def choose_for_services(
    view: View, tasks: Iterable[LoggedTask], services: Sequence[Service], stack: str = ""
) -> list[LoggedTask]:
    """Return the tasks of some services, and of their predecessors in the same collection.

    With `stack`, the services that were removed from it count too.
    """
    ids = {service.id for service in services}
    homes = {(service.spec.name, collection_of_service(service)) for service in services}
    collections = {collection for _, collection in homes}

    def is_chosen(task: LoggedTask) -> bool:
        if task.service_id in ids:
            return True
        home = _find_home(view, task)
        is_of_stack = bool(stack) and task.origin.stack == stack and home in collections
        return is_of_stack or (task.service_name, home) in homes

    return list(filter(is_chosen, tasks))


def choose_for_removed(
    view: View, tasks: Iterable[LoggedTask], may_read: Callable[[str], bool]
) -> list[LoggedTask]:
    """Return the tasks of removed services: of the last collection that the caller may read."""
    gone = (task for task in tasks if ServiceID(task.service_id) not in view.services)
    placed = [(task, find_place(view, task)) for task in gone]
    allowed = set(filter(may_read, {place for _, place in placed}))
    readable = [(task, place) for task, place in placed if place in allowed]
    if not readable:
        return []
    newest, place = max(readable, key=lambda pair: pair[0].origin.created_at)
    key = (newest.origin.collection or ROOT, place)
    return [task for task, place in readable if (task.origin.collection or ROOT, place) == key]


def is_in_time(task: LoggedTask, options: LogOptions) -> bool:
    """Tell whether a task can have written a line at the wanted time."""
    is_too_old = 0 < task.finished_ns < options.since_ns - END_SLACK_NS
    return not is_too_old and not 0 < options.until_ns < task.started_ns


def divide_work(tasks: Sequence[LoggedTask]) -> list[list[LoggedTask]]:
    """Divide the logs of one node between two processes, if they are large."""
    if sum(task.size_bytes for task in tasks) < _DIVIDED_BYTES_MIN:
        return [list(tasks)]
    parts: list[list[LoggedTask]] = [[], []]
    sizes = [0, 0]
    for task in sorted(tasks, key=lambda task: -task.size_bytes):
        smaller = sizes.index(min(sizes))
        parts[smaller].append(task)
        sizes[smaller] += task.size_bytes
    return list(filter(None, parts))
