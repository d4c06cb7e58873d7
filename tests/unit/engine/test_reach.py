"""What a manager takes from another node's response, and a node from a manager's mandate."""

import asyncio
import base64
import socket
import zlib

import pytest
from aiohttp.test_utils import make_mocked_request

from engine.gate.call import CALL, Call
from engine.gate.mandate import Mandate, header_of, mandate_for, mandate_in
from engine.nodes.relay import client as remote
from engine.nodes.relay import relayresponse as exchange
from engine.nodes.resources.receiving import accept_mandate
from engine.server.app import ROUTES
from manager.access.rights import Rights
from proto.errors import DeniedError, UnavailableError

CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


class Node:
    """A relayed connection whose node sends fixed bytes, and closes."""

    def __init__(self, response):
        self.response = response

    async def relay(self, client: socket.socket, _first):
        """Respond."""
        await asyncio.get_running_loop().sock_sendall(client, self.response)


async def body_of(response):
    """Return the body that a manager reads."""
    async with remote.send_request(Node(response), "GET", "/volumes", {}, b"") as answer:
        return await answer.read()


@pytest.mark.parametrize(
    "response",
    [
        b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello and more",
        CHUNKED + b"2\r\nhe\r\n3\r\nllo\r\n0\r\n\r\n",
        b"HTTP/1.0 200 OK\r\n\r\nhello",
    ],
)
async def test_a_body_ends_by_its_length_its_chunks_or_the_connection(response):
    """Whatever follows it is ignored."""
    assert await body_of(response) == b"hello"


@pytest.mark.parametrize(
    "response",
    [
        b"",
        b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhe",
        CHUNKED + b"2\r\nhe\r\n",
        CHUNKED + b"zz\r\n",
        CHUNKED + b"-5\r\nhello\r\n",
        b"HTTP/1.1 200 OK\r\n" + b"x" * 100_000,
        b"HTTP/1.0 200 OK\r\n\r\n" + b"x" * 101,
    ],
    ids=["none", "short", "unfinished", "no size", "negative size", "long head", "long body"],
)
async def test_a_broken_response_is_an_error(response, monkeypatch):
    """It is never taken for a complete one."""
    monkeypatch.setattr(remote, "WHOLE_BYTES_MAX", 100)
    with pytest.raises(UnavailableError):
        await body_of(response)


async def test_a_node_cannot_set_a_browsers_headers():
    """Only the type of the body passes."""
    head = b"HTTP/1.1 302 Found\r\nLocation: /x\r\nSet-Cookie: a=b\r\nContent-Type: text/plain\r\n"
    node = Node(head + b"Content-Security-Policy: \r\nContent-Length: 0\r\n\r\n")
    request = make_mocked_request("GET", "/volumes")
    request[CALL] = Call(None)
    async with remote.send_request(node, "GET", "/volumes", {}, b"") as answer:
        response = await exchange.passed_back(request, answer)
    assert {name.lower() for name in response.headers} == {"content-type"}


def test_a_mandate_has_only_the_rights_that_concern_a_node():
    """A worker learns nothing about the caller's other grants."""
    granted = {"/a": frozenset({"volume.use", "secret.use"}), "/b": frozenset({"grant.create"})}
    mandate = mandate_for(Rights(name="alice", inherited=granted), may_schedule=True)
    assert mandate_in(header_of(mandate)).rights().inherited == {"/a": {"volume.use"}}


@pytest.mark.parametrize("text", [b'{"is_admin": true, "new_restriction": 1}', b"[", b""])
def test_a_node_rejects_a_mandate_that_it_does_not_understand(text):
    """It could otherwise ignore a restriction of a later version."""
    with pytest.raises(DeniedError, match="upgrade swarmd"):
        mandate_in(base64.b64encode(zlib.compress(text)).decode())


def test_a_mandate_opens_only_the_routes_that_reach_nodes():
    """Not, for example, that by which a node leaves the cluster."""
    request = make_mocked_request("POST", "/swarm/leave")
    request[CALL] = Call(next(route for route in ROUTES if route.path == "/swarm/leave"))
    with pytest.raises(DeniedError, match="does not serve this request"):
        accept_mandate(request, header_of(Mandate(is_admin=True)))
