"""The one check of consequences, and what becomes of a change that has some. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from manager.control.consequences import exposure, values
from manager.control.consequences.change import Change, Pair
from manager.store import Transaction, View
from manager.store.volumes.locations import has_volumes
from proto.containers.archives import ARCHIVES_LABEL
from proto.errors import ConsequencesError
from proto.ids import ServiceID
from proto.monitoring.checks import some_of
from proto.objects import Service
from proto.services.consequences import (
    ACCEPT_LABEL,
    Consent,
    Consequence,
    Grade,
    Harm,
    format_acceptance,
    read_accepted,
)
from proto.services.consequencewire import convert_consequences

_SHOWN_MAX = 50


class Findings(NamedTuple):
    """The consequences of a change, and its effects that prevent others.

    Attributes:
        notes: say what is done instead of a harm.
        effects: do that, in the transaction of the change.
    """

    consequences: tuple[Consequence, ...] = ()
    notes: tuple[str, ...] = ()
    effects: tuple[Callable[[Transaction], None], ...] = ()

    @property
    def warnings(self) -> list[str]:
        """What the author of a change that is made has to read."""
        return [*(found.message for found in self.consequences), *self.notes]


def find_consequences(change: Change) -> Findings:
    """Return the harm that a change does, whether or not it is accepted."""
    found = [
        *change.found,
        *exposure.find_opened_routes(change),
        *exposure.find_opened_ports(change),
        *values.find_replaced_variables(change),
    ]
    services = (service for pair in change.pairs for service in pair if service is not None)
    if not any(s.spec.task.container.mounts or _has_more(change, s) for s in services):
        return Findings(tuple(dict.fromkeys(found)))
    # A service without data loads none of these.
    from manager.control.consequences import constraints, mounts, passwords, writers  # noqa: PLC0415

    plans = [constraints.plan_homes(change, old, new) for old, new in change.list_changed()]
    found += (
        *(consequence for plan in plans for consequence in plan.consequences),
        *constraints.find_renamed_away(change),
        *constraints.find_stopped_tasks(change),
        *mounts.find_dropped_mounts(change),
        *mounts.find_abandoned_folders(change),
        *mounts.find_anonymous_data(change),
        *writers.find_second_writers(change),
        *passwords.find_changed_passwords(change),
    )
    notes = tuple(note for plan in plans for note in plan.notes)
    return Findings(tuple(dict.fromkeys(found)), notes, tuple(plan.store for plan in plans))


def _has_more(change: Change, service: Service) -> bool:
    """Tell whether a service without mounts has anonymous volumes, or a project's files."""
    labels = service.spec.task.container.labels
    return ARCHIVES_LABEL in labels or has_volumes(change.before, service.spec)


def _read_labels(change: Change) -> dict[str, frozenset[Harm]]:
    """Return what the labels accept, by service; under "" what any of them accepts."""
    found = {
        new.spec.name: read_accepted(new.spec.labels, old.spec.labels if old else {})
        for old, new in change.list_changed()
        if ACCEPT_LABEL in new.spec.labels and not change.is_rollback
    }
    return found | {"": frozenset[Harm]().union(*found.values())}


def is_obstacle(view: View, consent: Consent, consequence: Consequence) -> bool:
    """Tell whether a consequence keeps a request from being carried out, unless a label says so."""
    if consequence.harm in consent.accepted:
        return False
    least = Grade.QUESTION if consent.asks else Grade.REFUSAL
    refuses = view.require_cluster().spec.refuses_harm
    return consequence.grade >= (least if refuses else Grade.PROHIBITION)


def list_obstacles(change: Change, findings: Findings) -> list[Consequence]:
    """Return the consequences that somebody has to accept before the change is made."""
    labelled = _read_labels(change)
    return [
        consequence
        for consequence in findings.consequences
        if is_obstacle(change.before, change.consent, consequence)
        if consequence.harm not in labelled.get(consequence.service, ())
    ]


def describe_refusal(
    subject: str, obstacles: Iterable[Consequence], label: str = ""
) -> ConsequencesError:
    """Return the error that names the obstacles, the flag and, if there is one, the label."""
    found = tuple(obstacles)
    lines = [consequence.message for consequence in found[:_SHOWN_MAX]]
    if len(found) > _SHOWN_MAX:
        lines.append(f"and {len(found) - _SHOWN_MAX} more")
    harms = ",".join(sorted({consequence.harm for consequence in found}))
    lines.append(f"to accept this, run the swarm command with --accept {harms}{label}")
    return ConsequencesError(
        "\n  ".join([f"{subject} was not changed:", *lines]), convert_consequences(found)
    )


def _describe_label(change: Change, obstacles: list[Consequence]) -> str:
    if change.is_rollback:
        return ""  # It brings back the labels that there were.
    former = {old.spec.name: old.spec.labels for old, _ in change.pairs if old is not None}
    used = {ACCEPT_LABEL: ",".join(labels.get(ACCEPT_LABEL, "") for labels in former.values())}
    words = ",".join(sorted({format_acceptance(found.harm, used) for found in obstacles}))
    names = sorted({found.service for found in obstacles} - {""})
    whom = f"service{'s' * (len(names) > 1)} {some_of(names)}" if names else "a service"
    return f", or give {whom} the label {ACCEPT_LABEL}={words} (deploy.labels in a compose file)"


def admit_change(
    tx: Transaction, change: Change, subject: str, *, only_lists: bool = False
) -> tuple[Findings, list[Consequence]]:
    """Complete a change in its transaction; return the findings, and with `only_lists` obstacles.

    Raises:
        ConsequencesError: somebody has to accept its harm first.
    """
    findings = find_consequences(change)
    obstacles = list_obstacles(change, findings)
    if obstacles and not only_lists:
        raise describe_refusal(subject, obstacles, _describe_label(change, obstacles))
    for effect in findings.effects:
        effect(tx)
    return findings, obstacles


def admit_service(
    tx: Transaction,
    before: View,
    service_id: ServiceID,
    consent: Consent | None,
    *,
    is_rollback: bool,
) -> list[str]:
    """Do the same for a request that names one service, and return its warnings."""
    pair = Pair(before.services.get(service_id), tx.services.get(service_id))
    assert pair.new is not None
    change = Change(before, tx, (pair,), consent or Consent(), is_rollback=is_rollback)
    return admit_change(tx, change, f"service {pair.new.spec.name}")[0].warnings
