"""BuildKit's transfer of directories, in both directions.

The sender lists all entries, the receiver requests some files by their position, the sender sends
their content, and both confirm the end.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import stat
from collections.abc import Iterable, Sequence
from pathlib import Path
from urllib.parse import quote_plus

from engine.build.buildkit.rpc import Headers, Stream
from engine.build.contexts import Pieces
from engine.build.export import content_of, walk
from engine.build.link import Tasks
from engine.build.listing import check_count
from proto.deployments.buildwire import UNSTABLE, FileEntry
from proto.errors import InvalidError
from proto.v1.buildkit_pb2 import FileStatus, Packet

# Source: Go's io/fs, FileMode.
_GO_TYPES = {
    0: stat.S_IFREG,
    1 << 31: stat.S_IFDIR,
    1 << 27: stat.S_IFLNK,
    1 << 25: stat.S_IFIFO,
}
_GO_TYPE_MASK = 1 << 31 | 1 << 27 | 1 << 26 | 1 << 25 | 1 << 24 | 1 << 21 | 1 << 19
_GO_BITS = {1 << 23: stat.S_ISUID, 1 << 22: stat.S_ISGID, 1 << 20: stat.S_ISVTX}
_PACKETS_PER_WRITE = 1000
_FINISH = Packet(type=Packet.FINISH).SerializeToString()


def _mode_of(go_mode: int) -> int:
    mode = _GO_TYPES.get(go_mode & _GO_TYPE_MASK, stat.S_IFSOCK) | go_mode & 0o777
    return mode | sum(bit for go_bit, bit in _GO_BITS.items() if go_mode & go_bit)


def _go_mode_of(mode: int) -> int:
    kind = next(go_type for go_type, own in _GO_TYPES.items() if own == stat.S_IFMT(mode))
    return kind | mode & 0o777 | sum(go_bit for go_bit, bit in _GO_BITS.items() if mode & bit)


def metadata_of(name: str, values: Iterable[str]) -> Headers:
    """Return a list of any texts as a call's metadata."""
    pairs = [(name, quote_plus(value, errors="surrogateescape")) for value in values]
    return [*pairs, (f"{name}-encoded", "1")] if pairs else []


class DirectoryReceiver:
    """Receives a directory from the client; a `contexts.Sender`."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream

    async def _packets(self) -> list[Packet]:
        packets = [Packet.FromString(message) for message in await self._stream.receive()]
        if not packets:
            raise InvalidError("the client has not sent all files of the build context")
        for packet in packets:
            if packet.type == Packet.ERROR:
                raise InvalidError(
                    f"cannot read the context: {packet.data.decode(errors='replace')}"
                )
        return packets

    async def listing(self) -> list[FileEntry]:
        """Return all entries. A hard link counts as a file of its own."""
        entries: list[FileEntry] = []
        modes: dict[int, int] = {}
        while True:
            for packet in await self._packets():
                if not packet.HasField("status"):
                    return entries
                status = packet.status
                mode = modes.get(status.mode) or modes.setdefault(
                    status.mode, _mode_of(status.mode)
                )
                link = os.fsdecode(status.link) if stat.S_ISLNK(mode) else ""
                size = status.size if stat.S_ISREG(mode) else 0
                # Archives and package managers give different contents one time, in whole seconds.
                stamp = UNSTABLE if size and not status.mtime_ns % 10**9 else 0
                entries.append((os.fsdecode(status.path), mode, size, status.mtime_ns, link, stamp))
            check_count(len(entries))

    async def contents(self, indexes: Sequence[int]) -> Pieces:
        """Request files, and yield their pieces."""
        async with Tasks() as tasks:
            # The client stops reading requests while its answers are not read.
            tasks.spawn(self._request(indexes))
            missing = len(indexes)
            while missing > 0:
                pieces = [(packet.id, packet.data) for packet in await self._packets()]
                missing -= sum(not data for _, data in pieces)
                yield pieces

    async def _request(self, indexes: Sequence[int]) -> None:
        for start in range(0, len(indexes), _PACKETS_PER_WRITE):
            await self._stream.send(
                Packet(type=Packet.REQUEST, id=index).SerializeToString()
                for index in indexes[start : start + _PACKETS_PER_WRITE]
            )

    async def finish(self) -> None:
        """End the transfer."""
        await self._stream.send([_FINISH])
        self._stream.end_request()
        while await self._stream.receive():
            pass


async def send_directory(stream: Stream, root: Path) -> None:
    """Send the files of a result to the client."""
    files: dict[int, str] = {}

    async def send_listing() -> None:
        for index, (path, status, link) in enumerate(walk(root)):
            if stat.S_ISREG(status.st_mode):
                files[index] = path
            described = FileStatus(
                path=os.fsencode(path),
                mode=_go_mode_of(status.st_mode),
                uid=status.st_uid,
                gid=status.st_gid,
                size=status.st_size if index in files else 0,
                mtime_ns=status.st_mtime_ns,
                link=os.fsencode(link),
            )
            await stream.send([Packet(status=described).SerializeToString()])
            await asyncio.sleep(0)
        await stream.send([b""])

    async def answer() -> None:
        async for message in stream.messages():
            packet = Packet.FromString(message)
            if packet.type == Packet.FINISH:
                await stream.send([_FINISH])
                stream.end_request()
            elif packet.type == Packet.REQUEST and packet.id in files:
                for data in itertools.chain(content_of(root, files.pop(packet.id)), [b""]):
                    piece = Packet(type=Packet.DATA, id=packet.id, data=data)
                    await stream.send([piece.SerializeToString()])
                    await asyncio.sleep(0)
            else:
                raise InvalidError(f"cannot export: {packet.data.decode(errors='replace')}")

    async with Tasks() as tasks:
        await asyncio.gather(tasks.start(send_listing()), tasks.start(answer()))
