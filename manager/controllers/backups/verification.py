"""Verifies a set's backups, marks the damaged ones, and prepares the backup that heals the set.

Damage is a result, and is stored in the set. Whatever is raised says nothing about the backups.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from manager.backups import damage
from manager.backups.targets.requestfilter import Access
from manager.controllers.backups.keyfiles import find_lost_key_files
from manager.controllers.backups.layout import STATES
from manager.controllers.backups.repair import Findings, Repair
from manager.controllers.backups.repository import Repository
from manager.controllers.backups.reserve import run_with_reserve
from manager.controllers.backups.statereader import extract_state, read_copy
from proto.channel.messages import Progress
from proto.errors import RuntimeFailedError
from proto.objects import BackupSet
from proto.objects.backups import CLUSTER_SET_ID

SAMPLE_SHARE = 0.1
_CLOSED = "the repository's config or key file is lost or corrupt"
_READ_ONLY = (
    "to repair this and find the whole backups, verify on the original cluster, or after swarm "
    "backup-target takeover"
)


class Verification:
    """One verification of a set, which begins at `now`."""

    def __init__(
        self, repository: Repository, report: Callable[[Progress], None], now: float
    ) -> None:
        """Prepare it."""
        self._repository, self._report, self._now = repository, report, now
        self._repair = Repair(repository, report)
        self._may_write = not repository.keys.is_restored
        self._causes: list[str] = []
        self._is_full = self._is_closed = False

    async def run(self, *, is_full: bool) -> str:
        """Read all data or a sample, store the result, and describe it.

        Once damage is found, all data is read. The set has a `verify_error` afterwards if the
        damage is new, or if no backup has followed it.
        """
        repository, row = self._repository, self._repository.row
        self._is_full = is_full or (bool(row.verify_error) and not row.is_repaired)
        self._report(Progress("reading the repository"))
        await repository.check_readable()
        if self._may_write:
            await repository.check_owner()
        damaged = await self._find_damage()
        size = await repository.measure_size()
        await repository.change(lambda row: self._apply(replace(row, stored_bytes=size), damaged))
        if self._may_write:
            if not self._is_closed:
                await repository.copy_key_files()
            commit = partial(repository.commit, lambda row: row)  # It also replaces lost records.
            await run_with_reserve(repository.storage, commit)
            await repository.tidy_records()
            await self._copy_states(damaged or {})
        if error := repository.row.verify_error:
            return error
        scope = "" if self._is_full else " in a sample"
        if damaged:
            return f"no new damage was found{scope}; {damage.describe_damage(row, list(damaged))}"
        return f"no damage was found{scope}"

    async def _note(self, *causes: str) -> None:
        """Store damage at once, so that it is known even if the repair fails."""
        self._causes += [cause for cause in causes if cause and cause not in self._causes]
        self._is_full, error = True, "; ".join(self._causes)
        await self._repository.change(
            lambda row: replace(row, verify_error=error, is_repaired=False, verified_at=0.0)
        )

    async def _check(self) -> str:
        """Return the error of `restic check`; "" if it has none."""
        sample = "" if self._is_full else f"-subset={SAMPLE_SHARE:.0%}"
        try:
            await self._repository.open_restic(Access.READ).run(
                "check", "--no-lock", f"--read-data{sample}"
            )
        except RuntimeFailedError as error:
            await self._repository.check_readable()
            self._is_full = True
            return error.message
        await self._repository.check_readable()
        return ""

    async def _find_damage(self) -> dict[str, str] | None:
        """Return the damaged backups with their reasons; None if that would need a repair."""
        repository, row = self._repository, self._repository.row
        ids = [entry.id for entry in row.entries]
        known = {entry.id: entry.damage for entry in row.entries if entry.damage}
        if await find_lost_key_files(repository.storage, row):
            await self._note(_CLOSED)
            if not self._may_write:
                return None
            await repository.restore_key_files()
        if (key := await self._repair.read_key()) is None:
            await self._note(_CLOSED)
            self._is_closed = True
            return dict.fromkeys(ids, _CLOSED)
        if row.is_dirty and self._may_write:
            await repository.remove_leftovers()  # What a killed job has half written is no damage.
        present = await repository.list_snapshots()
        if lost := [name[:12] for name in ids if name not in present and name not in known]:
            await self._note(f"the target lacks the backups {', '.join(lost[:5])}")
        # With a damaged snapshot, `restic check` fails whether or not anything else is wrong.
        failure = "" if known else await self._check()
        if not (known or lost or failure):
            return {}
        found = await self._find_cause(failure, set(present) - set(known))
        if not (self._may_write and self._is_full):
            return None if self._causes else known
        await self._repair.repair_files(key, found)  # It also finds files that were put back.
        return await self._repair.find_incomplete(ids)

    async def _find_cause(self, failure: str, snapshot_ids: set[str]) -> Findings:
        """Note the damage that the files prove; a `failure` of restic alone is no proof."""
        found = await self._repair.inspect_files(1 if self._is_full else SAMPLE_SHARE)
        if found.describe() and not self._is_full:
            found = await self._repair.inspect_files(1)
        if found.describe():
            await self._note(failure, found.describe())
            return found
        was_full, incomplete = self._is_full, await self._repair.find_incomplete(snapshot_ids)
        if any(entry.id in incomplete for entry in self._repository.row.entries):
            await self._note(failure, "the index is incomplete")
            return found if was_full else await self._repair.inspect_files(1)
        if failure and not incomplete:
            raise RuntimeFailedError(f"{failure}, although no file is lost or corrupt")
        return found

    def _apply(self, row: BackupSet, damaged: dict[str, str] | None) -> BackupSet:
        row = replace(row, verify_attempted_at=self._now, check_error="")
        if damaged is None:
            return replace(row, verify_error="; ".join((*self._causes, _READ_ONLY)))
        error = ""
        if self._causes or (
            damaged and (row.verify_error or set(damaged) - set(damage.list_damaged(row)))
        ):
            repaired = ["the repository was repaired"] if self._causes and not damaged else []
            error = "; ".join(
                (*self._causes, *repaired, damage.describe_damage(row, list(damaged)))
            )
        row = replace(row, verify_error=error, verified_at=0.0 if damaged else self._now)
        row = damage.mark_damage(row, damaged, self._now)
        row = damage.mark_verified(row, self._now, is_full=self._is_full)
        return replace(row, is_repaired=bool(error) and not self._is_closed)

    async def _copy_states(self, damaged: dict[str, str]) -> None:
        """Write the states again whose own files are lost; a sample has only the newest."""
        repository, row = self._repository, self._repository.row
        entries = [e for e in row.entries if row.id == CLUSTER_SET_ID and e.id not in damaged]
        for entry in entries if self._is_full else entries[-1:]:
            self._report(Progress(f"reading the state {entry.id[:12]}"))
            if await read_copy(repository.storage, entry, repository.keys.key) is None:
                state = await extract_state(repository.open_restic(Access.READ), entry.id)
                await repository.storage.write_file(f"{STATES}/{entry.id}", state)

    async def prepare_backup(self) -> None:
        """Make sure that a backup relies on nothing that is missing.

        restic trusts its index, so a repository that has shrunk is verified first.
        """
        repository, row = self._repository, self._repository.row
        is_unrepaired = bool(row.verify_error) and not row.is_repaired
        if is_unrepaired or (
            row.stored_bytes and await repository.measure_size() < row.stored_bytes
        ):
            await self.run(is_full=is_unrepaired)
        elif row.is_dirty and row.foreign is not None and not row.entries:
            # The set has no copy of the key before its first backup, and nothing verifies it.
            await repository.check_owner()
            self._is_closed = await self._repair.read_key() is None
        if self._is_closed:
            await repository.start_over()

    async def review_backup(self, snapshot_id: str) -> Callable[[BackupSet], BackupSet]:
        """Check the first backup after damage; return the change for what it has healed.

        Raises:
            RuntimeFailedError: it lacks data too.
        """
        row = self._repository.row
        if not row.verify_error:
            return lambda row: row
        ids = [entry.id for entry in row.entries if entry.damage]
        damaged = await self._repair.find_incomplete([snapshot_id, *ids])
        if snapshot_id in damaged:
            raise RuntimeFailedError("the new backup lacks data: run swarm backup-target verify")
        return lambda row: replace(
            damage.mark_damage(row, damaged, self._now), verify_error="", is_repaired=False
        )
