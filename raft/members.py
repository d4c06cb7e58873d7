"""The members of the group: what is known of them, and changes of the membership by the leader.

A change waits while another one is not committed, and is done when it is committed itself. A leader
that is to be demoted or removed first hands leadership over to another member.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable

import msgspec
import structlog

from proto.errors import (
    ConflictError,
    InvalidError,
    NotFoundError,
    NotLeaderError,
    SwarmError,
    UnavailableError,
    reason_of,
)
from raft.core import (
    NOBODY,
    Accepted,
    AddLearner,
    Change,
    Demote,
    InFavour,
    Member,
    Membership,
    NotLeader,
    Promote,
    RaftID,
    Readdress,
    RefusalCode,
    Refused,
    RemoveMember,
    Role,
)
from raft.core.messages import Append
from raft.settings import NodeName
from raft.shipping import Shipping

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# How long a change of the membership waits until it can be proposed.
CHANGE_SECONDS_MAX = 5.0
_ID_BITS = 48
_REPEATED = frozenset(
    (RefusalCode.CHANGE_PENDING, RefusalCode.NOT_READY, RefusalCode.HANDING_OVER, RefusalCode.BUSY)
)


class MemberStatus(msgspec.Struct, frozen=True):
    """The state of a member, as `node ls` shows it.

    Attributes:
        member_id: the member's number.
        node_id: the ID of the member's node.
        address: the address at which its peers reach the member.
        is_voter: whether the member is a voter; otherwise it is a learner.
        is_leader: whether the member leads, as far as this one knows.
        is_reachable: whether this member has heard from it lately. Only the leader hears from all.
        heard_at: when it has last heard from it, in monotonic seconds; None if that is not known.
    """

    member_id: RaftID
    node_id: NodeName
    address: str
    is_voter: bool
    is_leader: bool
    is_reachable: bool
    heard_at: float | None = None


class Members(Shipping):
    """The layer of members; see the module."""

    @property
    def member_id(self) -> RaftID:
        """This member's number."""
        return self._me.id

    @property
    def membership(self) -> Membership:
        """The newest membership in the log."""
        return self._core.membership

    @property
    def membership_index(self) -> int:
        """The index of the entry with `membership`; 0 before a new member has any entry."""
        return self._core.membership_index

    @property
    def is_removed(self) -> bool:
        """Whether this member was removed from the group, as far as it knows."""
        return self._me.id in self._core.membership.removed

    @property
    def leader_address(self) -> str:
        """The leader's address; "" if no leader is known, or if this member leads."""
        return self._leader_address()

    @property
    def leader_node_id(self) -> str:
        """The node ID of the leader, which may be this member; "" if no leader is known."""
        leader = self._core.leader
        found = (one.node_id for one in self._core.membership.members if one.id == leader)
        return next(found, "")

    def status(self) -> list[MemberStatus]:
        """Return the state of each member."""
        core = self._core
        horizon = self._clock.monotonic() - core.timeout.base * self._settings.tick_seconds
        return [
            MemberStatus(
                member_id=member.id,
                node_id=member.node_id,
                address=member.address,
                is_voter=member.is_voter,
                is_leader=member.id == core.leader,
                is_reachable=member.id == self._me.id
                or self._heard.get(member.id, horizon) > horizon,
                heard_at=self._heard.get(member.id),
            )
            for member in core.membership.members
        ]

    @property
    def has_lost_majority(self) -> bool:
        """Whether this member knows that it cannot reach a majority of the voters.

        A leader knows this if too few voters have answered within an election time-out. Another
        member knows it if it has asked for votes, or stepped down for the same reason, and has
        heard from too few voters since. While it hears from enough voters an election may still
        succeed, however often one has failed.
        """
        core = self._core
        now = self._clock.monotonic()
        election_seconds = self.election_seconds
        if core.role is Role.LEADER:
            since = now - election_seconds
        elif self._leaderless_since is None or now < self._leaderless_since + self._answer_seconds:
            return False
        else:
            # A candidate asks for votes again after two election time-outs at the latest.
            since = max(self._leaderless_since, now - 2 * election_seconds)
        return not self._has_heard_majority(since)

    async def add_learner(
        self, node_id: NodeName, address: str, *, check: Callable[[], None] = lambda: None
    ) -> RaftID:
        """Add a node to the group as a learner, and promote it when it has caught up.

        The call can be repeated if its answer was lost: for the same node and address it returns
        the same number. If leadership is lost before the promotion, the next leader has to be
        called, because it does not know that the learner is to be promoted.

        Args:
            node_id: the ID of the new member's node.
            address: the address at which its peers reach the new member.
            check: called just before the change enters the log. If the node may not join any more,
                it raises a `SwarmError`, which `add_learner` passes on.

        Returns:
            The new member's number, which `join` needs.

        Raises:
            NotLeaderError: another member leads.
            ConflictError: the node is a member with another address; see `change_address`.
            UnavailableError: the membership cannot be changed now, or the outcome is not known.
        """
        found = self._member_of(node_id)
        if found is None:
            member_id = new_id(self._rng)

            def change() -> Change:
                check()
                return AddLearner(member_id, node_id, address)

            await self._change(change, f"add {node_id}")
            log.info("raft_member_added", member_id=member_id, peer_id=node_id, address=address)
        elif found.address != address:
            raise ConflictError(f"node {node_id} is already a manager, at {found.address}")
        else:
            await self._certain()
            member_id = found.id
        member = self._core.membership.find(member_id)
        if member is not None and not member.is_voter:
            self._spawn_soon(self._promote_soon(member_id, self._leading))
        return member_id

    async def promote(self, node_id: NodeName) -> None:
        """Make a voter of a learner at once.

        Raises:
            NotFoundError: the node is not a member.
            ConflictError: the learner has not caught up, or there would be no quorum.
            NotLeaderError, UnavailableError: as for `add_learner`.
        """
        member = self._required(node_id)
        if member.is_voter:
            await self._certain()
        else:
            await self._change(lambda: Promote(member.id), f"promote {node_id}")

    async def demote(self, node_id: NodeName) -> None:
        """Make a learner of a voter; if the voter is the leader, it only hands leadership over.

        Raises:
            NotFoundError: the node is not a member.
            ConflictError: the other voters would have no quorum.
            NotLeaderError: another member leads; also if this member has just handed over.
            UnavailableError: as for `add_learner`.
        """
        member = self._required(node_id)
        if member.is_voter:
            await self._leave_to_successor(member)
            await self._change(lambda: Demote(member.id), f"demote {node_id}")
        else:
            await self._certain()

    async def remove(self, node_id: NodeName) -> None:
        """Remove a member; its node may join again later, with a new number.

        Raises:
            ConflictError: the other voters would have no quorum.
            NotLeaderError: another member leads; also if this member was to be removed and has just
                handed over.
            UnavailableError: as for `add_learner`.
        """
        member = self._member_of(node_id)
        if member is None:
            await self._certain()
            return
        await self._leave_to_successor(member)
        matched = dict(self._core.matched()).get(member.id, 0)
        await self._change(lambda: RemoveMember(member.id), f"remove {node_id}")
        self._send_removal(member.id, matched)
        log.info("raft_member_removed", member_id=member.id, peer_id=node_id)

    def _send_removal(self, member_id: RaftID, matched: int) -> None:
        """Let a removed member know that it was removed.

        The core sends nothing more to a removed member, so this method sends the entries up to its
        removal once. If that message is lost, the member notices only that it hears from nobody.
        """
        raft_log = self._core.log
        previous_term = raft_log.term(matched)
        if not self._core.is_leader or previous_term < 0 or matched >= raft_log.last:
            return
        last = raft_log.limit(matched + 1, self._config.entries_bytes_max, raft_log.last)
        if last < self._core.membership_index:
            return
        entries = raft_log.entries(matched + 1, last)
        self._post(
            [
                Append(
                    self._me.id,
                    member_id,
                    self._core.term,
                    matched,
                    previous_term,
                    raft_log.commit,
                    entries,
                )
            ]
        )

    async def change_address(self, node_id: NodeName, address: str) -> None:
        """Change the address at which a member is reached.

        Raises:
            NotFoundError: the node is not a member.
            NotLeaderError, UnavailableError: as for `add_learner`.
        """
        member = self._required(node_id)
        if member.address == address:
            await self._certain()
        else:
            await self._change(lambda: Readdress(member.id, address), f"move {node_id}")

    # Leadership.

    async def transfer_leadership(self, node_id: NodeName = "") -> None:
        """Hand leadership over to another voter.

        Args:
            node_id: the voter's node; "" for the voter that has most of the log.

        Raises:
            NotLeaderError: this member does not lead.
            NotFoundError: the node is not a member.
            ConflictError: no other voter can be reached, or the chosen one cannot take over.
            UnavailableError: the voter did not take over in time, and this member still leads.
        """
        self._catch_up()  # The time that has passed may end the leadership.
        if not self._core.is_leader:
            raise self._refusal()
        to = self._required(node_id).id if node_id else self._successor()
        outcome = self._core.transfer_leader(to)
        if isinstance(outcome, Refused):
            raise ConflictError(f"cannot transfer leadership: {outcome.reason}")
        assert isinstance(outcome, InFavour)
        self._guarded(self._pump)
        seconds = (self._settings.election_ticks + 1) * self._settings.tick_seconds
        try:
            async with asyncio.timeout(seconds):
                while self._core.is_handing_over or self._core.leader == NOBODY:
                    await self._next_change()
        except TimeoutError:
            if not self._core.is_leader:
                return
        if self._core.is_leader:
            raise UnavailableError("the new leader did not take over in time")

    def _successor(self) -> RaftID:
        """Return the voter that has most of the log, among those that answered lately."""
        matched = dict(self._core.matched())
        able = [
            status
            for status in self.status()
            if status.is_voter and status.is_reachable and status.member_id != self._me.id
        ]
        if not able:
            raise ConflictError("no other voter can be reached")
        return max(able, key=lambda status: matched.get(status.member_id, 0)).member_id

    async def _leave_to_successor(self, member: Member) -> None:
        """If this member is to lose its vote, hand over: the next leader makes the change."""
        if member.id == self._me.id and len(self._core.membership.voters) > 1:
            await self.transfer_leadership()
            raise NotLeaderError(self._leader_address())

    # How a change is made.

    async def _promote_soon(self, member_id: RaftID, term: int) -> None:
        """Promote a learner as soon as it has caught up, while this member leads in `term`."""
        while self._leading == term and not self._is_closed:
            member = self._core.membership.find(member_id)
            if member is None or member.is_voter:
                return
            try:
                await self._change(lambda: Promote(member_id), f"promote {member.node_id}")
            except ConflictError:
                await self._next_change()
            except SwarmError as error:
                log.warning(
                    "raft_member_not_promoted", peer_id=member.node_id, error=reason_of(error)
                )
                await asyncio.sleep(self._settings.tick_seconds)
            else:
                log.info("raft_member_promoted", member_id=member_id, peer_id=member.node_id)

    def _member_of(self, node_id: NodeName) -> Member | None:
        members = self._core.membership.members
        return next((member for member in members if member.node_id == node_id), None)

    def _required(self, node_id: NodeName) -> Member:
        if self._core.role is not Role.LEADER:
            raise self._refusal()
        member = self._member_of(node_id)
        if member is None:
            raise NotFoundError("manager", node_id)
        return member

    async def _change(self, change: Callable[[], Change], what: str) -> int:
        """Propose a change of the membership, and wait until it is committed.

        Args:
            change: makes the change at the moment when it is proposed.
            what: the change as a clause, for errors.
        """
        deadline = self._clock.monotonic() + CHANGE_SECONDS_MAX
        while True:
            if not self._leading or self._is_closed or self._failure is not None:
                raise self._refusal()
            if self._catch_up():
                # Done only if a tick has passed: it wakes all waiting changes, and without this
                # condition they would wake each other for ever.
                self._guarded(self._pump)
                continue
            outcome = self._core.propose_change(change())
            if isinstance(outcome, Accepted):
                future: asyncio.Future[int] = self._loop.create_future()
                self._changes[outcome.last] = future
                self._guarded(self._pump)
                return await future
            if isinstance(outcome, NotLeader):
                raise NotLeaderError(self._leader_address())
            if outcome.code not in _REPEATED:
                raise _refused(outcome, what)
            if self._clock.monotonic() >= deadline:
                raise UnavailableError(f"cannot {what}: {outcome.reason}")
            await self._next_change()

    async def _certain(self) -> None:
        """Wait until the newest membership in the log is committed, for a change that it has.

        A change that is asked for again may be in the log already without being committed, and a
        new leader may undo it. Its caller relies on it: a node that was removed deletes its log.

        Raises:
            NotLeaderError, UnavailableError: this member does not lead, or not any more.
        """
        term, index = self._leading, self._core.membership_index
        # While the term is the same no entry is removed from this log.
        while term and term == self._leading and not self._is_closed and self._failure is None:
            if index <= self._core.log.commit:
                return
            await self._next_change()
        raise self._refusal()


def _refused(outcome: Refused, what: str) -> SwarmError:
    sentence = f"cannot {what}: {outcome.reason}"
    if outcome.code is RefusalCode.INVALID:
        return InvalidError(sentence)
    return ConflictError(sentence)


def new_id(rng: random.Random) -> RaftID:
    """Draw the number of a new member: 48 random bits, so that no two members have the same."""
    return RaftID(rng.getrandbits(_ID_BITS) + 1)
