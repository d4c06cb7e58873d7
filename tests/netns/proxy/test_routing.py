"""What clients get from a real HAProxy, for each kind of route and option."""

import asyncio
import base64
import collections
import contextlib
import gzip
import hashlib
import json
import ssl
import sys
from pathlib import Path

import aiohttp
import pytest

from proto.routing.proxy import ProxyConfig, Server
from tests.netns.proxy.harness import Client, Task, certificate, get, until
from tests.support import needs
from worker.proxy import accesslog
from worker.proxy.supervisor import ProxyStatus

pytestmark = pytest.mark.netns

# `openssl passwd -5 -salt salt secret`
SECRET_HASH = "$5$salt$kpa26zwgX83BPSR8d7w93OIXbFt/d3UOTZaAu5vsTM6"
SECRET_BCRYPT = "$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW"


def login(user, password):
    """Return the header of basic authentication."""
    return [f"Authorization: Basic {base64.b64encode(f'{user}:{password}'.encode()).decode()}"]


@pytest.fixture(params=["at start", "at run time"])
async def either(request, site):
    """A site whose routes come from the configuration, or through the socket."""
    if request.param == "at run time":
        await site.serve([])
    return site


async def test_routes_by_host_wildcard_and_longest_path(either):
    """Paths match whole segments, and a host with routes never falls through to a wildcard."""
    await either.serve(
        ["web.1", "api.1", "v2.1", "any.1"],
        web="shop.test:8000",
        api="shop.test/api:8000 only.shop.test/api:8000",
        v2="shop.test/api/v2:8000 *.shop.test/v2:8000",
        any="*.shop.test:8000",
    )
    assert either.proxy.status == ProxyStatus(is_running=True)
    expected = {
        ("shop.test", "/"): "web.1",
        ("SHOP.test.:443", "/api"): "api.1",
        ("shop.test", "/api?x=1"): "api.1",
        ("shop.test", "/apiary"): "web.1",
        ("shop.test", "/api/v2/x"): "v2.1",
        ("shop.test", "/api/v22"): "api.1",
        ("a.shop.test", "/api"): "any.1",
        ("a.shop.test", "/v2/"): "v2.1",
        ("only.shop.test", "/api/"): "api.1",
    }
    assert {key: (await get(*key)).task for key in expected} == expected
    for host in ("other.test", "a.b.shop.test", "only.shop.test", "shop.test/api", "127.0.0.1"):
        assert (await get(host)).status in ((400, 404) if "/" in host else (404,)), host
    assert b"no route matches" in (await get("other.test", port=80)).body


async def test_route_without_tasks_answers_503(site):
    """The body says why."""
    await site.serve([], web="shop.test:8000")
    response = await get("shop.test")
    assert (response.status, b"no healthy task" in response.body) == (503, True)


async def test_http_redirects_unless_allowed_and_answers_acme_challenges(site):
    """A challenge is answered for any host, but only with a well-formed token."""
    site.config = ProxyConfig(acme_thumbprint="thumb_-1")
    await site.serve(["web.1"], web="shop.test:8000 plain.test:8000,http")
    response = await get("shop.test:80", "/a?b=c", port=80)
    assert (response.status, response.headers["location"]) == (308, "https://shop.test/a?b=c")
    assert (await get("plain.test", port=80)).seen["headers"]["x-forwarded-proto"] == ["http"]
    challenge = "/.well-known/acme-challenge/"
    assert (await get("new.test", challenge + "to-k_3n", port=80)).body == b"to-k_3n.thumb_-1"
    assert (await get("shop.test", challenge + "token")).body == b"token.thumb_-1"
    assert (await get("new.test", challenge + "<b>", port=80)).status == 404


async def test_forwarded_headers_replace_those_of_the_client(site):
    """Also in the spelling with underscores, and for IPv6 clients."""
    await site.serve(["web.1"], web="shop.test:8000")
    forged = ["X-Forwarded-For", "X_Forwarded_For", "X-Forwarded-Prefix", "Forwarded", "X-Real-IP"]
    response = await get("shop.test", headers=[f"{name}: x" for name in forged], source="127.0.0.9")
    assert response.seen["headers"] == {
        "connection": ["close"],
        "host": ["shop.test"],
        "x-forwarded-for": ["127.0.0.9"],
        "x-real-ip": ["127.0.0.9"],
        "x-forwarded-proto": ["https"],
        "x-forwarded-host": ["shop.test"],
        "x-forwarded-port": ["443"],
    }
    assert (await get("shop.test", source="::1")).seen["headers"]["x-forwarded-for"] == ["::1"]


async def test_proxy_protocol_is_taken_only_from_trusted_addresses(site):
    """Other clients connect as usual, and cannot name another address."""
    site.config = ProxyConfig(trusted=("127.0.0.8/30",))
    await site.serve(["web.1"], web="shop.test:8000,http")
    preamble = b"PROXY TCP4 192.0.2.7 192.0.2.1 5555 443\r\n"
    response = await get("shop.test", source="127.0.0.9", preamble=preamble)
    assert response.seen["headers"]["x-forwarded-for"] == ["192.0.2.7"]
    with contextlib.closing(Client(port=80, preamble=preamble)) as client:
        assert client.socket.recv(12) == b"HTTP/1.1 400"
    assert (await get("shop.test")).task == "web.1"


async def test_forwarded_headers_count_only_from_listed_networks(site):
    """A client cannot choose its address by what it sends to the balancer."""
    site.config = ProxyConfig(forwarded_from=("127.0.0.8/30", "10.0.0.0/8"), has_access_log=True)
    await site.serve(["web.1"], web="shop.test:8000 in.test:8000,allow=192.0.2.7,rate=1/h")

    async def ask(chain, host="shop.test", scheme="https", port=80, source="127.0.0.9"):
        headers = [f"X-Forwarded-For: {line}" for line in chain.split("|")]
        headers.append(f"X-Forwarded-Proto: {scheme}")
        return await get(host, headers=headers, port=port, source=source)

    for chain, client in {
        "192.0.2.7": "192.0.2.7",
        "192.0.2.1, 192.0.2.7, 10.1.1.1": "192.0.2.7",
        "192.0.2.1|2001:db8::1": "2001:db8::1",
        '192.0.2.1:", 192.0.2.7': "192.0.2.7",
        "192.0.2.1, [2001:db8::1]:55, 10.1.1.1:56": "2001:db8::1",
        "192.0.2.1, unknown": "127.0.0.9",
    }.items():
        seen = (await ask(chain)).seen["headers"]
        assert (seen["x-forwarded-for"], seen["x-forwarded-proto"]) == ([client], ["https"]), chain
    entry = json.loads((site.directory / "state/access.log").read_text().splitlines()[0])
    assert (entry["client"], entry["scheme"]) == ("192.0.2.7", "https")
    assert (await ask("192.0.2.7", scheme="http", port=443)).status == 308
    assert (await ask("192.0.2.7", source="127.0.0.1")).status == 308
    assert (await ask("192.0.2.7", "in.test", port=443, source="127.0.0.1")).status == 403
    assert (await ask("192.0.2.7, 192.0.2.8", "in.test")).status == 403
    assert [(await ask("192.0.2.7", "in.test")).status for _ in range(2)] == [200, 429]


async def test_options_that_change_responses(either):
    """A header's value arrives as it was written, and a redirect needs no task."""
    value = r"""a%20'b'%2C"$HOME"#\%25[src]"""
    await either.serve(
        ["web.1"],
        web=f"shop.test:8000,http,hsts,compress,header=X-A:{value} plain.test:8000",
        www="www.shop.test:8000,redirect=shop.test",
    )
    moved = await get("www.shop.test", "/a?b=c")
    assert (moved.status, moved.headers["location"]) == (308, "https://shop.test/a?b=c")
    response = await get("shop.test", headers=["Accept-Encoding: gzip"])
    assert json.loads(gzip.decompress(response.body))["task"] == "web.1"
    assert response.headers["x-a"] == r"""a 'b',"$HOME"#\%[src]"""
    assert response.headers["strict-transport-security"] == "max-age=31536000"
    assert "strict-transport-security" not in (await get("shop.test", port=80)).headers
    assert (await get("plain.test", headers=["Accept-Encoding: gzip"])).task == "web.1"
    await either.serve(["web.1"], web="shop.test:8000,header=X-A:new")
    assert (await get("shop.test")).headers["x-a"] == "new"


async def test_task_that_speaks_only_tls(either, tmp_path):
    """Its certificate is self-signed."""
    issued, context = certificate("task.test"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    (tmp_path / "task.pem").write_text(issued.chain_pem + issued.key_pem)
    context.load_cert_chain(tmp_path / "task.pem")
    task = either.tasks["web.1"] = Task("web.1", "127.2.0.1")
    await task.start(context)
    pids = either.pids
    await either.serve(["web.1"], web="shop.test:8000,protocol=https")
    assert ((await get("shop.test")).task, pids <= either.pids) == ("web.1", True)
    assert (await get("shop.test", method="POST")).task == "web.1"
    # A TLS transport needs several steps of the loop to close, so the pool's must end first.
    await either.proxy.apply(None)
    await until(lambda: not task.runner.server.connections)


async def test_headers_of_64_kib(site):
    """More gets a status that says so."""
    await site.serve(["web.1"], web="shop.test:8000")
    assert (await get("shop.test", headers=["Cookie: a=" + "x" * 65_000])).status == 200
    assert (await get("shop.test", headers=["Cookie: a=" + "x" * 66_000])).status == 431
    assert len((await get("shop.test", "/cookie")).headers["set-cookie"]) > 64_000


async def test_allowed_addresses(either):
    """The edges of networks hold, and one address family never matches the other."""
    either.config = ProxyConfig(trusted=("127.0.0.9/32",))
    await either.serve(
        ["web.1"],
        web="shop.test:8000,allow=192.0.2.64/27,allow=2001:db8::/33 v4.test:8000,allow=0.0.0.0/0",
    )
    expected = {
        ("shop.test", "192.0.2.63"): 403,
        ("shop.test", "192.0.2.64"): 200,
        ("shop.test", "192.0.2.95"): 200,
        ("shop.test", "192.0.2.96"): 403,
        ("shop.test", "::ffff:192.0.2.70"): 200,
        ("shop.test", "2001:db8:7fff::1"): 200,
        ("shop.test", "2001:db8:8000::1"): 403,
        ("shop.test", "c000:240::1"): 403,
        ("shop.test", "32.1.13.184"): 403,
        ("v4.test", "198.51.100.1"): 200,
        ("v4.test", "2001:db8::1"): 403,
    }
    actual = {}
    for host, client in expected:
        preamble = f"PROXY TCP{6 if ':' in client else 4} {client} {client} 1 443\r\n".encode()
        actual[host, client] = (await get(host, source="127.0.0.9", preamble=preamble)).status
    assert actual == expected


async def test_other_spellings_of_a_restricted_path_do_not_reach_the_task(site):
    """Harmless paths still arrive unchanged."""
    await site.serve(
        ["web.1"],
        web="shop.test:8000 shop.test/admin:8000,allow=192.0.2.1 shop.test/admin/public:8000",
    )
    spellings = r"""
        /admin /admin/ /admin?x //admin /./admin /x/../admin /x/%2e%2E/admin /%61dmin /ADMIN/x
        /admin;x/y /;x/admin /admin%2fx /admin\x /%5cadmin /admin/public/.. /admin/public/..;/x
        /admin/public/..%2fx /admin/%70ublic /admin//public /admin%00 /admin#x /%zz/admin
        https://shop.test/admin
    """
    for path in spellings.split():
        assert (await get("shop.test", path)).status in (400, 403), path
    assert site.tasks["web.1"].requests == []
    for path in ("/administrator", "/admin/public/x", "/a%2Fb//c;d", "/.well-known/..x", "/a?../"):
        assert (await get("shop.test", path)).seen["path"] == path


async def test_basic_authentication(site):
    """A remembered login is only good for its password, and ends with its user."""
    site.users = (("ann", SECRET_HASH), ('b"$x#\\é', SECRET_HASH), ("x'\n", SECRET_HASH))
    await site.serve(["web.1"], web="shop.test:8000,auth=users open.test:8000")
    refused = await get("shop.test")
    assert (refused.status, refused.headers["www-authenticate"][:5]) == (401, "Basic")
    for _ in range(2):
        assert (await get("shop.test", headers=login("ann", "secret"))).status == 200
        assert (await get("shop.test", headers=login('b"$x#\\é', "secret"))).status == 200
        assert (await get("shop.test", headers=login("ann", "wrong"))).status == 401
        assert (await get("shop.test")).status == 401
    assert (await get("open.test")).status == 200
    site.users = (("bob", SECRET_BCRYPT),)
    await site.serve(["web.1"], web="shop.test:8000,auth=users")
    assert (await get("shop.test", headers=login("ann", "secret"))).status == 401
    assert (await get("shop.test", headers=login("bob", "secret"))).status == 200


async def test_rate_limit_is_per_client_and_route(either):
    """The response says when to come back."""
    await either.serve(["web.1"], web="a.test:8000,rate=3/h b.test:8000,rate=1/h")
    assert [(await get("a.test")).status for _ in range(5)] == [200, 200, 200, 429, 429]
    assert (await get("a.test")).headers["retry-after"] == "3600"
    assert (await get("a.test", source="127.0.0.2")).status == 200
    assert [(await get("b.test")).status for _ in range(2)] == [200, 429]


async def test_strip_removes_the_prefix(site):
    """Only the leading prefix goes, and a header names it."""
    await site.serve(["web.1"], web="shop.test/a.b/c:8000,strip root.test:8000,strip")
    for path, expected in {"/a.b/c": "/", "/a.b/c/": "/", "/a.b/c/a.b/c:d?e": "/a.b/c:d?e"}.items():
        seen = (await get("shop.test", path)).seen
        assert (seen["path"], seen["headers"]["x-forwarded-prefix"]) == (expected, ["/a.b/c"])
    assert (await get("root.test", "/x")).seen["path"] == "/x"


async def test_timeout_answers_504_and_does_not_repeat_the_request(site):
    """A slow task must not get the same work again."""
    await site.serve(["web.1"], web="shop.test:8000,timeout=1s")
    assert (await get("shop.test", "/hold")).status == 504
    assert site.tasks["web.1"].requests == ["GET /hold"]


async def test_sticky_client_stays_until_its_task_goes(either):
    """The first cookie counts, since browsers send that of the longest path first."""
    tasks = ["web.1", "web.2", "web.3"]
    await either.serve(tasks, web="shop.test:8000,sticky plain.test:8000")
    assert "set-cookie" not in (await get("plain.test")).headers
    first = await get("shop.test")
    cookie, *attributes = first.headers["set-cookie"].split("; ")
    assert attributes == ["Path=/", "HttpOnly", "SameSite=Lax", "Secure"]
    headers = [f"Cookie: a=b,c; {cookie}; swarm_task=0"]
    for _ in range(4):
        again = await get("shop.test", headers=headers)
        assert (again.task, again.headers["set-cookie"]) == (first.task, None)
    tasks.remove(first.task)
    await either.serve(tasks, web="shop.test:8000,sticky")
    moved = await get("shop.test", headers=headers)
    assert moved.task in tasks
    assert moved.headers["set-cookie"].split("; ")[0] != cookie


async def test_weights_do_not_depend_on_replicas(either):
    """A service without tasks leaves its share to the other."""

    async def shares(tasks, blue, green):
        labels = {"blue": f"a.test:8000,weight={blue}", "green": f"a.test:8000,weight={green}"}
        await either.serve(tasks, **labels)
        with contextlib.closing(Client()) as client:
            names = [(await client.request("a.test")).task.split(".")[0] for _ in range(100)]
        return collections.Counter(names)

    tasks = ["blue.1", "green.1", "green.2", "green.3"]
    assert 75 <= (await shares(tasks, 80, 20))["blue"] <= 85
    assert await shares(tasks, 0, 20) == {"green": 100}
    assert await shares(tasks[:1], 1, 99) == {"blue": 100}


async def test_websocket_and_large_body(site):
    """The body is 32 MiB."""
    await site.serve(["web.1"], web="shop.test:8000")
    body = bytes(range(256)) * (1 << 17)
    response = await get("shop.test", method="PUT", body=body)
    assert response.seen["sha256"] == hashlib.sha256(body).hexdigest()
    async with (
        aiohttp.ClientSession(headers={"Host": "shop.test"}) as session,
        session.ws_connect("https://127.0.0.1/socket", ssl=False) as websocket,
    ):
        await websocket.send_str("hello")
        assert await websocket.receive_str() == "HELLO"


@pytest.mark.capability("routing by host and path")
async def test_http2_client_uploads_to_a_path_route(site, tmp_path):
    """The client checks the certificate, and the task speaks HTTP/1.1."""
    site.certificates = [certificate("shop.test")]
    await site.serve(["web.1", "api.1"], web="shop.test:8000", api="shop.test/api:8000,strip")
    body = bytes(range(256)) * (1 << 14)
    (tmp_path / "ca.pem").write_text(site.certificates[0].chain_pem)
    options = "-sS --cacert ca.pem --resolve shop.test:443:127.0.0.1 -T - -w \\n%{http_version}"
    process = await asyncio.create_subprocess_exec(
        *(needs.program("curl"), *options.split(), "https://shop.test/api/upload"),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        cwd=tmp_path,
        env={},
    )
    text, version = (await process.communicate(body))[0].split(b"\n")
    seen = json.loads(text)
    assert (version, seen["task"], seen["path"]) == (b"2", "api.1", "/upload")
    assert seen["sha256"] == hashlib.sha256(body).hexdigest()


async def test_grpc_stream_in_both_directions(either):
    """Messages alternate, and the status arrives in trailers."""
    either.certificates = [certificate("rpc.test")]
    server = Server(task_id="rpc.1", address="127.2.0.1", port=8000)
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        Path(__file__).with_name("grpc_echo.py"),
        either.certificates[0].chain_pem,
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        env={},
    )
    assert await process.stdout.readline() == b"listening\n"
    await either.serve([server], rpc="rpc.test:8000,protocol=grpc")
    process.stdin.close()
    assert (await process.communicate())[0] == b"ONE TWO NOT_FOUND UNIMPLEMENTED BYE OK\n"


async def test_access_log_has_a_json_line_without_the_query(site):
    """Quotes in the path are escaped."""
    site.config = ProxyConfig(has_access_log=True)
    await site.serve(["web.1"], web="shop.test:8000")
    await get("shop.test", '/a"b?token=1')
    entry = json.loads(await until((site.directory / "state/access.log").read_text))
    expected = {"client": "127.0.0.1", "scheme": "https", "method": "GET", "host": "shop.test"}
    assert entry.items() >= (expected | {"path": '/a"b', "status": 200}).items()
    assert "token" not in str(entry)


async def test_access_log_keeps_its_lines_through_reloads_and_a_rotation(site):
    """A replaced process writes after its successor, which another daemon has started."""
    site.config, path = ProxyConfig(has_access_log=True), site.directory / "state/access.log"

    async def wait_for_paths(*expected):
        await until(lambda: expected[-1] in path.read_text())
        lines = [line for line in path.read_text().splitlines() if not line.startswith("Proxy ")]
        assert tuple(json.loads(line)["path"] for line in lines) == expected

    await site.serve(["web.1"], web="shop.test:8000")
    await get("shop.test", "/first")
    held = asyncio.create_task(get("shop.test", "/hold"))
    await until(lambda: "GET /hold" in site.tasks["web.1"].requests)
    await site.restart_daemon()
    await site.serve(["web.1"], web="shop.test:8000,hsts")
    await get("shop.test", "/second")
    await wait_for_paths("/first", "/second")
    site.tasks["web.1"].release.set()
    await held
    await wait_for_paths("/first", "/second", "/hold")
    accesslog.rotate(path, 1, sorted(site.pids))
    await get("shop.test", "/third")
    await wait_for_paths("/third")
