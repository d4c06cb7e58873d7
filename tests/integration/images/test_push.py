"""Pushes of administrators and users with the node's settings. All servers are on loopback."""

import asyncio
import contextlib
import json
import os
import socket
import ssl
import subprocess
from types import SimpleNamespace

import pytest

from proto.errors import DeniedError, InvalidError, UnavailableError
from proto.objects import RegistryAuth
from tests.integration.images.test_collections import add, member
from tests.integration.images.test_distribution import settings  # noqa: F401 -- a fixture
from tests.support import needs
from tests.support.mockregistry import DOCKER, MockRegistry, Reply, error, layer
from tests.support.registries import PASSWORD, USER
from worker.images.distribution import hostconfig
from worker.images.distribution.dns import Resolver

pytestmark = pytest.mark.integration

NAME = "registry.test:5000/team/web:1"
INSECURE = '[[registry]]\nlocation = "registry.test:5000/team"\ninsecure = true\n'


def configure(text):
    """Write the node's registries.conf."""
    (hostconfig.SYSTEM_DIRECTORY / "registries.conf").write_text(text)


def accept_push(request):
    """Let a mock registry accept blobs and manifests."""
    replies = {"POST": Reply(202, headers={"Location": "/v2/upload"}), "PUT": Reply(201)}
    is_check = request.method == "HEAD" and "/blobs/" in request.path
    return Reply(404) if is_check else replies.get(request.method)


@pytest.fixture(params=["administrator", "user"])
def images(request, store):
    """The store of a caller with and without `host.access`."""
    return store if request.param == "administrator" else store.within(member("/Shared/blog"))


@pytest.fixture
async def proxy(monkeypatch):
    """A SOCKS5 proxy with a password, which connects every name to its `target` on loopback."""
    state, tasks = SimpleNamespace(target="", names=set()), []

    async def copy(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                writer.write(data)
                await writer.drain()

    async def serve(reader, writer):
        async def read_field(skipped):
            return await reader.readexactly((await reader.readexactly(skipped + 1))[-1])

        tasks.append(asyncio.current_task())
        with contextlib.closing(writer):
            await read_field(1)
            writer.write(b"\5\2")
            if (await read_field(1), await read_field(0)) != (b"node", b"se:cret"):
                writer.write(b"\1\1")
                return
            writer.write(b"\1\0")
            state.names.add((await read_field(4), int.from_bytes(await reader.readexactly(2))))
            other_reader, other_writer = await asyncio.open_connection(*state.target.split(":"))
            writer.write(b"\5\0\0\1" + bytes(6))
            await asyncio.gather(copy(reader, other_writer), copy(other_reader, writer))

    async def addresses(_self, host):
        if host != "127.0.0.1":
            raise socket.gaierror(socket.EAI_NONAME, "only the proxy knows the name")
        return [(socket.AF_INET, host)]

    monkeypatch.setattr(Resolver, "addresses", addresses)
    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        state.url = f"socks5://node:se%3Acret@127.0.0.1:{server.sockets[0].getsockname()[1]}"
        monkeypatch.setenv("HTTPS_PROXY", state.url)
        monkeypatch.setenv("HTTP_PROXY", state.url)
        yield state
        await asyncio.wait_for(asyncio.gather(*tasks), 60)


async def test_push_through_socks_to_an_insecure_prefix(images, proxy, registry):
    """Plain HTTP needs an entry in registries.conf, which may name a part of the registry."""
    proxy.target = registry.address
    image = await add(images, NAME, os.urandom(2_000_000).hex())
    with pytest.raises(UnavailableError, match="does not use TLS"):
        await images.push(NAME)
    configure(INSECURE)
    pushed = await images.push(NAME)
    assert proxy.names == {(b"registry.test", 5000)}
    await images.remove(NAME)
    assert (await images.pull(f"{registry.address}/team/web@{pushed.digest}")).id == image.id


async def test_push_through_socks_checks_certificates_and_upload_urls(store, proxy, tmp_path):
    """certs.d applies, and a user's push is not sent on to the node's loopback."""
    key, certificate = tmp_path / "key", tmp_path / "ca.crt"
    command = [
        *(needs.program("openssl"), "req", "-x509", "-newkey", "ed25519", "-nodes"),
        *("-subj", "/CN=test", "-addext", "subjectAltName=DNS:registry.test"),
        *("-keyout", key, "-out", certificate),
    ]
    await asyncio.to_thread(subprocess.run, command, check=True, capture_output=True)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(certificate, key)
    user, mock, inner = store.within(member("/Shared/blog")), MockRegistry(), MockRegistry()
    mock.intercept = accept_push
    await add(user, NAME, "text")
    with mock.serving(tls=tls) as proxy.target, inner.serving() as address:
        with pytest.raises(UnavailableError, match="cannot trust the registry"):
            await user.push(NAME)
        directory = hostconfig.SYSTEM_DIRECTORY / "certs.d/registry.test:5000"
        directory.mkdir(parents=True)
        certificate.rename(directory / "ca.crt")
        await user.push(NAME)
        assert mock.requests[-1][:2] == ("PUT", "/v2/team/web/manifests/1")
        upload = Reply(202, headers={"Location": f"http://{address}/upload"})
        mock.intercept = lambda request: upload if request.method == "POST" else None
        with pytest.raises(DeniedError, match=r"host\.access"):
            await user.push(NAME)
    assert inner.requests == []


async def test_socks_error_has_no_password(store, proxy, monkeypatch):
    """It names the proxy as the cause."""
    monkeypatch.setenv("HTTPS_PROXY", proxy.url.replace("se%3Acret", "wr0ng"))
    await add(store, NAME, "text")
    with pytest.raises(UnavailableError, match=r"proxy: .*authentication") as caught:
        await store.push(NAME)
    assert "wr0ng" not in caught.value.message


async def test_push_obeys_blocked_and_ignores_mirrors_and_locations(images, registry):
    """The last two apply only to pulls."""
    name, other = f"{registry.address}/team/web:1", MockRegistry()
    await add(images, name, "text")
    with other.serving() as address:
        entry = f'[[registry]]\nprefix = "{registry.address}/team"\nlocation = "{address}/a"\n'
        configure(f"{entry}blocked = true\n")
        with pytest.raises(InvalidError, match=r"^cannot push .* is blocked in registries\.conf"):
            await images.push(name)
        configure(f'{entry}[[registry.mirror]]\nlocation = "{address}/b"\n')
        await images.push(name)
    assert other.requests == []


@pytest.mark.parametrize("auth", [None, RegistryAuth()])
async def test_credential_helper_serves_only_administrators(
    store, locked_registry, tmp_path, monkeypatch, auth
):
    """It does not even run for a user."""
    helper, ran = tmp_path / "docker-credential-node", tmp_path / "ran"
    login = json.dumps({"Username": USER, "Secret": PASSWORD})
    helper.write_text(f"#!/bin/sh\ncat > '{ran}'\necho '{login}'\n")
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    configure('credential-helpers = ["node"]\n')
    user, address = store.within(member("/Shared/blog")), locked_registry.address
    await add(user, f"{address}/blog:1", "blog")
    with pytest.raises(DeniedError, match="push access denied"):
        await user.push(f"{address}/blog:1", auth=auth)
    assert not ran.exists()
    await add(store, f"{address}/web:1", "web")
    await store.push(f"{address}/web:1", auth=auth)
    assert ran.read_text() == address


async def test_layer_is_mounted_from_another_repository(images, registry):
    """It is not uploaded again."""
    first, second, messages = f"{registry.address}/a:1", f"{registry.address}/b:1", []
    await add(images, first, "text")
    await images.tag(first, second)
    await images.push(first, progress=messages.append)
    await images.push(second, progress=messages.append)
    assert [message.status for message in messages].count("Pushing") == 1


@pytest.mark.parametrize("reply", [None, error(403, "DENIED", "no access")])
async def test_layer_is_uploaded_if_its_mount_fails(store, reply):
    """A registry may ignore the mount, or reject it."""
    mock = MockRegistry()
    mock.image("1", [layer({"file": b"content"})])
    mock.intercept = lambda request: ("mount=" in request.path and reply) or accept_push(request)
    with mock.serving() as address:
        await store.pull(f"{address}/a:1")
        await store.tag(f"{address}/a:1", f"{address}/b:1")
        await store.push(f"{address}/b:1")
    assert any(request.path.endswith("from=a") for request in mock.requests)
    assert {request.body for request in mock.requests} >= set(mock.blobs.values())


async def test_foreign_layer_is_not_uploaded(store):
    """Clients fetch it from its URL."""
    mock = MockRegistry()
    mock.intercept = accept_push
    with mock.serving() as address:
        kind, urls = f"{DOCKER}image.rootfs.foreign.diff.tar.gzip", [f"http://{address}/a/b/c"]
        mock.image("1", [layer({"file": b"content"})], mediaType=kind, urls=urls)
        await store.pull(f"{address}/a:1")
        await store.push(f"{address}/a:1")
    assert [request.method for request in mock.requests].count("POST") == 1
