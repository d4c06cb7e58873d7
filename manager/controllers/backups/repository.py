"""One job's access to the repository and the records of its set.

A backup counts once a record in the target lists it, and nothing is deleted while one does. The
cluster's state follows the record.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from manager.backups.chains import extend_chain, list_expired
from manager.backups.damage import list_damaged
from manager.backups.settings import parse_record_number
from manager.backups.targets import space
from manager.backups.targets.requestfilter import Access
from manager.controllers.backups.keyfiles import find_lost_key_files, read_key_files
from manager.controllers.backups.layout import (
    SPARE_RECORDS,
    STATES,
    SUCCESSOR,
    find_first_directory,
)
from manager.controllers.backups.logstore import LogStore
from manager.controllers.backups.marker import confirm_owner
from manager.controllers.backups.reserve import fill_reserve, release_reserve, run_with_reserve
from manager.controllers.backups.target import RECORDS, REPOSITORIES, Storage
from manager.controllers.context import Context
from manager.store import Transaction, View
from manager.store.backup_sets import get_keys, get_target
from proto.errors import ConflictError, ProviderError, RuntimeFailedError
from proto.ids import new_id
from proto.objects import BackupSet
from proto.objects.backups import CLUSTER_SET_ID
from proto.volumes.backuprecords import seal_record
from proto.volumes.backups import NONCE_BYTES
from proto.world import draw_secret, get_world
from worker.backups.restic import Restic


def require_set(view: View, set_id: str) -> BackupSet:
    """Return a set, or raise `ConflictError`."""
    row = view.table(BackupSet).get(set_id)
    if row is None:
        raise ConflictError("the volume and its backups do not exist any more")
    return row


class Repository:
    """A set in the target. Only one job uses it at a time."""

    def __init__(self, context: Context, set_id: str, *, awaits_target: bool = True) -> None:
        """Raise `SwarmError` if the set, the target or a program is missing."""
        self._store, view = context.manager.store, context.manager.store.view()
        target, keys = get_target(view), get_keys(view)
        if target is None or keys is None:
            raise ConflictError("the backup target was removed")
        self.state_dir = context.services.config.state_dir
        self._target, self.keys, self._set_id = target, keys, set_id
        self._directory = self.row.directory
        self.storage = Storage(target, awaits_target=awaits_target, confirm=self._store.newest)
        self.logs = LogStore(self.storage, self.row)

    @property
    def row(self) -> BackupSet:
        """The set as it is stored now."""
        return require_set(self._store.view(), self._set_id)

    @property
    def path(self) -> str:
        """The repository's directory in the target."""
        return f"{REPOSITORIES}/{self._directory}"

    async def change(self, change: Callable[[BackupSet], BackupSet]) -> None:
        """Update the set in the cluster's state."""
        await self._store.update(lambda tx: tx.update(change(require_set(tx, self._set_id))))

    def open_restic(self, access: Access) -> Restic:
        """Return restic's commands for the repository, on this manager."""
        connect = partial(self.storage.connect, self._directory, access, self._store.newest)
        return Restic(self.state_dir, self.row.password, connect)

    async def serve(self, client: socket.socket, access: Access, *, is_trusted: bool) -> None:
        """Serve the repository to the restic of a node."""
        await self.storage.serve(
            client, self._directory, access, is_trusted=is_trusted, confirm=self._store.newest
        )

    async def list_snapshots(self) -> list[str]:
        """Return the IDs of all snapshots, also those that no record lists."""
        return await self.storage.list_files(f"{self.path}/snapshots")

    async def find_snapshot(self, prefix: str) -> str:
        """Return the ID of a snapshot that was just made."""
        known = {entry.id for entry in self.row.entries}
        found = [n for n in await self.list_snapshots() if n.startswith(prefix) and n not in known]
        if len(found) != 1:
            raise RuntimeFailedError("the new snapshot is not in the backup target")
        return found[0]

    async def check_owner(self) -> None:
        """Raise `ConflictError` unless this cluster may write to the target."""
        await confirm_owner(self.storage, self._store, self.keys)

    async def check_readable(self) -> None:
        """Raise `ProviderError` if the target fails, or has failed during restic's last run."""
        await self.storage.check_readable(self._directory)

    async def measure_size(self) -> int:
        """Return the size of the files that a new backup relies on."""
        sizes = await self.storage.list_sizes(self.path)
        return sum(n for path, n in sizes.items() if not path.startswith(("locks/", "snapshots/")))

    async def copy_key_files(self) -> None:
        """Keep the config and the key in the set, after restic has opened the repository."""
        config, key = await read_key_files(self.storage, self.row)
        await self.change(lambda row: replace(row, config_file=config, key_file=key))

    async def restore_key_files(self) -> None:
        """Write the config and the key again if they are lost or corrupt."""
        for path, data in (await find_lost_key_files(self.storage, self.row)).items():
            await self.storage.write_file(path, data)

    async def start_over(self) -> None:
        """Go on in a new repository. The one that does not open stays, in case its files return."""
        directory = (
            f"{find_first_directory(self._directory)}{SUCCESSOR}{new_id(get_world().rng)[:8]}"
        )
        await self.change(lambda row: replace(_forget_repository(row), directory=directory))
        self._directory = directory

    async def begin_writing(self) -> bool:
        """Create or repair the repository, as needed; tell whether the last job had ended well."""
        await self.check_owner()
        row = self.row
        if row.is_dirty:
            await self.restore_key_files()
            await self.remove_leftovers()
        await self.change(lambda row: replace(row, is_dirty=True))
        if row.foreign is None:
            names = await self.storage.list_files(self.path)
            if "config" not in names or not await self.storage.read_file(f"{self.path}/config"):
                await self._create(names)
            found = await self.list_snapshots() if names else []
            foreign = tuple(sorted(set(found) - {entry.id for entry in row.entries}))
            await self.change(lambda row: replace(row, foreign=foreign))
        return not row.is_dirty

    async def begin_backup(self) -> bool:
        """Do `begin_writing`, and index what a failed backup has sent, which is then kept."""
        is_clean, row = await self.begin_writing(), self.row
        is_sound = not (row.verify_error or list_damaged(row))  # A repair needs the old index.
        if not is_clean and is_sound and await self._has_new_packs():
            await self.open_restic(Access.FULL).run("rebuild-index")
        return is_clean

    async def _has_new_packs(self) -> bool:
        """Tell whether there are new packs, which no power cut can have damaged."""
        return (
            await self.storage.backend.can_sync()
            and bool(await self.storage.list_files(f"{self.path}/data"))
            and await self.measure_size() > self.row.stored_bytes
        )

    async def _create(self, names: list[str]) -> None:
        if names:  # An earlier attempt was cut short.
            if await self.list_snapshots():
                raise RuntimeFailedError(
                    f"{self.path} in the backup target has lost its config: "
                    "run swarm backup-target verify"
                )
            await self._store.newest()
            await self.storage.delete_directory(self.path)
        await self.change(_forget_repository)
        await self.open_restic(Access.FULL).run("init")

    async def remove_leftovers(self) -> None:
        """Delete the locks of jobs that were killed, and the files that they have half written."""
        found = {"locks": await self.storage.list_files(f"{self.path}/locks")}
        for folder in ("index", "snapshots"):
            found[folder] = await self.storage.find_truncated(f"{self.path}/{folder}")
        recorded = {entry.id for entry in self.row.entries}
        for folder, names in found.items():
            await self.delete_files(f"{self.path}/{folder}", set(names) - recorded)

    async def delete_files(self, path: str, names: set[str]) -> None:
        """Delete some files of a directory in the target."""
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
        # After the restore of an earlier state, the target may have higher numbers.
        former = [self.row.record] if self.row.record else await self.list_records()
        number = max((view.version, *(parse_record_number(name) + 1 for name in former)))
        name = f"{self._directory}.{number:020}"
        row = replace(change(require_set(view, self._set_id)), record=name)
        nonce = draw_secret(NONCE_BYTES)
        recipient = (get_target(view) or self._target).recipient
        row = replace(row, recipient=recipient)
        record = seal_record(row, self.keys.key, recipient, nonce)
        await self.storage.write_file(f"{RECORDS}/{name}", record)
        await self.storage.write_file(f"{SPARE_RECORDS}/{name}", record)

        def store(tx: Transaction) -> None:
            changed = change(require_set(tx, self._set_id))
            current = name if (get_target(tx) or self._target).recipient == recipient else ""
            tx.update(replace(changed, entries=row.entries, record=current, needs_prune=True))
            finish(tx)

        await self._store.update(store)

    async def list_records(self, folder: str = RECORDS) -> set[str]:
        """Return the names of this set's records, also those for a former repository."""
        names, own = await self.storage.list_files(folder), find_first_directory(self._directory)
        return {name for name in names if find_first_directory(name.rpartition(".")[0]) == own}

    async def tidy_records(self) -> None:
        """Write the record if it is lost or outdated, and delete all others."""
        records = await self.list_records()
        newest = max(records, key=parse_record_number, default=None)
        if (records or self.row.entries) and newest != self.row.record:
            await self.commit(lambda row: row)
        row = self.row
        if row.record:  # Otherwise there is none, or the recipient has just changed again.
            spares = await self.list_records(SPARE_RECORDS)
            await self.delete_files(SPARE_RECORDS, spares - {row.record})
            await self.delete_files(RECORDS, records - {row.record})

    async def prune(self) -> None:
        """Delete the records, snapshots and data that no backup needs."""
        is_clean = await self.begin_writing()
        await run_with_reserve(self.storage, self.tidy_records)
        row = self.row
        kept = {entry.id for entry in row.entries}.union(row.foreign or ())
        unneeded = set(await self.list_snapshots()) - kept
        await self.delete_files(f"{self.path}/snapshots", unneeded)
        if row.id == CLUSTER_SET_ID:
            await self.delete_files(STATES, set(await self.storage.list_files(STATES)) - kept)
        if row.chains:
            await self._prune_logs()
        # restic cannot tell what a damaged backup still needs. A dirty set is pruned next time.
        is_postponed = bool(list_damaged(row))
        if (unneeded or not is_clean) and not is_postponed:
            await self._prune_data()
            size = await self.measure_size()
            await self.change(lambda row: replace(row, stored_bytes=size))
        await self.change(
            lambda row: replace(row, is_dirty=is_postponed, needs_prune=False, prune_error="")
        )
        sizes = await self.storage.list_sizes(self.path)
        await fill_reserve(self.storage, space.count_reserve_files(sizes))

    async def _prune_logs(self) -> None:
        """Delete the log that no backup needs, and note how far that of former chains reaches."""
        files = await self.logs.list_files()

        def extend(row: BackupSet) -> BackupSet:
            former = (extend_chain(chain, files) for chain in row.chains[:-1])
            return replace(row, chains=(*former, *row.chains[-1:]))

        await self.change(extend)
        await self.delete_files(self.logs.path, {f.name for f in list_expired(self.row, files)})

    async def _run_prune(self, *options: str) -> None:
        await self.remove_leftovers()
        await self.open_restic(Access.FULL).run("prune", *options)

    async def _fits(self, *options: str) -> bool:
        """Run restic's prune; tell whether the target had room for it."""
        self.storage.backend.may_be_full = False
        try:
            await self.open_restic(Access.FULL).run("prune", *options)
        except ProviderError, RuntimeFailedError:
            if not self.storage.backend.may_be_full:
                raise
            return False
        return True

    async def _prune_data(self) -> None:
        """On a full target, delete whole packs first, and repack in the space that they leave."""
        if await self._fits():
            return
        delete_packs = partial(self._run_prune, "--max-repack-size", "0")
        capacity = await self.measure_size() + await release_reserve(self.storage)
        await run_with_reserve(self.storage, delete_packs)
        size = await self.measure_size()
        for _ in range(space.TIGHT_PRUNES_MAX):
            if not await self._fits("--max-repack-size", str(space.limit_repack(capacity - size))):
                await run_with_reserve(self.storage, delete_packs)
                return
            former, size = size, await self.measure_size()
            if former - size < space.RESERVE_FILE_BYTES:
                return

    async def delete_all(self) -> None:
        """Delete the set from the target; its row remains, without backups."""
        await self.check_owner()
        for folder in (SPARE_RECORDS, RECORDS):
            await self.delete_files(folder, await self.list_records(folder))
        logs = {file.name for file in await self.logs.list_files()}
        await self.change(
            lambda row: replace(_forget_repository(row), entries=(), record="", chains=())
        )
        await self.delete_files(self.logs.path, logs)
        own = find_first_directory(self._directory)
        for name in await self.storage.list_files(REPOSITORIES):
            if find_first_directory(directory := name.removesuffix("/")) == own:
                await self.storage.delete_directory(f"{REPOSITORIES}/{directory}")


def _forget_repository(row: BackupSet) -> BackupSet:
    return replace(row, foreign=None, config_file=b"", key_file=b"", stored_bytes=0)
