"""Composes the reports on one image and on many. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from manager.scanning.inventory import ImageInventory, replace
from manager.scanning.matching import Matched, Matcher
from manager.scanning.subjects import Selection, Subject
from manager.scanning.verdict import dismissal_of, worst_first
from proto.images.scanning import (
    SEVERITIES,
    Affected,
    Finding,
    Gap,
    PlatformScan,
    Uncovered,
    WireDismissal,
    WireLayer,
)


def _marked(findings: Iterable[Finding], dismissals: Sequence[WireDismissal]) -> Iterator[Finding]:
    for finding in findings:
        dismissal = dismissal_of(finding, dismissals)
        yield finding if dismissal is None else replace(finding, dismissal=dismissal)


def platform_scan(
    matcher: Matcher, image: ImageInventory, dismissals: Sequence[WireDismissal]
) -> PlatformScan:
    """Return the findings of an image for one platform, the worst first."""
    layers = [matcher.layer(image.distribution, layer) for layer in image.layers]
    found = (finding for layer in layers for finding in layer.findings)
    findings = sorted(_marked(found, dismissals), key=worst_first)
    return PlatformScan(
        platform=image.platform,
        digest=image.digest,
        os=image.distribution.name or image.distribution.id,
        packages=sum(layer.packages for layer in layers),
        layers=tuple(
            WireLayer(digest=row.digest, created_by=row.created_by) for row in image.layers
        ),
        findings=tuple(finding for finding in findings if finding.dismissal is None),
        dismissed=tuple(finding for finding in findings if finding.dismissal is not None),
        not_covered=tuple(matcher.gaps(image)),
    )


class _Users(msgspec.Struct):
    services: set[str] = msgspec.field(default_factory=set)
    images: set[str] = msgspec.field(default_factory=set)

    def add(self, subject: Subject) -> None:
        self.images.add(subject.image)
        if subject.service:
            self.services.add(subject.service)


class Overview:
    """Collects the findings of many services and images, at a cost for each distinct layer."""

    def __init__(self, matcher: Matcher, selection: Selection) -> None:
        """Begin without subjects."""
        self._matcher = matcher
        self._selection = selection
        self._layers: dict[tuple[int, tuple[WireDismissal, ...]], tuple[Matched, _Users]] = {}
        self._gaps: dict[Gap, _Users] = {}

    def add(self, subject: Subject, inventories: Sequence[ImageInventory]) -> None:
        """Add a service or an image; of an index, only the platforms on which it runs."""
        running = [row for row in inventories if _without_variant(row) in subject.platforms]
        for image in running or inventories:
            for gap in self._matcher.gaps(image):
                self._gaps.setdefault(gap, _Users()).add(subject)
            for layer in image.layers:
                matched = self._matcher.layer(image.distribution, layer)
                key = (id(matched), subject.dismissals)
                self._layers.setdefault(key, (matched, _Users()))[1].add(subject)

    def add_unscanned(self, subject: Subject, reason: str) -> None:
        """Add a service or an image that has no inventory."""
        self._gaps.setdefault(Gap(subject="the whole image", reason=reason), _Users()).add(subject)

    def _is_selected(self, finding: Finding) -> bool:
        selection = self._selection
        names = (name.upper() for name in (finding.id, *finding.advisories))
        return (
            (finding.dismissal is not None) == selection.is_dismissed
            and SEVERITIES.index(finding.severity) >= SEVERITIES.index(selection.severity_min)
            and (not selection.vulnerability or selection.vulnerability.upper() in names)
        )

    def affected(self) -> tuple[Affected, ...]:
        """Return the selected findings, the worst first."""
        groups: dict[Finding, list[_Users]] = {}
        for (_, dismissals), (matched, users) in self._layers.items():
            for finding in filter(self._is_selected, _marked(matched.findings, dismissals)):
                groups.setdefault(finding, []).append(users)
        names: dict[tuple[int, ...], tuple[tuple[str, ...], tuple[str, ...]]] = {}
        rows = []
        for finding in sorted(groups, key=worst_first):
            key = tuple(map(id, groups[finding]))
            if key not in names:
                names[key] = _names(groups[finding])
            rows.append(Affected(finding=finding, services=names[key][0], images=names[key][1]))
        return tuple(rows)

    def uncovered(self) -> tuple[Uncovered, ...]:
        """Return all that is not covered."""
        rows = []
        for gap in sorted(self._gaps, key=lambda gap: (gap.reason, gap.subject)):
            services, images = _names([self._gaps[gap]])
            rows.append(Uncovered(gap=gap, services=services, images=images))
        return tuple(rows)


def _without_variant(image: ImageInventory) -> str:
    return "/".join(image.platform.split("/")[:2])


def _names(groups: Sequence[_Users]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    services = {name for users in groups for name in users.services}
    return tuple(sorted(services)), tuple(
        sorted({name for users in groups for name in users.images})
    )
