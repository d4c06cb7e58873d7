"""Reads archives of images, as `docker save`, skopeo and buildkit write them.

The outer archive is read once, as a stream. Each member is written into a file of its own, whose
name is a number, so the archive cannot choose a path. Its digest is computed on the way. Then the
files are examined: an archive with `manifest.json` is a docker-archive, and one with `index.json`
an OCI layout.
"""

from __future__ import annotations

import posixpath
import tarfile
from collections.abc import Mapping
from pathlib import Path

import msgspec

from proto.errors import InvalidError
from proto.images import references
from proto.images.oci import Descriptor, Manifest
from proto.parsing.json_text import JsonError, decode_json
from proto.text import quoted
from worker.images.formats import manifests
from worker.images.formats.config import ImagePlatform, Parsed, parse_config
from worker.images.layers.compression import Hashing, decompressed
from worker.images.layers.tarstream import lexical_parts, members_of
from worker.images.state import Blob
from worker.images.work import CHUNK_BYTES, Reader

_DOCUMENT_BYTES_MAX = 8 * 1024 * 1024
_INDEX_DEPTH_MAX = 4
# The limits of the outer archive, whose entries are kept in memory while it is read.
_ENTRIES_MAX = 100_000
_NAMES_BYTES_MAX = 16 * 1024 * 1024
# The limit of all configurations together, as many images may have the same large one.
_IMAGES_MAX = 1_000
_IMAGES_BYTES_MAX = 128 * 1024 * 1024
_NAME_ANNOTATIONS = ("io.containerd.image.name", "org.opencontainers.image.ref.name")


class ArchiveFile(msgspec.Struct, frozen=True):
    """The content of a member: a file on the disk, with its digest and size."""

    path: Path
    digest: str
    size: int


class ArchiveContents(msgspec.Struct, frozen=True):
    """The members of an outer archive: files and links, by their names in the archive."""

    files: dict[str, ArchiveFile]
    links: dict[str, str]

    def find(self, name: str) -> ArchiveFile | None:
        """Return a file by name; links are followed, as old archives store equal layers once."""
        seen: set[str] = set()
        while name in self.links and name not in seen:
            seen.add(name)
            name = self.links[name]
        return self.files.get(name)

    def need(self, name: str) -> ArchiveFile:
        """Return a file that must exist.

        Raises:
            InvalidError: the archive does not have it.
        """
        clean = _clean(name)
        file = self.find(clean) if clean is not None else None
        if file is None:
            raise InvalidError(f"the archive has no file {quoted(name)}, which it refers to")
        return file

    def document(self, name: str) -> bytes:
        """Read a small file (JSON)."""
        return _read_document(self.need(name), name)

    def blob(self, descriptor: Descriptor) -> ArchiveFile:
        """Return a blob of an OCI layout, after a check of its digest.

        Raises:
            InvalidError: the blob is missing, or has another digest.
        """
        if not references.is_digest(descriptor.digest):
            shown = quoted(descriptor.digest)
            raise InvalidError(f"the archive has the digest {shown}, but only sha256 is supported")
        file = self.need("blobs/" + descriptor.digest.replace(":", "/"))
        if file.digest != descriptor.digest:
            raise InvalidError(
                f"the archive is corrupt: its blob {descriptor.digest} has the digest {file.digest}"
            )
        return file


class Loadable(msgspec.Struct, frozen=True, kw_only=True):
    """An image in an archive.

    Attributes:
        layers: the layers, one for each diff ID of the configuration, in the same order.
        names: the names that the image gets.
        manifest: the bytes of its OCI manifest; b"" if there is none.
        blobs: the blobs that this manifest names.
    """

    parsed: Parsed
    config: bytes
    layers: tuple[ArchiveFile, ...]
    names: tuple[references.Reference, ...] = ()
    manifest: bytes = b""
    blobs: tuple[Blob, ...] = ()


class _DockerEntry(msgspec.Struct, rename="pascal"):
    config: str
    layers: list[str] | None = None
    repo_tags: list[str] | None = None


def take_apart(source: Reader, directory: Path) -> ArchiveContents:
    """Write the files of an archive, compressed or not, into a directory.

    Raises:
        InvalidError: the stream is not an archive, or it is damaged or truncated.
    """
    files: dict[str, ArchiveFile] = {}
    links: dict[str, str] = {}
    with (
        decompressed(source, "the archive") as plain,
        members_of(plain, "the archive") as (archive, members),
    ):
        names_bytes = 0
        for member in members:
            names_bytes += len(member.name) + len(member.linkname)
            if len(files) + len(links) >= _ENTRIES_MAX or names_bytes > _NAMES_BYTES_MAX:
                raise InvalidError(
                    f"the archive does not contain images: it has more than {_ENTRIES_MAX} entries"
                    f" or more than {_NAMES_BYTES_MAX} bytes of names"
                )
            name = _clean(member.name)
            if name is None:
                raise InvalidError(
                    f"the archive has the entry {quoted(member.name)}, whose path is outside the "
                    "archive"
                )
            if member.isreg():
                path = directory / str(len(files))
                files[name] = _write_member(archive, member, path)
                links.pop(name, None)
            elif member.issym() or member.islnk():
                base = posixpath.dirname(name) if member.issym() else ""
                target = _clean(posixpath.join(base, member.linkname))
                if target is not None:
                    links[name] = target
        while plain.read(CHUNK_BYTES):
            # The sender may write more after the end of the archive, and waits until that is read.
            pass
    return ArchiveContents(files, links)


def images_of(contents: ArchiveContents, platform: ImagePlatform) -> list[Loadable]:
    """Return the images in an archive; of an index only the image for `platform`.

    Raises:
        InvalidError: the archive has no image, or a part of an image is missing or damaged.
    """
    if contents.find("manifest.json") is not None:
        return _docker_images(contents)
    if contents.find("index.json") is not None:
        return _oci_images(contents, platform)
    raise InvalidError(
        "the archive contains no image: it has neither manifest.json nor index.json; to import a "
        "plain filesystem, use docker import"
    )


def _docker_images(contents: ArchiveContents) -> list[Loadable]:
    data = contents.document("manifest.json")
    try:
        entries = decode_json(data, list[_DockerEntry])
    except JsonError as error:
        raise InvalidError(f"the archive's manifest.json cannot be read: it {error}") from error
    images: list[Loadable] = []
    _check_count(len(entries))
    for entry in entries:
        config = contents.document(entry.config)
        layers = tuple(contents.need(name) for name in entry.layers or ())
        names = tuple(references.parse_tagged(tag) for tag in entry.repo_tags or ())
        images.append(_checked(config, layers, names=names))
        _check_bytes(images)
    return images


def _check_count(count: int) -> None:
    if count > _IMAGES_MAX:
        raise InvalidError(
            f"the archive contains {count} images, more than {_IMAGES_MAX}; load fewer at a time"
        )


def _check_bytes(images: list[Loadable]) -> None:
    """Refuse images whose configurations together would take too much memory."""
    total = sum(len(image.config) + len(image.manifest) for image in images)
    if total > _IMAGES_BYTES_MAX:
        raise InvalidError(
            f"the configurations of the archive's images have more than {_IMAGES_BYTES_MAX} bytes"
            " together; load fewer images at a time"
        )


def _oci_images(contents: ArchiveContents, platform: ImagePlatform) -> list[Loadable]:
    index = manifests.parse_manifest(contents.document("index.json"), "the archive")
    images: list[Loadable] = []
    _check_count(len(index.manifests or ()))
    for entry in index.manifests or ():
        names = _names_of(entry.annotations or {})
        descriptor = entry
        for _ in range(_INDEX_DEPTH_MAX):
            what = f"the archive ({descriptor.digest})"
            data = _read_document(contents.blob(descriptor), descriptor.digest)
            manifest = manifests.parse_manifest(data, what)
            if not manifest.is_index:
                images.append(_oci_image(contents, manifest, data, names))
                _check_bytes(images)
                break
            descriptor = manifests.choose_platform(manifest.manifests or (), platform, what)
        else:
            raise InvalidError("the archive's indexes are nested too deeply")
    if not images:
        raise InvalidError("the archive contains no image: its index.json is empty")
    return images


def _oci_image(
    contents: ArchiveContents,
    manifest: Manifest,
    data: bytes,
    names: tuple[references.Reference, ...],
) -> Loadable:
    image = manifests.image_manifest(manifest, "the archive")
    config = _read_document(contents.blob(image.config), image.config.digest)
    layers = tuple(contents.blob(layer) for layer in image.layers)
    blobs = tuple(
        Blob(layer.digest, file.size, layer.media_type)
        for layer, file in zip(image.layers, layers, strict=True)
    )
    return _checked(config, layers, names=names, manifest=data, blobs=blobs)


def _checked(
    config: bytes,
    layers: tuple[ArchiveFile, ...],
    *,
    names: tuple[references.Reference, ...],
    manifest: bytes = b"",
    blobs: tuple[Blob, ...] = (),
) -> Loadable:
    what = names[0].familiar if names else "an image of the archive"
    parsed = parse_config(config, what)
    if len(parsed.diff_ids) != len(layers):
        raise InvalidError(
            f"the archive is inconsistent: {what} has {len(layers)} layers, but its configuration "
            f"lists {len(parsed.diff_ids)}"
        )
    return Loadable(
        parsed=parsed, config=config, layers=layers, names=names, manifest=manifest, blobs=blobs
    )


def _names_of(annotations: Mapping[str, str]) -> tuple[references.Reference, ...]:
    """Return the name of an index's entry, if any; a tag without a repository is not a name."""
    for key in _NAME_ANNOTATIONS:
        text = annotations.get(key, "")
        if ":" in text or "/" in text:
            try:
                return (references.parse_tagged(text),)
            except InvalidError:
                # The annotation may contain any text, so it need not be a valid name.
                continue
    return ()


def _write_member(archive: tarfile.TarFile, member: tarfile.TarInfo, path: Path) -> ArchiveFile:
    data = archive.extractfile(member)
    assert data is not None
    reader = Hashing(data)
    with path.open("xb") as file:
        while chunk := reader.read(CHUNK_BYTES):
            file.write(chunk)
    if reader.count != member.size:
        raise tarfile.ReadError("unexpected end of data")
    return ArchiveFile(path, reader.digest, reader.count)


def _read_document(file: ArchiveFile, name: str) -> bytes:
    if file.size > _DOCUMENT_BYTES_MAX:
        raise InvalidError(
            f"the archive's file {quoted(name)} has {file.size} bytes, more than the limit of "
            f"{_DOCUMENT_BYTES_MAX} for metadata files"
        )
    return file.path.read_bytes()


def _clean(name: str) -> str | None:
    parts = lexical_parts(name)
    if parts is None:
        return None
    return b"/".join(parts).decode("utf-8", "surrogateescape")
