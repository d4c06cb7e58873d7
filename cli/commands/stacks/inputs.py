"""Remembers the files that a deployment reads, so that `--watch` can tell when they change."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, override

from proto.errors import SwarmError

if TYPE_CHECKING:
    from cli.build.directory import Directory
    from cli.build.options import BuildOptions
    from proto.deployments.buildwire import FileEntry

_States = Mapping[str, Hashable]
"""What is seen of some files, by path."""


class Inputs:
    """Is told what a deployment reads. This class is for one that is not watched."""

    def add_file(self, path: str) -> None:
        """Note a file before it is read. It need not exist."""

    def add_build(self, options: BuildOptions) -> None:
        """Note the Dockerfile, the ignore files and the secrets of a build before it starts."""

    def add_context(self, directory: Directory) -> None:
        """Note the part of a context that a finished build has read."""


class WatchedInputs(Inputs):
    """Keeps the state in which each input was read.

    Args:
        directory: the working directory. It is entered again at each look, in case it was replaced.
    """

    def __init__(self, directory: str) -> None:
        self._seen: list[tuple[Callable[[], _States], _States]] = []
        self._add(partial(_enter, directory))

    def _add(self, look: Callable[[], _States]) -> None:
        self._seen.append((look, look()))

    @override
    def add_file(self, path: str) -> None:
        self._add(lambda: {path: _file_state(path)})

    @override
    def add_build(self, options: BuildOptions) -> None:
        dockerfile = options.dockerfile or f"{options.context}/Dockerfile"
        roots = (options.context, *options.contexts.values())
        for path in (
            *(dockerfile, f"{dockerfile}.dockerignore"),
            *(f"{root}/.dockerignore" for root in roots),
            *(secret.file for secret in options.secrets.values() if secret.file),
        ):
            self.add_file(path)
        self._add(lambda: {root: Path(root).is_dir() for root in roots})

    @override
    def add_context(self, directory: Directory) -> None:
        for patterns, entries in directory.sent:
            look = partial(_context_states, directory, patterns)
            self._seen.append((look, _states_of(directory, entries)))

    def changed_path(self) -> str:
        """Return a path that differs from the last look, or "". Our own output does not count."""
        before, self._seen = self._seen, [(look, look()) for look, _ in self._seen]
        for (_, old), (_, new) in zip(before, self._seen, strict=True):
            if old != new:
                for path, _ in old.items() ^ new.items():
                    if not _is_own_output(path):
                        return path
        return ""


def _is_own_output(path: str) -> bool:
    with contextlib.suppress(OSError):  # A file that is gone is not the output.
        found = Path(path).lstat()
        return any(os.path.samestat(found, os.fstat(descriptor)) for descriptor in (1, 2))
    return False


def _enter(directory: str) -> _States:
    try:
        os.chdir(directory)
    except OSError as error:
        return {directory: error.errno}  # The deployment reports it.
    return {}


def _file_state(path: str) -> Hashable:
    try:
        found = Path(path).stat()
    except (OSError, ValueError) as error:
        return str(error)  # The deployment reports it.
    return found.st_ino, found.st_mode, found.st_size, found.st_mtime_ns


def _context_states(directory: Directory, patterns: Sequence[str] | None) -> _States:
    try:
        return _states_of(directory, directory.listing(patterns))
    except SwarmError as error:
        return {directory.root: error.message}  # The build reports it.


def _states_of(directory: Directory, entries: Iterable[FileEntry]) -> _States:
    """A directory's own time does not count, as it changes with ignored files too."""
    return {
        directory.root + entry[0]: entry[1] if stat.S_ISDIR(entry[1]) else entry[1:5]
        for entry in entries
    }
