"""The peers of a member: their connections, the messages to them, and whose messages are accepted.

Messages are gathered by peer and lane. A commit index with nothing else to send is held back for a
moment, since the next batch carries it along. The node that is proven speaks for its own member
only.
"""

from __future__ import annotations

import functools
from abc import abstractmethod

from proto.errors import (
    DeniedError,
)
from raft.core import (
    Member,
    Message,
    RaftID,
    encode,
)
from raft.core.messages import Append, Heartbeat, Install
from raft.limits import Lane
from raft.settings import NodeName
from raft.state import MemberState

# A commit index alone waits so long for a batch that takes it along.
HOLD_SECONDS = 0.002
# A removed peer stays connected so long, to learn of its removal.
PARTING_SECONDS = 2.0
# A learner never campaigns, and so would remember a silent leader for ever.
_SILENCE_SECONDS = 5.0


class PeerConnections(MemberState):
    """The layer of peers; see the module."""

    @property
    def is_newcomer(self) -> bool:
        """Whether the log does not reach the entry yet that has added this member.

        Until then its membership is one of the past, which may lack the present leader.
        """
        membership = self._core.membership
        return membership.find(self._me.id) is None and self._me.id not in membership.removed

    @property
    def hears_leader(self) -> bool:
        """Whether this member leads, or follows a member of its log that has spoken lately."""
        core = self._core
        if core.is_leader:
            return True
        heard_at = self._heard.get(core.leader)
        is_recent = heard_at is not None and self._clock.monotonic() - heard_at < _SILENCE_SECONDS
        return is_recent and core.membership.find(core.leader) is not None

    def is_allowed(self, node_id: NodeName) -> bool:
        """Tell whether messages from a manager are accepted.

        Messages from members are. A member that has just joined does not know the others yet, and
        accepts messages from every manager.
        """
        if not self._core.membership.members:
            return True
        return any(member.node_id == node_id for member in self._known.values())

    def _check_sender(self, node_id: NodeName, message: Message) -> None:
        member = self._known.get(message.sender)
        if (member is not None and member.node_id != node_id) or message.sender == self._me.id:
            raise DeniedError(f"node {node_id} speaks for member {message.sender}, not its own")
        if member is None and message.sender not in self._core.membership.removed:
            # It was added by entries that this log lacks, and sends them only if it gets replies.
            address = self._linked.setdefault(node_id, "")
            self._known = {
                key: other
                for key, other in self._known.items()
                if other.node_id != node_id or self._core.membership.find(key) is not None
            }
            self._known[message.sender] = Member(message.sender, False, node_id, address)

    def on_unreachable(self, node_id: NodeName) -> None:
        """Note that messages to a peer may have been lost."""

        def work() -> None:
            for member_id, member in self._known.items():
                if member.node_id == node_id:
                    self._core.unreachable(member_id)
            self._pump()

        self._guarded(work)

    def on_ended(self, node_id: NodeName) -> None:
        """Note that a peer's program is not running."""

        def work() -> None:
            for member_id, member in self._known.items():
                if member.node_id == node_id:
                    self._heard.pop(member_id, None)
                    self._core.ended(member_id)

        self._guarded(work)

    # Sending.

    def _post(self, messages: list[Message]) -> None:
        """Send messages, joined by peer; one that has only a commit index waits a moment."""
        if self._transport is None:
            return
        urgent: dict[RaftID, list[Message]] = {}
        for message in messages:
            if isinstance(message, Append):
                self._held.pop(message.to, None)
                self._send(message.to, encode([message]), Lane.ENTRIES)
            elif isinstance(message, Heartbeat) and message.round == 0:
                self._delay(message.to, message)
            elif isinstance(message, Install):
                self._offer(message)
            else:
                urgent.setdefault(message.to, []).append(message)
        for to, gathered in urgent.items():
            self._send(to, encode(gathered), Lane.CONTROL)

    def _send(self, to: RaftID, data: bytes, lane: Lane) -> None:
        member = self._known.get(to)
        if member is not None and self._transport is not None:
            self._transport.send(member.node_id, (data,), lane=lane)

    def _delay(self, to: RaftID, heartbeat: Heartbeat) -> None:
        self._held[to] = heartbeat
        if self._hold_timer is None:
            self._hold_timer = self._loop.call_later(HOLD_SECONDS, self._on_hold_timer)

    def _on_hold_timer(self) -> None:
        self._hold_timer = None
        self._guarded(self._release_held)

    def _release_held(self) -> None:
        held, self._held = self._held, {}
        if self._core.is_leader:
            for to, heartbeat in held.items():
                self._send(to, encode([heartbeat]), Lane.CONTROL)

    @abstractmethod
    def _offer(self, install: Install) -> None:
        """Send a snapshot to a peer; implemented in `shipping.py`."""

    # Membership.

    def _members_changed(self) -> None:
        """Connect to all members; a removed one stays connected for a moment."""
        self._membership = membership = self._core.membership
        self._is_alone = [member.id for member in membership.members] == [self._me.id]
        self._known |= {member.id: member for member in membership.members}
        for member in membership.members:
            # Compare node IDs: an older membership may have this node under a former number.
            if member.node_id not in ("", self._me.node_id):
                self._link(member)
        members = {member.node_id for member in membership.members}
        gone = [node_id for node_id in self._linked if node_id not in members]
        if gone and not self.is_newcomer:
            part = functools.partial(self._part, gone)
            self._loop.call_later(PARTING_SECONDS, self._guarded, part)

    def _link(self, member: Member) -> None:
        if self._transport is not None and self._linked.get(member.node_id) != member.address:
            self._linked[member.node_id] = member.address
            self._transport.set_peer(member.node_id, member.address)

    def _part(self, node_ids: list[NodeName]) -> None:
        """Close the connections to nodes that are still not members."""
        if self._is_closed or self._transport is None:
            return
        membership = self._core.membership
        members = {member.node_id for member in membership.members}
        for node_id in node_ids:
            if node_id not in members and self._linked.pop(node_id, None) is not None:
                self._transport.remove_peer(node_id)
        kept = {member.id for member in membership.members}
        self._known = {key: member for key, member in self._known.items() if key in kept}
