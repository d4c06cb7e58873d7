"""The leader's loop: lets the nodes probe each other, and stores which are unreachable."""

from __future__ import annotations

import asyncio

import structlog
from msgspec.structs import replace

from manager.controllers.context import Context
from manager.doctor.survey import Marks, Round, Survey
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import IDLE, Result
from manager.store import Transaction
from proto.errors import SwarmError, reason_of
from proto.ids import NodeID
from proto.levels import FEATURE_LEVEL
from proto.networking.examination import PATH_SECONDS, PathExamination, PathReport
from proto.objects import Cluster, Node
from proto.world import draw_name

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_RETRY = Retry("reachability_not_stored", 1.0, 15.0)
_PAUSE_SECONDS = 0.1
_ANSWER_SECONDS_MAX = 1.5 * PATH_SECONDS
"""A later answer proves nothing: that node may have listened only after its peers had stopped."""


async def keep_reachability(context: Context) -> None:
    """Work until cancelled."""
    store, clock, survey = context.manager.store, context.clock, Survey()

    async def reconcile() -> Result:
        if store.view().feature_level < FEATURE_LEVEL:
            return IDLE
        if asked := survey.plan_round(store.view(), clock.monotonic()):
            reports = await _run_round(context, asked, draw_name(8))
            survey.record_round(asked, reports, clock.monotonic())
        if marks := survey.judge(store.view(), clock.monotonic()):
            await store.update(lambda tx: _store_marks(tx, marks))
            for node_id, mark in marks.items():
                if mark is None:
                    log.info("node_reachable", node_id=node_id)
                else:
                    log.warning("node_unreachable", node_id=node_id, reason=mark.problem)
        due = survey.find_next_round()
        return IDLE if due is None else max(0.0, due - clock.monotonic())

    await Reconciler(reconcile, _RETRY, pause_seconds=_PAUSE_SECONDS).run(
        store.watch(Cluster, Node)
    )


async def _run_round(context: Context, asked: Round, round_id: str) -> dict[NodeID, PathReport]:
    reports: dict[NodeID, PathReport] = {}
    deadline = asyncio.get_running_loop().time() + _ANSWER_SECONDS_MAX

    async def ask(node_id: NodeID) -> None:
        examination = PathExamination(round_id, tuple(sorted(asked[node_id])))
        try:
            async with asyncio.timeout_at(deadline):
                report = await context.manager.examine(node_id, examination)
        except (SwarmError, TimeoutError) as error:
            log.debug("node_not_probed", node_id=node_id, reason=reason_of(error))
        else:
            assert isinstance(report, PathReport)
            reports[node_id] = report

    await asyncio.gather(*map(ask, asked))
    return reports


def _store_marks(tx: Transaction, marks: Marks) -> None:
    for node in filter(None, map(tx.nodes.get, marks)):
        tx.update(replace(node, unreachable=marks[node.id]))
