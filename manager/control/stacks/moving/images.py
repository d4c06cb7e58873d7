"""Gives a stack's images in the cluster's store, and their names, to its new collection."""

from __future__ import annotations

from msgspec.structs import replace

from manager.access.caller import rights_in
from manager.control.images.access import USE, collections_of
from manager.control.registry.repositories import update_repository
from manager.control.stacks.moving.move import Move
from manager.store import Transaction, View
from manager.store.images.repositories import members, split_name, with_collection
from proto.images.imagestore import stored_digest
from proto.objects import ImageTag, ServiceSpec


def move_images(tx: Transaction, move: Move) -> None:
    """Move the names that only the stack uses; the target may run all its versions by digest."""
    rights = rights_in(tx)
    shared = {_name_image(tx, service.spec) for service in move.list_outsiders(tx)}
    digests = {stored_digest(spec.task.container) for spec in move.specs}
    for tag in _list_tags(tx, move):
        if (repository := tx.repositories.get(tag.repository)) is not None:
            if any(name.rpartition(":")[0] == repository.id for name in shared):
                move.note_shared("image", tag.id, tag.collection)
            elif repository.collection != move.target:
                update_repository(tx, repository.id, move.target, {})
                move.moved.append(f"repository {repository.id}")
        elif tag.id in shared:
            move.note_shared("image", tag.id, tag.collection)
        else:
            rights.require("image.unpublish", tag.collection, f"image {tag.id}")
            rights.require("image.publish", move.target)
            # An administrator's name counts for all who see it, and a user must not spread that.
            is_set_by_user = tag.is_set_by_user or not rights.is_admin
            tx.update(replace(tag, collection=move.target, is_set_by_user=is_set_by_user))
            digests.add(tag.digest)
            move.moved.append(f"image {tag.id}")
    for image in filter(None, map(tx.images.get, sorted(digests))):
        paths = collections_of(image)
        if any(rights.allows(USE, path) for path in paths):
            for member in list(members(tx, image)):
                # An index takes along only the images that it has given access to.
                if not set(paths).isdisjoint(collections_of(member)):
                    tx.update(with_collection(member, move.target))


def _name_image(view: View, spec: ServiceSpec) -> str:
    """Return the name that the store would have for a spec's image; "" for another registry's."""
    parts = split_name(view, spec.task.container.image)
    return "" if parts is None else f"{parts[0]}:{parts[1]}"


def _list_tags(view: View, move: Move) -> list[ImageTag]:
    """Return the names in its specs, and those of builds, which are named after services."""
    names = {_name_image(view, spec) for spec in move.specs}
    for repository in {spec.name.lower() for spec in move.specs}:
        names.update(view.image_tags.find_ids("repository", repository))
    tags = filter(None, map(view.image_tags.get, sorted(names)))
    return [tag for tag in tags if tag.collection in move.sources]
