"""Who gets through the HTTPS port, and with which certificate it answers."""

import asyncio
import io
import json
import socket
import ssl
import subprocess
import sys
import zipfile

import aiohttp
import pytest

from engine.gate.route import Audience
from engine.server.app import ROUTES
from engine.signin import entrance, port
from proto.access.signin import fingerprint_of
from proto.errors import UnavailableError
from tests.integration.engine.signin.conftest import PASSWORD
from tests.support.certificates import issue


async def test_strangers_reach_only_the_sign_in_routes(web, monkeypatch):
    """The routes for nodes are absent, also for an administrator."""
    admin = await web.certify(None, "root")
    # The audit log looks for the tags of a push, and this manager has no images.
    manager = type(web.managers.all["m2"])
    monkeypatch.setattr(manager, "images", manager.standalone, raising=False)
    context, found = web.tls(), {}
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=context)) as session:
        for route in ROUTES:
            path = route.pattern.replace("{", "").replace("}", "")
            async with session.request(route.method, f"{web.url}/v1.47{path}") as response:
                # The registry gives a stranger a token for its public repositories.
                audience = Audience.SIGN_IN if route.path == "/v2/token" else route.audience
                found.setdefault(audience, set()).add(response.status)
    assert found.pop(Audience.AUTHORIZED) == {401}
    assert found.pop(Audience.SIGN_IN) == {200, 400}
    assert set().union(*found.values()) == {404}
    assert await web.status(admin, "/join/v1/root") == 404
    assert await web.status(admin, "/clients/v1") == 200


async def test_passwords_are_accepted_only_on_the_open_port(web):
    """Not on the API port, nor from somebody who is inside already."""
    await web.user("alice")
    body = {"Username": "alice", "Password": PASSWORD}
    answer = await web.managers.ask_tls("m1", "/signin/v1/session", None, method="POST", body=body)
    assert answer.status == 403
    await web.admin("POST", "/signin/v1/session", body, status=400)
    await web.admin("DELETE", "/web/v1")
    assert (await web.try_sign_in("alice")).status == 400
    await web.port.apply(web.view.web_settings)
    with pytest.raises(aiohttp.ClientConnectorError):
        await web.status(None)


async def test_token_counts_only_in_the_header(web):
    """A URL ends up in logs and histories, and a browser would send a cookie for any site."""
    token = await web.user("alice")
    for options in (
        {"params": {"access_token": token, "token": token}},
        {"cookies": {"token": token}},
        {"headers": {"Authorization": f"Basic {token}"}},
        {"by": token[:-1] + ("0" if token[-1] != "0" else "1")},
        {"by": "swt_" + "\u00e9" * 70},
    ):
        answer = await web.ask("GET", "/access/v1/self", **options)
        assert (answer.status, answer.headers["www-authenticate"]) == (401, 'Bearer realm="swarm"')
    answer = await web.ask("GET", "/access/v1/self", by=token)
    assert (answer.json()["Name"], answer.headers["x-content-type-options"]) == ("alice", "nosniff")


async def test_stock_client_sends_a_token_from_its_configuration(web):
    """It needs no certificate then."""
    headers = {"Authorization": f"Bearer {await web.token(await web.user('alice'))}"}
    (web.folder / "docker").mkdir()
    (web.folder / "docker/config.json").write_text(json.dumps({"HttpHeaders": headers}))
    (web.folder / "docker/ca.pem").write_text(web.ca_pem)
    docker = ("docker", "--tlsverify", "-H", f"tcp://127.0.0.1:{web.number}")
    await web.run(*docker, "secret", "create", "word", "-", data="x")
    assert [secret.collection for secret in web.view.secrets] == ["/Shared/Private/alice"]


async def test_nobody_vouches_or_forwards_here(web):
    """Not even a manager."""
    token = await web.user("alice")
    for name in ("Swarm-Principal", "Swarm-Forwarded-By", "Swarm-Object-Id", "Swarm-Repeat"):
        for by, path in ((token, "/_ping"), (None, "/signin/v1")):
            assert (await web.ask("GET", path, by=by, headers={name: "x"})).status == 403
    own = web.managers.all["m1"].credentials()
    assert await web.status(own.certificate_pem + own.key_pem, "/_ping") == 403


async def test_other_sites_cannot_use_a_browsers_certificate(web):
    """That covers forms, images and WebSockets."""
    certificate = await web.certify(None, "root")
    socket_ = {"Upgrade": "websocket", "Connection": "Upgrade", "Origin": "https://evil.example"}
    for method, path, headers in (
        ("GET", "/containers/x/attach/ws", socket_),
        ("POST", "/swarm/leave", {"Origin": "null"}),
        ("POST", "/swarm/leave", {"Origin": "https://127.0.0.1"}),
        ("GET", "/_ping", {"Sec-Fetch-Site": "same-site"}),
    ):
        answer = await web.ask(method, path, by=certificate, headers=headers)
        assert answer.message == "cross-origin requests are not allowed"
    own = {"Origin": web.url, "Sec-Fetch-Site": "same-origin"}
    assert (await web.ask("GET", "/_ping", by=certificate, headers=own)).status == 200


async def test_stranger_cannot_send_a_large_or_endless_body(web):
    """It is rejected before it is read."""

    async def endless():
        yield b"{"
        await asyncio.Event().wait()

    for data in (io.BytesIO(b" " * 20_000), endless()):
        answer = await web.ask("POST", "/signin/v1/session", data=data)
        assert "larger than 16384 bytes, or has no Content-Length" in answer.message


async def test_rejection_takes_a_fixed_time_at_least(web, monkeypatch):
    """So it says nothing about its cause."""
    monkeypatch.setattr(entrance, "REJECTION_SECONDS", 0.1)
    loop = asyncio.get_running_loop()
    for rejected in (web.try_sign_in("nobody"), web.ask("GET", "/_ping", by="wrong")):
        began = loop.time()
        assert (await rejected).status == 401
        assert loop.time() - began >= 0.099


async def test_one_source_cannot_fill_the_port(web, monkeypatch):
    """Its further connections are closed, until it closes some."""
    monkeypatch.setattr(port, "SOURCE_CONNECTIONS_MAX", 3)
    await web.port.close()
    await web.port.apply(web.view.web_settings)
    flood = [
        await asyncio.open_connection("127.0.0.1", web.number, local_addr=("127.0.0.9", 0))
        for _ in range(4)
    ]
    assert await asyncio.wait_for(flood[3][0].read(), 30) == b""
    assert await web.status(None, "/signin/v1") == 200
    for reader, writer in flood:
        writer.write_eof()
        await asyncio.wait_for(reader.read(), 30)
        writer.close()
    for _ in range(2):
        assert (await web.ask("GET", "/signin/v1", source="127.0.0.9")).status == 200


async def test_stream_ends_with_its_token(web):
    """The client sees the connection close."""
    token = await web.user("alice")
    async with (
        aiohttp.ClientSession(headers={"Authorization": f"Bearer {token}"}) as session,
        session.get(f"{web.url}/events", ssl=web.tls()) as response,
    ):
        assert response.status == 200
        assert (await web.ask("DELETE", "/signin/v1/session", by=token)).status == 204
        with pytest.raises(aiohttp.ClientError):
            await asyncio.wait_for(response.read(), 30)


async def test_token_needs_a_quorum_for_changes(web):
    """A manager that is cut off cannot know whether it was revoked."""
    token, manager = await web.user("alice"), web.managers.all["m2"]
    manager.barrier_error, manager.knows_loss = UnavailableError("no leader"), True
    assert (await web.ask("POST", "/volumes/create", {}, by=token)).status == 503


async def test_health_check_fails_without_a_quorum(web):
    """A load balancer then avoids the manager, and `context login` names the cause."""
    web.managers.all["m2"].knows_loss = True
    assert await web.status(None, "/signin/v1") == 503
    login = ("swarm", "context", "login", web.url, "--fingerprint", fingerprint_of(web.ca_pem))
    error = await web.run(*login, fails=True)
    assert ("no quorum" in error, "web enable" in error) == (True, False)


async def test_hosts_limit_the_names_that_the_ca_certifies(web):
    """An address behind NAT is among them."""
    await web.enable(Hosts=["Swarm.example", "192.0.2.7"])
    for name in ("swarm.example", "192.0.2.7", "localhost"):
        assert (await web.ask("GET", "/signin/v1", server_hostname=name)).status == 200
    with pytest.raises(aiohttp.ClientConnectorCertificateError):
        await web.ask("GET", "/signin/v1", server_hostname="bank.example")


async def test_operators_certificate_serves_contexts_and_bundles(web):
    """The chain ends at an intermediate CA, as those of public CAs do."""
    intermediate = issue("intermediate", issue("root", is_ca=True), is_ca=True)
    leaf = issue("localhost", intermediate)
    await web.user("alice")
    await web.enable(Certificate=leaf.pem + intermediate.pem, Key=leaf.key_pem)
    shown = await web.run("swarm", "web", "inspect")
    assert f"Fingerprint:  {fingerprint_of(intermediate.pem)}" in shown
    assert "PRIVATE" not in (await web.admin("GET", "/web/v1")).body.decode()
    assert fingerprint_of(intermediate.pem) in await web.run("swarm", "web", "enable")

    login = ("swarm", "context", "login", web.url, "--name", "shop", "-u", "alice")
    trust = ("--password-stdin", "--fingerprint", fingerprint_of(intermediate.pem))
    await web.run(*login, *trust, data=PASSWORD)
    assert await web.run("docker", "--context", "shop", "secret", "ls", "-q") == ""

    def tls(_certificate=None):
        context = ssl.create_default_context(cadata=intermediate.pem)
        context.verify_flags = ssl.VERIFY_X509_PARTIAL_CHAIN
        return context

    web.tls = tls
    answer = await web.ask("POST", "/clients/v1/bundle", {}, by=await web.sign_in("alice"))
    assert answer.status == 200, answer.body
    with zipfile.ZipFile(io.BytesIO(answer.body)) as bundle:
        assert bundle.read("ca.pem").decode() == web.ca_pem + intermediate.pem
        assert f"DOCKER_HOST=tcp://localhost:{web.number} " in bundle.read("env.sh").decode()


async def test_bad_settings_change_nothing(web):
    """No error quotes the key."""
    ca, before = issue("ca", is_ca=True), web.view.web_settings
    good, old = issue("*.example", ca), issue("old.example", ca, days=-1)
    pair = {"Certificate": good.pem, "Key": good.key_pem}
    with socket.create_server(("127.0.0.1", 0)) as other:
        for more, message in (
            ({"Port": 0}, "between 1 and 65535"),
            ({"Port": other.getsockname()[1]}, "address already in use"),
            ({"Hosts": ["a.example:443"]}, "invalid host"),
            ({"Certificate": good.pem}, "both a certificate and its key"),
            ({**pair, "Key": old.key_pem}, "does not belong"),
            ({**pair, "Certificate": good.key_pem}, "not a PEM certificate"),
            ({**pair, "Certificate": good.pem + old.pem}, "followed by that of its issuer"),
            ({**pair, "Hosts": ["a.example", "a.b.example"]}, "not for a.b.example"),
            ({"Certificate": old.pem, "Key": old.key_pem}, "only valid from"),
            ({"Certificate": ca.pem, "Key": ca.key_pem}, "no subject alternative name"),
        ):
            answer = await web.managers.ask("m2", "POST", "/web/v1", {"Port": web.number, **more})
            assert message in answer.message
            assert good.key_pem.split()[3] not in answer.message
    assert web.view.web_settings == before


async def test_empty_file_does_not_select_the_default_ca(web):
    """A failed download must not replace the operator's certificate, or a provider's CA."""
    empty = web.folder / "empty.pem"
    empty.touch()
    provider = ("sso", "--type", "oidc", "--url", web.url, "--client-id", "swarm", "--no-check")
    for command in (
        ("web", "enable", "--cert", empty, "--key", empty),
        ("auth-provider", "create", *provider, "--ca-file", empty),
    ):
        assert "empty.pem is empty" in await web.run("swarm", *command, fails=True)


def test_daemon_without_the_port_loads_none_of_its_code():
    """Not even its routes. Nor does it load the libraries for providers."""
    script = (
        "import json, sys, node.main, node.managers.manager; print(json.dumps(list(sys.modules)))"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, check=True)
    lazy = (
        "engine.signin",
        "engine.gate.credentials",
        "joserfc",
        "sansldap",
        "manager.control.access.tokens",
    )
    loaded = {name for name in json.loads(done.stdout) if name.startswith(lazy)}
    assert loaded == set()
