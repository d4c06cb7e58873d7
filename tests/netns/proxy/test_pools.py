"""Reads on pooled connections, and their fallback to new ones."""

import asyncio
import collections
import contextlib
import ssl

import pytest
from aiohttp import web

from proto.routing.outcomes import ANYBODY
from proto.routing.proxy import ProxyConfig, Server
from tests.netns.proxy.harness import Client, Task, get, until
from tests.support.certificates import issue
from worker.proxy import plan

pytestmark = pytest.mark.netns

ROUTE = "shop.test:8000"


class ClosingTask(Task):
    """Closes a connection without a response if `must_close` says so."""

    async def handle(self, request):
        """A request that meets a closed connection is recorded too."""
        must_close = self.must_close(request.transport)
        response = await super().handle(request)
        if must_close:
            request.transport.close()
        return response


async def start_closing_task(site, must_close):
    """Start the task `web.0`."""
    task = site.tasks["web.0"] = ClosingTask("web.0", "127.4.0.1")
    task.must_close = must_close
    await task.start()
    return task


@pytest.fixture(params=["configured", "added"])
async def site(site, request, monkeypatch):
    """A proxy that keeps idle connections, and gets its routes at its start or afterwards."""
    monkeypatch.setattr(plan, "_POOL", plan._POOL.replace("500ms", "1h"))
    if request.param == "added":
        await site.serve([])
    return site


async def test_only_reads_reuse_connections(site):
    """The task is asked to close any other connection, so that it meets no reset."""
    await site.serve(["web.1"], web=ROUTE)
    connections = site.tasks["web.1"].connections
    with contextlib.closing(Client()) as client:
        for method in ("GET", "HEAD", "OPTIONS") * 4:
            assert (await client.request("shop.test", method=method)).status == 200
        assert len(set(connections[1:])) == 1
        for method, body in (("POST", b""), ("POST", b"x"), ("PUT", b"x"), ("GET", b"x")):
            response = await client.request("shop.test", method=method, body=body)
            assert response.seen["headers"]["connection"] == ["close"]
            assert connections.count(connections[-1]) == 1


async def test_each_of_many_clients_keeps_its_own_connection(site):
    """Although only one is in use at a time."""
    await site.serve(["web.1"], web=ROUTE)
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(contextlib.closing(Client())) for _ in range(20)]
        for client in clients * 3:
            assert (await client.request("shop.test")).status == 200
    connections = site.tasks["web.1"].connections
    assert connections[20:40] == connections[40:]
    assert len(set(connections)) == 40


async def test_idle_client_occupies_no_task(site, monkeypatch):
    """The client's own connection stays."""
    monkeypatch.setattr(plan, "_POOL", plan._POOL.replace("1h", "500ms"))
    await site.serve(["web.1"], web=ROUTE)
    with contextlib.closing(Client()) as client:
        for _ in range(2):
            await client.request("shop.test")
        await until(site.tasks["web.1"].connections[1].is_closing)
        assert (await client.request("shop.test")).status == 200


class TwiceAnsweringTask(Task):
    """Sends a second response for `/account`, as soon as its connection has another request."""

    accounts = ()

    async def handle(self, request):
        """That is the worst moment, since the proxy cannot tell it from the right response."""
        is_late = request.transport in self.accounts
        response = await super().handle(request)
        if request.path == "/account":
            self.accounts = (*self.accounts, request.transport)
        return web.Response(text="private") if is_late else response


async def count_leaks(site, protocol, options="", *, headers=(), is_one_connection=False, **client):
    """Let Alice and Bob take turns, and count how often Bob gets one of Alice's responses."""
    task = site.tasks["web.0"] = TwiceAnsweringTask("web.0", "127.4.0.1")
    tls = None
    if protocol == "https":
        issued, tls = issue("task.test"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        (site.directory / "task.pem").write_text(issued.pem + issued.key_pem)
        tls.load_cert_chain(site.directory / "task.pem")
    await task.start(tls)
    await site.serve(["web.0"], web=f"{ROUTE},protocol={protocol}{options}")
    with contextlib.closing(Client(**client)) as alice, contextlib.closing(Client(**client)) as bob:
        leaks = 0
        for _ in range(10):
            assert (await alice.request("shop.test", "/account", headers=headers)).status == 200
            asker = alice if is_one_connection else bob
            for response in (
                await asker.request("shop.test", headers=headers),
                await get("shop.test", headers=headers, **client),
            ):
                assert response.status == 200
                leaks += response.body == b"private"
    return leaks


@pytest.mark.parametrize("protocol", ["http", "https"])
async def test_visitor_gets_no_response_of_another(site, protocol):
    """Both come from one address, as behind a NAT."""
    assert await count_leaks(site, protocol) == 0


@pytest.mark.parametrize("protocol", ["http", "https"])
async def test_route_can_share_connections(site, protocol):
    """This also shows that the other tests would notice a leak."""
    assert await count_leaks(site, protocol, ",share-connections") > 0


@pytest.mark.parametrize(
    ("config", "more"),
    [
        (ProxyConfig(forwarded_from=("127.0.0.0/8",)), {}),
        (
            ProxyConfig(trusted=("127.0.0.0/8",)),
            {"preamble": b"PROXY TCP4 192.0.2.7 192.0.2.1 1234 443\r\n"},
        ),
        (ProxyConfig(), {"headers": ["X-Forwarded-For: 192.0.2.7"]}),
        (ProxyConfig(), {"headers": ["Via: 1.1 cdn", "Connection: keep-alive"]}),
    ],
)
async def test_requests_of_a_cdn_get_new_connections(site, config, more):
    """One connection carries both visitors, also if nobody has told the proxy of the CDN."""
    site.config = config
    assert await count_leaks(site, "http", is_one_connection=True, **more) == 0
    connections = site.tasks["web.0"].connections
    assert len(set(connections)) == len(connections)


async def test_single_request_leaves_no_idle_connection(site):
    """Otherwise many such clients would use up the connections that a task accepts."""
    await site.serve(["web.1"], web=ROUTE)
    with contextlib.closing(Client()) as client:
        response = await client.request("shop.test")
        assert "connection" not in response.headers
        await until(site.tasks["web.1"].connections[0].is_closing)


async def test_task_that_closes_idle_connections_fails_no_request(site):
    """It does so at the worst moment: as the next request arrives."""
    task = await start_closing_task(site, lambda connection: connection in task.connections)
    await site.serve(["web.0"], web=ROUTE)
    with contextlib.closing(Client()) as client:
        for method in ("GET", "POST", "GET") * 5:
            assert (await client.request("shop.test", method=method)).status == 200
    assert task.requests.count("POST /") == 5
    assert task.requests.count("GET /") > 10


class FailingTask(Task):
    """Answers with an error, or for `/close` not at all."""

    status = 500

    async def handle(self, request):
        """The request is recorded all the same."""
        response = await super().handle(request)
        response.set_status(self.status)
        if request.path == "/close":
            request.transport.abort()
        return response


@pytest.mark.parametrize("status", [408, 501, 502])
async def test_read_that_a_task_has_answered_is_not_sent_again(site, status):
    """Neither on a new connection, nor on a used one."""
    task = site.tasks["web.0"] = FailingTask("web.0", "127.4.0.1")
    task.status = status
    await task.start()
    await site.serve(["web.0"], web=ROUTE)
    with contextlib.closing(Client()) as client:
        assert [(await client.request("shop.test")).status for _ in range(4)] == [status] * 4
    assert len(task.requests) == 4


async def test_failed_read_goes_to_the_next_task_and_counts_for_both(site):
    """An update's comparison of tasks must see the failure that the client does not."""
    await start_closing_task(site, lambda _: True)
    await site.serve(["web.0", "web.1"], web=ROUTE)
    assert {(await get("shop.test")).task for _ in range(6)} == {"web.1"}
    counted = {row.task_id: (row.requests, row.errors) for row in await site.proxy.counters()}
    assert counted == {"web.0": (6, 6), "web.1": (6, 0)}


async def test_read_passes_tasks_that_refuse_it(site):
    """One repetition would not be enough."""
    closed = [Server(task_id=f"web.0{i}", address=f"127.2.0.{i}", port=8000) for i in (1, 2, 3)]
    await site.serve([*closed, "web.1"], web=ROUTE)
    assert {(await get("shop.test")).task for _ in range(8)} == {"web.1"}
    rows = await site.proxy.counters()
    assert (sum(row.requests for row in rows), sum(row.errors for row in rows)) == (8, 0)


async def test_options_apply_once_to_a_repeated_read(site):
    """The task sees the same request as from the pool, and the rate limit counts one."""
    site.config = ProxyConfig(forwarded_from=("127.0.0.0/8",))
    task = await start_closing_task(site, lambda _: len(task.requests) == 1)
    await site.serve(["web.0"], web="shop.test/a:8000,strip,hsts,compress,rate=2/h,allow=192.0.2.7")
    headers = ["X-Forwarded-For: 192.0.2.7", "X-Forwarded-Proto: https", "X-Forwarded-Prefix: /b"]
    first, repeated, last = [
        await get("shop.test", "/a/a/x?q", headers=headers, port=80) for _ in range(3)
    ]
    assert task.requests == ["GET /a/x?q"] * 3
    assert repeated.seen["headers"] == first.seen["headers"] | {"connection": ["close"]}
    assert sorted(repeated.headers.keys()) == sorted(first.headers.keys())
    assert last.status == 429


async def test_read_of_a_replaced_process_is_repeated_on_its_own_route(site):
    """The new process has given the name of the route's backend to another route."""
    old = await start_closing_task(site, lambda _: True)
    await site.serve(["web.0"], web=ROUTE)
    held = asyncio.create_task(get("shop.test", "/hold"))
    await until(lambda: old.requests)
    await site.serve(["other.1", "web.1"], other="a.test:8000,hsts", web=ROUTE)
    for task in site.tasks.values():
        task.release.set()
    assert (await held).task == "web.1"


@pytest.mark.parametrize("options", ["", ",sticky"])
async def test_redirects_take_no_turn(site, options):
    """Otherwise clients that send two requests each would all reach one of two tasks."""
    await site.serve(["web.1", "web.2"], web=ROUTE + options)
    reached = collections.Counter()
    for _ in range(8):
        assert (await get("shop.test", port=80)).status == 308
        reached[(await get("shop.test")).task] += 1
    assert min(reached["web.1"], reached["web.2"]) >= 3


async def test_failed_requests_are_counted_by_visitor(site):
    """A plain read of the front page is nobody's bad request."""
    task = site.tasks["web.0"] = FailingTask("web.0", "127.4.0.1")
    await task.start()
    await site.serve(["web.0"], web=f"{ROUTE} shop.test/api:8000")
    for path in ("/", "/api", "/api/"):
        await get("shop.test", path)
    await get("shop.test", headers=["Cookie: a=b"])
    await get("shop.test", method="POST")
    await get("shop.test", "/?q=1")
    await get("shop.test", "/api/x")
    await get("shop.test", "/close", method="POST", source="127.0.1.1")
    visitors = collections.Counter()

    async def has_all():
        for row in await site.proxy.counters():
            visitors.update(dict(row.visitors))
        return visitors.total() >= 8

    await until(has_all)
    assert (visitors.pop(ANYBODY), sorted(visitors.values())) == (3, [1, 4])
