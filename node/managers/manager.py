"""A running manager: its services for other nodes, and the loops that run while it leads.

    Membership (keys, log, store) -- below
    Manager                       -- dispatcher, authority, node port; follows the log's leadership
    SwarmNode                     -- above: begins, ends and changes it

The loops run only on the leader. They are started for each leadership and read all they need from
the store, so that a new leader needs only the log. The node port needs grpc, which takes more
memory than the rest of a small node. So a single manager opens the port at the first join.
"""

from __future__ import annotations

import asyncio
import random
import ssl
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, cast

import msgspec
import structlog

from manager.allocator.keeper import NetworkKeeper
from manager.authority.authority import CertificateAuthority, Issued
from manager.authority.rotation import RootRotator
from manager.control import Control
from manager.control.levels import raise_level
from manager.control.nodes.control import demote_others, with_removed
from manager.control.nodes.open_nodes import mark_open_nodes
from manager.control.services.auto_rebalance import NewcomerLoop
from manager.control.specs.validation import ELECTION_TICKS_MAX
from manager.controllers.supervisor import Supervisor
from manager.dispatcher.loop import Dispatcher
from manager.dispatcher.switch import DispatcherSwitch
from manager.logbroker.collector import Collector
from manager.logbroker.connector import Connector
from manager.orchestrator.large.standby import Standby
from manager.orchestrator.latencies import TaskLatencies
from manager.orchestrator.loop import Orchestrator
from manager.orchestrator.scaling.scaler import Autoscaler
from manager.orchestrator.updates.errorwatch import watch_error_rates
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import IDLE, Result
from manager.store import Transaction
from manager.store.images.copies import awaited_images, staying_managers
from node.managers.membership import ManagerMembership
from node.managers.roles import RoleManager
from node.managers.upgradecopy import expire_copies
from node.stored.copies import certificate_at
from node.stored.identity import Identity
from nodeport.access.peer import Calls
from nodeport.access.promotions import was_promoted
from nodeport.access.revocation import check_candidate, check_row
from nodeport.admission import Admission
from nodeport.connect import connect
from nodeport.remotes import Remotes
from nodeport.served import Served
from pki.contexts import unverified_context
from pki.credentials import NodeCredentials
from pki.identity import Credentials, read_identity
from proto.clock import Clock
from proto.errors import (
    ConflictError,
    DeniedError,
    NotLeaderError,
    SwarmError,
    UnavailableError,
    reason_of,
)
from proto.ids import NodeID, ServiceID
from proto.levels import FEATURE_LEVEL, check_node_level
from proto.monitoring.checks import Check
from proto.monitoring.usage import LatestUsage
from proto.networking.examination import Examination, ExaminationResult
from proto.networking.publicaddresses import list_public_addresses
from proto.objects import (
    Alert,
    Cluster,
    ManagerStatus,
    Node,
    NodeAvailability,
    NodeRole,
    NodeState,
    Reachability,
    root_certificates_pem,
)
from proto.parsing.address import ip_of, node_port_address, split_port
from proto.sessions.managers import ManagerPeer
from proto.world import get_world
lazy from manager.doctor.networks import NetworkDoctor

if TYPE_CHECKING:
    from manager.dispatcher.hosting.host import SessionHost
    from nodeport.raft.transport import Transport
    from raft.settings import Transport as RaftTransport

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# The pause before keys are encrypted again after this has failed.
SEAL_RETRY_SECONDS = 1.0

HAND_OVER_SECONDS_MAX = 30.0
"""How long a manager that leaves by force waits until others have its images."""

LEADER_LOOPS = (
    "dispatcher",
    "orchestrator",
    "rotator",
    "roles",
    "networks",
    "newcomers",
    "open nodes",
    "autoscaler",
    "error rates",
    "feature level",
)


def _load_connections() -> None:
    import nodeport.connections  # noqa: F401, PLC0415 -- a single node never loads gRPC


class Manager:
    """An open membership, and all parts that use it."""

    def __init__(
        self,
        membership: ManagerMembership,
        credentials: NodeCredentials,
        identity: Identity,
        remotes: Remotes,
        *,
        switch: DispatcherSwitch,
        hurry_renewal: Callable[[], None],
        follow: Callable[[], None],
        trust: Callable[[bytes], None],
        learn: Callable[[Sequence[ManagerPeer]], None],
        clock: Clock,
        rng: random.Random,
    ) -> None:
        """Create a manager that `start` starts.

        Args:
            membership: the open log and store; `close` closes them.
            credentials: of this node.
            identity: of this node.
            remotes: the other managers.
            switch: connects this node's agent to the dispatcher of the leader.
            hurry_renewal: renews this node's certificate soon.
            follow: connects this node's agent to another manager; called when another one leads.
            trust: is called with the root certificates that the cluster trusts now.
            learn: is called with the managers that are members of the log now.
            clock: the time.
            rng: the source of randomness.
        """
        self.membership = membership
        self.store = membership.store
        self.raft = membership.raft
        self._credentials = credentials
        self._identity = identity
        self._remotes = remotes
        self._switch = switch
        self._hurry_renewal = hurry_renewal
        self._follow = follow
        self._trust = trust
        self._learn = learn
        self._clock = clock
        self._rng = rng
        self._supervisor = Supervisor()
        self._opening = asyncio.Lock()
        self._exposed_certificate = b""
        self._transport: Transport | None = None
        # Reads logs of other nodes; None while there are no other nodes.
        self.logs: Collector | None = None
        self.leading_since = 0.0
        # Connects clients with other nodes; None while there are none.
        self.connector: Connector | None = None
        self.latencies = TaskLatencies()
        self._standby = Standby(self.store)
        self.authority = CertificateAuthority(
            self.store, clock, rng, credentials=credentials.source
        )
        self._rotator = RootRotator(self.store, clock)
        self._usage = LatestUsage()
        self.route_failures = self._usage.traffic.failures
        self.outcomes = self._usage.traffic.outcomes
        # Why services that are scaled by themselves have as many tasks as they have.
        self.scaling: dict[ServiceID, str] = {}
        self.node_id = identity.node_id
        self.local_alerts: dict[str, Alert] = {}
        self.dispatcher = Dispatcher(
            self.store,
            clock=clock,
            rng=rng,
            # A learner may lead a moment after it has got its vote.
            managers=lambda: self.peers(has_learners=True),
            renewing=self._rotator.renewing,
            unreachable=self._unreachable,
            usage=self._usage,
            own_id=identity.node_id,
            managers_delay=lambda: self.raft.delay_seconds,
            cut_off=lambda: self.raft.cut_off_seconds,
        )
        self.control = Control(
            self.store,
            clock,
            rng,
            credentials=credentials.source,
            observe_managers=self.manager_statuses,
            seal=self.seal,
            scaling=self.scaling,
            traffic=self._usage.traffic,
            local_alerts=self.local_alerts,
        )

    @cached_property
    def doctor(self) -> NetworkDoctor:
        """Tests networks for `swarm doctor`; it is loaded at its first use."""
        return NetworkDoctor(self.store.view, self.dispatcher.examine, self._clock, self._rng)

    # ------------------------------------------------------------------ life

    async def start(self) -> None:
        """Start the manager; open the node port at once if there are other nodes."""
        if not self.is_alone or len(self.store.view().nodes) > 1:
            await self.open_node_port()
        term = self.store.term
        if term:
            self._lead()
        elif not self.is_alone:
            self._stand_by()
        self._supervisor.start("leadership", lambda: self._follow_leadership(term))
        self._supervisor.start("self", self._follow_self)
        copies = self.membership.copies
        self._supervisor.start("copies", lambda: expire_copies(copies, self.store, self._clock))

    @property
    def is_alone(self) -> bool:
        """Whether there is no other manager. A group of one may be another's, after a demotion."""
        return [member.id for member in self.raft.membership.members] == [self.raft.member_id]

    @property
    def is_voter(self) -> bool:
        """Whether this manager has a vote, as far as it knows."""
        member = self.raft.membership.find(self.raft.member_id)
        return member is not None and member.is_voter

    async def forget_others(self) -> None:
        """Make all other managers workers, because their group does not exist any more.

        They learn this when they come back, and keep their tasks.
        """
        await self.store.update(lambda tx: demote_others(tx, self._identity.node_id))

    async def hand_over_images(self) -> None:
        """Give the other managers some time to fetch the images that would lack copies."""
        me = self._identity.node_id
        deadline = self._clock.monotonic() + HAND_OVER_SECONDS_MAX
        while not self.is_majority_lost and self._clock.monotonic() < deadline:
            view = self.store.view()
            ready = {node.id for node in view.nodes if node.status.state is NodeState.READY}
            if not awaited_images(view.images, me, staying_managers(view, me), {me, *ready}):
                return
            await asyncio.sleep(0.1)

    async def close(self) -> None:
        """Stop all loops, hand leadership over, and close the membership.

        Raises:
            ResourceExhaustedError, UnavailableError: the disk failed; all is closed nevertheless.
        """
        self._switch.lead(None)
        await self._supervisor.stop()
        await self.membership.close()

    async def _follow_leadership(self, term: int) -> None:
        while True:
            term = await self.store.role_changed(term)
            log.info("leadership_changed", term=term, is_leader=term != 0)
            self._switch.lead(None)
            await self._supervisor.stop(*LEADER_LOOPS)
            if term:
                self._lead()
            elif not self.is_alone:
                await self._supervisor.stop("standby")
                self._stand_by()

    def _stand_by(self) -> None:
        self._follow()
        self._supervisor.start("standby", self._standby.run)

    def _lead(self) -> None:
        self.leading_since = self._clock.wall()
        orchestrator = Orchestrator(
            self.store,
            clock=self._clock,
            rng=self._rng,
            latencies=self.latencies,
            has_session=self.dispatcher.has_session,
            standby=self._standby,
            traffic=self._usage.traffic,
        )
        roles = RoleManager(self.store, self.raft, self._clock)
        loops: Mapping[str, Callable[[], Awaitable[None]]] = {
            "dispatcher": self.dispatcher.run,
            "orchestrator": orchestrator.run,
            "rotator": self._rotator.run,
            "roles": roles.run,
            "feature level": lambda: raise_level(self.store, self.dispatcher.has_session),
            "networks": NetworkKeeper(self.store, self._rng).run,
            "autoscaler": Autoscaler(self.store, self._usage, self.scaling, self._clock).run,
            "error rates": lambda: watch_error_rates(self.store, self._usage.traffic, self._clock),
            "newcomers": NewcomerLoop(self.store, self.control.services, self._clock).run,
            "open nodes": lambda: mark_open_nodes(self.store),
        }
        for name in LEADER_LOOPS:
            self._supervisor.start(name, loops[name])
        self._switch.lead(self.dispatcher)

    async def _follow_self(self) -> None:
        loop = Reconciler(self._update_self, Retry("manager_not_updated", SEAL_RETRY_SECONDS))
        await loop.run(self.store.watch(Cluster, Node))

    async def _update_self(self) -> Result:
        """Update this node's keys, roots, known managers and election timeout from the store."""
        node_id = self._identity.node_id
        self._learn(self.peers())
        is_sealed = await self._is_sealed()
        view = self.store.view()
        if view.cluster is not None:
            ticks = min(view.cluster.spec.raft_election_tick, ELECTION_TICKS_MAX)
            self.raft.set_election_ticks(ticks)
            roots = root_certificates_pem(view.cluster).encode()
            if roots != self._credentials.source().roots_pem:
                self._trust(roots)
        node = view.nodes.get(node_id)
        if node is not None and self.store.term and self._rotator.must_renew(node):
            self._hurry_renewal()
        return IDLE if is_sealed else SEAL_RETRY_SECONDS

    async def _is_sealed(self) -> bool:
        """Encrypt the keys if the store has a cluster; without a quorum this has to wait."""
        if self.store.view().cluster is None:
            return True
        try:
            await self.seal()
        except SwarmError as error:
            log.warning("keys_not_sealed", reason=error.message)
            return False
        return True

    async def seal(self) -> None:
        """Encrypt the keys on this disk with the cluster's unlock key."""
        await self.membership.seal_keys()
        # The old TLS key could be read by anybody with access to this disk, so it is replaced.
        if await self.membership.replace_exposed_tls_key(self._credentials, get_world().secure_rng):
            certificate = self._credentials.source().certificate_pem
            if certificate != self._exposed_certificate:
                # One call is enough: the renewal is repeated until it succeeds.
                self._exposed_certificate = certificate
                self._hurry_renewal()

    # ------------------------------------------------------------- node port

    async def open_node_port(self) -> None:
        """Open the node port, if it is not open.

        Raises:
            UnavailableError: the address cannot be listened on.
        """
        async with self._opening:
            if self._transport is not None:
                return
            connections = connect(
                self._identity.cluster_id, self._credentials.source, self._remotes, rng=self._rng
            )
            address = node_port_address(self._identity.advertise_addr)
            me, view = self._identity.node_id, self.store.view
            subscriber = connections.log_subscriber(
                is_leader=lambda: self.store.term != 0,
                own_subscribers=self.dispatcher.log_subscriptions,
            )
            logs = Collector(
                me, address, view, self.store.row_changed, rng=self._rng, subscriber=subscriber
            )
            connector = Connector(me, address, view, rng=self._rng, subscriber=subscriber)
            from manager.dispatcher.hosting.host import SessionHost  # noqa: PLC0415 -- only now

            host = SessionHost(
                self.store,
                self.dispatcher,
                own_id=me,
                leader_id=self.leader_node_id,
                connect=lambda leader: connections.uplink(
                    ManagerPeer(leader, self.leader_node_port())
                ),
                clock=self._clock,
            )
            self._transport, gate = await connections.listen(
                node_port_address(self._identity.listen_addr),
                me=self._identity.node_id,
                address=address,
                member=self.raft,
                served=self._served(logs, connector, host),
                clock=self._clock,
            )
            self.logs, self.connector = logs, connector
            self.raft.connect(cast("RaftTransport", self._transport))
            self._supervisor.start("log requests", logs.run)
            self._supervisor.start("hosted sessions", host.run)
            self._supervisor.start("callers", gate.run)
            log.info("node_port_opened", address=node_port_address(self._identity.listen_addr))

    def _served(self, logs: Collector, connector: Connector, host: SessionHost) -> Served:
        return Served(
            authority=self.authority,
            dispatcher=host,
            group=self,
            readings=logs,
            offers=connector,
            subscribers=self.dispatcher.log_subscriptions,
            leader=self.leader_node_port,
            is_heard=self.is_heard,
            is_promoted=self._is_promoted,
            store=lambda: self.store,
            knows_members=self.knows_members,
            managers=self.peers,
        )

    def suggest_address(self, peer: ManagerPeer) -> None:
        """Try this address if the peer is a member to which there is no connection."""
        if self._transport is not None:
            self._transport.suggest_address(peer.node_id, peer.address)

    def awaits_others(self, node_id: NodeID) -> bool:
        """Tell whether this member is connected, but too few others are for a quorum."""
        voters = [NodeID(one.node_id) for one in self.raft.membership.members if one.is_voter]
        connected = sum(map(self._is_connected, voters))
        return self._is_connected(node_id) and connected <= len(voters) // 2

    def _is_connected(self, node_id: NodeID) -> bool:
        transport = self._transport
        return node_id == self.node_id or (transport is not None and transport.reachable(node_id))

    def credentials_changed(self) -> None:
        """Use the new certificate for the connections to other managers."""
        if self._transport is not None:
            self._transport.refresh_credentials()

    def credentials_for(self, hosts: Sequence[str]) -> Credentials | None:
        """Issue this manager a certificate for names or addresses at which clients reach it.

        The node's advertised and public addresses are added to others, since network address
        translation may hide them.
        """
        advertised = split_port(self._identity.advertise_addr, "advertise address")[0]
        if all(ip_of(host) is not None for host in hosts):
            node = self.store.view().nodes.get(self.node_id)
            public = list_public_addresses(node) if node else ()
            hosts = tuple(dict.fromkeys((*hosts, advertised, *public)))
        return self.authority.credentials_for(hosts)

    async def issue_for_join(
        self,
        token: str,
        csr_pem: bytes,
        *,
        hostname: str,
        availability: NodeAvailability,
        address: str,
        data_path: str | None = None,
        can_encrypt: bool,
    ) -> Issued:
        """Admit a node with a join token; see `CertificateAuthority.issue_for_join`."""
        joined = await self.authority.issue_for_join(
            token,
            csr_pem,
            hostname=hostname,
            availability=availability,
            address=address,
            data_path=data_path,
            can_encrypt=can_encrypt,
        )
        if self._transport is None:
            # On a slow machine this takes seconds, in which the manager has to go on.
            await asyncio.to_thread(_load_connections)
        await self.open_node_port()
        return joined

    async def admit(
        self, node_id: NodeID, address: str, api_address: str, feature_level: int = FEATURE_LEVEL
    ) -> Admission:
        """Add a manager to the group as a learner, or store its new address.

        Args:
            node_id: the manager's ID.
            address: of its node port.
            api_address: of its API port.
            feature_level: the highest level that it knows.

        Raises:
            PreconditionError: its swarmd is too old for the cluster.
            NotLeaderError: another manager leads.
            RemovedError: there is no such node.
            DeniedError: the node is no manager, or is to be demoted.
            SwarmError: as `RaftNode.add_learner`.
        """
        if not self.store.term:
            # First of all, because this manager may not yet know all committed changes.
            raise NotLeaderError(self.leader_node_port())

        def check() -> None:
            # The newest state, with uncommitted entries: a demotion that precedes this change in
            # the log counts. It may never be committed, so the error only says that the role is not
            # certain.
            try:
                check_candidate(self.store.head(), node_id)
            except SwarmError as error:
                raise UnavailableError(f"{error.message}; try again") from error

        await self.store.update(lambda tx: check_candidate(tx, node_id))
        check_node_level(node_id, feature_level, self.store.head().feature_level)
        known = {member.node_id: member.address for member in self.raft.membership.members}
        if known.get(node_id, address) != address:
            await self.raft.change_address(node_id, address)
        member_id = await self.raft.add_learner(node_id, address, check=check)
        # The row is written last, so that the group has already changed when others see the row.
        unlock_key = await self.store.update(lambda tx: _note_addresses(tx, node_id, api_address))
        return Admission(member_id, self.raft.membership.members, unlock_key)

    async def withdraw(self, node_id: NodeID) -> None:
        """Remove the row and the member of a node that was let in but could not start.

        Raises:
            NotLeaderError: another manager leads.
            ConflictError: the node has already worked.
        """
        await self.store.update(lambda tx: _refuse_begun(tx, node_id))
        await self.raft.remove(node_id)

        def forget(tx: Transaction) -> None:
            node = _refuse_begun(tx, node_id)
            if node is None:
                return
            tx.delete(Node, node_id)
            cluster = tx.require_cluster()
            removed = with_removed(cluster, node, now=tx.now)
            tx.update(msgspec.structs.replace(cluster, removed_nodes=removed))

        await self.store.update(forget)
        log.info("join_withdrawn", node_id=node_id)

    async def dismiss(self, node_id: NodeID) -> None:
        """Remove a manager from the group at its own request; it must still be a manager.

        Raises:
            NotLeaderError: another manager leads.
            RemovedError, DeniedError: as `check_row`.
            SwarmError: as `RaftNode.remove`.
        """
        await self.store.update(lambda tx: check_row(tx, node_id, as_manager=True, is_newest=True))
        await self.raft.remove(node_id)

    # --------------------------------------------------------------- queries

    async def examine(self, node_id: NodeID, examination: Examination) -> ExaminationResult:
        """Let a node examine something; see `Dispatcher.examine`."""
        return await self.dispatcher.examine(node_id, examination)

    async def check_cluster(self) -> Sequence[Check]:
        """Check the cluster and all its nodes.

        Raises:
            NotLeaderError: another manager leads.
        """
        from manager.dispatcher.overload.checks import check_heartbeat  # noqa: PLC0415 -- late
        from manager.doctor.checkup import check_cluster  # noqa: PLC0415 -- late

        view = await self.store.newest()
        voters = [row for row in self.raft.status() if row.is_voter]
        reachable = {NodeID(row.node_id) for row in voters if row.is_reachable}
        checks = await check_cluster(
            view,
            self.doctor,
            examine=self.dispatcher.examine,
            has_session=self.dispatcher.has_session,
            quorum=(len(reachable), len(voters)),
            reachable_voters=reachable,
            unreachable_voters={NodeID(row.node_id) for row in voters} - reachable,
            clock=self._clock,
        )
        period = self.dispatcher.heartbeat_seconds
        return [*check_heartbeat(view.require_cluster().spec, period), *checks]

    def knows_members(self) -> bool:
        """Tell whether the store has applied the entry with the newest membership.

        If so, each member has the role of a manager in its row: a node gets that role before it
        becomes a member, and keeps it until it is no member any more.
        """
        if self.store.term:
            return True
        view = self.store.view()
        return (
            not self.raft.is_newcomer
            and view.cluster is not None
            and self.store.applied_index >= self.raft.membership_index
        )

    def is_heard(self, node_id: NodeID) -> bool:
        """Tell whether the log accepts a node's messages: it must be a member and a manager."""
        if not self.raft.is_allowed(node_id):
            return False
        if not self.knows_members():
            return True
        node = self.store.view().nodes.get(node_id)
        return node is not None and node.role is NodeRole.MANAGER

    def _is_promoted(self, context: Calls) -> bool:
        """Look at a caller's certificate only while no known member leads."""
        return not self.raft.hears_leader and was_promoted(self.store.view(), context)

    def knows_address(self, node_id: NodeID, address: str, api_address: str) -> bool:
        """Tell whether the group and the store have these addresses of a manager."""
        node = self.store.view().nodes.get(node_id)
        status = node.manager_status if node is not None else None
        return (
            status is not None
            and status.addr == api_address
            and any(
                (member.node_id, member.address) == (node_id, address)
                for member in self.raft.membership.members
            )
        )

    def peers(self, *, has_learners: bool = False) -> tuple[ManagerPeer, ...]:
        """List the managers that agents may use, this one included; none if they are not known."""
        if self.raft.is_newcomer:
            return ()
        return tuple(
            ManagerPeer(NodeID(member.node_id), self._locate(member.node_id) or member.address)
            for member in self.raft.membership.members
            if member.node_id and (member.is_voter or has_learners)
        )

    def _locate(self, node_id: str) -> str:
        """Return the node port of another member, which may have moved before the log says so."""
        return "" if self._transport is None else self._transport.get_address(NodeID(node_id))

    def leader_node_id(self) -> NodeID:
        """Return the leader's node ID, as far as this manager knows; "" if there is no leader."""
        return NodeID(self.raft.leader_node_id)

    def leader_node_port(self) -> str:
        """Return the address of the leader's node port; "" if it is not known."""
        for member in self.raft.status():
            if member.is_leader:
                return self._locate(member.node_id) or member.address
        return ""

    def api_address_of(self, node_id: NodeID) -> str:
        """Return the address of a manager's API port; "" if it is not known."""
        node = self.store.view().nodes.get(node_id)
        if node is None or node.manager_status is None:
            return ""
        return node.manager_status.addr

    async def is_locked(self, node_id: NodeID) -> bool:
        """Tell whether another manager waits for the unlock key: it shows no node's certificate."""
        if not (address := self.api_address_of(node_id)):
            return False
        try:
            if (shown := await certificate_at(address, unverified_context())) is not None:
                read_identity(shown)
        except DeniedError:
            return True
        except (ssl.SSLError, TimeoutError) as error:
            log.debug("manager_not_probed", node_id=node_id, error=reason_of(error))
        return False

    def _unreachable(self) -> frozenset[NodeID]:
        """Return the managers to which the log has no connection."""
        return frozenset(
            NodeID(member.node_id) for member in self.raft.status() if not member.is_reachable
        )

    def manager_statuses(self) -> dict[NodeID, ManagerStatus]:
        """Describe the group's members as `node ls` shows them."""
        view = self.store.view()
        statuses = {}
        for member in self.raft.status():
            node = view.nodes.get(NodeID(member.node_id))
            known = node.manager_status if node is not None else None
            statuses[NodeID(member.node_id)] = ManagerStatus(
                is_leader=member.is_leader,
                reachability=Reachability.REACHABLE
                if member.is_reachable
                else Reachability.UNREACHABLE,
                addr=known.addr if known is not None else member.address,
            )
        return statuses

    @property
    def is_majority_lost(self) -> bool:
        """Whether this manager knows that there is no quorum, so that no change can succeed."""
        return self.raft.has_lost_majority

    def quorum(self) -> tuple[int, int, bool]:
        """Return how many voters are connected, how many exist, and whether a leader is known."""
        voters = [member for member in self.raft.status() if member.is_voter]
        has_leader = any(member.is_leader for member in voters)
        # Followers send each other nothing, but keep their connections open.
        is_following = has_leader and not self.store.term
        reachable = sum(
            member.is_reachable or (is_following and self._is_connected(NodeID(member.node_id)))
            for member in voters
        )
        return reachable, len(voters), has_leader


async def leave_group(request: Callable[[], Awaitable[object]], seconds_max: float) -> None:
    """Ask the leader to remove this node from the group; give up after a time."""
    try:
        async with asyncio.timeout(seconds_max):
            await request()
    except TimeoutError:
        log.warning("group_not_left", reason="no response", waited_seconds=seconds_max)
    except SwarmError as error:
        log.warning("group_not_left", reason=error.message)


def _refuse_begun(tx: Transaction, node_id: NodeID) -> Node | None:
    """Return the row of a node that has never worked; None if there is no such node.

    Raises:
        ConflictError: the node has already worked.
    """
    node = tx.nodes.get(node_id)
    if node is not None and node.status.state is not NodeState.UNKNOWN:
        raise ConflictError(
            f"node {node_id} is still active in the swarm: run swarm leave on it, then remove it"
        )
    return node


def _note_addresses(tx: Transaction, node_id: NodeID, api_address: str) -> str:
    """Store the address of the manager's API; return the cluster's unlock key."""
    # Checked again: the node may have been demoted in the meantime, and must not get the key then.
    check_candidate(tx, node_id)
    node = tx.nodes.get(node_id)
    assert node is not None
    if node.manager_status is None or node.manager_status.addr != api_address:
        # The leader's own agent has no connection, and so no address that could be seen.
        host = split_port(api_address, "address")[0]
        tx.update(
            msgspec.structs.replace(
                node,
                status=msgspec.structs.replace(node.status, addr=host),
                manager_status=ManagerStatus(reachability=Reachability.REACHABLE, addr=api_address),
            )
        )
    return tx.require_cluster().unlock_key
