"""A manager that the group has let go before it had heard anything of the group."""

from __future__ import annotations

import random
from types import SimpleNamespace

from node.managers import managing
from node.managers.managing import Managing
from node.stored.identity import Identity
from nodeport.admission import Admission
from proto.clock import SystemClock


async def test_another_number_in_the_group_is_noticed(monkeypatch):
    """It was demoted and promoted again at once; it has to join the group anew."""
    monkeypatch.setattr(managing, "ADDRESS_RETRY_SECONDS", 0.0)
    numbers = iter((7, 8))

    async def ask_to_be_admitted(_identity):
        return Admission(next(numbers), (), "")

    told = []
    part = Managing(
        SimpleNamespace(raft_tick_seconds=0.1, has_lease_reads=False),
        None,
        SimpleNamespace(ask_to_be_admitted=ask_to_be_admitted),
        None,
        broke=told.append,
        expelled=lambda: told.append("expelled"),
        clock=SystemClock(),
        rng=random.Random(1),
        files=None,
    )
    part.manager = SimpleNamespace(
        store=SimpleNamespace(term=0),
        raft=SimpleNamespace(member_id=7, is_removed=False),
        knows_address=lambda *_: False,
    )
    me = Identity(
        node_id="m3",
        cluster_id="c",
        role="manager",
        advertise_addr="192.0.2.3:2377",
        listen_addr="0.0.0.0:2377",
        data_path_addr="",
    )
    assert not part.is_expelled
    await part._tell_address(me, part.manager)
    assert part.is_expelled
    assert told == ["expelled"]
