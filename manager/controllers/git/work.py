"""One poll, one deployment, or the removal of one preview."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Iterable
from functools import partial
from pathlib import Path

import structlog
from msgspec.structs import replace

from manager.controllers.context import Context
from manager.controllers.git import repository
from manager.controllers.git.deployer import SOCKET, open_deployer, run_job
from manager.git import deployments, jobs, polls, previews
from manager.git.logs import Log
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import DONE, Result
from manager.store import Store, Transaction
from manager.store.git_sources import CREDENTIAL_KIND, get_source
from proto.deployments.gitwire import FORCE, RUNNING, CommitJob, JobOutcome
from proto.errors import SwarmError, UnavailableError, reason_of
from proto.objects import GitDeployment, StackSource
from proto.system.waiting import cancel_tasks
from proto.world import get_world
from worker.build.git.lfscache import LfsCache
from worker.files import tree

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

DEPLOYMENT_SECONDS_MAX = 1_800.0
"""The time to fetch, build and store a commit; the rollout does not count."""
LOG_SECONDS = 1.0
REMOVAL_SECONDS_MAX = 3_600.0
"""How long the removal of a preview is tried again, as while a node with its volume is down."""
REMOVAL_PAUSE_SECONDS = 15.0


def find_workspace(context: Context) -> Path:
    """Return the directory of all checkouts. Each exists only during its deployment."""
    return context.services.config.state_dir.resolve() / "git"


def _find_caches(context: Context) -> Path:
    return context.services.config.state_dir.resolve() / "git-lfs"


def _name_cache(source: StackSource) -> str:
    """A later stack of the same name, or another repository, gets none of the files."""
    return hashlib.sha256(f"{source.id} {source.created_at} {source.spec.url}".encode()).hexdigest()


def remove_caches(context: Context, sources: Iterable[StackSource]) -> None:
    """Remove the files from Git LFS that are kept for other sources than these. This blocks."""
    names = set(map(_name_cache, sources))
    for path in _find_caches(context).glob("*"):
        if path.name not in names:
            tree.remove(path)


async def poll(context: Context, source: StackSource) -> None:
    """Ask a repository for its commits, and record them."""
    store, found = context.manager.store, polls.Poll()
    try:
        if not source.is_stopped:
            remote = jobs.find_remote(store.view(), source, context.clock.wall())
            found = await repository.poll(remote, source.spec.previews)
    except (SwarmError, OSError) as error:
        found = polls.Poll(error=reason_of(error))
    await store.update(lambda tx: polls.record_poll(tx, source, found, get_world().rng))


async def deploy(context: Context, source: StackSource, row: GitDeployment) -> None:
    """Deploy a commit, and record the result. Only a leader can, so the next one repeats it."""
    store, directory = context.manager.store, find_workspace(context) / source.id
    if row.state != RUNNING:
        await store.update(lambda tx: deployments.finish(tx, row.id, JobOutcome()))
        return
    root = directory / "checkout"
    job = jobs.create_job(
        store.view(), source, str(root), str(directory / SOCKET), is_forced=row.cause == FORCE
    )
    output = Log(str(root), job.secrets.values())
    saving = asyncio.create_task(_keep_saving(store, row.id, output))
    # It has a log already if a former leader began it.
    is_temporary = bool(row.log) or deployments.is_disturbed(store.view(), row)
    try:
        async with asyncio.timeout(DEPLOYMENT_SECONDS_MAX):
            outcome = await _fetch_and_run(context, source, row, job, output)
    except TimeoutError:
        minutes = DEPLOYMENT_SECONDS_MAX / 60
        outcome = JobOutcome(error=f"the deployment has exceeded its {minutes:g} minutes")
    except (SwarmError, OSError) as error:
        is_away = isinstance(error, UnavailableError)
        outcome = JobOutcome(error=reason_of(error), is_temporary=is_away)
    finally:
        await cancel_tasks([saving])
    is_temporary |= outcome.is_temporary
    if outcome.error:
        output.add(outcome.error)
    outcome = JobOutcome(
        error=output.clean(outcome.error),
        unchanged=outcome.unchanged,
        warnings=tuple(map(output.clean, outcome.warnings)),
        files=tuple(map(output.clean, outcome.files)),
        mounts=tuple(map(output.clean, outcome.mounts)),
        harms={harm: output.clean(text) for harm, text in outcome.harms.items()},
    )

    def finish(tx: Transaction) -> None:
        deployments.record_progress(tx, row.id, output.progress)
        is_retried = is_temporary or deployments.is_disturbed(tx, row)
        deployments.finish(tx, row.id, outcome, is_temporary=is_retried)

    log.info("git_deployment_ended", stack=row.stack, number=row.number, ok=not outcome.error)
    await store.update(finish)  # The loop cancels this task as soon as the row is finished.


async def _fetch_and_run(
    context: Context, source: StackSource, row: GitDeployment, job: CommitJob, output: Log
) -> JobOutcome:
    store, root = context.manager.store, Path(job.root)
    remote = jobs.find_remote(store.view(), source, context.clock.wall())
    # The process loads its modules while git fetches.
    async with open_deployer(
        context, source, f"{CREDENTIAL_KIND}:{row.id}", root.parent
    ) as process:
        output.add(f"Fetching {remote.ref} of {remote.url}")
        root.mkdir()
        root.chmod(0o755)
        caches, parent = _find_caches(context), get_source(store.view(), source.parent)
        shared = None if parent is None else caches / _name_cache(parent)
        cache = LfsCache(caches / _name_cache(source), shared)
        output.note_commit(await repository.check_out(remote, root, cache=cache))
        await store.update(lambda tx: deployments.record_progress(tx, row.id, output.progress))
        # Only now is it known that the checkout has the commit whose harm was accepted.
        accepted = (get_source(store.view(), source.id) or source).accepted
        return await run_job(process, replace(job, accepted=accepted), output)


async def _keep_saving(store: Store, row_id: str, output: Log) -> None:
    saved = output.progress

    async def save() -> Result:
        nonlocal saved
        if (progress := output.progress) is not saved:
            await store.update(
                partial(deployments.record_progress, row_id=row_id, progress=progress)
            )
            saved = progress
        return LOG_SECONDS

    retry = Retry("git_log_not_stored", LOG_SECONDS, level="debug")
    await Reconciler(save, retry).run(delay_seconds=LOG_SECONDS)


async def remove_preview(context: Context, source: StackSource) -> Result:
    """Remove a preview's objects with its own account, which can reach no others."""
    directory = find_workspace(context) / source.id
    job = CommitJob(stack=source.id, collection=source.collection, socket=str(directory / SOCKET))
    try:
        async with (
            asyncio.timeout(DEPLOYMENT_SECONDS_MAX),
            open_deployer(context, source, f"{CREDENTIAL_KIND}:{source.id}", directory) as process,
        ):
            reason = (await run_job(process, job, Log("", ()))).error
    except (SwarmError, OSError) as error:
        reason = reason_of(error)
    if reason:
        log.warning("preview_not_removed", stack=source.id, reason=reason)
        if context.clock.wall() < source.ending_since + REMOVAL_SECONDS_MAX:
            return REMOVAL_PAUSE_SECONDS
    await context.manager.store.update(lambda tx: previews.forget_preview(tx, source.id))
    return DONE
