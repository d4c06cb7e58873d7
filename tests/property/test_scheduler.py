"""The scheduler against a naive one, on random clusters.

The naive scheduler asks every node anew for each task, by the rules as a user would state them. It
shares nothing with the fast one but the objects.
"""

import random
import re
from collections import Counter, defaultdict
from itertools import count
from typing import NamedTuple

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proto.ids import NodeID, ServiceID, TaskID
from proto.objects import (
    EndpointSpec,
    GenericResource,
    Node,
    NodeAvailability,
    NodeDescription,
    NodeSpec,
    NodeState,
    NodeStatus,
    Placement,
    PortConfig,
    PortMode,
    ResourceRequirements,
    Resources,
    ServiceSpec,
    Task,
    TaskSpec,
    TaskStatus,
)
from proto.states import TaskState
from scheduler import Fleet, NodeChoice, TaskGroup, Usage, needs_of, place

CPU = 10**9
GIB = 2**30
SIZES = ("nano_cpus", "memory_bytes")
KINDS = ("gpu", "fpga")
# As texts they have another order than as numbers.
NUMBERS = ("-1", "2", "9.5", "10")


class Rule(NamedTuple):
    """A constraint on a label, which the naive scheduler does not have to parse."""

    label: str
    operator: str
    values: tuple[str, ...]

    def text(self):
        """Write it as a user does."""
        if self.operator in {"in", "notin"}:
            return f"node.labels.{self.label} {self.operator} ({', '.join(self.values)})"
        return f"node.labels.{self.label}{self.operator}{self.values[0]}"

    def is_met(self, node):
        """Tell whether a node meets it. Case does not matter, and a missing label is empty."""
        actual = node.spec.labels.get(self.label, "").lower()
        values = [one.lower() for one in self.values]
        match self.operator:
            case "==" | "in":
                return actual in values
            case "!=" | "notin":
                return actual not in values
            case "=~":
                return re.search(values[0], actual) is not None
            case "<":
                return actual in NUMBERS and float(actual) < float(values[0])
            case _:
                assert self.operator == ">"
                return actual in NUMBERS and float(actual) > float(values[0])


class Asked(NamedTuple):
    """A service: its spec, the constraints in that, and whether it fills one node after another."""

    spec: ServiceSpec
    rules: list[Rule]
    is_packed: bool


def units(resources, kind):
    """List the user-defined resources of a kind one by one: by name, or "" for a counted one."""
    return [
        unit
        for one in resources
        if one.kind == kind
        for unit in ([one.value] if one.is_named else [""] * int(one.value))
    ]


class NaiveScheduler:
    """Chooses a node for one task after the other."""

    def __init__(self, nodes, services):
        self.nodes, self.services = nodes, services
        self.specs = {service_id: one.spec for service_id, one in services.items()}
        # The ID of the service of each task that holds resources, the node, and whether it counts.
        self.tasks = []
        # The user-defined resources that tasks have, by node.
        self.taken = defaultdict(list)

    def add(self, task):
        """Take in a task that was placed."""
        if TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING:
            wanted = task.desired_state <= TaskState.RUNNING
            self.tasks.append((task.service_id, task.node_id, wanted))
            self.taken[task.node_id] += task.generic

    def ports(self, service_id):
        """Return the ports of the node that a task of the service needs."""
        endpoint = self.specs[service_id].endpoint
        return {port.published_port for port in endpoint.ports}

    def reservations(self, service_id):
        """Return what a task of the service reserves."""
        return self.specs[service_id].task.resources.reservations

    def reserved(self, node, name):
        """Return how much the tasks on a node reserve of its processors or its memory."""
        there = [service for service, node_id, _ in self.tasks if node_id == node.id]
        return sum(getattr(self.reservations(service), name) for service in there)

    def free(self, node, kind):
        """Return the user-defined resources of a kind that a node has left."""
        total = Counter(units(node.description.resources.generic, kind))
        return total - Counter(units(self.taken[node.id], kind))

    def wants(self, node, service_id, kind):
        """Return the names that a task wants of a kind on a node, and how many resources in all."""
        wanted = [one for one in self.reservations(service_id).generic if one.kind == kind]
        if [one.value for one in wanted] == ["all"]:
            return set(), len(units(node.description.resources.generic, kind)) or 1
        return {one.value for one in wanted if one.is_named}, len(units(wanted, kind))

    def check_given(self, node_id, service_id, given):
        """Assert that a task gets the user-defined resources that it wants, and only free ones."""
        (node,) = [node for node in self.nodes if node.id == node_id]
        for kind in KINDS:
            names, number = self.wants(node, service_id, kind)
            got = Counter(units(given, kind))
            assert got <= self.free(node, kind)
            assert names <= got.keys()
            assert number == got.total()

    def suits(self, node, service_id):
        """Apply the rules that have nothing to do with other tasks."""
        if node.status.state != NodeState.READY:
            return False
        if node.spec.availability != NodeAvailability.ACTIVE:
            return False
        return all(rule.is_met(node) for rule in self.services[service_id].rules)

    def has_room(self, node, service_id):
        """Apply the others."""
        own, total = self.reservations(service_id), node.description.resources
        for name in SIZES:
            wanted = getattr(own, name)
            if wanted and wanted + self.reserved(node, name) > getattr(total, name):
                return False
        for kind in {one.kind for one in own.generic}:
            (names, number), free = self.wants(node, service_id, kind), self.free(node, kind)
            if not names <= free.keys() or number > free.total():
                return False
        there = [service for service, node_id, _ in self.tasks if node_id == node.id]
        if any(self.ports(service) & self.ports(service_id) for service in there):
            return False
        most = self.specs[service_id].task.placement.max_replicas_per_node
        return not most or self.count(service_id, [node]) < most

    def packing(self, node, service_id):
        """Rank a node for binpack: those in use first, then by the shares that would be left.

        Those of processors and memory should be equal, and, with a tenth of the weight, small.
        """
        own, total = self.reservations(service_id), node.description.resources
        cpus, memory = (
            (getattr(total, name) - self.reserved(node, name) - getattr(own, name))
            / getattr(total, name)
            for name in SIZES
        )
        is_empty = not any(self.reserved(node, name) for name in SIZES)
        return is_empty, abs(cpus - memory) + 0.1 * (cpus + memory)

    def count(self, service_id, nodes):
        """Count the tasks of a service on some nodes."""
        ids = {node.id for node in nodes}
        return sum(wanted and s == service_id and n in ids for s, n, wanted in self.tasks)

    def right_nodes(self, service_id, rejections):
        """Return the nodes to which the next task may go: one, unless groups are equally full."""
        suitable = [node for node in self.nodes if self.suits(node, service_id)]
        able = [node for node in suitable if self.has_room(node, service_id)]

        reserves = any(getattr(self.reservations(service_id), name) for name in SIZES)

        def rank(node):
            if self.services[service_id].is_packed and reserves:
                return (rejections.get(node.id, 0), *self.packing(node, service_id), node.id)
            tasks = sum(wanted for _, n, wanted in self.tasks if n == node.id)
            own = self.count(service_id, [node])
            return (rejections.get(node.id, 0), own, tasks, node.id)

        preferences = self.specs[service_id].task.placement.spread_preferences
        paths = {node.id: tuple(value(node, one) for one in preferences) for node in suitable}
        groups = {()}
        for depth in range(1, len(preferences) + 1):
            sizes = {
                paths[node.id][:depth]: self.count(
                    service_id,
                    [n for n in suitable if paths[n.id][:depth] == paths[node.id][:depth]],
                )
                for node in able
                if paths[node.id][: depth - 1] in groups
            }
            # Which of equally full groups comes first does not matter, but then its parts follow.
            groups = {
                path
                for path, size in sizes.items()
                if size == min(s for p, s in sizes.items() if p[:-1] == path[:-1])
            }
        return {
            min((node for node in able if paths[node.id] == path), key=rank).id
            for path in groups
            if any(paths[node.id] == path for node in able)
        }


def value(node, preference):
    """Return a node's label."""
    return node.spec.labels.get(preference.removeprefix("node.labels."), "")


def _generic(text):
    """Read user-defined resources such as `gpu=2 fpga=x`; `gpu=all` is no name."""
    return tuple(
        GenericResource(kind=kind, value=said, is_named=not said.isdigit() and said != "all")
        for kind, said in (one.split("=") for one in text.split())
    )


def _node(number, *, cpus, memory, generic, state, availability, **labels):
    resources = Resources(
        nano_cpus=cpus * CPU, memory_bytes=memory * GIB, generic=_generic(generic)
    )
    labels = {key: said for key, said in labels.items() if said}
    return Node(
        id=NodeID(f"n{number}"),
        spec=NodeSpec(labels=labels, availability=availability),
        description=NodeDescription(resources=resources),
        status=NodeStatus(state=state),
    )


def _service(*, cpus, memory, generic, rules, port, most, preferences, is_packed):
    placement = Placement(
        constraints=tuple(rule.text() for rule in rules),
        max_replicas_per_node=most,
        spread_preferences=preferences,
    )
    reservations = Resources(
        nano_cpus=cpus * CPU, memory_bytes=memory * GIB, generic=_generic(generic)
    )
    ports = (PortConfig(target_port=80, published_port=port, publish_mode=PortMode.HOST),)
    spec = ServiceSpec(
        name="web",
        task=TaskSpec(
            resources=ResourceRequirements(reservations=reservations), placement=placement
        ),
        endpoint=EndpointSpec(ports=ports if port else ()),
    )
    return Asked(spec, rules, is_packed)


def _mostly(common, *rare):
    return st.sampled_from((common,) * 6 + rare)


ZONES = ("a", "b", "Ab", "")
RULES = (
    *(Rule("zone", operator, (one,)) for operator in ("==", "!=") for one in "aB"),
    *(
        Rule("zone", operator, values)
        for operator in ("in", "notin")
        for values in (("a",), ("b", "AB"), ("c", "ab", "a"))
    ),
    *(Rule("zone", "=~", (pattern,)) for pattern in ("b", "^A", "^a$", "^(b|ab)$", "^$")),
    *(Rule("size", operator, (one,)) for operator in "<>" for one in NUMBERS[1:]),
)
# A node that takes tasks, and a service that asks for nothing.
PLAIN_NODE = {
    "cpus": 1,
    "memory": 1,
    "generic": "",
    "state": NodeState.READY,
    "availability": NodeAvailability.ACTIVE,
}
PLAIN_SERVICE = {
    "cpus": 0,
    "memory": 0,
    "generic": "",
    "rules": [],
    "port": 0,
    "most": 0,
    "preferences": (),
    "is_packed": False,
}
_NODES = st.lists(
    st.fixed_dictionaries(
        {
            "cpus": st.integers(1, 6),
            "memory": st.integers(1, 6),
            "generic": st.sampled_from(
                ["gpu=x gpu=y gpu=z fpga=1", "gpu=3", "gpu=y fpga=x fpga=y", "gpu=1 fpga=4", ""]
            ),
            "zone": st.sampled_from(ZONES),
            "size": st.sampled_from([*NUMBERS, "big", ""]),
            "rack": st.sampled_from("12"),
            "state": _mostly(NodeState.READY, NodeState.DOWN),
            "availability": _mostly(NodeAvailability.ACTIVE, NodeAvailability.DRAIN),
        }
    ),
    max_size=7,
)
_SPECS = st.lists(
    st.fixed_dictionaries(
        {
            "cpus": st.integers(0, 2),
            "memory": st.integers(0, 2),
            "generic": _mostly(
                "", "gpu=1", "gpu=2", "gpu=y", "gpu=1 gpu=x", "gpu=all", "gpu=1 fpga=1"
            ),
            "rules": st.lists(st.sampled_from(RULES), max_size=2) | st.just([]),
            "is_packed": st.booleans(),
            "port": _mostly(0, 8080, 8081),
            "most": _mostly(0, 1, 2),
            "preferences": _mostly(
                (), ("node.labels.zone",), ("node.labels.zone", "node.labels.rack")
            ),
        }
    ),
    min_size=1,
    max_size=4,
)
_EVENTS = st.lists(
    st.tuples(st.integers(0, 3), st.integers(1, 9), st.integers(0, 20), st.booleans()), max_size=8
)


@settings(max_examples=250, deadline=None)
@given(
    nodes=_NODES,
    specs=_SPECS,
    events=_EVENTS,
    rejecting=st.integers(0, 9),
    down=st.sampled_from([0, 70]),
)
def test_tasks_go_where_a_naive_scheduler_puts_them(nodes, specs, events, rejecting, down):
    """Services are scaled up and tasks end or are to stop, in any order.

    With many nodes that are down, the few others are not sorted anew for each group.
    """
    _compare(nodes, specs, events, rejecting=rejecting, down=down)


@pytest.mark.parametrize("rule", RULES, ids=Rule.text)
def test_each_constraint_leaves_the_nodes_that_a_naive_scheduler_leaves(rule):
    """There is a node for each value of a label, and a task for each node."""
    nodes = [PLAIN_NODE | {"zone": zone} for zone in ZONES]
    nodes += [PLAIN_NODE | {"size": size} for size in (*NUMBERS, "big")]
    _compare(nodes, [PLAIN_SERVICE | {"rules": [rule], "most": 1}], [(0, len(nodes), 0, False)])


@pytest.mark.parametrize("seed", range(10))
def test_nodes_are_packed_as_a_naive_scheduler_packs_them(seed):
    """Packing has a choice only among several nodes in use, which random clusters rarely have."""
    draw = random.Random(seed).randint
    nodes = [PLAIN_NODE | {"cpus": draw(6, 16), "memory": draw(6, 16)} for _ in range(5)]
    specs = [
        PLAIN_SERVICE | {"cpus": draw(0, 2), "memory": draw(0, 2), "is_packed": number > 0}
        for number in range(4)
    ]
    _compare(nodes, specs, [(number, draw(3, 6), draw(0, 20), True) for number in range(8)])


def _compare(nodes, specs, events, *, rejecting=9, down=0):
    """Assert that each decision is one that the naive scheduler allows.

    Args:
        nodes: the arguments of `_node` for each node.
        specs: those of `_service` for each service.
        events: for each a service, how many more tasks it gets, the place of a task that is stopped
            before that, and whether this task has ended.
        rejecting: the number of a node that has rejected tasks.
        down: how many more nodes there are, all of them down.
    """
    some = [_node(number, **one) for number, one in enumerate(nodes)]
    lost = PLAIN_NODE | {"state": NodeState.DOWN}
    fleet = Fleet([*some, *(_node(number, **lost) for number in range(10, 10 + down))])
    services = {ServiceID(f"s{number}"): _service(**one) for number, one in enumerate(specs)}
    by_id = {service_id: one.spec for service_id, one in services.items()}
    usage = Usage((), lambda task: needs_of(by_id[task.service_id]))
    tasks = {}
    numbers = count()
    for service, more, victim, is_over in events:
        service_id = list(by_id)[service % len(by_id)]
        if tasks and victim < len(tasks):
            old = tasks.pop(list(tasks)[victim])
            stopping = msgspec.structs.replace(old, desired_state=TaskState.SHUTDOWN)
            usage.apply(old, None if is_over else stopping)
            if not is_over:
                tasks[old.id] = stopping
        has_groups = by_id[service_id].task.placement.spread_preferences
        rejections = {} if has_groups else Counter({NodeID(f"n{rejecting}"): 1})
        group = TaskGroup(
            service_id,
            by_id[service_id].task,
            tuple(TaskID(f"t{next(numbers)}") for _ in range(more)),
            needs_of(by_id[service_id]).host_ports,
            rejections,
            services[service_id].is_packed,
        )
        naive = NaiveScheduler(fleet.all, services)
        for task in tasks.values():
            naive.add(task)
        for decision in place(group, fleet, usage):
            right = naive.right_nodes(service_id, rejections)
            if not isinstance(decision, NodeChoice):
                assert right == set()
                continue
            assert decision.node_id in right
            naive.check_given(decision.node_id, service_id, decision.generic)
            task = Task(
                id=decision.task_id,
                service_id=service_id,
                node_id=decision.node_id,
                generic=decision.generic,
                status=TaskStatus(state=TaskState.ASSIGNED),
            )
            naive.add(task)
            tasks[task.id] = task
        for task_id in group.task_ids:
            if task_id in tasks:
                usage.apply(None, tasks[task_id])
        usage.check(tasks.values())
