"""An image passes from one node's store to another's as blobs, and leaves when nothing uses it."""

import errno
import gzip
import hashlib
import io
import json
import random
import shutil
import tarfile
from pathlib import Path

import pytest

from proto.clock import SystemClock
from proto.errors import CorruptError, SwarmError
from proto.images.references import parse_reference
from proto.objects import ImageBlob
from worker.images.blobs.directory import BlobDirectory
from worker.images.blobs.exchange import export, install
from worker.images.blobs.fetched import UNUSED_SECONDS_MAX, FetchedImages
from worker.images.blobs.verify import is_damage, read_file
from worker.images.formats.config import digest_of
from worker.images.store import ImageStore


def tar_of(files):
    """Return a tar archive."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, data in files.items() if isinstance(files, dict) else files:
            info = tarfile.TarInfo(name)
            info.size = len(data)
            tar.addfile(info, io.BytesIO(data))
    return buffer.getvalue()


@pytest.fixture
async def stores(tmp_path):
    """A source with two images that share a compressed layer, and an empty target."""
    source, target = [await ImageStore.open(tmp_path / name, SystemClock()) for name in "st"]
    base = tar_of({"base": b"x" * 100_000})
    for name in ("one", "two"):
        top = tar_of({"top": name.encode()})
        diff_ids = [f"sha256:{hashlib.sha256(layer).hexdigest()}" for layer in (base, top, top)]
        rootfs = {"type": "layers", "diff_ids": diff_ids}
        config = {"os": "linux", "architecture": "amd64", "rootfs": rootfs}
        manifest = [{"Config": "c", "RepoTags": [f"{name}:1"], "Layers": ["base", "top", "top"]}]
        files = {"base": gzip.compress(base, mtime=0), "top": top, "c": json.dumps(config).encode()}
        (tmp_path / "archive").write_bytes(
            tar_of(files | {"manifest.json": json.dumps(manifest).encode()})
        )
        await source.load(tmp_path / "archive")
    yield source, target
    await source.close()
    await target.close()


async def transfer(source, target, name):
    """Copy an image; return its reference and how many blobs were read."""
    exported = await export(source.content, source.resolve(f"{name}:1"))
    read = []

    async def obtain(blob, path, consume):
        read.append(blob)
        if blob.digest == exported.image.id:
            path.write_bytes(exported.manifest)
        else:
            shutil.copy(source.content.disk.blob(blob.digest), path)
        await read_file(path, blob, consume)

    reference = parse_reference(f"{name}@{exported.image.id}")
    await install(target.content, reference, obtain)
    return reference, len(read)


async def test_layers_that_are_here_are_skipped(stores):
    """So is the second place of a layer that an image has twice."""
    source, target = stores
    (_, first), (reference, second) = [await transfer(*stores, name) for name in ("one", "two")]
    assert (first, second) == (4, 3)
    image, original = target.resolve(reference.familiar), source.resolve("two:1")
    assert (image.id, image.size_bytes, image.repo_tags) == (original.id, original.size_bytes, ())
    assert (await export(target.content, image)).image.id == reference.digest


@pytest.mark.parametrize("position", [0, 1])
async def test_a_damaged_layer_is_named_as_such_and_leaves_nothing(stores, position):
    """The damage also breaks the archive, which must not be blamed on the image."""
    source, target = stores
    layer = source.content.state.layers[source.resolve("one:1").diff_ids[position]]
    with source.content.disk.blob(layer.blob).open("r+b") as file:
        file.seek(20)
        file.write(b"damage")
    with pytest.raises(CorruptError, match=layer.blob):
        await transfer(source, target, "one")
    disk = target.content.disk
    assert [*disk.layers.iterdir(), *disk.blobs.iterdir(), *disk.scratch.iterdir()] == []


async def test_a_fetched_image_that_a_user_has_pulled_by_its_digest_stays(stores, tmp_path):
    """It has no tag that would keep it."""
    _, target = stores
    reference, _ = await transfer(*stores, "one")
    fetched = FetchedImages(tmp_path / "fetched", target, tuple)
    await fetched.add(reference.digest, 0.0)
    await target.content.claim(target.resolve(reference.familiar).id)
    await fetched.collect(2 * UNUSED_SECONDS_MAX)
    assert target.has(reference.familiar)
    assert list((tmp_path / "fetched").iterdir()) == []


async def test_unused_images_are_removed_unless_a_user_has_tagged_them(stores, tmp_path):
    """The records outlive the daemon."""
    _, target = stores
    one, two = [(await transfer(*stores, name))[0] for name in ("one", "two")]
    for reference in (one, two):
        await FetchedImages(tmp_path / "fetched", target, tuple).add(reference.digest, 0.0)
    await target.tag(two.familiar, "mine:1")
    in_use = {target.resolve(one.familiar).id}
    fetched = FetchedImages(tmp_path / "fetched", target, lambda: in_use)
    for hours in range(2):
        await fetched.collect(hours * UNUSED_SECONDS_MAX)
    assert len(target.images()) == 2
    in_use.clear()
    for hours in range(2, 4):
        await fetched.collect(hours * UNUSED_SECONDS_MAX)
    assert [(image.repo_tags, image.repo_digests) for image in target.images()] == [
        (("mine:1",), ())
    ]
    assert list((tmp_path / "fetched").iterdir()) == []


async def test_only_the_faults_of_a_file_count_as_damage(tmp_path):
    """A manager deletes a damaged blob, and may have the only copy."""

    def exhausted(_):
        raise OSError(errno.ENOMEM, "Cannot allocate memory")

    async def error_of(name, *consume):
        with pytest.raises(SwarmError) as caught:
            await read_file(tmp_path / name, ImageBlob(digest="sha256:0", size=1), *consume)
        return caught.value

    (tmp_path / "blob").write_bytes(b"x")
    assert is_damage(await error_of("blob"))
    assert is_damage(await error_of("missing"))
    assert not is_damage(await error_of("blob", exhausted))


NOISE = random.Random(1).randbytes(4 << 20)
LARGE = [("d/noise", NOISE), ("n" * 200, b"long"), ("empty", b""), ("zeros", bytes(2 << 20))]


async def fetch_large(stores, tmp_path, files):
    """Import a layer, and fetch it as a node does; return the layer's archive."""
    source, target = stores
    (tmp_path / "large").write_bytes(tar_of(files))
    await source.import_rootfs(tmp_path / "large", "large:1")
    archive = source.content.disk.blob(source.resolve("large:1").diff_ids[0]).read_bytes()
    exported = await export(source.content, source.resolve("large:1"))

    async def read(blob, consume):
        await read_file(source.content.disk.blob(blob.digest), blob, consume)

    async def obtain(blob, path, consume):
        is_manifest = blob.digest == exported.image.id
        stored = source.content.disk.blob(blob.digest)
        path.write_bytes(exported.manifest if is_manifest else stored.read_bytes())
        await read_file(path, blob, consume)

    reference = parse_reference(f"large@{exported.image.id}")
    image = await install(target.content, reference, obtain, read=read)
    assert (await export(target.content, image)).image.id == exported.image.id
    return archive


@pytest.mark.parametrize("is_replaced", [False, True])
async def test_a_large_layer_is_kept_once_if_its_files_reproduce_it(stores, tmp_path, is_replaced):
    """An entry that a later one replaces is only in the archive, which must then stay."""
    archive = await fetch_large(stores, tmp_path, [("zeros", b"first")] * is_replaced + LARGE)
    digest = digest_of(archive)
    await stores[0].content.split_layer(digest)
    for store in stores:
        assert store.content.disk.blob(digest).exists() == is_replaced
        await store.content.copy_blob(digest, tmp_path / "joined")
        assert (tmp_path / "joined").read_bytes() == archive
        (image,) = (image for image in store.images() if digest in image.diff_ids)
        assert archive in b"".join([chunk async for chunk in store.save([image.id])])
        assert Path(image.layer_dirs[0], "zeros").stat().st_blocks * 512 < 1 << 20
        await store.remove(image.id, in_use=())
        assert list(store.content.disk.splits.glob("*")) == []


async def test_a_split_layer_with_a_changed_file_is_damaged(stores, tmp_path):
    """Its archive is never passed on as if it were intact."""
    digest, content = digest_of(await fetch_large(stores, tmp_path, LARGE)), stores[1].content
    (content.disk.layer(content.state.layers[digest].directory) / "d/noise").write_bytes(b"other")
    with pytest.raises(CorruptError, match="the layer has the digest"):
        await content.copy_blob(digest, tmp_path / "joined")


async def test_a_compressed_blob_reads_like_the_plain_one(tmp_path):
    """A blob that is in use stays plain, and damage of the compressed file is found."""
    data = b"some text " * 300_000 + NOISE[:600_000]
    blob, directory = ImageBlob(digest=digest_of(data), size=len(data)), BlobDirectory(tmp_path)
    async with directory.temporary() as file:
        file.write_bytes(data)
        await directory.add(blob.digest, file)
    with directory.lease([blob.digest]):
        assert not await directory.compress(blob)
    assert await directory.compress(blob)
    (stored,) = (tmp_path / "sha256").iterdir()
    assert stored.stat().st_size < 700_000

    directory = BlobDirectory(tmp_path)
    await directory.open()
    assert directory.has(blob)
    async with directory.plain_file(blob) as path:
        assert path.read_bytes() == data
    with directory.reading(blob, 3_000_001) as reader:
        assert reader.read(10) == data[3_000_001:][:10]
    stored.write_bytes(stored.read_bytes()[:-100])
    with pytest.raises(CorruptError):
        await directory.read(blob)
    await directory.remove(blob.digest)
    assert not stored.exists()
