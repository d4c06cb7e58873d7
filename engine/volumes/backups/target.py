"""The administrators' handlers: the target, and jobs for all sets."""

from __future__ import annotations

from aiohttp import web

from engine.convert.consequences import read_consent
from engine.http.requests import (
    CLOCK,
    RNG,
    attempt_of,
    backend_of,
    backup_backend_of,
    body_decoder,
    flag,
    json_response,
    volume_backend_of,
)
from engine.volumes.backups.convert import convert_job, convert_set
from manager.backups import coverage, settings
from manager.backups.formertargets import list_former
from manager.backups.jobs import require_target
from manager.backups.problems import find_target_problems
from manager.backups.requests import cancel_by_id, request_for_set
from manager.backups.targets.validation import list_fingerprints
from manager.backups.waits import get_stall_seconds
from manager.controllers.backups import setup
from manager.controllers.backups.inventory import update_all_sets
from manager.controllers.volumes.inventory import update_anonymous
from manager.store import Transaction
from manager.store.backup_sets import get_target, is_read_only
from proto.errors import NotFoundError
from proto.objects import BackupSet
from proto.objects.backups import BACKUP, CLUSTER_SET_ID, VERIFY
from proto.volumes.backupwire import Coverage, TargetSpec, WireJob, WireTarget


async def inspect(request: web.Request) -> web.StreamResponse:
    """Describe the target and the cluster's own backups."""
    view = backend_of(request).control().view()
    target, cluster = get_target(view), view.table(BackupSet).get(CLUSTER_SET_ID)
    if target is None or cluster is None:
        return json_response(WireTarget(is_restored=is_read_only(view)))
    return json_response(
        WireTarget(
            url=target.url,
            endpoint=target.bucket.endpoint,
            stall_seconds=get_stall_seconds(view),
            host_keys=list_fingerprints(target.host_keys),
            schedule=target.schedule,
            drill_schedule=target.drill_schedule,
            is_restored=is_read_only(view),
            former=tuple(former.url for former in list_former(view) if former.url),
            cluster=convert_set(view, cluster, request.app[CLOCK].wall()),
        )
    )


async def _survey(request: web.Request, kind: str = "") -> web.StreamResponse:
    """Ask the nodes for their volumes, queue a kind of job for all, and say what is covered."""
    links = backup_backend_of(request).backup_links
    store, jobs = links.store(), dict[str, WireJob]()
    if not kind:
        jobs = {job.id: convert_job(job) for job in settings.list_rewrites(store.view())}
    problems = {} if kind == VERIFY else await update_all_sets(store, links, store.view().nodes)
    await update_anonymous(volume_backend_of(request).volume_links)

    def queue(tx: Transaction, set_id: str) -> None:
        row = tx.table(BackupSet).get(set_id)
        if row and (job := request_for_set(tx, row, kind, request.app[RNG])):
            jobs[set_id] = convert_job(job)

    if kind:
        await store.batch([row.id for row in store.view().table(BackupSet)], queue)
    view = store.view()
    # A node that cannot be asked matters only if it runs a service with a volume.
    concerned = {node.id for _, node in coverage.find_unlisted(view)}
    concerned |= coverage.list_expected_nodes(view)
    return json_response(
        Coverage(
            included=tuple(coverage.list_included(view)),
            excluded=tuple(coverage.list_excluded(view)),
            unknown=tuple(sorted(text for key, text in problems.items() if key in concerned)),
            jobs=tuple(jobs.values()),
            warnings=tuple(problem.summary for problem in find_target_problems(view)),
        )
    )


async def set_target(request: web.Request) -> web.StreamResponse:
    """Test and store the target."""
    links = backup_backend_of(request).backup_links
    spec = await body_decoder(TargetSpec)(request)
    await setup.set_target(links.store(), links, spec, read_consent(request.query))
    return await _survey(request)


async def remove(request: web.Request) -> web.StreamResponse:
    """Stop all backups; the target keeps its files."""
    await backup_backend_of(request).backup_links.store().update(settings.remove_target)
    return web.Response(status=204)


async def cancel(request: web.Request) -> web.StreamResponse:
    """End one job of any kind, or all."""
    prefix = None if flag(request, "all") else request.query.get("job", "")
    store = backup_backend_of(request).backup_links.store()
    try:
        jobs = await store.update(lambda tx: cancel_by_id(tx, prefix))
    except NotFoundError:
        if not attempt_of(request).is_repeat:
            raise
        jobs = []
    return json_response([convert_job(job) for job in jobs])


async def take_over(request: web.Request) -> web.StreamResponse:
    """Become the cluster that writes to the target."""
    await setup.take_over(backup_backend_of(request).backup_links.store())
    return web.Response(status=204)


async def run(request: web.Request) -> web.StreamResponse:
    """Queue the backup of all that has a schedule."""
    require_target(backend_of(request).control().view(), BACKUP)
    return await _survey(request, BACKUP)


async def verify(request: web.Request) -> web.StreamResponse:
    """Queue the verification of all backups."""
    require_target(backend_of(request).control().view(), VERIFY)
    return await _survey(request, VERIFY)
