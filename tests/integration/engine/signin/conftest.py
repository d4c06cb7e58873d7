"""The HTTPS port of the follower m2, on loopback. Clients can come from any address in 127/8."""

import asyncio
import contextlib
import itertools
import os
import socket
import ssl
import sys
from pathlib import Path

import aiohttp
import msgspec
import pytest

from engine.audit.settings import AuditSettings
from engine.gate.clusterpolicy import ClusterPolicy
from engine.gate.credentials import passwords
from engine.http.web_state import WebState
from engine.server.app import make_app
from engine.signin import entrance, outbound
from engine.signin.port import WebPort
from node.settings.auditing import audit_trail
from proto.access.csr import new_key_and_csr
from proto.clock import SystemClock
from proto.levels import FEATURE_LEVEL
from tests.integration.engine.conftest import Answer

PASSWORD = "correct horse battery"
# Below the range for clients, so that no connection takes one before its server listens.
_PORTS = itertools.count(10_000 + os.getpid() % 100 * 200)


def free_port():
    """Return a port on which nothing listens, and which no other test has had."""
    while True:
        with (
            contextlib.suppress(OSError),
            socket.create_server(("127.0.0.1", next(_PORTS))) as probe,
        ):
            return probe.getsockname()[1]


class Web:
    """The port, and requests to it."""

    def __init__(self, managers, trail):
        self.managers, self.trail = managers, trail
        self.folder = managers.folder
        self.state = WebState()
        self.state.host = "127.0.0.1"
        manager = managers.all["m2"]
        policy = ClusterPolicy(manager, SystemClock())
        shared = {"peers": manager, "policy": policy, "trail": trail, "web_state": self.state}
        self.port = WebPort(lambda: make_app(manager, **shared), manager, self.state)
        self.number = free_port()
        self.url = f"https://127.0.0.1:{self.number}"
        self.ca_pem = managers.pki.root.certificate_pem

    @property
    def view(self):
        """The cluster's state."""
        return self.managers.store.view()

    async def admin(self, method, path, body=b"", status=None):
        """Make a request on m1's socket, which has to succeed unless `status` says otherwise."""
        answer = await self.managers.ask("m1", method, path, body)
        assert answer.status == status if status else answer.status < 300, answer.body
        return answer

    async def enable(self, **more):
        """Change the settings, and apply them."""
        await self.admin("POST", "/web/v1", {"Port": self.number, **more})
        await self.port.apply(self.view.web_settings)
        assert self.state.error == ""

    def tls(self, certificate=None):
        """Return a client's context."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(cadata=self.ca_pem)
        if certificate:
            (self.folder / "client.pem").write_bytes(certificate)
            context.load_cert_chain(self.folder / "client.pem")
        return context

    async def ask(self, method, path, body=None, *, by=None, source="127.0.0.1", **options):
        """Make a request with a token (a text), a certificate and its key (bytes), or nothing."""
        headers = dict(options.pop("headers", {}))
        if isinstance(by, str):
            headers["Authorization"] = f"Bearer {by}"
        context = self.tls(by if isinstance(by, bytes) else None)
        connector = aiohttp.TCPConnector(ssl=context, local_addr=(source, 0))
        async with (
            aiohttp.ClientSession(connector=connector) as session,
            session.request(method, self.url + path, json=body, headers=headers, **options) as got,
        ):
            fields = {name.lower(): value for name, value in got.headers.items()}
            return Answer(got.status, fields, await got.read())

    async def status(self, by, path="/access/v1/self"):
        """Return the status of a harmless request."""
        return (await self.ask("GET", path, by=by)).status

    async def teams(self, by):
        """Return the teams of a caller."""
        name = (await self.ask("GET", "/access/v1/self", by=by)).json()["Name"]
        groups = (await self.admin("GET", f"/access/v1/users/{name}")).json()["Groups"]
        return [group for group in groups if "/" in group]

    async def try_sign_in(self, name, password=PASSWORD, source="127.0.0.1", **more):
        """Return the response to a sign-in."""
        body = {"Username": name, "Password": password, **more}
        return await self.ask("POST", "/signin/v1/session", body, source=source)

    async def sign_in(self, name, password=PASSWORD, **more):
        """Return the token of a new session."""
        answer = await self.try_sign_in(name, password, **more)
        assert answer.status == 201, answer.body
        return answer.json()["Token"]

    async def user(self, name, **more):
        """Create a user, and return a session."""
        await self.admin("POST", "/access/v1/users", {"Name": name, "Password": PASSWORD, **more})
        return await self.sign_in(name)

    async def token(self, by, name="ci", **more):
        """Return a new API token."""
        answer = await self.ask("POST", "/tokens/v1", {"Name": name, **more}, by=by)
        assert answer.status == 201, answer.body
        return answer.json()["Token"]

    async def try_certify(self, by, name, **more):
        """Ask for a certificate, without `by` on the socket; return the response and the key."""
        key, request = new_key_and_csr(name)
        body = {"Name": name, "CertificateRequest": request.decode(), **more}
        if by is None:
            return await self.managers.ask("m1", "POST", "/clients/v1", body), key
        return await self.ask("POST", "/clients/v1", body, by=by), key

    async def certify(self, by, name, **more):
        """Return a new certificate with its key."""
        answer, key = await self.try_certify(by, name, **more)
        assert answer.status == 201, answer.body
        return answer.json()["Certificate"].encode() + key

    async def start(self, *command, stdin=asyncio.subprocess.PIPE):
        """Start `swarm` or `docker`, which by default talk to m1's socket."""
        environment = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "DOCKER_CONFIG": str(self.folder / "docker"),
        }
        pipes = {"stdout": asyncio.subprocess.PIPE, "stderr": asyncio.subprocess.PIPE}
        if not {"-c", "--context", "context"} & set(command):
            environment["SWARM_HOST"] = f"unix://{self.folder / 'm1.sock'}"
        return await asyncio.create_subprocess_exec(
            *command, stdin=stdin, env=environment, start_new_session=True, **pipes
        )

    async def run(self, *command, data="", fails=False):
        """Run a command; return its output, or its error if it has to fail."""
        process = await self.start(*map(str, command))
        output, error = await asyncio.wait_for(process.communicate(data.encode()), 120)
        assert (process.returncode != 0) == fails, error
        return (error if fails else output).decode()


@pytest.fixture
async def web(managers, monkeypatch):
    """An open port. Rejections are not delayed, and hashes are cheap."""
    monkeypatch.setattr(entrance, "REJECTION_SECONDS", 0)
    monkeypatch.setattr(outbound, "PROVIDER_SECONDS_MAX", 60)
    monkeypatch.setattr(passwords, "REST_SECONDS", 0)
    monkeypatch.setattr(passwords, "_MEMORY_KIB", 8)
    await managers.store.update(
        lambda tx: tx.update(msgspec.structs.replace(tx.cluster, feature_level=FEATURE_LEVEL))
    )
    folder, manager = managers.folder / "audit", managers.all["m2"]
    async with audit_trail(folder, AuditSettings(), manager, SystemClock()) as trail:
        web = Web(managers, trail)
        await web.enable()
        yield web
        await web.port.close()
