"""Tasks that fill one node after the other, and nodes that come last or do not fit."""

import random

import msgspec
import pytest

from proto.errors import InvalidError
from proto.ids import NodeID, ServiceID, TaskID
from proto.objects import (
    ContainerSpec,
    Driver,
    EngineDescription,
    Mount,
    Node,
    NodeDescription,
    NodeState,
    NodeStatus,
    Placement,
    ResourceRequirements,
    Resources,
    Task,
    TaskSpec,
    TaskStatus,
)
from proto.services.choices import STRATEGY, is_packed
from proto.states import TaskState
from scheduler import Fleet, Needs, NodeChoice, TaskGroup, Usage, explain, place

from .test_place import group, node, running, usage

CPUS, GIB = 16, 64


def reserving(cpus, memory=0.0, **placement):
    """Return a spec with reservations."""
    amounts = Resources(nano_cpus=int(cpus * 10**9), memory_bytes=int(memory * 2**30))
    return TaskSpec(
        resources=ResourceRequirements(reservations=amounts), placement=Placement(**placement)
    )


def packed(count, spec):
    """Make waiting tasks that fill one node after the other."""
    return msgspec.structs.replace(group(count, spec), is_packed=True)


def test_one_node_is_filled_before_the_next():
    """Four of one processor fit on each; without a reservation there is nothing to pack by."""
    fleet = Fleet([node("a"), node("b"), node("c")])
    chosen = [one.node_id for one in place(packed(6, reserving(1)), fleet, usage())]
    assert chosen == ["a"] * 4 + ["b"] * 2
    chosen = [one.node_id for one in place(packed(3, TaskSpec()), fleet, usage())]
    assert chosen == ["a", "b", "c"]


def test_packing_respects_groups_of_nodes():
    """Zones get as many tasks, and in each zone one node is filled first."""
    nodes = [node(name, labels={"zone": name[0]}) for name in ("a1", "a2", "b1", "b2")]
    spec = reserving(1, spread_preferences=("node.labels.zone",))
    chosen = [one.node_id for one in place(packed(6, spec), Fleet(nodes), usage())]
    assert sorted(chosen) == ["a1"] * 3 + ["b1"] * 3


@pytest.mark.parametrize("seed", [1, 2])
def test_the_cluster_is_nearly_full_at_the_first_refusal(seed):
    """Of the scarcer resource, with tasks of all sizes and proportions."""
    rng = random.Random(seed)
    total = Resources(nano_cpus=CPUS * 10**9, memory_bytes=GIB * 2**30)
    fleet = Fleet(
        Node(
            id=NodeID(f"n{number:03}"),
            description=NodeDescription(resources=total),
            status=NodeStatus(state=NodeState.READY),
        )
        for number in range(100)
    )
    needs: dict[TaskID, Needs] = {}
    taken = Usage((), lambda task: needs[task.id])
    sums = [0, 0]
    while True:
        spec = reserving(rng.choice((0.1, 0.25, 0.5, 1, 2, 4)), rng.choice((0.25, 0.5, 1, 2, 4, 8)))
        wanted, task_id = spec.resources.reservations, TaskID(f"t{len(needs)}")
        waiting = TaskGroup(ServiceID("s"), spec, (task_id,), is_packed=True)
        (choice,) = place(waiting, fleet, taken)
        if not isinstance(choice, NodeChoice):
            break
        needs[task_id] = Needs(wanted)
        status = TaskStatus(state=TaskState.RUNNING)
        taken.apply(None, Task(id=task_id, node_id=choice.node_id, status=status))
        sums[0] += wanted.nano_cpus
        sums[1] += wanted.memory_bytes
    use = max(sums[0] / total.nano_cpus, sums[1] / total.memory_bytes) / len(fleet.all)
    assert use >= 0.95


def test_a_service_chooses_before_the_cluster():
    """Both by the same label, whose other values are refused."""
    binpack, spread = {STRATEGY.label: "binpack"}, {STRATEGY.label: "spread"}
    assert is_packed(binpack, {})
    assert is_packed({}, binpack)
    assert not is_packed(spread, binpack)
    assert not is_packed({}, {})
    with pytest.raises(InvalidError, match=r"cluster label swarm.placement.strategy is 'x': use"):
        STRATEGY.check({STRATEGY.label: "x"}, "cluster")


def failed(name, at, *, version=1):
    """Make a task that has failed on node a."""
    status = TaskStatus(state=TaskState.FAILED, timestamp=at)
    return msgspec.structs.replace(running(name, "a"), status=status, spec_version=version)


def test_a_node_on_which_a_version_keeps_failing_comes_last():
    """After five failures in five minutes; other versions and later times begin anew."""
    taken = usage(*(failed(f"f{at}", at) for at in (100.0, 110.0, 120.0, 130.0)))
    service = ServiceID("svc")
    assert taken.failures.bad_nodes(service, 1, 140.0) == {}
    last = failed("last", 140.0)
    taken.apply(msgspec.structs.replace(last, status=TaskStatus(state=TaskState.RUNNING)), last)
    taken.apply(last, None)
    assert taken.failures.bad_nodes(service, 1, 150.0) == {"a": 5}
    assert taken.failures.bad_nodes(service, 2, 150.0) == {}
    assert taken.failures.bad_nodes(service, 1, 401.0) == {}

    waiting = msgspec.structs.replace(
        group(1), rejections=taken.failures.bad_nodes(service, 1, 150.0)
    )
    nodes = [node("a"), node("b")]
    busy = usage(running("x", "b"))
    assert place(waiting, Fleet(nodes), busy) == [NodeChoice(TaskID("t0"), NodeID("b"))]
    answers = explain(waiting, nodes, busy)
    assert [(one.node_id, one.obstacle[:34]) for one in answers] == [
        ("b", ""),
        ("a", "tasks of this service keep failing"),
    ]


def test_nodes_without_a_volume_plugin_are_left_out():
    """The driver of the node itself is everywhere."""
    mounts = (
        Mount(source="data", target="/data", volume_driver=Driver(name="sshfs")),
        Mount(source="more", target="/more", volume_driver=Driver(name="local")),
    )
    spec = TaskSpec(container=ContainerSpec(mounts=mounts))
    able = msgspec.structs.replace(
        node("b"),
        description=NodeDescription(engine=EngineDescription(plugins=(("Volume", "sshfs"),))),
    )
    assert place(group(1, spec), Fleet([node("a"), able]), usage())[0].node_id == "b"
    (refusal,) = place(group(1, spec), Fleet([node("a")]), usage())
    assert refusal.reason == "no suitable node (missing plugin on 1 node)"
    assert explain(group(0, spec), [node("a")], usage())[0].obstacle == (
        "it has no volume plugin sshfs"
    )


def test_a_lack_of_resources_is_named_first():
    """As in Docker Swarm, also if the node does not satisfy the constraints either."""
    spec = reserving(5, constraints=("node.labels.zone==a",))
    (refusal,) = place(group(1, spec), Fleet([node("a")]), usage())
    assert refusal.reason == "no suitable node (insufficient resources on 1 node)"
