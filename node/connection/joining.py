"""Asks managers to let this node into their cluster, by a token."""

from __future__ import annotations

from collections.abc import Sequence

import structlog

from engine.interfaces.backend import JoinRequest
from node.host.addresses import (
    InterfaceAddress,
    resolve_advertise,
    resolve_data_path,
    resolve_listen,
)
from node.host.machine import address_towards
from node.statemachine import events as on
from node.statemachine.moving import is_own
from node.stored.identity import Identity
from pki.identity import Credentials
from proto.access.csr import new_key_and_csr
from proto.errors import InvalidError, SwarmError, UnavailableError
from proto.objects import NodeRole
from proto.parsing.address import join_port, split_port
from proto.sessions.managers import ManagerPeer

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


async def ask_to_join(
    request: JoinRequest,
    machine: Sequence[InterfaceAddress],
    *,
    hostname: str,
    can_encrypt: bool,
    now: float,
) -> on.LetIn:
    """Ask each remote address in turn for a certificate. If all refuse, the last error is raised.

    Args:
        request: the user's request.
        machine: the machine's addresses.
        hostname: the machine's name.
        can_encrypt: whether it has WireGuard.
        now: seconds since the epoch.

    Raises:
        SwarmError: no manager lets this node in, or an address of the request cannot be read.
    """
    listen_addr = resolve_listen(request.listen_addr, machine)
    data_path_addr = resolve_data_path(request.data_path_addr, machine)
    if not request.remote_addrs:
        raise InvalidError("at least 1 RemoteAddr is required to join")
    from engine.internode.joinclient import fetch_certificate  # noqa: PLC0415 -- once in a life

    key_pem, csr_pem = new_key_and_csr()
    failure: SwarmError | None = None
    for text in request.remote_addrs:
        remote = join_port(*split_port(text, "remote address"))
        advertise_addr = _advertise(request, listen_addr, remote, machine)
        host = split_port(advertise_addr, "advertise address")[0]
        try:
            joined = await fetch_certificate(
                remote,
                request.join_token,
                csr_pem,
                hostname=hostname,
                availability=request.availability,
                address=host,
                now=now,
                data_path=data_path_addr or (host if request.advertise_addr else ""),
                can_encrypt=can_encrypt,
            )
        except UnavailableError as error:
            failure = error
            continue
        return on.LetIn(
            identity=Identity(
                node_id=joined.node_id,
                cluster_id=joined.cluster_id,
                role="worker",
                advertise_addr=advertise_addr,
                listen_addr=listen_addr,
                data_path_addr=data_path_addr,
                is_own_address=is_own(advertise_addr, machine),
                is_chosen=bool(request.advertise_addr),
            ),
            is_manager=joined.role is NodeRole.MANAGER,
            credentials=Credentials(
                certificate_pem=joined.certificate_pem,
                key_pem=key_pem,
                roots_pem=joined.roots_pem,
            ),
            peers=joined.managers,
            remote=remote,
        )
    assert failure is not None
    raise failure


def _advertise(
    request: JoinRequest, listen_addr: str, remote: str, machine: Sequence[InterfaceAddress]
) -> str:
    """Choose the advertised address: the requested one, or that on the way to the manager."""
    listen_host, listen_port = split_port(listen_addr, "listen address")
    if not request.advertise_addr and listen_host in {"0.0.0.0", "::"}:  # noqa: S104 -- read only
        own = address_towards(remote)
        if own:
            return join_port(own, listen_port)
    return resolve_advertise(request.advertise_addr, listen_addr, machine)


async def reach(peers: Sequence[ManagerPeer]) -> None:
    """Return when one of the managers accepts a connection.

    Raises:
        UnavailableError: none accepts one; the message has the reason.
    """
    from engine.internode.joinclient import reach_any  # noqa: PLC0415 -- once in a life

    await reach_any([peer.address for peer in peers])


async def withdraw(letter: on.LetIn) -> None:
    """Have a manager remove the row of a node whose join failed. If that fails, the row stays."""
    from engine.internode import joinclient  # noqa: PLC0415 -- once in a life

    node_id = letter.identity.node_id
    try:
        await joinclient.withdraw(letter.remote, node_id, letter.credentials)
    except SwarmError as error:
        log.warning("join_not_withdrawn", node_id=node_id, error=error.message)
