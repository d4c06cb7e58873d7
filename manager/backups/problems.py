"""What is wrong with the backups. Alerts, `doctor`, the metrics and the lists share this. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

from gotext.durations import human_duration
from gotext.timestamps import rfc3339
from manager.access.places import collection_of_service
from manager.backups.chains import find_interval
from manager.backups.coverage import find_unlisted, list_excluded
from manager.backups.damage import describe_damage, list_damaged
from manager.backups.drills.schedule import is_drilled
from manager.backups.jobs import has_missed
from manager.backups.retention import find_last_good
from manager.backups.samedisk import describe_same_disk
from manager.backups.sets import find_schedule
from manager.doctor.lapses import BACKUP_GRACE_SECONDS
from manager.store import View
from manager.store.backup_sets import (
    awaits_takeover,
    get_target,
    is_isolated,
    is_read_only,
    is_trial,
)
from proto.ids import NodeID
from proto.levels import FEATURE_LEVEL
from proto.monitoring.checks import Check, some_of
from proto.objects import BackupSet, StackSource
from proto.objects.backups import CLUSTER_SET_ID
from proto.services.choices import UPDATE_POLL

FAILED, LATE, INCONSISTENT = "backup-failed", "backup-late", "backup-inconsistent"
UNVERIFIED, UNLISTED, AWAITED = "backup-damaged", "backup-missing", "restore-waiting"
SAME_DISK, _DRILL_FAILED = "backup-same-disk", "drill-failed"
_LAG_SECONDS = 60.0
"""How far a log may lag, beyond two of its intervals."""
TAKEOVER_ADVICE = "If the original is gone for good, run swarm backup-target takeover."


class Problem(NamedTuple):
    """A problem; `rule`, `identity` and `subject` are as in an alert's condition."""

    rule: str
    identity: str
    subject: str
    collection: str
    node_id: NodeID
    summary: str
    affects: str
    advice: str


def find_problems(view: View, now: float) -> Iterator[Problem]:
    """Yield the problems of all sets, and of the volumes that have none."""
    if get_target(view) is None:
        return
    yield from find_target_problems(view)
    for row in sorted(view.table(BackupSet), key=lambda row: (row.name, row.id)):
        yield from find_set_problems(view, row, now)
    for service, node in () if is_read_only(view) else find_unlisted(view):
        yield Problem(
            *(UNLISTED, f"{service.id}/{node.id}", f"service/{service.spec.name}"),
            *(collection_of_service(service), node.id),
            f"The volumes of service {service.spec.name} on {node.name} are not backed up",
            "Their data is lost with that node.",
            "Run swarm backup-target run to see why.",
        )


def find_target_problems(view: View) -> Iterator[Problem]:
    """Yield the problems of the target itself. A trial may read a copy of it on its own disk."""
    if not is_trial(view) and (what := describe_same_disk(view)):
        yield Problem(
            rule=SAME_DISK,
            identity="target",
            subject="backup",
            collection="/",
            node_id=NodeID(""),
            summary=f"The backup target {what}",
            affects="A failure of that disk destroys the data and its backups.",
            advice="Move the backups to another machine with swarm backup-target set.",
        )


def find_set_problems(view: View, row: BackupSet, now: float) -> Iterator[Problem]:
    """Yield the problems of one set."""
    is_cluster, good = row.id == CLUSTER_SET_ID, find_last_good(row.entries)
    retry = (
        "swarm backup-target run"
        if is_cluster
        else f"swarm volume backup --node {row.node_name} {row.name}"
    )
    affects = (
        f"A restore would lose all changes since {rfc3339(int(good.taken_at))}."
        if good
        else "There is no good backup of it."
    )

    def describe(rule: str, summary: str, advice: str, effect: str = affects) -> Problem:
        subject = "backup" if is_cluster else f"volume/{row.name}"
        identity = f"set/{row.id}"
        return Problem(
            rule, identity, subject, row.collection, row.node_id, summary, effect, advice
        )

    if row.is_awaited and row.error:
        cancel = f"swarm volume restore --cancel --node {row.node_name} {row.name}"
        advice = f"Fix this, or let them start without it: {cancel}"
        summary = f"Volume {row.name} of {row.node_name} is not restored yet: {row.error}"
        yield describe(AWAITED, summary, advice, "Its services wait.")
    yield from _find_storage_problems(row, retry, describe)
    if row.drill_error and is_drilled(row):
        summary = f"The drill of {row.title} has failed: {row.drill_error}"
        advice = f"Fix this, and run swarm backup-target drill {row.name}".rstrip()
        yield describe(_DRILL_FAILED, summary, f"{advice}.", "A real restore may fail too.")
    schedule = find_schedule(view, row)
    if schedule is None or is_read_only(view):
        return
    yield from _find_lag(view, row, now, describe)
    due_at = schedule.latest(now - BACKUP_GRACE_SECONDS) or 0.0
    if row.error:
        summary = f"The backup of {row.title} has failed: {row.error}"
        yield describe(FAILED, summary, f"Fix this, and run {retry}.")
    elif has_missed(row, due_at, now):
        advice = "See what is running with swarm backup-target inspect."
        yield describe(LATE, f"The backup of {row.title} is late", advice)
    elif row.entries and row.entries[-1].flaw:
        summary = f"The last backup of {row.title} is inconsistent: {row.entries[-1].flaw}"
        yield describe(INCONSISTENT, summary, f"Fix this, and run {retry}.")
    elif row.prune_error:
        summary = f"Expired backups of {row.title} were not deleted: {row.prune_error}"
        advice = f"Let the target's credentials delete files, and run {retry}."
        if row.prune_error.startswith("restic "):
            advice = "Run swarm backup-target verify, which repairs the repository."
        yield describe(FAILED, summary, advice, "The target keeps growing.")


def _find_lag(
    view: View, row: BackupSet, now: float, describe: Callable[..., Problem]
) -> Iterator[Problem]:
    """Say how far the stored log is behind its database, if that is too far."""
    interval = find_interval(view, row)
    reached_at = max((chain.reached_at for chain in row.chains), default=0.0)
    is_current = view.feature_level == FEATURE_LEVEL
    reason = row.log_error if is_current else "upgrade swarmd on all managers"
    if (
        not interval
        or not (reached_at or reason)
        or now - reached_at <= 2 * interval + _LAG_SECONDS
    ):
        return
    summary = f"The log of {row.title} is not stored: {reason}"
    if reached_at:
        lag = f"{human_duration(now - reached_at).lower()}, since {rfc3339(int(reached_at))}"
        summary = f"The stored log of {row.title} lags by {lag}" + (reason and f": {reason}")
    advice = "Fix this. The log then catches up, or starts again with a new backup."
    problem = describe(LATE, summary, advice, "A restore would lose the commits that it lacks.")
    yield problem._replace(identity=f"log/{row.id}")


def _find_storage_problems(
    row: BackupSet, retry: str, describe: Callable[..., Problem]
) -> Iterator[Problem]:
    """Yield the problems of what is in the target, which removed volumes can have too."""
    if row.verify_error:
        summary = f"The backups of {row.title} do not verify: {row.verify_error}"
        if row.is_repaired:
            remedy = f"run {retry}, which stores again what is missing"
            if not row.is_present:
                remedy = _advise_removal(row) or "run swarm backup-target verify"
            yield describe(
                UNVERIFIED, summary, f"Find out why the target loses files, and {remedy}."
            )
        else:
            advice = f"Check the target, and run swarm backup-target verify and then {retry}."
            yield describe(
                UNVERIFIED, summary, advice, "They may not be restorable, and none expires."
            )
    if row.check_error:
        summary = f"The verification of {row.title} did not finish: {row.check_error}"
        advice = "Fix this, and run swarm backup-target verify."
        problem = describe(FAILED, summary, advice, "This says nothing about its backups.")
        yield problem._replace(identity=f"verify/{row.id}")
    if row.entries and not row.record and row.prune_error:
        summary = f"The record of {row.title} still has the former recipient: {row.prune_error}"
        advice = "Fix this, and run swarm backup-target set again."
        problem = describe(FAILED, summary, advice, "Keep the former key until then.")
        yield problem._replace(identity=f"record/{row.id}")


def _advise_removal(row: BackupSet) -> str:
    damaged = list_damaged(row) if row.name else []
    if not damaged:
        return ""
    return (
        f"delete each damaged one, as by swarm volume rm-backups --id {damaged[0][:12]} {row.name}"
    )


def describe_pause(view: View) -> str:
    """Say what a restored cluster does not do until a takeover; "" if nothing waits for one."""
    if is_trial(view):
        what = "It makes no backups, deploys nothing from git, and sends no alerts or heartbeat."
        isolation = (
            " It is a trial: its tasks reach nothing outside, and it orders no certificates."
        )
        return what + isolation * is_isolated(view)
    if is_read_only(view):
        return (
            "It deploys nothing from git, and makes no backups while a volume awaits its restore, "
            "or if the target is away or has newer backups than it knows."
        )
    if awaits_takeover(view) and (
        len(view.table(StackSource)) or any(UPDATE_POLL.of(s.spec.labels) for s in view.services)
    ):
        return "It deploys nothing from git or from polled tags."
    return ""


def check_backups(view: View, now: float) -> Iterator[Check]:
    """Yield the checks of `swarm doctor`."""
    if what := describe_pause(view):
        yield Check("backups", "warning", f"This cluster was restored. {what}", TAKEOVER_ADVICE)
    problems = list(find_problems(view, now))
    for problem in problems:
        yield Check("backups", "warning", f"{problem.summary.removesuffix('.')}.", problem.advice)
    if (target := get_target(view)) is None or is_read_only(view):
        return
    for row in sorted(view.table(BackupSet), key=lambda row: (row.name, row.id)):
        if (damaged := list_damaged(row)) and not row.verify_error:
            what = f"No space is freed while {row.title} has {describe_damage(row, damaged)}."
            ways = filter(None, ("Wait until they expire", _advise_removal(row)))
            yield Check("backups", "advice", what, f"{', or '.join(ways)}.")
    if not problems:
        count = sum(bool(row.name and find_schedule(view, row)) for row in view.table(BackupSet))
        yield Check("backups", "ok", f"Backups go to {target.url} (volumes: {count}).")
    yield from _check_restores(view)
    if excluded := list_excluded(view):
        what = f"This is not backed up: {some_of(excluded)}."
        yield Check(
            "backups",
            "advice",
            what,
            "Keep data that matters in named local volumes, or add these labels.",
        )


def _check_restores(view: View) -> Iterator[Check]:
    """Say when each set was last restored."""
    rows = sorted(filter(is_drilled, view.table(BackupSet)), key=lambda row: (row.name, row.id))
    for row in rows:
        if row.restored_at:
            when = rfc3339(int(row.restored_at))
            yield Check("backups", "ok", f"A backup of {row.title} was last restored at {when}.")
    untried = [row.title for row in rows if not row.restored_at]
    if untried:
        what = f"No backup was ever restored of {some_of(untried)}."
        yield Check("backups", "advice", what, "Rehearse it with swarm backup-target drill.")
