"""Decides which requests of users a node accepts in each state. Pure."""

from __future__ import annotations

from typing import assert_never

from msgspec.structs import replace

from node.host.addresses import resolve_advertise, resolve_data_path, resolve_listen
from node.statemachine import events as on
from node.statemachine import plans
from node.statemachine.forcing import refuse_beside_force
from node.statemachine.moving import change_addresses, is_own
from node.statemachine.states import State
from node.stored.identity import Identity
from proto.errors import ConflictError, InvalidError, LockedError, UnavailableError

NOT_IN_SWARM = (
    'This node is not a swarm manager. Use "swarm init" or "swarm join" to connect this node '
    "to swarm and try again."
)
WRONG_KEY = "swarm could not be unlocked: invalid key provided"
_ALREADY_IN_SWARM = (
    'This node is already part of a swarm. Use "swarm leave" to leave this swarm and join '
    "another one."
)
_LOCKED = (
    "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this message."
)
_LAST_MANAGER = (
    "You are attempting to leave the swarm on a node that is participating as a manager. "
    "Removing the last manager erases all current state of the swarm. Use `--force` to ignore "
    "this message."
)
_MANAGER_LEAVES = (
    "You are attempting to leave the swarm on a node that is participating as a manager. "
    "Demote it first (swarm node demote), or use `--force`: {rest}"
)


def answer(
    event: on.Request, state: State, identity: Identity | None
) -> tuple[State, on.Instructions]:
    """Return the first instructions for a request, and the state that it leads to.

    Args:
        event: the request.
        state: the state of the node, which is at rest.
        identity: the node's identity.

    Raises:
        SwarmError: the request is refused.
    """
    match event:
        case on.InitRequested() if event.request.force_new_cluster:
            return State.FORCING, _force(event, state, identity)
        case on.InitRequested():
            return State.FOUNDING, _found(event, identity)
        case on.JoinRequested():
            if identity is not None:
                raise UnavailableError(_ALREADY_IN_SWARM)
            return State.JOINING, (on.AskToJoin(request=event.request, machine=event.machine),)
        case on.UnlockRequested():
            if identity is None:
                raise UnavailableError(NOT_IN_SWARM)
            if state is not State.LOCKED:
                raise ConflictError("swarm is not locked")
            if event.key is None:
                raise InvalidError(WRONG_KEY)
            return State.UNLOCKING, (on.RecallManagers(), on.OpenLog(key=event.key))
        case on.LeaveRequested():
            return State.LEAVING, _leave(event, state, identity)
        case _:
            assert_never(event)


def _found(event: on.InitRequested, identity: Identity | None) -> on.Instructions:
    from manager.authority.external_rules import check_external_cas  # noqa: PLC0415 -- late

    if identity is not None:
        raise UnavailableError(_ALREADY_IN_SWARM)
    request = event.request
    check_external_cas(request.spec)
    listen_addr = resolve_listen(request.listen_addr, event.machine)
    advertise_addr = resolve_advertise(request.advertise_addr, listen_addr, event.machine)
    addresses = on.Addresses(
        listen_addr=listen_addr,
        advertise_addr=advertise_addr,
        data_path_addr=resolve_data_path(request.data_path_addr, event.machine),
        is_own_address=is_own(advertise_addr, event.machine),
        is_chosen=bool(request.advertise_addr),
    )
    return plans.founding(on.CreateCluster(request=request, addresses=addresses))


def _force(event: on.InitRequested, state: State, identity: Identity | None) -> on.Instructions:
    """Create a cluster with this manager alone, from the state that it has stored."""
    if identity is None:
        raise UnavailableError(
            "this node has no cluster state to create a new cluster from; omit --force-new-cluster"
        )
    if identity.role != "manager":
        raise UnavailableError(
            "this node is a worker: only a manager has the state that a new cluster needs"
        )
    if state is State.LEAVING:
        raise UnavailableError(
            "this node has left its swarm, but the cleanup is incomplete: finish it with `swarm "
            "leave --force`"
        )
    if state is State.LOCKED:
        raise LockedError
    refuse_beside_force(event.request)
    wanted = replace(change_addresses(identity, event.request, event.machine), is_forced=True)
    # The identity is written before the log changes, so that the next start can complete this after
    # a crash.
    return (
        on.StopManager(),
        on.StopFollowing(),
        on.DropCertificate(),
        on.WriteIdentity(identity=wanted),
    )


def _leave(event: on.LeaveRequested, state: State, identity: Identity | None) -> on.Instructions:
    if identity is None:
        raise UnavailableError("This node is not part of a swarm")
    if state is State.LOCKED and not event.is_forced:
        # Nobody can say what the other managers would lose: their addresses are in the locked log.
        raise UnavailableError(_LOCKED)
    if identity.role == "manager" and not event.is_forced:
        raise UnavailableError(_why_not_leave(event))
    if identity.is_leaving:
        return plans.CLEARING  # an earlier attempt has left something
    mark = on.WriteIdentity(identity=plans.leaving(identity))
    is_missed = state is State.MANAGER and not event.is_alone
    return (on.LeaveGroup(), mark) if is_missed else (mark,)


def _why_not_leave(event: on.LeaveRequested) -> str:
    """Describe the effect on the swarm if this manager leaves."""
    if event.is_alone:
        return _LAST_MANAGER
    left = event.total - 1
    if event.reachable - 1 > left // 2:
        rest = f"the other {left} managers keep running."
    else:
        rest = (
            f"of the other {left} managers, {event.reachable - 1} can be reached: without a quorum "
            "the swarm cannot be managed."
        )
    return _MANAGER_LEAVES.format(rest=rest)
