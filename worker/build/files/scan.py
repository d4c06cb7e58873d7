"""Finds the files that a source argument selects, and computes their digest. This blocks.

The digest covers names, types, modes, owners, contents, link targets and extended attributes, and
no time. Links in the argument itself are followed inside the source; links below it stay links.
"""

from __future__ import annotations

import hashlib
import os
import posixpath
import stat
import threading
from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from proto.deployments.dockerignore import Patterns
from proto.errors import InvalidError
from proto.text import quoted
from worker.build.files import paths, wildcards
from worker.build.files.paths import ROOT
from worker.images.work import StoppedError

FILES_MAX = 2_000_000
"""The files and directories that one source argument may select."""
HASHES_MAX = 300_000
"""The files of contexts whose hashes are remembered."""
_CHUNK_BYTES = 1 << 20
_OPEN_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC
_LISTED_BYTES = 8

Attributes = tuple[tuple[str, bytes], ...]
Hashes = dict[tuple[int, int, int, int], tuple[bytes, Attributes]]
"""The hash and the attributes of regular files, by inode, size, and both times of change."""


class Selection(msgspec.Struct, frozen=True):
    """A source argument. With `is_literal`, the path has no wildcards whatever it looks like."""

    path: str
    parents: bool = False
    exclude: tuple[str, ...] = ()
    is_literal: bool = False


class File(NamedTuple):
    """A selected file or directory.

    Attributes:
        path: relative to its match.
        content: the hash of a regular file, or the target of a link.
        is_implied: a directory that is only there because something below it is selected.
    """

    path: str
    status: os.stat_result
    content: bytes = b""
    attributes: Attributes = ()
    is_implied: bool = False


class Match(NamedTuple):
    """What an argument names. `files` begins with that itself; parents precede their content."""

    name: str
    resolved: str
    files: list[File]


class Scan(NamedTuple):
    """The result for one argument. `listing` has a short hash for each path, for explanations."""

    matches: list[Match]
    digest: str
    listing: dict[bytes, bytes]
    size_bytes: int


def scan(root: int, selection: Selection, hashes: Hashes | None, stop: threading.Event) -> Scan:
    """Scan a source. With `hashes` it is a plain directory, whose owners do not count.

    Raises:
        InvalidError: the path does not exist, or a pattern is malformed.
    """
    matches = list(_Scanner(root, selection, hashes, stop).matches())
    whole, listing, size_bytes = hashlib.sha256(), {}, 0
    first_names: dict[tuple[int, int], bytes] = {}
    for match in matches:
        whole.update(os.fsencode(match.name) + b"\0/")
        top = os.fsencode(match.resolved)
        prefix = b"" if match.resolved == ROOT else top + b"/"
        # A mount shows its directory itself, but a copy only the content.
        is_shown = selection.is_literal and match.resolved != ROOT
        for path, status, content, attributes, is_implied in match.files:
            if path == ROOT and stat.S_ISDIR(status.st_mode) and not is_shown:
                continue
            name = os.fsencode(path)
            shown = top if path == ROOT else prefix + name
            linked = b""
            if stat.S_ISREG(status.st_mode):
                size_bytes += status.st_size
                if status.st_nlink > 1:
                    linked = first_names.setdefault((status.st_dev, status.st_ino), shown)
            owner = (status.st_uid, status.st_gid) if hashes is None else None
            facts = (status.st_mode, owner, status.st_rdev, content, linked, is_implied)
            mark = hashlib.sha256(
                msgspec.msgpack.encode(facts) + ascii(attributes).encode()
            ).digest()
            whole.update(name + b"\0" + mark)
            listing[shown] = mark[:_LISTED_BYTES]
    return Scan(matches, whole.hexdigest(), listing, size_bytes)


def clean(path: str) -> str:
    """Return a path relative to the root of its source; `..` stops there."""
    return posixpath.normpath("/" + path.lstrip("/"))[1:] or ROOT


def not_found(path: str) -> InvalidError:
    """Return the error for a source path that does not exist."""
    return InvalidError(f"{quoted('/' + path)}: not found")


class _Scanner:
    def __init__(
        self, root: int, selection: Selection, hashes: Hashes | None, stop: threading.Event
    ) -> None:
        self._root = root
        self._selection = selection
        self._hashes = hashes
        self._stop = stop
        self._excluded = Patterns(list(selection.exclude)) if selection.exclude else None
        self._count = 0

    def matches(self) -> Iterator[Match]:
        selection = self._selection
        if selection.parents:
            yield self._with_parents()
            return
        path = clean(selection.path)
        is_pattern = not selection.is_literal and wildcards.has_wildcards(path)
        for found in self._expanded(path) if is_pattern else [path]:
            resolved, status = self._followed(found)
            name = posixpath.basename(found)
            is_directory = stat.S_ISDIR(status.st_mode)
            if (
                (is_pattern or not is_directory)
                and self._excluded
                and self._excluded.excludes(name)
            ):
                continue
            files = [self._file(resolved, ROOT, status)]
            if is_directory:
                files += self._below(resolved, None)
            yield Match("" if is_directory else name, resolved, files)

    def _followed(self, path: str) -> tuple[str, os.stat_result]:
        resolved = paths.resolve(self._root, path)
        status = paths.lstat(self._root, resolved)
        if status is None:
            raise not_found(path)
        return resolved, status

    def _expanded(self, pattern: str) -> list[str]:
        """Return the paths that match. Only links before the first wildcard are followed."""
        parts = pattern.split("/")
        first = next(i for i, part in enumerate(parts) if wildcards.has_wildcards(part))
        found = [paths.resolve(self._root, "/".join(parts[:first]))]
        for part in parts[first:]:
            matches = wildcards.matcher(part).fullmatch
            found = [
                paths.join(directory, name)
                for directory in found
                if (status := paths.lstat(self._root, directory)) and stat.S_ISDIR(status.st_mode)
                for name in self._names(directory)
                if matches(name)
            ]
        return found

    def _with_parents(self) -> Match:
        """Select a pattern with the directories that lead to it from the `/./`, or the root."""
        before, pivot, after = self._selection.path.partition("/./")
        base, pattern = (clean(before), clean(after)) if pivot else (ROOT, clean(before))
        resolved, status = self._followed(base)
        if not stat.S_ISDIR(status.st_mode):
            raise not_found(paths.join(base, pattern))
        files = self._below(resolved, None if pattern == ROOT else pattern)
        is_required = not files and not wildcards.has_wildcards(pattern)
        if is_required and not paths.lstat(
            self._root, paths.resolve(self._root, f"{base}/{pattern}")
        ):
            raise not_found(paths.join(base, pattern))
        return Match("", resolved, [File(ROOT, status), *files])

    def _names(self, directory: str) -> list[str]:
        descriptor = os.open(directory, _OPEN_FLAGS | os.O_DIRECTORY, dir_fd=self._root)
        try:
            return paths.names_in(descriptor)
        finally:
            os.close(descriptor)

    def _below(self, top: str, pattern: str | None) -> list[File]:
        """Return what is selected below a directory: everything, or what matches a pattern."""
        # The slash keeps a leading `!` from being a negation.
        included = None if pattern is None else Patterns([f"/{pattern}"])
        prefix = _literal_prefix(pattern or "")
        files: list[File] = []
        # The directories being read, each with its entry as long as nothing in it was selected.
        levels: list[tuple[str, Iterator[str]]] = [(ROOT, iter(self._names(top)))]
        pending: list[File] = []
        while levels:
            above, names = levels[-1]
            name = next(names, None)
            if name is None:
                levels.pop()
                del pending[-1:]
                continue
            path = paths.join(above, name)
            if prefix and not (f"{path}/".startswith(prefix) or prefix.startswith(f"{path}/")):
                continue
            is_excluded = self._excluded is not None and self._excluded.excludes(path)
            if self._excluded and is_excluded and not self._excluded.may_include_below(path):
                continue
            whole = paths.join(top, path)
            status = os.stat(whole, dir_fd=self._root, follow_symlinks=False)
            if not is_excluded and (included is None or included.excludes(path)):
                files += (*pending, self._file(whole, path, status))
                pending.clear()
            elif stat.S_ISDIR(status.st_mode):
                pending.append(self._file(whole, path, status)._replace(is_implied=True))
            if stat.S_ISDIR(status.st_mode):
                levels.append((path, iter(self._names(whole))))
        return files

    def _file(self, whole: str, path: str, status: os.stat_result) -> File:
        self._count += 1
        if self._count > FILES_MAX:
            raise InvalidError(f"the source has more than {FILES_MAX:,} files")
        if self._stop.is_set():
            raise StoppedError
        if stat.S_ISREG(status.st_mode):
            return File(path, status, *self._content(whole, status))
        if stat.S_ISLNK(status.st_mode):
            return File(path, status, os.readlink(os.fsencode(whole), dir_fd=self._root))
        return File(path, status, b"", paths.attributes_of(paths.of_descriptor(self._root, whole)))

    def _content(self, path: str, status: os.stat_result) -> tuple[bytes, Attributes]:
        key = (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
        if self._hashes is not None and (known := self._hashes.get(key)):
            return known
        descriptor = os.open(path, _OPEN_FLAGS, dir_fd=self._root)
        try:
            content, left = hashlib.sha256(), status.st_size
            while left > 0 and (data := os.read(descriptor, min(left, _CHUNK_BYTES))):
                if self._stop.is_set():
                    raise StoppedError
                content.update(data)
                left -= len(data)
            found = content.digest(), paths.attributes_of(descriptor)
        finally:
            os.close(descriptor)
        if self._hashes is not None:
            if len(self._hashes) >= HASHES_MAX:
                self._hashes.clear()
            self._hashes[key] = found
        return found


def _literal_prefix(pattern: str) -> str:
    """Return the leading names of a pattern that have no special characters, each with a slash."""
    prefix = ""
    for part in filter(None, pattern.split("/")):
        if wildcards.has_wildcards(part) or "\\" in part:
            break
        prefix += f"{part}/"
    return prefix
