"""One job's access to the repository and the records of its set.

A backup counts once a record in the target lists it, and nothing is deleted while one does. The
cluster's state follows the record.
"""

from __future__ import annotations

import random
import socket
from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from manager.backups.requestfilter import Access
from manager.backups.settings import check_owner, parse_marker
from manager.controllers.backups.rclone import RECORDS, REPOSITORIES, Storage
from manager.controllers.context import Context
from manager.store import Transaction, View
from manager.store.backups import get_keys, get_target
from proto.backuprecords import seal_record
from proto.backups import NONCE_BYTES
from proto.errors import ConflictError, RuntimeFailedError
from proto.objects import BackupSet
from worker.backups.restic import Restic
from worker.backups.service import MARKER_NAME

_RNG = random.SystemRandom()


def require_set(view: View, set_id: str) -> BackupSet:
    """Return a set, or raise `ConflictError`."""
    row = view.table(BackupSet).get(set_id)
    if row is None:
        raise ConflictError("the volume and its backups do not exist any more")
    return row


class Repository:
    """A set in the target. Only one job uses it at a time."""

    def __init__(self, context: Context, set_id: str) -> None:
        """Raise `SwarmError` if the set, the target or a program is missing."""
        self._store, view = context.manager.store, context.manager.store.view()
        target, keys = get_target(view), get_keys(view)
        if target is None or keys is None:
            raise ConflictError("the backup target was removed")
        self._state_dir = context.services.config.state_dir
        self._target, self.keys, self._set_id = target, keys, set_id
        self._directory = self.row.directory
        self._path = f"{REPOSITORIES}/{self._directory}"
        self.storage = Storage(target)

    @property
    def row(self) -> BackupSet:
        """The set as it is stored now."""
        return require_set(self._store.view(), self._set_id)

    async def change(self, change: Callable[[BackupSet], BackupSet]) -> None:
        """Update the set in the cluster's state."""
        await self._store.update(lambda tx: tx.update(change(require_set(tx, self._set_id))))

    def open_restic(self, access: Access) -> Restic:
        """Return restic's commands for the repository, on this manager."""
        connect = partial(self.storage.connect, self._directory, access, self._store.newest)
        return Restic(self._state_dir, self.row.password, connect)

    async def serve(self, client: socket.socket, access: Access, *, is_trusted: bool) -> None:
        """Serve the repository to the restic of a node."""
        await self.storage.serve(
            client, self._directory, access, is_trusted=is_trusted, confirm=self._store.newest
        )

    async def list_snapshots(self) -> list[str]:
        """Return the IDs of all snapshots, also those that no record lists."""
        return await self.storage.list_files(f"{self._path}/snapshots")

    async def find_snapshot(self, prefix: str) -> str:
        """Return the ID of a snapshot that was just made."""
        known = {entry.id for entry in self.row.entries}
        found = [n for n in await self.list_snapshots() if n.startswith(prefix) and n not in known]
        if len(found) != 1:
            raise RuntimeFailedError("the new snapshot is not in the backup target")
        return found[0]

    async def check_owner(self) -> None:
        """Raise `ConflictError` unless this cluster may write to the target."""
        check_owner(parse_marker(await self.storage.read_file(MARKER_NAME)), self.keys)

    async def begin_writing(self) -> bool:
        """Create or repair the repository, as needed; tell whether the last job had ended well."""
        await self.check_owner()
        row = self.row
        if row.is_dirty:
            await self._repair()
        await self.change(lambda row: replace(row, is_dirty=True))
        if row.foreign is None:
            names = await self.storage.list_files(self._path)
            if "config" not in names or not await self.storage.read_file(f"{self._path}/config"):
                await self._create(names)
            found = await self.list_snapshots() if names else []
            foreign = tuple(sorted(set(found) - {entry.id for entry in row.entries}))
            await self.change(lambda row: replace(row, foreign=foreign))
        return not row.is_dirty

    async def _create(self, names: list[str]) -> None:
        if names:  # An earlier attempt was cut short.
            if await self.list_snapshots():
                raise RuntimeFailedError(f"{self._path} in the backup target has lost its config")
            await self._store.newest()
            await self.storage.delete_directory(self._path)
        await self.open_restic(Access.FULL).run("init")

    async def _repair(self) -> None:
        """Delete the locks of jobs that were killed, and the files that they have half written."""
        found = {"locks": await self.storage.list_files(f"{self._path}/locks")}
        for folder in ("index", "snapshots"):
            found[folder] = await self.storage.find_truncated(f"{self._path}/{folder}")
        recorded = {entry.id for entry in self.row.entries}
        for folder, names in found.items():
            await self._delete(f"{self._path}/{folder}", set(names) - recorded)

    async def _delete(self, path: str, names: set[str]) -> None:
        if names:
            await self._store.newest()  # Only the leader deletes.
            await self.storage.delete_files(path, sorted(names))

    async def commit(
        self,
        change: Callable[[BackupSet], BackupSet],
        finish: Callable[[Transaction], object] = lambda _: None,
    ) -> None:
        """Store a change of the set's backups: first in the target, and then with `finish`."""
        view = await self._store.newest()
        name = f"{self._directory}.{view.version:020}"
        row = replace(change(require_set(view, self._set_id)), record=name)
        nonce = _RNG.randbytes(NONCE_BYTES)
        recipient = (get_target(view) or self._target).recipient
        record = seal_record(row, self.keys.key, recipient, nonce)
        await self.storage.write_file(f"{RECORDS}/{name}", record)

        def store(tx: Transaction) -> None:
            changed = change(require_set(tx, self._set_id))
            tx.update(replace(changed, entries=row.entries, record=name, needs_prune=True))
            finish(tx)

        await self._store.update(store)

    async def list_records(self) -> set[str]:
        """Return the names of this set's records."""
        names = await self.storage.list_files(RECORDS)
        return {name for name in names if name.rpartition(".")[0] == self._directory}

    async def prune(self) -> None:
        """Delete the records, snapshots and data that no backup needs."""
        is_clean = await self.begin_writing()
        records = await self.list_records()
        if self.row.entries and max(records, default="") != self.row.record:
            await self.commit(lambda row: row)
        row = self.row
        await self._delete(RECORDS, records - {row.record})
        unneeded = set(await self.list_snapshots())
        unneeded -= {entry.id for entry in row.entries}.union(row.foreign or ())
        await self._delete(f"{self._path}/snapshots", unneeded)
        if unneeded or not is_clean:
            await self.open_restic(Access.FULL).run("prune")
        await self.change(
            lambda row: replace(row, is_dirty=False, needs_prune=False, prune_error="")
        )

    async def delete_all(self) -> None:
        """Delete the set from the target; its row remains, without backups."""
        await self.check_owner()
        await self._delete(RECORDS, await self.list_records())
        await self.change(lambda row: replace(row, entries=(), record="", foreign=None))
        await self.storage.delete_directory(self._path)
