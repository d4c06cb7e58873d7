"""Runs restic on a backup target, without a cluster."""

import asyncio
import os
from functools import partial

from manager.backups.targets.requestfilter import Access
from manager.controllers.backups.probe import probe_target
from manager.controllers.backups.target import Storage
from proto.objects import BackupTarget
from tests.support.sshd import HOME, USER
from worker.backups.restic import Restic

PASSWORD, REPOSITORY = "a password", "repositories/db"


def build_sftp_target(server, port=None):
    """Return a target that does not exist yet, by a path relative to the user's home."""
    port = port or server.port
    return BackupTarget(
        url=f"sftp://{USER}@127.0.0.1:{port}/~{HOME}/{os.urandom(4).hex()}/prod",
        ssh_key=server.key.read_text(),
        host_keys=server.format_known_hosts(port),
    )


def open_restic(storage, directory, access=Access.FULL):
    """Return restic's commands for the repository."""
    return Restic(
        directory, PASSWORD, partial(storage.connect, "db", access, partial(asyncio.sleep, 0))
    )


async def save(restic, data):
    """Back up some bytes, and return the beginning of the snapshot's ID."""

    async def feed(sink):
        sink.write(data)
        await sink.drain()

    return (await restic.save_stream(feed, lambda *_: None)).id


async def load(restic, snapshot):
    """Return the bytes of a snapshot."""
    found = []

    async def consume(output):
        found.append(await output.read())

    await restic.run("dump", "--no-lock", "--no-cache", snapshot, "/dump", consume=consume)
    return found[0]


async def run_life_cycle(target, directory, size=10 << 20):
    """Test a target, back up twice, repack what both share, restore it, and delete all."""
    storage = Storage(target)
    await probe_target(storage)
    full, appending, reading = (
        open_restic(storage, directory, a) for a in (Access.FULL, Access.APPEND, Access.READ)
    )
    await full.run("init")
    await save(appending, (kept := os.urandom(size)) + os.urandom(size // 2))
    old = await storage.list_files(f"{REPOSITORY}/snapshots")
    snapshot = await save(appending, kept)
    await storage.write_file("records/db.1", b"record")
    await storage.delete_files(f"{REPOSITORY}/snapshots", old)
    await full.run("prune", "--max-unused", "0")
    assert sum((await storage.list_sizes(REPOSITORY)).values()) < 1.01 * size
    assert await storage.list_files(f"{REPOSITORY}/locks") == []
    assert await storage.find_truncated(REPOSITORY) == ["config"]
    assert await load(reading, snapshot) == kept
    await storage.fetch_directory("records", directory / "records")
    assert (directory / "records/db.1").read_bytes() == b"record"
    await storage.delete_directory(REPOSITORY)
    assert await storage.list_sizes("") == {"records/db.1": 6}
