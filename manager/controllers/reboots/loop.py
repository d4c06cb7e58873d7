"""The leader's loop: takes a run from step to step. A node reboots when it sees its mark."""

from __future__ import annotations

from functools import partial

import structlog

from manager.controllers.context import Context
from manager.reboots import steps
from manager.reboots.state import get_run, store_run
from manager.reboots.tasks import spread_again
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import IDLE, Result
from manager.store import Transaction
from proto.ids import NodeID
from proto.objects import Cluster, ReplicatedVolume
from proto.objects.reboots import RebootOutcome, RebootRun

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LOOK_SECONDS = 0.5
"""How often a step is judged, since it also waits for reports that are not stored."""


async def keep_rebooting(context: Context) -> None:
    """Work until cancelled."""
    store, began = context.manager.store, context.clock.monotonic()

    def advance(tx: Transaction) -> RebootRun | None:
        if (run := get_run(tx)) is None or not run.is_running:
            return None
        if (new := steps.advance_run(tx, run, _gather_facts(context, began))) != run:
            store_run(tx, new)
            return new
        return None

    async def reconcile() -> Result:
        view, facts = store.view(), _gather_facts(context, began)
        if (run := get_run(view)) is None or not run.is_running:
            return IDLE
        new = steps.advance_run(view, run, facts)
        if new.outcome is RebootOutcome.COMPLETED:
            # First, so that the next leader does it if this one fails.
            ids = sorted(service.id for service in view.services)
            await store.batch(ids, partial(spread_again, since=run.started_at))
        if new != run and (stored := await store.update(advance)) is not None:
            _log_change(stored)
        elif steps.must_hand_over(run, facts):
            await context.manager.raft.transfer_leadership()
        return LOOK_SECONDS

    retry = Retry("reboot_not_advanced", 1.0, 15.0)
    await Reconciler(reconcile, retry).run(store.watch(Cluster))


def _gather_facts(context: Context, began: float) -> steps.Facts:
    manager = context.manager
    members = manager.raft.status()
    has_volumes = len(manager.store.view().table(ReplicatedVolume))
    return steps.Facts(
        now=context.clock.wall(),
        leader=manager.node_id,
        leading_seconds=context.clock.monotonic() - began,
        voters=frozenset(NodeID(member.node_id) for member in members if member.is_voter),
        reachable=frozenset(NodeID(member.node_id) for member in members if member.is_reachable),
        seen=context.services.replication_links().observations if has_volumes else None,
    )


def _log_change(run: RebootRun) -> None:
    fields = {"node_id": run.turns[0].node_id, "step": run.turns[0].step.value} if run.turns else {}
    log.info("reboot_advanced", outcome=run.outcome.value, reason=run.message, **fields)
