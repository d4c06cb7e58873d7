"""What each node says to another task of a service, with the numbers."""

import pytest

from proto.ids import NodeID
from proto.objects import (
    Node,
    NodeAvailability,
    NodeState,
    Placement,
    Platform,
    ResourceRequirements,
    Resources,
    TaskSpec,
)
from scheduler import Fleet, NodeChoice, explain, place

from .test_place import group, node, running, usage


def asked(spec: TaskSpec, *nodes: Node, tasks=()) -> list[tuple[str, int, str]]:
    """Return each node with its turn and its obstacle."""
    answers = explain(group(0, spec), nodes, usage(*tasks))
    return [(one.node_id, one.turn, one.obstacle) for one in answers]


def test_the_order_is_that_in_which_tasks_are_placed():
    """Also by zones: b has fewer tasks, and then its fuller node comes before those of a."""
    zones = {"a1": "a", "a2": "a", "b1": "b", "b2": "b"}
    nodes = [node(name, labels={"zone": zone}) for name, zone in zones.items()]
    spec = TaskSpec(placement=Placement(spread_preferences=("node.labels.zone",)))
    tasks = [running("1", "a1"), running("2", "a1"), running("3", "b1")]
    turns = [name for name, _, _ in asked(spec, *nodes, tasks=tasks)]
    assert turns == ["b2", "b1", "a2", "a1"]
    assert place(group(1, spec), Fleet(nodes), usage(*tasks)) == [NodeChoice("t0", NodeID("b2"))]


@pytest.mark.parametrize(
    ("spec", "obstacle"),
    [
        (
            TaskSpec(resources=ResourceRequirements(reservations=Resources(nano_cpus=5 * 10**9))),
            "it has 4 of 4 CPUs available, and 5 are requested",
        ),
        (
            TaskSpec(resources=ResourceRequirements(reservations=Resources(memory_bytes=2**33))),
            "it has 4GiB of 4GiB memory available, and 8GiB are requested",
        ),
        (
            TaskSpec(resources=ResourceRequirements(reservations=Resources(swap_bytes=2**30))),
            "it has 0B of 0B swap available, and 1GiB are requested",
        ),
        (
            TaskSpec(placement=Placement(constraints=("node.role==manager", "node.id!=n"))),
            "node.id!=n is not satisfied: the node's value is 'n'",
        ),
        (
            TaskSpec(placement=Placement(constraints=("node.labels.disk==ssd",))),
            "node.labels.disk==ssd is not satisfied: the node has no such label",
        ),
        (
            TaskSpec(placement=Placement(constraints=("node.ip==10.9.0.0/16",))),
            "node.ip==10.9.0.0/16 is not satisfied: its address is 10.1.2.3",
        ),
        (
            TaskSpec(placement=Placement(constraints=("node.shoe==1",))),
            "node.shoe==1 is not satisfied: unknown node attribute",
        ),
        (
            TaskSpec(placement=Placement(platforms=(Platform(os="linux", architecture="arm64"),))),
            "it is linux/x86_64, but the image is for linux/arm64",
        ),
        (
            TaskSpec(placement=Placement(max_replicas_per_node=1)),
            "it has 1 tasks of the service, and the limit is 1",
        ),
    ],
)
def test_an_obstacle_has_its_numbers(spec, obstacle):
    """The first condition that the node does not meet is named."""
    found = asked(spec, node("n"), tasks=[running("1", "n")])
    assert found == [("n", 0, obstacle)]


def test_a_node_that_takes_no_tasks_says_what_it_is():
    """It is down, drained or paused."""
    nodes = [
        node("1", state=NodeState.DOWN),
        node("2", availability=NodeAvailability.DRAIN),
        node("3", availability=NodeAvailability.PAUSE),
    ]
    said = [obstacle for _, _, obstacle in asked(TaskSpec(), *nodes)]
    assert said == ["it is down", "it is drained", "it is paused"]
