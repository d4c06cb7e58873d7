"""Pull and push against a real registry on a loopback port."""

from __future__ import annotations

import asyncio
import base64
import json
import os
import socket
import tempfile
from pathlib import Path
from typing import Any

import pytest

from proto.clock import SystemClock
from proto.errors import (
    DeniedError,
    InvalidError,
    NotFoundError,
    UnauthorizedError,
    UnavailableError,
)
from proto.images.platform import architecture_of
from proto.objects import RegistryAuth
from worker.images.api import ProgressMessage
from worker.images.store import ImageStore
from worker.images.transfer import skopeo as skopeo_module
from worker.images.transfer import sources
from worker.images.transfer.skopeo import check_login

pytestmark = pytest.mark.integration


async def other_store(tmp_path: Path) -> ImageStore:
    """Open a second store, as another node has it."""
    return await ImageStore.open(tmp_path / "other", SystemClock())


async def load_two_layers(store: ImageStore, tmp_path: Path, tools: Any, name: str) -> str:
    """Load an image of a busybox layer and a small one; return its ID."""
    layers = [tools.busybox_layer(), tools.tar(tools.Entry("etc/motd", name.encode()))]
    image_id: str = tools.oci_layout(tmp_path / "oci", layers, name=name)
    await store.load(tools.tar_of(tmp_path / "oci", tmp_path / "archive.tar"))
    return image_id


@pytest.mark.parametrize("kind", ["imported", "oci"])
async def test_push_and_pull_keep_identity(
    store: ImageStore, tmp_path: Path, tools: Any, registry: Any, kind: str
) -> None:
    """An image keeps its ID and digest on its way through a registry and back, and once more."""
    name = f"{registry.address}/team/web:1"
    if kind == "imported":
        (tmp_path / "r.tar").write_bytes(tools.busybox_layer())
        await store.import_rootfs(tmp_path / "r.tar", name, changes=["CMD sh"])
    else:
        await load_two_layers(store, tmp_path, tools, name)
    image = store.resolve(name)
    sent = await store.push(name)
    digest = sent.digest

    again = await other_store(tmp_path)
    pulled = await again.pull(name)
    assert pulled.id == image.id
    assert pulled.diff_ids == image.diff_ids
    assert pulled.config == image.config
    assert pulled.repo_digests == (f"{registry.address}/team/web@{digest}",)
    assert store.resolve(name).repo_digests == pulled.repo_digests
    raw = tools.skopeo("inspect", "--raw", "--tls-verify=false", f"docker://{name}")
    assert (tools.digest(raw.encode()), len(raw.encode())) == (digest, sent.size_bytes)

    await again.tag(name, f"{registry.address}/copy:2")
    assert await again.push(f"{registry.address}/copy:2") == sent
    by_digest = f"{registry.address}/copy@{digest}"
    assert (await store.pull(by_digest)).id == image.id
    assert store.resolve(by_digest).id == image.id
    await again.close()


async def test_only_missing_layers_are_fetched(
    store: ImageStore, tmp_path: Path, tools: Any, registry: Any
) -> None:
    """A layer that another image brought is not fetched again; a second pull fetches nothing."""
    name = f"{registry.address}/web"
    layers = [tools.busybox_layer()]
    tools.oci_layout(tmp_path / "one", layers)
    layers.append(tools.tar(tools.Entry("two", b"2")))
    tools.oci_layout(tmp_path / "two", layers)
    for tag in ("one", "two"):
        tools.skopeo(
            "copy", "--dest-tls-verify=false", f"oci:{tmp_path}/{tag}", f"docker://{name}:{tag}"
        )
    await store.pull(f"{name}:one")
    before = len(registry.requests())
    messages: list[ProgressMessage] = []
    await store.pull(f"{name}:two", progress=messages.append)

    fetched = [line for line in registry.requests()[before:] if line.startswith("GET")]
    manifest = json.loads(
        tools.skopeo("inspect", "--raw", "--tls-verify=false", f"docker://{name}:two")
    )
    base, top = (layer["digest"] for layer in manifest["layers"])
    assert not [line for line in fetched if base in line]
    assert len([line for line in fetched if top in line]) == 1
    states = [(message.status, message.id) for message in messages]
    assert ("Already exists", base[7:19]) in states
    assert ("Pull complete", top[7:19]) in states
    assert states[-1] == (f"Status: Downloaded newer image for {name}:two", "")

    before = len(registry.requests())
    messages.clear()
    await store.pull(f"{name}:two", progress=messages.append)
    assert not [line for line in registry.requests()[before:] if "/blobs/" in line]
    assert messages[-1].status == f"Status: Image is up to date for {name}:two"


async def test_concurrent_pulls_fetch_once(
    store: ImageStore, tmp_path: Path, tools: Any, registry: Any
) -> None:
    """Four pulls of one image at the same time fetch each of its layers once."""
    name = f"{registry.address}/web:1"
    image_id = tools.oci_layout(tmp_path / "oci", [tools.busybox_layer()])
    tools.skopeo("copy", "--dest-tls-verify=false", f"oci:{tmp_path}/oci", f"docker://{name}")
    images = await asyncio.gather(*(store.pull(name) for _ in range(4)))
    assert [image.id for image in images] == [image_id] * 4
    manifest = json.loads(
        tools.skopeo("inspect", "--raw", "--tls-verify=false", f"docker://{name}")
    )
    (layer,) = manifest["layers"]
    requests = registry.requests()
    assert len([r for r in requests if r.startswith("GET") and layer["digest"] in r]) == 1


async def test_index_gives_this_platform(
    store: ImageStore, tmp_path: Path, tools: Any, registry: Any
) -> None:
    """Of an image for several platforms this machine's is pulled, known by the index's digest."""
    name = f"{registry.address}/multi:1"
    image_id = tools.oci_layout(tmp_path / "oci", [tools.busybox_layer()])
    index = json.loads((tmp_path / "oci/index.json").read_text())
    machine = architecture_of(os.uname().machine).name
    (entry,) = index["manifests"]
    entry["platform"] = {"architecture": machine, "os": "linux"}
    (tmp_path / "oci/index.json").write_text(json.dumps(index))
    # An index inside the layout's own, as skopeo wants it to copy one whole.
    data = (tmp_path / "oci/index.json").read_bytes()
    (tmp_path / "oci/blobs/sha256" / tools.digest(data)[7:]).write_bytes(data)
    outer = {
        "mediaType": "application/vnd.oci.image.index.v1+json",
        "digest": tools.digest(data),
        "size": len(data),
    }
    (tmp_path / "oci/index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [outer]}))
    tools.skopeo(
        "copy", "--all", "--preserve-digests", "--dest-tls-verify=false",
        f"oci:{tmp_path}/oci", f"docker://{name}",
    )  # fmt: skip
    image = await store.pull(name)
    assert image.id == image_id
    assert image.repo_digests == (f"{registry.address}/multi@{tools.digest(data)}",)
    with pytest.raises(NotFoundError, match="no matching manifest for linux/s390x"):
        await store.pull(name, platform="linux/s390x")


async def test_platform_of_a_single_image(
    store: ImageStore, tmp_path: Path, tools: Any, registry: Any
) -> None:
    """An image of another platform than the one asked for is refused."""
    name = f"{registry.address}/web:1"
    await load_two_layers(store, tmp_path, tools, name)
    await store.push(name)
    with pytest.raises(NotFoundError, match="does not match the specified platform"):
        await store.pull(name, platform="linux/s390x")


async def test_errors_are_sentences(store: ImageStore, registry: Any, root: Path) -> None:
    """What is not there, and a registry that is not, are told apart, in words."""
    name = f"{registry.address}/nothing:1"
    with pytest.raises(NotFoundError, match=f"^manifest for {name} not found: manifest unknown"):
        await store.pull(name)
    with pytest.raises(UnavailableError, match=r"^cannot reach the registry 127\.0\.0\.1:1: conn"):
        await store.pull("127.0.0.1:1/web")
    with pytest.raises(NotFoundError, match="does not exist locally with the tag: web"):
        await store.push("web")
    with pytest.raises(InvalidError, match="must be lowercase"):
        await store.pull("127.0.0.1:1/Web")
    assert list((root / "tmp").iterdir()) == []


async def test_credentials(
    store: ImageStore, tmp_path: Path, tools: Any, locked_registry: Any
) -> None:
    """A registry that wants a password takes the right one, for push and pull, and no other."""
    name = f"{locked_registry.address}/web:1"
    image_id = await load_two_layers(store, tmp_path, tools, name)
    right = RegistryAuth(username="tester", password="correct horse")
    for wrong in (None, RegistryAuth(username="tester", password="wrong")):
        with pytest.raises(DeniedError, match=r"^push access denied for .*may require 'docker log"):
            await store.push(name, auth=wrong)
    await store.push(name, auth=right)
    again = await other_store(tmp_path)
    with pytest.raises(DeniedError, match=r"^pull access denied"):
        await again.pull(name)
    assert (await again.pull(name, auth=right)).id == image_id
    await again.close()


async def test_login(tmp_path: Path, locked_registry: Any) -> None:
    """A registry is asked whether it knows a user; the password is in no sentence."""

    async def log_in(password: str, domain: str = locked_registry.address) -> None:
        with tempfile.TemporaryDirectory(dir=tmp_path) as directory:
            auth = RegistryAuth(username="tester", password=password)
            await check_login(domain, auth, Path(directory))

    await log_in("correct horse")
    with pytest.raises(UnauthorizedError, match="incorrect username or password") as caught:
        await log_in("wrong battery")
    assert "battery" not in str(caught.value)
    with pytest.raises(UnavailableError, match=r"cannot log in .* 127.0.0.1:1: .*refused"):
        await log_in("any", "127.0.0.1:1")


async def test_credentials_are_not_seen(
    store: ImageStore,
    tmp_path: Path,
    tools: Any,
    locked_registry: Any,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The password is in no argument, and in no file of the store, which is on a disk."""
    name = f"{locked_registry.address}/web:1"
    await load_two_layers(store, tmp_path, tools, name)
    pair = base64.b64encode(b"tester:correct horse")
    seen: list[list[str]] = []
    call = skopeo_module._call

    async def spy(words: list[str], on_line: Any, given: bytes, *more: Any) -> bytes:
        assert pair in given
        seen.append(list(words))
        output = await call(words, on_line, given, *more)
        files = [path for path in (tmp_path / "images").rglob("*") if path.is_file()]
        assert not [path for path in files if pair in path.read_bytes()]
        return output

    monkeypatch.setattr(skopeo_module, "_call", spy)
    monkeypatch.setattr(sources, "_has_policy", lambda _reference: True)  # skopeo pulls then.
    auth = RegistryAuth(username="tester", password="correct horse")
    await store.push(name, auth=auth)
    assert not seen
    await store.pull(name, auth=auth)

    assert seen
    for words in seen:
        assert not [word for word in words if "correct horse" in word or "tester" in word]


async def test_cancelled_pull_closes_its_connection(store: ImageStore, root: Path) -> None:
    """A pull that is cancelled while the registry says nothing leaves no connection and no file."""
    loop = asyncio.get_running_loop()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.setblocking(False)
        task = asyncio.create_task(store.pull(f"127.0.0.1:{silent.getsockname()[1]}/web"))
        async with asyncio.timeout(60):
            connection, _ = await loop.sock_accept(silent)
            with connection:
                assert await loop.sock_recv(connection, 65536)
                task.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await task
                while await loop.sock_recv(connection, 65536):
                    pass
    assert list((root / "tmp").iterdir()) == []


async def test_image_whose_only_layer_was_imported_before(
    store: ImageStore, tmp_path: Path, tools: Any, registry: Any
) -> None:
    """Its download ends with "Pull complete", and pruning it frees at least its configuration."""
    name, layer = f"{registry.address}/web:1", tools.busybox_layer()
    (tmp_path / "r.tar").write_bytes(layer)
    await store.import_rootfs(tmp_path / "r.tar", "base:1")
    tools.oci_layout(tmp_path / "oci", [layer])
    tools.skopeo("copy", "--dest-tls-verify=false", f"oci:{tmp_path}/oci", f"docker://{name}")
    messages: list[ProgressMessage] = []
    await store.pull(name, progress=messages.append)
    assert [message.status for message in messages].count("Pull complete") == 1
    base = store.resolve("base:1")
    _, freed_bytes = await store.prune(all=True, in_use=[base.id])
    assert freed_bytes > 0
