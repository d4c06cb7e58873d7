"""Decides a service's state in the user's words, for any client or route. Pure."""

from __future__ import annotations

from typing import Literal, NamedTuple, TypeAlias

Tone: TypeAlias = Literal["good", "plain", "busy", "warn", "bad"]

_PAUSED = {"paused": "Update paused", "rollback_paused": "Rollback paused"}
_CHANGING = {"updating": "Updating", "rollback_started": "Rolling back"}
_BRIEF_WAITS = frozenset({"new-task", "monitoring", "previous-task"})


class ServiceFacts(NamedTuple):
    """What is known of a service. A text is "" if there is no such problem.

    Attributes:
        update: the API's word for the state of its update, unless that has completed.
        failure: the error of a task that has failed, and whose successor does not run.
        recent_failure: the error of a task that has just failed, and whose successor runs.
        outage: an open critical alert, or why a route is not served.
        warning: any other open alert.
        waits: the kind and the reason of each wait.
    """

    running: int = 0
    desired: int = 0
    completed: int = 0
    is_job: bool = False
    is_scheduled: bool = False
    is_stopped: bool = False
    update: str = ""
    update_message: str = ""
    failure: str = ""
    recent_failure: str = ""
    outage: str = ""
    warning: str = ""
    waits: tuple[tuple[str, str], ...] = ()


class ServiceState(NamedTuple):
    """A word or two, how good that is, and why the service waits or fails."""

    label: str
    tone: Tone
    reason: str = ""


def decide_state(facts: ServiceFacts) -> ServiceState:
    """Return the state of a service. It is `good` only if nothing is known against that."""
    if facts.is_stopped:
        return ServiceState("Stopped", "plain")
    waits = [reason for kind, reason in facts.waits if kind not in _BRIEF_WAITS]
    wait = next(filter(None, waits), "")
    if problem := _find_problem(facts, wait):
        return problem
    if facts.update in _CHANGING:
        return ServiceState(_CHANGING[facts.update], "busy", wait)
    if waits and not (facts.running or facts.completed):
        return ServiceState("Waiting", "busy", wait)
    if waits and facts.running < facts.desired and not (facts.is_job or facts.completed):
        return ServiceState("Degraded", "warn", wait)
    return _describe_tasks(facts)


def _describe_tasks(facts: ServiceFacts) -> ServiceState:
    if not facts.running and (facts.is_scheduled or facts.completed):
        return ServiceState("Scheduled" if facts.is_scheduled else "Completed", "plain")
    if facts.running < facts.desired and not (facts.is_job and facts.running):
        return ServiceState("Starting", "busy")
    return ServiceState("Running", "good") if facts.running else ServiceState("No tasks", "plain")


def _find_problem(facts: ServiceFacts, wait: str) -> ServiceState | None:
    if facts.outage or (facts.failure and not facts.running):
        cause = "" if facts.running else facts.failure or wait
        return ServiceState("Failing", "bad", cause or facts.outage)
    if facts.update in _PAUSED:
        return ServiceState(_PAUSED[facts.update], "warn", facts.failure or facts.update_message)
    if facts.failure:
        return ServiceState("Degraded", "warn", facts.failure)
    if facts.recent_failure:
        return ServiceState("Restarted", "warn", facts.recent_failure)
    return ServiceState("Warning", "warn", facts.warning) if facts.warning else None
