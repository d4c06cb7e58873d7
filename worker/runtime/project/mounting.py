"""Unpacks the archives of a container into a tmpfs, and from there into volumes.

<container's directory>/archives/<number>   one archive each, until the container exists
<container's directory>/user                the IDs of its user, for the delivery at its start
"""

from __future__ import annotations

import mmap
from collections.abc import Callable, Sequence
from pathlib import Path

from proto.containers.archives import ENTRIES_MAX, UNPACKED_BYTES_MAX
from proto.parsing.names import clean_target
from worker.files.owners import owner_on_node
from worker.runtime.api import ContainerArchive, ContainerConfig, ContainerFile, ContainerMount
from worker.runtime.mounts import memoryfiles
from worker.runtime.project.delivering import deliver_files
from worker.runtime.project.seeding import seed_volume
from worker.runtime.project.unpacking import Owner, unpack_archive
from worker.runtime.spec.users import ProcessUser

_USER = "user"


def read_user(directory: Path) -> Owner | None:
    """Return the user of a container; None if an earlier release has created it."""
    try:
        return Owner(*map(int, (directory / _USER).read_text().split()))
    except FileNotFoundError:
        return None


def unpack_archives(
    archives: Sequence[ContainerArchive],
    config: ContainerConfig,
    directory: Path,
    user: ProcessUser,
    after_step: Callable[[str], None],
    *,
    files: Sequence[ContainerFile] = (),
) -> list[ContainerMount]:
    """Seed the container's volumes, and return the mounts of its other archives.

    Raises:
        SwarmError: an archive is invalid, or a volume cannot be written.
        OSError: the kernel refuses the mount.
    """
    place = directory / memoryfiles.ARCHIVES
    padding = (ENTRIES_MAX + len(archives)) * mmap.PAGESIZE
    memoryfiles.mount_memory(place, UNPACKED_BYTES_MAX + padding, is_executable=True)
    # The mount of a volume maps the IDs of a user namespace, and that of a tmpfs does not.
    first_id = config.user_namespace.first_id if config.user_namespace else 0
    on_disk = Owner(user.uid, user.gid)
    in_memory = Owner(owner_on_node(user.uid, first_id), owner_on_node(user.gid, first_id))
    volumes = {clean_target(mount.target): mount for mount in config.mounts if mount.seed_record}
    (directory / _USER).write_text(f"{user.uid} {user.gid}")
    mounts = []
    # Empty seeds come last, since their subpaths would count as a volume's content.
    for i, archive in enumerate(sorted(archives, key=lambda archive: archive.extract is None)):
        path = place / str(i)
        if not archive.is_seed:
            unpack_archive(archive, path, in_memory, first_id)
            mounts.append(
                ContainerMount("bind", archive.target, str(path), read_only=not archive.is_writable)
            )
        elif volume := volumes.get(clean_target(archive.target)):  # A backup's helper may lack it.
            if archive.is_copy:
                targets = [m.target for m in config.mounts] + [file.target for file in files]
                deliver_files(archive, volume, targets, on_disk, after_step)
            else:
                seed_volume(archive, volume, path, on_disk, after_step)
    after_step("archives")
    return mounts
