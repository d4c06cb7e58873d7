"""Measures everything in the state directory. All functions block.

Mounts below the top level, such as the root of a container or an NFS volume, are not entered.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from node.settings.config import DaemonConfig
from proto.monitoring import diskusage
from proto.monitoring.diskusage import DiskItem, DiskUsage
from proto.system.paths import path_exists
from proto.text import printable
from worker.diskspace import reserve_bytes
from worker.files import tree
from worker.runtime.directory import ContainerDirectory
from worker.runtime.logs.logpaths import paths
from worker.volume.holds import REPLICAS_DIRECTORY
from worker.volume.store import VolumeStore, is_in_trash

_BLOCK_BYTES = 512
_NAME_CHARACTERS_MAX = 120

_TRASH = "trash of volumes"
Part = tuple[str, str, Path]
"""A kind, the name of an item, and a file or directory that belongs to it."""


def measure_usage(config: DaemonConfig) -> DiskUsage:
    """Measure the state directory. This reads the status of each of its files."""
    kinds: Counter[str] = Counter()
    items: Counter[str] = Counter()
    device, linked = config.state_dir.stat().st_dev, set[tuple[int, int]]()
    for kind, name, path in _list_parts(config):
        for status in _walk(path):
            if status.st_nlink > 1 and not stat.S_ISDIR(status.st_mode):
                if (status.st_dev, status.st_ino) in linked:
                    continue
                linked.add((status.st_dev, status.st_ino))
            kinds[kind] += status.st_blocks * _BLOCK_BYTES
            if status.st_dev == device:
                items[name] += status.st_blocks * _BLOCK_BYTES
    found = os.statvfs(config.state_dir)
    outside = max(0, (found.f_blocks - found.f_bfree) * found.f_frsize - items.total())
    items[diskusage.OUTSIDE] = outside
    return DiskUsage(
        path=str(config.state_dir),
        total=found.f_blocks * found.f_frsize,
        free=found.f_bavail * found.f_frsize,
        reserve=reserve_bytes(found.f_blocks * found.f_frsize),
        kinds={kind: kinds[kind] for kind in diskusage.KINDS},
        outside=outside,
        largest=tuple(
            DiskItem(printable(name, _NAME_CHARACTERS_MAX), size)
            for name, size in items.most_common(diskusage.ITEMS_MAX)
            if size
        ),
    )


def _list_parts(config: DaemonConfig) -> Iterator[Part]:
    """Yield each part once. A file that several have counts for the first, which keeps it."""
    whole = {
        config.blobs_dir: diskusage.IMAGE_STORE,
        config.images_dir: diskusage.IMAGES,
        Path(config.builder.state_dir): diskusage.BUILD_CACHE,
        config.raft_dir: diskusage.CLUSTER_STATE,
        config.audit_dir: diskusage.AUDIT_LOG,
    }
    for path, kind in whole.items():
        yield kind, kind, path.resolve()
    yield diskusage.LOGS, "logs of removed tasks", config.kept_logs_dir
    for path in _list_directory(config.containers_dir):
        yield from _list_container(path)
    volumes = config.worker_dir / "volumes"
    for path in _list_directory(volumes):
        yield diskusage.VOLUMES, _TRASH if is_in_trash(path.name) else f"volume {path.name}", path
    replicas = config.state_dir / REPLICAS_DIRECTORY
    records = VolumeStore(config.worker_dir).all() if path_exists(replicas) else ()
    names = {volume.replica_id: volume.name for volume in records}
    for path in _list_directory(replicas):
        name = f"replicated volume {names.get(path.name, path.name)}"
        yield diskusage.VOLUMES, _TRASH if is_in_trash(path.name) else name, path
    known = {
        *whole,
        replicas,
        config.containers_dir,
        config.kept_logs_dir,
        config.worker_dir,
        volumes,
    }
    for path in (*_list_directory(config.state_dir), *_list_directory(config.worker_dir)):
        if path not in known:
            yield diskusage.OTHER, str(path), path


def _list_container(path: Path) -> Iterator[Part]:
    directory = ContainerDirectory(path, path)
    try:
        config = directory.config()
        logs = {*paths(path, "log"), *paths(path, directory.json_log.name), directory.spool}
    except FileNotFoundError, NotADirectoryError:
        config, logs = None, set()  # It was removed meanwhile, or is no container.
    name = path.name[:12] if config is None else config.name
    for entry in _list_directory(path) or [path]:
        if entry in logs:
            yield diskusage.LOGS, f"log of {name}", entry
        elif entry.name != "rootfs":
            yield diskusage.CONTAINERS, f"files of container {name}", entry


def _list_directory(path: Path) -> list[Path]:
    try:
        return sorted(path.iterdir())
    except FileNotFoundError, NotADirectoryError:
        return []


def _walk(path: Path) -> Iterator[os.stat_result]:
    """Yield the status of a file, or of a directory and all in it; nothing if it is gone."""
    with contextlib.suppress(FileNotFoundError, NotADirectoryError):
        if not stat.S_ISDIR((status := path.lstat()).st_mode):
            yield status
            return
        top = os.open(path, tree.DIRECTORY_FLAGS)
        try:
            yield from tree.walked(top, _list_statuses, crosses_mounts=False)
        finally:
            os.close(top)


def _list_statuses(directory: int, directories: list[str]) -> Iterator[os.stat_result]:
    """Yield the status of a directory and of its files, and list its subdirectories."""
    yield os.fstat(directory)
    with os.scandir(directory) as entries:
        for entry in entries:
            with contextlib.suppress(FileNotFoundError):
                if entry.is_dir(follow_symlinks=False):
                    directories.append(entry.name)
                else:
                    yield entry.stat(follow_symlinks=False)
