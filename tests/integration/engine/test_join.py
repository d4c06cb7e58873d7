"""Joining over the API port: what a machine gets, and why it does not."""

from __future__ import annotations

import asyncio
import errno
import random
import socket
import time
from typing import TYPE_CHECKING, Any

import aiohttp
import pytest

from engine.interfaces.peers import Joined
from engine.internode import joinclient
from engine.internode.joinclient import fetch_certificate
from engine.internode.tls import throwaway_credentials
from engine.server.app import make_app
from engine.server.listeners import serve_tls
from manager.authority.root import create_root
from pki.identity import WORKER_ROLE, read_identity
from pki.tokens import new_join_token
from proto.access.csr import new_key_and_csr
from proto.errors import DeniedError, InvalidError, SwarmError, UnavailableError
from proto.ids import NodeID
from proto.objects import Cluster, NodeAvailability, NodeRole
from tests.integration.engine.conftest import GIVING_UP

if TYPE_CHECKING:
    from tests.integration.engine.conftest import Managers

pytestmark = pytest.mark.integration


@pytest.fixture(autouse=True)
def _patience(monkeypatch: pytest.MonkeyPatch) -> None:
    """A busy machine may need longer than somebody who joins would wait."""
    for name in ("REACH_SECONDS_MAX", "ANSWER_SECONDS_MAX"):
        monkeypatch.setattr(joinclient, name, 30.0)


def cluster_of(managers: Managers) -> Cluster:
    """Return the cluster's row."""
    (cluster,) = managers.store.view().clusters
    return cluster


async def join(managers: Managers, address: str, token: str, **more: Any) -> Joined:
    """Ask to join."""
    del managers
    _, csr_pem = new_key_and_csr()
    asked = {
        "hostname": "host9",
        "availability": NodeAvailability.DRAIN,
        "address": "10.0.0.9",
        "now": time.time(),
        **more,
    }
    return await fetch_certificate(address, token, csr_pem, **asked)


async def refusal(managers: Managers, address: str, token: str, **more: Any) -> SwarmError:
    """Ask to join and be refused, with nothing written and the token not shown."""
    before = managers.store.view().version
    with pytest.raises(SwarmError) as caught:
        await join(managers, address, token, **more)
    assert managers.store.view().version == before
    secret = token.rpartition("-")[2]
    assert not secret or secret not in caught.value.message
    return caught.value


@pytest.mark.parametrize("asked", ["m1", "m2"])
@pytest.mark.parametrize("role", ["worker", "manager"])
async def test_a_token_makes_a_node(managers: Managers, asked: str, role: str) -> None:
    """Of the token's role, on the leader or through a follower."""
    token = getattr(cluster_of(managers).join_tokens, role)
    joined = await join(managers, managers.all[asked].address, token)
    assert joined.role is (NodeRole.MANAGER if role == "manager" else NodeRole.WORKER)
    identity = read_identity(joined.certificate_pem)
    assert (identity.node_id, identity.role) == (joined.node_id, f"swarm-{role}")
    assert joined.roots_pem.decode() == managers.pki.root.certificate_pem
    assert joined.api_managers[0].address == managers.all["m1"].address
    node = managers.store.view().nodes.get(joined.node_id)
    assert node is not None
    assert (node.description.hostname, node.status.addr) == ("host9", "10.0.0.9")
    assert node.spec.availability is NodeAvailability.DRAIN


async def test_a_token_that_is_none_is_refused_before_anything_is_asked(
    managers: Managers,
) -> None:
    """Truncated, another word, none at all: without a connection."""
    token = cluster_of(managers).join_tokens.worker
    for text in (token[:-1], "SWMTKN-1-x9z", token.replace("-", "_"), ""):
        error = await refusal(managers, "192.0.2.1:2377", text)
        assert isinstance(error, InvalidError)
        assert ("invalid join token" if text else "join token is necessary") in error.message


async def test_a_rotated_token_is_refused(managers: Managers) -> None:
    """By the leader and through a follower; the sentence has the remedy."""
    cluster = cluster_of(managers)
    old = cluster.join_tokens.worker
    await (
        managers.all["m1"]
        .control()
        .cluster.update(cluster.version, cluster.spec, rotate_worker_token=True)
    )
    for name in ("m1", "m3"):
        error = await refusal(managers, managers.all[name].address, old)
        assert isinstance(error, DeniedError)
        assert "swarm join-token worker" in error.message


async def test_another_cluster_s_token_is_refused_before_it_is_shown(managers: Managers) -> None:
    """The digest is not that of the root: the secret never leaves this machine."""
    other = new_join_token(create_root(time.time()).certificate_pem, random.Random(3))
    error = await refusal(managers, managers.all["m1"].address, other)
    assert isinstance(error, DeniedError)
    assert "remote CA does not match fingerprint" in error.message


async def test_who_cannot_prove_the_root_does_not_get_the_token(managers: Managers) -> None:
    """A man in the middle hands on the true root, and has no certificate of it."""
    fake = throwaway_credentials(time.time())
    manager = managers.all["m1"]
    listener = await serve_tls(make_app(manager, peers=manager), "127.0.0.1:0", lambda: fake)
    error = await refusal(managers, listener.address, cluster_of(managers).join_tokens.worker)
    await listener.close()
    assert isinstance(error, UnavailableError)
    assert "could not prove that it is a manager" in error.message


async def test_a_worker_cannot_pass_for_a_manager(managers: Managers) -> None:
    """Its certificate is of the right root and has another role."""
    manager = managers.all["m1"]
    worker = managers.pki.credentials("w1", WORKER_ROLE)
    listener = await serve_tls(make_app(manager, peers=manager), "127.0.0.1:0", lambda: worker)
    error = await refusal(managers, listener.address, cluster_of(managers).join_tokens.worker)
    await listener.close()
    assert "could not prove that it is a manager" in error.message


async def test_where_nobody_listens_the_address_is_named(managers: Managers) -> None:
    """A worker, a machine without a daemon: refused; on this machine it says that too."""
    token = cluster_of(managers).join_tokens.worker
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unused.getsockname()[1]}"
        error = await refusal(managers, address, token)
    assert isinstance(error, UnavailableError)
    assert address in error.message
    assert "this node itself" in error.message


@pytest.mark.parametrize(
    ("number", "remedy"),
    [
        (errno.EHOSTUNREACH, "check the address and the firewalls"),
        (errno.ETIMEDOUT, "check the address and the firewalls"),
        (errno.ECONNREFUSED, "as workers cannot admit nodes"),
    ],
)
def test_remedy_follows_from_how_the_connection_failed(number, remedy):
    """The rule of firewalld that rejects a port causes EHOSTUNREACH. Nothing is sent."""
    error = aiohttp.ClientConnectorError(None, OSError(number, "failed"))
    assert joinclient._not_reached("192.0.2.1:2377", error).endswith(remedy)


async def test_who_never_answers_is_named(
    managers: Managers, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Accepts and says nothing."""
    monkeypatch.setattr(joinclient, "ANSWER_SECONDS_MAX", 1.0)
    token = cluster_of(managers).join_tokens.worker
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        error = await refusal(managers, address, token)
    assert address in error.message
    assert "did not respond within 1 s" in error.message


async def test_busy_manager_gets_the_whole_time_for_its_first_response(managers, monkeypatch):
    """The short limit for reaching a port does not apply to it."""
    monkeypatch.setattr(joinclient, "REACH_SECONDS_MAX", 0.01)

    async def close_late(_, writer):
        await asyncio.sleep(0.2)
        writer.close()

    async with await asyncio.start_server(close_late, "127.0.0.1", 0) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        error = await refusal(managers, address, cluster_of(managers).join_tokens.worker)
    assert "cannot be reached" in error.message


async def test_who_speaks_something_else_is_named(managers: Managers) -> None:
    """Plain text where TLS should be."""

    async def talk(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"SSH-2.0-nothing\r\n")
        await writer.drain()
        writer.close()

    server = await asyncio.start_server(talk, "127.0.0.1", 0)
    host, port = server.sockets[0].getsockname()
    address = f"{host}:{port}"
    error = await refusal(managers, address, cluster_of(managers).join_tokens.worker)
    server.close()
    await server.wait_closed()
    assert isinstance(error, UnavailableError)
    assert address in error.message


@pytest.mark.parametrize(
    ("hours", "sentence"), [(-2.0, "120 minutes behind"), (3.0, "180 minutes ahead of")]
)
async def test_a_wrong_clock_is_named(managers: Managers, hours: float, sentence: str) -> None:
    """By how much, and against whom."""
    address = managers.all["m1"].address
    token = cluster_of(managers).join_tokens.worker
    error = await refusal(managers, address, token, now=time.time() + hours * 3600)
    assert sentence in error.message
    assert address in error.message


async def test_a_locked_manager_says_that_it_is(managers: Managers) -> None:
    """With what it can serve while its key is sealed."""
    manager = managers.all["m1"]
    token = cluster_of(managers).join_tokens.worker
    manager.is_locked = True
    fake = throwaway_credentials(time.time())
    listener = await serve_tls(make_app(manager, peers=manager), "127.0.0.1:0", lambda: fake)
    error = await refusal(managers, listener.address, token)
    await listener.close()
    assert isinstance(error, UnavailableError)
    assert "needs to be unlocked" in error.message


@GIVING_UP
async def test_without_a_quorum_nobody_joins(managers: Managers) -> None:
    """How many managers are reachable, and nothing is left of the attempt."""
    managers.lead(None)
    managers.all["m2"].reachable = 1
    token = cluster_of(managers).join_tokens.worker
    error = await refusal(managers, managers.all["m2"].address, token)
    assert isinstance(error, UnavailableError)
    assert "1 of 3 managers reachable" in error.message


async def test_the_token_is_nowhere_in_the_log(
    managers: Managers, capsys: pytest.CaptureFixture[str]
) -> None:
    """Neither when it is good nor when the request is not."""
    token = cluster_of(managers).join_tokens.manager
    await join(managers, managers.all["m2"].address, token)
    bad = {"Token": token, "Csr": "nonsense", "Hostname": "h"}
    for body in (bad, {"Token": [token]}, {**bad, "Availability": token}):
        answer = await managers.ask_tls(
            "m2", "/join/v1/certificate", None, method="POST", body=body
        )
        assert answer.status == 400
    assert token not in "".join(capsys.readouterr())


async def test_a_stranger_s_large_body_is_refused(managers: Managers) -> None:
    """Nobody needs more than a few KiB to join."""
    body = {"Token": "x" * 100_000}
    answer = await managers.ask_tls("m2", "/join/v1/certificate", None, method="POST", body=body)
    assert (answer.status, "larger than" in answer.message) == (400, True)
    assert NodeID("w1") in managers.store.view().nodes
