"""The node's connection to its cluster: the managers that it knows, and the agent's session."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import structlog

from manager.dispatcher.switch import DispatcherSwitch
from node.connection.publishing import Publishing
from node.doctor.examining import Examine, Examining
from node.stored.identity import Identity
from node.stored.remembered import RememberedMember, read_remembered, to_raft, write_remembered
from nodeport.admission import Admission
from nodeport.connect import connect
from nodeport.remotes import Remotes
from pki.identity import CredentialsSource
from proto.clock import Clock
from proto.errors import SwarmError
from proto.ids import NodeID
from proto.networking.examination import ExaminationAnswer
from proto.objects import NodeDescription
from proto.parsing.address import node_port_address, split_port
from proto.sessions.assignments import AgentState, SessionInfo
from proto.sessions.connections import TaskRequest
from proto.sessions.managers import ManagerPeer
from raft.core import Member

if TYPE_CHECKING:
    from nodeport.connections import Connections
    from nodeport.logs.publisher import Read
    from nodeport.sessions.client import DispatcherClient

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class LeaderLink:
    """Connects the node to the managers of its cluster.

    Attributes:
        switch: the agent's dispatcher: this node's own while it leads, else the leader's.
        remotes: the other managers.
        publishing: answers managers that want something of this node's tasks.
    """

    def __init__(
        self,
        managers_file: Path,
        me: Callable[[], Identity | None],
        credentials: CredentialsSource,
        *,
        on_session: Callable[[SessionInfo], None],
        managers_changed: Callable[[], None],
        describe: Callable[[], NodeDescription],
        read_logs: Read,
        examine: Examine,
        clock: Clock,
        rng: random.Random,
        state: Callable[[], AgentState] = AgentState,
    ) -> None:
        """Begin without managers.

        Args:
            managers_file: the file that stores the managers for the next start.
            me: returns the node's identity.
            credentials: returns the node's credentials.
            on_session: is called with the leader's messages about this node.
            managers_changed: is called after the known managers have changed.
            describe: returns the node's description.
            read_logs: yields the output of one of this node's tasks.
            examine: examines this node's networks.
            clock: the time, for the session.
            rng: chooses which manager to ask.
            state: returns what the agent says about itself when it opens a session.
        """
        self._state = state
        self._file = managers_file
        self._me = me
        self._credentials = credentials
        self._on_session = on_session
        self._changed = managers_changed
        self._describe = describe
        self._clock = clock
        self._rng = rng
        self._client: DispatcherClient | None = None
        self.publishing = Publishing(read_logs)
        self.remotes = Remotes()
        self._examining = Examining(examine, self._on_examined)
        self.switch = DispatcherSwitch(
            on_session, self._on_task_request, self._examining.take, describe, state
        )

    def connections(self) -> Connections:
        """Return the clients for other nodes; this loads gRPC."""
        me = self._me()
        assert me is not None
        return connect(me.cluster_id, self._credentials, self.remotes, rng=self._rng)

    async def ask_to_be_admitted(self, identity: Identity) -> Admission:
        """Ask the leader to add this node to the managers' group, or to store its new addresses."""
        return await self.connections().leader.join_group(
            address=node_port_address(identity.advertise_addr),
            api_address=identity.advertise_addr,
        )

    # --- the session ---

    def follow(self) -> None:
        """Connect the agent to the leader, on whichever node it is."""
        me = self._me()
        if self._client is not None or me is None:
            return
        self._client = self.connections().session(
            me.node_id,
            clock=self._clock,
            on_session=self._on_session,
            on_task_request=self._on_task_request,
            on_examination=self._examining.take,
            describe=self._describe,
            state=self._state,
            address=split_port(me.advertise_addr, "address")[0],
        )
        self.switch.use(self._client)

    def certificate_changed(self, is_other: bool) -> None:  # noqa: FBT001 -- a callback
        """End the session, since it uses the old certificate; the agent opens a new one."""
        if self._client is not None and is_other:
            self._client.interrupt("the certificate changed")

    async def stop(self, *, is_goodbye: bool = False) -> None:
        """End the session, and forget the managers."""
        client, self._client = self._client, None
        if client is not None:
            await client.close(is_goodbye=is_goodbye)
        self.switch.use(None)
        await self.publishing.close()
        await self._examining.close()
        self.remotes = Remotes()

    async def _on_examined(self, answer: ExaminationAnswer) -> None:
        """Send the leader the answer to a request to examine something."""
        await self.switch.examined(answer)

    def _on_task_request(self, request: TaskRequest) -> None:
        """Answer a manager that requests a task's output, or a connection with this node."""
        if self._me() is not None:
            self.publishing.take(request, self.connections)

    # --- the managers ---

    def learn(self, managers: Sequence[ManagerPeer]) -> None:
        """Use these managers from now on, and after the next start."""
        if not managers or self._me() is None:
            return
        self.remotes.replace(self._others(managers))
        self.publishing.keep_only({peer.node_id for peer in managers})
        before = read_remembered(self._file)
        numbers = {one.node_id: one.member_id for one in before}
        found = tuple(
            RememberedMember(
                node_id=peer.node_id,
                address=peer.address,
                member_id=numbers.get(peer.node_id, 0),
            )
            for peer in managers
        )
        if found != before:
            try:
                write_remembered(self._file, found)
            except SwarmError as error:
                # Failures are harmless: each session brings the list again, and only the next start
                # needs the file.
                log.warning("managers_not_remembered", error=error.message)
            self._changed()

    def remember(self, managers: Sequence[ManagerPeer]) -> None:
        """Use these managers, and replace the stored ones.

        Raises:
            ResourceExhaustedError, UnavailableError: the disk failed.
        """
        self.remotes.add(self._others(managers))
        write_remembered(
            self._file,
            [RememberedMember(node_id=one.node_id, address=one.address) for one in managers],
        )
        self._changed()

    def remember_members(self, members: Sequence[Member]) -> None:
        """Store the members of the managers' group for the next start.

        Raises:
            ResourceExhaustedError, UnavailableError: the disk failed.
        """
        write_remembered(
            self._file,
            [
                RememberedMember(
                    node_id=NodeID(member.node_id),
                    address=member.address,
                    member_id=member.id,
                    is_voter=member.is_voter,
                )
                for member in members
            ],
        )

    def recall(self) -> None:
        """Use the managers that are stored on the disk."""
        self.remotes.add(
            self._others(
                ManagerPeer(one.node_id, one.address) for one in read_remembered(self._file)
            )
        )

    def members(self) -> tuple[Member, ...]:
        """Return the stored managers that have a number, as members of the group."""
        return to_raft(read_remembered(self._file))

    def _others(self, managers: Iterable[ManagerPeer]) -> list[ManagerPeer]:
        me = self._me()
        return [peer for peer in managers if me is None or peer.node_id != me.node_id]
