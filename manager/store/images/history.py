"""Finds and forgets the missing images that only the history of services and stacks names. Pure."""

from __future__ import annotations

import re

from manager.store.images.copies import is_available, managers_of
from manager.store.tables import TABLES, View
from manager.store.transaction import Transaction
from proto.errors import ConflictError
from proto.images.imagestore import stored_digest
from proto.objects import ClusterImage, Service, ServiceSpecVersion, StackRevision
from proto.states import TaskState

_DIGEST = re.compile(r"[^@]*@(?:sha256:)?([0-9a-f]{12,64})")
_OTHER_USERS = tuple(
    position
    for position, table in enumerate(TABLES)
    if any(index.name == "image" for index in table.indexes)
    and table.kind not in {ClusterImage, Service, ServiceSpecVersion, StackRevision}
)


def is_only_in_history(view: View, digest: str) -> bool:
    """Tell whether nothing but a rollback could need an image, or an index that lists it."""
    for user in _with_indexes(view, digest):
        services = view.services.find("image", user)
        tasks = (
            task
            for version in view.spec_versions.find("image", user)
            for task in view.tasks.find("spec_version", version.id)
        )
        if (
            any(view.tables[position].count("image", user) for position in _OTHER_USERS)
            or any(stored_digest(service.spec.task.container) == user for service in services)
            # An update that is paused or under way still has tasks of the former version.
            or any(task.desired_state <= TaskState.RUNNING for task in tasks)
        ):
            return False
    return True


def _with_indexes(view: View, digest: str) -> list[str]:
    """Return a digest, and those of all indexes above it."""
    found = [digest]
    for member in found:
        found += sorted(set(view.images.find_ids("image", member)) - set(found))
    return found


def find_by_digest(view: View, text: str) -> ClusterImage | None:
    """Return the only image that NAME@DIGEST means; 12 digits of the digest are enough."""
    match = _DIGEST.fullmatch(text)
    if match is None:
        return None
    found = [image for image in view.images if image.id.startswith(f"sha256:{match[1]}")]
    return found[0] if len(found) == 1 else None


def forget_image(tx: Transaction, image: ClusterImage) -> None:
    """Delete the record of a missing image, and of the missing indexes that list it.

    Raises:
        ConflictError: the image is not missing, or something else than the history needs it.
    """
    managers, shown = managers_of(tx), image.id[:19]
    if image.leased_until or is_available(image, managers):
        raise ConflictError(
            f"image {shown} is not missing: remove its names, and it is deleted once no service "
            "or revision uses it"
        )
    if not is_only_in_history(tx, image.id):
        raise ConflictError(
            f"image {shown} is missing, but a name, a repository or a service still uses it: "
            "build or push it again, or remove these first"
        )
    for row in filter(None, map(tx.images.get, _with_indexes(tx, image.id))):
        if not is_available(row, managers):
            tx.delete(ClusterImage, row.id)
