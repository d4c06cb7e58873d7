"""What becomes of a request that an attempt did not settle."""

from __future__ import annotations

import re

import pytest

from engine.consistency.attempts import (
    LOST_SECONDS_MAX,
    AttemptHistory,
    Destination,
    Ended,
    Kind,
    NextStep,
    in_doubt,
    next_attempt,
    no_leader,
    place_of,
)
from engine.interfaces.peers import Quorum
from engine.server.app import ROUTES
from proto.ids import NodeID
from proto.sessions.managers import ManagerPeer

ME, OTHER = NodeID("me"), NodeID("other")


@pytest.mark.parametrize(
    ("method", "path", "query", "kind"),
    [
        ("GET", "/nodes", {}, Kind.READ),
        ("HEAD", "/nodes/n1", {}, Kind.READ),
        ("GET", "/services", {}, None),
        ("GET", "/swarm", {}, None),
        ("GET", "/join/v1/root", {}, None),
        ("POST", "/services/create", {}, Kind.REPEATABLE),
        ("POST", "/services/web/update", {"version": "7"}, Kind.REPEATABLE),
        ("POST", "/services/web/update", {"version": "7", "rollback": "previous"}, Kind.ONCE),
        ("DELETE", "/services/web", {}, Kind.REPEATABLE),
        ("POST", "/nodes/n1/update", {"version": "7"}, Kind.REPEATABLE),
        ("DELETE", "/nodes/n1", {"force": "1"}, Kind.REPEATABLE),
        ("POST", "/swarm/update", {"version": "7"}, Kind.REPEATABLE),
        ("POST", "/swarm/update", {"rotateWorkerToken": "false"}, Kind.REPEATABLE),
        ("POST", "/swarm/update", {"rotateWorkerToken": "true"}, Kind.ONCE),
        ("POST", "/swarm/update", {"rotateManagerUnlockKey": "1"}, Kind.ONCE),
        ("POST", "/join/v1/certificate", {}, Kind.ONCE),
        ("POST", "/swarm/join", {}, None),
        ("POST", "/swarm/leave", {}, None),
        ("POST", "/swarm/unlock", {}, None),
        ("POST", "/images/create", {}, None),
        ("DELETE", "/volumes/v", {}, None),
    ],
)
def test_only_what_the_leader_has_to_do_goes_to_it(
    method: str, path: str, query: dict[str, str], kind: Kind | None
) -> None:
    """Writes of the cluster's objects, and reads of what only the leader sees."""
    for route in ROUTES:
        pattern = re.sub(r"\{\w+(?::([^}]*))?\}", lambda m: f"({m[1] or '[^/]+'})", route.path)
        if route.method == method.replace("HEAD", "GET") and re.fullmatch(pattern, path):
            assert kind is (route.retry and route.retry_for(query))
            return
    pytest.fail("no such route")


@pytest.mark.parametrize(
    ("leader", "is_leader", "place"),
    [
        (None, False, Destination.NOWHERE),
        (None, True, Destination.HERE),
        (ManagerPeer(OTHER, "10.0.0.2:2377"), True, Destination.HERE),
        (ManagerPeer(OTHER, "10.0.0.2:2377"), False, Destination.THERE),
        (ManagerPeer(OTHER, ""), False, Destination.NOWHERE),
        (ManagerPeer(ME, "10.0.0.1:2377"), False, Destination.NOWHERE),
    ],
)
def test_an_attempt_goes_to_who_leads(
    leader: ManagerPeer | None, *, is_leader: bool, place: Destination
) -> None:
    """Never to oneself over the network: that one would only send it on."""
    assert place is place_of(ME, leader, is_leader=is_leader)


CLEAR, DOUBT = AttemptHistory(is_in_doubt=False), AttemptHistory(is_in_doubt=True)


@pytest.mark.parametrize(
    ("ended", "kind", "before", "waited", "step", "after"),
    [
        # Nothing was done: whatever it is, it may be tried again, until the time is over.
        (Ended.NOTHING_DONE, Kind.READ, CLEAR, 0, NextStep.REPEAT, CLEAR),
        (Ended.NOTHING_DONE, Kind.REPEATABLE, CLEAR, 19.9, NextStep.REPEAT, CLEAR),
        (Ended.NOTHING_DONE, Kind.ONCE, CLEAR, 5, NextStep.REPEAT, CLEAR),
        (Ended.NOTHING_DONE, Kind.REPEATABLE, CLEAR, 20, NextStep.STOP_WITHOUT_LEADER, CLEAR),
        (Ended.NOTHING_DONE, Kind.ONCE, CLEAR, 20, NextStep.STOP_WITHOUT_LEADER, CLEAR),
        # It may have been done: only what notices a second time may be repeated.
        (Ended.UNKNOWN, Kind.READ, CLEAR, 0, NextStep.REPEAT, CLEAR),
        (Ended.UNKNOWN, Kind.REPEATABLE, CLEAR, 0, NextStep.REPEAT, DOUBT),
        (Ended.UNKNOWN, Kind.ONCE, CLEAR, 0, NextStep.STOP_IN_DOUBT, DOUBT),
        (Ended.UNKNOWN, Kind.REPEATABLE, CLEAR, 20, NextStep.STOP_IN_DOUBT, DOUBT),
        (Ended.UNKNOWN, Kind.READ, CLEAR, 20, NextStep.STOP_WITHOUT_LEADER, CLEAR),
        # A doubt stays, though a later attempt surely did nothing.
        (Ended.NOTHING_DONE, Kind.REPEATABLE, DOUBT, 1, NextStep.REPEAT, DOUBT),
        (Ended.NOTHING_DONE, Kind.REPEATABLE, DOUBT, 20, NextStep.STOP_IN_DOUBT, DOUBT),
    ],
)
def test_nothing_is_done_twice_and_nothing_given_up_too_early(
    *,
    ended: Ended,
    kind: Kind,
    before: AttemptHistory,
    waited: float,
    step: NextStep,
    after: AttemptHistory,
) -> None:
    """Each case of the decision."""
    assert (step, after) == next_attempt(ended, kind, before, waited=waited, limit=20)


@pytest.mark.parametrize(
    ("before", "waited", "step"),
    [
        (CLEAR, LOST_SECONDS_MAX - 0.1, NextStep.REPEAT),
        (CLEAR, LOST_SECONDS_MAX, NextStep.STOP_WITHOUT_LEADER),
        (DOUBT, LOST_SECONDS_MAX - 0.1, NextStep.REPEAT),
        (DOUBT, LOST_SECONDS_MAX, NextStep.STOP_IN_DOUBT),
    ],
)
def test_an_election_that_cannot_succeed_is_not_waited_for(
    *, before: AttemptHistory, waited: float, step: NextStep
) -> None:
    """Not longer than for a majority that comes back at once; a shorter limit stays."""
    for limit in (20, LOST_SECONDS_MAX):
        given = next_attempt(
            Ended.NOTHING_DONE,
            Kind.REPEATABLE,
            before,
            waited=waited,
            limit=limit,
            is_majority_lost=True,
        )
        assert given == (step, before)
    stopped, _ = next_attempt(
        Ended.NOTHING_DONE, Kind.READ, CLEAR, waited=0.5, limit=0.1, is_majority_lost=True
    )
    assert stopped is NextStep.STOP_WITHOUT_LEADER


@pytest.mark.parametrize("ended", list(Ended))
@pytest.mark.parametrize("before", [CLEAR, DOUBT])
def test_what_would_be_done_twice_is_never_repeated_in_doubt(
    ended: Ended, before: AttemptHistory
) -> None:
    """Not even when the doubt is older than the last attempt."""
    step, after = next_attempt(ended, Kind.ONCE, before, waited=0, limit=20)
    assert step is not NextStep.REPEAT or not after.is_in_doubt


def test_a_lost_quorum_is_said_with_the_way_out() -> None:
    """How many of how many, how many it takes, and the command."""
    sentence = no_leader(Quorum(reachable=1, total=3, has_leader=False))
    assert "1 of 3 managers reachable, but 2 are needed" in sentence
    assert "swarm init --force-new-cluster" in sentence
    assert "check, and retry" in in_doubt(sentence)


def test_a_slow_election_is_not_called_a_lost_quorum() -> None:
    """The desperate command is not advised while a majority is there."""
    sentence = no_leader(Quorum(reachable=2, total=3, has_leader=False))
    assert "2 of 3 managers reachable" in sentence
    assert "force-new-cluster" not in sentence


def test_a_full_disk_is_not_blamed_on_the_election() -> None:
    """A single manager that cannot write its log cannot elect itself."""
    fault = "cannot write to /raft: No space left on device"
    sentence = no_leader(Quorum(reachable=1, total=1, has_leader=False, disk_fault=fault))
    assert sentence.endswith(fault)
    assert "elected" not in sentence


def test_a_stalled_leader_waits_for_its_successor():
    """The short wait begins when the majority seems lost, however long the attempt has taken."""
    steps = [
        next_attempt(
            Ended.UNKNOWN,
            Kind.REPEATABLE,
            AttemptHistory(),
            waited=waited,
            limit=30.0,
            is_majority_lost=True,
            lost_after=4.0,
        )[0]
        for waited in (4.0, 5.0)
    ]
    assert steps == [NextStep.REPEAT, NextStep.STOP_IN_DOUBT]
