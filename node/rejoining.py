"""Leads a node that has lost its managers to another manager of the same cluster.

After a restore no former node knows the new manager. The node keeps its ID, and with it its labels
and the tasks that wait for its volumes. A former manager hears in its first session that it is a
worker now.
"""

from __future__ import annotations

import asyncio
import ssl

from node.parts import Parts
from node.stored.copies import certificate_at
from pki.contexts import client_context
from pki.identity import CertificateIdentity, read_identity
from proto.errors import ConflictError, DeniedError, UnavailableError
from proto.ids import ClusterID
from proto.parsing.address import ip_of, join_port, node_port_address, split_port
from proto.sessions.managers import ManagerPeer
from worker.agent import Agent

SESSION_SECONDS_MAX = 60.0
_LOOK_SECONDS = 0.05
_ANEW = "join again instead: swarm leave --force, then swarm join"


async def rejoin(parts: Parts, text: str) -> None:
    """Use the manager whose API has the address `text`; return when it has opened a session.

    Raises:
        InvalidError: the text is no address.
        DeniedError: no manager of this node's cluster is there, or it does not know this node.
        ConflictError: the node works with other managers.
        UnavailableError: the node is in no cluster, or the manager does not answer.
    """
    address = await _resolved(text)
    identity, agent = parts.life.identity, parts.resources.agent
    if identity is None or agent is None:
        raise UnavailableError("this node is not part of a swarm: use swarm join")
    if parts.certificate.credentials is None:
        raise UnavailableError(f"this node's certificate cannot be read; {_ANEW}")
    manager = await _manager_at(address, identity.cluster_id, parts.certificate.source().roots_pem)
    if manager.node_id == identity.node_id:
        raise ConflictError(f"{address} is this node: run the command on the other nodes")
    if agent.has_session:
        if any(peer.node_id == manager.node_id for peer in parts.link.remotes.peers()):
            return
        raise ConflictError(
            "this node is connected to a leader that does not know that manager, so two copies of "
            "the cluster are running: first stop swarmd on the former managers, or run swarm "
            "leave on them"
        )
    parts.link.learn([ManagerPeer(manager.node_id, node_port_address(address))])
    await _session_opened(agent)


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


async def _session_opened(agent: Agent) -> None:
    try:
        async with asyncio.timeout(SESSION_SECONDS_MAX):
            while not (agent.has_session or agent.refusal):  # noqa: ASYNC110 -- two things change
                await asyncio.sleep(_LOOK_SECONDS)
    except TimeoutError:
        raise UnavailableError(
            f"this node has not reconnected yet and keeps retrying: {'; '.join(agent.troubles())}"
        ) from None
    if agent.refusal:
        raise DeniedError(agent.refusal)
