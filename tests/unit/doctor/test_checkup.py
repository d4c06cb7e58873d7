"""How the leader combines the nodes' reports with what Raft knows."""

import random

import pytest

from manager.authority.root import create_root
from manager.doctor.checkup import check_cluster
from manager.doctor.networks import NetworkDoctor
from manager.store import Store
from node.doctor.checks import NodeReadings, checks_of
from proto.clock import SystemClock
from proto.levels import FEATURE_LEVEL
from proto.networking.examination import MachineReport
from proto.objects import Cluster, EngineDescription, Node, NodeDescription
from tests.unit.authority.conftest import MemoryLog

VOTERS = {"m1", "m2", "m3"}
ONE_FULL = "3 of 3 managers are reachable, but 1 cannot store changes"


@pytest.mark.parametrize(
    ("full", "unreachable", "grade", "expected"),
    [
        ("m3", set(), "failure", ONE_FULL),
        ("m3", {"m3"}, "failure", ONE_FULL),
        (
            "m3",
            {"m2", "m3"},
            "failure",
            "2 of 3 managers are reachable, but 1 cannot store changes",
        ),
        ("", {"m3"}, "failure", "2 of 3 managers are reachable"),
        ("learner", set(), "ok", "3 of 3 managers are reachable"),
    ],
)
async def test_full_manager_is_reported_as_full_also_between_its_writes(
    full, unreachable, grade, expected
):
    """Raft does not hear from it while it reads its log again."""
    clock = SystemClock()
    store = Store.open(MemoryLog(), clock)
    description = NodeDescription(engine=EngineDescription(feature_level=FEATURE_LEVEL))
    rows = [
        Cluster(id="c1", root_ca_certificate_pem=create_root(clock.wall()).certificate_pem),
        *(Node(id=name, description=description) for name in (*VOTERS, "learner")),
    ]
    await store.update(lambda tx: [tx.create(row) for row in rows])

    async def examine(node_id, _examination):
        readings = NodeReadings(log_fault="no space left on device" if node_id == full else "")
        return MachineReport(tuple(checks_of(readings)), clock.wall())

    checks = await check_cluster(
        store.view(),
        NetworkDoctor(store.view, examine, clock, random.Random(1)),
        examine=examine,
        has_session=lambda _node_id: True,
        quorum=(len(VOTERS - unreachable), len(VOTERS)),
        clock=clock,
        reachable_voters=VOTERS - unreachable,
        unreachable_voters=unreachable,
    )

    (quorum,) = [check for check in checks if check.topic == "quorum" and not check.nodes]
    assert (quorum.grade, quorum.what.partition(";")[0]) == (grade, expected)
