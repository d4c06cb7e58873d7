"""What a policy needs to know about a scan, and which findings are dismissed. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

import msgspec

from proto.access.collections import is_within
from proto.images.scanning import SEVERITIES, UNKNOWN, Finding, Gap, PlatformScan, WireDismissal
from proto.objects import Dismissal


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of a scan, without the dismissed findings.

    Attributes:
        error: why the image was not scanned; "" if it was.
        findings: the worst first.
        not_covered: the parts of the image about which nothing is known.
    """

    error: str = ""
    findings: tuple[Finding, ...] = ()
    not_covered: tuple[Gap, ...] = ()

    @property
    def worst(self) -> str:
        """The highest severity; "" without findings."""
        return self.findings[0].severity if self.findings else ""

    def above(self, severity: str) -> list[Finding]:
        """Return the findings that are worse than one of `SEVERITIES`, the worst first."""
        limit = SEVERITIES.index(severity)
        return [found for found in self.findings if SEVERITIES.index(found.severity) > limit]

    @property
    def unrated(self) -> list[Finding]:
        """The findings whose advisories state no severity."""
        return [found for found in self.findings if found.severity == UNKNOWN]


def applicable(
    dismissals: Iterable[Dismissal],
    collections: Collection[str],
    repository: str,
    now: float,
    authority: str = "",
) -> list[Dismissal]:
    """Return the dismissals that hold for the images of a repository in any of some collections.

    With a policy's `authority`, only those count whose authors could dismiss in that collection.
    """
    return [
        dismissal
        for dismissal in dismissals
        if dismissal.expires_at > now
        and dismissal.repository in {"", repository}
        and any(is_within(path, dismissal.collection) for path in collections)
        and (not authority or is_within(authority, dismissal.authority or dismissal.collection))
    ]


def dismissal_of(finding: Finding, dismissals: Sequence[WireDismissal]) -> WireDismissal | None:
    """Return the dismissal that names a finding by its CVE or by one of its advisories."""
    for dismissal in dismissals:
        names = (name.upper() for name in (finding.id, *finding.advisories))
        if dismissal.package in {"", finding.package} and dismissal.vulnerability.upper() in names:
            return dismissal
    return None


def worst_first(finding: Finding) -> tuple[int, str, str, str]:
    """Return the key by which findings are sorted."""
    return -SEVERITIES.index(finding.severity), finding.package, finding.id, finding.path


def verdict_of(platforms: Sequence[PlatformScan]) -> Verdict:
    """Return the verdict on an image, or on all platforms of an index."""
    findings = (finding for scan in platforms for finding in scan.findings)
    gaps = dict.fromkeys(gap for scan in platforms for gap in scan.not_covered)
    return Verdict(findings=tuple(sorted(findings, key=worst_first)), not_covered=tuple(gaps))
