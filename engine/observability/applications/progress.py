"""The handler that tells a waiting client how far its services have come."""

from __future__ import annotations

from functools import partial

from aiohttp import web

from engine.fairness.admission import run_in_thread
from engine.gate.targets import resource_of
from engine.gate.visibility import visibility_of
from engine.http.requests import CLOCK, backend_of, json_response
from gotext.timestamps import parse_moment
from manager.control.stacks.progress import judge_progress
from manager.control.stacks.verdicts import Progress, Verdict
from proto.deployments.outcomes import Goal
from proto.errors import InvalidError
from proto.ids import ServiceID
from proto.objects import NANOSECONDS
from proto.services.applicationwire import WireProgress
from proto.text import printable


def _convert_verdict(verdict: Verdict) -> WireProgress:
    name, status = verdict.service.spec.name, verdict.service.update_status
    if (failure := verdict.failure) is not None:
        is_own = failure.service_id == verdict.service.id
        return WireProgress(
            name=name,
            state="failed",
            message=failure.message if is_own else "a service that it waits for has failed",
            task_id=failure.task_id if is_own else "",
        )
    if verdict.progress in {Progress.PAUSED, Progress.WITHDRAWN}:
        return WireProgress(name=name, state="failed", message=status.message if status else "")
    return WireProgress(
        name=name, state="done" if verdict.progress is Progress.SETTLED else "waiting"
    )


async def list_progress(request: web.Request) -> web.StreamResponse:
    """Judge the services of a stack, or a single one, that the caller may see."""
    view, now = backend_of(request).control().view(), request.app[CLOCK].wall()
    goal = request.query.get("until", Goal.SETTLED)
    if goal not in set(Goal):
        raise InvalidError(f"invalid until {printable(goal, 40)}: use {', '.join(Goal)}")
    since = parse_moment(request.query.get("since", ""), "since") / NANOSECONDS
    found = list(view.services.find("stack", request.query.get("stack", "")))
    if "service" in request.query:
        found = list(filter(None, [view.services.get(ServiceID(request.query["service"]))]))
        since = since or max((row.updated_at for row in found), default=0.0)
    services = list(visibility_of(request).rows(found, partial(resource_of, "service")))

    def judge() -> list[WireProgress]:
        verdicts = (judge_progress(view, row, Goal(goal), since, now) for row in services)
        return sorted(map(_convert_verdict, verdicts), key=lambda row: row.name)

    return json_response(await run_in_thread(request, judge))
