"""Carries out the backups of several volumes as one order, so that they share a moment.

Each volume keeps its own job, repository and result. If one fails, the others still count.
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator, Sequence
from functools import partial
from typing import override

import structlog
from msgspec.structs import replace

from manager.backups import jobs
from manager.backups.targets.requestfilter import Access
from manager.backups.targets.space import FULL_ADVICE
from manager.controllers.backups.orders import TEXT_CHARACTERS_MAX, send_order
from manager.controllers.backups.repository import Repository, require_set
from manager.controllers.backups.work import Work
from manager.controllers.context import Context
from proto.channel.messages import Failed
from proto.errors import NotLeaderError, RuntimeFailedError, SwarmError, reason_of
from proto.objects import BackupJob, Node
from proto.objects.backups import BACKUP
from proto.text import printable
from worker.backups import messages as m

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class JointBackup(Work):
    """Backup jobs of one node that run as one, and share their progress."""

    def __init__(self, context: Context, gathered: Sequence[BackupJob]) -> None:
        """Prepare the jobs that `jobs.gather_jobs` has returned."""
        super().__init__(context, gathered[0])
        self.jobs = tuple(gathered)
        # All three are by the volume's name.
        self._members: dict[str, BackupJob] = {}
        self._repositories: dict[str, Repository] = {}
        self._errors: dict[str, str] = {}
        self._pruned: set[str] = set()

    @override
    async def run(self) -> None:
        """Do the jobs, and record the result of each.

        Raises:
            SwarmError: all that are still open have failed.
        """
        jobs.require_target(self._store.view(), BACKUP)
        node = self._require_node(require_set(self._store.view(), self.job.set_id).node_id)
        inventory = await self._ask_node(node)
        view, started = self._store.view(), self._context.clock.wall()
        # Labels may have changed. A job that no longer belongs here stays open, and runs next.
        self._members = jobs.select_members(view, self.jobs)
        if len(self._members) <= 1:
            self.jobs = (self.job,)
            await super().run()
            return
        self.jobs = tuple(self._members.values())
        orders = {}
        for name, job in self._members.items():
            with self._note_error(name):
                repository = self._repositories[name] = Repository(self._context, job.set_id)
                orders[name] = await self._prepare_order(job, repository, inventory)
        wanted = [name for name, job in self._members.items() if jobs.is_wanted(view, job, started)]
        order = m.TakeBackups(tuple(orders.values()), tuple(wanted or orders))
        snapshots = await self._take_snapshots(node, order, started) if orders else {}
        if await self._make_room_for_failed():
            return  # All jobs stay open, and run again to share a moment.
        # A job that a user waits for ends last, so that it can report on the others.
        for name in sorted(snapshots, key=lambda name: self._members[name].is_manual):
            with self._note_error(name):
                await self._record(orders[name], snapshots)
        await self._make_room_for_failed()
        await self._end_rest()

    async def _make_room_for_failed(self) -> bool:
        """Prune the backups of the volumes that have not fitted; tell whether that has helped."""
        has_room = False
        for name, repository in self._repositories.items():
            is_full = name in self._errors and repository.storage.backend.may_be_full
            if is_full and name not in self._pruned:
                self._pruned.add(name)
                self._errors[name] += f"; {FULL_ADVICE}"
                has_room |= await self._make_room(repository)
        return has_room

    @contextlib.contextmanager
    def _note_error(self, name: str) -> Iterator[None]:
        """Let an error fail only one volume's job; `_end_rest` records it."""
        try:
            yield
        except NotLeaderError:
            raise
        except (SwarmError, OSError) as error:
            self._errors.setdefault(name, reason_of(error))

    async def _take_snapshots(
        self, node: Node, order: m.TakeBackups, started: float
    ) -> dict[str, m.Snapshot]:
        helps = {
            part.name: self._assist(self._repositories[part.name], node, Access.APPEND)
            for part in order.orders
        }

        async def serve(name: str, client: socket.socket) -> None:
            with self._note_error(name):
                await helps[name].serve(client)

        by_volume = {name: partial(serve, name) for name in helps}
        assistance = next(iter(helps.values()))._replace(serve_by_volume=by_volume)
        result = await send_order(self._links, node, order, m.Snapshots, assistance)
        taken_at, snapshots = self._limit_time(result.taken_at, started), {}
        for name in helps:
            found = result.results.get(name)
            if isinstance(found, Failed):
                message = printable(found.message, TEXT_CHARACTERS_MAX)
                causes = (self._repositories[name].storage.last_error, message)
                self._errors.setdefault(name, "; ".join(filter(None, causes)))
            elif found is None and name in order.wanted:
                raise RuntimeFailedError(f"node {node.name} has sent no result for volume {name}")
            elif found is not None and name not in self._errors:
                snapshots[name] = replace(found, taken_at=taken_at)
        return snapshots

    async def _record(self, order: m.TakeBackup, snapshots: dict[str, m.Snapshot]) -> None:
        name = order.name
        problems = {key: found.flaw for key, found in snapshots.items() if found.flaw}
        problems |= self._errors
        note = f", together with {', '.join(sorted(self._members.keys() - {name}))}"
        if problems:
            reason = printable(problems[min(problems)], TEXT_CHARACTERS_MAX)
            note = f" was made, but without {', '.join(sorted(problems))}: {reason}"
        await self._record_backup(
            *(self._members[name], self._repositories[name], order.method, snapshots[name]),
            note=note,
            is_partial=bool(problems),
        )

    async def _end_rest(self) -> None:
        """End the jobs that have made no backup; those that have are not open any more."""
        skipped = f"skipped, since the backup of {', '.join(sorted(self._errors))} has failed"
        for name, job in self._members.items():
            if error := self._errors.get(name):
                log.warning("backup_job_failed", kind=BACKUP, set=job.title, error=error)
                end = partial(jobs.record_failure, job_id=job.id, error=error)
            else:
                end = partial(jobs.end_job, job_id=job.id, message=skipped, is_failed=True)
            await self._store.update(end)
