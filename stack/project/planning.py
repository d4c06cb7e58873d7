"""Plans what a deployment takes from its project, and says so. Pure."""

from __future__ import annotations

import posixpath
import stat
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import PurePosixPath

from msgspec.structs import replace

from proto.deployments.projects import FILES, HOST, MOUNTS_MAX, WireMount, WireStoredProject
from proto.errors import InvalidError
from proto.text import printable, system_reason
from proto.volumes.copies import FILE, lacks_kept_files
from stack.loading.manifest import Manifest
from stack.project import nesting
from stack.project.archive import PRIVATE_NAMES, Entry, Folder, Packer, join_path, walk
from stack.project.choosing import Chooser, list_implied
from stack.project.covering import list_covered
from stack.project.data import DataPlanner, Seeder, Surveyor, Upload
from stack.project.files import FilePlanner, ListIgnored, Packing
from stack.project.guessing import is_server_target
from stack.project.rewriting import rewrite_manifest
from stack.project.sources import (
    EMPTY,
    Source,
    find_sources,
    list_parents,
    read_overrides,
    read_renames,
)
from stack.project.table import Table
from stack.project.texts import TextFolder

_PART_BYTES = 480 * 1024  # Below the limit of a secret.
_STACK_CHARACTERS = 30  # What a secret's name has left for that of the stack.


@dataclass
class ProjectPlan:
    """What becomes of a project's mounts.

    Attributes:
        manifest: has secrets, volumes and labels in place of them, even if there are problems.
        replaced_binds: the paths of nodes that services give up, as the warnings say.
        inputs: the paths whose change would change the plan.
        uploads: the data that has to be on a node before the deployment.
    """

    manifest: Manifest
    mounts: list[WireMount] = field(default_factory=list)
    replaced_binds: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    inputs: list[str] = field(default_factory=list)
    uploads: list[Upload] = field(default_factory=list)


def plan_project(
    stack: str,
    manifest: Manifest,
    directory: str,
    stored: WireStoredProject,
    folder: Folder,
    *,
    list_ignored: ListIgnored = lambda _path: None,
    surveyor: Surveyor | None = None,
    deferred: Collection[str] = (),
) -> ProjectPlan:
    """Choose what becomes of each mounted path, and pack the files.

    With a `TextFolder`, which has only some of a project's files, the others stay as they are.
    `list_ignored` returns the files below a path that git ignores; None outside git.
    With a `surveyor`, data of any size is planned as uploads. The `deferred` services, by their
    full names, stay as they are.
    """
    deployed = [name for name in manifest["services"] if f"{stack}_{name}" not in deferred]
    begin = partial(_Planner, stack, manifest, directory, stored, folder, deployed=deployed)
    planner = begin()
    plan = planner.run(list_ignored, surveyor)
    if surveyor is not None and (inner := planner.find_inner_data(list_ignored)):
        planner = begin()
        planner.keep_apart(inner)
        plan = planner.run(list_ignored, surveyor)
    return plan


class _Planner:
    def __init__(
        self,
        stack: str,
        manifest: Manifest,
        directory: str,
        stored: WireStoredProject,
        folder: Folder,
        *,
        deployed: Collection[str],
    ) -> None:
        self._stack = stack
        self._directory = directory
        self._deployed = deployed
        self._stored = stored
        self._folder = folder
        self._sources = find_sources(manifest, directory)
        renamed = read_renames(manifest, directory, self._sources)
        self._table = Table(stack, stored, deployed, renamed)
        self._chooser = Chooser(stack, self._sources, folder, stored, self._table)
        self._packer = Packer()
        self._contents: dict[str, bytes] = {}
        self._add_sources(list_implied(self._table, self._sources, directory, folder))
        problems, warnings = read_overrides(manifest, directory, self._sources)
        self._plan = ProjectPlan(manifest, problems=problems, warnings=warnings)

    def keep_apart(self, inner: list[Source]) -> None:
        """Give folders inside working copies their own volumes."""
        self._add_sources(inner)
        for source in inner:
            self._warn(source, "it is data, with a volume of its own; edits there do not arrive")

    def find_inner_data(self, list_ignored: ListIgnored) -> list[Source]:
        """Return the data in new working copies that is left from earlier, or does not fit."""
        found: dict[str, Source] = {}
        volumes, is_full = set(self._stored.volumes), self._files.is_full
        unused = volumes.difference(map(self._table.name_volume, self._sources.values()))
        for source in self._files.new_copies if unused or is_full else ():
            try:
                candidates = [
                    inner
                    for inner in nesting.list_candidates(source, self._folder)
                    if inner.path not in self._sources
                ]
                absent = nesting.list_absent(source, self._folder, unused) if unused else ()
                inner = [c for c in (*candidates, *absent) if self._table.name_volume(c) in unused]
                # Tasks have written to all of an existing copy, which a new volume would hide.
                if is_full and self._table.name_volume(source) not in self._stored.copies:
                    inner += nesting.select_large(candidates, self._folder, list_ignored)
            except OSError as error:
                self._fail(source, error)
                return []
            found |= {other.path: other for other in inner}
        return list(found.values())

    def _add_sources(self, inner: Iterable[Source]) -> None:
        """Keep the parents first, and the mapping that the chooser has."""
        merged = {source.path: source for source in inner} | self._sources
        self._sources.clear()
        self._sources.update(sorted(merged.items()))

    def run(self, list_ignored: ListIgnored, surveyor: Surveyor | None) -> ProjectPlan:
        plan, chosen = self._plan, self._chooser.chosen
        if len(self._sources) > MOUNTS_MAX:
            plan.problems.append(f"more than {MOUNTS_MAX} paths are mounted: mount their folders")
            self._sources.clear()
        for source in self._sources.values():
            try:
                self._chooser.choose(source)
            except (OSError, InvalidError) as error:
                self._fail(source, error)
        held = {holder.mount.source for holder in self._chooser.holders.values()}
        for path, source in list(self._sources.items()):
            if not source.uses and source.name not in held:
                del self._sources[path]
                chosen.pop(path, None)
        packing = Packing(
            *(self._packer, self._walk, self._pack, self._warn, self._contents, plan.inputs)
        )
        self._files = FilePlanner(
            *(self._stored, self._folder, self._sources, packing),
            list_ignored=list_ignored,
            covered=list_covered(plan.manifest, self._sources),
        )
        seeder = Seeder(
            self._list_skipped, self._packer.admit, self._pack, self._explain, self._warn
        )
        self._data = DataPlanner(
            self._stack, plan.manifest, self._sources, self._stored, self._folder, seeder, surveyor
        )
        # Files come first, since a volume can do without its first content.
        for path in sorted(chosen, key=lambda path: chosen[path].kind != FILES):
            try:
                chosen[path] = self._fill(self._sources[path], chosen[path])
            except (OSError, InvalidError) as error:
                self._fail(self._sources[path], error)
        for source, mount in self._files.private:
            self._sources[source.path], chosen[source.path] = source, mount
        if len(chosen) > MOUNTS_MAX:
            plan.problems.append(f"more than {MOUNTS_MAX} paths and key files are mounted")
        plan.mounts, plan.uploads = list(chosen.values()), self._data.uploads
        plan.manifest = rewrite_manifest(
            plan.manifest, self._sources, chosen, self._contents, self._find_databases()
        )
        return plan

    def _find_databases(self) -> dict[str, set[str]]:
        """Return the folders of database servers, each with the services that stay without it.

        An earlier release has left them out of the folders around them, and no task restarts
        only to get one.
        """
        found: dict[str, set[str]] = {}
        for path, mount in self._chooser.chosen.items():
            source = self._sources[path]
            known = self._stored.uses.get(source.name, ())
            targets = (*source.targets, *(at for name, at in known if name not in self._deployed))
            if mount.kind == FILES or not any(map(is_server_target, targets)):
                continue
            is_running = bool(self._table.list_users(mount)) and path not in self._chooser.holders
            found[path] = set(self._list_without(source, known) if is_running else ())
            for service in sorted(found[path]):
                remedy = f"to give it that folder, run `swarm service rm {self._stack}_{service}`"
                self._warn(source, f"service {service} does not see it; {remedy} and deploy again")
        return found

    def _list_without(self, source: Source, known: Collection[tuple[str, str]]) -> Iterator[str]:
        """Yield the services that have a folder around a path, and nothing at the path's place."""
        for parent in list_parents(self._sources, source.path):
            inner = posixpath.relpath(source.path, parent.path)
            for service, target in self._stored.uses.get(parent.name, ()):
                place = posixpath.join(target, inner)
                is_same = any(use[:2] == (service, target) for use in parent.uses)
                if is_same and service in self._stored.services and (service, place) not in known:
                    mounts = self._plan.manifest["services"][service]["volumes"]
                    if all(mount.get("target") != place for mount in mounts):
                        yield service

    def _explain(self, error: OSError | InvalidError) -> str:
        if isinstance(error, InvalidError):
            return error.message
        name = posixpath.relpath(error.filename, self._directory) if error.filename else "it"
        return f"cannot read {printable(name, 300)}: {system_reason(error)}"

    def _fail(self, source: Source, error: OSError | InvalidError) -> None:
        service = f"service {source.uses[0].service}: " if source.uses else ""
        subject = f"{service}mount {printable(source.name, 300)}"
        hint = "" if source.uses else " (it holds the folders that services mount from inside it)"
        self._plan.problems.append(f"{subject}{hint}: {self._explain(error)}")

    def _warn(self, source: Source, text: str) -> None:
        self._plan.warnings.append(f"mount {printable(source.name, 300)}: {text}")

    def _fill(self, source: Source, mount: WireMount) -> WireMount:
        if mount.kind == HOST:
            note = f"stays a bind mount of {mount.host_path} on the node, which has its data"
            return replace(mount, note=note)
        for path in dict.fromkeys(self._chooser.find_binds(source)):
            self._plan.replaced_binds.append(path)
            self._warn(source, f"tasks no longer use {path} on their node, which stays as it is")
        if (holder := self._chooser.holders.get(source.path)) is not None:
            outer = {row.source: row for row in self._chooser.chosen.values()}
            volume = outer.get(holder.mount.source, holder.mount).volume
            noun = "writable files" if mount.kind == FILES else "data"
            return replace(
                mount, volume=volume, note=f"part of the {noun} of {holder.mount.source}"
            )
        top = self._folder.find(source.path)
        if top is None and "\\" in source.name:
            raise InvalidError("the project has no such path: separate folders with /")
        if top and not (top.is_folder or stat.S_ISREG(top.mode)):
            raise InvalidError(
                "a socket or device cannot travel: use its absolute path on the node"
            )
        if mount.kind == FILES:
            return self._fill_files(source, mount, top)
        return self._data.fill_volume(source, mount, top)

    def _fill_files(self, source: Source, mount: WireMount, top: Entry | None) -> WireMount:
        """Keep the present copy if a new one would part two services, or lack some files."""
        if top is None and source.is_implied and not isinstance(self._folder, TextFolder):
            parts = mount.parts if mount.subpath == FILE else []
            return replace(mount, parts=parts, note="writable files, which only the cluster has")
        filled, state = (
            self._files.fill(source, mount, top),
            self._stored.unwritten.get(source.volume),
        )

        def is_present(name: str) -> bool:
            return self._folder.find(join_path(source.path, name)) is not None

        if filled.volume and state and lacks_kept_files(state.files, state.kept, is_present):
            return replace(filled, volume=state.volume)
        if filled.volume and self._table.is_shared(mount) and not self._table.has_data(mount):
            return replace(filled, volume=self._stored.mounted.get(source.volume, filled.volume))
        return filled

    def _walk(
        self,
        source: Source,
        mount: WireMount,
        top: Entry,
        covered: Collection[str],
        note_left_out: Callable[[str], None],
    ) -> Iterable[Entry]:
        skipped = self._list_skipped(mount).union(covered)
        return walk(self._folder, source.path, top, skipped, note_left_out)

    def _list_skipped(self, mount: WireMount) -> set[str]:
        """Leave out data that is kept elsewhere, also that of services which are not deployed.

        The project's own `.git` and `.env` stay behind even if its whole folder is data.
        """
        known = {
            posixpath.normpath(posixpath.join(self._directory, name)): other
            for name, other in self._table.rows.items()
        }
        skipped = {
            path
            for path, other in (known | self._chooser.chosen).items()
            if other.kind == HOST or (other.kind != FILES and other.volume != mount.volume)
        }
        skipped |= {path for path, other in self._sources.items() if other.override == EMPTY}
        tops = (self._directory, *map(str, PurePosixPath(self._directory).parents))
        own = {posixpath.join(top, name) for top in tops for name in PRIVATE_NAMES}
        return skipped | own.difference(self._sources)

    def _pack(self, source: Source, path: str, entries: list[Entry], purpose: str) -> list[str]:
        data = self._packer.pack(
            entries, lambda entry: self._folder.read(join_path(path, entry.name), entry.size)
        )
        prefix = f"{self._stack[:_STACK_CHARACTERS]}_{source.name_object(self._stack)}.{purpose}"
        parts = {
            f"{prefix}{number}": data[start : start + _PART_BYTES]
            for number, start in enumerate(range(0, len(data), _PART_BYTES), 1)
        }
        self._contents |= parts
        return list(parts)
