"""Reads and creates manifests and indexes, of OCI and of Docker (schema 2). Pure.

A manifest names the blobs of an image: its configuration and its layers. An index names manifests
for several platforms. Like configurations, received manifests are stored as they came.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from proto.errors import InvalidError, NotFoundError
from proto.images import oci
from proto.images.oci import (
    DOCKER_CONFIG,
    DOCKER_MANIFEST,
    OCI_CONFIG,
    OCI_INDEX,
    OCI_MANIFEST,
    Descriptor,
    Manifest,
    PlatformField,
)
from proto.images.references import is_digest
from proto.parsing.json_text import JsonError
from proto.text import quoted
from worker.images.formats.config import ImagePlatform
from worker.images.formats.gojson import decode_like_go

# Docker accepts the last three, which some old registries and tools wrote.
_CONFIG_TYPES = frozenset(
    {OCI_CONFIG, DOCKER_CONFIG, "", "application/octet-stream", "application/json", "text/html"}
)
# What a machine also runs, if an index has nothing for its own architecture.
_FALLBACKS = {"amd64": ("386", ""), "arm64": ("arm", "v8")}
_SCHEMA = oci.define_manifest_schema(
    oci.define_descriptor_schema("media_type", "digest", "size", "platform", "annotations", "urls"),
    *("schema_version", "media_type", "config", "layers", "manifests"),
)


class ImageManifest(msgspec.Struct, frozen=True, kw_only=True):
    """The parts of an image's manifest that this node uses."""

    config: Descriptor
    layers: tuple[Descriptor, ...]


def parse_manifest(data: bytes, what: str) -> Manifest:
    """Read a manifest or an index.

    Raises:
        InvalidError: the data is neither, or has schema version 1; the message names `what`.
    """
    try:
        manifest = oci.convert_manifest(decode_like_go(data, _SCHEMA))
    except JsonError as error:
        raise InvalidError(f"the manifest of {what} cannot be read: it {error}") from error
    if manifest.schema_version == 1:
        raise InvalidError(
            f"the manifest of {what} is of schema version 1, which is no longer supported; "
            "push the image again with a newer Docker"
        )
    return manifest


def image_manifest(manifest: Manifest, what: str) -> ImageManifest:
    """Check that a manifest belongs to a container image, and return its parts.

    Raises:
        InvalidError: the manifest belongs to something else, such as a signature or a chart, or a
            digest is malformed.
    """
    if manifest.config is None or manifest.layers is None:
        raise InvalidError(f"the manifest of {what} lists no configuration or layers")
    if manifest.config.media_type not in _CONFIG_TYPES:
        raise InvalidError(
            f"{what} is not a container image but of type {quoted(manifest.config.media_type)}"
        )
    for descriptor in (manifest.config, *manifest.layers):
        checked_digest(descriptor, what)
    return ImageManifest(config=manifest.config, layers=tuple(manifest.layers))


def checked_digest(descriptor: Descriptor, what: str) -> str:
    """Return a descriptor's digest, which is then safe in a path or URL.

    Raises:
        InvalidError: it is malformed.
    """
    if not is_digest(descriptor.digest):
        raise InvalidError(
            f"the manifest of {what} has the digest {quoted(descriptor.digest)}, "
            "but only sha256 is supported"
        )
    return descriptor.digest


def choose_platform(entries: Sequence[Descriptor], wanted: ImagePlatform, what: str) -> Descriptor:
    """Choose the entry of an index for a platform: the newest variant that runs there.

    Without one, the choice is the lowest variant if `wanted` names none, then the 32-bit
    architecture, then an entry that names no platform.

    Raises:
        NotFoundError: the index has no image for this platform.
    """
    built_for = [
        (ImagePlatform(each.platform.os, each.platform.architecture, each.platform.variant), each)
        for each in entries
        if each.platform is not None
    ]
    machines = [wanted]
    if fallback := _FALLBACKS.get(wanted.machine.name):
        machines.append(ImagePlatform(wanted.os, *fallback))
    for machine in machines:
        fitting = [(platform, entry) for platform, entry in built_for if machine.runs(platform)]
        if fitting:
            # An entry without a variant may need a newer one than this machine has.
            own = machine.machine.level
            return max(
                fitting, key=lambda fit: (fit[0].machine.level <= own, fit[0].machine.level)
            )[1]
        newer = [(platform, entry) for platform, entry in built_for if platform.runs(machine)]
        if newer and not machine.variant:
            return min(newer, key=lambda fit: fit[0].machine.level)[1]
    for entry in entries:
        if entry.platform is None or entry.platform == PlatformField():
            return entry
    raise NotFoundError(
        "image",
        what,
        f"no matching manifest for {wanted} in the manifest list entries of {what}",
    )


def docker_manifest(config: Descriptor, layers: Sequence[Descriptor]) -> bytes:
    """Create a manifest of Docker's schema 2, which every registry accepts."""
    return msgspec.json.encode(
        Manifest(schema_version=2, media_type=DOCKER_MANIFEST, config=config, layers=list(layers))
    )


def oci_manifest(config: Descriptor, layers: Sequence[Descriptor]) -> bytes:
    """Create an OCI manifest."""
    return msgspec.json.encode(
        Manifest(schema_version=2, media_type=OCI_MANIFEST, config=config, layers=list(layers))
    )


def oci_index(entries: Sequence[tuple[Descriptor, Mapping[str, str]]]) -> bytes:
    """Create an OCI index of manifests with their annotations."""
    manifests = [
        Descriptor(
            media_type=entry.media_type,
            digest=entry.digest,
            size=entry.size,
            annotations=dict(annotations) or None,
        )
        for entry, annotations in entries
    ]
    return msgspec.json.encode(
        Manifest(schema_version=2, media_type=OCI_INDEX, manifests=manifests)
    )
