"""Decides the state of a service and of an application in the user's words. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal, NamedTuple

type Tone = Literal["good", "plain", "busy", "warn", "bad"]
type Cause = Literal[
    "",
    "task-failed",
    "run-failed",
    "migration-failed",
    "requests-failed",
    "route-unserved",
    "volume-missing",
    "update-paused",
    "waiting",
    "alert",
    "deployment-failed",
    "fetch-failed",
]

_PAUSED = {"paused": "Update paused", "rollback_paused": "Rollback paused"}
_CHANGING = {"updating": "Updating", "rollback_started": "Rolling back"}
_BRIEF_WAITS = frozenset({"new-task", "monitoring", "previous-task"})
_WORST_FIRST: tuple[Tone, ...] = ("bad", "warn", "busy", "good", "plain")


class ServiceFacts(NamedTuple):
    """What is known of a service. A text is "" if there is no such problem.

    Attributes:
        is_job: whether its tasks are meant to end, as those of a migration are.
        update: the API's word for the state of its update, unless that has completed.
        failure: the error of a task that has failed, and whose successor does not run.
        recent_failure: the error of a task that has just failed, and whose successor runs.
        outage: an open critical alert, or what is wrong for the clients of its routes.
        warning: any other open alert.
        waits: the kind and the reason of each wait.
        is_stopping: whether it is stopped, but a node has not confirmed the end of a task.
        lost_volume: says which of its volumes is missing, or is in the trash.
        failed_migration: says which run that its paused update awaits has failed.
    """

    running: int = 0
    desired: int = 0
    completed: int = 0
    is_job: bool = False
    is_scheduled: bool = False
    is_stopped: bool = False
    is_stopping: bool = False
    update: str = ""
    update_message: str = ""
    failure: str = ""
    recent_failure: str = ""
    outage: str = ""
    warning: str = ""
    waits: tuple[tuple[str, str], ...] = ()
    outage_cause: Cause = "alert"
    lost_volume: str = ""
    failed_migration: str = ""


class ServiceState(NamedTuple):
    """A word or two, how good that is, and why the service waits or fails."""

    label: str
    tone: Tone
    reason: str = ""
    cause: Cause = ""


class DeliveryFacts(NamedTuple):
    """What is known of a stack's deployments.

    Attributes:
        activity: what its deployment is doing before the services change, such as `Building`.
        failure: why the last one has failed.
        fetch_error: why its repository cannot be read.
    """

    activity: str = ""
    failure: str = ""
    fetch_error: str = ""


def decide_state(facts: ServiceFacts) -> ServiceState:
    """Return the state of a service. It is `good` only if nothing is known against that."""
    if facts.lost_volume:
        return ServiceState("Volume missing", "bad", facts.lost_volume, "volume-missing")
    if facts.is_stopping:
        return ServiceState("Stopping", "busy")
    if facts.is_stopped:
        return ServiceState("Stopped", "plain")
    waits = [reason for kind, reason in facts.waits if kind not in _BRIEF_WAITS]
    wait = next(filter(None, waits), "")
    if problem := _find_outage(facts, wait) or _find_problem(facts):
        return problem
    return _describe_progress(facts, wait if waits else None) or _describe_tasks(facts)


def decide_application_state(
    services: Mapping[str, ServiceState], delivery: DeliveryFacts
) -> ServiceState:
    """Return the state of a stack: an outage, else its deployment's, else its worst service's."""
    ranked = sorted(services.items(), key=lambda pair: (rank_state(pair[1]), pair[0]))
    name, worst = ranked[0] if ranked else ("", ServiceState("No services", "plain"))
    if worst.reason and len(services) > 1:
        worst = worst._replace(reason=f"{name}: {worst.reason}")
    if _is_outage(worst):
        return worst
    if delivery.activity:
        return ServiceState(delivery.activity, "busy")
    if delivery.failure:
        tone: Tone = "warn" if any(s.tone != "bad" for s in services.values()) else "bad"
        return ServiceState("Deploy failed", tone, delivery.failure, "deployment-failed")
    if delivery.fetch_error and worst.tone not in {"bad", "warn"}:
        return ServiceState("Fetch failed", "warn", delivery.fetch_error, "fetch-failed")
    return worst


def decide_address_state(
    service: ServiceState, error: str, healthy_tasks: int, certificate: str | None
) -> ServiceState:
    """Return the state of a route, given its service's, and that of its certificate if any."""
    if error:
        return ServiceState("Not served", "bad", error, "route-unserved")
    if service.tone == "bad" or service.label in {"Stopping", "Stopped"}:
        return service
    if not healthy_tasks:
        return ServiceState("Waiting for a task", "busy")
    if certificate == "pending":
        return ServiceState("Getting a certificate", "busy")
    is_valid = certificate in {None, "valid"}
    return ServiceState("Live", "good") if is_valid else ServiceState("Certificate problem", "warn")


def _is_outage(state: ServiceState) -> bool:
    return state.tone == "bad" and state.cause != "run-failed"


def rank_state(state: ServiceState) -> tuple[bool, bool, int, bool]:
    """Sort the worst first, and a missing volume before the failures that it causes."""
    is_explanation = state.cause == "volume-missing"
    order = _WORST_FIRST.index(state.tone)
    return not is_explanation, not _is_outage(state), order, state.label == "Completed"


def _describe_progress(facts: ServiceFacts, wait: str | None) -> ServiceState | None:
    if facts.update in _CHANGING:
        return ServiceState(_CHANGING[facts.update], "busy", wait or "")
    if wait is None or facts.completed:
        return None
    if not facts.running:
        return ServiceState("Waiting", "busy", wait, "waiting")
    is_short = facts.running < facts.desired and not facts.is_job
    return ServiceState("Degraded", "warn", wait, "waiting") if is_short else None


def _describe_tasks(facts: ServiceFacts) -> ServiceState:
    if not facts.running and (facts.is_scheduled or facts.completed):
        return ServiceState("Scheduled" if facts.is_scheduled else "Completed", "plain")
    if facts.running < facts.desired and not (facts.is_job and facts.running):
        return ServiceState("Starting", "busy")
    return ServiceState("Running", "good") if facts.running else ServiceState("No tasks", "plain")


def _find_outage(facts: ServiceFacts, wait: str) -> ServiceState | None:
    if facts.failure and not facts.running:
        cause: Cause = "run-failed" if facts.is_job else "task-failed"
        return ServiceState("Failing", "bad", facts.failure, cause)
    if not facts.outage:
        return None
    if wait and not facts.running:
        return ServiceState("Failing", "bad", wait, "waiting")
    return ServiceState("Failing", "bad", facts.outage, facts.outage_cause)


def _find_problem(facts: ServiceFacts) -> ServiceState | None:
    if label := _PAUSED.get(facts.update):
        if facts.failed_migration:
            return ServiceState(label, "warn", facts.failed_migration, "migration-failed")
        return ServiceState(label, "warn", facts.failure or facts.update_message, "update-paused")
    if facts.failure:
        return ServiceState("Degraded", "warn", facts.failure, "task-failed")
    if facts.recent_failure:
        return ServiceState("Restarted", "warn", facts.recent_failure, "task-failed")
    return ServiceState("Warning", "warn", facts.warning, "alert") if facts.warning else None
