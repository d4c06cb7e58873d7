"""This node's images as the caller of a request may use them.

Handlers take the image store from here, also for administrators, for whom a user's name must not
take the place of a registry's image.
"""

from __future__ import annotations

import msgspec
from aiohttp import web

from engine.gate.call import CALL
from engine.gate.policy import Resource
from engine.gate.rights import collection_for, rights_of, state_of
from engine.http.requests import backend_of, image_backend_of
from manager.access.actions import HOST_ACCESS
from manager.control.images.access import USE, check_name, image_access
from proto.access.collections import (
    COLLECTION_PARAMETER,
    ROOT,
    is_within,
    outermost,
    parse_collection,
)
from proto.access.imageaccess import ImageAccess
from proto.objects import Node
from worker.images.api import Image
from worker.images.store import ImageStore

replace = msgspec.structs.replace


def _this_node(request: web.Request) -> Node | None:
    view = state_of(request)
    return None if view is None else view.nodes.get(backend_of(request).node_id)


def _asked(request: web.Request) -> str:
    text = request.query.get(COLLECTION_PARAMETER, "")
    return text and parse_collection(text)


def images_with(request: web.Request, access: ImageAccess, *, for_use: bool = True) -> ImageStore:
    """Return the node's images for a request with these rights; see `ImageStore.within`."""
    images = image_backend_of(request).images
    # The store of a backend need not know collections.
    if access.is_full and not getattr(images, "has_collections", False):
        return images
    return images.within(access, for_use=for_use)


def access_in(
    request: web.Request, collection: str, action: str = USE, node: Node | None = None
) -> ImageAccess:
    """Return the caller's rights on behalf of a collection, by default on this node."""
    rights = rights_of(request)
    if (mandate := request[CALL].mandate) is not None:
        has_host_access = mandate.may_schedule and rights.allows(HOST_ACCESS, collection)
        return replace(image_access(rights, collection, action), has_host_access=has_host_access)
    node = None if rights.is_admin else node or _this_node(request)
    return image_access(rights, collection, action, node)


def reading_access(request: web.Request, action: str) -> ImageAccess:
    """Return the rights of a request that adds no image, and reads those with `action`."""
    rights = rights_of(request)
    access = access_in(request, _asked(request) or rights.default_collection or ROOT, action)
    hosts = rights.collections(HOST_ACCESS)
    has_host_access = any(access_in(request, path).has_host_access for path in hosts)
    return replace(access, has_host_access=has_host_access)


def visible_images(request: web.Request, action: str = "image.list") -> ImageStore:
    """Return the images on which the caller has an action; with `?collection=` only those in it."""
    access = reading_access(request, action)
    if asked := _asked(request):
        below = (path for path in access.subtrees if is_within(path, asked))
        access = replace(access, subtrees=(asked,) if access.reaches(asked) else tuple(below))
    return images_with(request, access, for_use=False)


def writing_access(request: web.Request, action: str, *, reads: str = USE) -> ImageAccess:
    """Return the rights of a request that adds an image or a name.

    Args:
        request: it names the collection, unless that is the caller's default.
        action: what the caller needs on that collection.
        reads: what the caller needs on the images from which the new one is made.
    """
    return access_in(request, collection_for(request, action), reads)


def check_store_name(request: web.Request, access: ImageAccess, name: str) -> None:
    """Refuse a name for an image of this node that is taken in the cluster's store."""
    if not access.is_admin and (view := state_of(request)) is not None:
        check_name(view, access, name)


def image_for_container(
    request: web.Request, reference: str, collection: str, platform: str = ""
) -> Image:
    """Return the image from which the caller creates a container in a collection.

    Raises:
        NotFoundError: the image does not exist, may not be used, or is for another platform.
    """
    images = images_with(request, access_in(request, collection))
    if platform:
        images.check_platform(reference, platform)
    return images.resolve(reference)


async def image_lookup(request: web.Request, reference: str, action: str) -> Resource:
    """Find an image for the gate: the one that the handler will act on, or else any known one."""
    access, rights = reading_access(request, action), rights_of(request)
    if not rights.is_admin and not images_with(request, access).has(reference):
        known = outermost(path for path in rights.inherited if rights.knows("image", path))
        access = replace(access, subtrees=known)
    image = images_with(request, access, for_use=False).resolve(reference)
    return Resource("image", image.id, reference, image.config.labels, image.collections[0])
