"""A proxy with tasks behind it, and a client that sends requests exactly as they are written."""

import asyncio
import contextlib
import hashlib
import http.client
import itertools
import json
import socket
import ssl
from typing import NamedTuple

from aiohttp import web

from proto.routing.proxy import (
    Backend,
    HostCertificate,
    ProxyConfig,
    ProxyRoute,
    ProxyState,
    Server,
)
from proto.routing.routes import parse_routes
from tests.support.certificates import issue
from tests.support.listeners import stop_accepting
from worker.proxy.supervisor import Proxy
from worker.runtime.linux import procfs

DEADLINE_SECONDS = 60
AUTHENTICATOR = Backend(service_id="sso", service_name="sso", port=8000)


class Response(NamedTuple):
    """A complete response."""

    status: int
    headers: http.client.HTTPMessage
    body: bytes

    @property
    def seen(self):
        """What the task saw of the request."""
        assert self.status == 200, self.body
        return json.loads(self.body)

    @property
    def task(self):
        """The task that answered."""
        return self.seen["task"]


def unverified():
    """Return a TLS context that accepts any certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def certificate(host, name=None):
    """Return a self-signed certificate for a host, issued to `name` if that is given."""
    issued = issue(name or host)
    return HostCertificate(host=host, chain_pem=issued.pem, key_pem=issued.key_pem)


async def until(condition):
    """Wait until a function, which may be async, returns something true."""
    async with asyncio.timeout(DEADLINE_SECONDS):
        while True:
            result = condition()
            if result := await result if asyncio.iscoroutine(result) else result:
                return result
            await asyncio.sleep(0.02)


class Client:
    """One connection to the proxy."""

    def __init__(self, *, port=443, source="127.0.0.1", sni=None, preamble=b""):
        address = "::1" if ":" in source else "127.0.0.1"
        self.socket = socket.create_connection((address, port), DEADLINE_SECONDS, (source, 0))
        self.socket.sendall(preamble)
        if port != 80:
            self.socket = unverified().wrap_socket(self.socket, server_hostname=sni)

    def _request(self, host, path, method, headers, body):
        lines = [f"{method} {path} HTTP/1.1", f"Host: {host}", *headers]
        lines += [f"Content-Length: {len(body)}"] * bool(body)
        self.socket.sendall("\r\n".join([*lines, "", ""]).encode() + body)
        with http.client.HTTPResponse(self.socket, method=method) as response:
            response.begin()
            return Response(response.status, response.headers, response.read())

    async def request(self, host, path="/", *, method="GET", headers=(), body=b""):
        """Send a request, and read its response."""
        return await asyncio.to_thread(self._request, host, path, method, headers, body)

    def close(self):
        """Release everything."""
        self.socket.close()


async def get(host, path="/", *, method="GET", headers=(), body=b"", **connection):
    """Send one request on a new connection."""
    with contextlib.closing(Client(**connection)) as client:
        return await client.request(host, path, method=method, headers=headers, body=body)


class Task:
    """An HTTP server that describes each request. `/hold` and `/stream` end on `release`."""

    def __init__(self, name, address):
        self.server = Server(task_id=name, address=address, port=8000)
        self.requests = []
        self.connections = []
        self.release = asyncio.Event()
        self.hangs = False
        self._listener = None
        self.runner = web.ServerRunner(
            web.Server(self.handle, access_log=None, max_field_size=1 << 17), shutdown_timeout=0.01
        )

    async def start(self, tls=None):
        """Listen."""
        await self.runner.setup()
        self._listener = await asyncio.get_running_loop().create_server(
            self.runner.server, self.server.address, self.server.port, ssl=tls
        )

    async def stop(self):
        """Close the port and all connections, also one that a health check is just opening."""
        await stop_accepting(self._listener)
        self._listener.close()
        await self.runner.cleanup()

    async def handle(self, request):
        """Record and answer a request."""
        self.requests.append(f"{request.method} {request.raw_path}")
        self.connections.append(request.transport)
        if request.path == "/socket":
            websocket = web.WebSocketResponse()
            await websocket.prepare(request)
            async for message in websocket:
                await websocket.send_str(message.data.upper())
            return websocket
        if request.path == "/stream":
            stream = web.StreamResponse()
            await stream.prepare(request)
            await stream.write(b"first")
            await self.release.wait()
            return stream
        if request.path == "/hold" or self.hangs:
            await self.release.wait()
        if request.path == "/crash":
            request.transport.close()
        if request.path == "/fail":
            return web.Response(status=500)
        if request.path == "/cookie":
            return web.Response(headers={"Set-Cookie": "a=" + "x" * 64_000})
        digest = hashlib.sha256()
        async for chunk in request.content.iter_any():
            digest.update(chunk)
        headers = {name.lower(): request.headers.getall(name) for name in request.headers}
        seen = {"task": self.server.task_id, "path": request.raw_path, "headers": headers}
        return web.json_response(seen | {"sha256": digest.hexdigest()})


class Site:
    """A task `web.1` belongs to the service `web`."""

    def __init__(self, directory):
        self.directory = directory
        self.proxy = Proxy(directory / "run", directory / "state")
        self.tasks = {}
        self.config = ProxyConfig()
        self.certificates = []
        self.users = ()
        self.page = b""
        self._numbers = itertools.count(1)

    async def task(self, name):
        """Return a task, which is started if it is new."""
        if name not in self.tasks:
            self.tasks[name] = Task(name, f"127.1.0.{next(self._numbers)}")
            await self.tasks[name].start()
        return self.tasks[name]

    async def serve(self, tasks, awaited=(), **labels):
        """Apply the named tasks, and the route label of each service."""
        servers, backends, routes = {}, {}, {}
        for task in tasks:
            server = (await self.task(task)).server if isinstance(task, str) else task
            key = (server.task_id.partition(".")[0], 8000)
            servers[key] = (*servers.get(key, ()), server)
        for service, text in labels.items():
            for route in parse_routes(text):
                backend = Backend(
                    service_id=service,
                    service_name=service,
                    port=route.port,
                    weight=100 if route.weight is None else route.weight,
                    protocol=route.protocol,
                )
                backends[route.name] = (*backends.get(route.name, ()), backend)
                routes[route.name] = ProxyRoute(
                    host=route.host,
                    path=route.path,
                    options=route.options,
                    backends=backends[route.name],
                    users=self.users if route.options.auth else (),
                    authenticator=AUTHENTICATOR if route.options.forward_auth else None,
                    removes_identity="forward-auth" in text,
                    page=self.page if route.options.maintenance_page else b"",
                )
        certificates = {given.host: given for given in self.certificates}
        await self.proxy.apply(
            ProxyState(
                config=self.config,
                routes=routes,
                servers=servers,
                certificates=certificates,
                awaited=frozenset(awaited),
            )
        )

    @property
    def pids(self):
        """The processes of HAProxy."""
        return set(procfs.find_by_argument({"haproxy"}, str(self.directory / "run")))

    async def restart_daemon(self):
        """Replace the supervisor, as a restart of the daemon does."""
        await self.proxy.close()
        self.proxy = Proxy(self.directory / "run", self.directory / "state")
        await self.proxy.adopt()

    async def close(self):
        """Release everything."""
        await self.proxy.apply(None)
        for task in self.tasks.values():
            task.release.set()
            await task.stop()
