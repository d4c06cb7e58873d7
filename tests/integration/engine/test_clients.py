"""The API port and clients from elsewhere: who they are, what they may do, and until when."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TYPE_CHECKING, Any

import msgspec
import pytest

from engine.http.transport.servernames import HOSTS_MAX
from manager.authority.root import create_root
from pki.contexts import client_context
from pki.identity import CLIENT_ROLE, MANAGER_ROLE, WORKER_ROLE, Credentials, full_name
from proto.access.csr import new_key_and_csr
from proto.objects import Cluster

if TYPE_CHECKING:
    from tests.integration.engine.conftest import Managers

pytestmark = pytest.mark.integration


async def new_client(managers: Managers, name: str = "alice", seconds: float = 600) -> Credentials:
    """Have the leader issue a certificate, as `swarm client create` does."""
    key, csr = new_key_and_csr()
    body = {"Name": name, "CertificateRequest": csr.decode(), "ExpirySeconds": seconds}
    answer = await managers.ask("m1", "POST", "/clients/v1", body)
    assert answer.status == 201, answer.body
    found = answer.json()
    return Credentials(
        certificate_pem=found["Certificate"].encode(),
        key_pem=key,
        roots_pem=found["Roots"].encode(),
    )


BeginEvents = Callable[[str, Credentials], Awaitable[asyncio.StreamReader]]


@pytest.fixture
async def begin_events(managers: Managers) -> AsyncIterator[BeginEvents]:
    """Open streams that have no end, and read their heads."""
    writers = []

    async def begin(name: str, client: Credentials) -> asyncio.StreamReader:
        reader, writer = await managers.dial(name, client)
        writers.append(writer)
        writer.write(b"GET /events HTTP/1.1\r\nHost: x\r\n\r\n")
        async with asyncio.timeout(120):
            head = await reader.readuntil(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 200")
        return reader

    yield begin
    for writer in writers:
        writer.transport.abort()


async def is_cut(reader: asyncio.StreamReader) -> bool:
    """Tell whether the connection ends in time."""
    async with asyncio.timeout(120):
        with contextlib.suppress(ConnectionResetError):
            await reader.read()
    return reader.at_eof() or reader.exception() is not None


async def test_every_manager_serves_a_client(managers: Managers) -> None:
    """Changes reach the leader by way of any of them."""
    client = await new_client(managers)

    for name in ("m1", "m2", "m3"):
        answer = await managers.ask_tls(name, "/services", client)
        assert (answer.status, answer.json()) == (200, [])
    created = await managers.ask_tls("m2", "/clients/v1/alice", client, method="DELETE")

    assert created.status == 204


@pytest.mark.parametrize(
    ("role", "sentence"),
    [
        (WORKER_ROLE, "node w1 has the role swarm-worker"),
        (None, "issue a certificate on a manager with"),
    ],
)
async def test_others_are_refused(managers: Managers, role: str | None, sentence: str) -> None:
    """A worker's certificate is not a client's, and none is none."""
    stranger = None if role is None else managers.pki.credentials("w1", role)

    answer = await managers.ask_tls("m1", "/services", stranger)

    assert answer.status == 403
    assert sentence in answer.message


@pytest.mark.parametrize("node_id", ["m2", "w1", "alice", "gone"])
async def test_the_role_alone_makes_no_client(managers: Managers, node_id: str) -> None:
    """A certificate that the store does not know counts for nothing, whatever its name is."""
    forged = managers.pki.credentials(node_id, CLIENT_ROLE)

    answer = await managers.ask_tls("m1", "/services", forged)

    assert answer.status == 403
    assert f"the certificate of client {node_id} was revoked" in answer.message


async def test_a_client_cannot_speak_for_a_manager(managers: Managers) -> None:
    """The header of forwarded requests means nothing from it: m2 asks the leader all the same."""
    client = await new_client(managers)
    before = managers.all["m1"].changes

    answer = await managers.ask_tls(
        "m2",
        "/networks/create",
        client,
        method="POST",
        body={"Name": "n1", "Driver": "overlay"},
        headers={"Swarm-Forwarded-By": "m3", "Swarm-Object-Id": "chosen"},
    )

    assert answer.status == 201
    assert answer.json()["Id"] != "chosen"
    assert managers.all["m1"].changes == before + 1


async def test_revocation_ends_streams_on_every_manager(
    managers: Managers, begin_events: BeginEvents
) -> None:
    """At once, and only those of this client."""
    alice, bob = await new_client(managers), await new_client(managers, "bob")
    streams = [await begin_events(name, alice) for name in ("m1", "m2", "m3")]
    other = await begin_events("m2", bob)

    answer = await managers.ask("m3", "DELETE", "/clients/v1/alice")

    assert answer.status == 204
    assert [await is_cut(reader) for reader in streams] == [True] * 3
    assert not other.at_eof()
    refused = await managers.ask_tls("m2", "/services", alice)
    assert refused.status == 403
    assert "was revoked" in refused.message


async def test_a_client_is_told_that_it_revoked_itself(managers: Managers) -> None:
    """The answer comes before the end."""
    client = await new_client(managers)

    answer = await managers.ask_tls("m1", "/clients/v1/alice", client, method="DELETE")

    assert answer.status == 204
    assert (await managers.ask_tls("m1", "/services", client)).status == 403


@pytest.mark.parametrize("name", ["m1", "m2"])
async def test_a_client_renews_its_own_certificate(managers: Managers, name: str) -> None:
    """The answer comes although the former certificate is refused from now on."""
    former = await new_client(managers)
    key, csr = new_key_and_csr()
    body = {"Name": "alice", "CertificateRequest": csr.decode(), "Renew": True}

    answer = await managers.ask_tls(name, "/clients/v1", former, method="POST", body=body)

    assert answer.status == 201, answer.body
    found = answer.json()
    renewed = Credentials(
        certificate_pem=found["Certificate"].encode(),
        key_pem=key,
        roots_pem=found["Roots"].encode(),
    )
    assert (await managers.ask_tls("m1", "/services", renewed)).status == 200
    assert (await managers.ask_tls("m1", "/services", former)).status == 403


async def test_expiry_ends_streams(managers: Managers, begin_events: BeginEvents) -> None:
    """What the handshake checked is checked again."""
    client = await new_client(managers, seconds=3)

    reader = await begin_events("m2", client)

    assert await is_cut(reader)


async def test_a_replaced_root_ends_streams(managers: Managers, begin_events: BeginEvents) -> None:
    """The certificates that it issued are not accepted any more."""
    client = await new_client(managers)
    reader = await begin_events("m2", client)

    def replace(tx: Any) -> None:
        cluster: Cluster = tx.require_cluster()
        other = create_root(time.time())
        tx.update(msgspec.structs.replace(cluster, root_ca_certificate_pem=other.certificate_pem))

    await managers.store.update(replace)

    assert await is_cut(reader)


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "manager.example"])
async def test_a_manager_proves_itself_under_any_name(managers: Managers, host: str) -> None:
    """That of its address, and whatever name leads to it."""
    address, _, port = managers.all["m2"].address.rpartition(":")
    client = await new_client(managers)
    context = client_context(client.roots_pem.decode(), client)

    _, writer = await asyncio.open_connection(address, int(port), ssl=context, server_hostname=host)

    assert writer.get_extra_info("ssl_object").version() == "TLSv1.3"
    writer.close()


async def test_a_manager_does_not_pass_for_another_node(managers: Managers) -> None:
    """Whoever asks for m1 by its name as a node finds that m2 has another."""
    address, _, port = managers.all["m2"].address.rpartition(":")
    own = managers.pki.credentials("m3")
    context = client_context(own.roots_pem.decode(), own)
    wanted = full_name(
        managers.all["m1"].node_id, MANAGER_ROLE, managers.store.view().require_cluster().id
    )

    with pytest.raises(ssl.SSLCertVerificationError, match="Hostname mismatch"):
        await asyncio.open_connection(address, int(port), ssl=context, server_hostname=wanted)


@pytest.mark.parametrize(
    "request_text",
    [
        b"GET /services HTTP/1.1\r\nHost: x\r\n" + b"A: b\r\n" * 100_000 + b"\r\n",
        b"GET /services HTTP/1.1\r\nHost: x\r\nA: " + b"b" * 1_000_000 + b"\r\n\r\n",
        b"GET /" + b"a" * 1_000_000 + b" HTTP/1.1\r\nHost: x\r\n\r\n",
        b"POST /clients/v1 HTTP/1.1\r\nHost: x\r\nContent-Length: 99999999\r\n\r\n" + b"{" * 9_000,
    ],
    ids=["many headers", "long header", "long path", "long body"],
)
async def test_a_hostile_client_holds_up_nobody(managers: Managers, request_text: bytes) -> None:
    """What it sends is refused, and others are answered meanwhile."""
    client, other = await new_client(managers), await new_client(managers, "other")
    reader, writer = await managers.dial("m1", client)
    writer.write(request_text)

    assert (await managers.ask_tls("m1", "/services", other)).status == 200
    if b"POST" not in request_text:
        answer = b""
        async with asyncio.timeout(120):
            with contextlib.suppress(ConnectionResetError):  # It may come before the answer.
                answer = await reader.read()
        assert b" 400 " in answer.partition(b"\r\n")[0] or not answer
    writer.transport.abort()


async def test_a_flood_of_names_keeps_no_certificates(managers: Managers) -> None:
    """Anybody may ask for any name; a manager keeps few of the certificates, and goes on."""
    address, _, port = managers.all["m2"].address.rpartition(":")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=managers.pki.root.certificate_pem)

    for number in range(2 * HOSTS_MAX):
        _, writer = await asyncio.open_connection(
            address, int(port), ssl=context, server_hostname=f"h{number}.example"
        )
        writer.transport.abort()

    kept = managers.all["m2"].tls._names._by_name  # type: ignore[union-attr]
    assert len(kept) == HOSTS_MAX
    client = await new_client(managers)
    assert (await managers.ask_tls("m2", "/services", client)).status == 200
