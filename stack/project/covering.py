"""Finds the paths of a project that no task sees, since other mounts cover them. Pure."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator, Mapping
from typing import Any

from stack.loading.manifest import Manifest
from stack.project.sources import Source, is_project_mount, list_parents
from stack.schema.tmpfs import add_tmpfs_mounts


def list_covered(manifest: Manifest, sources: Mapping[str, Source]) -> set[str]:
    """Return the paths that are covered in each mount around them, and have none inside."""
    covers = {name: set(_list_targets(keys)) for name, keys in manifest["services"].items()}
    candidates = {
        posixpath.join(source.path, target.removeprefix(prefix))
        for source in sources.values()
        for use in source.uses
        for target in covers[use.service]
        if target.startswith(prefix := f"{use.target}/")
    }

    def is_covered(path: str) -> bool:
        return all(
            posixpath.join(use.target, posixpath.relpath(path, parent.path)) in covers[use.service]
            for parent in list_parents(sources, path)
            for use in parent.uses
        )

    needed = {path for path in candidates if any(f"{s}/".startswith(f"{path}/") for s in sources)}
    return set(filter(is_covered, candidates - needed))


def _list_targets(service: Mapping[str, Any]) -> Iterator[str]:
    others = (mount for mount in add_tmpfs_mounts(service) if not is_project_mount(mount))
    return (posixpath.normpath(mount.get("target", "")) for mount in others)
