"""Signing in at oidc-provider-mock, and at a provider that misbehaves."""

import asyncio
import contextlib
import re
import socket
import ssl
import subprocess
import sys
import time
from urllib.parse import parse_qsl, urlsplit

import aiohttp
import pytest
from aiohttp import web as server
from joserfc import jwk, jwt

from engine.signin.idtokens import challenge_of
from proto.access.signin import fingerprint_of
from tests.integration.engine.signin.conftest import free_port
from tests.support.certificates import issue

REDIRECT = "http://127.0.0.1:1/callback"
VERIFIER = "v" * 43


@pytest.fixture(scope="module")
def issuer():
    """The address of the provider."""
    port = free_port()
    options = ["--port", str(port), "--require-nonce", "true"]
    command = [sys.executable, "-m", "oidc_provider_mock", *options]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            deadline = time.monotonic() + 120
            while process.poll() is None and time.monotonic() < deadline:
                with contextlib.suppress(ConnectionRefusedError):
                    socket.create_connection(("127.0.0.1", port)).close()
                    break
                time.sleep(0.05)
            yield f"http://127.0.0.1:{port}"
        finally:
            process.kill()


async def browse(method, url, **options):
    """Act as the user's browser; return the status and where it is sent."""
    async with aiohttp.request(method, url, allow_redirects=False, **options) as response:
        return response.status, response.headers.get("Location")


async def begin(web):
    """Return the provider's page for a sign-in with `VERIFIER`."""
    flow = {"RedirectURI": REDIRECT, "State": "s" * 43, "CodeChallenge": challenge_of(VERIFIER)}
    answer = await web.ask("POST", "/signin/v1/authorization", {"Provider": "sso", **flow})
    return answer.json()["URL"]


def finish(web, code, verifier=VERIFIER):
    """Redeem a code."""
    body = {"Provider": "sso", "Code": code, "CodeVerifier": verifier, "RedirectURI": REDIRECT}
    return web.ask("POST", "/signin/v1/session", body)


async def code_of(web, issuer, subject, **claims):
    """Sign in at the provider as a user with these claims."""
    await browse("PUT", f"{issuer}/users/{subject}", json=claims)
    _, location = await browse("POST", await begin(web), data={"sub": subject})
    return dict(parse_qsl(urlsplit(location).query))["code"]


def settings(url, **more):
    """Return the request that adds the provider `sso`."""
    return {"Name": "sso", "Type": "oidc", "URL": url, "ClientID": "swarm", "Secret": "s", **more}


async def test_cli_signs_in_through_the_browser(web, issuer):
    """A redirect with another state is ignored, and so is a connection that stays silent."""
    await web.admin("POST", "/providers/v1", settings(issuer))
    await browse("PUT", f"{issuer}/users/u1", json={"preferred_username": "alice@example.org"})
    options = ("--provider", "sso", "--name", "shop", "--fingerprint", fingerprint_of(web.ca_pem))
    process = await web.start("swarm", "context", "login", web.url, *options)
    try:
        async with asyncio.timeout(60):
            said = await process.stderr.readuntil(b"S256")
            page = re.search(r"http://\S+", said.decode())[0]
            _, location = await browse("POST", page, data={"sub": "u1"})
            with socket.create_connection(("127.0.0.1", urlsplit(location).port)):
                assert (await browse("GET", location.replace("state=", "state=x")))[0] == 404
                assert (await browse("GET", location))[0] == 200
            assert (await process.communicate())[0] == b"shop\n"
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()
    assert "alice@example.org" in await web.run("swarm", "-c", "shop", "access", "whoami")


async def test_each_sign_in_syncs_groups_and_is_short_lived(web, issuer):
    """The account follows the subject, not the name; earlier tokens lose the team too."""
    await web.admin("POST", "/providers/v1", settings(issuer))
    await web.admin("POST", "/access/v1/orgs", {"Name": "ops"})
    await web.admin(
        "POST", "/access/v1/teams", {"Name": "ops/web", "AddExternalGroups": ["sso:web"]}
    )

    async def sign_in(subject, name, *groups):
        code = await code_of(web, issuer, subject, preferred_username=name, groups=groups)
        return await finish(web, code)

    token = await web.token((await sign_in("u2", "bob", "web")).json()["Token"])
    assert await web.teams(token) == ["ops/web"]
    (account,) = web.view.accounts
    assert account.verified_until == account.updated_at + 3600
    assert (await sign_in("u2", "robert", "Web")).json()["User"] == "bob"
    assert await web.teams(token) == []
    for name in ("BOB", "ops", "../bob"):
        assert (await sign_in("u3", name)).status == 403
    await web.admin("POST", "/providers/v1/sso/update", {"URL": f"{issuer}/other"}, status=400)
    await web.admin("POST", "/providers/v1/sso/update", {"AllowedGroups": ["web"]})
    assert (await sign_in("u2", "bob")).status == 403
    assert await web.status(token) == 401


async def test_code_is_useless_without_its_verifier_or_a_second_time(web, issuer):
    """This provider ignores PKCE, so the nonce has to stop the thief."""
    await web.admin("POST", "/providers/v1", settings(issuer))
    stolen = await code_of(web, issuer, "u4", preferred_username="carol")
    assert "another sign-in" in (await finish(web, stolen, "x" * 43)).message
    code = await code_of(web, issuer, "u4", preferred_username="carol")
    assert [(await finish(web, code)).status for _ in range(2)] == [201, 401]
    flow = {"RedirectURI": "https://evil.example", "State": VERIFIER, "CodeChallenge": VERIFIER}
    answer = await web.ask("POST", "/signin/v1/authorization", {"Provider": "sso", **flow})
    assert "loopback" in answer.message


class OwnProvider:
    """A provider with TLS, whose responses the test sets."""

    def __init__(self, url, ca_pem):
        self.url, self.ca_pem, self.requests = url, ca_pem, []
        self.discovery = {"issuer": url} | {
            name: f"{url}/{name}"
            for name in (
                "authorization_endpoint",
                "token_endpoint",
                "jwks_uri",
                "userinfo_endpoint",
            )
        }
        self.responses = {"/.well-known/openid-configuration": self.discovery}

    async def handle(self, request):
        """Record a request, and respond."""
        self.requests.append((request.path, dict(await request.post())))
        found = self.responses[request.path]
        return found if isinstance(found, server.Response) else server.json_response(found)


@pytest.fixture
async def provider(tmp_path):
    """An `OwnProvider`."""
    issued, port = issue("sso.example"), free_port()
    (tmp_path / "sso.pem").write_text(issued.pem + issued.key_pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "sso.pem")
    own = OwnProvider(f"https://127.0.0.1:{port}", issued.pem)
    runner = server.ServerRunner(server.Server(own.handle))
    await runner.setup()
    await server.TCPSite(runner, "127.0.0.1", port, ssl_context=context).start()
    yield own
    await runner.cleanup()


async def test_leader_contacts_only_verified_endpoints(web, provider):
    """It follows no redirect, and sends nothing in the clear."""
    path = "/.well-known/openid-configuration"
    for response, message in (
        (provider.discovery | {"issuer": "https://other.example"}, "calls itself"),
        (provider.discovery | {"token_endpoint": "http://127.0.0.1:1/"}, "not an HTTPS URL"),
        (server.Response(status=302, headers={"Location": "/elsewhere"}), "status 302"),
        (server.Response(body=b" " * (2 << 20)), "too large"),
        (["no", "document"], "not the expected JSON"),
    ):
        provider.responses[path] = response
        body = settings(provider.url, CA=provider.ca_pem)
        assert message in (await web.admin("POST", "/providers/v1", body, status=400)).message
    for url, message in ((provider.url, "verify failed"), ("http://sso.example", "invalid issuer")):
        answer = await web.admin("POST", "/providers/v1", settings(url), status=400)
        assert message in answer.message
    assert {found for found, _ in provider.requests} == {path}


async def test_public_client_follows_a_new_key_and_reads_user_info(web, provider):
    """A token that brings its own key is rejected."""
    old, new, own = (jwk.ECKey.generate_key() for _ in range(3))
    provider.responses["/jwks_uri"] = {"keys": [old.as_dict(private=False)]}
    await web.admin("POST", "/providers/v1", settings(provider.url, CA=provider.ca_pem, Secret=""))
    nonce = dict(parse_qsl(urlsplit(await begin(web)).query))["nonce"]
    claims = {"iss": provider.url, "aud": "swarm", "sub": "u", "nonce": nonce, "exp": 2**40}

    async def sign_in(key, subject):
        header = {"alg": "ES256", "jwk": key.as_dict(private=False), "jku": f"{provider.url}/own"}
        tokens = {"id_token": jwt.encode(header, claims, key), "access_token": "a"}
        provider.responses["/token_endpoint"] = tokens
        provider.responses["/userinfo_endpoint"] = {"sub": subject, "preferred_username": "dora"}
        return await finish(web, "code")

    assert "not signed by" in (await sign_in(own, "u")).message
    provider.responses["/jwks_uri"] = {"keys": [new.as_dict(private=False)]}
    assert (await sign_in(new, "other")).status == 502
    assert (await sign_in(new, "u")).json()["User"] == "dora"
    form = dict(provider.requests)["/token_endpoint"]
    assert (form["code_verifier"], form["client_id"]) == (VERIFIER, "swarm")
    assert "/own" not in dict(provider.requests)


async def test_a_browser_returns_only_to_the_page_of_the_ui(web, issuer):
    """The provider checks the host against those that are registered with it."""
    await web.admin("POST", "/providers/v1", settings(issuer))
    for redirect, status in (
        (f"{web.url}/ui/oidc", 200),
        (f"{web.url}/ui/oidc?next=x", 400),
        (f"{web.url}/other/ui/oidc", 400),
        (f"{web.url}?/ui/oidc", 400),
        ("http://swarm.example/ui/oidc", 400),
    ):
        flow = {"RedirectURI": redirect, "State": VERIFIER, "CodeChallenge": VERIFIER}
        answer = await web.ask("POST", "/signin/v1/authorization", {"Provider": "sso", **flow})
        assert answer.status == status, redirect
