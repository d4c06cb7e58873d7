"""Takes the inventories of images, each once, and stores them on a majority of the managers."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import structlog

from manager.controllers.images.files import StoredFiles
from manager.controllers.images.publisher import export_of
from manager.controllers.scanning import fetching
from manager.controllers.scanning.child import run_job, scratch_in
from manager.controllers.scanning.jobs import OUTPUT, TakeInventory
from manager.scanning.inventory import INVENTORY_FORMAT, replace
from manager.scanning.running import Running, node_platforms
from manager.scanning.sources import LocalImage, RemoteImage, Source, StoredImage, TaskImage
from manager.scanning.state import UNUSED_REPORT_SECONDS
from manager.store import View
from proto.access.collections import ROOT
from proto.clock import Clock
from proto.errors import (
    InvalidError,
    SwarmError,
    TooManyRequestsError,
    UnavailableError,
    copy_error,
)
from proto.ids import NodeID
from proto.images.references import parse_tagged
from proto.images.scanchanges import RecordScan, ScanChange
from proto.objects import ScanReport
from proto.parsing.json_text import JsonError, decode_json
from proto.system.fairslots import FairSlots
from proto.system.shares import Shares
from worker.images.blobs.exchange import export
from worker.images.blobs.transfer import read_all, request
from worker.images.formats.config import digest_of
from worker.images.store import ImageStore
from worker.task.summary import ContainerSummary

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

SCANS_MAX = 2
"""How many images a manager reads at once. A collection other than the root gets half."""

WAITING_SCANS_MAX = 64
BACKLOG = "backlog"
"""Stands for the collection of the scans that nobody has asked for by name."""

Containers = Callable[[], Sequence[ContainerSummary]]


class Inventories:
    """The inventories of the cluster, as this manager takes and reads them."""

    def __init__(
        self,
        files: StoredFiles,
        images: ImageStore,
        containers: Containers,
        root: Path,
        clock: Clock,
    ) -> None:
        """Use `root` for temporary files; `images` and `containers` are this node's own."""
        self._containers = containers
        self._files = files
        self._images = images
        self._root = root
        self._clock = clock
        self._scans: dict[str, asyncio.Task[ScanReport | SwarmError]] = {}
        self._places = FairSlots(SCANS_MAX)
        self._waiting = Shares(WAITING_SCANS_MAX)
        self._lost: set[str] = set()

    async def close(self) -> None:
        """Stop all scans."""
        scans = list(self._scans.values())
        for scan in scans:
            scan.cancel()
        await asyncio.gather(*scans, return_exceptions=True)

    def _view(self) -> View:
        return self._files.manager().store.view()

    def is_usable(self, report: ScanReport | None) -> bool:
        """Tell whether a report is of this version, and its file is not known to be lost."""
        return (
            report is not None
            and report.format == INVENTORY_FORMAT
            and report.images[0] not in self._lost
        )

    async def open(self, report: ScanReport, stack: contextlib.AsyncExitStack) -> str | None:
        """Return the path of a report's file; None if no manager has it, as after a restore."""
        row = self._view().images.get(report.images[0])
        if row is None or not self.is_usable(report):
            return None
        try:
            return str(await stack.enter_async_context(self._files.opened(row, row.blobs[0])))
        except UnavailableError as error:
            log.warning("inventory_lost", image=report.id, error=error.message)
            self._lost = {digest for digest in self._lost if digest in self._view().images}
            self._lost.add(row.id)
            return None

    async def of(self, source: Source, collection: str) -> ScanReport:
        """Return the report of an image; scan it in a collection's share if there is none.

        A scan goes on if its caller is cancelled, and the next caller joins it.
        """
        view, kept_until = self._view(), self._clock.wall() + UNUSED_REPORT_SECONDS
        match source:
            case StoredImage(digest=digest):
                find = partial(fetching.from_store, self._files, view, digest)
                return await self._report(ScanReport(id=digest), find, collection)
            case LocalImage(name=name, access=access):
                content = self._images.content
                image = self._images.within(access, for_use=False).resolve(name)
                exported = await export(content, image)
                wanted = ScanReport(id=exported.image.id, kept_until=kept_until)
                return await self._report(
                    wanted, partial(fetching.from_node, content, exported), collection
                )
            case TaskImage(running=running):
                images = await self.images_on(running.task.node_id)
                return await self.of_tasks(
                    images.get(running.task.status.container_id, ""), [running], collection
                )
            case RemoteImage():
                reference = parse_tagged(source.name)
                # The registry decides on access each time, also if the image was scanned before.
                async with fetching.open_remote(source, reference) as repository:
                    data = await repository.manifest(reference)
                reference = reference.with_digest(digest_of(data))
                platforms = sorted(set(node_platforms(view).values()))
                wanted = ScanReport(
                    id=" ".join((reference.full(), *platforms)), kept_until=kept_until
                )
                find = partial(fetching.from_registry, source, reference, data, platforms)
                return await self._report(wanted, find, collection)

    async def images_on(self, node_id: NodeID) -> dict[str, str]:
        """Ask a node for the ID of the image of each of its containers."""
        if node_id == self._files.peers.me.node_id:
            return {row.id: row.image_id for row in self._containers()}
        peer = self._files.peers.node(self._files.manager(), node_id)
        try:
            return decode_json(await request(peer, "GET", "/containers", read_all), dict[str, str])
        except JsonError as error:
            raise InvalidError(f"the response of {peer.name} {error}") from error

    async def of_tasks(
        self, image_id: str, tasks: Sequence[Running], collection: str
    ) -> ScanReport:
        """Scan an image from the node of some tasks, and record that they run it."""
        if not image_id:
            raise UnavailableError("the node no longer has the task's container")
        node_id, content = tasks[0].task.node_id, self._images.content
        if node_id == self._files.peers.me.node_id:
            exported = await export(content, self._images.resolve(image_id))
            find = partial(fetching.from_node, content, exported)
        else:
            peer = self._files.peers.node(self._files.manager(), node_id)
            exported = await export_of(peer, image_id)
            find = partial(fetching.from_node, peer, exported)
        keys = tuple(sorted({task.key for task in tasks}))
        report = await self._report(ScanReport(id=exported.image.id, tasks=keys), find, collection)
        if not set(keys) <= set(report.tasks):
            report = replace(report, tasks=keys)
            await self._files.tell_leader(ScanChange(RecordScan(report)))
        return report

    async def _report(self, wanted: ScanReport, find: fetching.Find, collection: str) -> ScanReport:
        known = self._view().table(ScanReport).get(wanted.id)
        async with contextlib.AsyncExitStack() as stack:
            if known is not None and await self.open(known, stack) is not None:
                return known
        scan = self._scans.get(wanted.id)
        if scan is None:
            holder = wanted.id if collection == ROOT else collection
            if not self._waiting.take(holder):
                raise TooManyRequestsError(f"{len(self._scans)} scans are waiting: try again later")
            scan = self._scans[wanted.id] = asyncio.create_task(self._attempt(wanted, find, holder))
            scan.add_done_callback(lambda _: self._scans.pop(wanted.id))
            scan.add_done_callback(lambda _: self._waiting.release(holder))
        outcome = await asyncio.shield(scan)
        if isinstance(outcome, SwarmError):
            raise copy_error(outcome)
        return outcome

    async def _attempt(
        self, wanted: ScanReport, find: fetching.Find, holder: str
    ) -> ScanReport | SwarmError:
        try:
            async with self._places.hold(holder), scratch_in(self._root) as scratch:
                async with contextlib.AsyncExitStack() as stack:
                    work = fetching.Work(scratch, stack)
                    job = await self._job(wanted.id, await find(work), work)
                    await run_job(job, scratch)
                data = await self._files.add_data(scratch / OUTPUT)
            layers = {layer.digest for image in job.images for layer in image.layers}
            report = replace(
                wanted, images=(data.id,), layers=tuple(sorted(layers)), format=INVENTORY_FORMAT
            )
            await self._files.tell_leader(ScanChange(RecordScan(report)))
        except SwarmError as error:
            log.warning("image_not_scanned", image=wanted.id, error=error.message)
            return error
        self._lost.discard(data.id)
        log.info("image_scanned", image=wanted.id, layers=len(layers), layers_read=len(job.layers))
        return report

    async def _job(
        self, report_id: str, parts: Sequence[fetching.Part], work: fetching.Work
    ) -> TakeInventory:
        """Get the layers that no other report has.

        An outside registry can name any layer without having it, so only its repository's count.
        """
        missing = {layer.digest: (layer, part) for part in parts for layer in part.layers}
        if sum(len(part.layers) for part in parts) > fetching.LAYERS_MAX:
            raise InvalidError(f"it has more than {fetching.LAYERS_MAX} layers")
        repository = report_id.rpartition("@")[0]
        others = [
            report
            for report in self._view().table(ScanReport)
            if not missing.keys().isdisjoint(report.layers)
            and repository in {"", report.id.rpartition("@")[0]}
        ]
        known = []
        for report in sorted(others, key=lambda row: -len(missing.keys() & row.layers)):
            shared = missing.keys() & report.layers
            if shared and (path := await self.open(report, work.stack)) is not None:
                known.append(path)
                for digest in shared:
                    del missing[digest]
        layers = {digest: str(await part.fetch(layer)) for digest, (layer, part) in missing.items()}
        return TakeInventory(tuple(part.image for part in parts), layers, tuple(known))
