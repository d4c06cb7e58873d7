"""Has the nodes asked for their volumes before a change of services that depends on them."""

from __future__ import annotations

from collections.abc import Sequence

from aiohttp import web

from engine.requests import backend_of
from proto.objects import Service, ServiceSpec
from proto.services.choices import KEEP_VOLUMES


async def refresh_volumes(
    request: web.Request, specs: Sequence[ServiceSpec], changed: Sequence[Service] = ()
) -> None:
    """Update the cluster's table, if some new specs or the services that change have volumes."""
    mounts = (mount for spec in specs for mount in spec.task.container.mounts)
    if not changed and not any(mount.type == "volume" for mount in mounts):
        return
    from manager.store.volume_places import has_volumes  # noqa: PLC0415 -- only on a manager

    view = backend_of(request).control().view()
    keeps = any(KEEP_VOLUMES in spec.task.container.labels for spec in specs)
    if keeps or any(has_volumes(view, spec) for spec in (*specs, *(row.spec for row in changed))):
        from engine.reach.inventory import refresh_for_specs  # noqa: PLC0415 -- only then

        await refresh_for_specs(request, specs, changed)
