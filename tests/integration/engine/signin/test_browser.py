"""What a browser gets on the HTTPS port: the UI's files, a split session, and the setup link."""

import asyncio
import gzip
import re

import msgspec
import pytest

from engine.ui import files
from manager.control.signin import setup
from proto.levels import FEATURE_LEVEL
from tests.integration.engine.signin.conftest import PASSWORD


@pytest.fixture
def static(tmp_path, monkeypatch):
    """Built files, with a private one beside them."""
    folder = tmp_path / "static"
    (folder / "assets").mkdir(parents=True)
    (folder / "index.html").write_text("<!doctype html>")
    (folder / "assets/main-AB12.js").write_text("plain")
    (folder / "assets/main-AB12.js.gz").write_bytes(gzip.compress(b"compressed"))
    (tmp_path / "private.txt").write_text("private")
    monkeypatch.setattr(files, "STATIC", folder)
    return folder


@pytest.fixture
async def current(web):
    """The port of a cluster at the newest feature level."""
    await web.managers.store.update(
        lambda tx: tx.update(msgspec.structs.replace(tx.cluster, feature_level=FEATURE_LEVEL))
    )
    return web


def session_headers(answer):
    """Return the headers that a page sends after this response to a sign-in."""
    assert answer.status == 201, answer.body
    cookie = answer.headers["set-cookie"].partition(";")[0]
    return {"Cookie": cookie, "Swarm-CSRF-Token": answer.json()["CSRFToken"]}


async def browser_of(web, name, **more):
    """Create a user, and return the response to their browser's sign-in."""
    await web.admin("POST", "/access/v1/users", {"Name": name, "Password": PASSWORD, **more})
    body = {"Username": name, "Password": PASSWORD}
    return await web.ask("POST", "/signin/v1/session?cookie=1", body)


@pytest.mark.usefixtures("static")
async def test_each_view_is_the_page_with_a_strict_policy(web):
    """Also for a link from another site, such as the return from an identity provider."""
    for path in ("/ui/", "/ui/services/a%2Fb?x=1", "/ui/oidc"):
        answer = await web.ask("GET", path, headers={"Sec-Fetch-Site": "cross-site"})
        assert (answer.status, answer.body) == (200, b"<!doctype html>")
        policy = answer.headers["content-security-policy"]
        assert policy.startswith("default-src 'none'; script-src 'self';")
        assert not re.search(r"unsafe|\*|https?:", policy)
        assert "frame-ancestors 'none'" in policy
    for path in ("/", "/ui"):
        answer = await web.ask("GET", path, allow_redirects=False)
        assert (answer.status, answer.headers["location"]) == (302, "/ui/")
    assert (await web.managers.ask("m1", "GET", "/ui/")).status == 404


@pytest.mark.usefixtures("static")
async def test_assets_are_compressed_for_clients_that_accept_it(web):
    """They can be cached for good, since their names have hashes."""
    for accepted, body in (("br, gzip", b"compressed"), ("gzip;q=0", b"plain"), ("br", b"plain")):
        answer = await web.ask(
            "GET", "/ui/assets/main-AB12.js", headers={"Accept-Encoding": accepted}
        )
        assert (answer.body, answer.headers["content-type"][:15]) == (body, "text/javascript")
        assert "immutable" in answer.headers["cache-control"]


async def test_no_file_outside_the_assets_is_served(web, static):
    """Whatever the spelling of its path."""
    private = static.parent / "private.txt"
    names = ("../../private.txt", "..%2f..%2fprivate.txt", str(private), "x.js", "", "x" * 300)
    for name in (*names, str(private).replace("/", "%2F")):
        reader, writer = await asyncio.open_connection("127.0.0.1", web.number, ssl=web.tls())
        writer.write(f"GET /ui/assets/{name} HTTP/1.0\r\n\r\n".encode())
        assert (await reader.readline()).split()[1] == b"404", name
        writer.transport.abort()


async def test_an_installation_without_the_files_says_how_to_get_them(web, static):
    """In the browser, and for `swarm web enable`."""
    (static / "index.html").unlink()
    answer = await web.ask("GET", "/ui/")
    assert (answer.status, b"npm" in answer.body) == (404, True)
    assert (await web.admin("GET", "/web/v1/node")).json()["HasUI"] is False


async def test_cookie_and_csrf_token_count_only_together(web):
    """So a service on another port of the host, which gets the cookie, gains nothing."""
    answer = await browser_of(web, "alice")
    name, *attributes = answer.headers["set-cookie"].split("; ")
    assert name.startswith(f"__Host-swarm-{web.number}=")
    assert {"Secure", "HttpOnly", "SameSite=Strict", "Path=/"} < set(attributes)
    assert answer.json()["Token"] == ""
    headers = session_headers(answer)
    cookie, csrf = headers["Cookie"].partition("=")[2], headers["Swarm-CSRF-Token"]
    other = session_headers(await browser_of(web, "bob"))["Swarm-CSRF-Token"]
    for wrong in (
        {"Cookie": headers["Cookie"]},
        {"Swarm-CSRF-Token": csrf},
        {"Swarm-CSRF-Token": cookie + csrf},
        {"Cookie": headers["Cookie"] + csrf, "Swarm-CSRF-Token": ""},
        {**headers, "Swarm-CSRF-Token": other},
        {"Authorization": f"Bearer {cookie}"},
    ):
        assert (await web.ask("GET", "/access/v1/self", headers=wrong)).status == 401, wrong
    assert (await web.ask("GET", "/access/v1/self", headers=headers)).json()["Name"] == "alice"


async def test_another_origin_cannot_use_or_create_a_session(web):
    """Not even with both halves, and not by a WebSocket."""
    headers = session_headers(await browser_of(web, "alice", IsAdmin=True))
    handshake = {
        "Cookie": headers["Cookie"],
        "Sec-WebSocket-Protocol": f"swarm, csrf.{headers['Swarm-CSRF-Token']}",
    }
    for origin in ({"Origin": "https://127.0.0.1:9"}, {"Sec-Fetch-Site": "same-site"}):
        for method, path, sent in (
            ("POST", "/secrets/create", headers),
            ("GET", "/exec/v1/x/ws", handshake),
            ("POST", "/signin/v1/session?cookie=1", {}),
        ):
            answer = await web.ask(method, path, headers=sent | origin)
            assert answer.message == "cross-origin requests are not allowed"
    assert (await web.ask("GET", "/_ping", headers=handshake | {"Origin": web.url})).status == 200
    without = {**handshake, "Sec-WebSocket-Protocol": "swarm"}
    assert (await web.ask("GET", "/exec/v1/x/ws", headers=without)).status == 401


async def test_signing_out_revokes_the_session_and_removes_the_cookie(web):
    """Both halves are worthless afterwards."""
    headers = session_headers(await browser_of(web, "alice"))
    answer = await web.ask("DELETE", "/signin/v1/session", headers=headers)
    assert (answer.status, "=; Max-Age=0;" in answer.headers["set-cookie"]) == (204, True)
    assert (await web.ask("GET", "/_ping", headers=headers)).status == 401


async def test_a_user_learns_their_permissions(web):
    """The page disables what they lack."""
    token = await web.user("alice")
    grant = {"Subject": "alice", "Role": "view-only", "Collection": "/Shared"}
    await web.admin("POST", "/access/v1/grants", grant)
    assert "Permissions" not in (await web.ask("GET", "/access/v1/self", by=token)).json()
    rows = (await web.ask("GET", "/access/v1/self?permissions=1", by=token)).json()["Permissions"]
    actions = {row["Collection"]: row["Actions"] for row in rows if row["IsInherited"]}
    assert "service.logs" in actions["/Shared"]
    assert "service.update" not in actions["/Shared"]
    assert "service.update" in actions["/Shared/Private/alice"]


async def set_up(web, token, name="root", password=PASSWORD):
    """Return the response to the setup page."""
    body = {"Token": token, "Username": name, "Password": password}
    return await web.ask("POST", "/signin/v1/setup?cookie=1", body)


async def new_link(web):
    """Return the secret of a new link."""
    return (await web.admin("POST", "/web/v1/setup")).json()["Token"]


async def test_the_setup_link_creates_one_administrator(current):
    """A mistake in the form does not use it up, and of two at once one wins."""
    web = current
    assert (await set_up(web, "")).status == 401
    former, token = await new_link(web), await new_link(web)
    assert token not in repr(msgspec.structs.astuple(web.view.web_settings))
    assert (await web.ask("GET", "/signin/v1")).json()["NeedsSetup"]
    assert (await set_up(web, former)).status == 401
    assert (await set_up(web, token, password="short")).status == 400
    assert (await set_up(web, token, name="no spaces")).status == 400
    answers = await asyncio.gather(set_up(web, token, "one"), set_up(web, token, "two"))
    assert sorted(answer.status for answer in answers) == [201, 401]
    headers = session_headers(min(answers, key=lambda answer: answer.status))
    assert (await web.ask("GET", "/access/v1/self", headers=headers)).json()["IsAdmin"]
    assert "NeedsSetup" not in (await web.ask("GET", "/signin/v1")).json()
    await web.admin("POST", "/web/v1/setup", status=400)
    (account,) = web.view.accounts
    await web.admin("DELETE", f"/access/v1/users/{account.id}")
    assert (await set_up(web, token)).status == 401


async def test_the_setup_link_ends_with_its_time_or_with_another_administrator(
    current, monkeypatch
):
    """And a user cannot ask for one."""
    web = current
    with monkeypatch.context() as patch:
        patch.setattr(setup, "SETUP_SECONDS", -1)
        assert (await set_up(web, await new_link(web))).status == 401
    assert (await web.ask("POST", "/web/v1/setup", by=await web.user("alice"))).status == 403
    token = await new_link(web)
    await web.admin("POST", "/access/v1/users", {"Name": "boss", "IsAdmin": True})
    assert (await set_up(web, token)).status == 401
