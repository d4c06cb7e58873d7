"""Which delays one member observes, and exactly when it starts an election."""

import pytest

from raft.core import CoreConfig
from raft.core.messages import Heartbeat, HeartbeatReply, PreVote
from raft.core.timeouts import TOLD_TIMEOUTS, ElectionTimeout
from tests.unit.raft_core.driver import (
    ELECTION_TICKS,
    FixedRandom,
    deliver,
    select,
    start_follower,
    start_leader,
    start_member,
    tick,
)

ADAPTIVE = {"extra_ticks_max": 90}
HEARTBEAT = Heartbeat(2, 1, 2, 1, 1)


def count_ticks_to_election(core):
    """Pass ticks until the member asks for pre-votes."""
    return next(count for count in range(1, 200) if select(PreVote, tick(core)))


def test_only_a_known_leader_gets_extra_time():
    """A failed election is repeated at the base pace."""
    core = start_follower(**ADAPTIVE)
    deliver(core, Heartbeat(2, 1, 2, 1, 1, delay=20))
    assert core.timeout.extra > 0
    assert count_ticks_to_election(core) == 19 + core.timeout.extra
    assert count_ticks_to_election(core) == 19


def test_new_base_timeout_scales_the_running_timer():
    """The member does not have to draw a new one first."""
    core = start_member()
    core.set_election_ticks(3 * ELECTION_TICKS)
    assert count_ticks_to_election(core) == 3 * 19


@pytest.mark.parametrize(("fraction", "ticks"), [(0, 2), (0.99, 5)])
def test_election_follows_two_to_five_ticks_after_the_leader_exits(fraction, ticks):
    """The spread makes split votes rare."""
    rng = FixedRandom(1)
    rng.fraction = fraction
    core = start_member(rng=rng)
    deliver(core, HEARTBEAT)
    core.ended(2)
    assert count_ticks_to_election(core) == ticks


def test_follower_reports_gaps_between_heartbeats():
    """A refused connection advances its timer, which is no gap."""
    core = start_follower(**ADAPTIVE)
    deliver(core, HEARTBEAT)
    core.ended(2)
    assert deliver(core, HEARTBEAT).sent[0].delay == 0
    assert core.timeout.delay == 0
    tick(core, 8)
    (reply,) = deliver(core, HEARTBEAT).sent
    assert reply.delay == 8
    assert reply.life != 0


@pytest.mark.parametrize(
    ("peer", "lives", "delay"), [(2, (1, 1), 8), (2, (1, 2), 0), (2, (0, 0), 0), (4, (1, 1), 0)]
)
def test_leader_observes_gaps_of_voters_that_kept_running(peer, lives, delay):
    """Learners, and voters that may have restarted, do not count."""
    core = start_leader(learners=(4,), **ADAPTIVE)
    tick(core)
    deliver(core, HeartbeatReply(peer, 1, 3, 1, life=lives[0]))
    tick(core, 8)
    deliver(core, HeartbeatReply(peer, 1, 3, 2, life=lives[1]))
    assert core.timeout.delay == delay


def test_reported_delay_expires():
    """A smaller one neither replaces nor renews it."""
    core = start_leader(**ADAPTIVE)
    tick(core)
    deliver(core, HeartbeatReply(2, 1, 3, 1, delay=20))
    tick(core)
    deliver(core, HeartbeatReply(2, 1, 3, 2, delay=19))
    tick(core, TOLD_TIMEOUTS * ELECTION_TICKS - 2)
    assert core.timeout.delay == 20
    tick(core)
    assert core.timeout.delay == 0


@pytest.mark.parametrize(
    ("extra_max", "ticks", "observed", "told"),
    [
        (90, 1, 0, 1),
        (90, 6, 0, 6),
        (90, 7, 7, 7),
        (90, 100, 100, 100),
        (90, 101, 0, 100),
        (0, 20, 0, 0),
    ],
)
def test_delays_count_within_bounds(extra_max, ticks, observed, told):
    """A timeout that does not adapt records none."""
    timeout = ElectionTimeout(CoreConfig(id=1, extra_ticks_max=extra_max))
    timeout.observed(ticks, 0)
    assert timeout.delay == observed
    timeout.told(ticks, 0)
    assert timeout.delay == told


def test_observed_delay_expires():
    """The timeout returns to its base."""
    timeout = ElectionTimeout(CoreConfig(id=1, **ADAPTIVE))
    timeout.observed(20, 0)
    timeout.tick(100_000)
    assert (timeout.delay, timeout.ticks) == (0, ELECTION_TICKS)


def test_repeated_delay_is_renewed():
    """It counts from the last report."""
    timeout = ElectionTimeout(CoreConfig(id=1, **ADAPTIVE))
    timeout.told(20, 0)
    timeout.told(20, 1)
    timeout.tick(TOLD_TIMEOUTS * ELECTION_TICKS)
    assert timeout.delay == 20


def test_only_a_leader_catches_up_after_a_pause():
    """A follower may have unread heartbeats."""
    assert [start_leader().ticks_to_pass(due) for due in (5, 99)] == [5, 2 * ELECTION_TICKS]
    assert start_follower().ticks_to_pass(99) == 1
