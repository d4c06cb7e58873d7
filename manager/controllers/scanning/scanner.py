"""A manager's scanner, as the API and the policies use it (`engine.interfaces.scanner.Scanner`)."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack
from pathlib import Path

import msgspec
import structlog

from gotext.timestamps import rfc3339
from manager.controllers.images.files import StoredFiles
from manager.controllers.scanning.backlog import Backlog
from manager.controllers.scanning.child import run_job, scratch_in
from manager.controllers.scanning.inventories import Containers, Inventories
from manager.controllers.scanning.jobs import ExportSbom, Job, ListFindings, ReportImage
from manager.controllers.scanning.updates import Updates
from manager.scanning.convert import database_status, dismissals_for, repository_of
from manager.scanning.running import Running
from manager.scanning.sources import Source
from manager.scanning.state import database_of
from manager.scanning.subjects import Selection, Subject
from manager.scanning.verdict import Verdict, verdict_of
from manager.store import View
from proto.clock import Clock
from proto.errors import PreconditionError, SwarmError, UnavailableError
from proto.images.scanning import ImageScan
from worker.images.store import ImageStore

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

REPORTS_MAX = 2
"""How many reports a manager computes at once."""

CATCH_UP_SECONDS_MAX = 60.0
"""How long a list waits for the scans of running services; the rest is not covered in it."""

_NO_DATABASE = "there are no advisories yet: run swarm vulndb update"

replace = msgspec.structs.replace


class Scanner:
    """Scans images, and computes their findings from the current advisories."""

    def __init__(
        self,
        files: StoredFiles,
        images: ImageStore,
        containers: Containers,
        root: Path,
        clock: Clock,
    ) -> None:
        """Use `root` for temporary files; `images` and `containers` are this node's own."""
        self._files = files
        self._root = root
        self._clock = clock
        self._inventories = Inventories(files, images, containers, root, clock)
        self._places = asyncio.Semaphore(REPORTS_MAX)
        self.backlog = Backlog(self._inventories, clock)
        self.updates = Updates(files, root)
        if root.exists():  # A daemon was killed during a scan.
            shutil.rmtree(root)

    async def close(self) -> None:
        """Stop all scans."""
        await self._inventories.close()

    def _view(self) -> View:
        return self._files.manager().store.view()

    async def _run(self, job: Job, stack: AsyncExitStack) -> Path:
        scratch = await stack.enter_async_context(scratch_in(self._root))
        async with self._places:
            return await run_job(job, scratch)

    async def _database(self, view: View, stack: AsyncExitStack) -> str:
        """Return the path of the database; "" if the cluster has none."""
        for row in filter(None, map(view.images.get, database_of(view).images)):
            try:
                return str(await stack.enter_async_context(self._files.opened(row, row.blobs[0])))
            except UnavailableError as error:
                raise UnavailableError(
                    f"this manager lacks the advisories ({error.message}): run swarm vulndb update"
                ) from error
        return ""

    async def _inventory(
        self, source: Source, collection: str, stack: AsyncExitStack
    ) -> tuple[str, str]:
        """Return the ID of an image's report, and the path of its inventory."""
        report = await self._inventories.of(source, collection)
        path = await self._inventories.open(report, stack)
        if path is None:
            raise UnavailableError("its inventory was removed meanwhile: try again")
        return report.id, path

    @contextlib.asynccontextmanager
    async def scan(
        self, source: Source, collection: str, subject: Subject, platform: str = ""
    ) -> AsyncIterator[Path]:
        """Provide a file with the `ImageScan` of an image."""
        async with AsyncExitStack() as stack:
            report_id, inventory = await self._inventory(source, collection, stack)
            view = self._view()
            database, status = (
                await self._database(view, stack),
                database_status(view, self._clock.wall()),
            )
            subject = replace(subject, report=report_id)
            yield await self._run(
                ReportImage(database, status, subject, inventory, platform), stack
            )

    @contextlib.asynccontextmanager
    async def sbom(
        self, source: Source, collection: str, name: str, platform: str = "", digest: str = ""
    ) -> AsyncIterator[Path]:
        """Provide a file with the CycloneDX document of an image."""
        async with AsyncExitStack() as stack:
            _, inventory = await self._inventory(source, collection, stack)
            job = ExportSbom(name, inventory, platform, rfc3339(int(self._clock.wall())), digest)
            yield await self._run(job, stack)

    async def verdict(
        self, source: Source, collection: str, name: str, authority: str = ""
    ) -> Verdict:
        """Return what a policy on a collection needs to know; scan the image if necessary."""
        try:
            view = self._view()
            if not database_of(view).images:
                return Verdict(error=_NO_DATABASE)
            dismissals = dismissals_for(
                view, [collection], repository_of(view, name), self._clock.wall(), authority
            )
            subject = Subject(image=name, dismissals=dismissals)
            async with self.scan(source, collection, subject) as path:
                data = await asyncio.to_thread(path.read_bytes)
        except SwarmError as error:
            return Verdict(error=error.message)
        return verdict_of(msgspec.json.decode(data, type=ImageScan).platforms)

    @contextlib.asynccontextmanager
    async def findings(
        self, subjects: Sequence[Subject], tasks: Sequence[Running], selection: Selection
    ) -> AsyncIterator[Path]:
        """Provide a file with the `VulnList` of some subjects; first scan the images of `tasks`.

        The `report` of a subject is a digest in the store, or the key of a task.
        """
        if not database_of(self._view()).images:
            raise PreconditionError(_NO_DATABASE)
        await self._catch_up(tasks)
        async with AsyncExitStack() as stack:
            view = self._view()
            reports, paths = self.backlog.reports(view), {}
            scanned, unscanned = [], []
            for subject in subjects:
                report = reports.get(subject.report)
                if report is not None and report.id not in paths:
                    paths[report.id] = await self._inventories.open(report, stack)
                if path := report and paths[report.id]:
                    scanned.append((subject, path))
                else:
                    unscanned.append((subject, self.backlog.reason(subject.report)))
            database, status = (
                await self._database(view, stack),
                database_status(view, self._clock.wall()),
            )
            yield await self._run(
                ListFindings(database, status, scanned, unscanned, selection), stack
            )

    async def _catch_up(self, tasks: Sequence[Running]) -> None:
        try:
            async with asyncio.timeout(CATCH_UP_SECONDS_MAX):
                if await self.backlog.catch_up(self._view(), tasks):
                    await self._files.manager().store.read_barrier()
        except TimeoutError, UnavailableError:
            log.info("findings_listed_before_all_scans")
