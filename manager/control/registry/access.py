"""Who may read a repository, push to it, or create it. Pure.

Only grants on its collection give rights. Its owner only decides who may take the name.
"""

from __future__ import annotations

from manager.access.places import checked_collection, own_collection
from manager.access.resolve import actions_of
from manager.access.rights import Rights
from manager.store.images.repositories import collections_with
from manager.store.tables import View
from proto.access.collections import outermost
from proto.errors import ConflictError, DeniedError, InvalidError, NotFoundError
from proto.images.references import has_host
from proto.images.registry import Destination, check_repository_name
from proto.objects import Account, ClusterImage, Group, Repository
from proto.text import printable

PULL, PUSH, DELETE, CREATE = "repo.pull", "repo.push", "repo.delete", "repo.create"


def no_such_repository(name: str) -> NotFoundError:
    """Return the error for a repository that does not exist, or is hidden."""
    return NotFoundError("repository", name, f"No such repository: {printable(name, 250)}")


def knows(rights: Rights, repository: Repository) -> bool:
    """Tell whether a repository exists for a caller."""
    return repository.is_public or rights.knows("repo", repository.collection)


def find_repository(view: View, rights: Rights, name: str, action: str = "") -> Repository:
    """Return a repository on which a caller has an action."""
    repository = view.repositories.get(name)
    if repository is None or not knows(rights, repository):
        raise no_such_repository(name)
    if action:
        rights.require(action, repository.collection, f"repository {name}")
    return repository


def _may_read_in(rights: Rights, collection: str) -> bool:
    # No client can push without asking which blobs are there.
    return rights.allows(PULL, collection) or rights.allows(PUSH, collection)


def readable_collections(view: View, rights: Rights, name: str) -> set[str]:
    """Return the collections whose content a caller may pull under a name; none if it is hidden.

    Built images without a repository may be in several.
    """
    if (repository := view.repositories.get(name)) is not None:
        is_readable = repository.is_public or _may_read_in(rights, repository.collection)
        return {repository.collection} if is_readable else set()
    return {path for path in built_collections(view, name) if _may_read_in(rights, path)}


def may_read(view: View, readable: set[str], name: str, image: ClusterImage) -> bool:
    """Tell whether a repository has a manifest for a caller with these `readable_collections`."""
    return not readable.isdisjoint(collections_with(view, name, image))


def built_collections(view: View, name: str) -> set[str]:
    """Return the collections of the tags of a name."""
    return {tag.collection for tag in view.image_tags.find("repository", name)}


def destination(view: View, rights: Rights, name: str) -> Destination:
    """Decide whether a caller may push to a repository, which the push creates if necessary.

    Raises:
        SwarmError: the caller may not.
    """
    repository = view.repositories.get(name)
    if repository is None or not knows(rights, repository):
        # A hidden repository gets the same answers as one that does not exist, up to its name.
        repository = new_repository(view, rights, name)
    rights.require(PUSH, repository.collection, f"repository {name}")
    return Destination(
        name=name,
        collection=repository.collection,
        owner_id=repository.owner_id,
        is_new=name not in view.repositories,
        may_overwrite=rights.allows(DELETE, repository.collection),
        is_admin=rights.is_admin,
        actor=rights.name,
    )


def new_repository(view: View, rights: Rights, name: str, collection: str = "") -> Repository:
    """Return the row that a caller may create under a name; it adopts the images built under it.

    Raises:
        SwarmError: the name is invalid, taken or another's, or the caller lacks the collection.
    """
    check_repository_name(name)
    if has_host(name):
        raise InvalidError(f"invalid repository name {name}: its first part looks like a host")
    built, owner = built_collections(view, name), _owner_of(view, name)
    is_builder = bool(built) and all(rights.allows(CREATE, path) for path in built)
    if owner is not None:
        if not rights.is_admin and owner.id not in rights.subjects:
            raise _foreign(rights, name)
    elif not is_builder and not rights.is_admin:
        raise _foreign(rights, name)
    elif not is_builder and "/" in name:
        raise InvalidError(
            f"cannot create repository {name}: there is no user or organization "
            f"{name.partition('/')[0]}; create one with swarm org create"
        )
    if name in view.repositories or (built and not is_builder):
        raise ConflictError(f"the repository name {name} is taken")
    wanted = collection or min(built, default="") or _default_collection(view, rights, owner)
    path = checked_collection(view, rights, wanted, CREATE)
    if others := sorted(built - {path}):
        raise ConflictError(
            f"cannot create repository {name} in {path}: the cluster's store has images of this "
            f"name in {others[0]}; move them with swarm image move, or remove them"
        )
    return Repository(id=name, owner_id="" if owner is None else owner.id, collection=path)


def _foreign(rights: Rights, name: str) -> DeniedError:
    return DeniedError(
        f"access denied: {printable(rights.name)} has no access to a repository {name}, and can "
        "create repositories only under their own name or that of their organizations"
    )


def _owner_of(view: View, name: str) -> Account | Group | None:
    first, slash, _ = name.partition("/")
    named: tuple[Account | Group, ...] = (
        *view.accounts.find("name", first),
        *view.groups.find("name", first),
    )
    return named[0] if slash and named else None


def _default_collection(view: View, rights: Rights, owner: Account | Group | None) -> str:
    """Return a user's own collection, or the only one to which an organization's teams may push."""
    if owner is None:
        return ""
    if isinstance(owner, Account):
        own = own_collection(owner)
        return own if own and rights.allows(CREATE, own) else ""
    subjects = (owner.id, *view.groups.find_ids("organization_id", owner.id))
    paths = outermost(
        grant.collection
        for subject_id in subjects
        for grant in view.grants.find("subject_id", subject_id)
        if PUSH in actions_of(view, grant.role_id) and rights.allows(CREATE, grant.collection)
    )
    if len(paths) > 1 and rights.default_collection not in paths:
        raise InvalidError(
            f"organization {owner.name} works in several collections, such as {paths[0]} and "
            f"{paths[1]}: choose one with swarm repo create --collection"
        )
    return paths[0] if len(paths) == 1 else ""
