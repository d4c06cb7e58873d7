"""A manager whose original still works does not start, however busy the original is."""

import asyncio
import socket
import time

import pytest

from manager.authority.issue import issue_certificate
from manager.authority.root import create_root
from node.stored import copies
from node.stored.identity import Identity
from pki.contexts import server_context
from pki.identity import MANAGER_ROLE, Credentials
from proto.access.csr import new_key_and_csr
from proto.errors import ConflictError


@pytest.fixture
def credentials():
    """Have the certificate that a manager and its copy share."""
    root = create_root(now=time.time())
    key_pem, csr = new_key_and_csr()
    certificate_pem = issue_certificate(
        root.certificate_pem,
        root.key_pem,
        csr,
        node_id="n1",
        role=MANAGER_ROLE,
        cluster_id="c1",
        expiry_seconds=3600,
        now=time.time(),
    )
    return Credentials(
        certificate_pem=certificate_pem, key_pem=key_pem, roots_pem=root.certificate_pem.encode()
    )


def identity_at(port):
    """Return what the copy knows of its original."""
    return Identity(
        node_id="n1",
        cluster_id="c1",
        role="manager",
        advertise_addr=f"127.0.0.1:{port}",
        listen_addr="0.0.0.0:2377",
    )


async def test_a_busy_original_is_waited_for(credentials, monkeypatch):
    """It takes longer for its answer than a machine may take that is not there."""
    monkeypatch.setattr(copies, "CONNECT_SECONDS_MAX", 0.2)

    async def answer(reader, writer):
        await reader.read()
        writer.close()

    # Until the program accepts it, a connection is one with the kernel.
    listening = socket.create_server(("127.0.0.1", 0))
    identity = identity_at(listening.getsockname()[1])
    refusing = asyncio.create_task(copies.refuse_copy(identity, credentials))
    await asyncio.sleep(0.5)
    server = await asyncio.start_server(answer, sock=listening, ssl=server_context(credentials))
    async with server:
        with pytest.raises(ConflictError, match="was copied from it"):
            await refusing


async def test_who_does_not_prove_to_be_the_original_is_none(credentials, monkeypatch):
    """Its address belongs to another program by now, or to nobody."""
    monkeypatch.setattr(copies, "HANDSHAKE_SECONDS_MAX", 0.2)

    async def answer(reader, writer):
        await reader.read()
        writer.close()

    server = await asyncio.start_server(answer, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    async with server:
        await copies.refuse_copy(identity_at(port), credentials)
    await copies.refuse_copy(identity_at(port), credentials)
