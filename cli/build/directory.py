"""Lists and reads the part of a directory that a build uses. Links are sent, never followed."""

from __future__ import annotations

import os
import posixpath
import stat
from collections.abc import Iterable, Iterator, Sequence
from fnmatch import fnmatchcase

from cli.errors import CommandError
from proto.clock import SystemClock
from proto.deployments.buildwire import (
    GONE,
    LINKS_MAX,
    MTIME_NS_MAX,
    PIECE_BYTES,
    UNSTABLE,
    FileEntry,
    encode_piece,
)
from proto.deployments.dockerignore import Patterns
from proto.text import system_reason

_SECOND_NS = 1_000_000_000
# A file that has changed within its clock's resolution may change again without a new time.
_FINE_CLOCK_NS, _COARSE_CLOCK_NS = 20_000_000, 2 * _SECOND_NS
_READ_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_REMOVED = (FileNotFoundError, NotADirectoryError)


class Directory:
    """A context on this machine.

    Attributes:
        root: its path, with a final slash.
        sent: the patterns that a build has asked for, each with the listing that it got.
    """

    def __init__(self, root: str, ignored: Patterns) -> None:
        """Begin with its path, and the rules of its ignore file."""
        self.root = os.path.join(root, "")  # noqa: PTH118 -- paths are text here, for speed
        self._ignored = ignored
        self.sent: list[tuple[Sequence[str] | None, list[FileEntry]]] = []

    def listing(self, patterns: Sequence[str] | None) -> list[FileEntry]:
        """Return the entries that match, with all below and above them; parents come first.

        Args:
            patterns: paths whose parts may have `*` and `?`; None for everything.

        Raises:
            CommandError: a directory cannot be read.
        """
        try:
            return self._walk(*(({""}, set()) if patterns is None else self._resolve(patterns)))
        except OSError as error:
            raise _unreadable(error) from error

    def _resolve(self, patterns: Iterable[str]) -> tuple[set[str], set[str]]:
        """Return the matching paths, and the directories and links on the way to them."""
        matches: set[str] = set()
        passed: set[str] = set()
        waiting = [("", tuple(pattern.split("/")), 0) for pattern in patterns]
        seen = set()
        while waiting:
            parent, parts, links = waiting.pop()
            if (parent, parts) in seen or links > LINKS_MAX:
                continue
            seen.add((parent, parts))
            if not parts:
                matches.add(parent)
            elif parts[0] in {"", ".", ".."}:
                above = posixpath.dirname(parent) if parts[0] == ".." else parent
                waiting.append((above, parts[1:], links))
            else:
                for entry in self._matching(parent, parts[0]):
                    path = posixpath.join(parent, entry.name)
                    if self._is_hidden(path):
                        continue
                    passed.add(path)
                    if entry.is_symlink():
                        try:
                            target = os.readlink(entry.path)  # noqa: PTH115 -- the text as it is
                        except _REMOVED:
                            continue
                        start = "" if target.startswith("/") else parent
                        waiting.append((start, (*target.split("/"), *parts[1:]), links + 1))
                    elif len(parts) == 1 or entry.is_dir():
                        waiting.append((path, parts[1:], links))
        return matches, passed

    def _matching(self, parent: str, pattern: str) -> list[os.DirEntry[str]]:
        entries = self._children(parent)
        if "*" not in pattern and "?" not in pattern:
            return [entry for entry in entries if entry.name == pattern]
        return [e for e in entries if e.name == pattern or fnmatchcase(e.name, pattern)]

    def _children(self, path: str) -> list[os.DirEntry[str]]:
        """List a directory; one that has just been removed is empty, unless it is the root."""
        try:
            with os.scandir(self.root + path) as entries:
                return list(entries)
        except _REMOVED:
            if not path:
                raise
            return []

    def _is_hidden(self, path: str) -> bool:
        return self._ignored.excludes(path) and not self._ignored.may_include_below(path)

    def _walk(self, matches: set[str], passed: set[str]) -> list[FileEntry]:
        found: list[FileEntry] = []
        now_ns = int(SystemClock().wall() * _SECOND_NS)
        excludes = self._ignored.excludes if self._ignored.patterns else None
        # Each directory has those above it that are listed only if they have an included entry.
        waiting: list[tuple[str, bool, tuple[FileEntry, ...]]] = [("", "" in matches, ())]
        listed: set[str] = set()
        while waiting:
            prefix, is_whole, excluded = waiting.pop()
            for child in self._children(prefix):
                path = prefix + child.name
                if not is_whole and path not in passed:
                    continue
                is_excluded = excludes is not None and excludes(path)
                if is_excluded and not self._ignored.may_include_below(path):
                    continue
                if (entry := _entry_of(child, path, now_ns)) is None:
                    continue
                if stat.S_ISDIR(entry[1]):
                    above = (*excluded, entry) if is_excluded else ()
                    waiting.append((f"{path}/", is_whole or path in matches, above))
                if not is_excluded:
                    if excluded:
                        found += [parent for parent in excluded if parent[0] not in listed]
                        listed.update(parent[0] for parent in excluded)
                    found.append(entry)
        return found

    def contents(
        self, files: Iterable[tuple[int, str]], *, skips_gone: bool = False
    ) -> Iterator[bytes]:
        """Yield payloads with the content of files, each given by its position and path.

        With `skips_gone`, a file that has been removed is reported as `GONE`.

        Raises:
            CommandError: a file cannot be read.
        """
        pending = bytearray()
        for index, path in files:
            try:
                descriptor = os.open(self.root + path, _READ_FLAGS)
            except OSError as error:
                if not (skips_gone and isinstance(error, _REMOVED)):
                    raise _unreadable(error) from error
                pending += encode_piece(index + GONE, b"")
                continue
            try:
                while True:
                    data = os.read(descriptor, PIECE_BYTES)
                    pending += encode_piece(index, data)
                    if len(pending) >= PIECE_BYTES:
                        yield bytes(pending)
                        pending.clear()
                    if not data:
                        break
            finally:
                os.close(descriptor)
        yield bytes(pending)


def _entry_of(child: os.DirEntry[str], path: str, now_ns: int) -> FileEntry | None:
    """Describe a file; None if it has just been removed, as editors' temporary files are."""
    try:
        status = child.stat(follow_symlinks=False)
        mode, mtime_ns = status.st_mode, status.st_mtime_ns
        if abs(mtime_ns) > MTIME_NS_MAX:
            mtime_ns = MTIME_NS_MAX if mtime_ns > 0 else -MTIME_NS_MAX
        if not stat.S_ISREG(mode):
            link = os.readlink(child.path) if stat.S_ISLNK(mode) else ""  # noqa: PTH115 -- as it is
            return path, mode, 0, mtime_ns, link, 0
    except _REMOVED:
        return None
    changed_ns = status.st_ctime_ns
    resolution_ns = _FINE_CLOCK_NS if changed_ns % _SECOND_NS else _COARSE_CLOCK_NS
    stamp = UNSTABLE if now_ns - changed_ns < resolution_ns else changed_ns ^ status.st_ino
    return path, mode, status.st_size, mtime_ns, "", stamp


def _unreadable(error: OSError) -> CommandError:
    return CommandError(
        f"cannot read {error.filename} in the build context: {system_reason(error)}; "
        "fix that, or exclude it in .dockerignore"
    )


def key_of(root: str) -> str:
    """Return what identifies a directory of this machine from one build to the next."""
    return f"{os.uname().nodename}:{os.path.realpath(root)!a}"
