"""Rules for the failures of `swarm doctor` that take services down while their tasks run."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from manager.alerts.conditions import HOLD_SECONDS, Condition, choose_hold
from manager.alerts.health import is_away, is_in_maintenance, is_stopped_on_purpose
from manager.alerts.rules.problems import list_effects
from manager.alerts.situation import Situation
from manager.allocator.kept_ports import REMEDY, KeptPorts
from manager.doctor.cluster import names_of
from manager.proxy.reach import proxy_state
from manager.proxy.table import proxy_settings
from proto.ids import ServiceID
from proto.monitoring.checks import Check, some_of
from proto.objects import Node
from proto.objects.alerts import CRITICAL, WARNING
from proto.states import TaskState

FAULT_RULE = "network-fault"
_TOPICS = frozenset({"firewall", "networks"})
_CONFIRM_SECONDS = 20.0
"""Less than the pause between checkups, so the second one that finds a fault raises its alert."""


def find_failed_proxies(situation: Situation) -> Iterator[Condition]:
    """Yield the proxies that do not run, and those that could not apply all routes."""
    view = situation.view
    if (settings := proxy_settings(view)) is None:
        return
    nodes = sorted((n for n in view.nodes if settings.selects(n.spec.labels)), key=lambda n: n.id)
    states = [(node, *proxy_state(settings, node)) for node in nodes if not is_away(node)]
    failed = [(node, error) for node, state, error in states if state == "failed"]
    impaired = [(node, error) for node, state, error in states if error and state != "failed"]
    if nodes and not (failed or impaired):
        return
    if all(map(is_stopped_on_purpose, view.services.find("routed", True))):
        return
    if failed or not nodes:
        where = some_of(names_of(node for node, _ in failed)) or "any node"
        reason = failed[0][1] if failed else f"none has the label {settings.node_label}"
        summary = f"The proxy does not run on {where}: {reason or 'it has exited'}"
        yield _describe_proxies(summary, [node for node, _ in failed], is_down=True)
    if impaired:
        where = some_of(names_of(node for node, _ in impaired))
        summary = f"The proxy on {where} has not applied all routes and settings: {impaired[0][1]}"
        yield _describe_proxies(summary, [node for node, _ in impaired], is_down=False)


def _describe_proxies(summary: str, nodes: list[Node], *, is_down: bool) -> Condition:
    return Condition(
        rule="proxy-down" if is_down else "proxy-impaired",
        identity="cluster",
        subject="proxy",
        severity=CRITICAL if is_down else WARNING,
        summary=summary,
        affects="No route answers there." if is_down else "Some routes may not answer there.",
        advice="Run swarm proxy status, and fix the cause. The proxy then recovers by itself.",
        hold_seconds=choose_hold(is_planned=bool(nodes) and all(map(is_in_maintenance, nodes))),
        items=tuple(node.id for node in nodes),
    )


def find_taken_ports(situation: Situation) -> Iterator[Condition]:
    """Yield the running services whose published port leads to a program of a node instead."""
    view = situation.view
    kept = KeptPorts((node for node in view.nodes if not is_away(node)), view.services.get)
    for service in view.services:
        if not service.endpoint.ports:
            continue
        tasks = view.tasks.find("service_id", service.id)
        hosts = {task.node_id for task in tasks if task.status.state is TaskState.RUNNING}
        for text in kept.warnings(service, hosts) if hosts else ():
            yield Condition(
                rule="port-in-use",
                identity=service.id,
                subject=f"service/{service.spec.name}",
                summary=f"Service {service.spec.name}: {text}",
                affects="Clients that connect there do not reach the service.",
                advice=f"{REMEDY.capitalize()}.",
                hold_seconds=HOLD_SECONDS,
            )


def select_faults(checks: Iterable[Check], nodes: Iterable[Node]) -> tuple[Check, ...]:
    """Return the failures that cut tasks off, without those of nodes that are away or drained."""
    absent = set(names_of(n for n in nodes if is_away(n) or is_in_maintenance(n) or n.absence))
    return tuple(
        check
        for check in checks
        if check.grade == "failure" and check.topic in _TOPICS and absent.isdisjoint(check.nodes)
    )


def find_network_faults(situation: Situation) -> Iterator[Condition]:
    """Yield what the last checkup has found. Until there is one, an open alert stays."""
    checkup, alert = situation.facts.checkup, situation.open_alerts.get(f"{FAULT_RULE}/cluster")
    if checkup is not None and checkup.faults:
        first = checkup.faults[0]
        where = some_of(sorted({name for check in checkup.faults for name in check.nodes}))
        summary, advice = first.what.removesuffix("."), f"{first.remedy} See swarm doctor."
        affects = f"Connections of the tasks on {where or 'some nodes'} fail."
        if routes := sorted(route for found in situation.failing.values() for route in found):
            affects += f" Requests to {some_of(routes)} fail."
    elif checkup is None and alert is not None:
        summary, affects, advice = alert.summary, alert.affects, alert.advice
    else:
        return
    yield Condition(
        rule=FAULT_RULE,
        identity="cluster",
        subject="network",
        severity=CRITICAL,
        summary=summary,
        affects=affects,
        advice=advice,
        hold_seconds=_CONFIRM_SECONDS,
        observed_at=0.0 if checkup is None else checkup.at,
        items=list_effects(alert, situation.failing, situation.now),
        has_quiet_items=True,
    )


def is_cut_off(situation: Situation, service_id: ServiceID) -> bool:
    """Tell whether the alert of a network fault stands for a service's failing requests."""
    return any(service_id in condition.items for condition in find_network_faults(situation))
