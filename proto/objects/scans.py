"""Scans and advisories. Fields are only added at the end."""

from __future__ import annotations

from proto.objects.spec import Stored


class ScanReport(Stored, frozen=True):
    """The inventory of an image."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    images: tuple[str, ...] = ()


class Dismissal(Stored, frozen=True):
    """A finding that is not reported for some time."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0


class VulnDatabase(Stored, frozen=True):
    """The database of advisories."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    images: tuple[str, ...] = ()
