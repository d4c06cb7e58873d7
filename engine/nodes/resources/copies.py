"""Asks the nodes what tasks have done to the working copies of a stack."""

from __future__ import annotations

import asyncio

import msgspec
import structlog
from aiohttp import web

from engine.http.requests import backend_of, volume_backend_of
from engine.nodes.resources.inventory import refresh_names
from manager.access.caller import rights_in
from manager.controllers.volumes.inventory import REFRESH_SECONDS_MAX, can_report
from manager.store import View
from manager.store.volumes import rows
from manager.store.volumes.replicated.rows import find_volume
from manager.store.volumes.unwritten import find_written
from proto.channel.messages import Failed
from proto.channel.sockets import Channel
from proto.deployments.projects import CopyState
from proto.errors import SwarmError, reason_of
from proto.objects import LocalVolume, VolumeContent
from proto.volumes.copies import find_family, is_copy
from worker.inventory.messages import CopyDescription, DescribeCopy

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_DECODER: msgspec.json.Decoder[CopyDescription | Failed] = msgspec.json.Decoder(
    CopyDescription | Failed
)


async def describe_copies(
    request: web.Request, stack: str, names: set[str]
) -> tuple[dict[str, CopyState], dict[str, CopyState]]:
    """Return the copies with data, and the others with ignored files, each by their family.

    `names` are further volumes of the stack.
    """
    control = backend_of(request).control()
    specs = (service.spec for service in control.view().services.find("stack", stack))
    mounted = {m.source for spec in specs for m in spec.task.container.mounts if is_copy(m)}
    await refresh_names(request, mounted)
    view = control.view()
    families = {find_family(name): name for name in mounted | names if find_family(name)}
    written = {family: find_written(view, stack, name) for family, name in families.items()}
    asked = [(name, VolumeContent.DATA) for name in written.values() if name]
    asked += [(name, VolumeContent.EMPTY) for name in mounted if not written[find_family(name)]]
    states = await asyncio.gather(*(_describe(request, view, *pair) for pair in sorted(asked)))
    found = {find_family(state.volume): state for state in states if state is not None}
    return (
        {family: state for family, state in found.items() if written[family]},
        {family: state for family, state in found.items() if state.kept and not written[family]},
    )


async def _describe(
    request: web.Request, view: View, name: str, content: VolumeContent
) -> CopyState | None:
    """Ask the node that has last used a copy; None if it was removed for a fresh start."""
    found = [row for row in rows.list_named(view, name) if row.content is content]
    if (replicated := find_volume(view, name)) is not None:
        found = [rows.get_volume(view, replicated.owner, name, replicated.collection)]
    if not found:
        return None
    row = max(found, key=lambda row: (not rows.is_superseded(row), row.used_at))
    try:
        state = await _ask(request, view, row)
    except (SwarmError, OSError) as error:  # The deployment says that the node is silent.
        log.info("copy_not_described", volume=row.id, reason=reason_of(error))
        state = CopyState()
    return msgspec.structs.replace(state, volume=name)


async def _ask(request: web.Request, view: View, row: LocalVolume) -> CopyState:
    node = view.nodes.get(row.node_id)
    if not (node and can_report(node) and rights_in(view).allows("volume.use", row.collection)):
        return CopyState()
    links = volume_backend_of(request).volume_links
    async with asyncio.timeout(REFRESH_SECONDS_MAX), links.connect(node.id) as own:
        channel = Channel(own, _DECODER, f"node {node.name}")
        await channel.send(DescribeCopy(row.name))
        answer = await channel.receive()
    if isinstance(answer, Failed):
        log.info("copy_not_described", volume=row.id, reason=answer.message[:300])
        return CopyState()
    return answer.state
