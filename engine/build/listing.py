"""Checks a client's listing of a context, and compares it with the node's copy. Pure.

A listing is valid if every path is normalized and follows its parent, which is a directory. So no
path leads through a link or out of the context.
"""

from __future__ import annotations

import posixpath
import stat
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from proto.deployments.buildwire import LINKS_MAX, UNSTABLE, FileEntry
from proto.errors import InvalidError
from proto.text import quoted

ENTRIES_MAX = 1_000_000
_STORED_TYPES = frozenset({stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK, stat.S_IFIFO})
_SPECIAL_NAMES = frozenset({"", ".", ".."})
_MODE_END, _TIME_END = 1 << 16, 1 << 63


class Changes(msgspec.Struct, frozen=True):
    """What makes a copy equal to a listing.

    Attributes:
        removed: the paths to delete first, children before their parents.
        added: the positions in the listing of what is then created, or of a changed directory.
    """

    removed: list[str]
    added: list[int]


def check_count(count: int) -> None:
    """Reject a context with too many files."""
    if count > ENTRIES_MAX:
        raise InvalidError(
            f"the build context has more than {ENTRIES_MAX} files: exclude some in .dockerignore"
        )


def compare(stored: Mapping[str, FileEntry], listing: Sequence[FileEntry]) -> Changes:
    """Return what has changed. Devices and sockets are left out.

    Raises:
        InvalidError: the listing is not valid.
    """
    directories, seen, kept, added = {""}, set(), set(), []
    for index, entry in enumerate(listing):
        path, mode = entry[0], entry[1]
        parent, _, name = path.rpartition("/")
        if parent not in directories or path in seen:
            raise _invalid(path)
        seen.add(path)
        old = stored.get(path)
        if old == entry and entry[5] != UNSTABLE:
            kept.add(path)
        elif name in _SPECIAL_NAMES or not _is_storable(entry):
            raise _invalid(path)
        elif stat.S_IFMT(mode) in _STORED_TYPES:
            added.append(index)
            if old is not None and stat.S_ISDIR(mode) and stat.S_ISDIR(old[1]):
                kept.add(path)
        if stat.S_ISDIR(mode):
            directories.add(path)
    return Changes(sorted(stored.keys() - kept, reverse=True), added)


def _is_storable(entry: FileEntry) -> bool:
    path, mode, size, mtime_ns, link, _ = entry
    try:
        text = (path + link).encode(errors="surrogateescape")
    except UnicodeEncodeError:
        return False
    has_numbers = 0 <= mode < _MODE_END and size >= 0 and -_TIME_END < mtime_ns < _TIME_END
    return has_numbers and b"\0" not in text and not path.startswith("/")


def _invalid(path: str) -> InvalidError:
    return InvalidError(f"the build context has an invalid or misplaced entry: {quoted(path)}")


def followed_paths(paths: Iterable[str] | None) -> list[str] | None:
    """Return patterns of which each part matches one name; None for the whole context.

    They match at least what the paths that a build reads do.
    """
    if paths is None:
        return None
    patterns = set()
    for path in paths:
        parts: list[str] = []
        for part in path.split("/"):
            if "**" in part:
                break
            if part == "..":
                parts = parts[:-1]
            elif part not in _SPECIAL_NAMES:
                # Clients differ in classes and escapes, and in what spaces and `!` mean.
                is_plain = "[" not in part and "\\" not in part and part == part.strip(" !")
                parts.append(part if is_plain else "*")
        if not parts:
            return None
        patterns.add("/".join(parts))
    return sorted(patterns) or None


def position_of(listing: Sequence[FileEntry], path: str) -> int | None:
    """Return the position of the regular file that a path names, following links in the listing."""
    positions = {entry[0]: index for index, entry in enumerate(listing)}
    found, waiting, links = "", path.split("/")[::-1], 0
    while waiting and links <= LINKS_MAX:
        candidate = posixpath.normpath(f"/{found}/{waiting.pop()}".replace("//", "/")).lstrip("/")
        index = positions.get(candidate)
        if index is not None and stat.S_ISLNK(listing[index][1]):
            target, links = listing[index][4], links + 1
            found = "" if target.startswith("/") else found
            waiting += target.split("/")[::-1]
        else:
            found = candidate
    index = None if waiting else positions.get(found)
    return index if index is not None and stat.S_ISREG(listing[index][1]) else None
