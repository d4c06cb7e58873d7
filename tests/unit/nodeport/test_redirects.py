"""A node follows the leader's redirect, unless that leads to the manager that it has lost."""

import random

import pytest

from nodeport.leader import LeaderClient, LeaderSearch
from nodeport.remotes import Remotes
from proto.errors import NotLeaderError, RedirectedError, UnavailableError
from proto.sessions.managers import ManagerPeer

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


@pytest.mark.parametrize("seed", range(4))
async def test_a_failed_call_says_why_the_named_leader_did_not_answer(seed):
    """A follower that happened to be asked last is not the cause."""

    class CutFromLeader(LeaderClient):
        async def _ask(self, peer, *_):
            raise UnavailableError("timed out") if peer.node_id == "c" else NotLeaderError("c:1")

    client = CutFromLeader(None, Remotes(PEERS), "cluster", rng=random.Random(seed))
    with pytest.raises(UnavailableError, match=r"\(c:1: timed out\)"):
        await client.leave_group()
