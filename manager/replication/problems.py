"""What is wrong with a replicated volume; its row has that for alerts and `doctor`. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from manager.control.services.failover import list_obstacles
from manager.replication import fitness, promotions
from manager.replication.groups import Group, list_groups, name_node
from manager.replication.observations import Observations
from manager.replication.placement import is_awaited
from manager.replication.takeover import plan_takeover
from manager.store import View
from manager.store.volumes.remedies import describe_replicated_remedies, find_backup, suggest_backup
from manager.store.volumes.replicated.rows import is_up, list_unsent
from proto.monitoring.checks import Check, some_of
from proto.objects import NodeRole, ReplicatedVolume, VolumeProblem, VolumeSettings
from proto.parsing.names import is_volume_name
from proto.volumes.replication.leases import LEASE_SECONDS
from proto.volumes.replication.reports import DATA_LOST, NAME_TAKEN, NO_SPACE
from proto.volumes.replication.wire import REPLICATION_PORT

UNAVAILABLE, DEGRADED = "volume-unavailable", "volume-degraded"
BEHIND, FAILED, FULL = "volume-behind", "volume-failed", "volume-full"
ROLLBACK_LOST = "volume-rollback-lost"
FREE_SHARE_MIN = 0.1
_LAG_SECONDS_MAX = 60.0
_REASONS_MAX = 3


def limit_age(settings: VolumeSettings) -> float:
    """Return the age from which a copy is behind: it is late, or could not be promoted."""
    late = 2 * settings.interval_seconds + _LAG_SECONDS_MAX
    loss = settings.max_loss_seconds
    return late if loss is None else min(late, loss - LEASE_SECONDS)


def find_problems(
    view: View, row: ReplicatedVolume, group: Group, seen: Observations
) -> Iterator[VolumeProblem]:
    """Yield a volume's problems, each rule once."""
    owner = seen.find_owner_report(row)
    if not row.owner:
        reason = "it waits for its backup" if is_awaited(view, row) else "no node can keep it"
        summary = f"{reason}{_describe_refusals(view, row, seen)}"
        yield VolumeProblem(
            UNAVAILABLE, summary, "See swarm doctor, and its services' constraints."
        )
    elif not is_up(view, row.owner):
        yield _describe_outage(view, row, group, seen)
    elif owner is not None and owner.has_leftover:
        summary = f"node {name_node(view, row.owner)} has a copy of this name from a former cluster"
        advice = (
            f"An administrator can use it with swarm volume adopt --collection {row.collection} "
            f"{row.name}, or add another name to that command to let this volume start empty."
        )
        yield VolumeProblem(UNAVAILABLE, summary, advice)
    elif owner is not None and owner.error == NAME_TAKEN:
        advice = f"Keep that one's data with swarm volume convert {row.name}, or remove it there."
        yield VolumeProblem(UNAVAILABLE, f"node {name_node(view, row.owner)}: {NAME_TAKEN}", advice)
    elif owner is not None and owner.error and not owner.is_active:
        takeover = plan_takeover(view, row, group, seen)
        can_promote = takeover is not None and not takeover.obstacles
        advice = (
            f"Fix this, or run swarm volume promote {row.name}." if can_promote else "Fix this."
        )
        if owner.error == DATA_LOST and not can_promote:
            advice = (
                "Check that node's disk. If the cluster was restored, the volume may have moved: "
                f"run swarm volume adopt {row.name} NEW-NAME, and mount that."
            )
        if owner.error == DATA_LOST:
            advice += f" To start empty, run `swarm volume recover --empty {row.name}`."
            if not can_promote and (entry := find_backup(view, row.owner, row)):
                backup = suggest_backup(row.name, entry)
                advice += (
                    f" To restore {backup.source}, stop its services, run that command, and then "
                    f"`{backup.command}`."
                )
        yield VolumeProblem(
            UNAVAILABLE, f"node {name_node(view, row.owner)}: {owner.error}", advice
        )
    elif row.origin is None:
        yield from _find_copy_problems(view, row, group, seen)
    yield from _find_lost_rollback(row)


def _find_lost_rollback(row: ReplicatedVolume) -> Iterator[VolumeProblem]:
    if row.rollback_lost_at:
        yield VolumeProblem(
            ROLLBACK_LOST,
            "the snapshot from before its last update is gone",
            "It gives way when the volume is nearly full. Take a snapshot or a backup now, and "
            f"run swarm volume update --opt size=SIZE {row.name}.",
        )


def _describe_refusals(view: View, row: ReplicatedVolume, seen: Observations) -> str:
    refusals = seen.list_refusals(row).items()
    reasons = sorted(f"{name_node(view, key)}: {why}" for key, why in refusals if key in view.nodes)
    return f" ({'; '.join(reasons[:_REASONS_MAX])})" if reasons else ""


def _describe_outage(
    view: View, row: ReplicatedVolume, group: Group, seen: Observations
) -> VolumeProblem:
    rows = [other for other in group.read_rows(view) if other.owner == row.owner]
    takeover = plan_takeover(view, row, group, seen)
    advice = f"Start that node again, or run swarm volume promote {row.name}."
    if takeover is None:
        reason = "no other node has a complete copy"
        advice = "Start that node again, or remove it and restore a backup."
    elif row.is_revoked:
        reason = "a copy is being promoted"
    elif takeover.obstacles:
        reason = takeover.obstacles[0]
        advice = (
            "Start that node again. If it is gone for good, run swarm node rm, and look here again."
        )
    elif takeover.candidate.is_outdated:
        node = name_node(view, takeover.candidate.node_id)
        reason = f"no other node has a complete copy that is current; {node} has an outdated one"
    elif unset := [other.name for other in rows if other.settings.max_loss_seconds is None]:
        reason = f"volume {unset[0]} has no max-loss, so a person has to promote a copy"
    elif not takeover.candidate.is_exact:
        reason = "the age of its copy is not certain, since that node has rebooted"
    else:
        reason = "a promotion could lose more than max-loss allows"
    summary = f"its owner {name_node(view, row.owner)} is down, and {reason}"
    if row.owner not in view.nodes:
        summary = f"its owner was removed, and {reason}"
        flag = " --ignore-obstacles" if takeover and takeover.obstacles else ""
        promotion = f"swarm volume promote{flag} {row.name}" if takeover else ""
        advice = f"You can {describe_replicated_remedies(view, row, promotion)}."
        if takeover is None:
            advice += " If a removed node still has a copy, join it and see swarm volume adopt."
    return VolumeProblem(UNAVAILABLE, summary, _advise_unlock(view, row) + advice)


def _advise_unlock(view: View, row: ReplicatedVolume) -> str:
    owner = view.nodes.get(row.owner)
    has_autolock = view.cluster is not None and view.cluster.spec.auto_lock_managers
    if has_autolock and owner is not None and owner.spec.role is NodeRole.MANAGER:
        return "If that manager is locked, run swarm unlock on it. "
    return ""


def _advise_more_copies(row: ReplicatedVolume, seen: Observations) -> str:
    if NAME_TAKEN in seen.list_refusals(row).values():
        return f"Remove that volume with swarm volume rm --node NODE {row.name}."
    return "Start or join a node that meets its services' constraints, or lower its copies."


def _find_copy_problems(
    view: View, row: ReplicatedVolume, group: Group, seen: Observations
) -> Iterator[VolumeProblem]:
    complete = [s.node_id for s in row.standbys if s.is_complete and not s.is_lost]
    present = [node_id for node_id in complete if is_up(view, node_id)]
    owner = seen.find_owner_report(row)
    links = {} if owner is None else owner.links
    cut = [f"{name_node(view, key)}: {link.error}" for key, link in links.items() if link.error]
    why = f" ({min(cut)})" if cut else ""
    make_room = f"Remove snapshots, or run swarm volume update --opt size=SIZE {row.name}."
    if_full = f"A copy is full, with its own snapshots. {make_room}" if NO_SPACE in why else ""
    if len(present) + 1 < row.settings.copies:
        summary = f"it has {len(present) + 1} of {row.settings.copies} copies"
        advice = if_full or _advise_more_copies(row, seen)
        yield VolumeProblem(
            DEGRADED, summary + (why or _describe_refusals(view, row, seen)), advice
        )
    elif (
        present
        and not promotions.list_candidates(view, group.read_rows(view), seen, {})
        and len(group.ids) > 1
    ):
        summary = "no node has copies of all volumes that its services mount with it"
        advice = "Give each of them at least 2 copies."
        if promotions.list_whole_copies(view, group.read_rows(view), seen, {}):
            summary = f"its copies share no moment with the other volumes of its services yet{why}"
            advice = "If this lasts, see swarm volume inspect for each of them."
        yield VolumeProblem(DEGRADED, summary, advice)
    elif reason := _find_unfit(view, row, group, seen):
        advice = "Fix this, or add a node that can run its services and has room for a copy."
        yield VolumeProblem(DEGRADED, f"a standby could not take over: {reason}", advice)
    reports = {key: report for key in row.members if (report := seen.find_report(row, key))}
    limit = limit_age(row.settings)
    late = [key for key in present if key not in reports or reports[key].age_seconds > limit]
    late += (key for key in present if key in links and NO_SPACE in links[key].error)
    if late:
        advice = f"Check both nodes' disks, and TCP port {REPLICATION_PORT} between them."
        advice = if_full or advice
        yield VolumeProblem(
            BEHIND, f"its copy on {name_node(view, late[0])} is behind{why}", advice
        )
    failed = [(key, report.error) for key, report in reports.items() if report.error]
    failed += [(key, report.warning) for key, report in reports.items() if report.warning]
    if failed:
        node_id, error = failed[0]
        yield VolumeProblem(FAILED, f"node {name_node(view, node_id)}: {error}", "Fix this there.")
    elif row.move_error and row.move_failed_at:
        summary = f"it cannot leave {name_node(view, row.owner)}: {row.move_error}"
        yield VolumeProblem(
            FAILED, summary, f"Fix this, and run swarm volume migrate {row.name} NODE."
        )
    elif stranding := fitness.find_stranding(view, row, group, seen):
        advice = "Fix this there, or add a node that can run its services."
        yield VolumeProblem(FAILED, stranding.reason, advice)
    if owner and owner.free_bytes < FREE_SHARE_MIN * (owner.used_bytes + owner.free_bytes):
        yield VolumeProblem(FULL, "it is nearly full", make_room)


def _find_unfit(view: View, row: ReplicatedVolume, group: Group, seen: Observations) -> str:
    """Return the obstacle of a standby that is needed, as no other has replaced it; or ""."""
    obstacles = fitness.find_obstacles(view, row, group, seen)
    complete = [s.node_id for s in row.standbys if s.is_complete and not s.is_lost]
    unfit = [key for key in complete if key in obstacles and obstacles[key].is_lasting]
    is_needed = unfit and len(complete) - len(unfit) + 1 < row.settings.copies
    return obstacles[unfit[0]].reason if is_needed else ""


def describe_problem(row: ReplicatedVolume, problem: VolumeProblem) -> str:
    """Return a problem as a sentence without a full stop."""
    return f"Volume {row.name}: {problem.summary}"


def check_volumes(view: View) -> Iterator[Check]:
    """Yield the checks of `swarm doctor`."""
    rows = sorted(
        (r for r in view.table(ReplicatedVolume) if not r.is_removed), key=lambda r: r.name
    )
    for row in rows:
        for problem in row.problems:
            yield Check("volumes", "warning", f"{describe_problem(row, problem)}.", problem.advice)
        if unsent := list_unsent(row):
            what = f"Volume {row.name} lacks writes from before a fail-over: see {some_of(unsent)}."
            advice = (
                f"Read them with swarm volume clone --snapshot {unsent[0]} {row.name} NAME, or "
                f"delete them with swarm volume snapshot rm {row.name} {unsent[0]}."
            )
            yield Check("volumes", "warning", what, advice)
    for node in view.nodes:
        if names := ", ".join(filter(is_volume_name, node.description.left_copies)):
            what = f"Node {node.name} has copies from a former cluster: {names}."
            advice = (
                "Use one with swarm volume adopt, or free its space with swarm volume rm --node "
                f"{node.name}."
            )
            yield Check("volumes", "warning", what, advice)
    failovers = [check for group in list_groups(view) for check in _check_failover(view, group)]
    yield from failovers
    if rows and not failovers and not any(row.problems for row in rows):
        what = f"All replicated volumes have their copies (TCP port {REPLICATION_PORT})."
        yield Check("volumes", "ok", what)


def _check_failover(view: View, group: Group) -> Iterator[Check]:
    for service in group.services:
        for reason, advice in list_obstacles(view, service):
            what = f"Service {service.spec.name} cannot fail over, because {reason}."
            yield Check("volumes", "warning", what, f"{advice.capitalize()}.")
