"""Finds the outages of a service: it has no task, its route is not served, or requests fail."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from manager.access.places import collection_of_service
from manager.alerts.conditions import HOLD_SECONDS, Condition, choose_hold
from manager.alerts.health import (
    FAILED_STATES,
    Health,
    find_current,
    has_served,
    is_stopped_on_purpose,
)
from manager.alerts.rules.problems import Kind, Problem
from manager.alerts.situation import Situation
from manager.health.judge import is_paused_by_failure
from manager.health.related import list_related
from manager.orchestrator.reaper import list_failure_series
from manager.proxy.table import route_table
from manager.store import View
from proto.ids import ServiceID
from proto.monitoring.checks import some_of
from proto.objects import BackupSet, Service, Task, UpdateState
from proto.objects.alerts import CRITICAL, ERRORS_RULE, FLAPPING_RULE
from proto.states import TaskState

UNROUTED_SECONDS = 45.0
"""The hold without a route. A crash loop is recognized sooner, and says more."""


def find_rejected_routes(view: View) -> dict[ServiceID, dict[str, str]]:
    """Return by service the routes that are closed, or that no service has got, and why."""
    table, found = route_table(view), dict[ServiceID, dict[str, str]]()
    for claim in table.claims:
        if claim.route and (claim.is_closed or claim.route.name not in table.routes):
            found.setdefault(claim.service_id, {})[claim.route.name] = claim.error
    return found


def find_unserved_routes(situation: Situation) -> Iterator[Condition]:
    """Yield the services with routes that the proxies do not serve, one for each reason."""
    groups: dict[tuple[str, str], dict[str, Service]] = {}
    for key, rejected in sorted(situation.facts.rejected_routes.items()):
        service = situation.view.services.get(key)
        if service is not None and not is_stopped_on_purpose(service):
            for route, reason in rejected.items():
                groups.setdefault((collection_of_service(service), reason), {})[route] = service
    for (collection, reason), routes in groups.items():
        first = min(routes)
        yield Condition(
            rule="route-rejected",
            identity=f"{collection} {first}",
            subject=f"service/{routes[first].spec.name}",
            collection=collection,
            severity=CRITICAL,
            summary=f"The proxy does not serve {first}: {reason}",
            affects=f"Requests to {some_of(sorted(routes))} fail.",
            advice="Run swarm route ls, and fix or remove the route.",
            hold_seconds=HOLD_SECONDS,
            items=tuple(sorted(routes)),
        )


def find_failing_requests(situation: Situation, service: Service) -> Problem | None:
    """Return the problem of a service whose tasks run, but fail most requests."""
    if not (routes := situation.failing.get(service.id)):
        return None
    name, status = service.spec.name, service.update_status
    advice = f"Run swarm route stats and swarm service logs {name}."
    is_completed = status is not None and status.state is UpdateState.COMPLETED
    if is_completed and service.previous_spec and service.id in situation.facts.unanswered:
        advice = (
            "The version of its last update has never answered a request. Run swarm service "
            f"rollback {name}, or swarm service logs {name} for the cause."
        )
    return Problem(
        ERRORS_RULE,
        f"Most requests to {some_of(sorted(routes))} get a 5xx status or no answer",
        advice,
        hold_seconds=HOLD_SECONDS + _measure_backup_pause(situation.view, service),
        kind=Kind.OUTAGE,
        observed_at=max(routes.values()),
    )


def find_flapping_routes(situation: Situation, service: Service) -> Problem | None:
    """Return the problem of a site whose outages are each too short for an alert."""
    is_open = f"{FLAPPING_RULE}/{service.id}" in situation.open_alerts
    # The present outage may last, and then needs its own alert.
    is_early = service.id in situation.down and not is_open
    if is_early or not (routes := situation.flapping.get(service.id)):
        return None
    return Problem(
        FLAPPING_RULE,
        f"{some_of(routes)} keeps going down for short times",
        f"Run swarm service ps {service.spec.name} to see why its tasks have ended.",
        affects="Requests get status 503 each time.",
    )


def _measure_backup_pause(view: View, service: Service) -> float:
    """Return for how long a running backup may freeze the service or its database."""
    running = [row for row in view.table(BackupSet) if row.is_dirty]
    if not running:
        return 0.0
    from manager.backups.sets import read_policy  # noqa: PLC0415 -- only with backups
    from proto.volumes.backuplabels import PAUSE  # noqa: PLC0415 -- only with backups

    ids = {service.id, *list_related(view, service)}
    rows = (row for row in running if any(user.service_id in ids for user in row.users))
    policies = map(read_policy, rows)
    return max((p.limit_seconds for p in policies if p.method == PAUSE), default=0.0)


def find_missing_tasks(health: Health, pending: Problem | None) -> Problem | None:
    """Return the problem of a route or a whole service without a task that serves."""
    name, routes = health.service.spec.name, health.dark_routes
    if not routes and (health.has_predecessor or not _lacks_all_tasks(health)):
        return None
    unexplained = [health.slots[slot] for slot in health.lacking if slot not in health.causes]
    is_planned = bool(unexplained) and all(_is_starting(health, tasks) for tasks in unexplained)
    seconds = HOLD_SECONDS if routes else UNROUTED_SECONDS
    hold = choose_hold(is_planned=is_planned, seconds=seconds, is_site_down=health.is_site_down)
    failed = next(filter(None, map(_list_failures, unexplained)), [])
    reason = failed[-1].status.err if failed else ""
    return Problem(
        "route-down" if routes else "service-down",
        f"Service {name} has no healthy task"
        + (f" for {some_of(routes)}" if routes else "")
        + (f": {reason}" if reason else ""),
        f"Run {'swarm route ls and ' if routes else ''}swarm service ps {name}.",
        hold_seconds=hold if pending is None else min(hold, pending.wait_seconds),
        causes=() if unexplained else health.absent_nodes,
        kind=Kind.OUTAGE,
        task_id=failed[0].id if failed else "",
        has_failed=bool(unexplained) and not is_planned,
        is_site_down=health.is_site_down,
    )


def _lacks_all_tasks(health: Health) -> bool:
    """Leave out a command that runs periodically, by means of a long restart delay."""
    return 0 < len(health.lacking) == len(health.slots) and not any(
        find_current(tasks).desired_state is TaskState.READY
        and any(task.status.state is TaskState.COMPLETE for task in tasks[-2:])
        for tasks in health.slots.values()
    )


def _list_failures(tasks: Sequence[Task]) -> list[Task]:
    """Return the series of failures that a slot's current task follows, or ends."""
    version = find_current(tasks).spec_version
    own = [task for task in tasks if task.spec_version == version]
    return (
        list_failure_series(own) if any(t.status.state in FAILED_STATES for t in own[-2:]) else []
    )


def _is_starting(health: Health, tasks: Sequence[Task]) -> bool:
    """Tell whether a slot's task is part of an update, or is new and follows no failure."""
    task = find_current(tasks)
    is_replacement = any(row.spec_version != task.spec_version for row in tasks[-2:])
    if is_replacement and task.status.running_at and task.status.closed_ports:
        return False  # Its node has waited in vain for the new version to listen.
    is_present = task.spec_version == health.service.spec_version
    if is_present and (health.is_updating or is_paused_by_failure(health.service)):
        return health.is_updating
    is_closed = task.desired_state is TaskState.RUNNING and has_served(task)
    return task.desired_state <= TaskState.RUNNING and not is_closed and not _list_failures(tasks)
