"""`run_seed`, which simulates one run from its seed."""

from __future__ import annotations

import msgspec

from tests.sim.raft.bugs import BUGS, Bug
from tests.sim.raft.checks import Failure
from tests.sim.raft.scenarios import Scenario, scenario_of
from tests.sim.raft.world import World

STEPS_MAX = 40_000


class SeedOutcome(msgspec.Struct, frozen=True):
    """The result of a run.

    Attributes:
        seed: the run's seed.
        scenario: the name of its scenario.
        failure: the property that does not hold; "" if all hold.
        steps: the number of events.
        commits: the number of entries that were applied.
        answers: the number of operations that were answered.
        leaders: the number of terms that had a leader.
        trace: a line for each event, if the run was traced.
    """

    seed: int
    scenario: str
    failure: str
    steps: int
    commits: int
    answers: int
    leaders: int
    trace: tuple[str, ...] = ()


def run_seed(
    seed: int, *, bug: str = "", scenario: Scenario | None = None, is_traced: bool = False
) -> SeedOutcome:
    """Simulate a run to its end or its first failure; the same seed always gives the same run.

    Args:
        seed: determines the scenario and everything that happens in it.
        bug: the name of a planted bug in `BUGS`; "" for none.
        scenario: the scenario; None for the seed's own.
        is_traced: whether to keep a line for each event.
    """
    planted = BUGS[bug] if bug else Bug()
    chosen = scenario or scenario_of(seed)
    world = World(spread(seed), chosen, planted.core, planted.disk, is_traced=is_traced)
    failure = ""
    try:
        _live(world)
    except AssertionError as error:
        failure = f"{type(error).__name__} at {world.now:.1f}: {error}"
        world.note("FAILED", failure)
    return SeedOutcome(
        seed=seed,
        scenario=chosen.name,
        failure=failure,
        steps=world.steps,
        commits=len(world.truth.data),
        answers=world.clients.acknowledged,
        leaders=len(world.truth.leaders),
        trace=tuple(world.trace or ()),
    )


def spread(seed: int) -> int:
    """Return a start value for the random generator, which differs much for neighbouring seeds."""
    return seed * 0x9E3779B97F4A7C15 & (1 << 64) - 1


def _live(world: World) -> None:
    scenario = world.scenario
    world.clients.start(scenario.clients)
    if scenario.is_disruption_checked:
        world.faults.check_disruption(STEPS_MAX)
    else:
        world.faults.start()
        world.run_until(scenario.duration, STEPS_MAX)
    world.settle(STEPS_MAX)
    world.clients.check()
    for host in world.up():
        assert host.core is not None
        host.core.check()
    if world.clients.acknowledged == 0:
        raise Failure("no progress", "no client was ever answered")
