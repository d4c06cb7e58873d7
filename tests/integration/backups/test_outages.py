"""A target that is away or has foreign files, and the spool of a pause; without a cluster."""

import asyncio
import contextlib
import os
from collections import Counter
from functools import partial

import pytest

from manager.backups.targets.requestfilter import Access
from manager.controllers.backups.backends import outages
from manager.controllers.backups.backends.s3 import S3Backend
from manager.controllers.backups.probe import try_backup
from manager.controllers.backups.target import Storage
from proto.errors import ProviderError, TargetAwayError
from proto.objects import BackupTarget
from tests.support.providers import DENIED, serve_bucket
from tests.support.targets import PASSWORD, REPOSITORY, load, open_restic, save
from worker.backups import spool
from worker.backups.activity import Activity
from worker.backups.restic import DIRECTORY, Restic

SLOW_DOWN = (503, "SlowDown")


@pytest.fixture
def bucket(monkeypatch):
    """A bucket, which is asked again at once."""
    monkeypatch.setattr(outages, "_PAUSE_SECONDS", 0.01)
    monkeypatch.setattr(outages, "_FIRST_PAUSE_SECONDS", 0.01)
    with serve_bucket() as mock:
        yield mock


async def test_outage_is_waited_for_and_shown_until_the_limit(bucket, monkeypatch):
    """A refusal is final, and so is each error once one request was given up."""
    async with (activity := Activity()).measure(), asyncio.timeout(120):
        storage = Storage(bucket.target, awaits_target=True)
        bucket.refuse = lambda *_: DENIED
        with pytest.raises(ProviderError, match="s3:PutObject"):
            await storage.write_file("file", b"content")
        bucket.refuse = lambda *_: not activity.obstacles and SLOW_DOWN
        await storage.write_file("file", b"content")
        assert (await storage.read_file("file"), activity.obstacles) == (b"content", {})
        bucket.refuse = lambda *_: SLOW_DOWN
        for limit in (0, 3600):
            monkeypatch.setattr(outages, "WAIT_SECONDS_MAX", limit)
            with pytest.raises(TargetAwayError, match="SlowDown"):
                await storage.list_files("")


async def test_job_does_not_go_on_after_an_outage_that_may_have_undone_its_writes(
    bucket, monkeypatch
):
    """A power cut does that to a server that cannot sync."""
    monkeypatch.setattr(S3Backend, "can_sync", lambda _: asyncio.sleep(0, False))
    await (storage := Storage(bucket.target, awaits_target=True)).write_file("file", b"content")
    bucket.refuse = lambda *_: SLOW_DOWN
    with pytest.raises(TargetAwayError):
        async with asyncio.timeout(120):
            await storage.read_file("file")


async def test_waiting_deletion_ends_with_the_leadership(bucket):
    """A former leader must not delete what its successor has begun to use."""

    async def confirm():
        bucket.refuse = lambda *_: None
        raise TimeoutError

    storage = Storage(bucket.target, awaits_target=True, confirm=confirm)
    bucket.objects["prod/file"], bucket.refuse = b"content", lambda *_: SLOW_DOWN
    with pytest.raises(TimeoutError):
        await storage.backend.delete("file")
    assert list(bucket.objects) == ["prod/file"]


async def test_trial_backup_leaves_nothing_and_names_what_fails(bucket):
    """This target takes the probe's files, but no index."""
    await try_backup(Storage(bucket.target))
    assert bucket.objects == {}
    bucket.refuse = lambda action, key: action == "s3:PutObject" and "/index/" in key and DENIED
    with pytest.raises(ProviderError, match=r"a test backup has failed: .* s3:PutObject"):
        await try_backup(Storage(bucket.target))
    assert bucket.objects == {}


async def test_listings_leave_out_the_files_of_other_programs(bucket, tmp_path):
    """A NAS adds folders, and a Mac files. They go only with the whole repository."""
    name = "ab" * 32
    own = {f"snapshots/{name}": 1, f"data/ab/{name}": 1, "config": 1}
    foreign = ("snapshots/@eaDir/a", f"data/ab/@eaDir/{name}", "locks/.DS_Store", "data/#recycle/a")
    for target in (bucket.target, BackupTarget(url=str(tmp_path))):
        storage = Storage(target)
        for path in (*own, *foreign):
            await storage.write_file(f"{REPOSITORY}/{path}", b"x")
        assert await storage.list_sizes(REPOSITORY) == own
        assert await storage.list_files(f"{REPOSITORY}/snapshots") == [name]
        await storage.delete_directory(REPOSITORY)
    assert (bucket.objects, list(tmp_path.glob("*/*"))) == ({}, [])


async def test_spool_needs_no_target_until_its_upload(bucket, tmp_path, monkeypatch):
    """Packs go first, and again after an error. Without room or a cache it needs the target."""
    storage, requests = Storage(bucket.target), []
    await open_restic(storage, tmp_path).run("init")
    await save(open_restic(storage, tmp_path, Access.APPEND), b"first")
    connect = partial(storage.connect, "db", Access.APPEND, partial(asyncio.sleep, 0))

    def note(action, key):
        requests.append((action, key))
        is_first_pack = "/data/" in key and Counter(requests)[action, key] == 1
        return action == "s3:PutObject" and is_first_pack and DENIED

    async def back_up(data, cache):
        """Return the folders of the requests before the upload, and of those in it."""
        async with contextlib.AsyncExitStack() as stack:
            held = spool.Spool(tmp_path / DIRECTORY, connect, stack)
            await held.prepare()
            restic = Restic(tmp_path, PASSWORD, held.connect)
            restic.cache, bucket.refuse = cache and restic.cache, note
            requests.clear()
            snapshot, count = await save(restic, data), len(requests)
            await held.upload()
        folders = [key.split("/")[3] for _, key in requests]
        assert await load(open_restic(storage, tmp_path, Access.READ), snapshot) == data
        return [list(dict.fromkeys(part)) for part in (folders[:count], folders[count:])]

    written = ["data", "index", "snapshots"]
    assert await back_up(os.urandom(20 << 20), True) == [[], written]
    with monkeypatch.context() as patch:
        patch.setattr(spool, "spare_bytes", lambda _: -1)
        assert await back_up(b"without room", True) == [written, []]
    assert await back_up(b"without a cache", None) == [["index"], written]
