"""The lists of instructions for each change of a node's membership. Pure.

The order of each list matters, because the daemon may be killed between any two instructions, and
the next start knows only the files on the disk. `tests/property/node_life/test_crashes.py` tries
each of these moments.
"""

from __future__ import annotations

import msgspec

from node.statemachine import events as on
from node.statemachine.events import Instructions
from node.stored.identity import Identity
from nodeport.admission import Admission
from proto.errors import SwarmError

CLEANING: Instructions = (on.RemoveIdentity(), on.ClearRemains())
"""Removes the files of an interrupted membership; the identity is removed first."""

CLEARING: Instructions = (
    on.StopManager(),
    # The goodbye comes first, because removing the agent's containers ends its session without one.
    on.StopFollowing(is_goodbye=True),
    on.RemoveContainers(),
    on.DropCertificate(),
    on.RemoveRules(),
    on.ClearRemains(),
    # The identity is removed last; without it, the next start would leave containers and rules
    # behind.
    on.RemoveIdentity(),
)
"""Leaves the cluster after the identity was marked; each instruction may be repeated."""


def founding(creation: on.CreateCluster) -> Instructions:
    """Create the log of a new or restored cluster.

    The mark lets the next start remove a log that a crash has left unfinished, with the secrets of
    a backup in it. A missing identity is not proof enough: the file may have been lost, and the log
    may be the only copy of a cluster. So the mark is made only when any former log is gone.
    """
    return *CLEANING, on.MarkFounding(), creation


def leaving(identity: Identity) -> Identity:
    """Mark the identity, so that the next start goes on with leaving after a crash."""
    return msgspec.structs.replace(identity, is_leaving=True)


def opening(identity: Identity) -> Instructions:
    """Start to work in the role of the stored identity."""
    if identity.role == "worker":
        return on.RecallManagers(), on.OpenCertificate(), on.FindAddress()
    return on.RecallManagers(), on.OpenLog()


def moving(identity: Identity, *, is_broken: bool) -> Instructions:
    """Store other addresses. A manager that could not be opened may be a copy, and must stay so."""
    new = on.WriteIdentity(identity=identity)
    return (on.RefuseCopy(), new) if is_broken and identity.role == "manager" else (new,)


def entering(letter: on.LetIn) -> Instructions:
    """Store what a manager has issued, after a check that its node port can be reached."""
    begin = (
        *CLEANING,
        on.SaveCertificate(credentials=letter.credentials),
        on.ReachManagers(peers=letter.peers),
        on.RememberManagers(peers=letter.peers),
    )
    if letter.is_manager:
        return *begin, on.AskToBeAdmitted()
    return *begin, on.WriteIdentity(identity=letter.identity)


def giving_up(letter: on.LetIn | None, error: BaseException) -> Instructions:
    """Remove what a failed creation or join has left on the disk, and on the managers."""
    is_taken_back = letter is not None and isinstance(error, SwarmError)
    return (
        on.StopManager(),
        on.StopFollowing(),
        on.DropCertificate(),
        on.RemoveRules(),
        # The identity is removed before the files that belong to it.
        on.RemoveIdentity(),
        *((on.WithdrawNode(letter=letter),) if letter is not None and is_taken_back else ()),
        on.ClearRemains(),
    )


def beginning_as_member(identity: Identity, admission: Admission) -> Instructions:
    """Start as a manager with an empty log.

    The identity is written before the member acknowledges an entry: a member must never lose a log
    that it has begun.
    """
    return (
        on.ClearLog(),
        on.CreateMember(admission=admission),
        on.RememberMembers(admission=admission),
        on.WriteIdentity(identity=msgspec.structs.replace(identity, role="manager")),
    )


def demoting(identity: Identity) -> Instructions:
    """Become a worker. The private key comes first, since a worker cannot decrypt it."""
    worker = msgspec.structs.replace(identity, role="worker", is_forced=False)
    return (
        on.FollowLeader(),
        on.StopManager(),
        on.UnsealKey(),
        on.WriteIdentity(identity=worker),
    )


def settling(identity: Identity, *, is_alone: bool) -> Instructions:
    """Complete a forced new cluster; if its log has other members, only remove the mark."""
    if not identity.is_forced:
        return ()
    done = on.WriteIdentity(identity=msgspec.structs.replace(identity, is_forced=False))
    return (on.ForgetOthers(), done) if is_alone else (done,)
