"""Makes a name of the cluster's store mean the same image on this manager.

A tag that the node lacks, or that it has published, follows the store. A tag that was only built,
loaded or pulled here is the user's own, and is never replaced.
"""

from __future__ import annotations

import msgspec
from aiohttp import web

from engine.gate.rights import state_of
from engine.http.requests import image_backend_of
from proto.access.collections import ROOT
from proto.access.imageaccess import ImageAccess
from proto.ids import ImageID
from proto.images.references import parse_tagged
from proto.images.storenames import store_name
from proto.objects import ImageTag
from worker.images import holdings
from worker.images import state as states
from worker.images.api import Image
from worker.images.state import StoreState
from worker.images.store import ImageStore


def follows_store(images: ImageStore, text: str, *, for_use: bool = True) -> bool:
    """Tell whether a reference means the store's image on this node, if the store has one."""
    whole = images.content.whole
    found = holdings.find(whole, images.content.access, text, for_use=for_use)
    if found is None:
        return True
    published = holdings.part(whole, found.collection).published_tags
    return found.name is not None and found.name.full() in published


async def sync_name(
    request: web.Request, text: str, access: ImageAccess, *, for_use: bool = True
) -> Image | None:
    """Fetch the store's image of a name and tag it here; None if the name means another image.

    Raises:
        SwarmError: the image cannot be fetched. An older one must not take its place.
    """
    view, name, backend = state_of(request), store_name(text), image_backend_of(request)
    if view is None or not name or not len(view.images):
        return None
    images = backend.images.within(access)
    if not follows_store(images, text, for_use=for_use):
        return None
    if not for_use and images.has(text):  # The caller means this name, even without trusting it.
        collection = images.find(text, for_use=False).collection
        access = msgspec.structs.replace(access, collection=collection)
    digest = await backend.cluster_images.digest_of(name, access)
    if not digest:
        return None
    pinned = parse_tagged(name).with_digest(digest).familiar
    image = await backend.cluster_images.fetch_pinned(pinned)
    tag = backend.control().view().image_tags.get(name)
    if tag is not None and tag.digest == digest:
        await images.content.commit_whole(lambda state: with_stored_tag(state, tag, image.id))
    return image


def with_stored_tag(state: StoreState, tag: ImageTag, image_id: ImageID) -> StoreState:
    """Give a node's image the store's tag, unless the node has an unpublished tag of that name."""
    name = parse_tagged(tag.id)
    key = name.full()
    for path, held in ((ROOT, state), *state.collections.items()):
        is_rival = key in held.tags and (path == tag.collection or key not in held.pulled_tags)
        if is_rival and key not in held.published_tags:
            return state
    if holdings.part(state, tag.collection).tags.get(key) == image_id:
        return state
    # The store has checked the rights of whoever set the name.
    access = ImageAccess(
        collection=tag.collection,
        subtrees=(tag.collection,),
        is_admin=not tag.is_set_by_user,
        replaceable=(ROOT,),
    )

    def add(held: StoreState) -> StoreState:
        held = states.with_name(holdings.with_copy(held, state, image_id), name, image_id)
        return states.with_published(held, [key], image_id)

    return holdings.changed(state, access, add)
