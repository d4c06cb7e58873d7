"""The registry client against servers on loopback: requests, authentication, errors, settings."""

import asyncio
import base64
import contextlib
import json
import random
import socket
import ssl
import stat
import subprocess
import types
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest

from node.process import migrations
from proto.clock import SystemClock
from proto.errors import (
    DeniedError,
    InvalidError,
    NotFoundError,
    SwarmError,
    UnauthorizedError,
    UnavailableError,
)
from proto.images.references import parse_reference
from proto.objects import RegistryAuth
from tests.support import needs
from tests.support.mockregistry import MACHINE, OCI, MockRegistry, Reply, error, layer
from worker.images.distribution import hostconfig
from worker.images.distribution.dns import Resolver
from worker.images.registriesconf import REGISTRIES_VARIABLE, registries_text
from worker.images.store import ImageStore
from worker.images.transfer import skopeo, sources

pytestmark = pytest.mark.integration

FILES = layer({"file": b"content"})
NOISE = layer({"noise": random.Random(1).randbytes(300_000)})
LOGIN = RegistryAuth(username="user", password="pass:wörd")
BASIC = "Basic " + base64.b64encode("user:pass:wörd".encode()).decode()


@pytest.fixture(autouse=True)
def settings(monkeypatch, tmp_path):
    """An empty /etc/containers, no proxy, and short pauses."""
    directory = tmp_path / "containers"
    directory.mkdir()
    monkeypatch.setattr(hostconfig, "SYSTEM_DIRECTORY", directory)
    monkeypatch.setattr(hostconfig, "DOCKER_DIRECTORY", tmp_path / "docker")
    monkeypatch.setattr(skopeo, "RETRY_PAUSES", (0.01, 0.01, 0.01))
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in ("http_proxy", "https_proxy", "no_proxy", REGISTRIES_VARIABLE):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)
    return directory


@pytest.fixture
def serve():
    """Starts a registry that has the tag `1`; its `name` is that image's reference."""
    with contextlib.ExitStack() as stack:

        def start(**options):
            registry = MockRegistry()
            registry.address = stack.enter_context(registry.serving(**options))
            registry.name = f"{registry.address}/web:1"
            registry.image("1", [FILES])
            return registry

        yield start


@pytest.fixture
def mock(serve):
    """A registry without authentication."""
    return serve()


@pytest.fixture
def named(monkeypatch):
    """Makes every name resolve to 192.0.2.1 for the CIDR rules, and connect to loopback."""

    async def addresses(_self, _host):
        return [(socket.AF_INET, "192.0.2.1")]

    async def resolve(_self, host, port=0, family=socket.AF_INET):
        del family
        address = {"host": "127.0.0.1", "port": port, "family": socket.AF_INET}
        return [{"hostname": host, "proto": 0, "flags": 0, **address}]

    monkeypatch.setattr(Resolver, "addresses", addresses)
    monkeypatch.setattr(Resolver, "resolve", resolve)
    return lambda registry: registry.name.replace("127.0.0.1", "registry.test")


def with_tokens(registry, realm):
    """Require a token from the server `realm`; returns the set of valid tokens."""
    valid = set()
    challenge = f'Bearer realm="http://{realm.address}/token?x=1",service="the, service"'

    def issue(request):
        is_refresh = parse_qs(request.body.decode()).get("refresh_token") == ["identity"]
        if not is_refresh and request.headers.get("Authorization") != BASIC:
            return Reply(401, b'{"details": "incorrect username or password"}')
        valid.add(token := f"token-{len(realm.requests)}")
        return Reply(200, json.dumps({"access_token": token, "refresh_token": "identity"}).encode())

    def guard(request):
        if request.headers.get("Authorization", "").removeprefix("Bearer ") not in valid:
            return error(401, "UNAUTHORIZED", "authentication required", WWW_Authenticate=challenge)
        return None

    realm.intercept, registry.intercept = issue, guard
    return valid


async def test_each_manifest_is_fetched_once(store, mock, root):
    """Later pulls, also under another name or after a restart, make only a HEAD request."""
    own, other = mock.image("a", [FILES]), mock.image("b", [NOISE])
    top = mock.index("1", {f"linux/{MACHINE}": own, "linux/s390x": other})
    await store.pull(mock.name)
    assert mock.manifest_requests() == ["HEAD", "GET", "GET"]
    await store.close()
    store = await ImageStore.open(root, SystemClock())
    for name in (mock.name, f"{mock.address}/copy:1", f"{mock.name}@{top['digest']}"):
        await store.pull(name)
        assert mock.manifest_requests() == ["HEAD"]
    mock.index("1", {f"linux/{MACHINE}": own})
    await store.pull(mock.name)
    assert mock.manifest_requests() == ["HEAD", "GET"]
    await store.close()


async def test_a_failed_pull_is_not_metered_again(store, mock):
    """Rejected tasks are retried every few seconds."""
    mock.index("1", {"linux/s390x": mock.image("a", [FILES])})
    for _ in range(3):
        with pytest.raises(NotFoundError, match="no matching manifest"):
            await store.pull(mock.name)
    assert mock.manifest_requests().count("GET") == 1


@pytest.mark.parametrize("quirk", ["no HEAD", "no digest header", "only tags"])
async def test_registries_with_quirks(store, mock, quirk):
    """The manifest is then fetched by its tag."""

    def intercept(request):
        if quirk == "only tags":
            return Reply(404) if "/manifests/sha256" in request.path else None
        return Reply(405 if quirk == "no HEAD" else 200) if request.method == "HEAD" else None

    mock.intercept = intercept
    assert (await store.pull(mock.name)).repo_tags == (mock.name,)


@pytest.mark.parametrize(
    "prefix", [b"", b"\x50\x2a\x4d\x18\x01\0\0\0x"], ids=["plain", "skippable"]
)
async def test_zstd_layers_in_a_docker_manifest(store, mock, prefix):
    """BuildKit writes these."""
    zstd = needs.program("zstd")

    def pack(data):
        return prefix + subprocess.check_output([zstd, "-cq"], input=data)

    mock.image("1", [FILES, NOISE, FILES], pack=pack, mediaType=f"{OCI}layer.v1.tar+zstd")
    image = await store.pull(mock.name)
    assert Path(image.layer_dirs[-1], "file").read_bytes() == b"content"


async def test_foreign_layers(store, serve):
    """They come from their own URLs, without the registry's credentials."""
    registry, realm, storage = serve(), serve(), serve()
    with_tokens(registry, realm)
    urls = [f"http://{storage.address}/v2/{name}" for name in ("gone/gone", "layers/one")]
    registry.image("1", [NOISE], pack=bytes, urls=urls)
    registry.blobs = {key: data for key, data in registry.blobs.items() if data != NOISE}
    storage.intercept = lambda request: Reply(200, NOISE) if "layers" in request.path else None
    await store.pull(registry.name, auth=LOGIN)
    assert [request.headers.get("Authorization") for request in storage.requests] == [None, None]


@pytest.mark.parametrize("has_ranges", [True, False])
async def test_an_interrupted_layer_resumes(store, mock, has_ranges):
    """A server that ignores Range sends it again from the start."""
    mock.image("1", [NOISE], pack=bytes)
    cuts = [100_000, 50_000]

    def intercept(request):
        reply = mock.reply(request if has_ranges else request._replace(headers={}))
        return reply._replace(cut_at=cuts.pop(0)) if len(reply.body) > 99_000 and cuts else reply

    mock.intercept = intercept
    await store.pull(mock.name)
    ranges = [request.headers["Range"] for request in mock.requests if "Range" in request.headers]
    assert ranges == ["bytes=100000-", f"bytes={150_000 if has_ranges else 50_000}-"]


@pytest.mark.parametrize("part", ["manifests/sha256", "blobs/"])
async def test_damaged_data_is_rejected(store, mock, part):
    """Nothing is stored."""
    mock.intercept = lambda request: Reply(200, b"{}") if part in request.path else None
    with pytest.raises(InvalidError, match="does not match sha256:"):
        await store.pull(mock.name)
    assert store.images() == []


@pytest.mark.parametrize("auth", [LOGIN, RegistryAuth(identity_token="identity")])
async def test_tokens_are_fetched_and_renewed(store, serve, auth):
    """A token that expires during the pull is replaced."""
    registry, realm = serve(), serve()
    valid, guard = with_tokens(registry, realm), registry.intercept

    def expire(request):
        if "/blobs/" in request.path and len(realm.requests) == 1:
            valid.clear()
        return guard(request)

    registry.intercept = expire
    await store.pull(registry.name, auth=auth)
    first, _ = realm.requests
    asked = parse_qs(first.body.decode() or urlsplit(first.path).query)
    assert (asked["scope"], asked["service"]) == (["repository:web:pull"], ["the, service"])


@pytest.mark.parametrize("needed", ["repository:web:pull", "repository:mirror/web:pull"])
async def test_only_the_scope_of_a_real_request_is_requested(store, serve, needed):
    """GHCR's ping names a placeholder, and its token server denies a request with that scope."""
    registry, realm = serve(), serve()

    def issue(request):
        scopes = parse_qs(urlsplit(request.path).query)["scope"]
        if not set(scopes) <= {"repository:web:pull", needed}:
            return error(403, "DENIED", "requested access to the resource is denied")
        return Reply(200, json.dumps({"token": "good" if needed in scopes else "weak"}).encode())

    def guard(request):
        if request.headers.get("Authorization") == "Bearer good":
            return None
        scope = "repository:user/image:pull" if request.path == "/v2/" else needed
        challenge = f'Bearer realm="http://{realm.address}/token",service="ghcr",scope="{scope}"'
        return error(401, "UNAUTHORIZED", "authentication required", WWW_Authenticate=challenge)

    realm.intercept, registry.intercept = issue, guard
    assert (await store.pull(registry.name)).repo_tags == (registry.name,)


async def test_only_the_given_credentials_are_used(store, serve, tmp_path):
    """A registry token is sent as it is, and root's own login is not used."""
    registry, realm = serve(), serve()
    with_tokens(registry, realm).add("given")
    (tmp_path / ".docker").mkdir()
    login = {"auths": {registry.address: {"auth": BASIC.removeprefix("Basic ")}}}
    (tmp_path / ".docker/config.json").write_text(json.dumps(login))
    with pytest.raises(DeniedError, match="incorrect username or password"):
        await store.pull(registry.name)
    await store.pull(registry.name, auth=RegistryAuth(registry_token="given"))
    assert len(realm.requests) == 1
    with pytest.raises(DeniedError):
        await store.push(registry.name)
    assert [request.headers.get("Authorization") for request in realm.requests].count(BASIC) == 0


async def test_credential_helper_of_registries_conf(store, serve, settings, monkeypatch):
    """The operator has named it, so it counts as given."""
    registry, realm = serve(), serve()
    with_tokens(registry, realm)
    helper = settings / "docker-credential-test"
    helper.write_text("""#!/bin/sh\necho '{"Username": "<token>", "Secret": "identity"}'\n""")
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", str(settings), prepend=":")
    (settings / "registries.conf").write_text('credential-helpers = ["test"]\n')
    assert (await store.pull(registry.name)).repo_tags == (registry.name,)


async def test_login(serve):
    """It returns the identity token that the token server offers."""
    registry, realm = serve(), serve()
    with_tokens(registry, realm)
    limits = sources.quick_limits(30)
    assert await sources.log_in(registry.address, LOGIN, limits) == "identity"
    with pytest.raises(UnauthorizedError, match="incorrect username or password"):
        await sources.log_in(registry.address, RegistryAuth(username="a", password="b"), limits)


async def test_redirects_get_no_credentials(store, serve):
    """The signed URL stays exact, and a challenge of the other server is not answered."""
    registry, realm, storage = serve(), serve(), serve()
    with_tokens(registry, realm)
    guard, signed = registry.intercept, "?signature=a%2Fb%3D%7e"

    def redirect(request):
        target = {"Location": f"http://{storage.address}{request.path}{signed}"}
        return guard(request) or (Reply(307, b"", target) if "/blobs/" in request.path else None)

    registry.intercept = redirect
    storage.intercept = lambda _request: Reply(401, b"", {"WWW-Authenticate": "Basic"})
    with pytest.raises(DeniedError):
        await store.pull(registry.name, auth=LOGIN)
    storage.intercept = lambda asked: registry.reply(asked._replace(path=asked.path.split("?")[0]))
    await store.pull(registry.name, auth=LOGIN)
    seen = {
        (asked.path.endswith(signed), "Authorization" in asked.headers)
        for asked in storage.requests
    }
    assert seen == {(True, False)}


async def test_a_vanity_domain(store, serve):
    """It redirects everything to a registry that wants a token, which is fetched anonymously."""
    vanity, registry = serve(), serve()
    challenge = {"WWW-Authenticate": f'Bearer realm="http://{registry.address}/token"'}

    def guard(request):
        if request.path.startswith("/token"):
            return Reply(200, b'{"token": "public"}')
        return None if "Authorization" in request.headers else Reply(401, b"", challenge)

    registry.intercept = guard
    vanity.intercept = lambda asked: Reply(
        307, b"", {"Location": f"//{registry.address}{asked.path}"}
    )
    await store.pull(vanity.name, auth=LOGIN)
    assert {asked.headers.get("Authorization") for asked in registry.requests} == {
        None,
        "Bearer public",
    }
    assert registry.manifest_requests().count("GET") == 1


@pytest.mark.parametrize(
    "case",
    [
        (error(429, "TOOMANYREQUESTS", "pull rate limit"), UnavailableError, "pull rate limit", 4),
        (Reply(429, b"", {"Retry-After": "3600"}), UnavailableError, "rate-limiting", 1),
        (Reply(503, b"busy"), UnavailableError, "503 Service Unavailable: busy", 4),
        (error(404, "NOT_FOUND", "artifact web:1 not found"), NotFoundError, "artifact web:1", 1),
        (Reply(403, b"<html>no</html>"), DeniedError, "403 Forbidden$", 1),
        (error(412, "POLICY", "image is vulnerable"), SwarmError, "412 .* is vulnerable", 1),
    ],
)
async def test_a_mirror_does_not_hide_the_cause(store, serve, settings, case):
    """Only temporary errors are retried, and one GET reads the cause."""
    reply, kind, words, heads = case
    registry, mirror = serve(), serve()
    mirror.manifests.clear()
    (settings / "registries.conf").write_text(
        f'[[registry]]\nlocation = "{registry.address}"\n'
        f'[[registry.mirror]]\nlocation = "{mirror.address}/cache"\n'
    )
    registry.intercept = lambda request: reply if "/manifests/" in request.path else None
    with pytest.raises(kind, match=words):
        await store.pull(registry.name)
    assert registry.manifest_requests() == ["HEAD"] * heads + ["GET"]
    assert mirror.requests[-1].path == "/v2/cache/web/manifests/1"


async def test_a_hub_mirror_with_a_path(store, mock, settings, named):
    """The path comes before /v2/, and the mirror gets no credentials."""
    del named  # If the mirror failed, Docker Hub's name would lead to loopback.
    (settings / "registries.conf").write_text(
        registries_text("", [f"http://{mock.address}/hub/"], [])
    )
    challenge = {"WWW-Authenticate": 'Basic realm="x"'}
    mock.intercept = lambda request: (
        Reply(401, b"", challenge) if request.path == "/hub/v2/" else None
    )
    await store.pull("web:1", auth=LOGIN)
    assert mock.requests[1].path == "/hub/v2/library/web/manifests/1"
    assert not any("Authorization" in request.headers for request in mock.requests)


async def test_a_name_is_resolved(store, mock):
    """`localhost` may have an IPv6 address, too, on which nothing listens."""
    name = mock.name.replace("127.0.0.1", "localhost")
    assert (await store.pull(name)).repo_tags == (name,)


async def test_insecure_networks(store, mock, settings, named):
    """A range covers the names that resolve into it."""
    (settings / "registries.conf").write_text(registries_text("", [], ["198.51.100.0/24"]))
    with pytest.raises(UnavailableError, match="does not use TLS"):
        await store.pull(named(mock))
    (settings / "registries.conf").write_text(registries_text("", [], ["192.0.2.0/24"]))
    await store.pull(named(mock))
    assert await sources.is_in_insecure_network("registry.test")


async def test_certs_d(store, serve, tmp_path, named):
    """It has the registry's CA, and the certificate that the registry wants from its clients."""
    key, certificate = tmp_path / "key", tmp_path / "certificate"
    await asyncio.to_thread(
        subprocess.run,
        [
            *(needs.program("openssl"), "req", "-x509", "-newkey", "ed25519", "-nodes"),
            *("-subj", "/CN=test", "-addext", "subjectAltName=DNS:registry.test"),
            *("-keyout", key, "-out", certificate),
        ],
        check=True,
        capture_output=True,
    )
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=certificate)
    tls.load_cert_chain(certificate, key)
    tls.verify_mode = ssl.CERT_REQUIRED
    name = named(serve(tls=tls))
    with pytest.raises(UnavailableError, match=r"cannot trust the registry .*self.signed"):
        await store.pull(name)
    directory = tmp_path / "docker/certs.d" / name.partition("/")[0]
    directory.mkdir(parents=True)
    (directory / "ca.crt").symlink_to(certificate)
    (directory / "client.cert").symlink_to(certificate)
    with pytest.raises(InvalidError, match=r"client\.cert with its \.key file"):
        await store.pull(name)
    (directory / "client.key").symlink_to(key)
    await store.pull(name)


async def test_proxies(store, mock, settings, monkeypatch):
    """The proxy gets its own credentials, which no error shows."""
    (settings / "registries.conf").write_text(registries_text("", [], ["registry.test"]))
    for name in ("HTTPS_PROXY", "http_proxy"):
        monkeypatch.setenv(name, f"http://user:pass%3Aw%C3%B6rd@{mock.address}")
    mock.intercept = lambda _request: Reply(407)
    with pytest.raises(UnavailableError, match="the proxy responded 407") as caught:
        await store.pull("registry.test/web:1")
    assert "pass" not in caught.value.message
    mock.intercept = lambda request: Reply(502) if request.method == "CONNECT" else None
    await store.pull("registry.test/web:1")
    assert mock.requests[0][:2] == ("CONNECT", "registry.test:443")
    assert mock.requests[-1].path.startswith("http://registry.test/v2/web/blobs/")
    assert {request.headers["Proxy-Authorization"] for request in mock.requests} == {BASIC}


async def test_a_socks_proxy_is_used(store, monkeypatch):
    """For a pull, skopeo makes the connection."""
    greetings = []

    async def refuse(reader, writer):
        greetings.append(await reader.readexactly(3))
        writer.write(b"\x05\xff")
        writer.close()

    async with await asyncio.start_server(refuse, "127.0.0.1", 0) as proxy:
        monkeypatch.setenv("HTTPS_PROXY", f"socks5://127.0.0.1:{proxy.sockets[0].getsockname()[1]}")
        with pytest.raises(SwarmError, match="no acceptable authentication methods"):
            await store.pull("registry.test/web:1")
    assert greetings[0] == b"\x05\x01\x00"


async def test_the_signature_policy_holds(store, serve, tmp_path):
    """An image that it restricts goes through skopeo, which enforces it."""
    rejected, accepted = serve(), serve()
    policy = tmp_path / ".config/containers/policy.json"
    policy.parent.mkdir(parents=True)
    anything, reject = [{"type": "insecureAcceptAnything"}], [{"type": "reject"}]
    scopes = {rejected.address: reject, f"{accepted.address}/web:old": reject}
    policy.write_text(json.dumps({"default": anything, "transports": {"docker": scopes}}))
    with pytest.raises(SwarmError, match="rejected by policy"):
        await store.pull(rejected.name)
    assert (await store.pull(accepted.name)).repo_tags == (accepted.name,)
    assert "swarmd" not in {request.headers["User-Agent"] for request in accepted.requests}


async def test_tags_are_read_in_pages(store, mock):
    """The header Link leads to the next page."""
    first = Reply(200, b'{"tags": ["1"]}', {"Link": '</v2/web/tags/list?last=1>; rel="next"'})
    pages = {"/v2/web/tags/list": first, "/v2/web/tags/list?last=1": Reply(200, b'{"tags": ["2"]}')}
    mock.intercept = lambda request: pages.get(request.path)
    tags = await store.registry_tags(parse_reference(f"{mock.address}/web"))
    assert [name.tag for name in tags] == ["1", "2"]


async def test_each_tag_has_its_origin(store, mock, busybox_tar, tmp_path):
    """Only a pull makes a tag follow its registry."""
    name, other = mock.name, f"{mock.address}/web:other"
    await store.pull(name)
    await store.tag(name, other)
    assert store.resolve(name).pulled_tags == (name,)
    archive = tmp_path / "saved.tar"
    archive.write_bytes(b"".join([chunk async for chunk in store.save([name])]))
    for set_here in (
        lambda: store.tag(other, name),
        lambda: store.load(archive),
        lambda: store.import_rootfs(busybox_tar, name),
    ):
        await set_here()
        assert store.resolve(name).pulled_tags == ()
        assert (await store.pull(name)).pulled_tags == (name,)
    await store.remove(name)
    assert store.resolve(other).pulled_tags == ()


async def test_a_store_of_the_released_version(store, mock, root, busybox_tar):
    """Its tags get an origin, its layers' roots are reset, and an unchanged tag needs no GET."""
    mock.image("1", [layer({"file": b""}, root_mode=0o700)])
    (directory,) = map(Path, (await store.pull(mock.name)).layer_dirs)
    assert (stat.S_IMODE(directory.stat().st_mode), directory.stat().st_uid) == (0o755, 0)
    await store.tag(mock.name, "renamed:1")
    await store.import_rootfs(busybox_tar, f"{mock.address}/web:imported")
    await store.close()
    state = json.loads((root / "state.json").read_text())
    del state["pulled_tags"]
    for record in state["images"].values():
        del record["documents"]
    (root / "state.json").write_text(json.dumps(state))
    directory.chmod(0o700)

    config = types.SimpleNamespace(images_dir=root)
    migrations._reset_layer_roots(config)
    migrations._add_tag_origins(config)
    store = await ImageStore.open(root, SystemClock())
    assert sorted(image.pulled_tags for image in store.images()) == [(), (mock.name,)]
    assert stat.S_IMODE(directory.stat().st_mode) == 0o755
    mock.requests.clear()
    await store.pull(mock.name)
    assert mock.manifest_requests() == ["HEAD"]
    await store.close()
