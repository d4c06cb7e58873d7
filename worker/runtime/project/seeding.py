"""Gives a volume its first content from an archive. The caller holds the volume's lock.

Other containers may use the volume meanwhile, so it is only reached through descriptors.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from disk.files import sync_directory
from proto.errors import InvalidError, RuntimeFailedError
from proto.text import quoted
from worker.files import beneath, filling, tree
from worker.runtime.api import ContainerArchive, ContainerMount
from worker.runtime.project.claims import add_claims, claim_entries, encode_claim
from worker.runtime.project.unpacking import Owner, unpack_archive

# Release 0.4 has marked a volume that a reader has seeded with that user, instead of its claims.
_UNCLAIMED = "unclaimed"


def seed_volume(
    archive: ContainerArchive,
    mount: ContainerMount,
    scratch: Path,
    owner: Owner,
    after_step: Callable[[str], None],
) -> None:
    """Fill a volume that never had content, and create the mount's subpath if it is missing.

    Raises:
        SwarmError: the archive is invalid, or the disk has reported an error.
    """
    record = Path(mount.seed_record)
    try:
        with _open_folder(mount.source) as volume:
            if not filling.is_seeded(record) and filling.is_due(mount.source, record):
                with _open_seed(archive, mount, scratch, owner) as content:
                    filling.fill(content, volume, record, after_step)
            if not mount.read_only:
                _claim_volume(volume, mount, owner)
            if mount.subpath:
                claim = encode_claim(os.fsencode(mount.subpath), has_group=True)
                create_subpath(
                    volume, mount.subpath, owner, partial(add_claims, mount, [claim], owner)
                )
    except OSError as error:
        raise RuntimeFailedError(
            f"cannot prepare the volume at {quoted(mount.target)}: {error.strerror}"
        ) from error


@contextmanager
def _open_seed(
    archive: ContainerArchive, mount: ContainerMount, scratch: Path, owner: Owner
) -> Iterator[int | None]:
    """Provide the unpacked folder; None for an empty seed."""
    if archive.extract is None:
        if filling.is_begun(Path(mount.seed_record)):
            raise RuntimeFailedError(
                f"the first copy into the volume at {quoted(archive.target)} was interrupted, "
                "and this task lacks the files: roll the stack back, or remove the volume"
            )
        yield None
        return
    entries = unpack_archive(archive, scratch, owner)
    if not scratch.is_dir():
        raise InvalidError(f"the seed for {quoted(archive.target)} is not a folder")
    own = (entry for entry in entries if entry.uid < 0)
    lines = (encode_claim(os.fsencode(e.path or "."), has_group=e.gid < 0) for e in own)
    add_claims(mount, lines, owner)
    with _open_folder(str(scratch)) as content:
        yield content
    tree.remove(scratch)


def _claim_volume(volume: int, mount: ContainerMount, owner: Owner) -> None:
    """Give a writer a volume that nobody has written to, whichever task came first."""
    record = Path(mount.seed_record)
    claim_entries(volume, mount, owner)
    if filling.is_seeded(record):
        return
    if (record / _UNCLAIMED).exists():
        reader = int((record / _UNCLAIMED).read_text() or os.fstat(volume).st_uid)
        for _, folders, files, parent in os.fwalk(dir_fd=volume):
            for name in (*folders, *files):
                if os.lstat(name, dir_fd=parent).st_uid == reader:
                    os.chown(name, *owner, dir_fd=parent, follow_symlinks=False)
        if os.fstat(volume).st_uid == reader:
            os.fchown(volume, *owner)
        (record / _UNCLAIMED).unlink()
        sync_directory(record)
    if not filling.is_due(mount.source, record):
        filling.mark_seeded(record)
    elif os.fstat(volume).st_uid == 0:
        add_claims(mount, [encode_claim(b".", has_group=True)], owner)
        os.fchown(volume, *owner)


@contextmanager
def _open_folder(path: str | bytes, parent: int | None = None) -> Iterator[int]:
    flags = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
    folder = os.open(path, flags) if parent is None else beneath.open_plain(parent, path, flags)
    try:
        yield folder
    finally:
        os.close(folder)


def create_subpath(
    volume: int, subpath: str, owner: Owner, before: Callable[[], None] = lambda: None
) -> None:
    """Create the folder that a mount names in its volume, unless something is there."""
    try:
        found = beneath.open_beneath(volume, subpath, os.O_PATH)
    except FileNotFoundError:
        before()
        names, create = os.fsencode(subpath).split(b"/"), partial(_create_folder, owner)
        found = beneath.make_directories(volume, names, create, beneath.stop_at)
    except OSError as error:
        raise RuntimeFailedError(
            f"subpath {quoted(subpath)} does not lead to a file or folder inside its volume"
        ) from error
    os.close(found)


def _create_folder(owner: Owner, parent: int, name: bytes) -> None:
    beneath.make_directory(parent, name)
    with _open_folder(name, parent) as folder:
        os.fchown(folder, *owner)
