"""The routes /join/v1, by which a machine becomes a node of the cluster.

They are the only routes of the API port that need no manager's certificate. The root certificate is
public. The joining machine compares it with the digest in its join token, and sends the token only
to a server that has proved by a certificate of this root that it is a manager.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import override

import msgspec
from aiohttp import web

from engine.consistency.attempts import Kind
from engine.convert.wire import decoded
from engine.gate.nodes import lookup_node
from engine.gate.route import Audience, Body, Doc, Place, Route
from engine.gate.targets import (
    SWARM,
    created,
    in_query,
)
from engine.http.requests import PEERS, backend_of, json_body, json_response, once_per_request
from engine.interfaces.peers import Joined
from engine.nodes.forwarding.access import JOIN_BYTES_MAX, STAND_IN_PATH, WITHDRAW_PATH
from nodeport.access.validation import node_address
from proto.errors import UnavailableError
from proto.ids import NodeID, TaskID
from proto.objects import NodeAvailability, NodeRole
from proto.sessions.managers import ManagerPeer

CSR_BYTES_MAX = 8 * 1024


class WireCertificateRequest(msgspec.Struct, frozen=True):
    """The request of a machine that wants to join."""

    token: str = ""
    csr: str = ""
    hostname: str = ""
    availability: NodeAvailability = NodeAvailability.ACTIVE
    address: str = ""
    data_path_addr: str | None = None
    can_encrypt: bool = False

    @override
    def __repr__(self) -> str:
        """Hide the token."""
        return f"WireCertificateRequest(hostname={self.hostname!r})"


class WirePeer(msgspec.Struct, frozen=True, rename="pascal"):
    """A manager, with one of its addresses."""

    node_id: str
    addr: str


class WireJoined(msgspec.Struct, frozen=True, rename="pascal"):
    """The answer to a machine that has joined."""

    node_id: str
    cluster_id: str
    role: str
    certificate: str
    roots: str
    managers: tuple[WirePeer, ...] = ()
    api_managers: tuple[WirePeer, ...] = ()


async def root(request: web.Request) -> web.StreamResponse:
    """Return the cluster's root certificate, whose digest is in the join tokens."""
    cluster = backend_of(request).control().cluster.get()
    return web.Response(text=cluster.root_ca_certificate_pem, content_type="application/x-pem-file")


@once_per_request
async def _request_in(request: web.Request) -> WireCertificateRequest:
    return decoded(await json_body(request), WireCertificateRequest)


async def certificate(request: web.Request) -> web.StreamResponse:
    """Admit a machine to the cluster, and issue its certificate."""
    wire = await _request_in(request)
    peers = request.app[PEERS]
    if peers is None:
        raise UnavailableError("this daemon does not accept joining nodes")
    joined = await peers.issue_for_join(
        wire.token,
        wire.csr.encode(),
        hostname=wire.hostname,
        availability=wire.availability,
        address=node_address(wire.address, request.remote or ""),
        data_path=wire.data_path_addr,
        can_encrypt=wire.can_encrypt,
    )
    return json_response(msgspec.to_builtins(_to_wire(joined)), 201)


async def withdraw(request: web.Request) -> web.StreamResponse:
    """Remove the calling node, which has joined but cannot begin to work."""
    peers = request.app[PEERS]
    if peers is None:
        raise UnavailableError("this daemon does not accept joining nodes")
    await peers.withdraw(NodeID(request.query.get("id", "")))
    return web.Response()


class _WireStandIn(msgspec.Struct, frozen=True, rename="pascal"):
    """A heartbeat for a daemon that restarts, with the tasks whose containers have exited."""

    ended: tuple[str, ...] = ()


class _WireNeeded(msgspec.Struct, frozen=True, rename="pascal"):
    """Whether the stand-in has to go on."""

    is_needed: bool


async def stand_in(request: web.Request) -> web.StreamResponse:
    """Take a heartbeat for the calling node while its daemon restarts."""
    wire = decoded(await json_body(request), _WireStandIn)
    peers = request.app[PEERS]
    if peers is None:
        raise UnavailableError("this daemon has no other nodes")
    node_id, ended = NodeID(request.query.get("id", "")), frozenset(map(TaskID, wire.ended))
    return json_response(_WireNeeded(await peers.stand_in(node_id, ended)))


def _to_wire(joined: Joined) -> WireJoined:
    return WireJoined(
        node_id=joined.node_id,
        cluster_id=joined.cluster_id,
        role="manager" if joined.role is NodeRole.MANAGER else "worker",
        certificate=joined.certificate_pem.decode("ascii"),
        roots=joined.roots_pem.decode("ascii"),
        managers=_peers(joined.managers),
        api_managers=_peers(joined.api_managers),
    )


def _peers(managers: Iterable[ManagerPeer]) -> tuple[WirePeer, ...]:
    return tuple(WirePeer(manager.node_id, manager.address) for manager in managers)


_SMALL = Body(bytes_max=JOIN_BYTES_MAX)
_OWN_NODE = in_query("node", "id", lookup_node)
_OWN_ID = {"id": "The ID in the caller's certificate."}


ROUTES = (
    Route(
        "GET",
        "/join/v1/root",
        root,
        "swarm.read-ca",
        SWARM,
        audience=Audience.ANYONE,
        body=_SMALL,
        doc=Doc(
            "Return the root certificate, for a daemon that joins.",
            response="application/x-pem-file",
        ),
    ),
    Route(
        "POST",
        "/join/v1/certificate",
        certificate,
        "node.join",
        created("node", lambda _request, wire: wire.hostname if wire else ""),
        place=Place.LEADER,
        retry=Kind.ONCE,
        audience=Audience.ANYONE,
        body=Body(_request_in, JOIN_BYTES_MAX),
        doc=Doc(
            "Admit a node that has a join token, and issue its certificate.",
            request=WireCertificateRequest,
            response=WireJoined,
            status=201,
        ),
    ),
    Route(
        "DELETE",
        WITHDRAW_PATH,
        withdraw,
        "node.withdraw",
        _OWN_NODE,
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        audience=Audience.OWN_NODE,
        body=_SMALL,
        doc=Doc("Remove the calling node after a failed join.", query=_OWN_ID),
    ),
    Route(
        "POST",
        STAND_IN_PATH,
        stand_in,
        "node.heartbeat",
        _OWN_NODE,
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        audience=Audience.OWN_NODE,
        body=_SMALL,
        is_audited=False,
        doc=Doc(
            "Send a heartbeat for a node whose daemon is restarting.",
            query=_OWN_ID,
            request=_WireStandIn,
            response=_WireNeeded,
        ),
    ),
)
