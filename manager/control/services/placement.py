"""Explains where the tasks of services would go, and why not elsewhere. Pure."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from manager.control.references import find_node, find_service
from manager.store import View
from manager.store.tasks.occupancy import priority_in, residents_in, usage_in
from proto.ids import NodeID
from proto.objects import Node, Service, is_global
from proto.services.choices import is_packed
from scheduler import Fleet, NodeAnswer, TaskGroup, Usage, explain, find_evictions, group_of

_HAS_ITS_TASK = "it already has its task"


def explain_service(
    view: View, ref: str, now: float, checkpoint: Callable[[], None]
) -> list[tuple[Node, NodeAnswer]]:
    """Return what each node says to another task of a service, the first choice first.

    This counts all tasks, so call it from a thread, which takes its breaks in `checkpoint`.

    Raises:
        NotFoundError: there is no such service.
        InvalidError: `ref` fits several services.
    """
    service = find_service(view, ref)
    nodes = sorted(view.nodes, key=lambda node: node.id)
    by_id: dict[NodeID, Node] = {node.id: node for node in nodes}
    answers = _answers(view, service, nodes, usage_in(view, checkpoint), now)
    return [(by_id[one.node_id], one) for one in answers]


def explain_node(
    view: View, ref: str, now: float, checkpoint: Callable[[], None]
) -> list[tuple[Service, NodeAnswer]]:
    """Return what a node says to another task of each service, by the services' names.

    This counts all tasks, so call it from a thread, which takes its breaks in `checkpoint`.

    Raises:
        NotFoundError: there is no such node.
        InvalidError: `ref` fits several nodes.
    """
    node, usage = find_node(view, ref), usage_in(view, checkpoint)
    services = sorted(view.services, key=lambda service: service.spec.name)
    return [(service, _answers(view, service, [node], usage, now)[0]) for service in services]


def _answers(
    view: View, service: Service, nodes: list[Node], usage: Usage, now: float
) -> list[NodeAnswer]:
    of_cluster = view.cluster.spec.labels if view.cluster else {}
    group = msgspec.structs.replace(
        group_of(service),
        rejections=usage.failures.bad_nodes(service.id, service.spec_version, now),
        is_packed=is_packed(service.spec.labels, of_cluster),
    )
    answers = _with_evictions(view, service, group, explain(group, nodes, usage), usage)
    if not is_global(service.spec.mode):
        return answers
    return [
        msgspec.structs.replace(one, turn=0, obstacle=_HAS_ITS_TASK) if one.service_tasks else one
        for one in answers
    ]


def _with_evictions(
    view: View, service: Service, group: TaskGroup, answers: list[NodeAnswer], usage: Usage
) -> list[NodeAnswer]:
    """Give the nodes a turn on which less important tasks would make room, after all others."""
    residents = residents_in(view)
    if residents is None:
        return answers
    full = [view.nodes.get(one.node_id) for one in answers if not one.turn]
    suitable = Fleet(filter(None, full)).suitable(group.spec).nodes
    priority = priority_in(view, service.id)
    search = find_evictions(group, suitable.values(), usage, residents, priority=priority)
    able = [one for one in answers if one.turn]
    found = {one.node_id: one for one in answers}
    for eviction in search.evictions:
        one = found[eviction.node_id]
        names = ", ".join(
            victim.name if view.shows(victim.task) else "a task of another collection"
            for victim in eviction.victims
        )
        obstacle = f"{one.obstacle}; {names} would be preempted (lower priority)"
        if not eviction.victims:
            obstacle = f"{one.obstacle}; tasks that are being stopped will free capacity"
        able.append(msgspec.structs.replace(one, turn=len(able) + 1, obstacle=obstacle))
    turns = {one.node_id for one in able}
    return able + [one for one in answers if one.node_id not in turns]
