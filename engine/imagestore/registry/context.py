"""The repository that a request names, and what its caller may read or write there."""

from __future__ import annotations

from typing import NamedTuple

from aiohttp import web

from engine.gate.call import CALL
from engine.gate.rights import rights_of
from engine.http.requests import BACKEND
from engine.imagestore.registry.errors import coded
from engine.imagestore.registry.tokens import Claims, scope_of
from engine.interfaces.storedblobs import StoredBlobs
from manager.control.registry.access import (
    destination,
    may_read,
    no_such_repository,
    readable_collections,
)
from manager.store import View
from manager.store.images.repositories import find_manifest, images_with_blob, repository_name
from proto.errors import InvalidError
from proto.images.references import is_digest
from proto.images.registry import Destination, check_repository_name
from proto.objects import ApiToken, ClusterImage, ImageBlob, content_id
from proto.text import printable

PARENT_TOKEN: web.RequestKey[ApiToken] = web.RequestKey("parent token", ApiToken)
"""The API token or session from which the caller may derive tokens."""
READABLE_SCOPES: web.RequestKey[Claims] = web.RequestKey("registry claims", Claims)
"""The claims of the caller's registry token, if it has one."""


class Located(NamedTuple):
    """A blob of a repository, with the image to ask for it; `is_waiting` if no manifest has it."""

    image: ClusterImage
    blob: ImageBlob
    is_waiting: bool = False


class Readable(NamedTuple):
    """A repository as a caller sees it; see `readable_collections`."""

    view: View
    name: str
    collections: set[str]

    def manifest(self, reference: str) -> ClusterImage | None:
        """Return the manifest with a tag or digest."""
        if not is_digest(reference):
            tag = self.view.image_tags.get(f"{self.name}:{reference}")
            if tag is None or tag.collection not in self.collections:
                return None
        image = find_manifest(self.view, self.name, reference)
        return image if image and may_read(self.view, self.collections, self.name, image) else None

    def blob(self, digest: str) -> Located | None:
        """Return a configuration or layer of one of its manifests, or an uploaded blob."""
        for image in images_with_blob(self.view, self.name, digest):
            if may_read(self.view, self.collections, self.name, image):
                return Located(image, next(blob for blob in image.blobs if blob.digest == digest))
        row = self.view.uploads.get(content_id(self.name, digest))
        if row is None or not self.collections:
            return None
        blob = ImageBlob(digest=digest, size=row.size)
        return Located(ClusterImage(id=digest, blobs=(blob,), holders=(row.holder,)), blob, True)


def view_in(request: web.Request) -> View:
    """Return the cluster's state."""
    return request.app[BACKEND].control().view()


def files_in(request: web.Request) -> StoredBlobs:
    """Return this manager's blobs."""
    return request.app[BACKEND].cluster_images.files


def name_in(request: web.Request) -> str:
    """Return the name of the repository in the path."""
    try:
        check_repository_name(request.match_info["name"])
    except InvalidError as error:
        raise coded(request, "NAME_INVALID", error) from None
    return repository_name(request.match_info["name"])


def checked_digest(request: web.Request, text: str) -> str:
    """Return a digest that a client has sent."""
    if not is_digest(text):
        message = (
            f"invalid digest {printable(text, 150) or '(none)'}: use sha256:, and 64 hex digits"
        )
        raise coded(request, "DIGEST_INVALID", InvalidError(message))
    return text


def as_seen(request: web.Request, name: str) -> Readable:
    """Return what the caller may read of a repository, which may be nothing."""
    view, claims = view_in(request), request.get(READABLE_SCOPES)
    if claims is not None and not claims.covers(scope_of(name, is_write=False)):
        return Readable(view, name, set())
    return Readable(view, name, readable_collections(view, rights_of(request), name))


def readable(request: web.Request) -> Readable:
    """Return the repository in the path, with the same error for a hidden and a missing one."""
    found = as_seen(request, name_in(request))
    if not found.collections:
        if found.name in found.view.repositories:
            request[CALL].denial = "the caller may not see this object"
        raise no_such_repository(found.name)
    return found


def writable(request: web.Request) -> Destination:
    """Return the repository in the path if the caller may push to it."""
    view, name = view_in(request), name_in(request)
    try:
        return destination(view, rights_of(request), name)
    except InvalidError as error:
        raise coded(request, "NAME_INVALID", error) from None
