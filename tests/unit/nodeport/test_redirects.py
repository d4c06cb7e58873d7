"""A node follows the leader's redirect, unless that leads to the manager that it has lost."""

import random

import pytest

from nodeport.leader import LeaderSearch
from nodeport.remotes import Remotes
from proto.errors import NotLeaderError, RedirectedError
from proto.managers import ManagerPeer

PEERS = [ManagerPeer(name, f"{name}:1") for name in "abc"]


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize(
    ("error", "is_followed"), [(NotLeaderError, True), (RedirectedError, False)]
)
def test_the_lost_manager_comes_last_unless_it_leads(seed, error, is_followed):
    """An attempt over a link that is cut would take long enough to have the node marked down."""
    search = LeaderSearch(Remotes(PEERS), random.Random(seed), doubtful="c:1")
    search.failed(search.next(), error("c:1"))
    assert (search.next().address == "c:1") is is_followed
