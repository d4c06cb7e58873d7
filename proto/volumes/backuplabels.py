"""The labels of a volume that say how it is backed up. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from proto.databases.dumps import NAMED_DUMPS, Commands
from proto.errors import InvalidError
from proto.parsing.units.durations import read_seconds
from proto.services.choices import (
    BACKUP_CHECK_LABEL,
    BACKUP_CONTINUOUS_LABEL,
    BACKUP_LABEL,
    Choice,
    backup_labels_in,
)
from proto.services.schedules import Schedule
from proto.text import did_you_mean, quoted

PAUSE, STOP, DUMP, LIVE = "pause", "stop", "dump", "live"
ENABLED = Choice(BACKUP_LABEL, ("true", "false"), "whether the volume is backed up on a schedule")
METHOD = Choice(f"{BACKUP_LABEL}.method", (PAUSE, STOP, DUMP, LIVE), "how it is read")
SCHEDULE_LABEL, KEEP_LABEL = f"{BACKUP_LABEL}.schedule", f"{BACKUP_LABEL}.keep"
DUMP_LABEL, RESTORE_LABEL = f"{BACKUP_LABEL}.dump", f"{BACKUP_LABEL}.restore"
LIMIT_LABEL = f"{BACKUP_LABEL}.max-pause"
_LABELS = (
    *(ENABLED.label, METHOD.label, SCHEDULE_LABEL, KEEP_LABEL),
    *(DUMP_LABEL, RESTORE_LABEL, LIMIT_LABEL, BACKUP_CHECK_LABEL, BACKUP_CONTINUOUS_LABEL),
)

SCHEDULE_DEFAULT = "0 3 * * *"
KEEP_DEFAULT = "within=24h,daily=7,weekly=4,monthly=6"
PAUSE_SECONDS, STOP_SECONDS = 60.0, 600.0
LIMIT_SECONDS_MAX = 86_400.0
LOG_SECONDS, LOG_SECONDS_MIN, LOG_SECONDS_MAX = 60.0, 1.0, 3600.0
KEPT_MAX = 500
"""How many backups of one volume are kept."""
PERIODS = ("last", "hourly", "daily", "weekly", "monthly", "yearly")


class Retention(NamedTuple):
    """Keeps all backups of the last `within_seconds`, and the newest of so many periods."""

    within_seconds: float
    counts: Mapping[str, int]


class BackupPolicy(NamedTuple):
    """What a volume's labels say. `is_enabled` is None without the label; `schedule` is ""."""

    is_enabled: bool | None
    method: str
    schedule: str
    retention: Retention
    limit_seconds: float
    dump_command: str
    restore_command: str
    log_seconds: float
    """How often the log of its database is shipped; 0 if it is not."""


def parse_schedule(text: str) -> Schedule:
    """Return a cron expression as a schedule in UTC."""
    return Schedule(" ".join(text.split()), "UTC")


def parse_retention(text: str) -> Retention:
    """Read the label `swarm.backup.keep`.

    Raises:
        InvalidError: it is malformed, or keeps nothing or too much.
    """
    within, counts = 0.0, dict[str, int]()
    for part in text.split(","):
        key, _, value = (word.strip() for word in part.partition("="))
        if key == "within" and (seconds := read_seconds(value)) is not None:
            within = seconds
        elif key in PERIODS and re.fullmatch(r"[0-9]{1,9}", value):
            counts[key] = int(value)
        else:
            raise InvalidError(
                f"the volume label {KEEP_LABEL} has {quoted(part)}: use a list such as "
                f"{KEEP_DEFAULT}, of within and {', '.join(PERIODS)}; within takes the units "
                "w, d, h, m and s"
            )
    if not (within or any(counts.values())) or sum(counts.values()) > KEPT_MAX:
        raise InvalidError(f"the volume label {KEEP_LABEL} must keep 1 to {KEPT_MAX} backups")
    return Retention(within, counts)


def read_commands(labels: Mapping[str, str]) -> Commands:
    """Return a volume's commands, or "". A restore command outranks that of a named dump."""
    dump, restore = labels.get(DUMP_LABEL, "").strip(), labels.get(RESTORE_LABEL, "").strip()
    named = NAMED_DUMPS.get(dump, Commands(dump, ""))
    return Commands(named.dump, restore or named.restore)


def parse_policy(labels: Mapping[str, str]) -> BackupPolicy:
    """Read the labels of a volume.

    Raises:
        InvalidError: one is unknown or malformed, or they contradict each other.
    """
    for label in sorted(backup_labels_in(labels)):
        if label not in _LABELS:
            hint = did_you_mean(label, _LABELS)
            raise InvalidError(f"unknown volume label {quoted(label)}{hint}")
    ENABLED.check(labels, "volume")
    METHOD.check(labels, "volume")
    dump, restore = read_commands(labels)
    method = labels.get(METHOD.label, DUMP if dump or restore else PAUSE)
    if method == DUMP and not (dump and restore):
        raise InvalidError(
            f"the backup method dump needs two commands, in the volume labels {DUMP_LABEL} and "
            f"{RESTORE_LABEL}, or in the first one of the names {', '.join(NAMED_DUMPS)}"
        )
    if SCHEDULE_LABEL in labels:
        parse_schedule(labels[SCHEDULE_LABEL]).check()
    return BackupPolicy(
        is_enabled=ENABLED.of(labels) == "true" if ENABLED.label in labels else None,
        method=method,
        schedule=labels.get(SCHEDULE_LABEL, ""),
        retention=parse_retention(labels.get(KEEP_LABEL, KEEP_DEFAULT)),
        limit_seconds=_parse_limit(labels, method),
        dump_command=dump,
        restore_command=restore,
        log_seconds=_parse_interval(labels, method),
    )


def _parse_interval(labels: Mapping[str, str], method: str) -> float:
    text = labels.get(BACKUP_CONTINUOUS_LABEL, "false")
    if text == "false":
        return 0.0
    seconds = LOG_SECONDS if text == "true" else read_seconds(text)
    if seconds is None or not LOG_SECONDS_MIN <= seconds <= LOG_SECONDS_MAX:
        raise InvalidError(
            f"the volume label {BACKUP_CONTINUOUS_LABEL} is {quoted(text)}: use true, false, or an "
            "interval from 1s to 1h"
        )
    if method not in {PAUSE, STOP}:
        raise InvalidError(
            f"the volume label {BACKUP_CONTINUOUS_LABEL} needs the backup method pause or stop: a "
            f"log cannot be replayed onto a backup by {method}"
        )
    return seconds


def _parse_limit(labels: Mapping[str, str], method: str) -> float:
    if LIMIT_LABEL not in labels:
        return STOP_SECONDS if method == STOP else PAUSE_SECONDS
    seconds = read_seconds(labels[LIMIT_LABEL])
    if not seconds or seconds > LIMIT_SECONDS_MAX:
        raise InvalidError(
            f"the volume label {LIMIT_LABEL} is {quoted(labels[LIMIT_LABEL])}: use a duration of "
            "at most 24h, such as 30s"
        )
    return seconds
