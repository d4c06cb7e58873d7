"""Carries out `COPY`, `ADD` and `WORKDIR`."""

from __future__ import annotations

import contextlib
import threading
from pathlib import Path

from worker.build import plan
from worker.build.api import BuildWarning
from worker.build.files import modes, overlay, paths
from worker.build.files.copy import Copier, Owner, make_directories
from worker.build.steps.session import Session
from worker.build.steps.snapshots import Snapshot, directories_of
from worker.build.steps.sources import Layered, Sources, selections_of
from worker.runtime.users import read_in_root


def is_independent(operation: plan.Operation) -> bool:
    """Tell whether an operation's layer is the same on any file system."""
    return (
        isinstance(operation, plan.Copy) and operation.link and not modes.has_names(operation.chown)
    )


async def copy(
    session: Session, sources: Sources, operation: plan.Copy, below: Snapshot, place: Path
) -> bool:
    """Write a layer in `place`; return whether all times in it come from the client."""
    mode = modes.mode_change(operation.chmod)
    owner = await _owner(session, operation.chown, below)
    layers = [] if operation.link else await directories_of(session, below)
    scans = [await sources.scan(*selected) for selected in selections_of(operation)]
    async with contextlib.AsyncExitStack() as stack:
        roots: dict[plan.Source, int] = {}
        for source in dict.fromkeys(item.source for item in operation.items):
            directory = await stack.enter_async_context(sources.mounted(source))
            roots[source] = stack.enter_context(overlay.opened(directory))

        def write(stop: threading.Event) -> bool:
            with overlay.mounted(layers, place) as root:
                copier = Copier(root, operation.destination, mode, place, stop)
                for item, scan in zip(operation.items, scans, strict=True):
                    own = owner or (None if isinstance(item.source, Layered) else (0, 0))
                    for match in scan.matches:
                        if not (item.unpack and copier.extract(roots[item.source], match, own)):
                            copier.copy(roots[item.source], match, own)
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
        layers = await directories_of(session, below)
        async with session.temporary() as place:

            def read(_: threading.Event) -> tuple[str, str]:
                with overlay.mounted(layers, place) as root:
                    return read_in_root(root, "/etc/passwd"), read_in_root(root, "/etc/group")

            passwd, group = await session.in_thread(read)
    uid, gid, unknown = modes.owner_of(text, passwd, group)
    for name in unknown:
        session.progress(
            BuildWarning(text=f"the image has no {name}, so the files belong to {uid}:{gid}")
        )
    return uid, gid
