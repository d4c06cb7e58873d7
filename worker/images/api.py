"""The values that callers exchange with the image store (`worker.images.store.ImageStore`)."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager

import msgspec

from proto.access.collections import ROOT
from proto.ids import ImageID
from proto.objects import HealthConfig

HINT_MARK = "; note: "
"""In the error of a pull, it begins the reason why this node's images were of no use."""


class ImageConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of an image for its containers (`config` in the OCI image configuration)."""

    entrypoint: tuple[str, ...] = ()
    cmd: tuple[str, ...] = ()
    env: tuple[str, ...] = ()
    working_dir: str = ""
    user: str = ""
    labels: Mapping[str, str] = {}
    exposed_ports: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()
    stop_signal: str = ""
    healthcheck: HealthConfig | None = None


class HistoryEntry(msgspec.Struct, frozen=True, kw_only=True):
    """One entry of an image's history."""

    created: float = 0.0
    created_by: str = ""
    comment: str = ""
    author: str = ""
    empty_layer: bool = False
    size_bytes: int = 0


class Image(msgspec.Struct, frozen=True, kw_only=True):
    """An image of this node.

    Attributes:
        id: the digest of the configuration blob, `sha256:<hex>`, as in Docker.
        repo_tags: the image's tags in their familiar form (`web:latest`), sorted.
        repo_digests: the digests in registries from which the image came or to which it was
            pushed, as `name@sha256:…`, sorted.
        diff_ids: the digests of the uncompressed layers, lowest first.
        layer_dirs: the directories with the unpacked layers, lowest first. They are the lower
            directories of an overlay mount.
        size_bytes: the size of all unpacked layers together.
        created: seconds since the epoch.
        parent: the image from which it was made on this node, as long as that exists; "" for none.
        pulled_tags: those of `repo_tags` that a pull has set. The others were loaded, imported,
            built or tagged on this node.
        collections: those that have it, as far as the caller may know, the nearest first.
    """

    id: ImageID
    repo_tags: tuple[str, ...] = ()
    repo_digests: tuple[str, ...] = ()
    config: ImageConfig = ImageConfig()
    architecture: str = ""
    os: str = ""
    variant: str = ""
    author: str = ""
    comment: str = ""
    created: float = 0.0
    diff_ids: tuple[str, ...] = ()
    layer_dirs: tuple[str, ...] = ()
    size_bytes: int = 0
    history: tuple[HistoryEntry, ...] = ()
    parent: ImageID = ImageID("")
    pulled_tags: tuple[str, ...] = ()
    collections: tuple[str, ...] = (ROOT,)


class TagCheck(msgspec.Struct, frozen=True, kw_only=True):
    """Makes a pull the check of a tag that this node has, whose caller can do without it.

    Attributes:
        connect_seconds: how long to wait for a connection. The request for the tag is not repeated.
        download_slot: entered only if the tag has moved, for the time of the download.
    """

    connect_seconds: float
    download_slot: AbstractAsyncContextManager[object]


class ProgressMessage(msgspec.Struct, frozen=True, kw_only=True):
    """One message of a pull, push or load, as the Engine API streams them."""

    status: str
    id: str = ""
    current: int = 0
    total: int = 0


class PushedManifest(msgspec.Struct, frozen=True, kw_only=True):
    """What a registry was given under a tag."""

    digest: str
    size_bytes: int


class Deletion(msgspec.Struct, frozen=True, kw_only=True):
    """One step of a removal: a reference that was `untagged`, or an image or layer `deleted`."""

    untagged: str = ""
    deleted: str = ""
    collection: str = ROOT
