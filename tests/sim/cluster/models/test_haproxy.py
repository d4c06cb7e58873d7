"""The real supervisor gets the same from the model of HAProxy as from the program."""

import asyncio
import contextlib
import ssl

import pytest
from msgspec.structs import replace

from tests.netns.proxy import harness
from tests.netns.proxy.conftest import namespace  # noqa: F401 -- a fixture
from tests.sim.cluster.models.haproxy import Processes, replace_haproxy
from worker.proxy.control import is_error


class _Real(harness.Site):
    async def request(self, host, path="/", *, port=443, source="127.0.0.1"):
        """Return the task that answers, or the proxy's own status and text."""
        response = await harness.get(host, path, port=port, source=source)
        is_task = response.body.startswith(b"{")
        return (response.task, "") if is_task else (response.status, response.body.decode())

    def find_certificate(self, host):
        with contextlib.closing(harness.Client(sni=host)) as client:
            return ssl.DER_cert_to_PEM_cert(client.socket.getpeercert(binary_form=True))


class _Model(harness.Site):
    async def request(self, host, path="/", *, port=443, source="127.0.0.1"):
        proxy = self.processes.find_listener()
        answer = proxy.answer(host, path, is_tls=port == 443, source=source)
        if not answer.servers:
            return answer.status, answer.text
        (server,) = answer.servers
        (task,) = (t for t in self.tasks.values() if server.address == f"{t.server.address}:8000")
        with proxy.count_request(answer.backend, server, 500 if path == "/fail" else 200):
            task.requests.append(path)
            if path == "/hold":
                await task.release.wait()
        return task.server.task_id, ""

    def find_certificate(self, host):
        return self.processes.find_listener().find_certificate(host)

    @property
    def pids(self):
        return set(self.processes.list_running())


@pytest.fixture(params=[_Real, _Model])
async def site(request, namespace, tmp_path):  # noqa: ARG001, F811 -- must be entered first
    """A proxy that is not started yet."""
    site = request.param(tmp_path)
    async with contextlib.AsyncExitStack() as stack:
        if request.param is _Model:
            site.processes = Processes([])
            stack.enter_context(replace_haproxy(lambda: site.processes))
        stack.push_async_callback(site.close)
        yield site


async def test_requests_follow_routes_and_options(site):
    """The built-in rules decide as those of the configuration do."""
    site.config, site.page = replace(site.config, acme_thumbprint="print"), b"soon"
    routes = {
        "a": "a.test:8000 *.w.test:8000,http in.test:8000,allow=127.0.1.0/24",
        "b": "a.test/api:8000 x.w.test/api:8000 login.test:8000,auth=users",
        "c": "page.test:8000,maintenance-page=page www.test:8000,redirect=a.test",
    }
    await site.serve(["a.1", "b.1"], **routes)
    for url, client, wanted in (
        ("a.test/apis", {}, "a.1"),
        ("a.test/api/x", {}, "b.1"),
        ("a.test/", {"port": 80}, 308),
        ("y.w.test/", {"port": 80}, "a.1"),
        ("x.w.test/", {}, 404),
        ("in.test/", {}, 403),
        ("in.test/", {"source": "127.0.1.1"}, "a.1"),
        ("login.test/", {}, 401),
        ("www.test/", {}, 308),
    ):
        host, _, path = url.partition("/")
        assert (await site.request(host, f"/{path}", **client))[0] == wanted, url
    assert await site.request("page.test") == (503, "soon")
    assert await site.request("any", "/.well-known/acme-challenge/t", port=80) == (200, "t.print")


async def test_a_process_is_changed_adopted_and_replaced(site):
    """A request in flight outlasts all three."""
    await site.serve(["a.1"], a="a.test:8000")
    await site.request("a.test", "/fail")
    assert [(c.task_id, c.requests, c.errors) for c in await site.proxy.counters()] == [
        ("a.1", 1, 1)
    ]
    pids, held = site.pids, asyncio.create_task(site.request("a.test", "/hold"))
    await harness.until(lambda: len(site.tasks["a.1"].requests) == 2)
    for task in ("b.1", "b.2"):
        site.certificates = [harness.certificate(host) for host in ("*.w.test", "x.w.test")]
        await site.restart_daemon()
        await site.serve([task], b="b.test:8000")
        assert [(await site.request(host))[0] for host in ("a.test", "b.test")] == [404, task]
        for host, given in zip(("y.w.test", "x.w.test"), site.certificates, strict=True):
            assert site.find_certificate(host).startswith(given.chain_pem)
    assert site.pids == pids
    wrong = ["del map hosts.map missing", "disable server r0/missing", "del ssl cert missing"]
    assert all(map(is_error, await site.proxy._current._send(wrong)))
    await site.serve(["b.2"], b="b.test:8000,hsts")
    assert site.pids > pids
    assert await site.proxy.busy() == {"a.1"}
    site.tasks["a.1"].release.set()
    assert await held == ("a.1", "")
    await harness.until(lambda: not site.pids & pids)
