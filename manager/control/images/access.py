"""Who may use the images of the cluster's store, and set its names. Pure.

A name belongs to one collection. An image belongs to each that has published it, also after the
name has moved on, because services and their rollbacks refer to it by its digest.
"""

from __future__ import annotations

from manager.access.actions import HOST_ACCESS
from manager.access.rights import Rights, denial
from manager.store.images.repositories import is_public
from manager.store.tables import View
from proto.access.collections import PRIVATE, ROOT, is_within, outermost
from proto.access.imageaccess import ImageAccess
from proto.errors import DeniedError
from proto.images.imagestore import stored_digest
from proto.images.storenames import claimed_name
from proto.objects import ClusterImage, ContainerSpec, Node
from proto.text import printable

USE = "image.use"


def image_access(
    rights: Rights, collection: str, action: str = USE, node: Node | None = None
) -> ImageAccess:
    """Return a caller's rights for an operation on behalf of a collection.

    Args:
        rights: the caller's.
        collection: where new images and names go.
        action: what the operation does with the images that it reads.
        node: where it runs. Access to that node takes the right to place workloads there, too.
    """
    may_reach_node = rights.is_admin or (node is not None and rights.may_schedule(node))
    return ImageAccess(
        collection=collection,
        subtrees=rights.collections(action),
        is_admin=rights.is_admin,
        may_replace=_may_replace(rights, collection),
        has_host_access=may_reach_node and rights.allows(HOST_ACCESS, collection),
        replaceable=_replaceable(rights, collection),
        pushable=() if rights.is_admin else rights.collections("repo.push"),
        overwritable=() if rights.is_admin else rights.collections("repo.delete"),
        actor=rights.name,
    )


def _replaceable(rights: Rights, collection: str) -> tuple[str, ...]:
    """Return the subtrees from which a name may be taken into a collection.

    A build that forgets `--collection` must not take a team's name into a private collection.
    """
    paths = [path for path in rights.inherited if _may_replace(rights, path)]
    is_private = is_within(collection, PRIVATE)
    return outermost(path for path in paths if not is_private or is_within(path, PRIVATE))


def _may_replace(rights: Rights, collection: str) -> bool:
    return all(rights.allows(action, collection) for action in ("image.remove", "image.unpublish"))


def collections_of(image: ClusterImage) -> tuple[str, ...]:
    """Return the collections that an image of the store belongs to."""
    return image.collections or (ROOT,)


def check_name(view: View, access: ImageAccess, text: str) -> None:
    """Refuse a name that the store has, unless the caller may give it to another image."""
    name = claimed_name(text)
    if (repository := view.repositories.get(name.rpartition(":")[0])) is not None:
        access.check_push(name, repository.collection)
    elif (tag := view.image_tags.get(name)) is not None:
        access.check_overwrite(tag.id, tag.collection)
    else:
        check_owner(view, access, name)


def check_owner(view: View, access: ImageAccess, name: str) -> None:
    """Refuse a new name below that of another user or organization, as a push does.

    A name that has a repository, or tags in the caller's collection, is not new.
    """
    repository = name.rpartition(":")[0]
    first, slash, _ = repository.partition("/")
    if access.is_admin or not slash or repository in view.repositories:
        return
    owners = {*view.accounts.find_ids("name", first), *view.groups.find_ids("name", first)}
    tags = view.image_tags.find("repository", repository)
    if not owners or any(tag.collection == access.collection for tag in tags):
        return
    from manager.access.resolve import subjects_of  # noqa: PLC0415 -- only with users

    callers = view.accounts.find_ids("name", access.actor)
    if all(owners.isdisjoint(subjects_of(view, caller)) for caller in callers):
        raise DeniedError(
            f"access denied: the image name {repository} belongs to {first}: choose another, or "
            f"have {first} or an administrator run swarm repo create {repository}"
        )


def check_image_use(view: View, rights: Rights, container_spec: ContainerSpec) -> None:
    """Deny a task template whose image is in the store, unless the caller may use that image.

    Nodes fetch such an image without further checks. They decide about all others themselves.
    """
    digest = stored_digest(container_spec)
    if not digest or rights.is_admin:
        return
    image = view.images.get(digest)
    is_allowed = image is not None and (
        any(rights.allows(USE, path) for path in collections_of(image)) or is_public(view, image)
    )
    if not is_allowed:
        name = printable(container_spec.image.partition("@")[0], 300)
        raise denial(rights.name, USE, f"image {name}")
