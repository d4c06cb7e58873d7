"""One node's image store, used by several collections. All servers are on loopback."""

import asyncio
import gzip
import io
import json

import msgspec
import pytest

from proto.access.imageaccess import FULL_ACCESS, ImageAccess
from proto.clock import SystemClock
from proto.errors import ConflictError, DeniedError, InvalidError, NotFoundError, UnavailableError
from proto.objects import RegistryAuth
from proto.system.waiting import cancel_tasks
from tests.integration.images.conftest import Entry, tar
from tests.support.mockregistry import MockRegistry, Reply, digest, error, layer
from tests.support.registries import PASSWORD, USER, running_registry
from worker.images.registriesconf import REGISTRIES_VARIABLE
from worker.images.removal import ImageUse
from worker.images.store import ImageStore

SECRET = layer({"secret": b"of the shop"})


def member(collection, *others, **changes):
    """Return the rights of a user with Restricted Control."""
    access = ImageAccess(collection=collection, subtrees=(collection, *others), may_replace=True)
    return msgspec.structs.replace(access, **changes)


def administrator(collection):
    """Return the rights of an administrator who names a collection."""
    return msgspec.structs.replace(FULL_ACCESS, collection=collection)


@pytest.fixture
def shop(store):
    """The store of one team."""
    return store.within(member("/Shared/shop", "/Shared/base"))


@pytest.fixture
def blog(store):
    """The store of another."""
    return store.within(member("/Shared/blog"))


@pytest.fixture
def registry():
    """A registry, with its `address`."""
    mock = MockRegistry()
    with mock.serving() as mock.address:
        yield mock


async def pieces(data):
    """Yield an upload."""
    yield data


async def add(images, name, text):
    """Import an image with one file."""
    return await images.import_rootfs(pieces(layer({"file": text.encode()})), name)


async def saved(images, name):
    """Return the archive of an image."""
    return b"".join([piece async for piece in images.save([name])])


def archive(config, layers, names):
    """Return a docker-archive with any content."""
    files = {f"{number}.tar": data for number, data in enumerate(layers)}
    manifest = [{"Config": "config", "Layers": list(files), "RepoTags": names}]
    files |= {"config": config, "manifest.json": json.dumps(manifest).encode()}
    return tar(*(Entry(name, data) for name, data in files.items()))


async def test_hidden_image_is_absent(store, shop, blog):
    """By name, ID and prefix, in every operation, with the error for a missing image."""
    image = await add(shop, "app:1", "shop")
    for ref in ("app:1", image.id, image.id[7:], image.id[7:19], image.id[7:9]):
        for operation in (blog.resolve, lambda ref: blog.save([ref])):
            with pytest.raises(NotFoundError, match=r"^No such image: [^ ]+$"):
                operation(ref)
        with pytest.raises(NotFoundError, match=r"^No such image: [^ ]+$"):
            await blog.tag(ref, "mine:1")
        with pytest.raises(NotFoundError, match=r"^No such image: [^ ]+$"):
            await blog.remove(ref, force=True)
    with pytest.raises(NotFoundError, match="does not exist locally"):
        await blog.push("app:1")
    assert await blog.prune(all=True) == ([], 0)
    assert blog.images() == []
    assert [(found.repo_tags, found.collections) for found in store.images()] == [
        (("app:1",), ("/Shared/shop",))
    ]


async def test_name_is_taken(store, shop, blog):
    """Only its own collection and an administrator can overwrite a name."""
    first, other = await add(shop, "app:1", "shop"), await add(blog, "other:1", "blog")
    taken = r"^the image name app:1 is taken: choose another$"
    with pytest.raises(ConflictError, match=taken):
        await blog.tag("other:1", "app:1")
    with pytest.raises(ConflictError, match=taken):
        await add(blog, "app:1", "blog")
    config = store.content.disk.blob(other.id).read_bytes()
    with pytest.raises(ConflictError, match=taken):
        await blog.load(pieces(archive(config, [b""], ["fine:1", "app:1"])))
    with pytest.raises(ConflictError, match=r"needs the permissions image\.remove"):
        await add(store.within(member("/Shared/shop", may_replace=False)), "app:1", "new")
    assert shop.resolve("app:1").id == first.id
    assert [image.repo_tags for image in blog.images()] == [("other:1",)]
    assert (await add(shop, "app:1", "second")).id == shop.resolve("app:1").id != first.id
    await add(store, "app:1", "root")
    assert not shop.has("app:1")


async def test_users_name_shadows_nothing(store, shop, blog, registry):
    """Others get the registry's image, administrators too, and the user keeps theirs."""
    registry.image("1", [SECRET])
    name = f"{registry.address}/app:1"
    forged = await add(blog, name, "forged")
    auditor = store.within(member("/Shared/shop", subtrees=("/Shared",)))
    for images in (store, auditor):
        with pytest.raises(NotFoundError, match="in collection /Shared/blog is used only there"):
            images.resolve(name)
        with pytest.raises(NotFoundError):
            images.resolve(forged.id[7:10])
        assert images.resolve(forged.id[7:19]).id == forged.id
        assert images.find(name, for_use=False).image_id == forged.id
    for images in (shop, store):
        assert (await images.pull(name)).id == images.resolve(name).id != forged.id
    assert blog.resolve(name).id == forged.id


async def test_shared_and_moved_images(store, shop, blog):
    """A name that an administrator has set counts for all who may use it, until a user sets it."""
    base = await add(store, "base:1", "base")
    assert not shop.has("base:1")
    await store.within(administrator("/Shared/base")).move("base:1")
    assert shop.resolve("base:1").collections == ("/Shared/base",)
    assert store.resolve("base:1").id == base.id
    assert not blog.has("base:1")
    await shop.tag("base:1", "copy:1")
    await add(store.within(member("/Shared/base")), "base:1", "by a user")
    with pytest.raises(NotFoundError):
        store.resolve("base:1")
    assert shop.resolve("copy:1").id == base.id


async def test_private_image_needs_the_registrys_consent(shop, blog, registry):
    """With it, nothing is downloaded again; afterwards the registry may be down."""
    manifest = registry.image("1", [SECRET])
    name, login = f"{registry.address}/app:1", RegistryAuth(username="me", password="password")
    denied = error(401, "UNAUTHORIZED", "log in", WWW_Authenticate='Basic realm="r"')
    registry.intercept = lambda request: None if "Authorization" in request.headers else denied
    image = await shop.pull(name, auth=login)
    for ref in (name, f"{registry.address}/app@{manifest['digest']}"):
        with pytest.raises(DeniedError):
            await blog.pull(ref)
        assert not blog.has(ref)
    registry.requests.clear()
    assert (await blog.pull(name, auth=login)).id == image.id
    assert [request.path for request in registry.requests if "/blobs/" in request.path] == []
    await shop.remove(name)
    assert blog.resolve(name).pulled_tags == (name,)


async def test_manifest_cannot_claim_hidden_layers(shop, blog, registry):
    """A registry that names another's manifest, configuration or layer has to send it."""
    manifest = registry.image("1", [SECRET])
    image = await shop.pull(f"{registry.address}/app:1")
    own = layer({"own": b""})
    mock = MockRegistry()
    with mock.serving() as address:
        mock.image("own", [own])
        await blog.pull(f"{address}/app:own")
        mock.image("layer", [SECRET], {"Labels": {"other": "config"}})
        del mock.blobs[next(key for key, data in mock.blobs.items() if _holds(data, SECRET))]
        with pytest.raises(NotFoundError, match="blob unknown"):
            await blog.pull(f"{address}/app:layer")
        # The blob is the user's own, which the node has, but the diff ID is the hidden layer's.
        packed = next(data for data in mock.blobs.values() if _holds(data, own))
        mock.image("diff", [SECRET], pack=lambda _: packed)
        with pytest.raises(InvalidError, match="belongs to another image"):
            await blog.pull(f"{address}/app:diff")
        head = Reply(200, headers={"Docker-Content-Digest": manifest["digest"]})
        mock.intercept = lambda request: head if request.method == "HEAD" else None
        with pytest.raises(NotFoundError):
            await blog.pull(f"{address}/app:1")
    assert not blog.has(image.id)
    assert [found.diff_ids for found in blog.images()] == [(digest(own),)]


def _holds(blob, data):
    return blob.startswith(b"\x1f\x8b") and gzip.GzipFile(fileobj=io.BytesIO(blob)).read() == data


async def test_archive_cannot_claim_hidden_layers(store, shop, blog):
    """Only who has the data gets an image; a name with a digest is a registry's to give."""
    image = await add(shop, "app:1", "shop")
    config = store.content.disk.blob(image.id).read_bytes()
    with pytest.raises(InvalidError, match="belongs to another image"):
        await blog.load(pieces(archive(config, [layer({})], ["mine:1"])))
    with pytest.raises(InvalidError, match="by a digest"):
        await blog.load(pieces(archive(config, [layer({})], [f"nginx@{image.id}"])))
    assert blog.images() == []
    assert await blog.load(pieces(await saved(shop, "app:1"))) == ["app:1"]
    assert len(store.layer_bytes()) == 1


async def test_removal_keeps_what_others_need(store, shop, blog, root):
    """Another collection's copy and hidden containers keep the layers, also over a restart."""
    image = await add(shop, "app:1", "shop")
    await blog.load(pieces(await saved(shop, "app:1")))
    await shop.remove("app:1")
    await store.close()
    again = await ImageStore.open(root, SystemClock())
    blog = again.within(blog.content.access)
    assert blog.resolve("app:1").layer_dirs == image.layer_dirs
    await blog.remove("app:1", in_hidden_use={image.id: ImageUse(container_id="foreign")})
    assert (again.images(), again.has_hidden, len(again.layer_bytes())) == ([], True, 1)
    await again.release(())
    assert (again.layer_bytes(), again.content.whole.collections) == ({}, {})
    await again.close()


async def test_earlier_metadata_belongs_to_the_root(store, root):
    """A file without the members for collections opens whole."""
    image = await add(store, "old:1", "old")
    await store.close()
    stored = json.loads((root / "state.json").read_text())
    del stored["collections"], stored["admin_names"]
    (root / "state.json").write_text(json.dumps(stored))
    again = await ImageStore.open(root, SystemClock())
    assert again.resolve("old:1") == image
    assert again.within(member("/Shared/shop")).images() == []
    await again.close()


@pytest.mark.parametrize("way", ["redirect", "token", "layer"])
async def test_registry_cannot_send_a_user_to_loopback(store, blog, registry, way):
    """The registry itself may be there. An administrator's pull follows it."""
    inner = MockRegistry()
    with inner.serving() as address:
        inner.intercept = lambda _: Reply(404)
        registry.image("1", [SECRET], urls=[f"http://{address}/layer"])
        replies = {
            "redirect": Reply(307, headers={"Location": f"http://{address}/admin"}),
            "token": Reply(401, headers={"WWW-Authenticate": f'Bearer realm="http://{address}/t"'}),
        }
        registry.intercept = lambda _: replies.get(way)
        del registry.blobs[
            next(key for key, data in registry.blobs.items() if _holds(data, SECRET))
        ]
        with pytest.raises(DeniedError, match=r"needs the permission host\.access"):
            await blog.pull(f"{registry.address}/app:1")
        assert inner.requests == []
        with pytest.raises((NotFoundError, UnavailableError)):
            await store.pull(f"{registry.address}/app:1")
        assert inner.requests


async def test_configured_registry_may_redirect(blog, registry, tmp_path, monkeypatch):
    """The operator vouches for it."""
    storage = MockRegistry()
    storage.image("1", [SECRET])
    (tmp_path / "registries.conf").write_text(f'[[registry]]\nlocation = "{registry.address}"\n')
    monkeypatch.setenv(REGISTRIES_VARIABLE, str(tmp_path / "registries.conf"))
    with storage.serving() as address:
        registry.intercept = lambda request: Reply(
            307, headers={"Location": f"http://{address}{request.path}"}
        )
        assert (await blog.pull(f"{registry.address}/app:1")).diff_ids == (digest(SECRET),)


async def test_user_does_not_get_the_nodes_credentials(
    store, blog, registry, tmp_path, monkeypatch
):
    """A credential helper serves only callers with host access."""
    helper = tmp_path / "docker-credential-node"
    helper.write_text("""#!/bin/sh\necho '{"Username": "node", "Secret": "password"}'\n""")
    helper.chmod(0o755)
    (tmp_path / "registries.conf").write_text('credential-helpers = ["node"]\n')
    monkeypatch.setenv(REGISTRIES_VARIABLE, str(tmp_path / "registries.conf"))
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    registry.image("1", [SECRET])
    denied = error(401, "UNAUTHORIZED", "log in", WWW_Authenticate='Basic realm="r"')
    registry.intercept = lambda request: None if "Authorization" in request.headers else denied
    await store.pull(f"{registry.address}/app:1")
    with pytest.raises(DeniedError, match="pull access denied"):
        await blog.pull(f"{registry.address}/app:1")


async def test_users_push(store, blog, registry, tmp_path):
    """It reaches a real registry with its credentials, and follows no upload URL to loopback."""
    login = RegistryAuth(username=USER, password=PASSWORD)
    with running_registry(tmp_path / "registry", is_locked=True) as real:
        name = f"{real.address}/app:1"
        image = await add(blog, name, "blog" * 1_000_000)
        with pytest.raises(DeniedError, match="push access denied"):
            await blog.push(name)
        pushed = await blog.push(name, auth=login)
        assert await blog.push(name, auth=login) == pushed
        await blog.tag(name, f"{registry.address}/app:1")
        await blog.remove(name)
        assert (await store.pull(f"{real.address}/app@{pushed.digest}", auth=login)).id == image.id
    inner = MockRegistry()
    with inner.serving() as address:
        upload = Reply(202, headers={"Location": f"http://{address}/admin"})
        registry.intercept = lambda request: upload if request.method == "POST" else None
        with pytest.raises(DeniedError, match=r"host\.access"):
            await blog.push(f"{registry.address}/app:1")
    assert inner.requests == []


async def test_stalled_uploads_leave_the_threads_to_others(store):
    """There are more of them than the event loop's pool can have threads."""
    begun = asyncio.Semaphore(0)

    async def stall():
        begun.release()
        yield await asyncio.Future()

    loads = [asyncio.create_task(store.load(stall())) for _ in range(33)]
    try:
        async with asyncio.timeout(60):
            for _ in loads:
                await begun.acquire()
            image = await add(store.within(member("/Shared/shop")), "app:1", "shop")
        assert image.repo_tags == ("app:1",)
    finally:
        await cancel_tasks(loads)
