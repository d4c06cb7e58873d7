"""The one check of consequences, and what becomes of a change that has some. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from manager.control.consequences import exposure, values
from manager.control.consequences.change import Change, Pair
from manager.store import Transaction, View
from manager.store.volumes.locations import has_volumes
from proto.containers.archives import ARCHIVES_LABEL
from proto.errors import ConsequencesError
from proto.ids import ServiceID
from proto.monitoring.checks import some_of
from proto.objects import Service, ServiceSpec
from proto.services.consequences import (
    ACCEPT_LABEL,
    Client,
    Consent,
    Consequence,
    Grade,
    Harm,
    format_acceptance,
    read_accepted,
)
from proto.services.consequencewire import convert_consequences
from proto.volumes.hostpaths import unpin
from scheduler.equivalence import normalize_template

_SHOWN_MAX = 50


class Findings(NamedTuple):
    """The consequences of a change, and its effects that prevent others.

    Attributes:
        notes: say what is done instead of a harm.
        effects: do that, in the transaction of the change.
    """

    consequences: tuple[Consequence, ...] = ()
    notes: tuple[str, ...] = ()
    effects: tuple[Callable[[Transaction], object], ...] = ()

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
        *exposure.find_widened_ports(change),
        *exposure.find_dropped_restrictions(change),
        *values.find_replaced_variables(change),
        *values.find_empty_passwords(change),
    ]
    services = (service for pair in change.pairs for service in pair if service is not None)
    has_mounts = any(s.spec.task.container.mounts or _has_more(change, s) for s in services)
    if not (has_mounts or change.folders):
        return Findings(tuple(dict.fromkeys(found)))
    # A service without data loads none of these.
    from manager.control.consequences import (  # noqa: PLC0415
        constraints,
        folders,
        generated,
        mounts,
        passwords,
        spread,
        versions,
        writers,
    )

    plans = [constraints.plan_homes(change, old, new) for old, new in change.list_changed()]
    labelled = _read_labels(change)
    upgrades = [
        versions.plan_version(
            change, old, new, change.consent.accepted | labelled.get(new.spec.name, frozenset())
        )
        for old, new in change.pairs
        if old is not None and new is not None
    ]
    found += (
        *(plan.consequence for plan in upgrades if plan.consequence),
        *(consequence for plan in plans for consequence in plan.consequences),
        *constraints.find_renamed_away(change),
        *constraints.find_stopped_tasks(change),
        *mounts.find_dropped_mounts(change),
        *folders.find_left_folders(change),
        *mounts.find_abandoned_folders(change),
        *mounts.find_anonymous_data(change),
        *spread.find_lost_spread(change),
        *generated.find_late_variables(change),
        *writers.find_second_writers(change),
        *writers.find_taken_volumes(change),
        *passwords.find_changed_passwords(change),
    )
    notes = tuple(note for plan in plans for note in plan.notes)
    effects: tuple[Callable[[Transaction], object], ...] = (
        *(plan.store for plan in plans),
        *(plan.store for plan in upgrades if plan.store),
        partial(passwords.apply_passwords, change),
    )
    return Findings(tuple(dict.fromkeys(found)), notes, effects)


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
    if consequence.harm in consent.accepted or consent.client is Client.AUTOMATIC_ROLLBACK:
        return False
    return consequence.grade >= (Grade.QUESTION if view.refuses_harm else Grade.PROHIBITION)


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
    subject: str, obstacles: Iterable[Consequence], remedy: str = ""
) -> ConsequencesError:
    """Return the error that names the obstacles and how to accept them, by default with a flag."""
    found = tuple(obstacles)
    lines = [consequence.message for consequence in found[:_SHOWN_MAX]]
    if len(found) > _SHOWN_MAX:
        lines.append(f"and {len(found) - _SHOWN_MAX} more")
    lines.append(f"to accept this, {remedy or f'run the swarm command with {_format_flag(found)}'}")
    return ConsequencesError(
        "\n  ".join([f"{subject} was not changed:", *lines]), convert_consequences(found)
    )


def _format_flag(obstacles: Iterable[Consequence]) -> str:
    return f"--accept {','.join(sorted({consequence.harm for consequence in obstacles}))}"


def _describe_remedy(change: Change, obstacles: list[Consequence]) -> str:
    """Say how the client of a change accepts its harm."""
    client, flag = change.consent.client, _format_flag(obstacles)
    if change.is_rollback:  # It brings back the labels that there were.
        return f"run swarm service rollback {flag}" if client is Client.DOCKER else ""
    former = {old.spec.name: old.spec.labels for old, _ in change.pairs if old is not None}
    used = {ACCEPT_LABEL: ",".join(labels.get(ACCEPT_LABEL, "") for labels in former.values())}
    words = ",".join(sorted({format_acceptance(found.harm, used) for found in obstacles}))
    names = sorted({found.service for found in obstacles} - {""})
    whom = f"service{'s' * (len(names) > 1)} {some_of(names)}" if names else "a service"
    label = f"give {whom} the label {ACCEPT_LABEL}={words}"
    if client is Client.COMMIT:
        stack = change.deployment.stack if change.deployment else "STACK"
        command = f"swarm stack redeploy {flag} {stack}"
        return f"run {command}, or {label}, under deploy.labels in the compose file"
    if client is Client.DOCKER:
        return f"{label} (--label or --label-add, or deploy.labels in a compose file)"
    return f"run the swarm command with {flag}, or {label} (deploy.labels in a compose file)"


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
        raise describe_refusal(subject, obstacles, _describe_remedy(change, obstacles))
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
    found: Iterable[Consequence] = (),
) -> list[str]:
    """Do the same for a request that names one service, and return its warnings."""
    pair = Pair(before.services.get(service_id), tx.services.get(service_id))
    assert pair.new is not None
    consent = consent or Consent()
    is_explicit = not (is_rollback or consent.is_from_file)
    if pair.old is not None and is_explicit and _only_unmounts(pair.old.spec, pair.new.spec):
        consent = consent.add([Harm.LEAVE_DATA])
    change = Change(before, tx, (pair,), consent, is_rollback=is_rollback, found=tuple(found))
    return admit_change(tx, change, f"service {pair.new.spec.name}")[0].warnings


def _only_unmounts(old: ServiceSpec, new: ServiceSpec) -> bool:
    """Tell whether a request does nothing but remove mounts, which its author must have meant."""
    had, has = ({(m.source, m.target) for m in s.task.container.mounts} for s in (old, new))
    if not has < had:
        return False
    old, new = unpin(old), unpin(new)
    container = replace(old.task.container, mounts=new.task.container.mounts)
    task = replace(old.task, container=container, ownership=new.task.ownership)
    is_same = normalize_template(task) == normalize_template(new.task)
    return is_same and (old.mode, old.labels) == (new.mode, new.labels)


def admit_node_change(
    view: View, subject: str, found: Iterable[Consequence], consent: Consent, word: str = ""
) -> list[str]:
    """Judge a change of nodes or of access to them, and return its warnings.

    `word` is what the label of a changed node needs in order to accept the harm.

    Raises:
        ConsequencesError: somebody has to accept its harm first.
    """
    found = tuple(found)
    if obstacles := [row for row in found if is_obstacle(view, consent, row)]:
        remedy = "run the swarm command with --force"
        if word and consent.client is Client.DOCKER:
            remedy += f", or docker node update with --label-add {ACCEPT_LABEL}={word}"
        raise describe_refusal(subject, obstacles, remedy)
    return [row.message for row in found if row.grade is Grade.NOTICE]
