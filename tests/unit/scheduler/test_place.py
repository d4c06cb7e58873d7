"""Placement: filters, spread, and the sentence of a refusal."""

from collections import Counter

import msgspec
import pytest

from proto.errors import InvalidError
from proto.ids import NodeID, ServiceID, TaskID
from proto.objects import (
    EndpointSpec,
    Node,
    NodeAvailability,
    NodeDescription,
    NodeRole,
    NodeSpec,
    NodeState,
    NodeStatus,
    Placement,
    Platform,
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
from scheduler import (
    Fleet,
    Needs,
    NodeChoice,
    Refusal,
    TaskGroup,
    Usage,
    confirm,
    eligible,
    meets_constraints,
    needs_of,
    parse_constraint,
    place,
)
from scheduler.constraints import check_constraints


def node(name, *, cpus=4, availability=NodeAvailability.ACTIVE, state=NodeState.READY, labels=None):
    """Make a node."""
    return Node(
        id=NodeID(name),
        spec=NodeSpec(availability=availability, labels=labels or {}),
        description=NodeDescription(
            hostname=f"host-{name}",
            platform=Platform(os="linux", architecture="x86_64"),
            resources=Resources(nano_cpus=cpus * 10**9, memory_bytes=2**32),
        ),
        status=NodeStatus(state=state, addr="10.1.2.3"),
        role=NodeRole.MANAGER,
    )


def group(count, spec=None):
    """Make waiting tasks."""
    ids = tuple(TaskID(f"t{i}") for i in range(count))
    return TaskGroup(ServiceID("svc"), spec or TaskSpec(), ids)


def running(name, node_id, service="svc"):
    """Make a task that runs on a node."""
    return Task(
        id=TaskID(name),
        service_id=ServiceID(service),
        node_id=NodeID(node_id),
        status=TaskStatus(state=TaskState.RUNNING),
    )


def usage(*tasks, resources=None):
    """Count tasks that all reserve the same."""
    return Usage(tasks, lambda _task: Needs(resources or Resources()))


def test_tasks_spread_over_nodes():
    """Six tasks on three empty nodes: two each."""
    decisions = place(group(6), Fleet([node("a"), node("b"), node("c")]), usage())

    assert [d.node_id for d in decisions] == ["a", "b", "c", "a", "b", "c"]


def test_fewest_of_the_service_come_before_fewest_of_all():
    """A node full of other services is better than one with a task of this service."""
    taken = usage(running("x", "a"), *(running(f"o{i}", "b", "other") for i in range(5)))

    (decision,) = place(group(1), Fleet([node("a"), node("b")]), taken)

    assert decision.node_id == "b"


def in_zones(count, zones, *running, max_replicas=0, preferences=("node.labels.zone",)):
    """Place tasks on nodes in zones (each named `zone/rack/number`); return the nodes."""
    nodes = [
        node(name, labels=dict(zip(("zone", "rack"), name.split("/"), strict=False)))
        for name in zones
    ]
    placement = Placement(spread_preferences=preferences, max_replicas_per_node=max_replicas)
    decisions = place(group(count, TaskSpec(placement=placement)), Fleet(nodes), usage(*running))
    return [one.node_id if isinstance(one, NodeChoice) else "" for one in decisions]


def zones_of(node_ids):
    """Count the tasks in each zone."""
    return Counter(one.partition("/")[0] for one in node_ids)


def test_tasks_are_spread_over_zones_whatever_their_size():
    """The zone b has one node of four, and gets half of the tasks."""
    chosen = in_zones(6, ["a/1/1", "a/1/2", "a/2/3", "b/1/1"])
    assert zones_of(chosen) == {"a": 3, "b": 3}
    assert len(set(chosen)) == 4


def test_tasks_that_run_count_in_their_zone():
    """Those of other services do not."""
    tasks = [running("x", "a/1/1"), running("y", "a/1/2"), running("z", "b/1/1", service="other")]
    assert zones_of(in_zones(2, ["a/1/1", "a/1/2", "b/1/1"], *tasks)) == {"b": 2}


def test_a_full_zone_keeps_no_task_waiting():
    """The others take what it has no room for, evenly."""
    zones = ["a/1/1", "b/1/1", "b/1/2", "c/1/1", "c/1/2"]
    assert zones_of(in_zones(8, zones, max_replicas=2)) == {"a": 2, "b": 3, "c": 3}
    assert zones_of(in_zones(11, zones, max_replicas=2))[""] == 1


def test_preferences_are_a_tree():
    """Tasks are spread over zones, and in each zone over its racks."""
    zones = ["a/1/1", "a/1/2", "a/1/3", "a/2/1", "b/1/1"]
    chosen = in_zones(8, zones, preferences=("node.labels.zone", "node.labels.rack"))
    assert Counter(one[:3] for one in chosen) == {"a/1": 2, "a/2": 2, "b/1": 4}


def test_nodes_without_the_label_are_a_zone_of_their_own():
    """As in Docker Swarm; a preference for what nodes do not have changes nothing."""
    nodes = [node("a1", labels={"zone": "a"}), node("a2", labels={"zone": "a"}), node("z")]
    spec = TaskSpec(placement=Placement(spread_preferences=("node.labels.zone",)))
    chosen = Counter(one.node_id for one in place(group(4, spec), Fleet(nodes), usage()))
    assert chosen == {"a1": 1, "a2": 1, "z": 2}
    assert in_zones(3, ["a/1/1", "b/1/1"], preferences=("node.shoe",)) == [
        "a/1/1",
        "b/1/1",
        "a/1/1",
    ]


def test_a_zone_that_rejects_tasks_comes_last():
    """Its only node may lack the image."""
    nodes = [node("a", labels={"zone": "a"}), node("b", labels={"zone": "b"})]
    spec = TaskSpec(placement=Placement(spread_preferences=("node.labels.zone",)))
    waiting = msgspec.structs.replace(group(1, spec), rejections={NodeID("b"): 1})
    (choice,) = place(waiting, Fleet(nodes), usage(running("x", "a")))
    assert choice.node_id == "a"


def test_reservations_fill_nodes_and_the_rest_is_refused():
    """Two 3-CPU tasks fit on two 4-CPU nodes, the third is told why it does not."""
    spec = TaskSpec(resources=ResourceRequirements(reservations=Resources(nano_cpus=3 * 10**9)))

    decisions = place(group(3, spec), Fleet([node("a"), node("b")]), usage())

    assert [d.node_id for d in decisions[:2]] == ["a", "b"]
    assert (
        Refusal(TaskID("t2"), "no suitable node (insufficient resources on 2 nodes)")
        == (decisions[2])
    )


def test_swap_is_reserved_like_memory():
    """Two of the three tasks fit on the only node with some."""
    plain = node("a")
    own = msgspec.structs.replace(plain.description.resources, swap_bytes=5)
    description = msgspec.structs.replace(plain.description, resources=own)
    nodes = [msgspec.structs.replace(plain, description=description), node("b")]
    spec = TaskSpec(resources=ResourceRequirements(reservations=Resources(swap_bytes=2)))
    *placed, refused = place(group(3, spec), Fleet(nodes), usage())
    assert [one.node_id for one in placed] == ["a", "a"]
    assert refused.reason == "no suitable node (insufficient resources on 2 nodes)"
    taken = usage(running("x", "a"), running("y", "a"), resources=Resources(swap_bytes=2))
    assert isinstance(place(group(1, spec), Fleet(nodes), taken)[0], Refusal)


def test_a_refusal_counts_its_reasons():
    """Every filter that refused is named, with the number of nodes."""
    spec = TaskSpec(placement=Placement(constraints=("node.labels.zone==east",)))
    nodes = [
        node("a", labels={"zone": "west"}),
        node("b", availability=NodeAvailability.DRAIN),
        node("c", state=NodeState.DOWN),
    ]

    (decision,) = place(group(1, spec), Fleet(nodes), usage())

    expected = (
        "no suitable node (2 nodes not available for new tasks; "
        "scheduling constraints not satisfied on 1 node)"
    )
    assert expected == decision.reason


def test_max_replicas_per_node_holds_within_a_group():
    """One per node: the third of three tasks finds no node of two."""
    spec = TaskSpec(placement=Placement(max_replicas_per_node=1))

    decisions = place(group(3, spec), Fleet([node("a"), node("b")]), usage())

    assert decisions[2].reason == "no suitable node (max replicas per node limit exceed on 2 nodes)"


@pytest.mark.parametrize(
    ("text", "matches"),
    [
        ("node.hostname==HOST-a", True),
        ("node.hostname!=host-a", False),
        ("node.role==manager", True),
        ("node.ip==10.1.0.0/16", True),
        ("node.ip!=10.1.2.3", False),
        ("node.labels.disk==ssd", True),
        ("node.labels.Disk==ssd", False),
        ("node.platform.os==linux", True),
        ("node.platform.arch==x86_64", True),
        ("node.platform.arch==amd64", True),
        ("node.platform.arch!=AMD64", False),
        ("node.platform.arch==arm64", False),
        ("node.colour==red", False),
        ("node.colour!=red", False),
        # The others are not in Docker Swarm.
        ("node.labels.disk in (hdd, ssd)", True),
        ("node.labels.disk in hdd", False),
        ("node.labels.disk notin (hdd, nvme)", True),
        ("node.labels.disk NotIn ssd,hdd", False),
        ("node.labels.none notin ssd", True),
        ("node.colour notin red", False),
        ("node.ip in (10.9.0.0/16, 10.1.2.3)", True),
        ("node.platform.arch in (arm64, amd64)", True),
        ("node.labels.cores > 7.5", True),
        ("node.labels.cores<8", False),
        ("node.labels.disk>1", False),
        ("node.labels.none<1", False),
        ("node.hostname=~^HOST-[ab]$", True),
        ("node.hostname=~^ost", False),
        ("node.labels.disk =~ ssd|nvme", True),
        ("node.labels.none=~.", False),
        ("node.platform.arch=~^amd", True),
        ("node.ip=~^10\\.1\\.", True),
        ("node.colour=~.*", False),
        ("engine.labels.zone=~.", False),
        # A pattern that would take Python's own engine for ever.
        ("node.hostname=~(.*)*(.*)*(.*)*!", False),
    ],
)
def test_constraints_match(text, matches):
    """Keys and values without case, label names with it, unknown keys never."""
    constraint = parse_constraint(text)
    assert matches is constraint.matches(node("a", labels={"disk": "SSD", "cores": "8"}))
    assert parse_constraint(str(constraint)) == constraint


@pytest.mark.parametrize(
    "text",
    [
        *("node.role", "node.role=manager", "==x", "a b==c", "node.id==", "node.id in ()"),
        *("node.id in", "node.id<x", "node.id<1>2", "node.id>nan", "node.id in (a,,b)", "a<" * 99),
        *("node.id=~", "node.id=~(", "node.id=~" + "a" * 999, r"node.id=~(a)\1"),
    ],
)
def test_malformed_constraints_are_refused(text):
    """No operator, or a key or value that cannot be one."""
    with pytest.raises(InvalidError, match="constraint"):
        parse_constraint(text)


@pytest.mark.parametrize(("before", "after"), [("node.id in", "(("), ("node.id", "x")])
def test_constraints_with_many_spaces_are_refused_at_once(before, after):
    """This took minutes, and nobody else had an answer of the manager meanwhile."""
    with pytest.raises(InvalidError, match="constraint"):
        parse_constraint(before + " " * 100_000 + after)


def test_usage_follows_changes_like_a_full_count():
    """Created, ended and deleted tasks leave the sums that counting anew gives."""
    kept, gone = running("kept", "a"), running("gone", "a")
    sums = usage(kept, gone, resources=Resources(nano_cpus=5))
    ended = msgspec.structs.replace(gone, status=TaskStatus(state=TaskState.FAILED))

    sums.apply(gone, ended)
    sums.apply(ended, None)

    assert (sums.of(NodeID("a")).tasks, sums.of(NodeID("a")).nano_cpus) == (1, 5)
    sums.check([kept])


def test_a_host_port_is_taken_once_per_node():
    """Of three tasks with one port of the node, two nodes take one each; a taken port counts."""
    ports = (("tcp", 8080),)
    taken = Usage([running("x", "c", "other")], lambda _task: Needs(host_ports=ports))
    waiting = msgspec.structs.replace(group(3), host_ports=ports)

    decisions = place(waiting, Fleet([node("a"), node("b"), node("c")]), taken)

    assert [d.node_id for d in decisions[:2]] == ["a", "b"]
    assert decisions[2].reason == "no suitable node (host-mode port already in use on 3 nodes)"


def test_needs_name_the_ports_of_the_node_only():
    """A port of the mesh is no port of the node, nor is one that is chosen later."""
    ports = (
        PortConfig(target_port=80, published_port=80),
        PortConfig(target_port=81, published_port=81, publish_mode=PortMode.HOST, protocol="udp"),
        PortConfig(target_port=82, publish_mode=PortMode.HOST),
    )

    needs = needs_of(ServiceSpec(name="web", endpoint=EndpointSpec(ports=ports)))

    assert needs == Needs(host_ports=(("udp", 81),))


def test_usage_says_when_something_became_free():
    """Only the end or removal of a counted task frees something."""
    task = running("x", "a")
    sums = usage(task)
    ended = msgspec.structs.replace(task, status=TaskStatus(state=TaskState.FAILED))

    assert not sums.apply(None, running("y", "a"))
    assert sums.apply(task, ended)
    assert not sums.apply(ended, None)


def test_tasks_that_are_to_stop_hold_resources_but_do_not_count():
    """A node with two tasks that go is emptier than one with a task that stays."""
    going = [
        msgspec.structs.replace(running(f"g{i}", "a"), desired_state=TaskState.SHUTDOWN)
        for i in range(2)
    ]
    sums = usage(*going, running("x", "b"), resources=Resources(nano_cpus=5))

    (decision,) = place(group(1), Fleet([node("a"), node("b")]), sums)

    assert decision.node_id == "a"
    assert (sums.of(NodeID("a")).tasks, sums.of(NodeID("a")).nano_cpus) == (0, 10)


def test_a_task_that_has_a_node_but_was_not_given_to_it_takes_nothing():
    """A global task that waits for room on its node."""
    waiting = msgspec.structs.replace(running("x", "a"), status=TaskStatus(state=TaskState.PENDING))

    assert usage(waiting, resources=Resources(nano_cpus=5)).nodes() == {}


def test_a_trial_leaves_the_usage_as_it_was():
    """Also of tasks that were not counted before, and if it fails."""
    kept = running("kept", "a")
    sums = usage(kept, resources=Resources(nano_cpus=5))
    unseen = running("unseen", "b")
    stopped = msgspec.structs.replace(unseen, desired_state=TaskState.SHUTDOWN)

    with sums.trial():
        sums.apply(unseen, stopped)
        sums.apply(kept, None)
        sums.apply(None, running("new", "a"))
        assert sums.of(NodeID("b")).nano_cpus == 5

    def fail():
        with sums.trial():
            sums.apply(None, running("more", "c"))
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()
    sums.check([kept])


def test_a_waiting_task_with_a_node_goes_there_or_waits_on():
    """Each has one node; the sentence counts that one."""
    spec = TaskSpec(resources=ResourceRequirements(reservations=Resources(nano_cpus=3 * 10**9)))
    nodes = [node("a"), node("b", cpus=2), node("c", state=NodeState.DOWN)]
    wanted = [NodeID("a"), NodeID("b"), NodeID("c"), NodeID("gone")]

    decisions = confirm(group(4, spec), wanted, {n.id: n for n in nodes}, usage())

    assert decisions == [
        NodeChoice(TaskID("t0"), NodeID("a")),
        Refusal(TaskID("t1"), "no suitable node (insufficient resources on 1 node)"),
        Refusal(TaskID("t2"), "no suitable node (1 node not available for new tasks)"),
        Refusal(TaskID("t3"), "no suitable node (1 node not available for new tasks)"),
    ]


def test_eligible_nodes_are_up_active_and_as_the_spec_asks():
    """Room does not matter; a constraint that cannot be read excludes all."""
    arm = Platform(os="linux", architecture="arm64")
    nodes = [
        node("full", cpus=0, labels={"zone": "east"}),
        node("west", labels={"zone": "west"}),
        node("drained", availability=NodeAvailability.DRAIN, labels={"zone": "east"}),
        node("down", state=NodeState.DOWN, labels={"zone": "east"}),
    ]
    east = Placement(constraints=("node.labels.zone==east",))

    assert eligible(TaskSpec(placement=east), nodes) == ["full"]
    assert eligible(TaskSpec(placement=Placement(platforms=(arm,))), nodes) == []
    assert eligible(TaskSpec(placement=Placement(constraints=("zone",))), nodes) == []
    assert meets_constraints(TaskSpec(placement=east), nodes[3])
    assert not meets_constraints(TaskSpec(placement=east), nodes[1])
    assert not meets_constraints(TaskSpec(placement=Placement(constraints=("zone",))), nodes[0])


@pytest.mark.parametrize("asked", ["arm", "armhf", "armv7l", "armel"])
def test_a_service_for_arm_finds_a_node_that_says_armv7l(asked):
    """The image's platform has Go's name and the node's has the kernel's."""
    machine = msgspec.structs.replace(
        node("a").description, platform=Platform(os="linux", architecture="armv7l")
    )
    arm = msgspec.structs.replace(node("a"), description=machine)
    spec = TaskSpec(placement=Placement(platforms=(Platform(os="linux", architecture=asked),)))

    assert eligible(spec, [arm, node("b")]) == ["a"]


def test_patterns_of_a_service_cannot_hold_up_the_leader():
    """Neither a large one, nor many small ones."""
    check_constraints([r"node.hostname=~^node-[0-9]{1,3}\.(eu|us)\..{1,63}$", "node.role==worker"])
    for patterns in (["a.{1000}b"], [f"^host-{i}$" for i in range(500)]):
        with pytest.raises(InvalidError, match="too complex"):
            check_constraints(f"node.hostname=~{pattern}" for pattern in patterns)
