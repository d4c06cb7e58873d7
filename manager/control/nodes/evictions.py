"""Finds the services that a change of nodes or access settings takes off their nodes. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

import msgspec

from manager.access.caller import rights_in
from manager.access.places import default_node_collections
from manager.control.nodes.open_nodes import mark_node
from manager.store import View
from manager.store.services.overlap import may_move_first
from manager.store.volumes.locations import list_data_nodes
from manager.store.volumes.replicated.rows import list_data_names, list_unsent
from proto.access.collections import SHARED, SYSTEM
from proto.monitoring.checks import some_of
from proto.objects import (
    LocalVolume,
    Node,
    NodeAvailability,
    ReplicatedVolume,
    Service,
    is_global,
)
from proto.services.choices import DRAIN_ORDER
from proto.services.consequences import Consequence, Grade, Harm
from proto.services.restarts import is_moved
from proto.states import TaskState
from proto.text import printable
from scheduler import has_eligible, meets_constraints

_NAMED_MAX = 10


class Evictions(NamedTuple):
    """The services that lose tasks.

    Attributes:
        waiting: those whose tasks stop, and wait for the node with their data.
        stopping: those whose tasks stop, and have no other node.
        moving: those whose tasks go to other nodes.
    """

    waiting: list[Service]
    stopping: list[Service]
    moving: list[Service]


def find_evictions(old: Mapping[str, Node], after: View) -> list[Consequence]:
    """Return what a change of nodes does to services; `old` is `settle_nodes` before it."""
    new = settle_nodes(after)
    changed = [(old[key], node) for key, node in new.items() if key in old and old[key] != node]
    excluded: dict[str, Service] = {}
    drained: dict[str, Service] = {}
    for former, node in changed:
        is_drained = node.spec.availability is NodeAvailability.DRAIN
        for service in _services_on(after, node):
            if not is_drained and _keeps(former, service) and not _keeps(node, service):
                excluded[service.id] = service
            elif is_drained and former.spec.availability is not NodeAvailability.DRAIN:
                drained[service.id] = service
    evictions = _classify(after, excluded.values(), new.values())
    found = []
    if evictions.waiting:
        text = (
            f"this would stop {_name(after, evictions.waiting)}, whose tasks could no longer use "
            "the node with their local volumes: move the data or change the services first"
        )
        found.append(Consequence(Harm.STOP_TASKS, Grade.PROHIBITION, text))
    evictions = _classify(after, {**excluded, **drained}.values(), new.values())
    staying = [
        s for s in evictions.stopping if s.id not in excluded and _leaves_late(after, s, changed)
    ]
    stopping = [service for service in evictions.stopping if service not in staying]
    warnings = _describe(after, evictions._replace(stopping=stopping))
    if staying:
        warnings.append(f"tasks of {_name(after, staying)} stay until another node can take them")
    return [*found, *(Consequence(Harm.STOP_TASKS, Grade.NOTICE, text) for text in warnings)]


def _leaves_late(view: View, service: Service, changed: Iterable[tuple[Node, Node]]) -> bool:
    """Tell whether the changed nodes keep a service's tasks until their successors run."""
    spec = service.spec
    if not is_moved(spec.task.restart) or not may_move_first(spec):
        return False
    nodes = (node for _, node in changed if service in _services_on(view, node))
    return all(DRAIN_ORDER.of(node.spec.labels) == "start-first" for node in nodes)


def warn_of_first_worker(view: View) -> list[str]:
    """Return warnings that name the users' services which leave the managers if a worker joins."""
    if not len(view.accounts) or view.access_settings.schedules_on_managers:
        return []
    if SYSTEM not in default_node_collections(view):
        return []
    nodes = settle_nodes(view).values()
    closed = {node.id: mark_node(view, node, (SHARED,)) for node in nodes}
    services = {
        service.id: service
        for node in nodes
        for service in _services_on(view, node)
        if _keeps(node, service) and not _keeps(closed[node.id], service)
    }.values()
    waiting = [service for service in services if list_data_names(view, service.spec.task)]
    moving = [service for service in services if not list_data_names(view, service.spec.task)]
    return [
        f"when the first worker joins, {warning}; to keep them on the managers, first run: swarm "
        "access update --schedule-on-managers"
        for warning in _describe(view, Evictions(waiting, [], moving))
    ]


def warn_of_removal(view: View, node: Node) -> list[str]:
    """Return warnings that name the services which lose data or tasks with a node."""
    others = [other for other in view.nodes if other.id != node.id]
    tied = _list_tied(view, node)
    evictions = _classify(
        view,
        (
            service
            for service in _services_on(view, node)
            if not list_data_names(view, service.spec.task) and service.id not in tied
        ),
        others,
    )
    return [
        *_describe(view, evictions),
        *_warn_of_owned(view, node),
        *_warn_of_local(view, node),
        *_warn_of_paths(view, tied),
    ]


def list_node_users(view: View, node: Node) -> Iterator[tuple[Service, str]]:
    """Yield the services with tasks or data on a node, each with what it has there."""
    from manager.store.volumes.usage import list_present_users  # noqa: PLC0415 -- only with volumes

    yield from ((service, "tasks") for service in _services_on(view, node))
    for row in view.table(LocalVolume).find("node_id", node.id):
        note = f"anonymous volume at {row.target}" if row.target else f"volume {row.name}"
        yield from ((service, note) for service in list_present_users(view, row))
    for service, paths in _list_tied(view, node).values():
        yield from ((service, f"path {path}") for path in sorted(paths))


def _list_tied(view: View, node: Node) -> dict[str, tuple[Service, set[str]]]:
    """Return the services that paths of a node tie to it, each with these, by ID."""
    found: dict[str, tuple[Service, set[str]]] = {}
    for service in view.services:
        if any(mount.type == "bind" for mount in service.spec.task.container.mounts):
            from manager.store.volumes.paths import list_home_nodes  # noqa: PLC0415 -- only then
            from proto.volumes.hostpaths import list_tied_paths  # noqa: PLC0415 -- only then

            homes = [home.id for home in list_home_nodes(view, service.spec)]
            if homes == [node.id] and (paths := list_tied_paths(service.spec)):
                found[service.id] = service, paths
    return found


def _warn_of_paths(view: View, tied: Mapping[str, tuple[Service, set[str]]]) -> Iterator[str]:
    shown = {printable(p, 300) for s, paths in tied.values() if view.shows(s) for p in paths}
    if tied:
        yield (
            f"tasks of {_name(view, [service for service, _ in tied.values()])} wait for their "
            f"data in {some_of(sorted(shown)) or 'paths of this node'}: swarm service ps "
            "--no-trunc shows how to restore it, or to start empty"
        )


def settle_nodes(view: View) -> dict[str, Node]:
    """Return the nodes as they are when the leader's loops have applied roles and settings."""
    managers = view.nodes.find("is_worker", False)
    opened = default_node_collections(view, [n for n in managers if n.spec.role < n.role])
    nodes = (msgspec.structs.replace(node, role=node.spec.role) for node in view.nodes)
    return {node.id: mark_node(view, node, opened) for node in nodes}


def _services_on(view: View, node: Node) -> Iterator[Service]:
    tasks = view.tasks.find("node_id", node.id)
    used = {task.service_id for task in tasks if task.desired_state <= TaskState.RUNNING}
    return filter(None, map(view.services.get, sorted(used)))


def _warn_of_owned(view: View, node: Node) -> Iterator[str]:
    for row in view.table(ReplicatedVolume):
        complete = (s.node_id for s in row.standbys if s.is_complete or s.succeeded_at)
        copies = {node_id for node_id in (row.owner, *complete) if node_id in view.nodes}
        if rights_in(view).knows("volume", row.collection):
            if copies == {node.id}:
                yield f"the replicated volume {row.name} has no other copy, and is lost"
            elif row.owner == node.id:
                yield f"the replicated volume {row.name} loses its last writes"
            if node.id in row.members and (unsent := list_unsent(row)):
                yield f"the replicated volume {row.name} may lose the snapshots {some_of(unsent)}"


def _warn_of_local(view: View, node: Node) -> Iterator[str]:
    """Say which services go on waiting for their volumes, and which have nothing to restore."""
    rights, orphans = rights_in(view), list[str]()
    waiting, emptied = dict[str, Service](), dict[str, Service]()
    for service in view.services:
        is_bound = list_data_names(view, service.spec.task) and not is_global(service.spec.mode)
        if is_bound and node.id in list_data_nodes(view, service):
            emptied[service.id] = service
    for row in view.table(LocalVolume).find("node_id", node.id):
        from manager.store.volumes import missing, rows  # noqa: PLC0415 -- only with volumes

        users = rows.list_volume_users(view, row)
        if users and missing.will_be_awaited(view, row):
            waiting |= {user.id: emptied[user.id] for user in users if user.id in emptied}
        elif not users and missing.is_bound(row) and rights.knows("volume", row.collection):
            orphans.append(row.name)
    if waiting:
        yield (
            f"tasks of {_name(view, list(waiting.values()))} wait for their volumes: swarm service "
            "ps --no-trunc shows how to restore these, or to start empty"
        )
    if lost := [service for key, service in emptied.items() if key not in waiting]:
        yield f"tasks of {_name(view, lost)} go on elsewhere: their volumes here were empty"
    if orphans:
        yield (
            f"node {node.name} has the volumes {some_of(sorted(orphans))} of removed services; no "
            "backup or copy of them is known"
        )


def _keeps(node: Node, service: Service) -> bool:
    is_paused = node.spec.availability is NodeAvailability.PAUSE
    return is_paused or meets_constraints(service.spec.task, node)


def _classify(view: View, services: Iterable[Service], nodes: Iterable[Node]) -> Evictions:
    found, candidates = Evictions([], [], []), list(nodes)
    for service in services:
        if is_global(service.spec.mode):
            found.stopping.append(service)
        elif list_data_names(view, service.spec.task):
            found.waiting.append(service)
        elif has_eligible(service.spec.task, candidates):
            found.moving.append(service)
        else:
            found.stopping.append(service)
    return found


def _describe(view: View, evictions: Evictions) -> list[str]:
    outcomes = (
        (evictions.waiting, "stop, and wait for the node with their local volumes"),
        (evictions.stopping, "stop, and no other node replaces them"),
        (evictions.moving, "move to other nodes"),
    )
    return [f"tasks of {_name(view, found)} {outcome}" for found, outcome in outcomes if found]


def _name(view: View, services: list[Service]) -> str:
    """Name some services that the caller may see, and count the others."""
    names = sorted(service.spec.name for service in services if view.shows(service))[:_NAMED_MAX]
    others = len(services) - len(names)
    counted = f"{others} other service{'s' * (others > 1)}"
    if not names:
        return counted.replace("other ", "")
    named = f"service{'s' * (len(names) > 1)} {', '.join(names)}"
    return f"{named} and {counted}" if others else named
