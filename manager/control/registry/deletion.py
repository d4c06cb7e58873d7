"""Deletes tags and manifests. Pure.

Nothing here touches a blob. An image stays in the store while a service, a kept version or a
revision uses it, and `manager/control/images` collects it afterwards.
"""

from __future__ import annotations

from manager.access.rights import Rights
from manager.control.registry.contents import immutable_error, is_immutable
from manager.control.registry.deliveries import announce
from manager.control.registry.releases import release, release_dependents
from manager.store import Transaction, View
from manager.store.images.repositories import subject_of_tag, tags_of
from proto.errors import ConflictError
from proto.objects import ExpiredName, ImageTag, Repository, RepositoryManifest, content_id


def check_unpublish(view: View, rights: Rights, tag: ImageTag) -> None:
    """Refuse the removal of a name from the store, unless the caller may do that."""
    rights.require("image.unpublish", tag.collection, f"image {tag.id}")
    if (repository := view.repositories.get(tag.repository)) is not None:
        rights.require("repo.delete", tag.collection, f"image {tag.id}")
        if is_immutable(repository, tag.tag):
            raise immutable_error(tag)


def delete_tag(tx: Transaction, tag: ImageTag, actor: str) -> None:
    """Delete a tag. Its manifest follows, unless something else in the repository needs it."""
    repository = tx.repositories.get(tag.repository)
    if repository is not None and is_immutable(repository, tag.tag):
        raise immutable_error(tag)
    tx.delete(ImageTag, tag.id)
    if tag.id in tx.table(ExpiredName):  # It was set again since.
        tx.delete(ExpiredName, tag.id)
    if repository is None:
        return
    announce(tx, repository, "delete", tag.tag, tag.digest, actor=actor)
    release(tx, repository.id, tag.digest)


def delete_manifest(tx: Transaction, name: str, digest: str, actor: str) -> None:
    """Delete a manifest with its tags.

    Raises:
        ConflictError: a tag of it is immutable, or an index with a tag lists it.
    """
    tx.allow_parts()
    repository, tags = tx.repositories.get(name), tags_of(tx, name, digest)
    if repository is not None or not tags:
        _check_not_protected(tx, repository or Repository(name), digest)
    for tag in tags:
        delete_tag(tx, tag, actor)
    if repository is not None and (row_id := content_id(name, digest)) in tx.manifests:
        tx.delete(RepositoryManifest, row_id)
        if not tags:
            announce(tx, repository, "delete", "", digest, actor=actor)
        release_dependents(tx, name, digest)


def _check_not_protected(view: View, repository: Repository, digest: str) -> None:
    seen, waiting = {digest}, [digest]
    tags: list[ImageTag] = []
    while waiting:
        for index in sorted(set(view.images.find_ids("image", waiting.pop())) - seen):
            tags += tags_of(view, repository.id, index)
            seen.add(index)
            waiting.append(index)
    for tag in tags:
        if is_immutable(repository, tag.tag):
            raise ConflictError(f"{digest} is a part of the immutable tag {tag.id}")
    for tag in tags:
        if not subject_of_tag(tag.tag):  # Otherwise the index only lists referrers.
            raise ConflictError(
                f"{digest} is a part of the tag {tag.id}, which could no longer be pulled: delete "
                "that tag first"
            )
