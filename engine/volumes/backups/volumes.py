"""The handlers for the backups of single volumes, and for the list of jobs."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import partial

from aiohttp import web
from msgspec.structs import replace

from engine.gate.rights import rights_of
from engine.gate.state import view_of
from engine.http.requests import (
    CLOCK,
    RNG,
    attempt_of,
    backend_of,
    backup_backend_of,
    body_decoder,
    json_response,
)
from engine.listing.lists import list_response
from engine.volumes.backups.convert import convert_job, convert_set
from manager.access.actions import HOST_ACCESS
from manager.access.rights import Rights
from manager.backups import refreshing, requests
from manager.backups.coverage import list_excluded, list_omitted
from manager.backups.jobs import require_target
from manager.backups.problems import describe_pause
from manager.backups.samedisk import describe_same_disk
from manager.backups.waits import explain_waits
from manager.controllers.backups.inventory import update_all_sets, update_sets
from manager.store import Transaction
from manager.store.backup_sets import get_target, is_isolated, is_read_only
from proto.errors import ConflictError, NotFoundError, PreconditionError
from proto.ids import new_id
from proto.objects import BackupJob, Node
from proto.objects.backups import BACKUP, REMOVE
from proto.volumes.backupwire import RefreshSpec, VolumeChoice, WireBackupStatus
from worker.copying.messages import VolumeFacts


async def get_status(request: web.Request) -> web.StreamResponse:
    """Tell whether the cluster makes backups, and which data they lack for want of a label."""
    view, rights = view_of(request), rights_of(request)
    has_target = get_target(view) is not None
    omitted = (
        found.text
        for found in (list_omitted(view) if has_target else ())
        if rights.allows("backup.list", found.collection)
        if not found.is_bind or rights.allows(HOST_ACCESS, found.collection)
    )
    return json_response(
        WireBackupStatus(
            has_target=has_target,
            is_restored=is_read_only(view),
            is_isolated=is_isolated(view),
            is_on_same_disk=bool(describe_same_disk(view)),
            paused=describe_pause(view),
            omitted=tuple(sorted(set(omitted))),
            excluded=tuple(list_excluded(view)) if has_target and rights.is_admin else (),
        )
    )


async def list_sets(request: web.Request) -> web.StreamResponse:
    """List the volumes with their backups."""
    view, rights, now = view_of(request), rights_of(request), request.app[CLOCK].wall()
    rows = requests.list_visible(view, rights, request.query.get("name", ""))
    visible = [row for row in rows if rights.allows("backup.list", row.collection)]
    return await list_response(
        request, visible, lambda part: [convert_set(view, row, now) for row in part]
    )


async def list_jobs(request: web.Request) -> web.StreamResponse:
    """List the jobs, newest first."""
    view, rights = view_of(request), rights_of(request)
    jobs = sorted(view.table(BackupJob), key=lambda job: (job.created_at, job.id), reverse=True)
    visible = {job.id: job for job in jobs if requests.may_know_job(view, rights, job)}
    for job_id, reason in explain_waits(view, lambda job: job.id in visible).items():
        visible[job_id] = replace(visible[job_id], message=reason)
    return json_response([convert_job(job) for job in visible.values()])


def _find_node(request: web.Request, choice: VolumeChoice) -> Node | None:
    """Return the node that a request names; None also for a removed one that had the volume."""
    if choice.node:
        with contextlib.suppress(NotFoundError):
            return backend_of(request).control().nodes.get(choice.node)
    return None


async def _queue(
    request: web.Request, decide: Callable[[Transaction, str], BackupJob]
) -> web.StreamResponse:
    job_id = attempt_of(request).object_id or new_id(request.app[RNG])
    store = backup_backend_of(request).backup_links.store()
    job = await store.update(lambda tx: tx.table(BackupJob).get(job_id) or decide(tx, job_id))
    return json_response(convert_job(job), 202)


async def back_up(request: web.Request) -> web.StreamResponse:
    """Queue the backup of a volume, which no service has to use."""
    choice, links = (
        await body_decoder(VolumeChoice)(request),
        backup_backend_of(request).backup_links,
    )
    view, node = links.store().view(), _find_node(request, choice)
    require_target(view, BACKUP)

    def is_wanted(facts: VolumeFacts) -> bool:
        is_allowed = rights_of(request).allows("backup.create", facts.collection)
        return facts.name == choice.name and is_allowed

    problems = await update_all_sets(
        links.store(), links, [node] if node else view.nodes, is_wanted
    )
    try:
        return await _queue(
            request,
            lambda tx, job_id: requests.request_backup(tx, rights_of(request), choice, job_id),
        )
    except NotFoundError as error:
        if problems and rights_of(request).is_admin:
            raise PreconditionError(f"{error.message}; {min(problems.values())}") from error
        raise


async def _refuse_existing(request: web.Request, choice: VolumeChoice, named: Node | None) -> None:
    """Raise `ConflictError` if `To` names another volume that the restore would replace."""
    links, rights = backup_backend_of(request).backup_links, rights_of(request)
    view = links.store().view()
    if attempt_of(request).object_id in view.table(BackupJob):
        return  # The first attempt has queued it, and may have created the volume.
    row, _, node = requests.plan_restore(view, rights, choice, named)
    if choice.to == row.name:
        return
    for facts in (await update_sets(links.store(), links, node)).volumes:
        if facts.name == choice.to and rights.allows("backup.restore", facts.collection):
            if row.is_bind:
                raise ConflictError(f"volume {choice.to} exists on {node.name}: choose a new name")
            restart = " and restart its tasks" if facts.users else ""
            raise ConflictError(
                f"volume {choice.to} exists on {node.name}, so this would replace its content"
                f"{restart}: choose another name, or add --force"
            )


async def restore(request: web.Request) -> web.StreamResponse:
    """Queue a restore."""
    choice = await body_decoder(VolumeChoice)(request)
    node = _find_node(request, choice)
    if choice.to and not choice.force:
        await _refuse_existing(request, choice, node)
    return await _queue(
        request,
        lambda tx, job_id: requests.request_restore(tx, rights_of(request), choice, node, job_id),
    )


async def plan_refresh(request: web.Request) -> web.StreamResponse:
    """Say whose data a refresh would put where."""
    spec = await body_decoder(RefreshSpec)(request)
    view = backup_backend_of(request).backup_links.store().view()
    return json_response(refreshing.plan_refresh(view, rights_of(request), spec).describe())


async def refresh(request: web.Request) -> web.StreamResponse:
    """Queue the restores that fill one stack's volumes from another's backups."""
    spec, rights = await body_decoder(RefreshSpec)(request), rights_of(request)
    key = attempt_of(request).object_id or new_id(request.app[RNG])
    store = backup_backend_of(request).backup_links.store()
    jobs = await store.update(lambda tx: refreshing.request_refresh(tx, rights, spec, key))
    return json_response(list(map(convert_job, jobs)), 202)


async def remove(request: web.Request) -> web.StreamResponse:
    """Queue the deletion of backups."""
    choice = await body_decoder(VolumeChoice)(request)
    return await _queue(
        request, lambda tx, job_id: requests.request_removal(tx, rights_of(request), choice, job_id)
    )


async def cancel(request: web.Request) -> web.StreamResponse:
    """End a restore that runs or waits."""
    return await _cancel(request, requests.cancel_restore)


async def cancel_backup(request: web.Request) -> web.StreamResponse:
    """End a backup that runs or waits."""
    return await _cancel(request, partial(requests.cancel_for_volume, kind=BACKUP))


async def cancel_removal(request: web.Request) -> web.StreamResponse:
    """End a deletion of backups that runs or waits."""
    return await _cancel(request, partial(requests.cancel_for_volume, kind=REMOVE))


async def _cancel(
    request: web.Request, decide: Callable[[Transaction, Rights, VolumeChoice], object]
) -> web.StreamResponse:
    choice, links = (
        await body_decoder(VolumeChoice)(request),
        backup_backend_of(request).backup_links,
    )
    try:
        await links.store().update(lambda tx: decide(tx, rights_of(request), choice))
    except NotFoundError:
        if not attempt_of(request).is_repeat:
            raise
    return web.Response(status=204)
