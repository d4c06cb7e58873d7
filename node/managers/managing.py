"""Opens and closes this node's manager: its log, the `Manager`, and the API for other nodes."""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Protocol

import structlog

from disk.files import Files
from manager.controllers.supervisor import Supervisor
from node.connection.certificate import NodeCertificate
from node.connection.link import LeaderLink
from node.managers.protection import PortProtection
from node.managers.web import WebKeeper, keep_credentials
from node.settings.config import DaemonConfig
from node.stored.identity import Identity
from nodeport.admission import Admission
from pki.credentials import NodeCredentials
from pki.identity import Credentials
from pki.kek import Kek
from proto.clock import Clock
from proto.errors import SwarmError
from proto.parsing.address import node_port_address
from proto.world import draw_secret
from raft.settings import Settings

if TYPE_CHECKING:
    from manager.controllers.context import Services
    from node.managers.manager import Manager
    from node.managers.membership import Founding, ManagerMembership, NewCluster

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# How long a manager that leaves waits until the others have removed it from the group.
LEAVE_SECONDS_MAX = 5.0
ADDRESS_RETRY_SECONDS = 1.0
_CONFIRM_RETRY_SECONDS_MAX = 30.0


class TlsListener(Protocol):
    """A server of the API with TLS."""

    async def close(self) -> None:
        """Stop."""

    def reload(self) -> None:
        """Use the present certificate from now on."""


ServeTls = Callable[[str, Callable[[], Credentials]], Awaitable[TlsListener]]
"""Starts a server of the API on an address; the function returns the credentials to present."""


class Managing:
    """The node's manager. Only one log can be open at a time; call `stop` before the next.

    Attributes:
        manager: the manager that uses the open log, as soon as it can be called.
        serve_tls: starts the API server; set by the program. Without it, as in the simulator, other
            nodes cannot reach this one.
        web: keeps the HTTPS port; set by the program.
    """

    def __init__(
        self,
        config: DaemonConfig,
        certificate: NodeCertificate,
        link: LeaderLink,
        protection: PortProtection,
        *,
        broke: Callable[[Manager], None],
        expelled: Callable[[], None],
        clock: Clock,
        rng: random.Random,
        files: Files | None,
        services: Services | None = None,
    ) -> None:
        """Begin without a manager.

        Args:
            config: the daemon's settings.
            certificate: this node's.
            link: the other managers.
            protection: the firewall's rules for the ports, which are set before the ports are
                opened.
            broke: is called once if the manager's store fails.
            expelled: is called when this manager finds that the group has let it go.
            clock: the time, for the log and the manager.
            rng: for the log and the manager.
            files: the disk.
            services: for the manager's controllers, which do not run without them.
        """
        self._config = config
        self._services = services
        self._certificate = certificate
        self._link = link
        self._protection = protection
        self._broke = broke
        self._expelled = expelled
        # Whether the group has given this node another number, as it had removed the former member.
        self._is_replaced = False
        self._session_heard = asyncio.Event()
        self._clock = clock
        self._rng = rng
        self._files = files
        self._settings = Settings(
            tick_seconds=config.raft_tick_seconds, has_lease_reads=config.has_lease_reads
        )
        self._membership: ManagerMembership | None = None
        self._listener: TlsListener | None = None
        self._supervisor = Supervisor()
        # The unlock key that opened the log last, if it is not stored beside the log.
        self._key: Kek | None = None
        self.manager: Manager | None = None
        self.serve_tls: ServeTls | None = None
        self.web: WebKeeper | None = None

    # --- the log ---

    async def create(self, new: NewCluster) -> Founding:
        """Create a log with a new cluster."""
        assert self._membership is None
        self._membership, founding = await _membership_type().create(
            self._config.raft_dir,
            new,
            clock=self._clock,
            rng=self._rng,
            settings=self._settings,
            files=self._files,
        )
        return founding

    async def join(self, identity: Identity, admission: Admission) -> None:
        """Create an empty log for a member that the leader has admitted."""
        assert self._membership is None
        if self.serve_tls is not None:
            # On a slow machine this takes longer than a promoted worker may go without heartbeats.
            await asyncio.to_thread(_load_manager)
        self._membership = await _membership_type().join(
            self._config.raft_dir,
            admission,
            node_id=identity.node_id,
            address=node_port_address(identity.advertise_addr),
            clock=self._clock,
            rng=self._rng,
            settings=self._settings,
            files=self._files,
        )

    async def open(self, identity: Identity, key: Kek | None) -> None:
        """Open the log, with the key that opened it last if none is given.

        Raises:
            LockedError: the keys are encrypted, and no unlock key is known.
            InvalidError: the unlock key is wrong.
            SwarmError: the stored state cannot be used.
        """
        assert self._membership is None
        self._membership = await _membership_type().open(
            self._config.raft_dir,
            self._key if key is None else key,
            node_id=identity.node_id,
            address=node_port_address(identity.advertise_addr),
            peers=self._link.members(),
            clock=self._clock,
            rng=self._rng,
            settings=self._settings,
            files=self._files,
        )

    async def force(self, identity: Identity) -> None:
        """Remove all other members from the configuration of the closed log."""
        assert self._membership is None
        await asyncio.to_thread(self._force, identity)

    def _force(self, identity: Identity) -> None:
        from raft.keys import KeyRing  # noqa: PLC0415 -- late
        from raft.node import force_cluster_of_one  # noqa: PLC0415 -- a worker never loads it

        keys = KeyRing.open(
            self._config.raft_dir, self._key, rng_bytes=draw_secret, files=self._files
        )
        try:
            force_cluster_of_one(
                self._config.raft_dir,
                keys,
                node_id=identity.node_id,
                address=node_port_address(identity.advertise_addr),
                rng=self._rng,
                files=self._files,
            )
        finally:
            keys.close()

    def forget_key(self) -> None:
        """Forget the unlock key, since its log was removed."""
        self._key = None

    @property
    def is_expelled(self) -> bool:
        """Whether the managers' group has removed the member that works here."""
        return self.manager is not None and (self.manager.raft.is_removed or self._is_replaced)

    @property
    def web_warning(self) -> str:
        """Why the HTTPS port is not open although it is enabled; otherwise ""."""
        return "" if self.web is None else self.web.state.warning

    @property
    def web_port(self) -> int:
        """The open HTTPS port; 0 if there is none."""
        return 0 if self.web is None else self.web.state.port

    @property
    def tls_key(self) -> Kek | None:
        """The key that encrypts this node's TLS key; None while no log is open."""
        return None if self._membership is None else self._membership.tls_key

    def open_credentials(self) -> NodeCredentials:
        """Open the stored certificate; blocks. A manager's private key needs the open log."""
        directory = self._config.certificates_dir
        if self._membership is None:
            return NodeCredentials.open(directory, None, files=self._files)
        return self._membership.open_credentials(directory, self._files)

    # --- at work ---

    async def serve(self, identity: Identity) -> Manager:
        """Start the manager with the open log.

        Raises:
            UnavailableError: an address cannot be listened on, or the certificate has expired.
        """
        membership = self._membership
        assert membership is not None
        self._is_replaced = False
        credentials = self._certificate.open_credentials()
        from node.managers.manager import Manager  # noqa: PLC0415 -- a worker never loads it

        manager = self.manager = Manager(
            membership,
            credentials,
            identity,
            self._link.remotes,
            switch=self._link.switch,
            hurry_renewal=self._certificate.hurry,
            follow=self._link.follow,
            trust=self._certificate.trust,
            learn=self._link.learn,
            clock=self._clock,
            rng=self._rng,
        )
        if self.serve_tls is not None:
            await self._stop_listener()  # the listener of a locked manager
            await self._protection.protect()
            self._listener = await self.serve_tls(identity.listen_addr, credentials.source)
        self._link.learn(manager.peers())
        await self._certificate.renew_ended()
        await manager.start()
        self._protection.look_again()  # The nodes' addresses are known now.
        self._supervisor.start("store watch", lambda: self._watch(manager))
        if self.serve_tls is not None:
            self._supervisor.start("address", lambda: self._tell_address(identity, manager))
            self._supervisor.start("membership", lambda: self._watch_member(identity, manager))
            self._start_controllers(manager)
        if (web := self.web) is not None:
            store = manager.store
            self._supervisor.start("https port", lambda: web.run(store, identity.listen_addr))
            self._supervisor.start("credentials", lambda: keep_credentials(store, self._clock))
        return manager

    def _start_controllers(self, manager: Manager) -> None:
        from manager.controllers import context, runner, table  # noqa: PLC0415 -- not on workers

        if self._services is not None:
            shared = context.Context(manager, self._services, self._clock)
            runner.start_controllers(table.CONTROLLERS, shared, self._supervisor)

    async def _watch(self, manager: Manager) -> None:
        await manager.store.broken.wait()
        log.error("membership_broken", reason=manager.raft.failure)
        self._broke(manager)

    async def _tell_address(self, identity: Identity, manager: Manager) -> None:
        """Report this manager's new address to the leader, until that succeeds."""
        from manager.reconciler.loop import Reconciler, Retry  # noqa: PLC0415 -- not on workers
        from manager.reconciler.schedule import DONE, Result  # noqa: PLC0415 -- not on workers

        address = node_port_address(identity.advertise_addr)

        async def report() -> Result:
            if manager.knows_address(identity.node_id, address, identity.advertise_addr):
                return DONE
            if manager.store.term:
                await manager.admit(identity.node_id, address, identity.advertise_addr)
                return ADDRESS_RETRY_SECONDS
            is_member = await self._confirm_member(identity, manager)
            return ADDRESS_RETRY_SECONDS if is_member else DONE

        loop = Reconciler(report, Retry("address_not_told", ADDRESS_RETRY_SECONDS))
        # The leader's row may not have arrived here since the join.
        await loop.run(delay_seconds=ADDRESS_RETRY_SECONDS)

    def note_session(self) -> None:
        """Note a message of the leader to this node's agent, which shows that there is one."""
        self._session_heard.set()

    async def _watch_member(self, identity: Identity, manager: Manager) -> None:
        """Ask for this manager's place in the group if only its agent hears from a leader.

        The log of a manager that was away while it was demoted and promoted again still lists it,
        and the group sends it nothing that would say otherwise.
        """
        from manager.reconciler.loop import Reconciler, Retry  # noqa: PLC0415 -- not on workers
        from manager.reconciler.schedule import DONE, Result  # noqa: PLC0415 -- not on workers

        async def confirm() -> Result:
            if not manager.leader_node_id():
                await self._confirm_member(identity, manager)
            return DONE

        retry = Retry(
            "membership_not_confirmed", ADDRESS_RETRY_SECONDS, _CONFIRM_RETRY_SECONDS_MAX, "info"
        )
        while await self._session_heard.wait():
            self._session_heard.clear()
            # By then a member has heard the leader, or has given up a former one.
            await Reconciler(confirm, retry).run(delay_seconds=3 * manager.raft.election_seconds)

    async def _confirm_member(self, identity: Identity, manager: Manager) -> bool:
        """Tell whether the leader knows this member; if not, have the node join the group again."""
        admission = await self._link.ask_to_be_admitted(identity)
        if admission.member_id == manager.raft.member_id:
            return True
        # It was demoted and promoted again before the group had told it.
        log.warning("membership_replaced", member_id=admission.member_id)
        self._is_replaced = True
        self._expelled()
        return False

    async def serve_locked(self, identity: Identity) -> None:
        """Answer nodes that want to join that this manager is locked.

        The certificate is a temporary one, since the manager's own private key is encrypted.
        """
        from engine.internode.tls import throwaway_credentials  # noqa: PLC0415 -- late

        if self.serve_tls is None:
            return
        credentials = throwaway_credentials(self._clock.wall())
        await self._protection.protect()
        try:
            self._listener = await self.serve_tls(identity.listen_addr, lambda: credentials)
        except SwarmError as error:
            log.warning("api_not_served", error=error.message)

    async def stop(self) -> None:
        """Stop the manager and close the log, as far as they are open."""
        await self._supervisor.stop()
        await self._stop_listener()
        manager, self.manager = self.manager, None
        membership, self._membership = self._membership, None
        if membership is None:
            return
        self._key = membership.unlock_key()
        try:
            await (membership if manager is None else manager).close()
        except SwarmError as error:
            # The disk has failed; acknowledged entries had been synced before.
            log.warning("membership_not_closed", error=error.message)

    async def _stop_listener(self) -> None:
        listener, self._listener = self._listener, None
        if listener is not None:
            await listener.close()

    async def leave_group(self) -> None:
        """Have the other managers remove this one from the group, if that leaves a quorum."""
        manager = self.manager
        assert manager is not None
        await manager.hand_over_images()
        if manager.store.term:
            with contextlib.suppress(SwarmError):
                await manager.raft.transfer_leadership()
        from node.managers.manager import leave_group  # noqa: PLC0415 -- a worker never loads it

        await leave_group(self._link.connections().leader.leave_group, LEAVE_SECONDS_MAX)

    # --- the certificate ---

    def certificate_changed(self) -> None:
        """Use the new certificate for all servers and connections."""
        if self.manager is not None:
            self.manager.credentials_changed()
        if self._listener is not None:
            self._listener.reload()
        if self.web is not None:
            self.web.reload()

    async def sign(self, identity: Identity, csr_pem: bytes) -> tuple[bytes, bytes]:
        """Have the authority, which works on the leader, sign a request."""
        manager = self.manager
        if manager is not None and manager.store.term:
            return await manager.authority.renew(identity.node_id, csr_pem)
        if manager is not None and self._certificate.problem():
            # Other nodes refuse this one, and perhaps there is no leader because of that.
            return await manager.authority.issue_for_itself(identity.node_id, csr_pem)
        return await self._link.connections().leader.renew(csr_pem)


def _load_manager() -> None:
    import node.managers.manager  # noqa: F401, PLC0415 -- a worker never loads it


def _membership_type() -> type[ManagerMembership]:
    from node.managers.membership import ManagerMembership  # noqa: PLC0415 -- a worker never loads it

    return ManagerMembership
