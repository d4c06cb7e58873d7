"""The election timeout grows with observed delays, up to a ceiling, and shrinks again."""

import random

import msgspec
import pytest

from raft.core import decode
from raft.core.messages import Heartbeat, HeartbeatReply
from tests.support.repetitions import choose_cases

ADAPTIVE = {"extra_ticks_max": 90}


def pause(cores, number, ticks):
    """Stop a member's process, and let it continue as the shell does."""
    core = cores.cores.pop(number)
    cores.tick(ticks)
    cores.cores[number] = core
    for _ in range(core.ticks_to_pass(ticks)):
        core.tick()
    core.timeout.observed(ticks, core.clock)
    cores.tick(3)


def timeouts(cores):
    """Return the timeout of each member."""
    return [cores.cores[number].timeout.ticks for number in sorted(cores.cores)]


def ticks_to_next_leader(cores, number):
    """Remove the leader, and count the ticks until another one leads."""
    del cores.cores[number]
    for count in range(1, 1000):
        cores.tick()
        if any(core.is_leader for core in cores.cores.values()):
            return count
    raise AssertionError("no leader")


def test_a_quiet_group_keeps_the_minimum(group):
    """Nor does a pause of half a timeout change anything."""
    cores = group(3, **ADAPTIVE)
    cores.elect(1)
    cores.tick(100)
    pause(cores, 2, 5)
    assert timeouts(cores) == [10, 10, 10]
    assert ticks_to_next_leader(cores, 1) <= 20


def test_a_pause_of_a_follower_protects_the_leader_and_is_forgotten(group):
    """All members learn of it, and five minutes later none knows it any more."""
    cores = group(3, **ADAPTIVE)
    leader = cores.elect(1)
    cores.tick(5)
    pause(cores, 2, 20)
    assert min(timeouts(cores)) >= 70
    term = leader.term
    pause(cores, 1, 40)
    assert (leader.is_leader, leader.term) == (True, term)
    assert timeouts(cores) == [100, 100, 100]
    cores.tick(3500)
    assert timeouts(cores) == [10, 10, 10]


@pytest.mark.repeated
@pytest.mark.parametrize("seed", range(choose_cases(2, 5)))
def test_random_pauses_change_the_leader_once_at_most(group, seed):
    """Ten minutes with a pause of 2 to 4 s every few seconds; the first two do not count."""
    rng, cores = random.Random(seed), group(3, **ADAPTIVE)
    cores.elect(1)
    terms, ticks = set(), 0
    while ticks < 6000:
        quiet, paused = rng.randint(10, 300), rng.randint(20, 40)
        cores.tick(quiet)
        pause(cores, rng.randint(1, 3), paused)
        ticks += quiet + paused
        if ticks > 1200:
            terms.add(max(core.term for core in cores.cores.values()))
    assert len(terms) == 1


def test_a_restart_and_an_outage_are_no_delays(group):
    """The first has another life, the second is longer than the ceiling."""
    cores = group(3, **ADAPTIVE)
    cores.elect(1)
    cores.tick(5)
    cores.isolate(2)
    cores.tick(30)
    cores.cores[2]._life += 1
    cores.cut.clear()
    cores.tick(5)
    pause(cores, 3, 150)
    assert timeouts(cores) == [10, 10, 10]


def test_a_leader_that_has_ended_is_replaced_at_once_after_delays_too(group):
    """Its host refuses connections, which no pause does."""
    cores = group(3, **ADAPTIVE)
    cores.elect(1)
    cores.tick(5)
    pause(cores, 2, 40)
    for number in (2, 3):
        cores.cores[number].ended(1)
    assert ticks_to_next_leader(cores, 1) <= 25


@pytest.mark.parametrize(("asked", "least"), [(3, 10), (50, 50)])
def test_the_configured_timeout_takes_effect_above_the_minimum(group, asked, least):
    """The lease stays as short as it is."""
    cores = group(3, has_lease_reads=True, **ADAPTIVE)
    leader = cores.elect(1)
    for core in cores.cores.values():
        core.set_election_ticks(asked)
    cores.tick(5)
    assert leader._lease_until - leader.clock == leader.config.lease_ticks == 7
    assert least <= ticks_to_next_leader(cores, 1) <= 4 * least


def test_heartbeats_of_earlier_versions_are_read_and_can_read_these():
    """Their arrays are shorter, and they skip what follows."""
    old = msgspec.msgpack.encode([[7, 1, 2, 3, 4, 5], [8, 2, 1, 3, 5]])
    assert decode(old) == [Heartbeat(1, 2, 3, 4, 5), HeartbeatReply(2, 1, 3, 5)]
    names = ("sender", "to", "term", "round")
    former = msgspec.defstruct("Former", [(name, int) for name in names], array_like=True, tag=8)
    new = msgspec.msgpack.encode(HeartbeatReply(2, 1, 3, 5, delay=20, life=9))
    assert msgspec.msgpack.decode(new, type=former) == former(2, 1, 3, 5)
