"""Has the nodes asked for their volumes before a change of services, and images for theirs."""

from __future__ import annotations

from collections.abc import Sequence

from aiohttp import web

from engine.http.requests import backend_of
from proto.objects import Service, ServiceSpec


async def refresh_volumes(
    request: web.Request, specs: Sequence[ServiceSpec], changed: Sequence[Service] = ()
) -> None:
    """Update the cluster's table, if the services that change have volumes, or have had some."""
    if not changed and not any(spec.task.container.mounts for spec in specs):
        return
    from manager.store.volumes.locations import has_volumes  # noqa: PLC0415 -- only on a manager

    view = backend_of(request).control().view()
    if any(has_volumes(view, spec) for spec in (*specs, *(row.spec for row in changed))):
        from engine.nodes.resources.inventory import refresh_for_specs  # noqa: PLC0415 -- only then

        await refresh_for_specs(request, specs, changed)


async def check_image_volumes(
    request: web.Request, specs: Sequence[ServiceSpec], former: Sequence[Service] = ()
) -> list[str]:
    """Warn of a `VOLUME` below a named mount, for the specs with a new image or new mounts."""

    def summarize(spec: ServiceSpec) -> tuple[object, ...]:
        container = spec.task.container
        written = (m for m in container.mounts if m.source and ORIGIN_LABEL not in m.volume_labels)
        return spec.name, container.image.partition("@")[0], {m.target for m in written}

    if not (named := [s for s in specs if any(mount.source for mount in s.task.container.mounts)]):
        return []
    from engine.images.imagevolumes import warn_of_image_volumes  # noqa: PLC0415 -- only then
    from proto.volumes.anonymous import ORIGIN_LABEL  # noqa: PLC0415 -- only then

    known = [summarize(service.spec) for service in former]
    return await warn_of_image_volumes(request, [s for s in named if summarize(s) not in known])
