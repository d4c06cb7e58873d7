"""Finds the problems of a service that are due to another service."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from manager.access.places import collection_of_service
from manager.alerts.conditions import HOLD_SECONDS
from manager.alerts.rules.problems import Incident, Kind, list_effects
from manager.alerts.situation import Situation
from manager.health.related import find_named, list_dependencies, list_related
from manager.store.silences import find_silence_end
from proto.ids import ServiceID
from proto.objects import Alert, AlertSilence, is_job
from proto.services.restarts import DELAY_SECONDS_MAX, JITTER, STABLE_SECONDS
from proto.states import TaskState

_SAME_DEPLOYMENT_SECONDS = 2.0
_RETRY_SECONDS = DELAY_SECONDS_MAX * (1 + JITTER) + 10
_NAMED_SERVICE = re.compile(r"\bservice ([\w.-]*\w)")


class Blame:
    """The causes among the services with problems.

    Attributes:
        outages: for a service that is down, the one whose alert stands for that.
        deployments: the same for a failed update.
    """

    def __init__(self, situation: Situation, incidents: Mapping[ServiceID, Incident]) -> None:
        """Judge all incidents."""
        self._situation, self._view = situation, situation.view
        self._suspects = {key: row for key, row in incidents.items() if not self._is_silenced(row)}
        self.deployments = _find_roots(
            {key: self._find_update_cause(row) for key, row in incidents.items()}
        )
        down = {key: row for key, row in incidents.items() if row.is_down}
        self.outages = _find_roots(
            {key: self._find_twin(key) or self._find_outage_cause(row) for key, row in down.items()}
        )

    def _find_twin(self, key: ServiceID) -> Incident | None:
        """Return the service that the same deployment took down, if its alert covers this one."""
        other = self._suspects.get(self.deployments.get(key, ServiceID("")))
        if other is None or not other.is_down:
            return None
        return other if list_effects(other.outage_alert, {key}, self._situation.now) else None

    def _is_silenced(self, incident: Incident) -> bool:
        service = incident.service
        subject = f"service/{service.spec.name}"
        alert = Alert("", subject=subject, collection=collection_of_service(service))
        return bool(find_silence_end(self._view.table(AlertSilence), alert, self._situation.now))

    def _list_suspects(self, incident: Incident) -> Iterator[Incident]:
        ids = list_related(self._view, incident.service) & self._suspects.keys()
        return (self._suspects[key] for key in sorted(ids))

    def _find_awaited(self, incident: Incident, text: str) -> Incident | None:
        """Return the service with a problem that the orchestrator names as what this waits for."""
        for name in _NAMED_SERVICE.findall(text):
            row = find_named(self._view, incident.service, name)
            if row is not None and row.id != incident.service.id and row.id in self._suspects:
                return self._suspects[row.id]
        return None

    def _find_update_cause(self, incident: Incident) -> Incident | None:
        failure = incident.problems[0]
        if failure.kind is not Kind.DEPLOYMENT or incident.service.update_status is None:
            return None
        if (awaited := self._find_awaited(incident, failure.summary)) is not None:
            return awaited
        twins = (
            other
            for other in self._list_suspects(incident)
            if other.problems[0].rule == failure.rule
            and abs(other.problems[0].began_at - failure.began_at) <= _SAME_DEPLOYMENT_SECONDS
            and self._find_awaited(other, other.problems[0].summary) is None
        )
        first = min(
            (incident, *twins),
            key=lambda row: (failure.rule not in row.alerts, not row.is_down, row.service.id),
        )
        return None if first is incident else first

    def _find_outage_cause(self, incident: Incident) -> Incident | None:
        health, now = incident.health, self._situation.now
        lacks_tasks = health is not None and health.is_down(now)
        if pending := next((p for p in incident.problems if p.rule == "task-pending"), None):
            awaited = self._find_awaited(incident, pending.summary)
            if lacks_tasks:
                return awaited if awaited and self._stands_for(awaited, incident) else None
        if lacks_tasks and health is not None and health.causes:
            return None
        needed = list_dependencies(self._view, incident.service)
        for other in self._list_suspects(incident):
            if other.health is not None and other.health.is_down(now):
                # Of two services that crash, either may be the cause, unless the file says which.
                is_likely = not lacks_tasks or (_has_crashed(incident) and not _has_crashed(other))
                is_cause = other.service.id in needed or (
                    is_likely
                    and incident.service.id not in list_dependencies(self._view, other.service)
                )
            else:
                failed_at = other.problems[-1].observed_at or 0.0
                is_cause = other.service.id in needed and now - failed_at < HOLD_SECONDS
            if is_cause and other.is_down and self._stands_for(other, incident):
                return other
        return None

    def _stands_for(self, cause: Incident, effect: Incident) -> bool:
        """Tell whether the alert of a cause is yet to come, or was raised along with an effect."""
        nodes = () if cause.health is None else cause.health.absent_nodes
        keys = (f"{rule}/{node.id}" for node in nodes for rule in ("node-down", "manager-locked"))
        own = [cause.outage_alert] if cause.is_down else list(cause.alerts.values())
        alerts = list(filter(None, (*own, *map(self._situation.open_alerts.get, keys))))
        return not alerts or any(
            list_effects(alert, {effect.service.id}, self._situation.now) for alert in alerts
        )

    def is_recovering(self, incident: Incident) -> bool:
        """Tell whether a service has not crashed since another that it may need has come back."""
        if incident.health is None or not _has_crashed(incident):
            return False
        tasks = (task for tasks in incident.health.slots.values() for task in tasks)
        failures = [task for task in tasks if task.status.state is TaskState.FAILED]
        failed_at = max((task.status.timestamp for task in failures), default=0.0)
        if not failures[1:] or self._situation.now - failed_at > _RETRY_SECONDS + STABLE_SECONDS:
            return False
        others = filter(
            None, map(self._view.services.get, list_related(self._view, incident.service))
        )
        return any(
            task.status.state is TaskState.RUNNING and task.status.running_at >= failed_at
            for other in others
            if not is_job(other.spec.mode)
            for task in self._view.tasks.find("service_id", other.id)
        )


def _has_crashed(incident: Incident) -> bool:
    return any(p.task_id and p.kind is not Kind.DEPLOYMENT for p in incident.problems)


def _find_roots(causes: Mapping[ServiceID, Incident | None]) -> dict[ServiceID, ServiceID]:
    """Follow each chain of causes to its end. Of a cycle, one service is the cause."""
    roots = {}
    for key in causes:
        chain = [key]
        while (cause := causes.get(chain[-1])) is not None and cause.service.id not in chain:
            chain.append(cause.service.id)
        root = chain[-1] if cause is None else min(chain[chain.index(cause.service.id) :])
        if root != key:
            roots[key] = root
    return roots
