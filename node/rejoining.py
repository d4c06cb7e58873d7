"""Keeps a node in its cluster when its own addresses change, or when it has lost its managers.

After a restore no former node knows the new manager, and managers that move together do not know
each other's addresses. The node keeps its ID, and with it its labels and the tasks that wait for
its volumes. A former manager of a restored cluster hears in its first session that it is a worker.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable

import structlog

from engine.interfaces.backend import RejoinRequest
from node.host.machine import machine_addresses
from node.parts import Parts
from node.statemachine import events as on
from node.statemachine.moving import change_addresses, locate
from node.statemachine.states import MOVABLE, State
from node.stored.copies import certificate_at
from node.stored.identity import Identity
from pki.contexts import client_context
from pki.identity import CertificateIdentity, read_identity
from proto.errors import ConflictError, DeniedError, InvalidError, SwarmError, UnavailableError
from proto.ids import ClusterID
from proto.parsing.address import ip_of, join_port, node_port_address, split_port
from proto.sessions.managers import ManagerPeer
from worker.agent import Agent

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

SESSION_SECONDS_MAX = 60.0
ADDRESS_SECONDS = 5.0
"""How often the machine's addresses are compared with the node's."""
_LOOK_SECONDS = 0.05
_ANEW = "join again instead: swarm leave --force, then swarm join"


async def watch_addresses(parts: Parts) -> None:
    """Follow the machine's addresses until cancelled; a node without a network has none."""
    while parts.managing.serve_tls is not None:
        await follow_addresses(parts)
        await asyncio.sleep(ADDRESS_SECONDS)


async def follow_addresses(parts: Parts) -> None:
    """Store the addresses that follow from the machine's. A node that opens does that itself."""

    def event() -> on.AddressesChanged | None:
        identity = parts.life.identity
        if identity is None or parts.life.state not in {State.WORKER, State.MANAGER}:
            return None
        return _locate(parts, identity)

    if parts.managing.serve_tls is None:
        return  # There is no network.
    try:
        await parts.driver.run(event)
    except SwarmError as error:
        log.warning("addresses_not_stored", error=error.message)


def _locate(parts: Parts, identity: Identity) -> on.AddressesChanged | None:
    found = locate(identity, machine_addresses(), parts.config.default_advertise_addr)
    if found == parts.life.identity:
        return None
    log.info("addresses_found", advertised=found.advertise_addr, data_path=found.data_path_addr)
    return on.AddressesChanged(identity=found)


async def rejoin(parts: Parts, request: RejoinRequest) -> None:
    """Take the addresses of the request, and use its manager; return when the node is connected.

    Raises:
        InvalidError: the request is empty, or has a text that is no address.
        DeniedError: no manager of this node's cluster is there, or it does not know this node.
        ConflictError: the node works with other managers.
        UnavailableError: the node is in no cluster, or the manager does not answer.
    """
    if request == RejoinRequest():
        raise InvalidError("specify a manager's HOST:PORT, or a new address of this node")
    address = request.address and await _resolved(request.address)
    identity, agent = parts.life.identity, parts.resources.agent
    if identity is None or agent is None:
        raise UnavailableError("this node is not part of a swarm: use swarm join")
    if parts.certificate.credentials is None:
        raise UnavailableError(f"this node's certificate cannot be read; {_ANEW}")
    peer = await _find_manager(parts, identity, agent, address) if address else None
    is_moving = request != RejoinRequest(address=request.address)
    if is_moving:
        await parts.driver.run(lambda: _change_addresses(parts, request))
    else:
        await follow_addresses(parts)
    if peer is not None and parts.managing.manager is not None:
        parts.managing.manager.suggest_address(peer)
    if peer is not None and not agent.has_session:
        parts.link.learn([peer])
    await _wait_connected(agent, lambda: _is_connected(parts, agent, peer))
    if is_moving and agent.has_session:
        await parts.link.switch.describe_now()


def _is_connected(parts: Parts, agent: Agent, peer: ManagerPeer | None) -> bool:
    manager, me = parts.managing.manager, parts.life.identity
    if manager is None or me is None:
        return agent.has_session
    if peer is not None and manager.awaits_others(peer.node_id):
        return True  # The command is still to be run on those.
    node_port = node_port_address(me.advertise_addr)
    return agent.has_session and manager.knows_address(me.node_id, node_port, me.advertise_addr)


def _change_addresses(parts: Parts, request: RejoinRequest) -> on.AddressesChanged | None:
    identity = parts.life.identity
    if identity is None or parts.life.state not in MOVABLE:
        raise UnavailableError("this node is changing its role or leaving: see swarm info")
    return _locate(parts, change_addresses(identity, request, machine_addresses()))


async def _find_manager(parts: Parts, me: Identity, agent: Agent, address: str) -> ManagerPeer:
    manager = await _manager_at(address, me.cluster_id, parts.certificate.source().roots_pem)
    if manager.node_id == me.node_id:
        raise ConflictError(f"{address} is this node: run the command on the other nodes")
    is_known = any(peer.node_id == manager.node_id for peer in parts.link.remotes.peers())
    if agent.has_session and not is_known:
        raise ConflictError(
            "this node is connected to a leader that does not know that manager, so two copies of "
            "the cluster are running: first stop swarmd on the former managers, or run swarm "
            "leave on them"
        )
    return ManagerPeer(manager.node_id, node_port_address(address))


async def _resolved(text: str) -> str:
    """Return `IP:port`, since the addresses of managers also go into the firewall's rules."""
    host, port = split_port(text, "the manager's address")
    if ip_of(host) is None:
        try:
            host = str((await asyncio.get_running_loop().getaddrinfo(host, port))[0][4][0])
        except (OSError, UnicodeError) as error:
            raise UnavailableError(f"cannot resolve {host}: specify an IP address") from error
    return join_port(host, port)


async def _manager_at(address: str, cluster_id: ClusterID, roots_pem: bytes) -> CertificateIdentity:
    context = client_context(roots_pem.decode("ascii"))
    stranger = DeniedError(
        f"{address} is not an unlocked manager with this node's cluster ID and root CA; if the "
        f"root CA was rotated after the backup, {_ANEW}"
    )
    try:
        shown = await certificate_at(address, context)
    except ssl.SSLError as error:
        raise stranger from error
    except TimeoutError:
        shown = None
    if shown is None:
        raise UnavailableError(
            f"no manager is responding at {address}: check the address and the firewall"
        )
    manager = read_identity(shown)
    if manager.cluster_id != cluster_id or not manager.is_manager:
        raise stranger
    return manager


async def _wait_connected(agent: Agent, is_connected: Callable[[], bool]) -> None:
    try:
        async with asyncio.timeout(SESSION_SECONDS_MAX):
            while not (is_connected() or agent.refusal):  # noqa: ASYNC110 -- several things change
                await asyncio.sleep(_LOOK_SECONDS)
    except TimeoutError:
        reason = "; ".join(agent.troubles()) or "check that the managers can reach its address"
        raise UnavailableError(
            f"this node has not reconnected yet and keeps retrying: {reason}"
        ) from None
    if agent.refusal:
        raise DeniedError(agent.refusal)
