"""Forward authentication and maintenance pages, with a real HAProxy."""

import asyncio
import hashlib

import pytest
from aiohttp import web

from proto.routing.routes import PAGE_BYTES_MAX
from tests.netns.proxy.harness import AUTHENTICATOR, Task, get
from tests.netns.proxy.test_at_most_once import PROTOCOLS, REQUESTS, start_curl, status_of
from worker.proxy.target import authenticator_name

pytestmark = pytest.mark.netns

OPTION = "forward-auth=sso:8000/verify?group=a%2Cb"
ROUTES = f"app.test:8000,{OPTION} shop.test:8000 shop.test/admin:8000,strip,{OPTION}"
SIGNED_IN = "Cookie: session=alice"
FORGED = ("Remote-User: root", "Remote_Email: root", "remote.name: root", "X-Auth-Request-User: r")


class Authenticator(Task):
    """The cookie `session` chooses the answer."""

    async def handle(self, request):
        """Record and answer a question."""
        self.requests.append(request)
        cookies = [("Set-Cookie", "a=1"), ("Set-Cookie", "b=2")]
        match request.cookies.get("session"):
            case "alice":
                identity = [("Remote-User", "alice"), ("Remote-Groups", "a,b"), ("Remote-Name", "")]
                identity.append(("Authorization", "x" * 16_000))
                return web.Response(status=202, headers=[*identity, *cookies, ("X-Other", "1")])
            case "crash":
                request.transport.close()
                return web.Response()
            case "error":
                return web.Response(status=500)
            case "large":
                return web.Response(status=403, body=bytes(1 << 20))
            case "chunked":
                response = web.StreamResponse(status=401)
                await response.prepare(request)
                for _ in range(3):
                    await response.write(b"sign in\r\n" * 2000)
                return response
        headers = [("Location", "https://sso.test/"), *cookies]
        return web.Response(status=302, headers=headers, text="Found")


@pytest.fixture
async def sso(site):
    """The authentication service of some routes."""
    task = site.tasks["sso.1"] = Authenticator("sso.1", "127.2.0.1")
    await task.start()
    await site.serve(["web.1", "sso.1"], web=ROUTES)
    assert site.proxy.status.error == ""
    return task


@pytest.mark.capability("forward authentication")
async def test_admitted_request_has_only_the_services_identity(sso):
    """The service learns of the request as the client sent it, but without its body."""
    body = bytes(1 << 20)
    headers = (SIGNED_IN, *FORGED, "X-Forwarded-Uri: /public", "X-Original-URL: /public")
    response = await get("shop.test", "/admin/a?b=c", method="POST", headers=headers, body=body)
    seen = response.seen
    assert (seen["path"], seen["sha256"]) == ("/a?b=c", hashlib.sha256(body).hexdigest())
    assert {k: v for k, v in seen["headers"].items() if k.startswith(("rem", "x-au", "x-ot"))} == {
        "remote-user": ["alice"],
        "remote-groups": ["a,b"],
        "remote-name": [""],
    }
    assert response.headers.get_all("Set-Cookie") == ["a=1", "b=2"]
    (question,) = sso.requests
    assert (question.method, question.raw_path) == ("GET", "/verify?group=a%2Cb")
    assert {name.lower(): value for name, value in question.headers.items()} == {
        "connection": "close",
        "host": "shop.test",
        "cookie": "session=alice",
        "x-forwarded-method": "POST",
        "x-forwarded-proto": "https",
        "x-forwarded-host": "shop.test",
        "x-forwarded-port": "443",
        "x-forwarded-uri": "/admin/a?b=c",
        "x-forwarded-prefix": "/admin",
        "x-forwarded-for": "127.0.0.1",
        "x-real-ip": "127.0.0.1",
    }
    public = await get("shop.test", headers=FORGED)
    assert [name for name in public.seen["headers"] if name.startswith(("rem", "x-au"))] == []
    assert (await get("app.test", headers=[f"{SIGNED_IN}; a={'x' * 60_000}"])).task == "web.1"


@pytest.mark.usefixtures("sso")
async def test_first_protected_route_gets_room_for_the_identity(site):
    """A proxy without such routes has smaller buffers."""
    for routes in ("app.test:8000", ROUTES):
        await site.serve(["web.1", "sso.1"], web=routes)
        response = await get("app.test", method="POST", headers=[SIGNED_IN], body=bytes(1 << 20))
        assert response.status == 200
    assert response.seen["headers"]["authorization"] == ["x" * 16_000]


async def test_refusal_reaches_the_client_and_failure_admits_nobody(site, sso):
    """The task sees none of these requests."""
    response = await get("app.test")
    assert (response.status, response.body) == (302, b"Found")
    assert response.headers["Location"] == "https://sso.test/"
    assert response.headers.get_all("Set-Cookie") == ["a=1", "b=2"]
    assert (await get("app.test", method="HEAD")).status == 302
    for session, expected in {"chunked": (401, b"sign in\r\n" * 6000), "large": (403, b"")}.items():
        response = await get("app.test", headers=[f"Cookie: session={session}"])
        assert (response.status, response.body) == expected
    for session in ("crash", "error"):
        assert (await get("app.test", headers=[f"Cookie: session={session}"])).status == 503
    await sso.stop()
    assert (await get("app.test", headers=[SIGNED_IN])).status == 503
    await site.serve(["web.1"], web=ROUTES)
    assert (await get("app.test", headers=[SIGNED_IN])).status == 503
    assert site.tasks["web.1"].requests == []


async def test_other_spellings_do_not_pass(site, sso):
    """Neither of the path, nor of the host, by which the service chooses its rules."""
    for path in ("//admin", "/ADMIN", "/%61dmin", "/admin;x", "/x/../admin"):
        assert (await get("shop.test", path)).status == 400, path
    assert (await get("app.test", "/public/%2e%2e/secret")).status == 400
    assert (await get(authenticator_name(AUTHENTICATOR))).status == 404
    for host in ("APP.test.", "app.test:x@public.test", "app.test:8443"):
        assert (await get(host)).status in (302, 400)
    assert {r.headers["X-Forwarded-Host"] for r in sso.requests} == {"app.test", "app.test:8443"}
    assert site.tasks["web.1"].requests == []


@pytest.mark.usefixtures("sso")
async def test_both_protocols_during_reloads(site):
    """A question may reach the next process, whose backends have other names."""
    (site.directory / "large").write_bytes(bytes(1 << 21))

    async def reload():
        for i in range(1, 6):
            others = " ".join(f"other{n}.test:8000,hsts" for n in range(i))
            await site.serve(["web.1", "sso.1"], web=f"{others} {ROUTES}")

    async def request(protocol, options, expected):
        while True:
            curl = await start_curl(site, protocol, "https://app.test/", options)
            assert await status_of(curl) == expected
            if reloading.done():
                return

    reloading = asyncio.create_task(reload())
    cases = (((), 302), (("-H", SIGNED_IN, *REQUESTS["upload"]), 200))
    await asyncio.gather(reloading, *(request(p, *case) for p in PROTOCOLS for case in cases))


async def test_maintenance_page_replaces_only_the_proxys_503(site):
    """Its bytes are served unchanged, whatever they would mean to HAProxy."""
    routes = "shop.test:8000,maintenance-page=page bare.test:8000"
    for site.page in ('<p>"%[src]" $HOME #\r\n\\ é'.encode("utf-16"), b"x" * PAGE_BYTES_MAX):
        await site.serve([], web=routes)
        response = await get("shop.test")
        assert (response.status, response.body) == (503, site.page)
    assert response.headers.get_content_type() == "text/html"
    assert response.headers["Cache-Control"] == "no-store"
    assert await status_of(await start_curl(site, "--http2", "https://shop.test/")) == 503
    assert (await get("bare.test")).body.startswith(b"503 Service Unavailable")
    await site.serve(["web.1"], web=routes)
    assert (await get("shop.test")).task == "web.1"
    assert (await get("shop.test", "/crash")).body.startswith(b"502 Bad Gateway: the task")
