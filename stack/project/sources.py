"""Finds the paths of a project that services mount, and what the files say about each. Pure."""

from __future__ import annotations

import hashlib
import posixpath
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from proto.deployments.projects import FILES, VOLUME
from proto.text import printable, quoted
from stack.compose_mode import MOUNT_CHOICES, PROJECT_MOUNT
from stack.loading.manifest import Manifest

EMPTY, WRITABLE = "empty", "writable"
KEEP, REPLACE = "keep", "replace"
"""What an edit does to a file that a task has changed too."""


class Use(NamedTuple):
    """A mount of a service."""

    service: str
    target: str
    is_writable: bool


@dataclass
class Source:
    """A mounted path. `name` is relative to the project, and `override` comes from the files.

    `settled` has `KEEP` or `REPLACE` for relative paths in it. A file in a working copy that stays
    in memory `is_private`. Such a file `is_key` wherever it is, and writable without `:ro`.
    A path `is_implied` if only the stack's table names it. The chooser sets the name of its own
    `volume`, and `is_copy` if it stays a working copy in any mode.
    """

    path: str
    name: str
    uses: list[Use] = field(default_factory=list)
    override: str = ""
    settled: dict[str, str] = field(default_factory=dict)
    is_private: bool = False
    is_key: bool = False
    is_implied: bool = False
    volume: str = ""
    is_copy: bool = False

    @property
    def targets(self) -> list[str]:
        """Its paths in containers."""
        return [use.target for use in self.uses]

    def name_object(self, stack: str) -> str:
        """Return a name for its volume or secrets that no key of a compose file is likely to be."""
        words = "-".join(re.findall(r"[a-z0-9]+", self.name.lower()))[-16:].strip("-")
        digest = hashlib.sha256(f"{stack}/{self.name}".encode(errors="replace")).hexdigest()
        return f"{words or 'project'}-{digest[:8]}"


def is_project_mount(volume: Mapping[str, Any]) -> bool:
    """Tell whether an item of a service's `volumes` mounts a path of the project."""
    return volume.get("type") == PROJECT_MOUNT


def name_path(path: str, directory: str) -> str:
    """Return a path as the table has it, such as `./data`."""
    name = posixpath.relpath(posixpath.join(directory, path), directory)
    return name if name.partition("/")[0] in {".", ".."} else f"./{name}"


def find_sources(manifest: Manifest, directory: str) -> dict[str, Source]:
    """Return the mounted paths by their absolute paths, parents first."""
    found: dict[str, Source] = {}
    for service, keys in manifest["services"].items():
        for volume in filter(is_project_mount, keys.get("volumes", ())):
            path = volume["source"]
            target = posixpath.normpath(volume.get("target", ""))
            use = Use(service, target, not volume.get("read_only"))
            found.setdefault(path, Source(path, name_path(path, directory))).uses.append(use)
    return dict(sorted(found.items()))


def list_parents(sources: Mapping[str, Source], path: str) -> Iterator[Source]:
    """Yield the mounted folders that contain a path, the nearest first."""
    while path != (parent := posixpath.dirname(path)):
        path = parent
        if path in sources:
            yield sources[path]


def is_writable(sources: Mapping[str, Source], source: Source) -> bool:
    """Tell whether a service can write to a path, also through a folder above it."""
    mounted = (source, *list_parents(sources, source.path))
    return any(use.is_writable for found in mounted for use in found.uses)


def read_renames(
    manifest: Manifest, directory: str, sources: Mapping[str, Source]
) -> dict[str, str]:
    """Return the former paths of renamed folders by their new ones, unless they are mounted."""
    mounted = {source.name for source in sources.values()}
    return {
        name_path(str(name), directory): name_path(choice, directory)
        for name, choice in (manifest.get(MOUNT_CHOICES) or {}).items()
        if _is_path(choice) and name_path(choice, directory) not in mounted
    }


def _is_path(choice: object) -> bool:
    return isinstance(choice, str) and choice.partition("/")[0] in {".", ".."}


def read_overrides(
    manifest: Manifest, directory: str, sources: Mapping[str, Source]
) -> tuple[list[str], list[str]]:
    """Give sources their overrides; return the problems and the warnings."""
    given = manifest.get(MOUNT_CHOICES) or {}
    problems, warnings = [], []
    for name, choice in given.items():
        path = posixpath.normpath(posixpath.join(directory, str(name)))
        found = [sources[path]] if path in sources else []
        found += list_parents(sources, path) if choice in (KEEP, REPLACE) else ()
        if _is_path(choice):
            continue
        if choice not in (FILES, VOLUME, EMPTY, WRITABLE, KEEP, REPLACE):
            choices = (
                "files, writable, volume, empty, keep, replace, or its former path, such as ./data"
            )
            problems.append(f"{MOUNT_CHOICES}: {quoted(str(name))} must be {choices}")
        elif not found:
            warnings.append(f"{MOUNT_CHOICES}: no service mounts {quoted(str(name))}")
        elif choice in (KEEP, REPLACE):
            for source in found:
                source.settled[path.removeprefix(source.path).lstrip("/")] = choice
        else:
            found[0].override = choice
    return problems, warnings


def format_override(name: str, choice: str) -> str:
    """Return the line of a compose file that makes a choice for a path."""
    return f"`{MOUNT_CHOICES}: {{{printable(name, 300)}: {choice}}}`"
