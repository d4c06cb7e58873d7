"""What the daemon asks of the scanner's child process, and the limits of that process.

Both sides use a scratch directory: the job is its file `JOB`, and the child writes `RESULT`.
A database or an inventory that it creates is `OUTPUT`.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from manager.scanning.inventory import ImageInventory
from manager.scanning.subjects import Selection, Subject
from proto.images.scanning import DatabaseStatus

JOB, RESULT, OUTPUT = "job", "result", "output"
FAILURE = b"\0failure\0"
"""In the child's standard output, this precedes a `Failure` in JSON."""

NICENESS = 5


class Limits(NamedTuple):
    """The limits of one child process; `file_bytes` holds for each file that it writes."""

    memory_bytes: int
    seconds: int
    file_bytes: int = 8 << 30


ARCHIVE_BYTES_MAX = 4 << 30
"""The limit of an archive of advisories."""

SCAN_LIMITS = Limits(memory_bytes=1 << 30, seconds=900)
IMPORT_LIMITS = Limits(memory_bytes=2 << 30, seconds=7200)


class TakeInventory(msgspec.Struct, frozen=True, tag=True):
    """Write the inventory of some images, which come without their packages.

    Attributes:
        layers: the files of the layers that have to be read, by digest.
        known: inventory files that have the other layers.
    """

    images: tuple[ImageInventory, ...]
    layers: dict[str, str]
    known: tuple[str, ...] = ()


class ImportAdvisories(msgspec.Struct, frozen=True, tag=True):
    """Write a database from the names and paths of files, which are deleted, and from URLs."""

    files: tuple[tuple[str, str], ...] = ()
    urls: tuple[str, ...] = ()


class ReportImage(msgspec.Struct, frozen=True, tag=True):
    """Write an `ImageScan`. Without a database, `database` is ""."""

    database: str
    status: DatabaseStatus
    subject: Subject
    inventory: str
    platform: str = ""


class ExportSbom(msgspec.Struct, frozen=True, tag=True):
    """Write the CycloneDX document of one platform."""

    name: str
    inventory: str
    platform: str
    timestamp: str
    digest: str = ""


class ListFindings(msgspec.Struct, frozen=True, tag=True):
    """Write a `VulnList`; each subject comes with its inventory file, or why it has none."""

    database: str
    status: DatabaseStatus
    scanned: list[tuple[Subject, str]]
    unscanned: list[tuple[Subject, str]]
    selection: Selection = Selection()


Job = TakeInventory | ImportAdvisories | ReportImage | ExportSbom | ListFindings


class Failure(msgspec.Struct, frozen=True):
    """An error of the child, with its HTTP status."""

    status: int
    message: str


def limits_of(job: Job) -> Limits:
    """Return the limits of the process that does a job."""
    return IMPORT_LIMITS if isinstance(job, ImportAdvisories) else SCAN_LIMITS
