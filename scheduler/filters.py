"""The conditions under which a node can take a task, one after the other, and the texts for them.

Source of rules and texts: swarmkit manager/scheduler/filter.go.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from proto.access.collections import SHARED, SYSTEM, collection_of_node, is_within_any
from proto.errors import InvalidError
from proto.ids import NodeID, ServiceID, TaskID
from proto.images.platform import architecture_of, os_of
from proto.objects import (
    NODE_NETWORKS,
    GenericResource,
    Node,
    NodeAvailability,
    NodeState,
    Ownership,
    PortMode,
    Resources,
    Service,
    ServiceSpec,
    TaskSpec,
)
from proto.objects.replication import REPLICATED_DRIVER, is_replicated_driver
from proto.routing.routes import route_labels
from scheduler.constraints import Constraint, parse_constraint
from scheduler.packing import Left
from scheduler.stock import Stock, with_gpus
from scheduler.usage import HostPort, NodeUsage, Usage, needs_of


class TaskGroup(msgspec.Struct, frozen=True):
    """Waiting tasks, in the order in which they are to be placed, that share a spec."""

    service_id: ServiceID
    spec: TaskSpec
    task_ids: tuple[TaskID, ...]
    host_ports: tuple[HostPort, ...] = ()
    rejections: Mapping[NodeID, int] = {}
    """How often nodes have rejected such tasks lately, or such tasks have failed there."""
    is_packed: bool = False
    """Whether the tasks fill one node after the other, by what they reserve."""
    needs_data_path: bool = False
    """Whether the tasks exchange traffic with other nodes, so that unreachable ones refuse them."""
    former_nodes: frozenset[NodeID] = frozenset()
    """The nodes on which these tasks only start again. There they are no new tasks."""


def needs_data_path(spec: ServiceSpec) -> bool:
    """Tell whether a service has a network of the cluster, a port in the mesh, or a route."""
    ports = spec.endpoint.ports if spec.endpoint else ()
    return (
        any(network.target not in NODE_NETWORKS for network in spec.task.networks)
        or any(port.publish_mode is PortMode.INGRESS for port in ports)
        or bool(route_labels(spec.labels))
    )


def group_of(service: Service) -> TaskGroup:
    """Return a group without waiting tasks, which stands for another task of a service."""
    return TaskGroup(
        service_id=service.id,
        spec=with_gpus(service.spec.task),
        task_ids=(),
        host_ports=needs_of(service.spec).host_ports,
        needs_data_path=needs_data_path(service.spec),
    )


NODE_UNAVAILABLE = "is not available for new tasks"
NO_RESOURCES = "insufficient resources"
NO_CONSTRAINT = "scheduling constraints not satisfied"
HOST_PORT_TAKEN = "host-mode port already in use"
NO_PLATFORM = "unsupported platform"
NO_PLUGIN = "missing plugin"
NOT_PERMITTED = "missing permission node.schedule"
MAX_REPLICAS = "max replicas per node limit exceed"
UNREACHABLE = "container traffic from other nodes does not arrive"
UNTESTED = "connection to other nodes not tested yet"


class Candidate:
    """A node that passed the filters, and what is free on it while tasks are being placed."""

    __slots__ = (
        "all_tasks",
        "assigned",
        "free_memory_bytes",
        "free_nano_cpus",
        "free_swap_bytes",
        "host_ports",
        "left",
        "node",
        "rejections",
        "service_tasks",
        "stock",
    )

    def __init__(self, node: Node, usage: Usage, group: TaskGroup) -> None:
        """Subtract what the node's tasks take."""
        used = usage.of(node.id)
        self.rejections = group.rejections.get(node.id, 0)
        total = node.description.resources
        self.node = node
        self.left = _left(total, used, group) if group.is_packed else None
        self.free_nano_cpus = total.nano_cpus - used.nano_cpus
        self.free_memory_bytes = total.memory_bytes - used.memory_bytes
        self.free_swap_bytes = total.swap_bytes - used.swap_bytes
        self.service_tasks = usage.of_service(group.service_id).get(node.id, 0)
        self.all_tasks = used.tasks
        self.host_ports = set(used.host_ports) if used.host_ports else set()
        if group.host_ports and (proxy := node.description.proxy):
            self.host_ports.update(("tcp", port) for port in proxy.ports)
        # The user-defined resources that the last task got.
        self.assigned: tuple[GenericResource, ...] = ()
        self.stock: Stock | None = None
        if group.spec.resources.reservations.generic:
            self.stock = Stock(total.generic, used.generic)

    def rank(self) -> tuple[int, float, float, NodeID]:
        """Return what orders the nodes, the best first."""
        if self.left is not None:
            return (self.rejections, *self.left.rank(), self.node.id)
        return (self.rejections, self.service_tasks, self.all_tasks, self.node.id)

    def is_short(self, group: TaskGroup) -> bool:
        """Tell whether the node has too little left of what another task of the group reserves."""
        wanted = group.spec.resources.reservations
        if wanted.nano_cpus > self.free_nano_cpus and wanted.nano_cpus:
            return True
        if wanted.memory_bytes > self.free_memory_bytes and wanted.memory_bytes:
            return True
        if wanted.swap_bytes > self.free_swap_bytes and wanted.swap_bytes:
            return True
        return self.stock is not None and self.stock.missing(wanted.generic) is not None

    def refuses(self, group: TaskGroup) -> str | None:
        """Return why the node has no room for another task of the group; None if it has.

        These are the conditions that depend on the group, or change with each task that is placed.
        """
        node = self.node
        if node.unreachable and group.needs_data_path and node.id not in group.former_nodes:
            return UNREACHABLE if node.is_unreachable else UNTESTED
        if self.is_short(group):
            return NO_RESOURCES
        if not self.host_ports.isdisjoint(group.host_ports):
            return HOST_PORT_TAKEN
        limit = group.spec.placement.max_replicas_per_node
        if limit and self.service_tasks >= limit:
            return MAX_REPLICAS
        return None

    def take(self, group: TaskGroup) -> None:
        """Count another task of the group."""
        wanted = group.spec.resources.reservations
        self.free_nano_cpus -= wanted.nano_cpus
        self.free_memory_bytes -= wanted.memory_bytes
        self.free_swap_bytes -= wanted.swap_bytes
        if self.left is not None:
            self.left.take()
        self.service_tasks += 1
        self.all_tasks += 1
        self.host_ports.update(group.host_ports)
        if self.stock is not None:
            self.assigned = self.stock.take(wanted.generic)


def _left(total: Resources, used: NodeUsage, group: TaskGroup) -> Left | None:
    """Return what packing goes by; None for tasks that reserve nothing, which are spread."""
    wanted = group.spec.resources.reservations
    if not wanted.nano_cpus and not wanted.memory_bytes:
        return None
    return Left(total, wanted, nano_cpus=used.nano_cpus, memory_bytes=used.memory_bytes)


def constraints_of(spec: TaskSpec) -> tuple[list[Constraint], str]:
    """Parse the constraints; if one is invalid, the second value is the message about it."""
    try:
        return [parse_constraint(text) for text in spec.placement.constraints], ""
    except InvalidError as error:
        return [], error.message


def lasting_refusal(node: Node, spec: TaskSpec, constraints: Sequence[Constraint]) -> str | None:
    """Return why the node cannot take any task with this spec; None if it can.

    These are the conditions that stay the same while a group is placed.
    """
    # This comes first, so that the answer says no more about a node that the author cannot see.
    if not may_use_node(spec, node):
        return NOT_PERMITTED
    is_ready = node.status.state is NodeState.READY and not node.awaits_reboot
    if not is_ready or node.spec.availability is not NodeAvailability.ACTIVE:
        return NODE_UNAVAILABLE
    if not _has_drivers(spec, node):
        return NO_PLUGIN
    if not all(constraint.matches(node) for constraint in constraints):
        return NO_CONSTRAINT
    return None if has_platform(spec, node) else NO_PLATFORM


def may_use_node(spec: TaskSpec, node: Node) -> bool:
    """Tell whether the author of a template may place it on a node."""
    ownership = spec.ownership
    return ownership is None or _is_permitted(ownership, node) or is_only_kept(spec, node)


def is_only_kept(spec: TaskSpec, node: Node) -> bool:
    """Tell whether a template may use a manager only because it mounts one of its kept volumes."""
    ownership = spec.ownership
    if not node.kept_volumes or ownership is None or not ownership.has_default_nodes:
        return False
    mounts = (mount.source for mount in spec.container.mounts if mount.type == "volume")
    sources = (*mounts, *spec.placement.constraints)
    is_kept = any((ownership.collection, source) in node.kept_volumes for source in sources)
    return is_kept and not _is_permitted(ownership, node)


def _is_permitted(ownership: Ownership, node: Node) -> bool:
    collection = collection_of_node(node)
    if ownership.has_default_nodes and node.is_open and collection in {SHARED, SYSTEM}:
        return True
    return is_within_any(collection, ownership.nodes)


def needed_plugins(spec: TaskSpec) -> frozenset[tuple[str, str]]:
    """Return the plugins that a task's volumes need, by type and name as nodes report them."""
    return frozenset(
        ("Volume", mount.volume_driver.name)
        for mount in spec.container.mounts
        if mount.type == "volume" and mount.volume_driver.name not in {"", "local"}
    )


def _has_drivers(spec: TaskSpec, node: Node) -> bool:
    engine = node.description.engine
    missing = needed_plugins(spec).difference(engine.plugins)
    if missing != {("Volume", REPLICATED_DRIVER)}:
        return not missing
    return names_replicated_driver(spec)


def names_replicated_driver(spec: TaskSpec) -> bool:
    """Tell whether a template has a mount whose driver can be the built-in `replicated`."""
    drivers = (mount.volume_driver for mount in spec.container.mounts)
    return any(is_replicated_driver(driver.name, driver.options) for driver in drivers)


def first_refusal(one: Candidate, group: TaskGroup, lasting: str | None) -> str | None:
    """Return why a node cannot take a task; of several reasons the first in Docker Swarm's order.

    There a lack of resources comes before all but the node's own state. `lasting` is the answer of
    `lasting_refusal`.
    """
    if lasting is None:
        return one.refuses(group)
    if lasting not in {NODE_UNAVAILABLE, NOT_PERMITTED} and one.is_short(group):
        return NO_RESOURCES
    return lasting


def has_platform(spec: TaskSpec, node: Node) -> bool:
    """Tell whether a task with this spec can run on the node's operating system and processor."""
    platforms = spec.placement.platforms
    if not platforms:
        return True
    own = node.description.platform
    machine = architecture_of(own.architecture)
    return any(
        (not p.os or os_of(p.os) == os_of(own.os))
        and (not p.architecture or machine.runs(architecture_of(p.architecture)))
        for p in platforms
    )
