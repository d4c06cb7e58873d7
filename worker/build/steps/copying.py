"""Carries out `COPY`, `ADD` and `WORKDIR`."""

from __future__ import annotations

import contextlib
import stat
import threading
from collections.abc import Callable
from pathlib import Path

from worker.build import plan
from worker.build.api import BuildWarning
from worker.build.cache import keys
from worker.build.files import modes, overlay, paths
from worker.build.files.copy import DIRECTORY_MODE, Copier, Owner, make_directories
from worker.build.files.scan import clean
from worker.build.steps.session import Session
from worker.build.steps.snapshots import Snapshot, directories_of
from worker.build.steps.sources import Layered, Sources, selections_of
from worker.runtime.spec.users import read_in_root


async def is_independent(
    session: Session, sources: Sources, operation: plan.Copy, below: Snapshot, contents: list[str]
) -> bool:
    """Tell whether a `COPY --link` can be written on an empty file system, with the same result.

    That is so unless the way to its destination has a link, or a directory whose owner or mode the
    layer would replace. Docker 26 never writes it that way, and its results count.
    """
    if not operation.link or modes.has_names(operation.chown):
        return False
    memo = keys.digest(session.request.scope, below.id, keys.without_sources(operation), contents)
    if (known := session.cache.recall(memo)) is not None:
        return bool(known)
    owner = await _owner(session, operation.chown, below) or (0, 0)
    destination = clean(operation.destination)
    present = await _read(session, below, lambda root: _plain_parts(root, destination, owner))
    is_same = present is not None
    if present == destination:
        scans = [await sources.scan(*selected) for selected in selections_of(operation)]
        has_files = any(match.name for scan in scans for match in scan.matches)
        has_parents = (
            operation.parents or operation.exclude or any(i.unpack for i in operation.items)
        )
        is_same = not has_parents and (not has_files or operation.destination.endswith("/"))
    session.cache.remember(memo, "independent" if is_same else "")
    return is_same


def _plain_parts(root: int, path: str, owner: Owner) -> str | None:
    """Return the part of a path that exists; None if it is not as a copy would create it."""
    here = paths.ROOT
    for name in path.split("/") if path != paths.ROOT else ():
        status = paths.lstat(root, paths.join(here, name))
        if status is None:
            break
        if (status.st_mode, status.st_uid, status.st_gid) != (
            stat.S_IFDIR | DIRECTORY_MODE,
            *owner,
        ):
            return None
        here = paths.join(here, name)
    return here


async def _read[T](session: Session, snapshot: Snapshot, look: Callable[[int], T]) -> T:
    """Call a function with the open root of a file system."""
    layers = await directories_of(session, snapshot)
    async with session.temporary() as place:

        def read(_: threading.Event) -> T:
            with overlay.mounted(layers, place) as root:
                return look(root)

        return await session.in_thread(read)


async def copy(
    session: Session, sources: Sources, operation: plan.Copy, below: Snapshot, place: Path
) -> bool:
    """Write a layer in `place`; return whether all times in it come from the client."""
    mode = modes.mode_change(operation.chmod)
    owner = await _owner(session, operation.chown, below)
    layers = await directories_of(session, below)
    scans = [await sources.scan(*selected) for selected in selections_of(operation)]
    async with contextlib.AsyncExitStack() as stack:
        roots: dict[plan.Source, int] = {}
        for source in dict.fromkeys(item.source for item in operation.items):
            directory = await stack.enter_async_context(sources.mounted(source))
            roots[source] = stack.enter_context(overlay.opened(directory))

        def write(stop: threading.Event) -> bool:
            with overlay.mounted(layers, place) as root:
                copier = Copier(root, operation.destination, mode, place, stop)
                copier.directory_owner = owner
                left = sum(len(scan.matches) for scan in scans)
                for item, scan in zip(operation.items, scans, strict=True):
                    own = owner or (None if isinstance(item.source, Layered) else (0, 0))
                    for match in scan.matches:
                        left -= 1
                        copier.defers = not left
                        if not (item.unpack and copier.extract(roots[item.source], match)):
                            copier.copy(roots[item.source], match, own)
            with overlay.opened(place / overlay.UPPER) as upper:
                copier.finish(upper)
            return copier.has_extracted

        has_extracted = await session.disk.guard(
            session.in_thread(write),
            written=place / overlay.UPPER,
            needed_bytes=sum(scan.size_bytes for scan in scans),
        )
    return not has_extracted and not any(isinstance(source, Layered) for source in roots)


async def make_directory(
    session: Session, operation: plan.MakeDirectory, below: Snapshot, place: Path
) -> None:
    """Write a layer in `place` with what is missing of a directory."""
    owner = await _owner(session, operation.user, below)
    layers = await directories_of(session, below)

    def write(_: threading.Event) -> None:
        with overlay.mounted(layers, place) as root:
            make_directories(root, paths.resolve(root, operation.path), owner)

    await session.disk.guard(session.in_thread(write))


async def _owner(session: Session, text: str, below: Snapshot) -> Owner | None:
    if not text:
        return None
    passwd = group = ""
    if modes.has_names(text):
        passwd, group = await _read(
            session,
            below,
            lambda root: [read_in_root(root, f"/etc/{n}") for n in ("passwd", "group")],
        )
    uid, gid, unknown = modes.owner_of(text, passwd, group)
    for name in unknown:
        session.progress(
            BuildWarning(text=f"the image has no {name}, so the files belong to {uid}:{gid}")
        )
    return uid, gid
