"""Protects the ports of managers by rules of the firewall.

The rules depend on this manager's ports, on the addresses of the cluster's nodes, and on the other
managers, whose ports this node's containers must not reach. They are updated when the managers
change, and every few seconds for the nodes. If the kernel has no such rules, the node works without
them and `info` shows a warning. The API port then still limits connections itself, but the node
port does not.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache

import structlog

from manager.controllers.supervisor import Supervisor
from manager.store.tables import View
from node.stored.identity import Identity
from nodeport.access.validation import node_address
from overlay.hostfirewall.manager_port_rules import Protected
from overlay.hostfirewall.manager_ports import Firewall
from proto.errors import RuntimeFailedError
from proto.parsing.address import split_port
from proto.sessions.managers import ManagerPeer

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LOOK_SECONDS = 5.0


@lru_cache(1)
def protected_of(
    identity: Identity,
    peers: tuple[ManagerPeer, ...],
    nodes: frozenset[str],
    *,
    is_open_to_containers: bool,
) -> Protected:
    """Return what a node protects. Pure; the last results are cached, since this is called often.

    Args:
        identity: the node's.
        peers: the other managers that it knows.
        nodes: the addresses of the cluster's nodes, as far as it knows them.
        is_open_to_containers: whether containers may reach the ports.
    """
    host, port = split_port(identity.advertise_addr, "address")
    listening = split_port(identity.listen_addr, "address")[1]
    managers: set[tuple[str, int]] = set()
    members = {host, *nodes}
    for peer in peers:
        peer_host, node_port = split_port(peer.address, "address")
        managers |= {(peer_host, node_port), (peer_host, node_port - 1)}
        members.add(peer_host)
    ports: tuple[int, ...] = ()
    if identity.role == "manager":
        # The node port is the next one.
        ports = (listening, listening + 1)
        managers |= {(host, port), (host, port + 1)}
    return Protected(
        ports=ports,
        members=tuple(sorted(_addresses(members))),
        managers=tuple(
            sorted((address, number) for name, number in managers for address in _addresses([name]))
        ),
        is_open_to_containers=is_open_to_containers,
        # Until a restarted manager has read its state, the host's firewall would drop the workers.
        keeps_members=bool(ports) and not nodes,
    )


def _addresses(names: Iterable[str]) -> Iterable[str]:
    """Yield the texts that are addresses, without the scope of link-local ones."""
    for name in names:
        address = node_address(name, "").partition("%")[0]
        if address:
            yield address


State = Callable[[], tuple[Identity | None, Sequence[ManagerPeer], View | None]]


class PortProtection:
    """Keeps the firewall's rules up to date.

    Attributes:
        warning: why the ports are not protected; "" while they are.
    """

    def __init__(self, state: State) -> None:
        """Begin without a firewall; the simulator never calls `use`.

        Args:
            state: returns the node's identity, the other managers, and the store's view if there is
                one.
        """
        self.warning = ""
        self._state = state
        self._supervisor = Supervisor()
        self._firewall: Firewall | None = None
        self._is_open_to_containers = False
        self._again = asyncio.Event()

    def use(self, firewall: Firewall, *, is_open_to_containers: bool) -> None:
        """Use this firewall from now on."""
        self._firewall = firewall
        self._is_open_to_containers = is_open_to_containers

    def open_to_containers(self, *, is_open: bool) -> None:
        """Set whether containers can reach the ports."""
        self._is_open_to_containers = is_open
        self.look_again()

    def look_again(self) -> None:
        """Update the rules soon, because the managers may have changed."""
        self._again.set()

    def start(self) -> None:
        """Start to keep the rules up to date, until `stop`, unless this was started already."""
        if not self._supervisor.is_running("protection"):
            self._supervisor.start("protection", self._run)

    async def stop(self) -> None:
        """Stop updating the rules, and leave them as they are."""
        await self._supervisor.stop()

    async def _run(self) -> None:
        while self._firewall is not None:
            self._again.clear()  # What changes from now on needs another round.
            await self.protect()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(LOOK_SECONDS):
                    await self._again.wait()

    async def protect(self) -> None:
        """Set the rules, before the ports are opened. A failure is shown as a warning."""
        identity, peers, view = self._state()
        if self._firewall is None or identity is None:
            return
        wanted = protected_of(
            identity,
            tuple(peers),
            frozenset(node.status.addr for node in view.nodes) if view is not None else frozenset(),
            is_open_to_containers=self._is_open_to_containers,
        )
        try:
            await self._firewall.protect(wanted)
        except RuntimeFailedError as error:
            warning = (
                "WARNING: this node does not limit connections to its swarm ports, and containers "
                f"can reach them: {error.message}"
            )
            if warning != self.warning:
                log.warning("ports_not_protected", error=error.message)
            self.warning = warning
        else:
            if self.warning:
                log.info("ports_protected")
            self.warning = ""

    async def remove(self) -> None:
        """Remove the rules, because the node is in no swarm."""
        if self._firewall is not None:
            try:
                await self._firewall.remove()
            except RuntimeFailedError as error:
                log.warning("port_rules_not_removed", error=error.message)
        self.warning = ""
