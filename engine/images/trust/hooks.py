"""Where the routes meet the image policies. Without a policy, nothing else of them is loaded."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from aiohttp import web

from engine.gate.call import CALL
from engine.gate.rights import state_of
from engine.http.requests import BACKEND
from engine.images.imageaccess import reading_access
from manager.control.images.access import USE
from proto.errors import DeniedError, InvalidError, PreconditionError
from proto.objects import TrustPolicy

if TYPE_CHECKING:
    from engine.images.trust.inspector import Inspector
    from manager.trust.queries import Answer, Query

# ruff: noqa: PLC0415 -- See above.


def has_policies(request: web.Request) -> bool:
    """Tell whether this is a manager of a cluster with an image policy."""
    view = state_of(request)
    return view is not None and bool(len(view.table(TrustPolicy)))


def inspector_of(request: web.Request) -> Inspector:
    """Return an inspector that reaches the addresses which the caller's pulls may reach here."""
    from engine.images.trust.inspector import Inspector

    backend = request.app[BACKEND]
    return Inspector(
        backend.control().view,
        lambda: backend.cluster_images.files,
        lambda: backend.scanner,
        has_host_access=reading_access(request, USE).has_host_access,
    )


async def with_review[R](
    request: web.Request,
    change: Callable[..., Awaitable[R]],
    answer: Callable[[Query], Awaitable[Answer]] | None = None,
) -> tuple[R, list[str]]:
    """Run a change that may bring in images; see `inspector.reviewed`.

    `change` gets the keyword argument `review` only if the cluster has a policy.
    """
    if not has_policies(request):
        try:
            return await change(), []
        except PreconditionError, InvalidError, DeniedError:
            if not has_policies(request):  # Otherwise the transaction has met the first policy.
                raise
    from engine.images.trust.inspector import reviewed

    result, warnings = await reviewed(
        answer or inspector_of(request).answer, lambda review: change(review=review)
    )
    if warnings:
        request[CALL].details = {**request[CALL].details, "image-policy": "warning"}
    return result, warnings
