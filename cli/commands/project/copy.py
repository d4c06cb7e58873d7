"""The command `swarm cp`: copies files between this machine and a container on any node."""

from __future__ import annotations

import base64
import contextlib
import io
import json
import os
import posixpath
import sys
import tarfile
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any, override

from cli.commands.project.locating import FILE, NAME
from cli.commands.project.targets import INDEX, find_container
from cli.errors import CommandError, DaemonError
from cli.parsing.flags import Flag, Flags
from cli.plans.copying import CopiedEntries, CopyPlace, Kind, is_content, place_of, split_target
from cli.program import Console, Spec

_STATUS = "x-docker-container-path-stat"
# Source: Go's io/fs.FileMode.
_DIRECTORY, _LINK = 1 << 31, 1 << 27
_LINKS_MAX = 40
_FOLLOW = "follow-link"


def _copy(console: Console, flags: Flags, arguments: list[str]) -> None:
    (source, source_path), (target, target_path) = map(split_target, arguments)
    if source and target:
        raise CommandError("copying between containers is not supported")
    if not source and not target:
        raise CommandError("must specify at least one container source")
    files = _ContainerFiles(console, find_container(console, flags, source or target))
    try:
        if source:
            _copy_out(files, source_path, target_path, follows=flags.is_on(_FOLLOW))
        else:
            _copy_in(files, source_path, target_path, follows=flags.is_on(_FOLLOW))
    except (OSError, tarfile.TarError) as error:
        raise CommandError(f"cannot copy: {error}") from error


class _ContainerFiles:
    """The files of a container."""

    def __init__(self, console: Console, container: str) -> None:
        self._engine = console.engine
        self._path = f"/containers/{container}/archive"

    def status(self, path: str, *, follows: bool) -> tuple[str, Any]:
        """Return the path to which a path leads, and what it is; None if there is nothing."""
        for _ in range(_LINKS_MAX):
            try:
                text = self._engine.header(self._path, {"path": path}, _STATUS)
            except DaemonError as error:
                if error.is_not_found:
                    return path, None
                # The response to HEAD has no message, and a GET fails for the same reason.
                with contextlib.closing(self._engine.follow(self._path, {"path": path})):
                    raise
            found = json.loads(base64.b64decode(text))
            if not (follows and found["mode"] & _LINK):
                return path, found
            path = posixpath.join(posixpath.dirname(path.rstrip("/")), found["linkTarget"])
        raise CommandError(f"too many levels of symbolic links: {path}")

    def read(self, path: str) -> Iterator[bytes]:
        """Yield an archive of a path."""
        return self._engine.stream("GET", self._path, {"path": path})

    def write(self, directory: str, archive: IO[bytes]) -> None:
        """Unpack an archive into a directory."""
        query = {"path": directory, "noOverwriteDirNonDir": "true"}
        for _ in self._engine.stream("PUT", self._path, query, upload=archive):
            pass


class _Archive(io.RawIOBase):
    """A file made of the parts of an answer."""

    def __init__(self, parts: Iterator[bytes]) -> None:
        super().__init__()
        self._parts = parts
        self._rest = b""

    @override
    def readable(self) -> bool:
        return True

    @override
    def readinto(self, buffer: Any, /) -> int:
        self._rest = self._rest or next(self._parts, b"")
        count = min(len(buffer), len(self._rest))
        buffer[:count], self._rest = self._rest[:count], self._rest[count:]
        return count


def _copy_out(files: _ContainerFiles, source: str, destination: str, *, follows: bool) -> None:
    found, status = files.status(source, follows=follows)
    if status is None:
        raise CommandError(f"no such file or directory in the container: {source}")
    if destination == "-":
        for data in files.read(found):
            sys.stdout.buffer.write(data)
        return
    there = Path(destination)
    kind: Kind = "directory" if there.is_dir() else "file" if there.exists() else "missing"
    is_directory = bool(status["mode"] & _DIRECTORY)
    place = place_of(source, destination, is_directory=is_directory, kind=kind)
    placement = CopiedEntries(place.name, is_content=is_content(found))
    if not Path(place.directory).is_dir():
        raise CommandError(f"no such directory on this machine: {place.directory}")
    unpack(io.BufferedReader(_Archive(files.read(found))), place.directory, placement)


def unpack(archive: IO[bytes], directory: str, placement: CopiedEntries) -> None:
    """Unpack a container's archive without following any link in the directory.

    An earlier copy from a hostile container may have made the link, to have this one write there.

    Raises:
        CommandError: an entry is refused.
    """

    def placed(entries: tarfile.TarFile) -> Iterator[tarfile.TarInfo]:
        for member in entries:
            if (entry := placement(member, directory)) is not None:
                _remove_link(Path(directory), entry.name)
                yield entry

    with tarfile.open(fileobj=archive, mode="r|") as entries:
        # Debian 12's Python has no argument `filter`. Newer ones must not filter a second time.
        entries.extraction_filter = lambda entry, _: entry
        entries.extractall(directory, placed(entries))  # noqa: S202 -- it refuses what leads elsewhere


def _remove_link(directory: Path, name: str) -> None:
    """Remove a link that has the place of an entry, as Docker's client does."""
    parts = name.split("/")
    *above, last = [directory.joinpath(*parts[:end]) for end in range(1, len(parts) + 1)]
    for path in above:
        if path.is_symlink():
            raise CommandError(
                f"the archive would write through the symbolic link {path}: remove the link first"
            )
    if name and last.is_symlink():
        last.unlink()


def _copy_in(files: _ContainerFiles, source: str, destination: str, *, follows: bool) -> None:
    destination, status = files.status(destination, follows=True)
    is_directory = status is not None and bool(status["mode"] & _DIRECTORY)
    if source == "-":
        if not is_directory:
            raise CommandError(f"destination {destination} must be a directory")
        files.write(destination, sys.stdin.buffer)
        return
    if not os.path.lexists(source):
        raise CommandError(f"lstat {source}: no such file or directory")
    found = os.path.realpath(source) if follows else source
    kind: Kind = "missing" if status is None else "directory" if is_directory else "file"
    is_tree = Path(found).is_dir() and (found.endswith("/") or not Path(found).is_symlink())
    _upload(files, found, place_of(source, destination, is_directory=is_tree, kind=kind))


def _upload(files: _ContainerFiles, source: str, place: CopyPlace) -> None:
    """Send an archive while another thread writes it."""
    reading, writing = os.pipe()
    failures: list[Exception] = []

    def pack() -> None:
        try:
            with open(writing, "wb") as sink, tarfile.open(fileobj=sink, mode="w|") as archive:  # noqa: PTH123 -- a descriptor
                archive.add(source, place.name or ".")
        except BrokenPipeError:
            return  # The daemon has refused the archive, and said why.
        except (OSError, tarfile.TarError) as error:
            failures.append(error)

    packing = threading.Thread(target=pack, daemon=True)
    packing.start()
    try:
        with open(reading, "rb") as archive:  # noqa: PTH123 -- a descriptor
            files.write(place.directory, archive)
    finally:
        packing.join()
        if failures:
            # The daemon got half of an archive, and what it says of that does not help.
            raise failures[0]


CP = Spec(
    _copy,
    (
        FILE,
        Flag(_FOLLOW, "", "Always follow symbol link in SRC_PATH", "L"),
        INDEX,
        NAME,
    ),
    "[OPTIONS] SERVICE[.SLOT]|TASK|CONTAINER:SRC_PATH DEST_PATH|-\n"
    "        swarm cp [OPTIONS] SRC_PATH|- SERVICE[.SLOT]|TASK|CONTAINER:DEST_PATH",
    least=2,
    most=2,
)
