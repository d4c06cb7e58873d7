"""The table of states is what a life can do, no more and no less."""

from collections import defaultdict

import pytest

from node.statemachine import events as on
from node.statemachine.lifecycle import Lifecycle
from node.statemachine.states import STATES, State

from .paths import walk
from .world import REQUESTS


def test_the_table_has_each_step_that_can_be_taken():
    """All events in all states with all outcomes are tried; `check` holds after each."""
    found = defaultdict(lambda: defaultdict(set))
    for before, event, after in walk():
        found[before][type(event)].add(after)

    assert {state: dict(row) for state, row in found.items()} == STATES


@pytest.mark.parametrize("asked", REQUESTS, ids=range(len(REQUESTS)))
def test_a_membership_that_cannot_be_read_is_not_replaced(asked):
    """A new one would delete the log, which may be the only copy of the cluster's state."""
    life = Lifecycle()
    life.handle(on.IdentityUnreadable(error="/var/lib/swarm/node.json is corrupt"), 0.0)
    (refused,) = life.handle(asked, 1.0)
    assert "node.json is corrupt; restore it" in refused.error.message
    assert life.state is State.INACTIVE
