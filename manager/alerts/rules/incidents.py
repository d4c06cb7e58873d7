"""Decides which problems of services are alerts: one for each cause, and one for each outage.

An alert's `items` are the services that it has reported as down, until they serve again. It covers
their other problems. An alert that was sent while its service still served covers no outage.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from manager.access.places import collection_of_service
from manager.alerts.conditions import PLANNED_OUTAGE_SECONDS, Condition, Cover
from manager.alerts.rules.blame import Blame
from manager.alerts.rules.hosts import is_cut_off
from manager.alerts.rules.problems import Incident, Kind, Problem, list_effects
from manager.alerts.rules.routes import UNROUTED_SECONDS
from manager.alerts.situation import Situation
from proto.ids import ServiceID
from proto.monitoring.checks import some_of
from proto.objects import ReplicatedVolume
from proto.objects.alerts import CRITICAL, WARNING

_ROLLED_BACK = "update-rolled-back"
_ALWAYS_CRITICAL = frozenset({"crash-loop", "out-of-memory"})


def build_conditions(
    situation: Situation, incidents: Mapping[ServiceID, Incident], aftermath_seconds: float
) -> Iterator[Condition]:
    """Yield a condition for each problem; an event covers others for `aftermath_seconds`."""
    blame = Blame(situation, incidents)
    for key, incident in incidents.items():
        victims = [incidents[other] for other, root in blame.outages.items() if root == key]
        held = [incidents[other] for other, root in blame.deployments.items() if root == key]
        effects = _describe_others(situation, victims, held)
        for problem, cover in _choose_covers(situation, incident, blame, aftermath_seconds):
            affects = (problem.affects or _describe_tasks(situation, incident)) + effects
            described = problem._replace(affects=affects)
            yield _build_condition(situation, incident, described, cover, victims)


def _choose_covers(
    situation: Situation, incident: Incident, blame: Blame, aftermath_seconds: float
) -> Iterator[tuple[Problem, Cover]]:
    key, reported = incident.service.id, incident.outage_alert
    is_effect = key in blame.outages or blame.is_recovering(incident)
    is_effect = is_effect or _is_due_to_cluster(situation, incident)
    earlier: list[Problem] = []
    coming: list[Problem] = []
    for problem in incident.problems:
        if problem.kind is Kind.DEPLOYMENT:
            is_known = reported is not None and problem.began_at <= reported.created_at
            is_covered = is_known or key in blame.deployments
        elif is_effect or reported is not None:
            is_covered = is_effect or (reported is not None and reported.rule != problem.rule)
        elif problem.kind is Kind.OUTAGE:
            is_covered = any(_is_in_time(other, problem) for other in coming)
        else:
            is_covered = any(_explains(other, problem) for other in earlier)
        yield problem, Cover.OTHER if is_covered else problem.cover
        if not is_covered and _reports_outage(incident, problem):
            coming.append(problem)
        # Another service's alert for the same deployment has not told of this outage.
        if is_covered and incident.is_down and key in blame.deployments:
            continue
        if not problem.happened_at or situation.now - problem.happened_at < aftermath_seconds:
            earlier.append(problem)
    if reported is not None and all(row.rule != reported.rule for row in incident.problems):
        # The outage has changed its form, but its alert stays open under the same headline.
        last = incident.problems[-1]._replace(rule=reported.rule, summary=reported.summary)
        yield last, Cover.OTHER if is_effect else last.cover


def _explains(cause: Problem, effect: Problem) -> bool:
    return not (effect.is_of_old_version and cause.rule == "update-paused")


def _is_in_time(cause: Problem, outage: Problem) -> bool:
    """Tell whether the alert of a cause reaches the same channels about as soon."""
    is_soon = cause.wait_seconds <= max(outage.wait_seconds, UNROUTED_SECONDS)
    return is_soon and cause.cover in {Cover.NONE, outage.cover}


def _is_due_to_cluster(situation: Situation, incident: Incident) -> bool:
    """Tell whether the alert of a network or a volume stands for a service's outage."""
    if incident.problems[-1].observed_at is not None:
        return is_cut_off(situation, incident.service.id)
    if not incident.is_down or not len(situation.view.table(ReplicatedVolume)):
        return False
    from manager.alerts.rules.replication import lacks_volume  # noqa: PLC0415 -- only then

    return lacks_volume(situation.view, incident.service)


def _reports_outage(incident: Incident, problem: Problem) -> bool:
    if not incident.is_down or problem.rule == _ROLLED_BACK:
        return False
    alert = incident.alerts.get(problem.rule)
    return alert is None or problem.kind is Kind.OUTAGE or incident.service.id in alert.items


def _build_condition(
    situation: Situation,
    incident: Incident,
    problem: Problem,
    cover: Cover,
    victims: Sequence[Incident],
) -> Condition:
    service, alert = incident.service, incident.alerts.get(problem.rule)
    is_outage = _reports_outage(incident, problem)
    items = list_effects(alert, {row.service.id for row in victims}, situation.now)
    is_critical = is_outage or problem.rule in _ALWAYS_CRITICAL
    is_critical = is_critical or (bool(items) and not incident.is_down)
    return Condition(
        rule=problem.rule,
        identity=service.id,
        subject=f"service/{service.spec.name}",
        collection=collection_of_service(service),
        severity=CRITICAL if is_critical else WARNING,
        summary=problem.summary,
        affects=problem.affects,
        advice=problem.advice,
        since=problem.happened_at,
        hold_seconds=problem.wait_seconds,
        planned_at=problem.began_at if problem.wait_seconds >= PLANNED_OUTAGE_SECONDS else 0.0,
        cover=cover,
        items=(service.id, *items) if is_outage else items,
        has_quiet_items=True,
        observed_at=problem.observed_at,
        task_id=problem.task_id,
        has_failed=problem.has_failed,
    )


def _describe_requests(situation: Situation, incidents: Sequence[Incident]) -> str:
    routes = {route for row in incidents for route in situation.failing.get(row.service.id, ())}
    routes.update(route for row in incidents if row.health for route in row.health.dark_routes)
    return f" Requests to {some_of(sorted(routes))} fail." if routes else ""


def _describe_tasks(situation: Situation, incident: Incident) -> str:
    health, requests = incident.health, _describe_requests(situation, [incident])
    if health is None or not health.lacking:
        is_down = health is not None and health.is_down(situation.now)
        return f"Its tasks run {'only between failures' if is_down else 'at the moment'}.{requests}"
    text = f"{len(health.lacking)} of its tasks do not serve.{requests}"
    return text + (" They were on a node that is down or drained." if health.causes else "")


def _describe_others(
    situation: Situation, victims: Sequence[Incident], held: Sequence[Incident]
) -> str:
    text = ""
    for label, rows in (("Not updated", held), ("Also down", victims)):
        if rows:
            text += f" {label}: {some_of(sorted(row.service.spec.name for row in rows))}."
    return text + _describe_requests(situation, victims)
