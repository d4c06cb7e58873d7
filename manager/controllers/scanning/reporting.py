"""Matches stored inventories against the database. Runs in the child process."""

from __future__ import annotations

import contextlib

from manager.controllers.scanning.database import Database
from manager.controllers.scanning.inventoryfile import read_images
from manager.controllers.scanning.jobs import ExportSbom, ListFindings, ReportImage
from manager.scanning.inventory import ImageInventory, replace
from manager.scanning.matching import Matcher
from manager.scanning.reports import Overview, platform_scan
from proto.errors import CorruptError, InvalidError
from proto.images.scanning import ImageScan, VulnList
from proto.text import quoted


def report(job: ReportImage | ExportSbom | ListFindings) -> object:
    """Return the result of a job."""
    if isinstance(job, ExportSbom):
        return _sbom(job)
    with contextlib.closing(Database(job.database)) as database:
        matcher = Matcher(database)
        return _image(job, matcher) if isinstance(job, ReportImage) else _list(job, matcher)


def _platforms(path: str, wanted: str) -> list[ImageInventory]:
    images = read_images(path)
    chosen = [row for row in images if not wanted or f"{row.platform}/".startswith(f"{wanted}/")]
    if not chosen:
        known = ", ".join(row.platform for row in images)
        raise InvalidError(f"it has no platform {quoted(wanted)}, only {known}")
    return chosen


def _sbom(job: ExportSbom) -> object:
    from manager.scanning.sbom import cyclonedx  # noqa: PLC0415 -- other reports start faster

    images = _platforms(job.inventory, job.platform)
    if len(images) > 1:
        known = ", ".join(row.platform for row in images)
        raise InvalidError(f"an SBOM describes one platform: choose one of {known} with --platform")
    image = replace(images[0], digest=job.digest or images[0].digest)
    return cyclonedx(job.name, image, job.timestamp)


def _image(job: ReportImage, matcher: Matcher) -> ImageScan:
    subject = job.subject
    platforms = _platforms(job.inventory, job.platform)
    return ImageScan(
        image=subject.image,
        digest=subject.digest or subject.report.rpartition("@")[2].partition(" ")[0],
        source=subject.source,
        database=job.status,
        platforms=tuple(platform_scan(matcher, row, subject.dismissals) for row in platforms),
    )


def _list(job: ListFindings, matcher: Matcher) -> VulnList:
    overview = Overview(matcher, job.selection)
    for subject, path in job.scanned:
        try:
            overview.add(subject, read_images(path))
        except CorruptError:
            overview.add_unscanned(subject, "its inventory is damaged on this manager")
    for subject, reason in job.unscanned:
        overview.add_unscanned(subject, reason)
    subjects = [subject for subject, _ in (*job.scanned, *job.unscanned)]
    return VulnList(
        database=job.status,
        services=len({subject.service for subject in subjects} - {""}),
        images=len({subject.image for subject in subjects}),
        findings=overview.affected(),
        not_covered=overview.uncovered(),
    )
