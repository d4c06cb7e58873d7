"""Alerts, and who is told of them. As in `spec.py`, fields are only added at the end."""

from __future__ import annotations

from collections.abc import Mapping
from typing import override

from proto.objects.spec import Stored

ALERT_SETTINGS_ID = "alerts"
BACKUP_STATUS_ID = "backup"
WARNING, CRITICAL = "warning", "critical"
TAKEOVER_RULE = "takeover-waiting"
"""The only rule of which a restored cluster tells its channels."""
ERRORS_RULE, FLAPPING_RULE = "route-errors", "route-flapping"
"""The rules that judge a route by what its clients get."""


class Alert(Stored, frozen=True):
    """A problem, from the time that it was raised until it leaves the history.

    Attributes:
        key: identifies the problem; only one unresolved alert has it.
        subject: what it is about, such as `node/w1`.
        resolved_at: 0 while the problem lasts.
        items: what it has announced, such as the IDs of advisories, or of services that are down.
        revision: rises when it gets worse, so that channels are told again.
        is_for_team: whether channels of the whole cluster get its cause instead.
        is_muted: whether channels that were not told yet are never told.
        told: by channel ID, the revision that the channel has got.
        closed: the IDs of the channels that were told of its end.
        task_id, deployment_id: the failed task or deployment whose log has the cause. The lines
            may hold secrets, so they are read only for a message, and never stored.
        has_recovered: whether its problem is gone, and it is open only in case that comes back.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    key: str = ""
    rule: str = ""
    subject: str = ""
    collection: str = "/"
    severity: str = WARNING
    summary: str = ""
    affects: str = ""
    advice: str = ""
    since: float = 0.0
    resolved_at: float = 0.0
    items: tuple[str, ...] = ()
    revision: int = 1
    is_for_team: bool = False
    is_muted: bool = False
    told: Mapping[str, int] = {}
    closed: tuple[str, ...] = ()
    task_id: str = ""
    deployment_id: str = ""
    has_recovered: bool = False

    @property
    def is_present(self) -> bool:
        """Whether its problem still holds."""
        return not (self.resolved_at or self.has_recovered)


class AlertChannel(Stored, frozen=True):
    """A destination for the alerts of a collection and those below it.

    Attributes:
        signing_key: that of a webhook.
        is_restricted: whether its URL must be an allowed target, since no administrator added it.
        error: why the last attempt has failed; "" if it has not.
        failing_since: when the first of the failed attempts in a row was made.
        author: the name of the account that added it.
        has_logs: whether its messages have lines of logs.
        reader_id: the author's account, whose rights it has; "" for an administrator without one.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    name: str = ""
    collection: str = "/"
    url: str = ""
    signing_key: str = ""
    is_restricted: bool = False
    last_sent_at: float = 0.0
    error: str = ""
    failing_since: float = 0.0
    author: str = ""
    has_logs: bool = False
    reader_id: str = ""

    @override
    def __repr__(self) -> str:
        """Hide the URL and the key."""
        return f"AlertChannel(name={self.name!r})"


class AlertSilence(Stored, frozen=True):
    """Holds back the messages about a subject, for the alerts within a collection."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    subject: str = ""
    collection: str = "/"
    until: float = 0.0
    author: str = ""


class AlertSettings(Stored, frozen=True):
    """The heartbeat with its last error, and the targets that teams' channels may have."""

    id: str = ALERT_SETTINGS_ID
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    heartbeat_url: str = ""
    heartbeat_error: str = ""
    targets: tuple[str, ...] = ()

    @override
    def __repr__(self) -> str:
        """Hide the URLs."""
        return "AlertSettings()"


class BackupStatus(Stored, frozen=True):
    """When clients have last stored a backup of the cluster.

    Attributes:
        scheduled_at: the time of the last scheduled one; 0 if there was none.
        interval_seconds: the time between the last two scheduled ones; 0 if it is not known.
    """

    id: str = BACKUP_STATUS_ID
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    last_at: float = 0.0
    scheduled_at: float = 0.0
    interval_seconds: float = 0.0
