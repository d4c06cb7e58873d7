"""Which tasks a rebalancing moves: towards what the scheduler would have chosen, and no further."""

from collections import Counter

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proto.ids import NodeID
from proto.networking.fixed_addresses import IPV4_OPTION
from proto.objects import (
    ContainerSpec,
    Driver,
    GlobalMode,
    Mount,
    NetworkAttachmentConfig,
    Placement,
    ReplicatedJobMode,
    ServiceSpec,
    TaskSpec,
)
from proto.services.choices import STRATEGY
from scheduler import Fleet, binding_of, moved, next_move

from .test_place import group, node, running, usage

BY_ZONE = TaskSpec(placement=Placement(spread_preferences=("node.labels.zone",)))


def all_moves(spec, nodes, tasks, others=()):
    """Make every move that is an improvement; return them and where the tasks are then."""
    used, fleet = usage(*tasks, *others), Fleet(nodes)
    places = {task.id: task for task in tasks}
    moves = []
    with used.trial():
        while (move := next_move(group(0, spec), fleet, used, places.values())) is not None:
            used.apply(move.task, moved(move))
            places[move.task.id] = moved(move)
            moves.append((move.task.id, move.task.node_id, move.node_id))
            assert len(moves) <= 200, "it never ends"
    return moves, Counter(task.node_id for task in places.values())


def test_a_new_node_gets_its_share_by_the_fewest_moves():
    """Six tasks on two nodes, and a third one comes."""
    tasks = [running(str(number), "ab"[number % 2]) for number in range(6)]
    moves, counts = all_moves(TaskSpec(), [node(name) for name in "abc"], tasks)
    assert len(moves) == 2
    assert counts == {"a": 2, "b": 2, "c": 2}


def test_zones_come_before_nodes():
    """Two full nodes in one zone are no reason to leave the other one empty."""
    nodes = [node(name, labels={"zone": name[0]}) for name in ("a1", "a2", "b1")]
    tasks = [running(str(number), ("a1", "a2")[number % 2]) for number in range(4)]
    _, counts = all_moves(BY_ZONE, nodes, tasks)
    assert counts == {"a1": 1, "a2": 1, "b1": 2}


def test_a_single_task_leaves_a_crowded_node():
    """Tasks of other services count where a service's own do not decide."""
    others = [running(f"o{number}", "a", service="other") for number in range(3)]
    moves, _ = all_moves(TaskSpec(), [node("a"), node("b")], [running("1", "a")], others)
    assert moves == [("1", "a", "b")]


@settings(max_examples=200, deadline=None)
@given(
    where=st.lists(st.integers(0, 5), max_size=15),
    others=st.lists(st.integers(0, 5), max_size=10),
    is_by_zone=st.booleans(),
)
def test_moves_end_and_leave_the_tasks_even(where, others, is_by_zone):
    """Within one task of ideal: over the nodes, or over the zones and the nodes of each."""
    nodes = [node(f"n{number}", labels={"zone": str(number // 2)}) for number in range(6)]
    tasks = [running(f"t{number}", f"n{place}") for number, place in enumerate(where)]
    rest = [running(f"o{k}", f"n{place}", service="other") for k, place in enumerate(others)]
    _, counts = all_moves(BY_ZONE if is_by_zone else TaskSpec(), nodes, tasks, rest)
    numbers = [counts[NodeID(f"n{number}")] for number in range(6)]
    if is_by_zone:
        zones = [sum(numbers[start : start + 2]) for start in (0, 2, 4)]
        assert max(zones) - min(zones) <= 1
        assert all(abs(numbers[start] - numbers[start + 1]) <= 1 for start in (0, 2, 4))
    else:
        assert max(numbers) - min(numbers) <= 1


@pytest.mark.parametrize(
    ("spec", "reason"),
    [
        (ServiceSpec(mode=GlobalMode()), "a global service"),
        (ServiceSpec(mode=ReplicatedJobMode()), "job"),
        (
            ServiceSpec(
                task=TaskSpec(
                    networks=(NetworkAttachmentConfig(driver_options={IPV4_OPTION: "10.0.0.9"}),)
                )
            ),
            "addresses",
        ),
        (
            ServiceSpec(
                task=TaskSpec(container=ContainerSpec(mounts=(Mount(source="db", target="/d"),)))
            ),
            "volume db",
        ),
        (ServiceSpec(), ""),
    ],
)
def test_some_tasks_stay_where_they_are(spec, reason):
    """Because of their mode, an address that only one can have, or data on the node."""
    assert reason in binding_of(spec)
    assert bool(reason) == bool(binding_of(spec))


def test_what_the_cluster_chooses_for_its_services_counts():
    """Where tasks fill one node after the other, nothing is to be evened out."""
    packed = {STRATEGY.label: "binpack"}
    assert "binpack placement strategy" in binding_of(ServiceSpec(), packed)
    assert binding_of(ServiceSpec(labels={STRATEGY.label: "spread"}), packed) == ""


def test_volumes_on_a_server_bind_nobody():
    """NFS, or a plugin's volume, is there on every node."""
    for driver in (Driver(name="local", options={"type": "nfs"}), Driver(name="ceph")):
        mount = Mount(source="db", target="/d", volume_driver=driver)
        container = msgspec.structs.replace(ContainerSpec(), mounts=(mount,))
        assert binding_of(ServiceSpec(task=TaskSpec(container=container))) == ""
