"""When, and in which order of managers, a node searches for the leader."""

import random
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from nodeport.leader import LeaderSearch
from nodeport.remotes import Remotes
from nodeport.sessions import client as clients
from nodeport.sessions.client import DispatcherClient
from nodeport.sessions.turn import BUSY_SECONDS_MIN, Turn
from proto.errors import NotLeaderError, ResourceExhaustedError, UnavailableError
from proto.objects import NodeDescription
from proto.sessions.managers import ManagerPeer

SEEDS = range(20)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_node_that_found_the_managers_busy_lets_the_others_go_first(seed):
    """A quick refusal, as during an election, costs it no place; nor does an earlier search."""
    turn = Turn(random.Random(seed))
    assert turn.seconds_left(0.0, 50.0) <= 50.0
    turn.failed(2 * BUSY_SECONDS_MIN)
    assert 50.0 <= turn.seconds_left(60.0, 50.0) <= 100.0
    turn.failed(BUSY_SECONDS_MIN / 2)
    assert turn.seconds_left(200.0, 50.0) <= 50.0
    turn.failed(2 * BUSY_SECONDS_MIN)
    turn.reset()
    assert turn.seconds_left(300.0, 50.0) <= 50.0


def test_a_turn_outlasts_an_interrupted_wait():
    """The agent ends a registration after 90 s, and turns in a very large cluster are later."""
    turn = Turn(random.Random(0))
    seconds = turn.seconds_left(0.0, 1000.0)
    assert turn.seconds_left(90.0, 1000.0) == pytest.approx(seconds - 90.0)
    assert turn.seconds_left(2000.0, 1000.0) == 0.0


@pytest.mark.parametrize("seed", SEEDS)
def test_the_manager_that_was_lost_is_asked_last_unless_it_is_named(seed):
    """If its machine is gone, asking it takes a whole time-out."""
    remotes = Remotes(ManagerPeer(name, name) for name in "abc")
    search = LeaderSearch(remotes, random.Random(seed), doubtful="a")
    assert [peer.address for peer in iter(search.next, None)][2:] == ["a"]

    search = LeaderSearch(remotes, random.Random(seed), doubtful="a")
    search.failed(search.next(), NotLeaderError("a"))
    assert search.next().address == "a"


@pytest.mark.parametrize(
    ("error", "is_cut_off", "earliest"),
    [
        (UnavailableError("busy"), False, 50),
        (ResourceExhaustedError("no room"), False, 50),
        (UnavailableError("no answer"), True, 0),
    ],
)
async def test_each_search_uses_up_a_turn(monkeypatch, error, is_cut_off, earliest):
    """However it fails. A node that is cut off, even for long, has kept no manager busy."""
    clock, sleep = SimpleNamespace(now=0.0), AsyncMock()
    clock.monotonic = lambda: clock.now
    client = DispatcherClient(
        "n1",
        "c1",
        Mock(),
        Remotes([ManagerPeer("a", "a")]),
        clock=clock,
        rng=random.Random(0),
        on_session=Mock(),
        describe=NodeDescription,
    )

    async def refuse_slowly(*_arguments, **_options):
        clock.now += 5  # TCP ends an attempt on a cut link; a longer one starts `BusyBackoff`.
        raise error

    client._open, client._spread_seconds = refuse_slowly, 50.0
    monkeypatch.setattr(clients, "asyncio", SimpleNamespace(sleep=sleep))
    monkeypatch.setattr(clients, "is_cut_off", AsyncMock(return_value=is_cut_off))
    monkeypatch.setattr(clients, "is_reachable_again", AsyncMock(return_value=False))
    for _ in range(2):
        with pytest.raises(type(error)):
            await client.register("n1", NodeDescription())

    assert earliest < sleep.await_args.args[0] < earliest + 50
