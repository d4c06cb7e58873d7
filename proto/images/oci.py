"""The model of OCI descriptors, manifests and indexes, which also fits Docker's schema 2. Pure.

Code works with `Descriptor` and `Manifest`. JSON passes through a *schema*, a selection of their
fields, for two reasons. A reader must not reject a document for a malformed member that it does not
use. And the order in which a writer puts the members determines the document's digest.

Source: the OCI image specification, "Descriptors", "Image Manifest" and "Image Index".
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from types import GenericAlias
from typing import Any

import msgspec

OCI_MANIFEST = "application/vnd.oci.image.manifest.v1+json"
OCI_INDEX = "application/vnd.oci.image.index.v1+json"
OCI_CONFIG = "application/vnd.oci.image.config.v1+json"
OCI_LAYER = "application/vnd.oci.image.layer.v1.tar"
DOCKER_MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"
DOCKER_LIST = "application/vnd.docker.distribution.manifest.list.v2+json"
DOCKER_CONFIG = "application/vnd.docker.container.image.v1+json"
DOCKER_LAYER_GZIP = "application/vnd.docker.image.rootfs.diff.tar.gzip"

Schema = type[msgspec.Struct]


class PlatformField(msgspec.Struct, omit_defaults=True):
    """The platform of an index's entry."""

    architecture: str = ""
    os: str = ""
    variant: str = ""


class Descriptor(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """A reference to a blob or manifest, with its type, digest and size."""

    media_type: str = ""
    digest: str = ""
    size: int = 0
    platform: PlatformField | None = None
    annotations: dict[str, str] | None = None
    urls: list[str] | None = None
    artifact_type: str = ""


class Manifest(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """A manifest or an index; `is_index` tells which."""

    schema_version: int = 0
    media_type: str = ""
    config: Descriptor | None = None
    layers: list[Descriptor] | None = None
    manifests: list[Descriptor] | None = None
    artifact_type: str = ""
    subject: Descriptor | None = None
    annotations: dict[str, str] | None = None

    @property
    def is_index(self) -> bool:
        """Whether this is an index."""
        return self.manifests is not None


def is_foreign_layer(layer: Descriptor) -> bool:
    """Tell whether a layer is non-distributable: clients fetch it from its URLs."""
    return re.fullmatch(r".*\.(nondistributable|foreign)\..*", layer.media_type) is not None


def define_descriptor_schema(*names: str, required: Collection[str] = ()) -> Schema:
    """Return a struct with these fields of `Descriptor`, in this order."""
    return _define_schema(Descriptor, names, required, {})


def define_manifest_schema(descriptor: Schema, *names: str) -> Schema:
    """Return a struct with these fields of `Manifest`, whose descriptors have a given schema."""
    single, several = descriptor | None, GenericAlias(list, descriptor) | None
    types = {"config": single, "subject": single, "layers": several, "manifests": several}
    return _define_schema(Manifest, names, (), types)


def _define_schema(
    model: Schema, names: Sequence[str], required: Collection[str], types: Mapping[str, Any]
) -> Schema:
    known = {field.name: field for field in msgspec.structs.fields(model)}
    fields = [
        (
            name,
            types.get(name, known[name].type),
            msgspec.NODEFAULT if name in required else known[name].default,
        )
        for name in names
    ]
    return msgspec.defstruct(
        model.__name__, fields, frozen=True, rename="camel", omit_defaults=True
    )


def convert_manifest(decoded: msgspec.Struct) -> Manifest:
    """Convert what was decoded with a manifest's schema to the model."""
    return msgspec.convert(decoded, Manifest, from_attributes=True)


def apply_schema(descriptor: Descriptor, schema: Schema) -> msgspec.Struct:
    """Convert a descriptor to what is encoded with a schema's members, in their order."""
    return msgspec.convert(descriptor, schema, from_attributes=True)
