"""The rule about the certificates of routes. It is loaded only in a cluster with a proxy."""

from __future__ import annotations

from collections.abc import Iterator

from manager.access.places import collection_of_service
from manager.alerts.conditions import Condition, Cover, choose_hold
from manager.alerts.situation import Situation
from manager.certificates.hosts import CLOCK, certificate_statuses
from manager.certificates.reports import judge_certificate, judge_setback
from manager.proxy.table import route_table
from proto.access.collections import ROOT
from proto.objects.alerts import CRITICAL, WARNING
from proto.routing.issuer import HOOK_OUTPUT


def find_failed_certificates(situation: Situation) -> Iterator[Condition]:
    """Yield the hosts whose certificates `swarm doctor` objects to, and a clock set back."""
    view, now = situation.view, situation.now
    if setback := judge_setback(view):
        yield Condition(
            rule="clock",
            identity="setback",
            subject="clock",
            summary=setback.what.removesuffix("."),
            affects="If it stays behind, clients reject the private CA's certificates after a day.",
            advice=setback.remedy,
        )
    table = route_table(view)
    collections: dict[str, set[str]] = {}
    for claim in table.claims:
        if claim.route and not claim.error and (service := view.services.get(claim.service_id)):
            collections.setdefault(claim.route.host, set()).add(collection_of_service(service))
    for host, status in certificate_statuses(view, table, now).items():
        if (finding := judge_certificate(status, now)) is None:
            continue
        grade, what, remedy = finding
        is_failure, paths = grade == "failure", collections.get(host, set())
        yield Condition(
            rule="certificate",
            identity=host,
            subject=f"certificate/{host}",
            collection=min(paths) if len(paths) == 1 else ROOT,
            severity=CRITICAL if is_failure else WARNING,
            # The output of a DNS hook is for administrators only.
            summary=f"The certificate for {host}: {what.partition(HOOK_OUTPUT)[0]}",
            affects=f"Browsers reject https://{host}"
            + ("." if is_failure else " unless it has a valid certificate in time."),
            advice=remedy,
            hold_seconds=choose_hold(is_planned=not is_failure and status.state != "valid"),
            cover=Cover.OTHER if status.reason == CLOCK and status.served else Cover.NONE,
        )
