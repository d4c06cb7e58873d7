"""What the steps of one build share: its client, its temporary files, and what it holds."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import tempfile
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Hashable, Iterator
from pathlib import Path
from typing import Any

import msgspec

from proto.errors import DockerfileError, InvalidError, SwarmError
from proto.system.fairslots import FairSlots
from proto.text import printable
from worker.build.api import (
    BuildInputs,
    BuildRequest,
    Progress,
    StepFinished,
    StepOutput,
    StepStarted,
)
from worker.build.cache.entries import Entry
from worker.build.cache.store import CacheStore
from worker.build.channel import HostChannel, Notify
from worker.build.diskwatch import DiskWatch
from worker.build.files.scan import Hashes
from worker.build.plan import Location
from worker.diskspace import FULL_ERRNOS, reserve_error
from worker.files import tree
from worker.images.formats.config import ImagePlatform
from worker.images.work import in_thread, to_the_end

_PATH_CHARACTERS = 200


class Services(msgspec.Struct, frozen=True, kw_only=True):
    """What all builds of the process share. `run_slots` limits the commands that run at once."""

    host: HostChannel
    cache: CacheStore
    disk: DiskWatch
    platform: ImagePlatform
    hashes: Hashes
    run_slots: FairSlots


class Report(msgspec.Struct):
    """The outcome of a step for the client, which is filled in while it runs."""

    step: int
    cached: bool = False
    cache_miss: str = ""


class Session:
    """One build."""

    def __init__(
        self,
        services: Services,
        number: int,
        directory: Path,
        client: tuple[BuildRequest, BuildInputs, Progress],
    ) -> None:
        """Begin the build with a number, whose temporary files go into an existing directory."""
        self.services = services
        self.host, self.cache, self.disk = services.host, services.cache, services.disk
        self.number = number
        self.directory = directory
        self.request, self.inputs, self.progress = client
        self._steps = itertools.count(1)
        self._tasks: dict[Hashable, asyncio.Task[Any]] = {}
        self._held: dict[str, Entry] = {}

    def once[T](
        self, key: Hashable, work: Callable[[], Coroutine[Any, Any, T]]
    ) -> asyncio.Future[T]:
        """Return the result of work that is done once for each key, whoever waits for it."""
        if key not in self._tasks:
            self._tasks[key] = asyncio.create_task(work())
        return asyncio.shield(self._tasks[key])

    def hold(self, entry: Entry) -> None:
        """Keep an entry of the cache until the build has ended."""
        if entry.id not in self._held:
            self._held[entry.id] = entry
            self.cache.hold(entry)

    def holds(self, entry: Entry) -> bool:
        """Tell whether this build has used an entry."""
        return entry.id in self._held

    async def close(self) -> None:
        """Stop all work, and release the entries of the cache."""
        while running := [task for task in self._tasks.values() if not task.done()]:
            for task in running:
                task.cancel()
            await asyncio.wait(running)
        # The first error has ended the build. The others follow from it.
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)
        self._tasks.clear()
        self.cache.release(self._held.values())

    def new_directory(self) -> Path:
        """Create a directory that lasts until the build has ended."""
        return Path(tempfile.mkdtemp(dir=self.directory))

    @contextlib.asynccontextmanager
    async def temporary(self) -> AsyncIterator[Path]:
        """Provide a directory for the block, in which nothing may stay mounted."""
        directory = self.new_directory()
        try:
            yield directory
        finally:
            await to_the_end(asyncio.to_thread(tree.remove, directory))

    async def in_thread[T](self, function: Callable[[threading.Event], T]) -> T:
        """Run a file operation, which ends soon after the event is set by a cancellation."""

        def run(stop: threading.Event) -> T:
            with self.file_errors():
                return function(stop)

        return await in_thread(run, self.directory)

    @contextlib.contextmanager
    def file_errors(self) -> Iterator[None]:
        """Convert errors of the operating system into errors for the client."""
        try:
            yield
        except OSError as error:
            if error.errno in FULL_ERRNOS:
                raise reserve_error(self.cache.directory) from error
            name = printable(str(error.filename), _PATH_CHARACTERS) if error.filename else ""
            raise InvalidError(f"{name}{name and ': '}{error.strerror or error}") from error

    @contextlib.contextmanager
    def located(self, location: Location) -> Iterator[None]:
        """Add the lines of an instruction to an error that has none."""
        try:
            yield
        except DockerfileError:
            raise
        except SwarmError as error:
            name = self.request.dockerfile_name
            raise DockerfileError(name, location.first, location.last, error.message) from error

    @contextlib.contextmanager
    def reported(self, started: StepStarted | str) -> Iterator[Report]:
        """Tell the client of a step's start and end. A text stands for one of the builder's own."""
        if isinstance(started, str):
            started = StepStarted(step=0, text=started)
        report = Report(next(self._steps))
        self.progress(msgspec.structs.replace(started, step=report.step))
        error = "cancelled"
        try:
            with self.file_errors():
                yield report
            error = ""
        except SwarmError as failure:
            error = failure.message.partition("\n")[0]
            raise
        finally:
            self.progress(StepFinished(**msgspec.structs.asdict(report), error=error))

    def notes_to(self, report: Report) -> Notify:
        """Return a function that shows lines as the output of a step."""
        return lambda text: self.progress(StepOutput(step=report.step, data=text.encode()))
