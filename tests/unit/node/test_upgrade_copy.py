"""The copy of the Raft directory from before an upgrade."""

import io
import itertools
import random
import tarfile
from pathlib import Path

import pytest

from node.managers.upgradecopy import KEPT_SECONDS, UpgradeCopies
from proto.errors import ResourceExhaustedError
from tests.support.simdisk import SimFiles

RAFT = Path("/raft")
COPY = RAFT / "level-20.tar"
CONTENT = {"1.wal": b"entries" * 100, "keys": b"k" * 512, "synced": b""}


def make_disk(seed=0):
    """Return a disk with a log, and its copies."""
    disk = SimFiles(random.Random(seed))
    disk.make_directory(RAFT)
    for name, data in {**CONTENT, "log.lock": b"7"}.items():
        disk.put(RAFT / name, data)
    return disk, UpgradeCopies(RAFT, disk)


def read_copy(disk):
    """Return the files in the archive."""
    with tarfile.open(fileobj=io.BytesIO(disk.content(COPY))) as archive:
        assert {member.mode for member in archive} == {0o600}
        return {member.name: archive.extractfile(member).read() for member in archive}


def test_power_loss_leaves_a_whole_copy_or_none():
    """At each step of the copy."""
    for step in itertools.count():
        disk, copies = make_disk(step)
        with disk.stopping_at(step):
            copies.save(20, may_replace=True)
        is_done = not disk.is_stopped
        disk.lose_power()
        if is_done or disk.exists(COPY):
            assert read_copy(disk) == CONTENT
        if is_done:
            break


def test_copy_is_renewed_only_by_a_log_that_is_known_to_be_old():
    """A full disk prevents the first copy, and with it the start; later it keeps the former one."""
    disk, copies = make_disk()
    disk.room_bytes = 0
    with pytest.raises(ResourceExhaustedError):
        copies.save(20, may_replace=False)
    disk.room_bytes = None
    copies.save(20, may_replace=False)
    disk.put(RAFT / "1.wal", b"newer")
    copies.save(20, may_replace=False)
    disk.room_bytes = 0
    copies.save(20, may_replace=True)
    assert read_copy(disk) == CONTENT
    disk.room_bytes = None
    copies.save(20, may_replace=True)
    assert read_copy(disk) == {**CONTENT, "1.wal": b"newer"}


def test_copy_stays_for_a_week_after_the_conversion():
    """However long the upgrade has taken, and whether or not the daemon restarts."""
    disk, copies = make_disk()
    copies.save(20, may_replace=True)
    month = 4 * KEPT_SECONDS
    assert all(copies.expire(20, now) for now in (0, month))
    assert copies.expire(21, month)
    assert UpgradeCopies(RAFT, disk).expire(21, month + KEPT_SECONDS - 1)
    assert not copies.expire(21, month + KEPT_SECONDS)
    assert set(disk.names(RAFT)) == {*CONTENT, "log.lock"}
