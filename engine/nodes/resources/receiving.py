"""A node's side: decides by a manager's mandate instead of the cluster's state."""

from __future__ import annotations

from http import HTTPStatus
from typing import override

from aiohttp import web

from engine.gate.call import CALL
from engine.gate.clusterpolicy import ClusterPolicy
from engine.gate.mandate import ImageToReview, Mandate, mandate_in
from engine.http.requests import BACKEND, CLOCK, image_backend_of, json_response
from engine.images.imageaccess import access_in, image_for_container
from engine.images.storednames import follows_store
from engine.interfaces.principal import Principal
from manager.access.rights import Rights
from manager.store import View
from proto.errors import DeniedError
from worker.images.api import Image

REVIEW_STATUS = HTTPStatus.PRECONDITION_REQUIRED


class _MandatePolicy(ClusterPolicy):
    """The rules of a cluster's policy, with fixed rights and without its objects."""

    def __init__(self, request: web.Request, mandate: Mandate) -> None:
        super().__init__(request.app[BACKEND], request.app[CLOCK])
        self._rights = mandate.rights()

    @override
    def view(self) -> View:
        return View.empty()

    @override
    def authenticate(self, principal: Principal) -> Rights:
        return self._rights

    @override
    def rights(self, principal: Principal) -> Rights:
        return self._rights


def accept_mandate(request: web.Request, header: str) -> None:
    """Let the gate and the handler decide by the mandate that a manager has sent.

    Raises:
        DeniedError: the route is not one for which managers send a mandate.
    """
    call = request[CALL]
    if call.route is None or not call.route.reaches_nodes:
        raise DeniedError("this node does not serve this request for a manager's clients")
    call.mandate = mandate_in(header)
    call.policy = _MandatePolicy(request, call.mandate)


async def mandated_image(
    request: web.Request, mandate: Mandate, reference: str, collection: str
) -> Image | web.Response:
    """Return the image of a new container, or the response by which the manager has to review it.

    Raises:
        NotFoundError: neither this node nor the cluster's store has it for the caller.
    """
    backend, platform = image_backend_of(request), request.query.get("platform", "")
    if mandate.stored_image and follows_store(
        backend.images.within(access_in(request, collection)), reference
    ):
        image = await backend.cluster_images.fetch_pinned(mandate.stored_image)
        if platform:
            backend.images.check_platform(image.id, platform)
    else:
        image = image_for_container(request, reference, collection, platform)
    if mandate.needs_review and image.id != mandate.admitted_image:
        return json_response(ImageToReview(image.id, tuple(image.repo_digests)), REVIEW_STATUS)
    return image
