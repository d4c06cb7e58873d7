"""What managers in trouble tell their clients is linearizable; a seed is one story.

SWARM_SIM_FIRST=17 SWARM_SIM_SEEDS=1 .venv/bin/python -m pytest tests/sim/managers
"""

from collections import Counter
from functools import partial
from types import SimpleNamespace

import pytest
import structlog

from manager.store import store
from manager.store.confirming import Confirmations
from tests.support.repetitions import choose_seeds

from .register import Story
from .world import play

SEEDS_USUAL = 40
SEEDS = choose_seeds(SEEDS_USUAL, 200)
PORTIONS = 20
SEEDS_PER_BUG_MAX = 400
ANSWERS = {
    "create DONE", "create CONFLICT", "create NONE",
    "update DONE", "update CONFLICT", "update NOT_FOUND", "update NONE",
    "remove DONE", "remove NOT_FOUND", "remove NONE",
    "put DONE", "put NONE", "read DONE",
}  # fmt: skip


@pytest.fixture(autouse=True)
def _quiet():
    """Logs of thousands of elections would take longer than they do."""
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger("critical"))
    yield
    structlog.reset_defaults()


def run(seed):
    """Play one seed."""
    return play(seed, lambda world: Story(world).run())


@pytest.fixture(scope="module")
def told():
    """Count what clients were told, over all portions that ran."""
    return {"portions": 0, "answered": Counter()}


@pytest.mark.repeated
@pytest.mark.parametrize("portion", range(PORTIONS))
def test_what_clients_were_told_is_linearizable(portion, told):
    """Results and refusals, by the control API and by transactions, whatever fails."""
    for seed in SEEDS[portion::PORTIONS]:
        outcome = run(seed)
        told["answered"].update(outcome.answered)
        assert outcome.failure == "", f"seed {seed}:\n{outcome.failure}"
        assert not outcome.is_undecided, f"seed {seed}"
    told["portions"] += 1


def test_all_that_can_be_answered_is_answered(told):
    """The stories above hold each answer, refusals and calls in doubt too."""
    if told["portions"] < PORTIONS or len(SEEDS) < SEEDS_USUAL:
        pytest.skip("not all stories were played")
    answered = told["answered"]
    assert answered.keys() >= ANSWERS, ANSWERS - answered.keys()


class Careless(Confirmations):
    """Waits for one of the two things only."""

    def __init__(self, log, *, has_barrier, has_line):
        async def pass_at_once():
            return 0

        super().__init__(log if has_barrier else SimpleNamespace(read_barrier=pass_at_once))
        self._has_line = has_line

    def begin(self, caller, result, error, *, seen, lost):
        """Forget the line, perhaps."""
        super().begin(caller, result, error, seen=seen if self._has_line else None, lost=lost)


@pytest.mark.parametrize(("kept", "first"), [("barrier", 316), ("line", 21)])
def test_a_store_that_waits_for_half_is_caught(monkeypatch, kept, first):
    """A world in which neither matters would show nothing. One story in 400 needs the line."""
    careless = partial(Careless, has_barrier=kept == "barrier", has_line=kept == "line")
    monkeypatch.setattr(store, "Confirmations", careless)
    seeds = range(first, first + SEEDS_PER_BUG_MAX)
    caught = next((seed for seed in seeds if run(seed).failure), None)
    assert caught is not None
    monkeypatch.undo()
    assert run(caught).failure == "", "it is the mistake that fails, not the seed"


def test_a_seed_repeats():
    """The same seed is the same story."""
    assert run(7) == run(7)
