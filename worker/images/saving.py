"""Writes images into one archive, which is both a docker-archive and an OCI layout.

Docker has written this form since version 25. `manifest.json` is for `docker load`, skopeo and this
program, and `index.json` for programs that read OCI layouts. Both name the same blobs; the layers
are not compressed. The archive is created while it is being read, so it takes no disk space.
"""

from __future__ import annotations

import tarfile
import threading
from collections.abc import Generator, Iterator, Sequence

import msgspec

from proto.errors import CorruptError
from proto.ids import ImageID
from proto.images.oci import OCI_CONFIG, OCI_LAYER, OCI_MANIFEST, Descriptor
from proto.images.references import Reference
from worker.images.disk import StoreDirectory
from worker.images.formats import manifests
from worker.images.formats.config import digest_of
from worker.images.layers.compression import Hashing, decompressed
from worker.images.state import LayerRecord
from worker.images.work import CHUNK_BYTES, Watched


class Saved(msgspec.Struct, frozen=True, kw_only=True):
    """An image to write, with its names in the archive.

    Attributes:
        created: seconds since the epoch; the image's files in the archive have this time.
    """

    id: ImageID
    config_bytes: int
    layers: tuple[tuple[str, LayerRecord], ...]
    names: tuple[Reference, ...]
    created: float = 0.0


class _SavedEntry(msgspec.Struct, rename="pascal"):
    config: str
    repo_tags: list[str] | None
    layers: list[str]


def archive(
    disk: StoreDirectory, images: Sequence[Saved], stop: threading.Event
) -> Generator[bytes]:
    """Yield the archive in chunks that are not empty; it has each blob once. This blocks.

    Raises:
        CorruptError: a stored blob is damaged.
    """
    written: set[str] = set()
    yield _directory("blobs") + _directory("blobs/sha256")
    index: list[tuple[Descriptor, dict[str, str]]] = []
    for image in images:
        if image.id not in written:
            written.add(image.id)
            yield _file(_path(image.id), disk.blob(image.id).read_bytes(), image.created)
        for diff_id, layer in image.layers:
            if diff_id not in written:
                written.add(diff_id)
                yield from _layer(disk, diff_id, layer, stop, image.created)
        manifest = _manifest_of(image)
        descriptor = Descriptor(
            media_type=OCI_MANIFEST,
            digest=digest_of(manifest),
            size=len(manifest),
        )
        if descriptor.digest not in written:
            written.add(descriptor.digest)
            yield _file(_path(descriptor.digest), manifest, image.created)
        index += [(descriptor, _annotations(name)) for name in image.names] or [(descriptor, {})]
    yield _file("index.json", manifests.oci_index(index))
    yield _file("manifest.json", _docker_manifest(images))
    yield _file("oci-layout", b'{"imageLayoutVersion": "1.0.0"}')
    yield bytes(2 * tarfile.BLOCKSIZE)


def _layer(
    disk: StoreDirectory, diff_id: str, layer: LayerRecord, stop: threading.Event, time: float
) -> Iterator[bytes]:
    """Write a layer as an uncompressed tar archive, and check its digest on the way."""
    path = disk.blob(layer.blob)
    yield _header(_path(diff_id), layer.tar_bytes, time)
    with (
        disk.reading(layer.blob, layer) as file,
        decompressed(Watched(file, stop), f"layer {diff_id}") as plain,
    ):
        reader = Hashing(plain)
        while chunk := reader.read(CHUNK_BYTES):
            yield chunk
    if reader.digest != diff_id:
        raise CorruptError(str(path), 0, f"the layer has the digest {reader.digest}, not {diff_id}")
    if padding := -layer.tar_bytes % tarfile.BLOCKSIZE:
        yield bytes(padding)


def _manifest_of(image: Saved) -> bytes:
    layers = [
        Descriptor(media_type=OCI_LAYER, digest=diff_id, size=layer.tar_bytes)
        for diff_id, layer in image.layers
    ]
    config = Descriptor(media_type=OCI_CONFIG, digest=image.id, size=image.config_bytes)
    return manifests.oci_manifest(config, layers)


def _docker_manifest(images: Sequence[Saved]) -> bytes:
    return msgspec.json.encode(
        [
            _SavedEntry(
                config=_path(image.id),
                repo_tags=[name.familiar for name in image.names] or None,
                layers=[_path(diff_id) for diff_id, _ in image.layers],
            )
            for image in images
        ]
    )


def _annotations(name: Reference) -> dict[str, str]:
    return {
        "io.containerd.image.name": name.full(),
        "org.opencontainers.image.ref.name": name.tag,
    }


def _path(digest: str) -> str:
    return "blobs/" + digest.replace(":", "/")


def _directory(name: str) -> bytes:
    info = tarfile.TarInfo(name)
    info.type = tarfile.DIRTYPE
    info.mode = 0o755
    return info.tobuf(tarfile.USTAR_FORMAT)


def _header(name: str, size: int, time: float) -> bytes:
    info = tarfile.TarInfo(name)
    info.size = size
    info.mode = 0o644
    info.mtime = int(time)
    # The GNU format allows sizes over 8 GiB, unlike ustar.
    return info.tobuf(tarfile.GNU_FORMAT)


def _file(name: str, data: bytes, time: float = 0.0) -> bytes:
    return _header(name, len(data), time) + data + bytes(-len(data) % tarfile.BLOCKSIZE)
