"""Route declarations, and the gate on an application of its own."""

import asyncio
import os
import re
import socket

import aiohttp
import msgspec
import pytest
from aiohttp import web

from engine.consistency.attempts import Kind
from engine.gate.call import principal_of
from engine.gate.entrances import SocketPeers
from engine.gate.policy import Resource
from engine.gate.route import JSON, UPLOAD, Body, Consistency, Place, Route
from engine.gate.targets import DAEMON, in_path, listed
from engine.http.requests import json_body, json_response
from engine.interfaces.principal import PRINCIPAL_HEADER, Principal, Voucher, header_of, voucher_in
from engine.internode.relaylistener import RelayListener
from engine.routes.openapi_document import openapi_document
from engine.server.app import ROUTES, make_app
from engine.server.pipeline import install_gate
from proto.errors import DeniedError, InvariantViolationError
from tests.unit.engine.conftest import FakeBackend
from worker.task.summary import ContainerSummary


async def nothing(_request):
    """Answer with an empty list."""
    return json_response([])


class Recording:
    """A policy that restricts everybody, allows everything, and keeps what it was asked."""

    def __init__(self):
        self.asked = []

    def is_unrestricted(self, _principal):
        """Restrict."""
        return False

    def grants(self, _principal, _action):
        """Grant."""
        return True

    def allows(self, asked):
        """Keep the question."""
        self.asked.append(asked)
        return True

    def shows(self, _principal, _resource):
        """Show."""
        return True


@pytest.fixture
async def gated(tmp_path):
    """Serve routes behind the gate with a recording policy; yield what sends a request."""
    policy, runners = Recording(), []

    async def ask(route, path, **options):
        app = web.Application()
        install_gate(app, [route], SocketPeers(), policy=policy)
        runners.append(web.AppRunner(app))
        await runners[-1].setup()
        address = str(tmp_path / str(len(runners)))
        await web.UnixSite(runners[-1], address).start()
        async with (
            aiohttp.ClientSession(connector=aiohttp.UnixConnector(address)) as session,
            session.request(route.method, f"http://swarm{path}", **options) as response,
        ):
            return response.status, await response.json()

    yield ask, policy
    for runner in runners:
        await runner.cleanup()


@pytest.mark.parametrize(
    ("changes", "rule"),
    [
        ({"action": "update"}, "kind.verb"),
        ({"place": Place.LEADER}, "declare retry"),
        ({"place": Place.LEADER, "retry": Kind.READ}, "only a read"),
        ({"consistency": Consistency.LOCAL}, "needs a quorum"),
        ({"place": Place.TASK_NODE}, "existing container"),
        ({"body": Body(bytes_max=None)}, "must be streamed"),
        ({"place": Place.LEADER, "retry": Kind.ONCE, "body": UPLOAD}, "not forwarded"),
        ({"path": "/things/v1"}, "has a doc"),
    ],
)
def test_a_contradictory_declaration_is_rejected(changes, rule):
    """This happens at import, so the daemon does not start."""
    fields = {"method": "POST", "path": "/things", "action": "thing.make", **changes}
    with pytest.raises(InvariantViolationError, match=rule):
        Route(handler=nothing, resource=DAEMON, **fields)


async def test_an_application_with_an_undeclared_route_does_not_start():
    """Neither a bare triple nor a route that was added behind the table's back."""
    with pytest.raises(InvariantViolationError, match="not declared"):
        install_gate(web.Application(), [("GET", "/things", nothing)], SocketPeers())
    app = make_app(FakeBackend())
    app.router.add_route("GET", "/things", nothing)
    with pytest.raises(InvariantViolationError, match="GET /things is not declared"):
        await web.AppRunner(app).setup()


async def test_policy_and_handler_get_the_same_body_and_object(gated):
    """Duplicate keys cannot be read in two ways, and a name cannot move to another object."""
    ask, policy = gated
    got = []

    async def lookup(_request, name):
        return Resource("thing", "id1", name)

    async def handler(request):
        got.extend([await json_body(request), request.match_info["name"], principal_of(request)])
        return json_response(None)

    target = in_path("thing", "name", lookup)
    route = Route("POST", "/things/{name}", handler, "thing.update", target, body=JSON)
    headers = {"Content-Type": "application/json"}
    assert await ask(route, "/v1.41/things/%61", data='{"A":1,"A":2}', headers=headers) == (
        200,
        None,
    )
    (asked,) = policy.asked
    assert got[0] is asked.body
    assert (asked.action, asked.resource) == ("thing.update", Resource("thing", "id1", "a"))
    assert got[1] == "id1"
    assert got[2] == asked.principal
    assert (got[2].kind, got[2].id) == ("local", str(os.geteuid()))
    assert got[2].source == f"unix:{os.getpid()}"


@pytest.mark.parametrize("chunked", [None, True])
async def test_a_body_past_the_declared_limit_reaches_neither(gated, chunked):
    """With and without a Content-Length."""
    ask, policy = gated
    route = Route("POST", "/things", nothing, "thing.make", DAEMON, body=Body(json_body, 10))
    status, answer = await ask(route, "/things", data=b" " * 11, chunked=chunked)
    assert (status, policy.asked) == (413, [])
    assert "10 bytes" in answer["message"]


async def test_an_invalid_body_is_an_error_for_the_handler_too(gated):
    """The policy is still asked, so a body cannot skip the check."""
    ask, policy = gated

    async def handler(request):
        return json_response(await json_body(request))

    route = Route("POST", "/things", handler, "thing.make", DAEMON, body=JSON)
    status, _ = await ask(route, "/things", data="{", headers={"Content-Type": "application/json"})
    assert (status, [asked.body for asked in policy.asked]) == (400, [None])


async def test_a_list_that_ignores_the_visibility_filter_is_not_sent(gated):
    """A forgotten filter is a failure, not a leak."""
    ask, _ = gated

    async def streamed(request):
        response = web.StreamResponse()
        await response.prepare(request)
        await response.write(b"[]")
        return response

    route = Route("GET", "/things", nothing, "thing.list", listed("thing"))
    assert (await ask(route, "/things"))[0] == 500
    with pytest.raises(aiohttp.ClientConnectionError):
        await ask(msgspec.structs.replace(route, handler=streamed), "/things")


async def test_a_user_of_the_socket_cannot_name_another_caller(gated):
    """Not even root."""
    claim = {PRINCIPAL_HEADER: header_of(Voucher(Principal("client", "c1", "alice"), "m1"))}
    route = Route("GET", "/things", nothing, "thing.read", DAEMON)
    assert (await gated[0](route, "/things", headers=claim))[0] == 403


async def test_a_relayed_connection_serves_only_the_managers_request():
    """What follows it comes from the client, which could name any caller."""
    backend, policy = FakeBackend(), Recording()
    container = ContainerSummary(
        id="c1", name="web", image="", created_at=0.0, labels={}, state="running", task_id="t1"
    )
    backend.present_containers = (container,)
    listener = RelayListener(lambda: make_app(backend, policy=policy))
    own, served = socket.socketpair()
    await listener.accept(served)
    reader, writer = await asyncio.open_unix_connection(sock=own)
    for name in ("alice", "forged"):
        claim = header_of(Voucher(Principal("client", name, name), "m1"))
        path = "/containers/web/json"
        writer.write(
            f"GET {path} HTTP/1.1\r\nHost: x\r\n{PRINCIPAL_HEADER}: {claim}\r\n\r\n".encode()
        )
    async with asyncio.timeout(60):
        answer = await reader.read()
    writer.close()
    await listener.close()
    assert answer.count(b"HTTP/1.1 200") == 1
    assert [asked.principal.name for asked in policy.asked] == ["alice"]


def test_a_voucher_carries_any_name_and_rejects_what_it_cannot_read():
    """A kind of caller from a later version is denied, not taken for an administrator."""
    voucher = Voucher(Principal("client", "c1", "a\r\nX: ü"), "m1", "r-1")
    assert re.fullmatch(r"[\w+/=]+", header_of(voucher))
    assert voucher_in(header_of(voucher)) == voucher
    for header in ("", "ü", "e30=", header_of(Voucher(Principal("token"), "m1"))):
        with pytest.raises(DeniedError):
            voucher_in(header)


def test_the_openapi_document_has_our_routes_and_resolves():
    """Each reference leads to a schema, and each operation has an ID of its own."""
    document = openapi_document(ROUTES, "1")
    operations = [found for methods in document["paths"].values() for found in methods.values()]
    assert len({found["operationId"] for found in operations}) == len(operations) > 25
    assert "/services" not in document["paths"]
    text = msgspec.json.encode(document).decode()
    schemas = document["components"]["schemas"]
    assert set(re.findall(r'"#/components/schemas/([^"]+)"', text)) == set(schemas)
    issued = document["paths"]["/clients/v1"]["post"]["responses"]["201"]
    name = issued["content"]["application/json"]["schema"]["$ref"].rpartition("/")[2]
    assert name == "Issued"
    assert schemas[name]["required"] == ["ID", "Certificate", "Roots"]
