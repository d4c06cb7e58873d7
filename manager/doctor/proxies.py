"""Findings about the HTTPS proxies, the tasks that they cannot reach, and failing routes. Pure."""

from __future__ import annotations

from manager.doctor.cluster import names_of
from manager.proxy import reach
from manager.proxy.table import route_table
from manager.store import View
from proto.monitoring.checks import Check, Grade, Topic, or_else_ok, some_of
from proto.objects import Alert, Node, ProxySettings
from proto.objects.alerts import ERRORS_RULE, FLAPPING_RULE

_TOPIC: Topic = "proxy"
_GRADES: dict[str, Grade] = {ERRORS_RULE: "failure", FLAPPING_RULE: "warning"}


def proxy_checks(view: View) -> list[Check]:
    """Name the nodes whose proxy does not work; those with the same problem together."""
    settings = next(iter(view.table(ProxySettings)), None)
    if settings is None:
        return []
    nodes = [node for node in view.nodes if settings.selects(node.spec.labels)]
    shared: dict[tuple[Grade, str, str], list[Node]] = {}
    for node in nodes:
        if finding := _finding(settings, node):
            shared.setdefault(finding, []).append(node)
    found = [Check(_TOPIC, *finding, names_of(on)) for finding, on in sorted(shared.items())]
    if not nodes:
        what = f"No node has the label {settings.node_label}, so no proxy runs."
        found.append(Check(_TOPIC, "failure", what, "Add it with swarm node update --label-add."))
    services: dict[str, list[str]] = {}
    for service in view.services.find("routed", True):
        if reason := reach.service_obstacle(view, settings, service.id):
            services.setdefault(reason, []).append(service.spec.name)
    found += (
        Check(
            _TOPIC,
            "warning",
            f"The proxy cannot reach tasks of {some_of(sorted(names))}: {reason}.",
            "Fix that, or remove the route.",
        )
        for reason, names in sorted(services.items())
    )
    if closed := sorted(c.route.name for c in route_table(view).claims if c.route and c.is_closed):
        what = f"The secret or the forward-auth service of {some_of(closed)} is unusable."
        found.append(Check(_TOPIC, "failure", what, "Requests get 503; swarm route ls says why."))
    alerts = (row for row in view.table(Alert) if row.rule in _GRADES and not row.resolved_at)
    found += sorted(
        (Check(_TOPIC, _GRADES[row.rule], f"{row.summary}.", row.advice) for row in alerts),
        key=lambda check: check.what,
    )
    return or_else_ok(_TOPIC, found, "The HTTPS proxy runs on its nodes.")


def _finding(settings: ProxySettings, node: Node) -> tuple[Grade, str, str] | None:
    state, error = reach.proxy_state(settings, node)
    if state == "failed":
        remedy = "Fix the cause; the proxy then starts by itself."
        return "failure", f"The HTTPS proxy does not run: {error or 'it has exited'}.", remedy
    if state == "pending":
        return "warning", "The HTTPS proxy has not applied its settings.", "See the node's log."
    if error:
        return "warning", f"The HTTPS proxy runs, but: {error}.", "Fix the cause."
    return None
