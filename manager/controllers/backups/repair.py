"""Finds the lost and corrupt files of a repository, and makes its index true again.

restic stores nothing that its index names, so a backup heals a repository only after this. A
repair deletes only files whose content does not match their name, and first saves all intact
blobs in them. Each step may be repeated.
"""

from __future__ import annotations

import asyncio
import hashlib
import math
import re
import tempfile
from collections.abc import Callable, Collection
from typing import NamedTuple

import msgspec

from manager.backups.targets.packs import IV_BYTES, Blob, MasterKey, salvage_pack
from manager.backups.targets.requestfilter import Access
from manager.controllers.backups.keyfiles import list_intact_keys
from manager.controllers.backups.queries import read_json
from manager.controllers.backups.repository import Repository
from proto.channel.messages import Progress
from proto.errors import ProviderError, RuntimeFailedError
from proto.world import draw_secret, get_world
from worker.backups.restic import DIRECTORY

_LOST_SNAPSHOT, _LOST_DATA = "its snapshot file is lost or corrupt", "some of its data is lost"
_ID = re.compile(r"[0-9a-f]{64}")
_NOT_INDEXED = re.compile(r"blob <\S+> not found|id \S+ not found in repository")
_NOT_OPENED = re.compile(
    r"ciphertext verification failed|is damaged|wrong password|nonce is invalid"
)
_CONFIG_BYTES_MIN = 33


class _Pack(msgspec.Struct):
    id: str
    blobs: list[Blob]


class _Index(msgspec.Struct):
    packs: list[_Pack] | None = None


class Findings(NamedTuple):
    """The bad files of a repository, by their names. Corrupt packs have their indexed blobs."""

    lost_packs: set[str]
    corrupt_packs: dict[str, list[Blob]]
    corrupt_indexes: set[str]
    corrupt_snapshots: set[str]

    def describe(self) -> str:
        """Count them; "" if there are none. Packs outside the index are left by killed jobs."""
        counts = {
            "lost data files": len(self.lost_packs),
            "corrupt data files": sum(map(bool, self.corrupt_packs.values())),
            "corrupt index files": len(self.corrupt_indexes),
            "corrupt snapshot files": len(self.corrupt_snapshots),
        }
        return ", ".join(f"{what}: {count}" for what, count in counts.items() if count)


class Repair:
    """The steps for one repository. All raise `ProviderError` for a failure of the target."""

    def __init__(self, repository: Repository, report: Callable[[Progress], None]) -> None:
        """Report each step, so that a long repair is not taken for a stalled one."""
        self._repository, self._storage, self._report = repository, repository.storage, report

    async def read_key(self) -> MasterKey | None:
        """Open the repository; return None if its config or its key is lost or corrupt."""
        repository = self._repository
        config = await self._storage.read_file(f"{repository.path}/config")
        if len(config) < _CONFIG_BYTES_MIN or not await list_intact_keys(
            self._storage, repository.row
        ):
            return None
        try:
            return await read_json(
                repository.open_restic(Access.READ), MasterKey, "cat", "masterkey"
            )
        except RuntimeFailedError as error:
            await repository.check_readable()
            if not _NOT_OPENED.search(error.message):
                raise
            return None

    async def _list(self, folder: str) -> set[str]:
        names = await self._storage.list_files(f"{self._repository.path}/{folder}")
        return set(filter(_ID.fullmatch, names))

    async def _find_corrupt(self, folder: str) -> set[str]:
        names = await self._storage.find_truncated(f"{self._repository.path}/{folder}")
        return set(filter(_ID.fullmatch, names))

    async def inspect_files(self, share: float) -> Findings:
        """Look for all files, and read a share of the folders with packs."""
        found = Findings(
            set(), {}, await self._find_corrupt("index"), await self._find_corrupt("snapshots")
        )
        paths = await self._storage.list_sizes(f"{self._repository.path}/data")
        packs = set(filter(_ID.fullmatch, (path.rpartition("/")[2] for path in paths)))
        folders = sorted({name[:2] for name in packs})
        folders = get_world().rng.sample(folders, math.ceil(len(folders) * share))
        for number, folder in enumerate(folders, 1):
            self._report(Progress(f"looking for corrupt files, {number} of {len(folders)}"))
            for name in await self._find_corrupt(f"data/{folder}"):
                found.corrupt_packs[name] = []
        indexes = await self._list("index") - found.corrupt_indexes
        restic = self._repository.open_restic(Access.READ)
        for number, name in enumerate(indexes, 1):
            self._report(Progress(f"reading the index, {number} of {len(indexes)}"))
            for pack in (await read_json(restic, _Index, "cat", "index", name)).packs or ():
                if pack.id in found.corrupt_packs:
                    found.corrupt_packs[pack.id] += pack.blobs
                elif pack.id not in packs:
                    found.lost_packs.add(pack.id)
        return found

    async def repair_files(self, key: MasterKey, found: Findings) -> None:
        """Replace corrupt files by what is intact in them, and rebuild the index from the packs."""
        repository = self._repository
        await repository.begin_writing()
        for number, (name, blobs) in enumerate(found.corrupt_packs.items(), 1):
            self._report(Progress(f"saving intact data, {number} of {len(found.corrupt_packs)}"))
            await self._replace_pack(key, name, blobs)
        self._report(Progress("rebuilding the index"))
        for folder, names in (
            ("index", found.corrupt_indexes),
            ("snapshots", found.corrupt_snapshots),
        ):
            for name in names:
                await self._read_corrupt(folder, name)
            await repository.delete_files(f"{repository.path}/{folder}", names)
        await repository.open_restic(Access.FULL).run("rebuild-index", "--no-cache")
        await repository.check_readable()  # It skips the packs that it cannot read.

    async def _read_corrupt(self, folder: str, name: str) -> bytes:
        """Read a file twice more, since an error on the way must not lead to its deletion."""
        path = f"{self._repository.path}/{folder}/{name}"
        data = await self._storage.read_file(path)
        if hashlib.sha256(data).hexdigest() == name or data != await self._storage.read_file(path):
            raise ProviderError(f"the backup target returns changing content for {path}")
        return data

    async def _replace_pack(self, key: MasterKey, name: str, blobs: list[Blob]) -> None:
        path = f"{self._repository.path}/data"
        corrupt = await self._read_corrupt(f"data/{name[:2]}", name)
        if pack := await asyncio.to_thread(
            salvage_pack, key, corrupt, blobs, draw_secret(IV_BYTES)
        ):
            digest = hashlib.sha256(pack).hexdigest()
            await self._storage.write_file(new := f"{path}/{digest[:2]}/{digest}", pack)
            if await self._storage.read_file(new) != pack:
                raise ProviderError("the backup target does not return what was written to it")
        await self._repository.delete_files(f"{path}/{name[:2]}", {name})

    async def find_incomplete(self, snapshot_ids: Collection[str]) -> dict[str, str]:
        """Say of each snapshot that needs more than the index has what it lacks."""
        repository, found = self._repository, {}
        present, restic = await self._list("snapshots"), repository.open_restic(Access.READ)
        # The snapshots share most trees, and the usual cache may have some that the target lacks.
        (parent := repository.state_dir / DIRECTORY).mkdir(mode=0o700, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=parent) as cache:
            for number, name in enumerate(snapshot_ids, 1):
                self._report(Progress(f"checking backup {number} of {len(snapshot_ids)}"))
                if name not in present:
                    found[name] = _LOST_SNAPSHOT
                    continue
                try:
                    await restic.run(
                        "stats", "--no-lock", "--cache-dir", cache, "--mode=raw-data", name
                    )
                except RuntimeFailedError as error:
                    await repository.check_readable()
                    if not _NOT_INDEXED.search(error.message):
                        raise
                    found[name] = _LOST_DATA
                else:
                    await repository.check_readable()  # It skips a snapshot that it cannot read.
        return found
