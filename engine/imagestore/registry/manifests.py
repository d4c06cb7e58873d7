"""Reads a manifest that a client pushes, and describes it as a row of the store. Pure.

The row depends on the manifest's bytes alone, since all repositories with that digest share it.
"""

from __future__ import annotations

import msgspec

from proto.errors import InvalidError
from proto.images import oci
from proto.images.references import is_digest
from proto.objects import ClusterImage, ImageBlob
from proto.objects.images import ARTIFACT, INDEX
from proto.text import printable
from worker.images.formats import manifests
from worker.images.formats.config import digest_of, parse_config

REFERENCES_MAX = 1_000
"""How many layers a manifest may have, and how many manifests an index."""

_IMAGE_TYPES = frozenset({oci.OCI_MANIFEST, oci.DOCKER_MANIFEST})
_INDEX_TYPES = frozenset({oci.OCI_INDEX, oci.DOCKER_LIST})
_CONFIG_TYPES = frozenset({oci.OCI_CONFIG, oci.DOCKER_CONFIG})
_PLATFORM_CHARACTERS_MAX = 64

Descriptor = oci.define_descriptor_schema(
    "digest", "size", "media_type", "artifact_type", "annotations", required=("digest", "size")
)
"""The schema of the descriptors that the registry accepts and lists."""

Document = oci.define_manifest_schema(
    Descriptor,
    *("schema_version", "media_type", "artifact_type", "config", "layers", "manifests"),
    *("subject", "annotations"),
)
"""The schema of a pushed manifest or index."""


def parse(data: bytes) -> oci.Manifest:
    """Read a manifest.

    Raises:
        InvalidError: it is malformed, or could be taken for both a manifest and an index.
    """
    try:
        document = oci.convert_manifest(msgspec.json.decode(data, type=Document))
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
        raise InvalidError(f"invalid manifest: {printable(str(error), 200)}") from error
    if document.schema_version != 2:  # noqa: PLR2004 -- the only version of all supported types
        raise InvalidError("invalid manifest: only schemaVersion 2 is supported")
    is_index = document.media_type in _INDEX_TYPES or document.manifests is not None
    if document.media_type not in {"", *(_INDEX_TYPES if is_index else _IMAGE_TYPES)}:
        shown = printable(document.media_type, 200)
        raise InvalidError(
            f"invalid manifest: the mediaType {shown} is unknown, or does not fit it"
        )
    if (document.config is None) != is_index or (is_index and document.layers is not None):
        raise InvalidError("invalid manifest: it must have either config and layers, or manifests")
    parts = document.manifests or document.layers or []
    if len(parts) > REFERENCES_MAX:
        raise InvalidError(f"the manifest has {len(parts)} entries: the limit is {REFERENCES_MAX}")
    for part in filter(None, (document.config, document.subject, *parts)):
        if not is_digest(part.digest) or part.size < 0:
            shown = printable(part.digest, 150)
            raise InvalidError(f"invalid manifest: {shown} is no SHA-256 digest, or has no size")
    _check_unambiguous(data, document)
    return document


def _check_unambiguous(data: bytes, document: oci.Manifest) -> None:
    """Reject a manifest in which clients written in Go, which ignore the case of keys, see more."""
    other = manifests.parse_manifest(data, "the push")
    ours = [document.config, *(document.layers or ()), None, *(document.manifests or ())]
    theirs = [other.config, *(other.layers or ()), None, *(other.manifests or ())]
    if [part and part.digest for part in ours] != [part and part.digest for part in theirs]:
        raise InvalidError("invalid manifest: it has keys that differ only in their case")


def row_of(data: bytes, document: oci.Manifest) -> ClusterImage:
    """Return the row of a manifest, as an index or an artifact; see `with_config`."""
    digest, is_index = digest_of(data), document.config is None
    layers = [row for row in document.layers or () if not oci.is_foreign_layer(row)]
    parts = [part for part in (document.config, *layers) if part is not None]
    blobs = [ImageBlob(digest=digest, size=len(data))]
    blobs += [ImageBlob(digest=part.digest, size=part.size) for part in parts]
    default_type = oci.OCI_INDEX if is_index else oci.OCI_MANIFEST
    return ClusterImage(
        id=digest,
        blobs=tuple(dict.fromkeys(blobs)),
        media_type=document.media_type or default_type,
        kind=INDEX if is_index else ARTIFACT,
        children=tuple(dict.fromkeys(child.digest for child in document.manifests or ())),
        subject="" if document.subject is None else document.subject.digest,
        is_pushed=True,
    )


def may_be_image(document: oci.Manifest) -> bool:
    """Tell whether a manifest is a container image's, provided that its configuration is valid."""
    has_archives = all(".tar" in layer.media_type for layer in document.layers or ())
    config = document.config
    return config is not None and config.media_type in _CONFIG_TYPES and has_archives


def with_config(row: ClusterImage, document: oci.Manifest, config: bytes) -> ClusterImage:
    """Return the row as a container image's, unless no node could run it with its configuration."""
    try:
        parsed = parse_config(config, row.id)
    except InvalidError:
        return row  # A registry stores what it does not understand.
    if len(parsed.diff_ids) != len(document.layers or ()):
        return row
    platform = parsed.platform
    texts = {"os": platform.os, "architecture": platform.architecture, "variant": platform.variant}
    shown = {name: printable(text, _PLATFORM_CHARACTERS_MAX) for name, text in texts.items()}
    return msgspec.structs.replace(row, kind="", image_id=parsed.id, **shown)


def referrer_of(row: ClusterImage, data: bytes) -> oci.Descriptor:
    """Return the entry of a manifest in the referrers of its subject."""
    document = oci.convert_manifest(msgspec.json.decode(data, type=Document))
    config_type = "" if document.config is None else document.config.media_type
    return oci.Descriptor(
        media_type=row.media_type,
        digest=row.id,
        size=len(data),
        artifact_type=document.artifact_type or config_type,
        annotations=document.annotations,
    )
