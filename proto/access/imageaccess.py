"""What a request, a build or a task may do with images, on any node. Pure.

Being allowed to use an image is not enough for its *name* to count. Anybody can call an image
`nginx:latest`, and an administrator may use everything, so a user's name would otherwise replace
the registry's image for everybody above that user.
"""

from __future__ import annotations

import msgspec

from proto.access.collections import ROOT, is_within, is_within_any
from proto.errors import ConflictError, NotFoundError


class ImageAccess(msgspec.Struct, frozen=True, kw_only=True):
    """The rights of one operation.

    Attributes:
        collection: the collection on whose behalf it runs, which gets its images and names.
        subtrees: the collections whose images it may read, each with those below it.
        is_admin: whether it may take names from other collections, and its names count everywhere.
        may_replace: whether it may give a name of its collection to another image.
        has_host_access: whether it may use the node's own addresses and registry credentials.
        replaceable: the subtrees from which it may take a name into its collection.
        pushable: the subtrees to whose repositories it may add tags.
        overwritable: those in whose repositories it may also move them.
        actor: who does it, for webhooks.
        granted: names that the cluster's store lets it set, which outranks a node's copies.
    """

    collection: str
    subtrees: tuple[str, ...]
    is_admin: bool = False
    may_replace: bool = False
    has_host_access: bool = False
    replaceable: tuple[str, ...] = ()
    pushable: tuple[str, ...] = ()
    overwritable: tuple[str, ...] = ()
    actor: str = ""
    granted: tuple[str, ...] = ()

    @property
    def is_full(self) -> bool:
        """Whether it is `FULL_ACCESS`, whoever acts."""
        return msgspec.structs.replace(self, actor="") == FULL_ACCESS

    @property
    def reaches_all(self) -> bool:
        """Whether no image is hidden from it."""
        return ROOT in self.subtrees

    def reaches(self, collection: str) -> bool:
        """Tell whether it may read the images of a collection."""
        return is_within_any(collection, self.subtrees)

    def only_own(self) -> ImageAccess:
        """Return the rights for the next step with an image that the operation has just added."""
        return msgspec.structs.replace(self, subtrees=(self.collection,))

    def trusts(self, collection: str, *, is_set_by_admin: bool = False) -> bool:
        """Tell whether a name of a collection stands for its image when something is run or built.

        It does in that collection and below it, for those with a grant on exactly that collection,
        and, if an administrator has set it, for all who may use the image.
        """
        return self.reaches(collection) and (
            is_set_by_admin or is_within(self.collection, collection) or collection in self.subtrees
        )

    def check_overwrite(self, name: str, owner: str) -> None:
        """Refuse to set a name that the collection `owner` has given to another image."""
        if self.is_admin or (owner == self.collection and self.may_replace):
            return
        if name in self.granted or is_within_any(owner, self.replaceable):
            return
        if not self.reaches(owner):
            raise ConflictError(f"the image name {name} is taken: choose another")
        if owner == self.collection:
            raise ConflictError(
                f"the image name {name} is taken: replacing an image needs the permissions "
                f"image.remove and image.unpublish on collection {owner}"
            )
        raise ConflictError(
            f"the image name {name} is taken in collection {owner}: choose another name, or that "
            "collection"
        )

    def check_push(self, name: str, owner: str) -> None:
        """Refuse to set a name in a repository of the collection `owner`, without that right."""
        if self.is_admin or is_within_any(owner, self.pushable):
            return
        if not self.reaches(owner):
            raise ConflictError(f"the image name {name} is taken: choose another")
        raise ConflictError(
            f"the image name {name} is in a repository: setting it needs the permission repo.push "
            f"on collection {owner}"
        )

    def may_overwrite_in(self, owner: str) -> bool:
        """Tell whether it may move the tags of a repository in the collection `owner`."""
        return self.is_admin or is_within_any(owner, self.overwritable)

    def untrusted(self, name: str, owner: str) -> NotFoundError:
        """Return the error for a name that it can see in the collection `owner`, but not trust."""
        return NotFoundError(
            "image",
            name,
            f"No such image: {name} (in collection {self.collection}); the image of this name in "
            f"collection {owner} is used only there, or by its ID",
        )


FULL_ACCESS = ImageAccess(
    collection=ROOT, subtrees=(ROOT,), is_admin=True, may_replace=True, has_host_access=True
)
"""That of an administrator who names no collection, and of all in a cluster without users."""
