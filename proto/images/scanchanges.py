"""What a manager asks the leader to store about scans. Each change may be repeated. Pure."""

from __future__ import annotations

import msgspec

from proto.objects import Dismissal, ScanReport, VulnDatabase


class RecordScan(msgspec.Struct, frozen=True, tag=True):
    """Stores an inventory, and adds the report's tasks to those that are known to run the image."""

    report: ScanReport


class RecordDatabase(msgspec.Struct, frozen=True, tag=True):
    """Replaces the database's file and its description, but not its schedule."""

    database: VulnDatabase


class RecordFailure(msgspec.Struct, frozen=True, tag=True):
    """Says why a download of advisories has failed."""

    error: str


class SetSchedule(msgspec.Struct, frozen=True, tag=True):
    """Changes the settings of the downloads that are not None."""

    urls: tuple[str, ...] | None
    interval_seconds: float | None


class Dismiss(msgspec.Struct, frozen=True, tag=True):
    """Adds a dismissal in place of any for the same findings."""

    dismissal: Dismissal


class Undismiss(msgspec.Struct, frozen=True, tag=True):
    """Removes a dismissal."""

    id: str


class ScanChange(msgspec.Struct, frozen=True, tag=True):
    """One of these, as a change of the image store."""

    change: RecordScan | RecordDatabase | RecordFailure | SetSchedule | Dismiss | Undismiss
