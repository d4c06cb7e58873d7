"""Only a fault that lasts is reported: handshakes cross, and a busy node listens late."""

import random

import pytest

from manager.doctor import networks
from manager.store import Store
from proto.clock import SystemClock
from proto.networking.examination import NetworkReport, NetworkReports, Reception
from proto.objects import Cluster, Network, NetworkSpec, Node
from tests.unit.authority.conftest import MemoryLog

NETWORK = Network(id="n", spec=NetworkSpec(name="app"))


@pytest.mark.parametrize(
    ("lossy_tests", "problem", "tests", "kinds"),
    [(0, "", 1, []), (1, "", 2, []), (9, "", 2, ["port"]), (9, "it is busy", 1, ["node"])],
)
async def test_loss_is_confirmed_also_without_the_option_encrypted(
    lossy_tests, problem, tests, kinds, monkeypatch
):
    """All networks use the tunnels. A node that takes no part explains its own silence."""
    monkeypatch.setattr(networks, "HANDSHAKE_SECONDS", 0)
    monkeypatch.setattr(networks, "members_of", lambda *_: frozenset("ab"))
    store, seen = Store.open(MemoryLog(), SystemClock()), set()
    rows = (Cluster(id="c"), Node(id="a"), Node(id="b"))
    await store.update(lambda tx: [tx.create(row) for row in rows])

    async def examine(node_id, examination):
        seen.add(examination.id)
        is_lossy = node_id == "a" and len(seen) <= lossy_tests
        report = NetworkReport(
            network_id="n",
            mtu=1370,
            underlay_mtu=1500,
            problem=problem if node_id == "b" else "",
            faults=(Reception(node_id="b", has_answered=True),) if is_lossy else (),
        )
        return NetworkReports((report,))

    doctor = networks.NetworkDoctor(store.view, examine, SystemClock(), random.Random(1))
    found = (await doctor.diagnose([NETWORK])).findings
    assert ([finding.kind for finding in found], len(seen)) == (kinds, tests)
