"""Finds out whether this state directory is a copy of that of a node which works elsewhere.

Only managers need this check: the dispatcher refuses a second worker with the same identity.
"""

from __future__ import annotations

import asyncio
import ssl

from node.stored.identity import Identity
from pki.contexts import client_context
from pki.identity import MANAGER_ROLE, Credentials, full_name
from proto.errors import ConflictError
from proto.parsing.address import split_port

# Nobody may be at the address any more, so that nothing answers at all.
CONNECT_SECONDS_MAX = 2.0
# Somebody is there: a busy manager may take long, and a copy that starts beside it does damage.
HANDSHAKE_SECONDS_MAX = 30.0


async def refuse_copy(identity: Identity, credentials: Credentials) -> None:
    """Refuse to start a manager whose original still works: two with one log would do damage.

    Raises:
        ConflictError: the original answers; the message says what to do.
    """
    if await is_answering(identity, credentials):
        raise ConflictError(
            f"node {identity.node_id} is already running at {identity.advertise_addr}: this state "
            "directory was copied from it; stop swarmd on this host, remove the directory, and "
            "join again"
        )


async def is_answering(identity: Identity, credentials: Credentials) -> bool:
    """Tell whether a manager with this identity answers at the identity's address."""
    context = client_context(credentials.roots_pem.decode("ascii"), credentials)
    name = full_name(identity.node_id, MANAGER_ROLE, identity.cluster_id)
    try:
        return await certificate_at(identity.advertise_addr, context, name) is not None
    except ssl.SSLError, TimeoutError:
        return False


async def certificate_at(
    address: str, context: ssl.SSLContext, name: str = MANAGER_ROLE
) -> bytes | None:
    """Return the PEM of the certificate that a server shows; None if nobody is at the address.

    Raises:
        ssl.SSLError: the handshake failed.
        TimeoutError: the server took the connection, and did not answer.
    """
    host, port = split_port(address, "address")
    try:
        async with asyncio.timeout(CONNECT_SECONDS_MAX):
            _, writer = await asyncio.open_connection(host, port)
    except OSError, TimeoutError:
        return None
    try:
        async with asyncio.timeout(HANDSHAKE_SECONDS_MAX):
            await writer.start_tls(context, server_hostname=name)
        shown = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
    except ssl.SSLError, TimeoutError:
        raise
    except OSError:
        return None
    finally:
        writer.close()
    return ssl.DER_cert_to_PEM_cert(shown).encode("ascii")
