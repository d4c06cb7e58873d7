"""Plans the first content of a project's volumes: an upload, or a seed in secrets. Pure."""

from __future__ import annotations

import posixpath
import stat
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, NamedTuple, Protocol

from msgspec.structs import replace

from proto.containers.archives import UNPACKED_BYTES_MAX
from proto.deployments.projects import VOLUME, WireMount, WireStoredProject
from proto.errors import InvalidError
from proto.monitoring.checks import some_of
from proto.text import printable
from stack.loading.manifest import Manifest
from stack.project import guessing
from stack.project.archive import Entry, Folder, describe_files, measure_entries, walk
from stack.project.guessing import SQLITE_MAGIC
from stack.project.sources import EMPTY, WRITABLE, Source, format_override, list_parents

_PLAIN_FOLDER = Entry("", stat.S_IFDIR | 0o755)


class Survey(NamedTuple):
    """What a data folder or file has. Names are relative to it.

    Attributes:
        digest: changes whenever something in it does.
        left_out: the first few names of what does not travel.
        in_use: a file that shows a running database; "" if none does.
        is_empty: whether nothing in it travels, not even a folder.
    """

    files: int
    size: int
    digest: str
    left_out: tuple[str, ...] = ()
    in_use: str = ""
    is_empty: bool = False


class Surveyor(Protocol):
    """Looks at data on the client's disk. Each method raises `OSError`."""

    def survey(self, path: str, skipped: Collection[str]) -> Survey:
        """Look at all that travels of a path."""

    def read_start(self, path: str, size: int) -> bytes:
        """Return the first bytes of a file."""


class Upload(NamedTuple):
    """Data that the client streams to a node; the arguments of its survey, and their result."""

    source: str
    volume: str
    path: str
    skipped: frozenset[str]
    survey: Survey


class Seeder(NamedTuple):
    """What the planner of a project does for its volumes."""

    list_skipped: Callable[[WireMount], Collection[str]]
    admit: Callable[[Iterable[Entry]], list[Entry]]
    pack: Callable[[Source, str, list[Entry], str], list[str]]
    explain: Callable[[OSError | InvalidError], str]
    warn: Callable[[Source, str], None]


class DataPlanner:
    """Plans the mounts of the kind `volume`.

    Attributes:
        uploads: what has to be on a node before the deployment.
    """

    def __init__(  # noqa: PLR0917 -- those of `plan_project`
        self,
        stack: str,
        manifest: Manifest,
        sources: Mapping[str, Source],
        stored: WireStoredProject,
        folder: Folder,
        seeder: Seeder,
        surveyor: Surveyor | None,
    ) -> None:
        """Without a `surveyor`, all data travels in secrets."""
        self._stack, self._manifest, self._sources = stack, manifest, sources
        self._folder, self._seeder, self._surveyor = folder, seeder, surveyor
        self._stored = stored
        self._remembered = {mount.volume for mount in stored.mounts}
        self._volumes = {*stored.volumes, *self._remembered.difference(stored.removed_volumes)}
        self.uploads: list[Upload] = []

    def fill_volume(self, source: Source, mount: WireMount, top: Entry | None) -> WireMount:
        """Return a mount with its seed and its note; raises `InvalidError` or `OSError`."""
        if mount.subpath and any(use.is_writable for use in source.uses):
            self._check_database_file(source, mount, top)
        has_content = source.override != EMPTY and self._has_content(source, top)
        if mount.volume in self._volumes:
            return self._keep_volume(source, mount, has_content=has_content)
        if top is None or not has_content:
            parts = self._pack_blank(source, mount, top)
            return replace(mount, parts=parts, note=f"new volume {mount.volume}, empty")
        remedy = f"to start without it, set {format_override(source.name, EMPTY)}"
        try:
            parts, content = self._plan_content(source, mount, top)
        except (OSError, InvalidError) as error:
            reason = self._seeder.explain(error)
            if isinstance(error, PermissionError):
                reason += ": run this command as a user who can read it, as with sudo"
            raise InvalidError(f"{reason}; {remedy}") from error
        self._seeder.warn(source, f"its data is uploaded this once, to fill its volume; {remedy}")
        return replace(mount, parts=parts, note=f"new volume {mount.volume}, with {content}")

    def _plan_content(self, source: Source, mount: WireMount, top: Entry) -> tuple[list[str], str]:
        """Return the parts of the seed, and the size of the data in words."""
        self._check_closed(source)
        skipped = frozenset(self._seeder.list_skipped(mount))
        obstacle = self._find_obstacle(source, mount)
        if self._surveyor is not None:
            survey = self._surveyor.survey(source.path, skipped)
            _refuse_running(survey.in_use)
            if not obstacle and not survey.is_empty:
                self._name_left_out(source, survey.left_out)
                upload = Upload(source.name, mount.volume, source.path, skipped, survey)
                self.uploads.append(upload)
                parts = self._pack_blank(source, mount, top) if mount.subpath else []
                return parts, describe_files(survey.files, survey.size)
        left_out: list[str] = []
        try:
            found = walk(self._folder, source.path, top, skipped, left_out.append, private=())
            entries = self._seeder.admit(found)
            running = (e.name for e in entries if marks_running(posixpath.basename(e.name), e.size))
            in_use = next(running, "")
            parts = [] if in_use else self._pack_seed(source, mount, entries)
        except InvalidError as error:
            raise InvalidError(f"{error.message}, and {obstacle}") from error
        _refuse_running(in_use)
        self._name_left_out(source, left_out)
        return parts, measure_entries(entries)

    def _name_left_out(self, source: Source, names: Collection[str]) -> None:
        if names:
            shown = some_of([printable(name, 300) for name in names])
            self._seeder.warn(source, f"its upload leaves out {shown}")

    def _find_obstacle(self, source: Source, mount: WireMount) -> str:
        """Say why data cannot be streamed to one node; "" if it can."""
        if self._surveyor is None:
            return "only `swarm up` in the project's folder uploads more"
        for volume in self._manifest.get("volumes", {}).values():
            is_plain = volume.get("driver", "local") == "local" and not volume.get("driver_opts")
            if volume.get("name") == mount.volume and (volume.get("external") or not is_plain):
                return "more can only be uploaded into a local volume, which you can convert later"
        mounted = (source, *list_parents(self._sources, source.path))
        for name in sorted({use.service for found in mounted for use in found.uses}):
            if _is_spread(self._manifest["services"][name]):
                return f"more can only be uploaded to one node, but {name} runs on several"
        return ""

    def _keep_volume(self, source: Source, mount: WireMount, *, has_content: bool) -> WireMount:
        note = f"volume {mount.volume}"
        if mount.volume not in self._remembered or not self._stored.meaning:
            self._seeder.warn(source, describe_leftover(self._stack, mount.volume))
        if has_content:
            note += ", which keeps its data; the project's copy is not uploaded"
            if not (source.override or any(map(guessing.is_server_target, source.targets))):
                note += f" (if it is no data, set {format_override(source.name, WRITABLE)})"
        is_dropped = source.override == EMPTY and not mount.subpath
        return replace(mount, note=note, parts=[] if is_dropped else mount.parts)

    def _check_database_file(self, source: Source, mount: WireMount, top: Entry | None) -> None:
        """Refuse a new mount of one SQLite file: its log would be in the container, and be lost."""
        is_named = guessing.is_database_file(source.name)
        risk = "a crash loses what the database keeps beside this file, such as SQLite's WAL"
        if mount.volume in {*self._volumes, *self._remembered}:
            if is_named:
                self._seeder.warn(source, f"{risk}: mount a folder for it instead")
            return
        start = self._read_start(source, top)
        is_unknown = is_named and not start and not source.override
        if start == SQLITE_MAGIC or is_unknown or source.name.endswith(".duckdb"):
            name = printable(posixpath.basename(source.path), 255)
            folder = printable(posixpath.join(posixpath.dirname(source.targets[0]), "data"), 300)
            other = f"; if it is no such database, set {format_override(source.name, VOLUME)}"
            raise InvalidError(
                f"{risk}: move it to ./data/{name}, write `- ./data:{folder}` instead, and let "
                f"the program open {folder}/{name}{other if is_unknown else ''}"
            )

    def _read_start(self, source: Source, top: Entry | None) -> bytes:
        if top is None or not top.size or source.override == EMPTY:
            return b""
        if self._surveyor is not None:
            return self._surveyor.read_start(source.path, len(SQLITE_MAGIC))
        is_small = top.size <= UNPACKED_BYTES_MAX
        return self._folder.read(source.path, top.size)[: len(SQLITE_MAGIC)] if is_small else b""

    def _check_closed(self, source: Source) -> None:
        """SQLite keeps committed rows, or a transaction's undo log, beside its database."""
        for ending in ("-wal", "-journal") if guessing.is_database_file(source.name) else ():
            if (log := self._folder.find(source.path + ending)) and log.size:
                raise InvalidError(
                    f"part of the database is in its {ending} file: stop the program that uses it, "
                    "or open and close it once with sqlite3"
                )

    def _has_content(self, source: Source, top: Entry | None) -> bool:
        if top is None or not top.is_folder:
            return bool(top and top.size)
        try:
            children = self._folder.list_children(source.path)
        except PermissionError:
            return True  # A container has written it under its own user.
        return any(child.name not in guessing.PLACEHOLDERS for child in children)

    def _pack_blank(self, source: Source, mount: WireMount, top: Entry | None) -> list[str]:
        """Return the seed of an empty file, or of an empty folder with an owner or a mode."""
        if mount.subpath:
            blank = top._replace(size=0) if top else Entry("", stat.S_IFREG | 0o600)
            return self._pack_seed(source, mount, [blank])
        if top is None or top == _PLAIN_FOLDER or source.override == EMPTY:
            return []
        return self._pack_seed(source, mount, [top])

    def _pack_seed(self, source: Source, mount: WireMount, entries: list[Entry]) -> list[str]:
        if not mount.subpath:
            return self._seeder.pack(source, source.path, entries, "seed")
        inside = [_PLAIN_FOLDER, entries[0]._replace(name=mount.subpath)]
        return self._seeder.pack(source, posixpath.dirname(source.path), inside, "seed")


def marks_running(name: str, size: int) -> bool:
    """Tell whether a file is one that a database server removes or empties when it stops."""
    return name == "postmaster.pid" or (name == "mongod.lock" and size > 0)


def describe_leftover(stack: str, volume: str) -> str:
    """Return the warning for a volume that exists before the deployment that first mounts it."""
    remedy = "if that was another project, choose another name"
    return f"its volume {volume} is left from an earlier stack {stack}; {remedy}"


def _refuse_running(file: str) -> None:
    if file:
        raise InvalidError(
            f"a database is running in it, or was not shut down, as {printable(file, 300)} shows: "
            "stop it cleanly, as with `docker compose stop`"
        )


def _is_spread(service: Mapping[str, Any]) -> bool:
    """Tell whether a service has a volume on each of several nodes."""
    deploy = service.get("deploy", {})
    placement = deploy.get("placement", {})
    is_apart = placement.get("max_replicas_per_node") or placement.get("preferences")
    is_apart = is_apart or any(port.get("mode") == "host" for port in service.get("ports", ()))
    return deploy.get("mode", "").startswith("global") or bool(
        is_apart and deploy.get("replicas", 1) > 1
    )
