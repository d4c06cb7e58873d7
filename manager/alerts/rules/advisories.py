"""The rule about critical vulnerabilities in the images of running services."""

from __future__ import annotations

from collections.abc import Iterator

from manager.access.places import collection_of_service
from manager.alerts.conditions import Condition
from manager.alerts.situation import Situation
from proto.monitoring.checks import some_of
from proto.objects import Alert

ADVISORIES_MAX = 500
"""How many of a service's advisories an alert remembers: those with the highest IDs."""

_RULE = "advisory"


def find_vulnerable_services(situation: Situation) -> Iterator[Condition]:
    """Yield the services with critical advisories. One more of them is told again."""
    view, advisories = situation.view, situation.facts.advisories
    if advisories is None:
        # A new leader keeps the alerts until it has looked itself.
        raised = (row for row in view.table(Alert) if row.rule == _RULE and not row.resolved_at)
        advisories = {row.subject.partition("/")[2]: row.items for row in raised}
    for name, found in advisories.items():
        ids = tuple(sorted(found, reverse=True)[:ADVISORIES_MAX])
        for service in view.services.find("name", name):
            yield Condition(
                rule=_RULE,
                identity=service.id,
                subject=f"service/{name}",
                collection=collection_of_service(service),
                summary=f"Service {name} runs an image with critical advisories: {some_of(ids)}",
                affects="Its tasks may be open to attack.",
                advice="Run swarm vuln ls --running --severity critical. Then rebuild the image, "
                "or dismiss the findings.",
                items=ids,
            )
