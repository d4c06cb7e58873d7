"""The client by which a machine joins a cluster; the manager's end is `routes/cluster/join.py`.

    1. Get the root certificate from the manager, and compare it with the digest in the join token.
    2. Connect again. The manager now has to prove by a certificate of that root that it is one.
    3. Only then send the join token.

If a step fails, the machine has stored nothing yet, and the user gets a message with the reason.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import socket
import ssl
from collections.abc import Sequence
from http import HTTPStatus

import aiohttp
import msgspec

from engine.interfaces.peers import Joined
from engine.routes.cluster.join import WireJoined
from pki.clocks import check_clock
from pki.contexts import client_context, unverified_context
from pki.identity import MANAGER_ROLE, Credentials
from pki.tokens import JoinToken, parse_join_token
from proto.errors import DeniedError, InvalidError, SwarmError, UnavailableError
from proto.ids import ClusterID, NodeID
from proto.objects import NodeAvailability, NodeRole
from proto.parsing.address import ip_of, split_port
from proto.parsing.json_text import JsonError, decode_json
from proto.sessions.managers import ManagerPeer
from proto.system.machine import create_socket
from proto.text import printable

REACH_SECONDS_MAX = 3.0
CONNECT_SECONDS_MAX = 5.0
ANSWER_SECONDS_MAX = 60.0
"""A manager opens its node port for the first join, which takes long on a slow machine."""
ROOT_BYTES_MAX = 64 * 1024
_REFUSED = frozenset({400, 403})
_NO_ROUTE = frozenset({errno.ENETUNREACH, errno.EADDRNOTAVAIL})
_ONE_FAMILY = (
    "this machine has no route to it. All nodes need addresses of the family that the managers "
    "advertise, IPv4 or IPv6: give this machine one, or create the swarm with an --advertise-addr "
    "that all nodes reach"
)


async def fetch_certificate(
    remote_addr: str,
    token: str,
    csr_pem: bytes,
    *,
    hostname: str,
    availability: NodeAvailability,
    address: str,
    now: float,
    data_path: str = "",
    can_encrypt: bool = True,
) -> Joined:
    """Ask one manager for a certificate.

    Args:
        remote_addr: `host:port` of the manager's API port.
        token: the join token, as the user gave it.
        csr_pem: the certificate signing request, with the machine's public key.
        hostname: the hostname of this machine.
        availability: the availability that the new node shall have.
        address: the address at which other nodes reach this machine.
        now: seconds since the epoch.
        data_path: its address for the traffic of containers, if the user chose one.
        can_encrypt: whether it has WireGuard.

    Raises:
        InvalidError: the token is malformed, or this machine's clock is wrong.
        DeniedError: the token belongs to another cluster, or is not valid any more.
        UnavailableError: no manager answered at this address; another address may work.
    """
    parsed = parse_join_token(token)
    seconds = CONNECT_SECONDS_MAX
    try:
        await _await_host(remote_addr)
        seconds = ANSWER_SECONDS_MAX
        async with asyncio.timeout(seconds):
            roots_pem = await _fetch_root(remote_addr, parsed, now)
            context = client_context(roots_pem)
            async with aiohttp.ClientSession() as session:
                return await _ask(
                    session,
                    remote_addr,
                    context,
                    {
                        "Token": token.strip(),
                        "Csr": csr_pem.decode("ascii"),
                        "Hostname": hostname,
                        "Availability": availability.name.lower(),
                        "Address": address,
                        "DataPathAddr": data_path,
                        "CanEncrypt": can_encrypt,
                    },
                    now,
                )
    except TimeoutError as error:
        raise UnavailableError(
            f"{remote_addr} did not respond within {seconds:.0f} s: check that it is the address "
            "of a manager, and that this machine can reach it"
        ) from error
    except aiohttp.ClientSSLError as error:
        raise UnavailableError(
            f"{remote_addr} could not prove that it is a manager of the token's swarm: {error}"
        ) from error
    except aiohttp.ClientConnectorError as error:
        raise UnavailableError(_not_reached(remote_addr, error)) from error
    except (aiohttp.ClientError, OSError) as error:
        raise UnavailableError(f"{remote_addr} closed the connection: {error}") from error


async def _await_host(remote_addr: str) -> None:
    """Wait until the host accepts or refuses a connection, which a busy daemon does not delay.

    Raises:
        TimeoutError: it does neither.
    """
    host, port = split_port(remote_addr, "remote address")
    async with asyncio.timeout(CONNECT_SECONDS_MAX):
        with contextlib.suppress(OSError):  # The request that follows reports it.
            _, writer = await asyncio.open_connection(host, port)
            writer.close()
            await writer.wait_closed()


def _not_reached(remote_addr: str, error: aiohttp.ClientConnectorError) -> str:
    """Return the message for an address that cannot be reached, with the remedy."""
    number = error.os_error.errno
    # The error numbers of a failed name resolution are not those of the operating system.
    reason = os.strerror(number) if number and number > 0 else str(error.os_error.strerror)
    host = split_port(remote_addr, "remote address")[0]
    if number in _NO_ROUTE:
        return f"{remote_addr} cannot be reached ({reason}): {_ONE_FAMILY}"
    if number == errno.ECONNREFUSED and _is_own(host):
        return (
            f"{remote_addr} is this node itself, which is not a manager of a swarm: specify the "
            "address of a manager, or create a new swarm with: swarm init"
        )
    if number in {errno.EHOSTUNREACH, errno.ETIMEDOUT}:
        return f"{remote_addr} cannot be reached ({reason}): check the address and the firewalls"
    return (
        f"{remote_addr} cannot be reached ({reason}): specify the address of a manager, as workers "
        "cannot admit nodes"
    )


def _is_own(host: str) -> bool:
    """Tell whether an address belongs to this machine, by trying to bind a socket to it."""
    address = ip_of(host)
    if address is None:
        return False  # The host is a name.
    family = socket.AF_INET6 if address.version == 6 else socket.AF_INET  # noqa: PLR2004 -- IP's
    with create_socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((host, 0))
        except OSError:
            return False
    return True


async def _fetch_root(remote_addr: str, token: JoinToken, now: float) -> str:
    """Return the cluster's root certificate, checked against the digest in the token."""
    async with (
        aiohttp.ClientSession() as session,
        session.get(
            f"https://{remote_addr}/join/v1/root", ssl=unverified_context(), allow_redirects=False
        ) as answer,
    ):
        body = await answer.content.read(ROOT_BYTES_MAX)
        if answer.status != HTTPStatus.OK:
            raise _refusal(remote_addr, answer.status, body)
        roots_pem = body.decode("ascii", errors="replace")
        if not token.is_of(roots_pem):
            raise DeniedError(
                "remote CA does not match fingerprint: the token belongs to a different swarm "
                f"than {remote_addr}, or the swarm's root CA has been rotated; get a new token "
                "with: swarm join-token worker (or manager)"
            )
        # The digest proves that this is the cluster's root, so its dates can be used to check the
        # clock of this machine.
        check_clock(b"", b"", now, date_header=answer.headers.get("Date", ""), peer=remote_addr)
        return roots_pem


MESSAGE_CHARACTERS_MAX = 2_000
"""How much of an error message is shown if the server has not proved its identity."""


async def _ask(
    session: aiohttp.ClientSession,
    remote_addr: str,
    context: ssl.SSLContext,
    body: dict[str, str | bool],
    now: float,
) -> Joined:
    async with session.post(
        f"https://{remote_addr}/join/v1/certificate",
        data=msgspec.json.encode(body),
        headers={"Content-Type": "application/json"},
        ssl=context,
        server_hostname=MANAGER_ROLE,
        allow_redirects=False,
    ) as answer:
        data = await answer.read()
        if answer.status != HTTPStatus.CREATED:
            raise _refusal(remote_addr, answer.status, data)
    try:
        wire = decode_json(data, WireJoined)
    except JsonError as error:
        raise UnavailableError(f"the response from {remote_addr} {error}") from error
    joined = Joined(
        node_id=NodeID(wire.node_id),
        cluster_id=ClusterID(wire.cluster_id),
        role=NodeRole.MANAGER if wire.role == "manager" else NodeRole.WORKER,
        certificate_pem=wire.certificate.encode(),
        roots_pem=wire.roots.encode(),
        managers=tuple(ManagerPeer(NodeID(p.node_id), p.addr) for p in wire.managers),
        api_managers=tuple(ManagerPeer(NodeID(p.node_id), p.addr) for p in wire.api_managers),
    )
    check_clock(joined.certificate_pem, joined.roots_pem, now, peer=remote_addr, is_fresh=True)
    return joined


def _refusal(remote_addr: str, status: int, body: bytes) -> SwarmError:
    """Return the error for a manager's response with an error status."""
    try:
        message = printable(decode_json(body, dict[str, str])["message"], MESSAGE_CHARACTERS_MAX)
    except JsonError, KeyError:
        message = f"{remote_addr} responded with status {status}"
    if status == HTTPStatus.FORBIDDEN:
        return DeniedError(message)
    if status in _REFUSED:
        return InvalidError(message)
    return UnavailableError(f"{remote_addr}: {message}")


async def withdraw(remote_addr: str, node_id: NodeID, credentials: Credentials) -> None:
    """Ask a manager to remove this node again, which has just joined but cannot begin to work.

    Raises:
        UnavailableError: the manager could not be reached, or refused.
    """
    context = client_context(credentials.roots_pem.decode("ascii"), credentials)
    timeout = aiohttp.ClientTimeout(total=REACH_SECONDS_MAX)
    try:
        async with (
            aiohttp.ClientSession(timeout=timeout) as session,
            session.delete(
                f"https://{remote_addr}/join/v1/node",
                params={"id": node_id},
                ssl=context,
                server_hostname=MANAGER_ROLE,
                allow_redirects=False,
            ) as answer,
        ):
            if answer.status != HTTPStatus.OK:
                raise _refusal(remote_addr, answer.status, await answer.read())
    except (aiohttp.ClientError, OSError) as error:  # Time-outs are OSErrors.
        raise UnavailableError(f"{remote_addr} cannot be reached: {error}") from error


async def reach_any(addresses: Sequence[str]) -> None:
    """Return as soon as one of several addresses accepts a connection.

    Raises:
        UnavailableError: none of them does; the message has the reasons.
    """
    reasons: dict[str, str] = {}

    async def reach(address: str) -> bool:
        host, port = split_port(address, "address")
        try:
            async with asyncio.timeout(REACH_SECONDS_MAX):
                _, writer = await asyncio.open_connection(host, port)
        except TimeoutError:
            reasons[address] = "no response"
        except OSError as error:
            reasons[address] = os.strerror(error.errno) if error.errno else str(error)
        else:
            writer.close()
            return True
        return False

    attempts = [asyncio.create_task(reach(address)) for address in addresses]
    try:
        for attempt in asyncio.as_completed(attempts):
            if await attempt:
                return
    finally:
        for task in attempts:
            task.cancel()
        await asyncio.gather(*attempts, return_exceptions=True)
    told = ", ".join(f"{address}: {reason}" for address, reason in sorted(reasons.items()))
    if reasons and set(reasons.values()) <= set(map(os.strerror, _NO_ROUTE)):
        raise UnavailableError(
            f"cannot reach a manager's advertised address ({told}): {_ONE_FAMILY}"
        )
    raise UnavailableError(
        "the swarm accepted this node, but this machine cannot reach the managers' node port, "
        f"which is their API port plus one ({told or 'no address is known'}): open it for TCP in "
        "the firewall, and join again"
    )
