"""What may be asked of a node in which state."""

import pytest

from node.statemachine import events as on
from node.statemachine.requests import answer
from node.statemachine.states import State
from node.stored.identity import Identity
from proto.errors import ConflictError, InvalidError, UnavailableError

MANAGER = Identity(
    node_id="n1",
    cluster_id="c1",
    role="manager",
    advertise_addr="10.0.0.5:2377",
    listen_addr="0.0.0.0:2377",
)


@pytest.mark.parametrize(
    ("state", "identity", "error", "sentence"),
    [
        (State.INACTIVE, None, UnavailableError, "This node is not a swarm manager"),
        (State.MANAGER, MANAGER, ConflictError, "swarm is not locked"),
        (State.LOCKED, MANAGER, InvalidError, "could not be unlocked: invalid key provided"),
    ],
)
def test_a_wrong_key_matters_only_where_one_is_needed(state, identity, error, sentence):
    """As in Docker: who is not locked is told that, whatever was typed."""
    with pytest.raises(error, match=sentence):
        answer(on.UnlockRequested(key=None), state, identity)


@pytest.mark.parametrize(
    ("state", "sentence"),
    [
        (State.MANAGER, "Removing the last manager erases all current state"),
        (State.LOCKED, "^Swarm is encrypted and locked. Please unlock it first or use `--force`"),
    ],
)
def test_a_manager_leaves_only_by_force(state, sentence):
    """The sentences are Docker's, because scripts look for them."""
    with pytest.raises(UnavailableError, match=sentence):
        answer(on.LeaveRequested(is_forced=False), state, MANAGER)
    assert answer(on.LeaveRequested(is_forced=True), state, MANAGER)[0] is State.LEAVING
