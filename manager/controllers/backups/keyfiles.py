"""A repository's config and key, which are its oldest files, and their copies in the set."""

from __future__ import annotations

import hashlib

from manager.controllers.backups.target import REPOSITORIES, Storage
from proto.objects import BackupSet

_FILE_BYTES_MAX = 4096


async def list_intact_keys(storage: Storage, row: BackupSet) -> set[str]:
    """Return the names of the key files that are not corrupt."""
    path = f"{REPOSITORIES}/{row.directory}/keys"
    names = set(await storage.list_files(path))
    return names and names - set(await storage.find_truncated(path))


async def read_key_files(storage: Storage, row: BackupSet) -> tuple[bytes, bytes]:
    """Return the config and the key of a repository that restic has just opened.

    If somebody has added keys, ours cannot be told apart, and the set's copies are returned.
    """
    path = f"{REPOSITORIES}/{row.directory}"
    if len(names := await storage.list_files(f"{path}/keys")) == 1:
        config = await storage.read_file(f"{path}/config")
        key = await storage.read_file(f"{path}/keys/{names[0]}")
        if config and key and len(config + key) <= _FILE_BYTES_MAX:
            return config, key
    return row.config_file, row.key_file


async def find_lost_key_files(storage: Storage, row: BackupSet) -> dict[str, bytes]:
    """Return the files to write again, by their paths in the target."""
    if not row.key_file:
        return {}
    path, name = f"{REPOSITORIES}/{row.directory}", hashlib.sha256(row.key_file).hexdigest()
    keys = await list_intact_keys(storage, row)
    lost = {} if name in keys else {f"{path}/keys/{name}": row.key_file}
    if await storage.read_file(f"{path}/config") == row.config_file:
        return lost
    # With another key as well, the repository was created again since the copies were made.
    return {} if lost and keys else lost | {f"{path}/config": row.config_file}
