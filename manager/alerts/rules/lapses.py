"""Rules about what expires or is overdue: certificates, credentials, backups and deliveries."""

from __future__ import annotations

from collections.abc import Iterator

from gotext.timestamps import rfc3339
from manager.access.channels import list_active
from manager.access.places import own_collection
from manager.alerts.conditions import PLANNED_SECONDS, Condition
from manager.alerts.situation import Situation
from manager.doctor import lapses
from manager.doctor.alerting import describe_channel_remedy
from manager.doctor.cluster import root_checks
from pki.clocks import CLOCK_REMEDY, explain_slow_clock
from proto.access.collections import ROOT
from proto.objects import root_certificates_pem
from proto.objects.alerts import CRITICAL, WARNING
from proto.system.storedtimes import discard_future, is_future

CHANNEL_RULE = "channel-failing"


def find_expiring_credentials(situation: Situation) -> Iterator[Condition]:
    """Yield credentials in the last third of their life, but not those issued for one job."""
    view, now = situation.view, situation.now
    for row in lapses.find_expiring_credentials(view, now):
        lifetime = row.expires_at - row.issued_at
        if lifetime < lapses.DAY_SECONDS or row.expires_at - now > lifetime / 3:
            continue
        account = view.accounts.get(row.account_id)
        owner = f" of {account.name}" if account else ""
        yield Condition(
            rule="credential-expiry",
            identity=row.id,
            subject=f"{row.kind}/{row.name}",
            collection=(account and own_collection(account)) or ROOT,
            summary=f"The {row.title}{owner} is valid only until {rfc3339(int(row.expires_at))}",
            affects="Whoever uses it is then denied access.",
            advice=lapses.CREDENTIAL_REMEDY,
        )


def find_expiring_node_certificates(situation: Situation) -> Iterator[Condition]:
    """Yield the nodes that fail to renew their certificates, and the root if it ends soon."""
    view, now = situation.view, situation.now
    for node in lapses.find_unrenewed_nodes(view, now):
        until = rfc3339(int(node.certificate_until))
        yield Condition(
            rule="certificate",
            identity=node.id,
            subject=f"node/{node.name}",
            summary=f"The certificate of node {node.name} is valid only until {until}",
            affects="The node then loses its connection to the cluster.",
            advice=lapses.NODE_REMEDY,
            hold_seconds=PLANNED_SECONDS,
        )
    for check in root_checks(view.require_cluster(), now):
        if check.grade != "ok":
            yield Condition(
                rule="certificate",
                identity="root",
                subject="certificate/root",
                summary=check.what.removesuffix("."),
                affects="All nodes and clients depend on the root certificate.",
                advice=check.remedy,
                hold_seconds=PLANNED_SECONDS,
            )


def find_slow_clock(situation: Situation) -> Iterator[Condition]:
    """Yield the leader's clock if it is behind."""
    roots_pem = root_certificates_pem(situation.view.require_cluster()).encode()
    if behind := explain_slow_clock(roots_pem, situation.now):
        yield Condition(
            rule="clock",
            identity="leader",
            subject="clock",
            severity=CRITICAL,
            summary=f"On the leader, {behind}",
            affects="No certificate is issued or renewed, and nodes cannot connect to the leader.",
            advice=f"{CLOCK_REMEDY.capitalize()}.",
        )


def find_expiring_web_certificate(situation: Situation) -> Iterator[Condition]:
    """Yield the operator's certificate of the HTTPS port if it ends soon."""
    if check := lapses.judge_web_certificate(situation.view, situation.now):
        yield Condition(
            rule="certificate",
            identity="https-port",
            subject="certificate/https-port",
            summary=check.what.removesuffix("."),
            affects="Users, CI jobs and clients of the registry then cannot connect.",
            advice=check.remedy,
        )


def find_late_backup(situation: Situation) -> Iterator[Condition]:
    """Yield the scheduled backup if it is late."""
    status = lapses.get_backup_status(situation.view)
    deadline = lapses.find_backup_deadline(status)
    if status is None or deadline is None:
        return
    if situation.now > deadline or is_future(status.scheduled_at, situation.now):
        is_long = situation.now > deadline + lapses.BACKUP_INTERVAL_SECONDS_MAX
        yield Condition(
            rule="backup-late",
            identity="cluster",
            subject="backup",
            severity=CRITICAL if is_long else WARNING,
            summary="The scheduled backup of the cluster is late",
            affects=f"A restore would lose all changes since {rfc3339(int(status.last_at))}.",
            advice=lapses.BACKUP_REMEDY,
            since=discard_future(deadline, situation.now),
            # A server that was off catches up on its timer.
            hold_seconds=PLANNED_SECONDS,
        )


def find_failing_channels(situation: Situation) -> Iterator[Condition]:
    """Yield the channels that have accepted nothing for a while, so that others are told."""
    for channel in list_active(situation.view):
        if channel.error:
            yield Condition(
                rule=CHANNEL_RULE,
                identity=channel.id,
                subject=f"channel/{channel.name}",
                collection=channel.collection,
                summary=f"Channel {channel.name} gets no alerts: {channel.error}",
                affects="Its readers are not told of problems.",
                advice=describe_channel_remedy(channel),
                since=channel.failing_since,
                due_at=channel.failing_since + PLANNED_SECONDS,
            )
