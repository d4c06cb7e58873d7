"""Remembers the files that a deployment reads, so that `--watch` can tell when they change."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Hashable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from proto.errors import SwarmError
from proto.marks import override

if TYPE_CHECKING:
    from cli.build.directory import Directory
    from cli.build.options import BuildOptions


class Inputs:
    """Is told what a deployment is about to read. This class is for one that is not watched."""

    def add_file(self, path: str) -> None:
        """Note a file, which need not exist."""

    def add_build(self, options: BuildOptions) -> None:
        """Note the Dockerfile, the secrets and the contexts of a build."""


class WatchedInputs(Inputs):
    """Keeps the state of each input from before it was read.

    Args:
        directory: the working directory. It is entered again at each look, in case it was replaced.
    """

    def __init__(self, directory: str) -> None:
        self._seen: dict[Hashable, tuple[Callable[[], Hashable], Hashable]] = {}
        self._add("working directory", partial(_enter, directory))

    @override
    def add_file(self, path: str) -> None:
        self._add(path, partial(_file_state, path))

    @override
    def add_build(self, options: BuildOptions) -> None:
        from cli.build.sources import Sources  # noqa: PLC0415 -- most stacks build nothing

        dockerfile = options.dockerfile or f"{options.context}/Dockerfile"
        roots = (options.context, *options.contexts.values())
        for path in (
            *(dockerfile, f"{dockerfile}.dockerignore"),
            *(f"{root}/.dockerignore" for root in roots),
            *(secret.file for secret in options.secrets.values() if secret.file),
        ):
            self.add_file(path)
        for root in roots:
            self._add(("exists", root), Path(root).is_dir)
        for name, directory in Sources(options).directories.items():
            key = (options.contexts.get(name, options.context), dockerfile)
            self._add(key, partial(_context_state, directory))

    def _add(self, key: Hashable, look: Callable[[], Hashable]) -> None:
        if key not in self._seen:
            self._seen[key] = look, look()

    def have_changed(self) -> bool:
        """Tell whether anything differs from the last look."""
        before = self._seen
        self._seen = {key: (look, look()) for key, (look, _) in before.items()}
        return self._seen != before


def _enter(directory: str) -> Hashable:
    try:
        os.chdir(directory)
    except OSError as error:
        return error.errno  # The deployment reports it.
    return None


def _file_state(path: str) -> Hashable:
    try:
        found = Path(path).stat()
    except (OSError, ValueError) as error:
        return str(error)  # The deployment reports it.
    return found.st_ino, found.st_mode, found.st_size, found.st_mtime_ns


def _context_state(directory: Directory) -> Hashable:
    """A directory's own size and time do not count, as they change with ignored files too."""
    try:
        entries = directory.listing(None)
    except SwarmError as error:
        return error.message  # The build reports it.
    return hash(frozenset(entry[:2] if stat.S_ISDIR(entry[1]) else entry[:5] for entry in entries))
