"""The leader's loop: records the outcome of rollouts, and rolls back the stacks that ask for it."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import structlog
from msgspec.structs import replace

from manager.access.caller import Caller
from manager.access.resolve import checked_account, rights_of_account
from manager.access.rights import ADMINISTRATOR
from manager.control.stacks import rollouts
from manager.control.stacks.revisions import Origin
from manager.control.stacks.verdicts import (
    Progress,
    Verdict,
    advance_rollout,
    find_unanswered,
    is_on_probation,
    judge_probation,
    judge_service,
)
from manager.controllers.context import Context
from manager.health.probation import Moment
from manager.orchestrator.rollout import UNHEARD_SECONDS
from manager.proxy.reports import find_rollout
from manager.reconciler.loop import Reconciler, Retry, WorkQueue
from manager.reconciler.schedule import DONE, IDLE, Result
from manager.store import Transaction, View
from proto.deployments.outcomes import DeploymentOutcome
from proto.errors import SwarmError, UnavailableError
from proto.ids import ServiceID
from proto.objects import GitDeployment, Rollout, Service
from proto.sessions.spread import return_seconds
from proto.system.storedtimes import has_elapsed
from proto.system.waiting import until_first
from proto.text import printable

if TYPE_CHECKING:
    from manager.trust.review import Review

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_CHECK_SECONDS = 0.25
_ENDED_CHECK_SECONDS = 2.0
_SECONDS_PER_SERVICE = 0.002
"""Makes the pause longer for a large rollout, which then takes a few percent of the event loop."""
_JUDGED_PER_TURN = 20
_RETURNS_MAX = 2
_RETRY = Retry("rollout_not_recorded", 0.5, 15.0, "info")


class _Rest(NamedTuple):
    """Until when (monotonic) an ended rollout is not judged, unless it or its services change."""

    until: float
    subject: tuple[GitDeployment, list[tuple[Service, int]]]


async def keep_rollouts(context: Context) -> None:
    """Work until cancelled. Tasks change too often to be watched, so open rollouts are polled."""
    store = context.manager.store
    returns = WorkQueue(partial(_return_stack, context), _RETRY, runs_max=_RETURNS_MAX)
    rests: dict[str, _Rest] = {}

    async def reconcile() -> Result:
        rows = store.view().table(GitDeployment).find("is_watched", True)
        pauses = await _judge_due(context, sorted(rows, key=lambda row: row.id), rests)
        watched = store.view().table(GitDeployment).find("is_watched", True)
        due = (row.id for row in watched if row.rollout and rollouts.is_return_due(row.rollout))
        returns.set_keys(dict.fromkeys(sorted(due)))
        return min(filter(None, pauses)) if any(pauses) else IDLE

    loop = Reconciler(reconcile, _RETRY, pause_seconds=_CHECK_SECONDS)
    await until_first(loop.run(store.watch(GitDeployment, Service)), returns.run())


def _list_services(view: View, rollout: Rollout) -> list[tuple[Service, int]]:
    found = (
        (view.services.get(ServiceID(key)), number) for key, number in rollout.versions.items()
    )
    return [(service, number) for service, number in found if service is not None]


async def _judge_due(
    context: Context, rows: list[GitDeployment], rests: dict[str, _Rest]
) -> list[float]:
    """Judge rollouts, and return the pause after each.

    An ended one keeps its slow pace while others are open. Those that are nearly due are judged
    early, so that they share a run.
    """
    for key in rests.keys() - {row.id for row in rows}:
        del rests[key]
    pauses = []
    for row in rows:
        assert row.rollout is not None
        subject = row, _list_services(context.manager.store.view(), row.rollout)
        rest, now = rests.get(row.id), context.clock.monotonic()
        if rest and rest.subject == subject and rest.until - now > _CHECK_SECONDS:
            pauses.append(rest.until - now)
            continue
        pauses.append(await _judge(context, row))
        rests[row.id] = _Rest(now + pauses[-1] if row.rollout.ended_at else now, subject)
    return pauses


async def _judge(context: Context, row: GitDeployment) -> float:
    """Store what has become of a rollout; return when to look again, or 0 for the next change."""
    store, rollout = context.manager.store, row.rollout
    assert rollout is not None
    view, now = store.view(), context.clock.wall()
    services = _list_services(view, rollout)
    is_back = any(service.spec_version < version for service, version in services)
    is_watched = is_back or is_on_probation(rollout, now)
    if rollout.outcome is DeploymentOutcome.SUCCEEDED and not is_watched:
        return 0.0
    verdicts = []
    for count, (service, _) in enumerate(services, 1):
        verdicts.append(_judge_service(context, view, rollout, service))
        if count % _JUDGED_PER_TURN == 0:
            await asyncio.sleep(0)
    judged = advance_rollout(view, rollout, verdicts, now)
    if judged != rollout:
        await store.update(partial(_store_rollout, row=row, rollout=judged))
    if judged.outcome is not rollout.outcome:
        log.info("rollout_judged", stack=row.stack, number=row.number, outcome=judged.outcome.value)
    final = {Progress.SETTLED, Progress.PAUSED, Progress.WITHDRAWN}
    is_over = all(v.progress in final or (v.failure and v.failure.is_rolled_back) for v in verdicts)
    if is_over and not (judged.versions and is_on_probation(judged, now)):
        return 0.0
    pause = _ENDED_CHECK_SECONDS if judged.ended_at else _CHECK_SECONDS
    return pause + len(verdicts) * _SECONDS_PER_SERVICE


def _judge_service(context: Context, view: View, rollout: Rollout, service: Service) -> Verdict:
    """Add to a service's verdict what only this leader knows: its requests, and its own age."""
    manager, clock = context.manager, context.clock
    now = Moment(clock.wall(), clock.monotonic())
    if rollout.outcome is DeploymentOutcome.SUCCEEDED:
        return judge_probation(view, rollout, service, manager.outcomes, now)
    version = rollout.versions[service.id]
    verdict = judge_service(view, service, version, rollout.started_at, now.wall)
    if verdict.progress is not Progress.SETTLED:
        return verdict
    # A task that a new leader finds running may have crashed while its node had nobody to tell.
    seconds = UNHEARD_SECONDS + return_seconds(len(view.nodes))
    is_inherited = rollout.started_at < manager.leading_since
    if is_inherited and not has_elapsed(manager.leading_since, seconds, now.wall):
        return Verdict(service, Progress.WORKING)
    if manager.outcomes.read(service.id, find_rollout(service), now.monotonic).has_answered:
        return verdict
    return find_unanswered(rollout, service) or verdict


def _store_rollout(tx: Transaction, row: GitDeployment, rollout: Rollout) -> None:
    stored = tx.table(GitDeployment).get(row.id)
    if stored is not None and stored.rollout == row.rollout:
        tx.update(replace(stored, rollout=rollout))


async def _return_stack(context: Context, row_id: str) -> Result:
    """Roll a stack back with the rights of whoever has deployed it, or record why not."""
    manager = context.manager
    row = manager.store.view().table(GitDeployment).get(row_id)
    if row is None or (rollout := row.rollout) is None or not rollouts.is_return_due(rollout):
        return DONE

    async def roll_back(review: Review) -> None:
        view, rights = manager.store.view(), ADMINISTRATOR
        if rollout.account_id:
            account = checked_account(view, rollout.account_id, context.clock.wall())
            rights = rights_of_account(view, account, is_task=True)
        await manager.control.acting_for(Caller(lambda: rights)).stacks.roll_back(
            *(row.stack, rollouts.find_good_revision(view, row), {}, Origin(row.user)),
            review=review,
            steps=rollouts.ReturnSteps(row_id),
        )

    try:
        await context.services.apply_reviewed(manager, roll_back)
    except UnavailableError:
        raise
    except SwarmError as error:
        reason = printable(" ".join(error.message.split()), rollouts.ERROR_CHARACTERS_MAX)
        await manager.store.update(partial(_store_refusal, row_id=row_id, reason=reason))
    return DONE


def _store_refusal(tx: Transaction, row_id: str, reason: str) -> None:
    row = tx.table(GitDeployment).get(row_id)
    if row is not None and row.rollout is not None and not row.rollout.returned_to:
        tx.update(replace(row, rollout=replace(row.rollout, return_error=reason)))
