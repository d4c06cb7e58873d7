"""The JSON of the routes for scans and advisories. Pure."""

from __future__ import annotations

import msgspec

SCANS_PATH = "/scans/v1"

UNKNOWN = "unknown"
SEVERITIES = (UNKNOWN, "negligible", "low", "medium", "high", "critical")
"""In ascending order."""


class _Wire(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    pass


class WireDismissal(_Wire, frozen=True, kw_only=True):
    """A dismissal; an empty `repository` or `package` means all."""

    id: str = msgspec.field(name="ID")
    vulnerability: str
    collection: str
    repository: str
    package: str
    reason: str
    author: str
    expires_at: str


class DismissalSpec(_Wire, frozen=True, kw_only=True):
    """The request for a dismissal."""

    vulnerability: str = ""
    image: str = ""
    package: str = ""
    reason: str = ""
    expires_at: str = ""


class Finding(_Wire, frozen=True, kw_only=True, gc=False):
    """A vulnerability of a package.

    Attributes:
        id: its CVE; the ID of an advisory if it has none.
        score: its CVSS base score, if an advisory has a vector.
        fixed_version: "" if no fix is known.
        layer: the digest of the layer that brought this version of the package.
        is_approximate: whether the advisory may be about another package or build.
    """

    id: str = msgspec.field(name="ID")
    severity: str
    score: float | None = None
    package: str
    version: str
    fixed_version: str = ""
    type: str = ""
    path: str = ""
    layer: str = ""
    summary: str = ""
    advisories: tuple[str, ...] = ()
    is_approximate: bool = msgspec.field(default=False, name="Approximate")
    dismissal: WireDismissal | None = None


class Gap(_Wire, frozen=True, kw_only=True, gc=False):
    """Something that is not covered: it could not be read, or there are no advisories for it."""

    subject: str
    reason: str


class WireLayer(_Wire, frozen=True, kw_only=True):
    """A layer, and the instruction that created it."""

    digest: str
    created_by: str = ""


class PlatformScan(_Wire, frozen=True, kw_only=True):
    """The scan of an image for one platform; `packages` is their number."""

    platform: str
    digest: str
    os: str = msgspec.field(name="OS")
    packages: int
    layers: tuple[WireLayer, ...]
    findings: tuple[Finding, ...]
    dismissed: tuple[Finding, ...]
    not_covered: tuple[Gap, ...]


class DatabaseStatus(_Wire, frozen=True, kw_only=True):
    """The database of advisories. Times are in RFC 3339, and "" if there is none.

    Attributes:
        updated_at: when it was imported.
        newest_advisory_at: when its most recently changed advisory was changed.
        age_seconds: the age of the ecosystem whose newest advisory is oldest, and at least the
            time since the import.
        ecosystems: the number of advisories for each.
        error: why the last download failed; "" if it did not.
        ecosystem_age_seconds: the age of each ecosystem without its release, such as `Debian`.
        malformed: names the advisories that could not be read completely; "" if there are none.
    """

    updated_at: str = ""
    newest_advisory_at: str = ""
    age_seconds: int | None = None
    advisories: int = 0
    ecosystems: dict[str, int] = {}
    size: int = 0
    urls: tuple[str, ...] = msgspec.field(default=(), name="URLs")
    interval_seconds: int = 0
    next_update_at: str = ""
    error: str = ""
    ecosystem_age_seconds: dict[str, int] = {}
    malformed: str = ""


class ScheduleSpec(_Wire, frozen=True, kw_only=True):
    """A change of the downloads. No URLs mean the default ones, and an interval of 0 never."""

    urls: tuple[str, ...] | None = msgspec.field(default=None, name="URLs")
    interval_seconds: int | None = None


class ImageScan(_Wire, frozen=True, kw_only=True):
    """The scan of an image or index; `source` is `store`, `manager`, `task` or `registry`."""

    image: str
    digest: str
    source: str = ""
    database: DatabaseStatus
    platforms: tuple[PlatformScan, ...]


class Affected(_Wire, frozen=True, kw_only=True):
    """A finding, with the services and the images that have it."""

    finding: Finding
    services: tuple[str, ...]
    images: tuple[str, ...]


class Uncovered(_Wire, frozen=True, kw_only=True):
    """Something that is not covered, with the services and the images that have it."""

    gap: Gap
    services: tuple[str, ...]
    images: tuple[str, ...]


class VulnList(_Wire, frozen=True, kw_only=True):
    """The findings of many services and images; `services` and `images` are their numbers."""

    database: DatabaseStatus
    services: int
    images: int
    findings: tuple[Affected, ...]
    not_covered: tuple[Uncovered, ...]
