"""Reads PostgreSQL's files in a volume, without ever leaving it. All functions block."""

from __future__ import annotations

import contextlib
import errno
import os
import re
from collections.abc import Iterator
from itertools import islice
from posixpath import join

from proto.databases import versions
from proto.errors import ConflictError, InvalidError
from proto.parsing.names import clean_target
from worker.files.beneath import open_in_root, open_regular
from worker.runtime.api import ContainerConfig

_FILE_BYTES_MAX = 1 << 20
_ENTRIES_MAX = 100
_DEPTH_MAX = 2
_USUAL_PLACE = re.compile(r"|data|[0-9]+/docker")
_ABSENT = {errno.ENOENT, errno.ENOTDIR, errno.ELOOP}


@contextlib.contextmanager
def _open_root(volume: str) -> Iterator[int]:
    root = os.open(volume, os.O_PATH | os.O_CLOEXEC)
    try:
        yield root
    finally:
        os.close(root)


def read_file(volume: str, path: str) -> bytes | None:
    """Return a small regular file of a volume; None if there is none."""
    try:
        with _open_root(volume) as root:
            descriptor = open_regular(root, path)
    except OSError as error:
        if error.errno not in _ABSENT:
            raise
        return None
    if descriptor is None:
        return None
    with open(descriptor, "rb") as file:  # noqa: PTH123 -- a descriptor
        content = file.read(_FILE_BYTES_MAX + 1)
    if len(content) > _FILE_BYTES_MAX:
        raise ConflictError(f"the file {path} of the database is too large")
    return content


def _list_entries(volume: str, path: str) -> dict[str, bool]:
    """Return the first names in a directory, and whether each is a directory and no link."""
    try:
        with _open_root(volume) as root:
            directory = open_in_root(root, path or ".", os.O_RDONLY | os.O_DIRECTORY)
    except OSError as error:
        if error.errno not in _ABSENT:
            raise
        return {}
    try:
        with os.scandir(directory) as entries:
            return {e.name: e.is_dir(follow_symlinks=False) for e in islice(entries, _ENTRIES_MAX)}
    finally:
        os.close(directory)


def _read_major(volume: str, path: str) -> int:
    found = re.match(rb"[0-9]{1,3}", read_file(volume, join(path, "PG_VERSION")) or b"")
    return int(found[0]) if found else 0


def find_data(volume: str, path: str = "", depth: int = 0) -> dict[str, int]:
    """Return the data directories in a volume, each with its major version."""
    if major := _read_major(volume, path):
        return {path: major}
    found: dict[str, int] = {}
    entries = _list_entries(volume, path) if depth < _DEPTH_MAX else {}
    for name in sorted(name for name, is_directory in entries.items() if is_directory):
        found |= find_data(volume, join(path, name), depth + 1)
    return found


def check_replaceable(volume: str, data: str) -> None:
    """Raise `ConflictError` unless the volume has the whole database at `data`, and no more."""
    has_log = _list_entries(volume, data).get("pg_wal", True)
    if not has_log or _list_entries(volume, join(data, "pg_tblspc")):
        raise ConflictError("it has a tablespace, or its log is outside of its data directory")
    parent = ""
    for part in filter(None, data.split("/")):
        for name, is_directory in _list_entries(volume, parent).items():
            path = join(parent, name)
            is_empty = is_directory and not _list_entries(volume, path)
            if not (name == part or name.startswith(".") or is_empty):
                raise ConflictError(f"its volume also has {path}: move that to another volume")
        parent = join(parent, part)


def check_same_version(restored: str, volume: str) -> None:
    """Raise `ConflictError` if the server that runs on a volume could not read restored files."""
    had, has = set(find_data(restored).values()), set(find_data(volume).values())
    if had and has and had.isdisjoint(has):
        raise ConflictError(
            f"the backup is of PostgreSQL {max(had)}, which version {max(has)} cannot read: "
            "restore it with --to, or first stop the service or roll it back"
        )


def check_version(config: ContainerConfig, *, has_own_path: bool) -> None:
    """Raise `InvalidError` if a server would fail on the data of another version, or ignore it.

    `has_own_path` if the service sets `PGDATA`, so that other data in its volumes may be meant.
    """
    major = versions.read_server_major(config.argv, config.env)
    if not major:
        return
    data = clean_target(versions.read_variable(config.env, "PGDATA"))
    mounts = {clean_target(m.target): m for m in config.mounts}
    sources = {path: m.source for path, m in mounts.items() if m.source and not m.subpath}
    around = max((path for path in mounts if versions.is_inside(data, path)), key=len, default="")
    found = []
    if around in sources and (own := _read_major(sources[around], data[len(around) + 1 :])):
        found = [own]
    elif not has_own_path:
        for path in sorted(sources.keys() & {versions.POSTGRES_HOME, versions.FORMER_DATA_PATH}):
            places = find_data(sources[path])
            found += (places[place] for place in places if _USUAL_PLACE.fullmatch(place))
    if found and major not in found:
        raise InvalidError(versions.describe_mismatch(found[0], major))
