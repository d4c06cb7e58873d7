"""Puts an image into the cluster's store, from a manager.

1. This manager stores the blobs, and has the leader create the image with a lease.
2. The other managers see the image, fetch it as they do any missing copy, and report that.
   With a bucket, this manager uploads it there instead.
3. When a majority or the bucket has it, the leader sets the name.

If a step fails, the lease ends and the image is collected.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING
from urllib.parse import quote, urlencode

import msgspec

from manager.control.images.access import check_name, check_owner
from manager.control.images.control import LEASE_SECONDS
from manager.controllers.images.copies import Copies
from manager.controllers.images.peers import NO_QUORUM, Peers
from manager.store import View
from manager.store.images.bucket import active_storage
from manager.store.images.copies import copies_of, is_durable, is_hopeless, managers_of
from proto.access.collections import ROOT
from proto.access.imageaccess import FULL_ACCESS, ImageAccess
from proto.errors import (
    InvalidError,
    NotFoundError,
    PreconditionError,
    ResourceExhaustedError,
    UnavailableError,
)
from proto.ids import NodeID
from proto.images.imagestore import Export, Publication, SetName, Upload
from proto.images.references import is_digest
from proto.objects import ClusterImage
from proto.system.waiting import until_first
from worker.images.blobs.exchange import export
from worker.images.blobs.transfer import Peer, read_all, request
from worker.images.formats import manifests
from worker.images.formats.config import digest_of
from worker.images.store import ImageStore

if TYPE_CHECKING:
    from manager.controllers.host import Manager

COPY_SECONDS_MIN = 30.0
COPY_BYTES_PER_SECOND_MIN = 1 << 20
"""Publishing waits for other managers for `COPY_SECONDS_MIN` plus the time at this rate."""

_LOOK_SECONDS = 0.1


class Publisher:
    """Publishes images through this manager."""

    def __init__(
        self,
        manager: Manager,
        images: ImageStore,
        copies: Copies,
        peers: Peers,
        access: ImageAccess = FULL_ACCESS,
    ) -> None:
        """Keep the parts; `access` has the rights of the caller."""
        self._access = access
        self._manager = manager
        self._images = images.within(access)
        self._copies = copies
        self._peers = peers

    async def publish(self, name: str, node_id: NodeID | None) -> Publication:
        """Publish the image that has this name on another node, or with None on this one.

        Raises:
            SwarmError: the image has stayed local, for the reason in the message.
        """
        if node_id is None:
            content, sources = self._images.content, None
            exported = await export(content, self._images.resolve(name))
        else:
            sources = [self._peers.node(self._manager, node_id)]
            exported = await export_of(sources[0], name, self._access)
        return await self.publish_export(name, exported, sources)

    async def publish_export(
        self, name: str, exported: Export, sources: list[Peer] | None = None
    ) -> Publication:
        """Publish an image whose blobs this node or `sources` have, or an index."""
        view = self._manager.store.view()
        image = _known_version(view, exported.image) or exported.image
        tag, collection = view.image_tags.get(name), self._access.collection
        if tag is None:
            check_owner(view, self._access, name)
        elif (tag.digest, tag.collection) != (image.id, collection):
            check_name(view, self._access, name)  # The leader decides; this saves the upload.
        if is_durable(image, managers_of(view)):
            # If that has changed meanwhile, the image is uploaded again.
            with contextlib.suppress(NotFoundError, PreconditionError):
                return await self._named(name, image)
        with self._copies.directory.lease(blob.digest for blob in image.blobs):
            if image.id == exported.image.id:
                await self._copies.add_bytes(image.blobs[0], exported.manifest)
            await self._store_here(image, sources)
            owners = () if collection == ROOT else (collection,)
            await replicate(
                self._manager,
                self._peers,
                msgspec.structs.replace(image, name=name, collections=owners),
                self._copies,
            )
            return await self._named(name, image)

    async def _store_here(self, image: ClusterImage, sources: list[Peer] | None) -> None:
        # A blob that was recorded here may have been lost since the last look.
        await self._copies.directory.scan()
        managers = self._peers.managers(lambda node_id: node_id in image.holders)
        try:
            await self._copies.ensure_all(self._manager, image, [*(sources or ()), *managers])
        except UnavailableError as error:
            if sources:
                raise
            raise UnavailableError(
                f"this node's copy of it is damaged or was removed, and {error.message}: remove "
                "all images with that layer from this node, run swarm builder prune --all, and "
                "build or load the image again"
            ) from error

    async def _named(self, name: str, image: ClusterImage) -> Publication:
        copies = await self._peers.tell_leader(self._manager, SetName(name, image.id, self._access))
        row = self._manager.store.view().images.get(image.id)
        is_in_bucket = row is not None and row.is_in_bucket
        return Publication(name=name, digest=image.id, copies=0 if is_in_bucket else copies)


async def replicate(
    manager: Manager, peers: Peers, image: ClusterImage, copies: Copies | None = None
) -> None:
    """Renew the lease of an image until the bucket, or else a majority of the managers, has it.

    With a bucket, `copies` needs only the blobs that are not there yet.
    """
    now, store = asyncio.get_running_loop().time, manager.store
    deadline = now() + COPY_SECONDS_MIN + image.size_bytes / COPY_BYTES_PER_SECOND_MIN
    renew_at, former = now(), store.view().images.get(image.id)
    while True:
        if now() >= renew_at:
            await peers.tell_leader(manager, Upload(image))
            renew_at = now() + LEASE_SECONDS / 3
        view = store.view()
        row, managers = view.images.get(image.id), managers_of(view)
        if row is not None and row is not former:  # This manager has applied the upload.
            if copies is not None and active_storage(view) is not None and not row.is_in_bucket:
                # If the settings change meanwhile, the next round goes by the new ones.
                with contextlib.suppress(PreconditionError):
                    await until_first(
                        copies.bucket.store(manager, image.id), _keep_lease(manager, peers, image)
                    )
                    await _applied(manager, image.id)
                    return
                deadline = max(deadline, now() + COPY_SECONDS_MIN)
            elif copies is not None and not row.is_in_bucket and not copies.has_all(image):
                # The caller has counted on a bucket that the cluster is leaving.
                await until_first(
                    copies.ensure_all(manager, image), _keep_lease(manager, peers, image)
                )
            elif is_durable(row, managers):
                return
            if is_hopeless(row, managers):
                raise ResourceExhaustedError(_problems_of(view, row))
        if manager.is_majority_lost:
            raise UnavailableError(NO_QUORUM)
        if now() >= deadline:
            raise UnavailableError(
                f"only {copies_of(row or image, managers)} of {len(managers)} managers have "
                "fetched it in time: see swarm doctor and the managers' logs"
            )
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_LOOK_SECONDS):
                await store.row_changed(image.id)


async def _keep_lease(manager: Manager, peers: Peers, image: ClusterImage) -> None:
    while True:
        await asyncio.sleep(LEASE_SECONDS / 3)
        await peers.tell_leader(manager, Upload(image))


async def _applied(manager: Manager, digest: str) -> None:
    """Wait until this manager's state has the upload that the leader has just recorded."""
    row = manager.store.view().images.get(digest)
    if row is None or not row.is_in_bucket:
        await manager.store.read_barrier()


def _known_version(view: View, new: ClusterImage) -> ClusterImage | None:
    """Return the same image if the store has it, perhaps with layers that are compressed otherwise.

    A push compresses the layers of a node's image. That must not give it a new digest here.
    """
    if new.kind:
        return view.images.get(new.id)
    same = view.images.find("image_id", new.image_id)
    found = [row for row in same if row.holders or row.is_in_bucket]
    rows = [row for row in found if (row.id == new.id or not row.is_pushed)]
    return min(rows, key=lambda row: (row.created_at, row.id), default=None)


def _problems_of(view: View, image: ClusterImage) -> str:
    problems = (
        f"{node.name if (node := view.nodes.get(node_id)) else node_id}: {problem}"
        for node_id, problem in sorted(image.problems.items())
    )
    return f"too few managers can store it ({'; '.join(problems)})"


async def export_of(peer: Peer, name: str, access: ImageAccess = FULL_ACCESS) -> Export:
    """Ask another node for the description of one of its images."""
    query = urlencode({"name": name, "access": msgspec.json.encode(access)}, quote_via=quote)
    body = await request(peer, "GET", f"/export?{query}", read_all)
    try:
        exported = msgspec.msgpack.decode(body, type=Export)
    except msgspec.MsgspecError as error:
        raise InvalidError(f"{peer.name} has sent an invalid description: {error}") from error
    image = exported.image
    is_valid = all(is_digest(blob.digest) and blob.size >= 0 for blob in image.blobs)
    digests = [blob.digest for blob in image.blobs]
    if (
        not is_valid
        or digests[:2] != [image.id, image.image_id]
        or digests != _digests_in(exported.manifest, name)
    ):
        raise InvalidError(f"{peer.name} has sent an invalid description of {name}")
    return Export(
        msgspec.structs.replace(
            image,
            holders=(),
            problems={},
            collections=(),
            kind="",
            children=(),
            subject="",
            generations=(),
        ),
        exported.manifest,
    )


def _digests_in(manifest: bytes, name: str) -> list[str]:
    """Return the blobs of a manifest. A row with others would pass for another image."""
    parts = manifests.image_manifest(manifests.parse_manifest(manifest, name), name)
    blobs = (digest_of(manifest), parts.config.digest, *(layer.digest for layer in parts.layers))
    return list(dict.fromkeys(blobs))
