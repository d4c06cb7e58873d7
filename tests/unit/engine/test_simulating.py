"""The route of simulations: how much of a manager's time they get."""

import asyncio
import threading

import pytest

from engine.routes.services import simulation
from manager.store import Transaction, View
from proto.ids import ClusterID
from proto.objects import Cluster

PATH = "/doctor/v1/simulation"


def state():
    """Return the state of a cluster that has nothing."""
    tx = Transaction(View.empty(), 0.0)
    tx.create(Cluster(id=ClusterID("c")))
    return tx.to_view()


async def test_a_manager_simulates_one_thing_at_a_time(served):
    """A second question is refused at once, and answered when the first has been."""
    begun, may_end = threading.Event(), threading.Event()

    def suppose(_what):
        begun.set()
        assert may_end.wait(10)
        return state(), ()

    served.backend.fake_control.suppose = suppose
    first = asyncio.create_task(served.ask("GET", PATH))
    assert await asyncio.to_thread(begun.wait, 10)
    refused = await served.ask("GET", PATH)
    may_end.set()

    assert (await first).status == 200
    assert refused.status == 507
    assert b"busy with another simulation: try again" in refused.body
    assert (await served.ask("GET", PATH)).status == 200


async def test_a_simulation_that_takes_long_is_ended(served, monkeypatch: pytest.MonkeyPatch):
    """The sentence says what to ask for instead, and the next one may begin."""
    served.backend.fake_control.suppose = lambda _what: (state(), ())
    with monkeypatch.context() as patched:
        patched.setattr(simulation, "WORK_SECONDS_MAX", -1.0)
        ended = await served.ask("GET", PATH)
    assert (ended.status, b"simulate a smaller change" in ended.body) == (507, True)
    assert (await served.ask("GET", PATH)).status == 200
