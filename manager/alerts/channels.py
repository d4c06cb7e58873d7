"""Adds and removes channels, and changes the settings of alerts, in a transaction."""

from __future__ import annotations

import msgspec

from manager.access.caller import rights_in
from manager.access.channels import explain_suspension
from manager.access.resolve import rights_of_account
from manager.alerts.targets import check_team_url, classify_url, parse_target
from manager.control.access.lookup import refuse_full
from manager.control.admission import note_use
from manager.control.registry.targets import TARGETS_MAX, parse_url
from manager.store import Transaction, View
from proto.errors import InvalidError, NotFoundError
from proto.monitoring.alertwire import SettingsChange, check_channel_name
from proto.objects import AlertChannel, AlertSettings
from proto.objects.alerts import ALERT_SETTINGS_ID
from proto.text import quoted

CHANNELS_MAX = 100
CHANNELS_OF_COLLECTION_MAX = 10
_LOG_ACTIONS = ("task.logs", "stack.inspect")
"""What the API demands for the logs of tasks, and of builds."""

replace = msgspec.structs.replace


def get_settings(view: View) -> AlertSettings:
    """Return the settings, or their defaults."""
    return view.table(AlertSettings).get(ALERT_SETTINGS_ID) or AlertSettings()


def check_target(view: View, channel: AlertChannel) -> None:
    """Deny the URL of a team's channel unless it is allowed now."""
    if channel.is_restricted:
        check_team_url(channel.url, get_settings(view).targets)


def may_get_logs(view: View, channel: AlertChannel) -> bool:
    """Tell whether a channel is set to get lines of logs, and its author may still read them."""
    if not channel.has_logs or explain_suspension(view, channel):
        return False
    account = view.accounts.get(channel.reader_id)
    if account is None:
        return not channel.is_restricted
    rights = rights_of_account(view, account)
    return all(rights.allows(action, channel.collection) for action in _LOG_ACTIONS)


def check_channel(view: View, channel: AlertChannel) -> None:
    """Reject a channel that cannot be added."""
    check_channel_name(channel.name)
    classify_url(channel.url)
    check_target(view, channel)
    table = view.table(AlertChannel)
    refuse_full(table, CHANNELS_MAX, "channels")
    siblings = [row for row in table if row.collection == channel.collection]
    refuse_full(siblings, CHANNELS_OF_COLLECTION_MAX, "channels in a collection")


def add_channel(tx: Transaction, channel: AlertChannel) -> AlertChannel:
    """Store a channel, unless an earlier attempt of the same request has."""
    if (stored := tx.table(AlertChannel).get(channel.id)) is not None:
        return stored
    rights_in(tx).require("channel.create", channel.collection)
    for action in _LOG_ACTIONS if channel.has_logs else ():
        rights_in(tx).require(action, channel.collection)
    check_channel(tx, channel)
    note_use(tx, channel.collection)
    return tx.create(channel)


def find_channel(view: View, reference: str, action: str) -> AlertChannel:
    """Return the channel with a name or ID, if the caller has an action on it."""
    check_channel_name(reference)
    table, rights = view.table(AlertChannel), rights_in(view)
    row = table.get(reference) or next(iter(table.find("name", reference)), None)
    if row is None or not rights.knows("channel", row.collection):
        raise NotFoundError("channel", reference, f"channel {quoted(reference)} not found")
    rights.require(action, row.collection, f"channel {row.name}")
    return row


def record_attempt(tx: Transaction, channel_id: str, error: str) -> None:
    """Store the outcome of an attempt to send to a channel."""
    if (row := tx.table(AlertChannel).get(channel_id)) is None:
        return
    if error:
        tx.update(replace(row, error=error, failing_since=row.failing_since or tx.now))
    else:
        tx.update(replace(row, error="", failing_since=0.0, last_sent_at=tx.now))


def change_settings(tx: Transaction, change: SettingsChange, *, is_repeat: bool = False) -> None:
    """Set the heartbeat, and allow and disallow targets."""
    row = tx.table(AlertSettings).get(ALERT_SETTINGS_ID) or tx.create(AlertSettings())
    if change.heartbeat_url is not None:
        if change.heartbeat_url:
            parse_url(change.heartbeat_url)
        row = replace(row, heartbeat_url=change.heartbeat_url, heartbeat_error="")
    removed = set(map(parse_target, change.disallow))
    if not is_repeat and not removed <= set(row.targets):
        raise NotFoundError(
            "target", "", "this target is not allowed: swarm alert allow lists them"
        )
    targets = {*row.targets, *map(parse_target, change.allow)} - removed
    if len(targets) > TARGETS_MAX:
        raise InvalidError(f"at most {TARGETS_MAX} targets can be allowed")
    tx.update(replace(row, targets=tuple(sorted(targets))))
