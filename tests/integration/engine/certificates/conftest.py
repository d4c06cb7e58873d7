"""The leader's certificate loop, and Debian's pebble with its DNS and HTTP peers, on loopback."""

import asyncio
import contextlib
import json
import os
import socket
import ssl
import subprocess
import time

import aiohttp
import dnslib
import dnslib.server
import pytest
from aiohttp import web as http
from msgspec.structs import replace

from manager.certificates import privateca, schedule, upkeep
from manager.certificates.hosts import acme_thumbprint, host_certificates, managed
from manager.controllers.certificates.loop import CertificateKeeper
from manager.proxy.table import proxy_settings, route_table
from proto.clock import SystemClock
from proto.levels import FEATURE_LEVEL
from proto.objects import EngineDescription
from proto.objects.proxy import ProxyStatus
from tests.integration.engine.signin.conftest import free_port, web  # noqa: F401 -- a fixture

DEADLINE_SECONDS = 120


async def until(find):
    """Return the first true result of a function."""
    async with asyncio.timeout(DEADLINE_SECONDS):
        while not (found := find()):  # noqa: ASYNC110 -- any condition
            await asyncio.sleep(0.02)
    return found


def wait_for_port(port, process):
    """Wait until a process listens."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    while True:
        with contextlib.suppress(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port)).close()
            return
        assert process.poll() is None
        assert time.monotonic() < deadline
        time.sleep(0.02)


class Records:
    """Resolves names to loopback, except those with `nowhere`; TXT records are files."""

    def __init__(self, folder):
        self.folder = folder

    def resolve(self, request, _handler):
        """Answer a query."""
        reply, name = request.reply(), request.q.qname
        if request.q.qtype == dnslib.QTYPE.A and "nowhere" not in str(name):
            reply.add_answer(dnslib.RR(name, rdata=dnslib.A("127.0.0.1")))
        if request.q.qtype == dnslib.QTYPE.TXT:
            for file in self.folder.glob(f"{name}*"):
                text = dnslib.TXT(file.name.removeprefix(str(name)))
                reply.add_answer(dnslib.RR(name, dnslib.QTYPE.TXT, rdata=text))
        return reply


class Pebble:
    """An ACME server that validates with the given DNS server."""

    def __init__(self, folder, dns_port, **config):
        self.folder, self.port, self.http_port = folder, free_port(), free_port()
        ca = privateca.create_ca("test", time.time())
        (own,) = privateca.issue(ca, ["localhost"], time.time())
        self.ca_file, self.own_file = folder / "ca.pem", folder / "own.pem"
        self.ca_file.write_text(ca.certificate_pem)
        self.own_file.write_text(own.chain_pem + own.key_pem)
        config |= {"certificate": str(self.own_file), "privateKey": str(self.own_file)}
        config |= {"listenAddress": f"127.0.0.1:{self.port}", "httpPort": self.http_port}
        (folder / "pebble.json").write_text(json.dumps({"pebble": config}))
        settings = {"VA_NOSLEEP": "1", "WFE_NONCEREJECT": "0", "AUTHZREUSE": "0"}
        self.process = subprocess.Popen(
            ["pebble", "-config", folder / "pebble.json", "-dnsserver", f"127.0.0.1:{dns_port}"],
            env={"PATH": os.environ["PATH"]} | {f"PEBBLE_{k}": v for k, v in settings.items()},
            stdout=subprocess.DEVNULL,
        )
        wait_for_port(self.port, self.process)

    def close(self):
        """Stop it."""
        self.process.kill()
        self.process.wait()


@pytest.fixture(scope="module")
def pebble(tmp_path_factory):
    """Pebble and a DNS server."""
    folder, port = tmp_path_factory.mktemp("pebble"), free_port()
    quiet = dnslib.server.DNSLogger(logf=lambda _: None)
    server = dnslib.server.DNSServer(Records(folder), "127.0.0.1", port, logger=quiet)
    server.start_thread()
    with server.server, contextlib.closing(Pebble(folder, port)) as started:
        yield started
        server.stop()


class Cluster:
    """The API of in-process managers, and the leader's loop, whose clock a test can advance."""

    def __init__(self, port):
        self.web, self.store = port, port.managers.store
        self.offset, self._task = 0.0, None

    def now(self):
        """Return the managers' time."""
        return time.time() + self.offset

    async def stop(self):
        """End the leader's term."""
        if self._task is not None:
            self._task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._task

    async def fail_over(self, seconds=0.0):
        """Start a new leader, some time later."""
        await self.stop()
        self.offset += seconds
        self._task = asyncio.create_task(CertificateKeeper(self.store, SystemClock()).run())

    async def enable(self, **issuer):
        """Enable the proxy, and start the loop."""
        await self.web.admin("POST", "/proxy/v1", {"Issuer": issuer})
        if self._task is None:
            await self.run_proxy()

    async def run_proxy(self):
        """Let the worker report a running proxy, and start the loop."""

        def report(tx):
            node, engine = tx.nodes.get("w1"), EngineDescription(feature_level=FEATURE_LEVEL)
            status = ProxyStatus(proxy_settings(tx).version, is_running=True)
            description = replace(node.description, engine=engine, proxy=status)
            spec = replace(node.spec, labels={"edge": ""})
            tx.update(replace(node, description=description, spec=spec))

        await self.store.update(report)
        await self.fail_over()

    async def route(self, name, text, status=None):
        """Create a service with routes."""
        spec = {"Name": name, "Labels": {"swarm.route": text}}
        spec["TaskTemplate"] = {"ContainerSpec": {"Image": "web:1"}}
        return await self.web.admin("POST", "/services/create", spec, status)

    def row(self, host, issuer="acme"):
        """Return a stored certificate."""
        return managed(self.store.view(), issuer, host)

    def served(self, host):
        """Return what the proxies get for a host."""
        view = self.store.view()
        return host_certificates(view, route_table(view)).get(host)

    async def issued(self, host, former=None):
        """Wait for an ACME certificate other than a former one."""
        old = {"", former.chain_pem if former else ""}
        await until(lambda: (row := self.row(host)) and row.chain_pem not in old)
        return self.row(host)

    async def failed(self, host, failures=1):
        """Wait for an order to fail, and return the API's description."""
        await until(lambda: (row := self.row(host)) and row.retry.failures >= failures)
        return await self.status(host)

    async def status(self, host):
        """Return the API's description of a certificate."""
        return (await self.web.admin("GET", f"/proxy/v1/certificates?host={host}")).json()[0]


@pytest.fixture
async def cluster(web, monkeypatch):  # noqa: F811 -- the fixture
    """A cluster whose proxy is still off."""
    found = Cluster(web)
    monkeypatch.setattr(SystemClock, "wall", lambda _: found.now())
    monkeypatch.setattr(upkeep, "SETTLE_SECONDS", 0)
    for backoff in ("REJECTED_SECONDS", "INTERRUPTED_SECONDS"):  # Only tests cause retries.
        monkeypatch.setattr(schedule, backoff, (3600,))
    await found.store.update(lambda tx: tx.update(replace(tx.cluster, feature_level=FEATURE_LEVEL)))
    yield found
    await found.stop()


class Acme:
    """Pebble behind a front that records requests. `answers` replace responses, by path prefix."""

    def __init__(self, cluster, pebble, session):
        self.cluster, self.pebble, self._session = cluster, pebble, session
        self.port = free_port()
        self.directory = f"https://localhost:{self.port}/dir"
        self.requests, self.answers, self.more_directory = [], {}, {}

    def bodies(self, prefix):
        """Return the bodies of the requests so far for some paths."""
        return [body for path, body in self.requests if path.startswith(prefix)]

    async def enable(self, **more):
        """Make this the cluster's issuer."""
        ca_pem = self.pebble.ca_file.read_text()
        await self.cluster.enable(Directory=self.directory, CertificateAuthority=ca_pem, **more)

    async def forward(self, request):
        """Answer a request of the ACME client."""
        body = await request.read()
        self.requests.append((request.path, body))
        for prefix, answer in list(self.answers.items()):
            if request.path.startswith(prefix) and (response := await answer()) is not None:
                return response
        url = f"https://127.0.0.1:{self.pebble.port}{request.path}"
        async with self._session.request(
            request.method, url, data=body, headers=request.headers, ssl=False
        ) as got:
            if request.path == "/dir":
                return http.json_response(await got.json() | self.more_directory)
            names = ("Content-Type", "Location", "Replay-Nonce")
            headers = {name: got.headers[name] for name in names if name in got.headers}
            return http.Response(status=got.status, body=await got.read(), headers=headers)

    async def prove(self, request):
        """Answer an HTTP-01 challenge as a proxy does."""
        token = request.path.removeprefix("/.well-known/acme-challenge/")
        return http.Response(text=f"{token}.{acme_thumbprint(self.cluster.store.view())}")


@pytest.fixture
async def acme(cluster, pebble):
    """The ACME server of a test."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pebble.own_file)
    async with contextlib.AsyncExitStack() as stack:
        found = Acme(cluster, pebble, await stack.enter_async_context(aiohttp.ClientSession()))
        for handler, port, tls in (
            (found.forward, found.port, context),
            (found.prove, pebble.http_port, None),
        ):
            runner = http.ServerRunner(http.Server(handler, handler_cancellation=True))
            await runner.setup()
            stack.push_async_callback(runner.cleanup)
            await http.TCPSite(runner, "127.0.0.1", port, ssl_context=tls).start()
        stack.push_async_callback(cluster.stop)
        yield found


@pytest.fixture(autouse=True)
def no_public_dns(monkeypatch):
    """The leader's self-checks must not look the tests' names up on the internet."""

    async def resolve(_host):
        return []

    monkeypatch.setattr("manager.controllers.certificates.probe._resolve", resolve)
