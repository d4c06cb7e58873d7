"""Changes of the group's membership, and the rules that keep them safe. Pure.

One change adds or removes at most one voter, so that any majority before the change and any
majority after it share a member. A change is in force from the moment when its entry is in the log,
even before it is committed. Therefore the next change waits until this one is committed. A new
leader waits until it has committed an entry of its own term; otherwise two leaders of different
terms could each change the same group, and commit with majorities that share no member.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import assert_never

import msgspec

from raft.core.quorum import majority
from raft.core.values import Entries, HardState, Member, Membership, RaftID, RefusalCode, Refused

BOOTSTRAP_TERM = 1
# How many numbers of removed members a membership has; `DESIGN.md` says why no more are needed.
REMOVED_MAX = 256


class AddLearner(msgspec.Struct, frozen=True):
    """Adds a member as a learner, which receives entries and has no vote."""

    member_id: RaftID
    node_id: str = ""
    address: str = ""


class Promote(msgspec.Struct, frozen=True):
    """Makes a voter of a learner that has caught up."""

    member_id: RaftID


class Demote(msgspec.Struct, frozen=True):
    """Makes a learner of a voter."""

    member_id: RaftID


class RemoveMember(msgspec.Struct, frozen=True):
    """Removes a member; its number is never used again."""

    member_id: RaftID


class Readdress(msgspec.Struct, frozen=True):
    """Changes the address at which a member is reached."""

    member_id: RaftID
    address: str


Change = AddLearner | Promote | Demote | RemoveMember | Readdress

_MEMBERSHIP = msgspec.msgpack.Decoder(Membership)
_ENCODER = msgspec.msgpack.Encoder()


def encode_membership(membership: Membership) -> bytes:
    """Encode a membership as the data of an entry."""
    return _ENCODER.encode(membership)


def decode_membership(data: bytes) -> Membership:
    """Decode a membership from the data of an entry."""
    return _MEMBERSHIP.decode(data)


def changed(  # noqa: C901, PLR0911 -- a branch for each invalid change
    membership: Membership, change: Change
) -> Membership | Refused:
    """Return the membership after a change, or a refusal if the change is invalid."""
    member = membership.find(change.member_id)
    others = tuple(other for other in membership.members if other.id != change.member_id)
    if isinstance(change, AddLearner):
        if member is not None or change.member_id in membership.removed:
            return _invalid(f"the number {change.member_id} was given before")
        if change.member_id <= 0:
            return _invalid("a member's number is above 0")
        return _with(
            membership,
            others,
            Member(change.member_id, False, change.node_id, change.address),
        )
    if member is None:
        return _invalid(f"there is no member {change.member_id}")
    match change:
        case Promote():
            if member.is_voter:
                return _invalid(f"member {member.id} is a voter already")
            changed_member = msgspec.structs.replace(member, is_voter=True)
        case Demote():
            if not member.is_voter:
                return _invalid(f"member {member.id} is a learner already")
            changed_member = msgspec.structs.replace(member, is_voter=False)
        case Readdress():
            changed_member = msgspec.structs.replace(member, address=change.address)
        case RemoveMember():
            return Membership(others, _with_removed(membership, (member.id,)))
        case _:
            assert_never(change)
    return _with(membership, others, changed_member)


def quorum_refusal(after: Membership, reachable: Collection[RaftID]) -> Refused | None:
    """Refuse a change after which no majority of the voters could be reached.

    Args:
        after: the membership after the change.
        reachable: the members that answered lately, and the leader itself.

    Returns:
        The refusal, or None if a majority can be reached.
    """
    voters = after.voters
    if not voters:
        return Refused(RefusalCode.QUORUM_LOSS, "the last voter cannot leave")
    needed = majority(len(voters))
    alive = sum(1 for voter in voters if voter in reachable)
    if alive < needed:
        return Refused(
            RefusalCode.QUORUM_LOSS,
            f"{alive} of the {len(voters)} remaining voters would be reachable, but {needed} are "
            "needed; restore the unreachable managers first",
        )
    return None


def moves_voters(before: Membership, after: Membership) -> bool:
    """Tell whether a change adds or removes a voter."""
    return before.voters != after.voters


def bootstrap(membership: Membership) -> tuple[HardState, Entries]:
    """Return the hard state and the log that the first members store before their first start.

    The membership is the first entry of the log, so that members that join later receive it like
    any other entry.
    """
    data = [encode_membership(membership)]
    return HardState(BOOTSTRAP_TERM, RaftID(0), 1), Entries(1, data, ((1, BOOTSTRAP_TERM),), (1,))


def force_new_cluster(
    hard_state: HardState, last_index: int, membership: Membership, survivor: Member
) -> tuple[HardState, Entries]:
    """Make a group of one member from the log of a survivor whose group has lost its majority.

    All entries in the survivor's log count as committed as soon as it leads. Entries that the other
    members had acknowledged and that the survivor never received are lost. A crash before both
    results are stored does no harm: the old membership is still in force, and the call can be
    repeated.

    Args:
        hard_state: the survivor's stored hard state.
        last_index: the last entry in the survivor's log or snapshot.
        membership: the newest membership in the survivor's log or snapshot.
        survivor: the survivor as a member of the new group; its number may be a new one.

    Returns:
        The hard state to store, and the one entry to append before the next start.
    """
    term = hard_state.term + 1
    gone = tuple(member.id for member in membership.members if member.id != survivor.id)
    removed = tuple(left for left in _with_removed(membership, gone) if left != survivor.id)
    after = Membership((msgspec.structs.replace(survivor, is_voter=True),), removed)
    index = last_index + 1
    entries = Entries(index, [encode_membership(after)], ((index, term),), (index,))
    return HardState(term, RaftID(0), hard_state.commit), entries


def _with(membership: Membership, others: tuple[Member, ...], member: Member) -> Membership:
    members = tuple(sorted((*others, member), key=lambda each: each.id))
    return Membership(members, membership.removed)


def _with_removed(membership: Membership, gone: tuple[RaftID, ...]) -> tuple[RaftID, ...]:
    """Return the removed numbers with more of them added at the end; the oldest are dropped."""
    removed = (*membership.removed, *gone)
    return removed[max(0, len(removed) - REMOVED_MAX) :]


def _invalid(reason: str) -> Refused:
    return Refused(RefusalCode.INVALID, reason)
