"""Who uses the images of the store, who may read them, and which are garbage. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from manager.store.images.repositories import blob_in
from manager.store.tables import TABLES, View
from manager.store.volumes.replicated.rows import list_arriving_versions
from proto.ids import NodeID
from proto.images.imagestore import stored_digest
from proto.objects import ClusterImage, ImageTag, spec_version_id
from proto.states import TaskState

GRACE_SECONDS = 15.0
"""How long an unused image is kept: a client may have resolved its name just before that moved."""

_USERS = sorted(
    (i for i, table in enumerate(TABLES) if any(index.name == "image" for index in table.indexes)),
    key=lambda i: TABLES[i].kind is not ImageTag,  # Most images have a name.
)


def is_used(view: View, image: ClusterImage, now: float) -> bool:
    """Tell whether an upload needs an image, or a row such as a name, a service or an index."""
    tables = view.tables
    return image.leased_until > now or any(tables[i].count("image", image.id) for i in _USERS)


def unused_since(view: View, known: Mapping[str, float], now: float) -> dict[str, float]:
    """Return since when each unused image has been so; `known` is the previous result."""
    return {
        image.id: min(now, max(known.get(image.id, now), image.updated_at))
        for image in view.images
        if not is_used(view, image, now)
    }


def garbage(since: Mapping[str, float], now: float) -> list[str]:
    """Return the digests of the images that have been unused for the grace period."""
    return sorted(digest for digest, began in since.items() if now - began >= GRACE_SECONDS)


def may_read(view: View, node_id: NodeID, image_digest: str, blob_digest: str) -> bool:
    """Tell whether a blob belongs to the image of a task that a node is to run."""
    image = view.images.get(image_digest)
    if image is None or blob_in(view, image, blob_digest) is None:
        return False
    for task in view.tasks.find("node_id", node_id):
        if task.desired_state <= TaskState.COMPLETE and task.status.state <= TaskState.RUNNING:
            row = view.spec_versions.get(spec_version_id(task.service_id, task.spec_version))
            if row is not None and stored_digest(row.spec.task.container) == image_digest:
                return True
    arriving = filter(None, map(view.spec_versions.get, list_arriving_versions(view, node_id)))
    return any(stored_digest(row.spec.task.container) == image_digest for row in arriving)


def nodes_with_tasks(view: View, digest: str) -> frozenset[NodeID]:
    """Return the nodes that have or had a task of an image, and so probably have the image."""
    return frozenset(
        task.node_id
        for row in view.spec_versions.find("image", digest)
        for task in view.tasks.find("spec_version", row.id)
        if task.node_id
    )
