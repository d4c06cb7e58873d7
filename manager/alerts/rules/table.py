"""All rules that the leader applies. A feature adds its own to one of the two lists."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from manager.alerts.conditions import Condition
from manager.alerts.rules import advisories, hosts, lapses, nodes, routes, services
from manager.alerts.situation import Situation
from proto.objects import (
    BackupTarget,
    IssuerSettings,
    LocalVolume,
    PolledTag,
    PrivateCA,
    ReplicatedVolume,
    StackSource,
)
from proto.objects.reboots import RebootOutcome

Rule = Callable[[Situation], Iterable[Condition]]


def _find_failed_certificates(situation: Situation) -> Iterable[Condition]:
    if not len(situation.view.table(PrivateCA)):
        return ()
    from manager.alerts.rules import certificates  # noqa: PLC0415 -- only with a proxy

    return certificates.find_failed_certificates(situation)


def _find_stuck_names(situation: Situation) -> Iterable[Condition]:
    if not any(row.dns.names for row in situation.view.table(IssuerSettings)):
        return ()
    from manager.alerts.rules import dnsnames  # noqa: PLC0415 -- only with such names

    return dnsnames.find_stuck_names(situation)


def _find_backup_problems(situation: Situation) -> Iterable[Condition]:
    if not len(situation.view.table(BackupTarget)):
        return ()
    from manager.alerts.rules import backups  # noqa: PLC0415 -- only with a target

    return backups.find_backup_problems(situation)


def _find_volume_problems(situation: Situation) -> Iterable[Condition]:
    if not len(situation.view.table(ReplicatedVolume)):
        return ()
    from manager.alerts.rules import replication  # noqa: PLC0415 -- only with such volumes

    return (*replication.find_volume_problems(situation), *replication.find_failovers(situation))


def _find_vanished_volumes(situation: Situation) -> Iterable[Condition]:
    if not situation.view.table(LocalVolume).count("has_vanished", True):
        return ()
    from manager.alerts.rules import volumes  # noqa: PLC0415 -- only then

    return volumes.find_vanished_volumes(situation)


def _find_left_writes(situation: Situation) -> Iterable[Condition]:
    if not len(situation.view.table(LocalVolume)):
        return ()
    from manager.alerts.rules import volumes  # noqa: PLC0415 -- only with volumes

    return volumes.find_left_writes(situation)


def _find_following_problems(situation: Situation) -> Iterable[Condition]:
    if not any(len(situation.view.table(kind)) for kind in (StackSource, PolledTag)):
        return ()
    from manager.alerts.rules import following  # noqa: PLC0415 -- only when something is followed

    return (*following.find_git_problems(situation), *following.find_failing_polls(situation))


def _find_failed_reboot(situation: Situation) -> Iterable[Condition]:
    run = situation.view.cluster.reboot if situation.view.cluster else None
    if run is None or run.outcome is not RebootOutcome.FAILED:
        return ()
    from manager.alerts.rules import reboots  # noqa: PLC0415 -- only then

    return reboots.describe_failed_run(situation, run)


RULES: tuple[Rule, ...] = (
    nodes.find_absent_nodes,
    nodes.find_endangered_quorum,
    nodes.find_full_disks,
    services.find_service_problems,
    routes.find_unserved_routes,
    hosts.find_failed_proxies,
    hosts.find_network_faults,
    advisories.find_vulnerable_services,
    lapses.find_failing_channels,
    _find_backup_problems,
    _find_volume_problems,
    _find_vanished_volumes,
    _find_following_problems,
    _find_failed_reboot,
)
"""Applied after each change of the state."""

SLOW_RULES: tuple[Rule, ...] = (
    _find_failed_certificates,
    _find_left_writes,
    _find_stuck_names,
    lapses.find_expiring_credentials,
    lapses.find_expiring_node_certificates,
    lapses.find_expiring_web_certificate,
    lapses.find_slow_clock,
    lapses.find_late_backup,
    hosts.find_taken_ports,
)
"""Applied twice a minute, since they are costly or concern days."""


def apply_rules(rules: Iterable[Rule], situation: Situation) -> list[Condition]:
    """Return the conditions that hold."""
    view = situation.view
    found = [condition for rule in rules for condition in rule(situation)]
    if found and len(view.table(StackSource)):
        from manager.alerts.rules import following  # noqa: PLC0415 -- only then

        quiet = following.list_quiet_collections(view)
        found = [condition for condition in found if condition.collection not in quiet]
    return found
