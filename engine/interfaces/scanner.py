"""What the API needs of a manager's scanner (`manager/controllers/scanning`)."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Protocol

from manager.scanning.running import Running
from manager.scanning.sources import Source
from manager.scanning.subjects import Selection, Subject
from manager.scanning.verdict import Verdict


class Updates(Protocol):
    """Replaces the database of advisories; after an error the old one stays."""

    async def download(self, urls: Sequence[str] = ()) -> None:
        """Import archives from URLs, by default from the configured ones."""

    async def upload(
        self, body: AsyncIterator[bytes], files: Sequence[tuple[str, int | None]]
    ) -> None:
        """Import archives with these names and sizes, which follow each other in a stream."""


class Scanner(Protocol):
    """Scans images if necessary. Reports can be large, so they are files with JSON."""

    @property
    def updates(self) -> Updates:
        """The updates of the database."""

    def scan(
        self, source: Source, collection: str, subject: Subject, platform: str = ""
    ) -> AbstractAsyncContextManager[Path]:
        """Provide the `ImageScan` of an image; a new scan uses the share of `collection`."""

    def sbom(
        self, source: Source, collection: str, name: str, platform: str = "", digest: str = ""
    ) -> AbstractAsyncContextManager[Path]:
        """Provide the CycloneDX document of an image; `digest` is as in `Subject`."""

    def findings(
        self, subjects: Sequence[Subject], tasks: Sequence[Running], selection: Selection
    ) -> AbstractAsyncContextManager[Path]:
        """Provide the `VulnList` of some subjects; first scan the images of `tasks`."""

    async def verdict(
        self, source: Source, collection: str, name: str, authority: str = ""
    ) -> Verdict:
        """Return what a policy on a collection needs to know about an image with some name."""
