"""Cuts the power of a backup target during and after backups and prunes.

After each cut the last recorded backup must restore without any repair, and all data must verify.
SWARM_CHECKOUT names another version of the code, to show that this can fail.
"""

import asyncio
import contextlib
import json
import os
import random
import socket
from functools import partial

import pytest

from manager.backups.targets.requestfilter import Access, RequestFilter
from proto.system.waiting import cancel_tasks, until_first
from tests.long.targetcuts.machine import Machine
from tests.support import needs
from tests.support.targets import PASSWORD, REPOSITORY, load, save
from worker.backups.restic import Restic, copy_stream

SEED, ROUNDS = int(os.environ.get("SWARM_SEED", "1")), int(os.environ.get("SWARM_ROUNDS", "1"))
SHARED_BYTES, NEW_BYTES = 4 << 20, 4 << 20
CHUNK_BYTES, WINDOW_BYTES = 512 << 10, 64
JOURNAL_SECONDS = 3
# The job, and the bytes that it sends or the number of the deletion before which the power fails.
# A backup deletes only its lock. A prune deletes two indexes, and then packs.
MOMENTS = {
    "after-prune": ("prune", {}),
    "prune-uploads": ("prune", {"sent": SHARED_BYTES // 8}),
    "prune-deletes-indexes": ("prune", {"deletions": 2}),
    "prune-deletes-packs": ("prune", {"deletions": 4}),
    "after-backup": ("backup", {}),
    "backup-uploads": ("backup", {"sent": NEW_BYTES // 2}),
    "backup-is-not-recorded": ("backup", {"deletions": 1}),
}


def draw_chunks(rng, size):
    """Return data that restic splits at known places, so that two backups surely share chunks.

    Each repository has a random hash function for that, but a window of zeros matches all of them.
    """
    count, end = size // CHUNK_BYTES, bytes(WINDOW_BYTES)
    return b"".join(rng.randbytes(CHUNK_BYTES - WINDOW_BYTES) + end for _ in range(count))


class Site:
    """Takes the steps of the leader's jobs, through the agent."""

    def __init__(self, machine, directory):
        self.machine, self._directory, self._rng = machine, directory, random.Random(SEED)
        self.limits, self.is_off = {}, True
        self._snapshot, self._content = "", draw_chunks(self._rng, SHARED_BYTES)

    @contextlib.asynccontextmanager
    async def _open(self, *call):
        source, sink = await asyncio.open_connection("127.0.0.1", self.machine.port)
        with contextlib.closing(sink):
            sink.write(json.dumps([self.machine.target, *call]).encode() + b"\n")
            yield source, sink

    async def _call(self, *call):
        async with self._open(*call) as (source, _):
            return json.loads(await source.read())

    async def _send(self, source, sink):
        requests, seen = RequestFilter(Access.FULL), {"sent": 0, "deletions": 0}
        while data := await source.read(1 << 16):
            for piece in requests.feed(data):
                seen["sent"] += len(piece.data)
                seen["deletions"] += piece.deletes
                if any(seen[name] >= limit for name, limit in self.limits.items()):
                    await self.cut_power()
                    return
                sink.write(piece.data)
            await sink.drain()

    async def _relay(self, own, access):
        source, sink = await asyncio.open_connection(sock=own)
        with contextlib.closing(sink):
            async with self._open("serve", access) as (responses, requests):
                await until_first(self._send(source, requests), copy_stream(responses, sink))

    @contextlib.asynccontextmanager
    async def _connect(self, access):
        client, own = socket.socketpair()
        with client:
            relaying = asyncio.create_task(self._relay(own, access))
            try:
                yield client
            finally:
                await cancel_tasks([relaying])

    def open_restic(self, access):
        """Return restic's commands."""
        return Restic(self._directory, PASSWORD, partial(self._connect, access))

    async def boot(self):
        """Start the VM, and wait until the target responds."""
        self.machine.start()
        async with asyncio.timeout(600):
            while self.is_off:
                await asyncio.sleep(1)
                with contextlib.suppress(OSError, ValueError):
                    await asyncio.wait_for(self._call("list_files", ""), 30)
                    self.limits, self.is_off = {}, False

    async def cut_power(self, seconds=JOURNAL_SECONDS):
        """Cut the power, by default when the journal has the last deletions."""
        await asyncio.sleep(seconds)
        self.machine.cut_power()
        self.is_off = True

    async def backup(self):
        """Keep a third of the data, so that the next prune has to repack it."""
        content = self._content[-SHARED_BYTES:] + draw_chunks(self._rng, NEW_BYTES + SHARED_BYTES)
        snapshot = await save(self.open_restic("APPEND"), content)
        await self._call("write_file", f"records/db.{snapshot}", snapshot)
        self._snapshot, self._content = snapshot, content

    async def prune(self):
        """Delete all but the last backup."""
        for folder in ("records", f"{REPOSITORY}/snapshots"):
            names = await self._call("list_files", folder)
            await self._call("delete_files", folder, [n for n in names if self._snapshot not in n])
        await self.open_restic("FULL").run("prune", "--max-unused", "0")

    async def verify(self):
        """Read everything, and then remove the locks of a job that was cut short."""
        assert await self._call("read_file", f"records/db.{self._snapshot}") == self._snapshot
        restic = self.open_restic("READ")
        assert await load(restic, self._snapshot) == self._content
        await restic.run("check", "--no-lock", "--read-data")
        locks = f"{REPOSITORY}/locks"
        await self._call("delete_files", locks, await self._call("list_files", locks))


async def interrupt(site, job):
    """Run a job until the power fails; restic would go on trying for minutes."""
    running = asyncio.create_task(job())
    while not (site.is_off or running.done()):
        await asyncio.wait([running], timeout=0.1)
    await cancel_tasks([running])
    assert site.is_off, f"the job has ended before the cut: {running}"


@pytest.mark.parametrize("kind", ["directory", "sftp"])
async def test_recorded_backup_survives_each_power_cut(kind, tmp_path):
    """Each job builds on what the cuts before it have left."""
    needs.root()
    site = Site(Machine(tmp_path, kind), tmp_path)
    try:
        await site.boot()
        await site.open_restic("FULL").run("init")
        await site.backup()
        for name, (job, limits) in list(MOMENTS.items()) * ROUNDS:
            if job == "prune":
                await site.backup()
            site.limits = limits
            if limits:
                await interrupt(site, getattr(site, job))
            else:
                await getattr(site, job)()
                await site.cut_power(JOURNAL_SECONDS if job == "prune" else 0)
            await site.boot()
            await site.verify()
            await site.prune()
            print(f"{kind}: survived the cut {name}", flush=True)
        await site.backup()
        await site.verify()
    finally:
        site.machine.cut_power()
