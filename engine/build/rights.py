"""Decides, in the daemon that the client has asked, what each build of a request may do.

One connection can carry many builds, and only the builder reads their options. So it asks here
before each build, and gets the caller's rights of that moment.
"""

from __future__ import annotations

from aiohttp import web
from msgspec.structs import replace

from engine.build.link import Authorize, Authorized
from engine.gate.call import CALL
from engine.gate.rights import collection_for, rights_of, state_of
from engine.images.imageaccess import access_in
from manager.control.images.access import check_name
from manager.store import View
from proto.access.collections import COLLECTION_LABEL
from proto.access.imageaccess import FULL_ACCESS, ImageAccess
from proto.errors import DeniedError, SwarmError
from proto.images.storenames import claimed_name
from proto.objects import Node

PUBLISH = "image.publish"


def build_access(request: web.Request | None, node: Node | None, label: str) -> ImageAccess:
    """Return the rights of a build with this collection label, on a node or, for None, on this."""
    if request is None:
        return FULL_ACCESS
    collection = collection_for(request, "build.create", {COLLECTION_LABEL: label})
    return access_in(request, collection, node=node)


def authorized(request: web.Request | None, node: Node | None, asked: Authorize) -> Authorized:
    """Answer a builder that is about to begin a build; without a request, all is allowed."""
    if request is None:
        return Authorized(access=FULL_ACCESS, may_publish=True)
    try:
        access, rights = build_access(request, node, asked.label), rights_of(request)
        if asked.pushes:
            rights.require("image.push", access.collection)
        if (view := state_of(request)) is not None:
            for tag in asked.tags:
                check_name(view, access, tag)
            # After a move of its stack, the builder still has such a name in the former collection.
            rows = filter(None, map(view.image_tags.get, map(claimed_name, asked.tags)))
            own = tuple(row.id for row in rows if row.collection == access.collection)
            if access.may_replace and not access.is_admin:
                access = replace(access, granted=own)
    except SwarmError as error:
        if isinstance(error, DeniedError):
            request[CALL].denial = error.message
        return Authorized(error=error.message, status=error.http_status)
    return Authorized(
        access=access,
        may_publish=rights.allows(PUBLISH, access.collection),
        has_store=view is not None,
        stored_names=tuple(tag for tag in asked.tags if view is not None and _is_stored(view, tag)),
    )


def _is_stored(view: View, tag: str) -> bool:
    name = claimed_name(tag)
    return name in view.image_tags or name.rpartition(":")[0] in view.repositories
