"""Every way that a life can take: all events in all states, with all outcomes."""

import copy

import msgspec

from node.statemachine import events as on
from node.statemachine.lifecycle import Lifecycle
from node.statemachine.states import MOVABLE
from nodeport.admission import Admission
from proto.errors import LockedError, UnavailableError
from raft.core import NOBODY

from .world import CREDENTIALS, MANAGER, PEERS, REQUESTS, WORKER, move

FORGOTTEN = 7
_DISKS = (
    None,
    WORKER,
    MANAGER,
    msgspec.structs.replace(MANAGER, is_forced=True),
    msgspec.structs.replace(WORKER, is_leaving=True),
)
_SESSIONS = tuple(
    on.SessionHeard(role=role, is_expelled=is_expelled)
    for role, is_expelled in (("worker", False), ("manager", False), ("manager", True))
)


def outcomes(life, instruction):  # noqa: PLR0911 -- a table
    """List what a list that ends with this instruction may lead to."""
    failures = [on.Failed(error=UnavailableError("it failed"), can_follow=True)]
    match instruction:
        case on.WriteIdentity(identity=identity):
            return [on.IdentityWritten(identity=identity), *failures]
        case on.AskToJoin():
            ways = {"identity": WORKER, "credentials": CREDENTIALS, "peers": PEERS, "remote": "x"}
            return [*(on.LetIn(is_manager=one, **ways) for one in (False, True)), *failures]
        case on.AskToBeAdmitted():
            found = [Admission(FORGOTTEN, ()), Admission(FORGOTTEN + 1, ())]
            return [*(on.Admitted(admission=one) for one in found), *failures]
        case on.CreateCluster():
            return [on.ClusterCreated(identity=MANAGER, credentials=CREDENTIALS), *failures]
        case on.OpenLog():
            return [on.LogOpened(), on.Failed(error=LockedError()), *failures]
        case on.FindAddress():
            return [on.AddressFound(), on.AddressFound(moved=move(life.identity)), *failures]
        case on.Serve():
            found = [on.Serving(is_alone=True), on.Serving(is_alone=False, is_expelled=True)]
            return [*found, *failures]
        case _:
            return [on.Done(), *failures]


def _possible(life, instructions):
    """List the events that may come next."""
    if life.identity is not None:
        yield from _SESSIONS
    if instructions:
        yield from outcomes(life, instructions[-1])
        return
    yield from (*REQUESTS, on.AttemptDue())
    if life.state in MOVABLE:
        yield from (on.AddressesChanged(identity=to) for to in (life.identity, move(life.identity)))
    if life.state is type(life.state).MANAGER:
        yield on.StoreBroke(reason="the disk failed", forgotten_id=NOBODY)
        yield on.StoreBroke(reason="it forgot", forgotten_id=FORGOTTEN)


def _key(life, instructions):
    """Tell lives apart, but not by their times and texts."""
    fields = {name: value for name, value in vars(life).items() if name != "_serving_since"}
    fields |= {"_attempts": (life.due is None, life._attempts.is_hurried)}
    desired = life.desired
    fields |= {"error": bool(life.error)}
    fields |= {"desired": (desired.role, desired._is_expelled, bool(desired.problem))}
    return repr((fields, instructions))


def walk():
    """Yield each step that a life can take: (state, event, state after it)."""
    seen = set()
    todo = []
    for event in (
        *(on.DaemonStarted(identity=one) for one in _DISKS),
        *(on.DaemonStarted(identity=one, was_founding=True) for one in _DISKS),
        on.IdentityUnreadable(error="x"),
    ):
        life = Lifecycle()
        before = life.state
        instructions = life.handle(event, 0.0)
        yield before, event, life.state
        todo.append((life, instructions))
    while todo:
        life, instructions = todo.pop()
        key = _key(life, instructions)
        if key in seen:
            continue
        seen.add(key)
        for event in _possible(life, instructions):
            other = copy.copy(life)
            other._attempts, other.desired = copy.copy(life._attempts), copy.copy(life.desired)
            found = other.handle(event, 0.0)
            yield life.state, event, other.state
            if isinstance(event, on.SessionHeard):
                found = instructions  # it changes nothing of what is under way
            elif found and isinstance(found[0], on.RefuseRequest):
                found = ()
            todo.append((other, found))
