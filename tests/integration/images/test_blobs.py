"""An image passes from one node's store to another's as blobs, and leaves when nothing uses it."""

import errno
import gzip
import hashlib
import io
import json
import shutil
import tarfile

import pytest

from proto.clock import SystemClock
from proto.errors import CorruptError, SwarmError
from proto.objects import ImageBlob
from proto.references import parse_reference
from worker.images.blobs.exchange import export, install
from worker.images.blobs.fetched import UNUSED_SECONDS_MAX, FetchedImages
from worker.images.blobs.verify import is_damage, read_file
from worker.images.store import ImageStore


def tar_of(files):
    """Return a tar archive."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, data in files.items():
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
