"""Keeps copies of clients' directories, so that the next build transfers only what has changed.

A copy is a directory with `files`, an `index` of them, and a `record` for the cache's listing. One
build uses it at a time. The index is removed before the files change and written afterwards, so a
copy without one is incomplete. Files are not synced to disk: an index counts only until the next
boot.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import itertools
import json
import os
import stat
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Protocol

import msgspec
import structlog

from engine.build.listing import Changes, compare
from proto.clock import SystemClock
from proto.deployments.buildwire import GONE, UNSTABLE, FileEntry, encode_json
from proto.errors import InvalidError, reason_of
from worker.build.api import CacheRecord
from worker.files import tree
from worker.images.work import in_thread

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

OPEN_FILES_MAX = 64
"""How many files a client may be sending at once."""
BLOCK_BYTES = 4096
"""What an entry is taken to need on the disk besides its content."""
CREATE_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
_TURN_ENTRIES = 256
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


Pieces = AsyncGenerator[Iterable[tuple[int, bytes]]]


class Sender(Protocol):
    """A client that sends one directory."""

    async def listing(self) -> list[FileEntry]:
        """Return its entries, parents first."""

    def contents(self, indexes: Sequence[int]) -> Pieces:
        """Ask for the files at these positions, once; yield their pieces in batches.

        An empty piece ends a file; see also `buildwire.GONE`.
        """


class Transfer(msgspec.Struct, frozen=True):
    """What a client has sent, of how many entries."""

    files: int
    size_bytes: int
    entries: int


class ContextStore:
    """The copies on this node; a `CacheSource`."""

    def __init__(self, directory: Path, check_disk: Callable[[int], None]) -> None:
        """Find the copies of earlier processes, and remove incomplete ones."""
        self._directory = directory
        self._check_disk = check_disk
        self._boot_id = _BOOT_ID.read_text()
        self._records: dict[str, CacheRecord] = {}
        self._busy: set[str] = set()
        for place in directory.iterdir():
            try:
                boot_id, record = msgspec.json.decode(
                    (place / "record").read_bytes(), type=tuple[str, CacheRecord]
                )
            except FileNotFoundError, msgspec.DecodeError:
                boot_id, record = "", None
            if record is not None and boot_id == self._boot_id and (place / "index").exists():
                self._records[place.name] = record
            else:
                tree.remove(place)

    def records(self) -> list[CacheRecord]:
        """List the copies."""
        return [
            msgspec.structs.replace(record, in_use=record.id in self._busy)
            for record in self._records.values()
        ]

    async def remove(self, record_id: str) -> None:
        """Remove a copy, unless a build uses it."""
        if record_id in self._busy or self._records.pop(record_id, None) is None:
            return
        self._busy.add(record_id)
        place = self._directory / record_id
        try:
            (place / "index").unlink(missing_ok=True)
            await in_thread(lambda _: tree.remove(place), place)
        finally:
            self._busy.discard(record_id)

    @contextlib.asynccontextmanager
    async def copy_of(
        self, key: Sequence[str], description: str, scope: str = ""
    ) -> AsyncIterator[Copy]:
        """Reserve a copy of the directory that `key` identifies; it must include the caller."""
        ids = (
            hashlib.sha256(encode_json([*key, *filter(None, [scope]), i])).hexdigest()[:25]
            for i in itertools.count()
        )
        record_id = next(candidate for candidate in ids if candidate not in self._busy)
        place = self._directory / record_id
        self._busy.add(record_id)
        try:
            if not (place / "index").exists():
                await in_thread(lambda _: _reset(place), place)
            copy = Copy(place, self._check_disk, partial(self._note, place, description, scope))
            yield copy
        finally:
            self._busy.discard(record_id)

    def _note(self, place: Path, description: str, scope: str, size_bytes: int) -> None:
        now, old = SystemClock().wall(), self._records.get(place.name)
        record = self._records[place.name] = CacheRecord(
            id=place.name,
            type="source.local",
            description=description,
            size_bytes=size_bytes,
            created=now if old is None else old.created,
            last_used=now,
            usage_count=1 if old is None else old.usage_count + 1,
            scope=scope,
        )
        _write_new(place / "record", msgspec.json.encode((self._boot_id, record)))


def _reset(place: Path) -> None:
    tree.remove(place)
    (place / "files").mkdir(parents=True)
    (place / "files").chmod(0o755)


def _write_new(path: Path, data: bytes) -> None:
    """Write a file that is complete or absent. Replacing a file would make ext4 flush it."""
    draft = path.with_suffix(".new")
    path.unlink(missing_ok=True)
    draft.write_bytes(data)
    draft.rename(path)


class Copy:
    """One copy, while a build has it.

    Attributes:
        files: the directory with the context.
    """

    def __init__(
        self, place: Path, check_disk: Callable[[int], None], note: Callable[[int], None]
    ) -> None:
        """Begin with a directory that has an index, or no files; `note` is told their size."""
        self.files = place / "files"
        self._index_path = place / "index"
        self._check_disk = check_disk
        self._note = note
        self._index: dict[str, FileEntry] = {}
        self._root = -1

    async def update(self, sender: Sender, *, needs_stamps: bool = False) -> Transfer:
        """Make the copy equal to the client's directory. After an error, what has come stays.

        With `needs_stamps`, an equal size and time do not show that a file is unchanged.
        """
        if self._index_path.exists():
            stored = json.loads(self._index_path.read_bytes())
            self._index = {entry[0]: tuple(entry) for entry in stored}
        for path, entry in self._index.items() if needs_stamps else ():
            if stat.S_ISREG(entry[1]) and not entry[5]:
                self._index[path] = _unstable(entry)
        self._root = os.open(self.files, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            listing = await sender.listing()
            changes = compare(self._index, listing)
            if changes.added or changes.removed:
                self._index_path.unlink(missing_ok=True)
            return await self._apply(changes, listing, sender)
        finally:
            os.close(self._root)
            self._save()
            self._index = {}

    def _save(self) -> None:
        try:
            self._note(sum(entry[2] + BLOCK_BYTES for entry in self._index.values()))
            if not self._index_path.exists():
                _write_new(self._index_path, encode_json(list(self._index.values())))
        except OSError as error:
            # Without an index, the next build transfers everything again.
            log.warning("build_context_not_kept", reason=reason_of(error))

    async def _apply(self, changes: Changes, listing: list[FileEntry], sender: Sender) -> Transfer:
        root, index = self._root, self._index
        added = [listing[i] for i in changes.added]
        # The times of directories are set last. Until then the index does not vouch for them.
        touched = {path.rpartition("/")[0] for path in (*changes.removed, *(e[0] for e in added))}
        touched.update(entry[0] for entry in added if stat.S_ISDIR(entry[1]))
        for path in touched & index.keys():
            index[path] = _unstable(index[path])
        for count, path in enumerate(changes.removed, 1):
            (os.rmdir if stat.S_ISDIR(index[path][1]) else os.unlink)(path, dir_fd=root)
            del index[path]
            if count % _TURN_ENTRIES == 0:
                await asyncio.sleep(0)
        if added:
            self._check_disk(sum(entry[2] + BLOCK_BYTES for entry in added))
        wanted = [i for i in changes.added if stat.S_ISREG(listing[i][1])]
        for count, entry in enumerate((e for e in added if not stat.S_ISREG(e[1])), 1):
            self._create_special(entry)
            if count % _TURN_ENTRIES == 0:
                await asyncio.sleep(0)
        size_bytes = await self._receive({i: listing[i] for i in wanted}, sender)
        for entry in listing if touched else ():
            if entry[0] in touched and stat.S_ISDIR(entry[1]):
                os.chmod(entry[0], stat.S_IMODE(entry[1]), dir_fd=root)
                os.utime(entry[0], ns=(entry[3], entry[3]), dir_fd=root)
                index[entry[0]] = entry
        return Transfer(len(wanted), size_bytes, len(listing))

    def _create_special(self, entry: FileEntry) -> None:
        path, mode, _, mtime_ns, link, _ = entry
        if stat.S_ISDIR(mode):
            if path not in self._index:
                os.mkdir(path, 0o700, dir_fd=self._root)
                self._index[path] = _unstable(entry)
            return
        create_special(self._root, path, mode, link)
        self._index[path] = _unstable(entry)
        os.utime(path, ns=(mtime_ns, mtime_ns), dir_fd=self._root, follow_symlinks=False)
        self._index[path] = entry

    async def _receive(self, wanted: dict[int, FileEntry], sender: Sender) -> int:
        opened: dict[int, int] = {}
        total = 0
        try:
            async with contextlib.aclosing(sender.contents(list(wanted))) as batches:
                async for pieces in batches:
                    for count, (position, data) in enumerate(pieces, 1):
                        self._store(wanted, opened, position, data)
                        total += len(data)
                        if count % _TURN_ENTRIES == 0:
                            await asyncio.sleep(0)
                    self._check_disk(0)
                    await asyncio.sleep(0)
        finally:
            for descriptor in opened.values():
                os.close(descriptor)
        if wanted:
            raise InvalidError("the client has not sent all files of the build context")
        return total

    def _store(
        self, wanted: dict[int, FileEntry], opened: dict[int, int], position: int, data: bytes
    ) -> None:
        if (gone := position - GONE) in wanted and gone not in opened:
            del wanted[gone]
            return
        entry, descriptor = wanted.get(position), opened.get(position)
        if entry is None or (descriptor is None and len(opened) >= OPEN_FILES_MAX):
            raise InvalidError("the client has sent an unexpected file of the build context")
        if descriptor is None:
            descriptor = opened[position] = os.open(
                entry[0], CREATE_FLAGS, 0o600, dir_fd=self._root
            )
            self._index[entry[0]] = _unstable(entry)
        if data:
            write_all(descriptor, data)
            return
        os.fchmod(descriptor, stat.S_IMODE(entry[1]))
        os.utime(descriptor, ns=(entry[3], entry[3]))
        size = os.lseek(descriptor, 0, os.SEEK_CUR)
        os.close(opened.pop(position))
        del wanted[position]
        # With another size it has changed since it was listed, or the client could not read it.
        is_whole = size == entry[2]
        self._index[entry[0]] = entry if is_whole else (*entry[:2], size, *entry[3:5], UNSTABLE)


def _unstable(entry: FileEntry) -> FileEntry:
    return (*entry[:5], UNSTABLE)


def create_special(root: int, path: str, mode: int, link: str) -> None:
    """Create a symbolic link or a FIFO."""
    if stat.S_ISLNK(mode):
        os.symlink(link, path, dir_fd=root)
    else:
        os.mkfifo(path, dir_fd=root)
        os.chmod(path, stat.S_IMODE(mode), dir_fd=root)


def write_all(descriptor: int, data: bytes | memoryview) -> None:
    """Write all of the data to a file."""
    while (written := os.write(descriptor, data)) < len(data):
        data = data[written:]
