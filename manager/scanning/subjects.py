"""What a report is asked about. Pure."""

from __future__ import annotations

import msgspec

from proto.images.scanning import UNKNOWN, WireDismissal


class Subject(msgspec.Struct, frozen=True, kw_only=True):
    """An image, or a service with one of the images that it runs.

    Attributes:
        report: the ID of its `ScanReport`; "" if that is not known yet.
        platforms: those of the service's nodes, such as `linux/amd64`.
        source: where the image was read; see `ImageScan`.
        digest: what users know the image by, if that is not the ID of its report.
    """

    image: str
    service: str = ""
    report: str = ""
    platforms: tuple[str, ...] = ()
    dismissals: tuple[WireDismissal, ...] = ()
    source: str = ""
    digest: str = ""


class Selection(msgspec.Struct, frozen=True, kw_only=True):
    """Which findings are listed; `vulnerability` is a CVE or an advisory."""

    severity_min: str = UNKNOWN
    vulnerability: str = ""
    is_dismissed: bool = False
