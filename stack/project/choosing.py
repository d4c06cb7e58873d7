"""Chooses between files, a volume and a node's path for each mounted path. Pure."""

from __future__ import annotations

import posixpath
from collections.abc import Mapping

from proto.deployments.projects import FILES, HOST, VOLUME, WireMount, WireStoredProject
from stack.project import guessing
from stack.project.archive import Folder
from stack.project.sources import WRITABLE, Source, list_parents


class Chooser:
    """Takes the first of: the override, the stored choice, existing data, and a guess.

    Attributes:
        chosen: the choices so far, by absolute path.
        stored: those of earlier deployments, by relative path.
    """

    def __init__(
        self, stack: str, sources: Mapping[str, Source], folder: Folder, stored: WireStoredProject
    ) -> None:
        """Begin without choices."""
        self._stack = stack
        self._sources = sources
        self._folder = folder
        self._volumes = set(stored.volumes)
        self._written = set(stored.copies)
        self._binds = {
            (service.removeprefix(f"{stack}_"), posixpath.normpath(target)): path
            for service, binds in stored.binds.items()
            for target, path in binds.items()
        }
        self.stored = {mount.source: mount for mount in stored.mounts}
        self.chosen: dict[str, WireMount] = {}

    def find_binds(self, source: Source) -> list[str]:
        """Return the paths of nodes that tasks have been writing to in place of a source."""
        places = ((use.service, use.target) for use in source.uses)
        return [self._binds[place] for place in places if place in self._binds]

    def choose(self, source: Source) -> None:
        """Choose for a source, after its parents; raises `OSError`."""
        known = self.stored.get(source.name)
        if source.override:
            kind = FILES if source.override in {FILES, WRITABLE} else VOLUME
        elif self.find_binds(source) and self._may_be_written(source):
            # This comes first, since `docker stack deploy` may have replaced the stored choice.
            kind = VOLUME if known and known.kind == VOLUME else HOST
        else:
            kind = known.kind if known else self._guess(source)
        self.chosen[source.path] = (
            known if known and known.kind == kind else self._place(source, kind)
        )

    def _may_be_written(self, source: Source) -> bool:
        return not self._is_file(source) or guessing.is_data_file(source.name)

    def _is_file(self, source: Source) -> bool:
        top = self._folder.find(source.path)
        return (
            guessing.is_file_name(source.name, source.targets) if top is None else not top.is_folder
        )

    def _find_holder(self, source: Source) -> tuple[WireMount, str] | None:
        """Return the nearest parent whose data is on a node, and the source's path in it."""
        chosen = {mount.source: mount for mount in self.chosen.values()}
        name = source.name
        while posixpath.basename(name) not in {".", ".."}:
            name = posixpath.dirname(name)
            if (mount := chosen.get(name) or self.stored.get(name)) is not None:
                return None if mount.kind == FILES else (mount, source.name[len(name) + 1 :])
        return None

    def _guess(self, source: Source) -> str:
        if self.name_volume(source) in self._volumes:
            return VOLUME
        if self.name_volume(source) in self._written:
            return FILES
        holder = self._find_holder(source)
        if holder and self._may_be_written(source):
            return holder[0].kind
        mounted = (source, *list_parents(self._sources, source.path))
        if not any(use.is_writable for found in mounted for use in found.uses):
            return FILES
        if self._is_file(source):
            return VOLUME if guessing.is_data_file(source.name) else FILES
        return self._guess_folder(source)

    def _guess_folder(self, source: Source) -> str:
        try:
            names = [entry.name for entry in self._folder.list_children(source.path)]
        except FileNotFoundError:
            names = []
        except PermissionError:
            return VOLUME  # A container has created it under its own user.
        if set(names) <= guessing.PLACEHOLDERS:
            # A working copy takes both what tasks write and what the user adds later.
            return VOLUME if guessing.has_data_name(source.name, source.targets) else FILES
        return VOLUME if guessing.is_data_folder(source.name, source.targets, names) else FILES

    def name_volume(self, source: Source) -> str:
        """Return the name of a source's own volume, or of the family of its working copies."""
        return f"{self._stack}_{source.name_object(self._stack)}"

    def _place(self, source: Source, kind: str) -> WireMount:
        if kind == FILES:
            return WireMount(source.name, FILES)
        parent, inner = self._find_holder(source) or (WireMount("", FILES), "")
        if kind == HOST:
            paths = [*self.find_binds(source), posixpath.join(parent.host_path, inner)]
            return WireMount(source.name, HOST, host_path=paths[0])
        volume = self.name_volume(source)
        is_file = self._is_file(source)
        # A missing file could not be mounted from its parent's volume.
        is_inside = parent.kind == VOLUME and not (is_file and not self._folder.find(source.path))
        if is_inside and volume not in self._volumes:
            subpath = posixpath.join(parent.subpath, inner)
            return WireMount(source.name, VOLUME, parent.volume, subpath)
        return WireMount(source.name, VOLUME, volume, posixpath.basename(source.path) * is_file)
