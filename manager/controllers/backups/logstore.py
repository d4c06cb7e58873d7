"""The files of a set's log in the target. They are only added and deleted, so they need no lock."""

from __future__ import annotations

from collections.abc import Sequence

from manager.controllers.backups.layout import LOGS, find_first_directory
from manager.controllers.backups.target import Storage
from proto.errors import UnavailableError
from proto.objects import BackupSet
from proto.system.waiting import run_together
from worker.backups.logfiles import FILE_BYTES_MAX, LogFile, parse_name
from worker.backups.messages import Answer

_BATCH_FILES_MAX, _FILES_AT_ONCE = 256, 8


class LogStore:
    """The log of one set."""

    def __init__(self, storage: Storage, row: BackupSet) -> None:
        """Use the set's folder, which stays when its repository is replaced."""
        self._storage = storage
        self.path = f"{LOGS}/{find_first_directory(row.directory)}"

    async def list_files(self) -> list[LogFile]:
        """Return the files of all chains. A target that is away is an error, and not a gap."""
        if not (names := await self._storage.list_files(self.path)):
            await self._storage.check_present()
        return list(filter(None, map(parse_name, names)))

    async def write(self, file: LogFile, content: bytes) -> None:
        """Store a file durably."""
        await self._storage.write_file(f"{self.path}/{file.name}", content)

    async def fetch(self, files: Sequence[LogFile], position: int) -> Answer:
        """Answer `FetchLog` with those of some consecutive files that fit into one message."""
        batch = [f for f in files if position <= f.start and f.end <= position + FILE_BYTES_MAX]
        if not batch:
            raise UnavailableError("the node has asked for log that the restore does not need")
        contents = dict.fromkeys(batch[:_BATCH_FILES_MAX], b"")
        remaining = iter(list(contents))

        async def read_next() -> None:
            for file in remaining:
                contents[file] = await self._storage.read_file(f"{self.path}/{file.name}")

        await run_together(*(read_next() for _ in range(_FILES_AT_ONCE)))
        return Answer(files=tuple(contents.items()))
