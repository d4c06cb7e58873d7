"""Says where the next task of a service would go, and what each other node lacks. Pure.

The conditions and the order are those of `place`; here they get their numbers.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from gotext.units import binary_size
from proto.ids import NodeID
from proto.objects import NANOSECONDS, GenericResource, Node, NodeAvailability, NodeState, TaskSpec
from scheduler import filters
from scheduler.constraints import Constraint, attribute
from scheduler.filters import (
    Candidate,
    TaskGroup,
    constraints_of,
    first_refusal,
    lasting_refusal,
    needed_plugins,
)
from scheduler.place import groups_of
from scheduler.spread import grouped
from scheduler.stock import Stock
from scheduler.usage import Usage

_RESERVE = "tasks of this service keep failing on it, so it is chosen last"


class NodeAnswer(msgspec.Struct, frozen=True, kw_only=True):
    """What a node says to another task of a service.

    Attributes:
        turn: 1 for the node that the next task would go to, 2 for the one that would follow if that
            had no room, and so on; 0 if the node cannot take it.
        obstacle: why it cannot, or why it is the last choice; "" if it is one like others.
        service_tasks: how many tasks of the service it has.
        tasks: how many tasks it has.
        free_nano_cpus: what is not reserved of its CPUs, in billionths of one.
        free_memory_bytes: what is not reserved of its memory.
    """

    node_id: NodeID
    turn: int
    obstacle: str
    service_tasks: int
    tasks: int
    free_nano_cpus: int
    free_memory_bytes: int


def explain(group: TaskGroup, nodes: Iterable[Node], usage: Usage) -> list[NodeAnswer]:
    """Return the answer of each node: first those that can take a task, in their order."""
    constraints, message = constraints_of(group.spec)
    able: list[Candidate] = []
    unable: list[tuple[Candidate, str]] = []
    for node in nodes:
        one = Candidate(node, usage, group)
        lasting = lasting_refusal(node, group.spec, constraints)
        refusal = message or first_refusal(one, group, lasting)
        if refusal in {filters.UNREACHABLE, filters.UNTESTED}:
            unable.append((one, refusal))
        elif refusal:
            unable.append((one, message or _in_detail(refusal, one, group, constraints)))
        else:
            able.append(one)
    ordered: list[Candidate] = []

    def pass_by(candidate: Candidate) -> bool:
        ordered.append(candidate)
        return False  # So the next one is asked.

    grouped((one, groups_of(group.spec, one.node)) for one in able).next(pass_by)
    answers = [
        _answer(one, turn, _RESERVE if one.rejections else "")
        for turn, one in enumerate(ordered, 1)
    ]
    return answers + [_answer(one, 0, obstacle) for one, obstacle in unable]


def obstacle_on(group: TaskGroup, node: Node, usage: Usage) -> str:
    """Return why a node cannot take another task; "" if it can.

    The words stay the same while other tasks come and go there, so they can be stored.
    """
    lasting = lasting_refusal(node, group.spec, constraints_of(group.spec)[0])
    refusal = first_refusal(Candidate(node, usage, group), group, lasting)
    return _absence(node) if refusal == filters.NODE_UNAVAILABLE else refusal or ""


def _answer(one: Candidate, turn: int, obstacle: str) -> NodeAnswer:
    return NodeAnswer(
        node_id=one.node.id,
        turn=turn,
        obstacle=obstacle,
        service_tasks=one.service_tasks,
        tasks=one.all_tasks,
        free_nano_cpus=one.free_nano_cpus,
        free_memory_bytes=one.free_memory_bytes,
    )


def _in_detail(
    refusal: str, one: Candidate, group: TaskGroup, constraints: Sequence[Constraint]
) -> str:
    match refusal:
        case filters.NODE_UNAVAILABLE:
            return _absence(one.node)
        case filters.NO_CONSTRAINT:
            failed = next(each for each in constraints if not each.matches(one.node))
            return f"{failed} is not satisfied: {_actual(one.node, failed.key)}"
        case filters.NO_PLUGIN | filters.NO_PLATFORM | filters.NOT_PERMITTED:
            return _unfit(one.node, group.spec, refusal)
        case filters.NO_RESOURCES:
            return _shortage(one, group)
        case filters.HOST_PORT_TAKEN:
            taken = sorted(one.host_ports.intersection(group.host_ports))
            ports = ", ".join(f"{number}/{protocol}" for protocol, number in taken)
            return f"its port {ports} is in use"
        case _:
            limit = group.spec.placement.max_replicas_per_node
            return f"it has {one.service_tasks} tasks of the service, and the limit is {limit}"


def _unfit(node: Node, spec: TaskSpec, refusal: str) -> str:
    if refusal == filters.NO_PLUGIN:
        missing = needed_plugins(spec).difference(node.description.engine.plugins)
        return f"it has no volume plugin {', '.join(sorted(name for _, name in missing))}"
    if refusal == filters.NOT_PERMITTED:
        return "the user who deployed the service lacked the permission node.schedule on it"
    own = node.description.platform
    return f"it is {own.os}/{own.architecture}, but the image is for {_platforms(spec)}"


def _absence(node: Node) -> str:
    if node.status.state is not NodeState.READY:
        return f"it is {node.status.state.name.lower()}"
    if node.awaits_reboot:
        return "it is about to reboot"
    paused = node.spec.availability is NodeAvailability.PAUSE
    return f"it is {'paused' if paused else 'drained'}"


def _actual(node: Node, key: str) -> str:
    if key.lower() == "node.ip":
        return f"its address is {node.status.addr}"
    found = attribute(node, key)
    if found is None:
        return "unknown node attribute"
    return f"the node's value is {found!r}" if found else "the node has no such label"


def _platforms(spec: TaskSpec) -> str:
    found = (f"{one.os or 'any'}/{one.architecture or 'any'}" for one in spec.placement.platforms)
    return ", ".join(sorted(found))


def _shortage(one: Candidate, group: TaskGroup) -> str:
    wanted, total = group.spec.resources.reservations, one.node.description.resources
    parts = []
    if wanted.nano_cpus > one.free_nano_cpus:
        free, all_ = max(one.free_nano_cpus, 0), total.nano_cpus
        parts.append(
            f"it has {_cpus(free)} of {_cpus(all_)} CPUs available, and {_cpus(wanted.nano_cpus)} "
            "are requested"
        )
    if wanted.memory_bytes > one.free_memory_bytes:
        free, all_ = max(one.free_memory_bytes, 0), total.memory_bytes
        parts.append(
            f"it has {binary_size(free)} of {binary_size(all_)} memory available, and "
            f"{binary_size(wanted.memory_bytes)} are requested"
        )
    if wanted.swap_bytes > one.free_swap_bytes:
        free, all_ = max(one.free_swap_bytes, 0), total.swap_bytes
        parts.append(
            f"it has {binary_size(free)} of {binary_size(all_)} swap available, and "
            f"{binary_size(wanted.swap_bytes)} are requested"
        )
    missing = None if one.stock is None else one.stock.missing(wanted.generic)
    if one.stock is not None and missing is not None:
        parts.append(_missing(one.stock, missing))
    return "; ".join(parts)


def _missing(stock: Stock, wanted: GenericResource) -> str:
    kind = wanted.kind
    if wanted.is_named:
        return f"its {kind} {wanted.value} is in use or does not exist"
    return f"it has {stock.left(kind)} {kind} available, and {wanted.value} are requested"


def _cpus(nano_cpus: int) -> str:
    return f"{nano_cpus / NANOSECONDS:g}"
