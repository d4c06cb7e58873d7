"""A copy's file system after a power cut, for which a copy of the mounted image stands."""

import ctypes
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.integration.replication.images import open_owner, with_own_mounts
from tests.support import needs
from worker.replication.btrfs import syscalls as btrfs
from worker.replication.image import BUILDING, LIVE, Image
from worker.runtime.linux import syscalls

pytestmark = pytest.mark.integration

SIZE_BYTES = 256 << 20
SENT, NEXT = "sync.1.a", "sync.2.b"
OLD, NEW = b"old!" * 4096, b"new!" * 2048
_CLONE_NEWNS = 0x20000


def write_synced(path, data):
    """Overwrite a file's start, and wait for the disk."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_SYNC)
    os.write(descriptor, data)
    os.close(descriptor)


def cut_power(image, directory):
    """Return an opened copy with what is on the disk now."""
    directory.mkdir()
    # If udev scanned the old device after the unmount, Linux 6.1 would refuse the copy as outdated.
    if Path("/run/udev/control").exists():
        subprocess.run(["udevadm", "settle"], check=True)
    subprocess.run(["cp", "--sparse=always", image.directory / "image", directory], check=True)
    syscalls.unmount_all(str(image.root))
    (survivor := Image(directory)).open(SIZE_BYTES, ())
    return survivor


def check_power_cuts(directory):
    """Cut the power without a write since the snapshot, and then with one."""
    assert ctypes.CDLL(None).unshare(_CLONE_NEWNS) == 0
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    (image := Image(directory)).open(SIZE_BYTES, ())
    try:
        write_synced(image.begin_state(BUILDING) / "note", OLD)
        image.install_state(BUILDING)
        image.take_snapshot(SENT)
        btrfs.sync(image.root)
        image = cut_power(image, directory / "first")
        assert image.find_unchanged([SENT]) == SENT

        write_synced(image.root / LIVE / "note", NEW)
        image = cut_power(image, directory / "second")
        assert (image.root / LIVE / "note").read_bytes().startswith(NEW)
        assert image.find_unchanged([SENT]) == ""
        image.take_snapshot(NEXT)
        assert image.find_unchanged([SENT, NEXT]) == NEXT
        send = ("btrfs", "--quiet", "send", "-p", image.root / SENT, image.root / NEXT)
        assert NEW in subprocess.check_output(send)
    finally:
        syscalls.unmount_all(str(image.root))


def test_synced_write_counts_as_a_change_after_a_power_cut(tmp_path):
    """Otherwise it would be neither sent nor kept as unsent. A thread has the mounts."""
    needs.root()
    needs.program("btrfs")
    with ThreadPoolExecutor(1) as pool:
        pool.submit(check_power_cuts, tmp_path).result()


@with_own_mounts
def test_positive_result_is_an_error_only_for_a_resize_or_balance(tmp_path, monkeypatch):
    """Linux 6.12 returns 1 with the description of a subvolume."""
    with open_owner(tmp_path) as image:
        call = btrfs._libc.ioctl
        monkeypatch.setattr(btrfs._libc, "ioctl", lambda *arguments: call(*arguments) or 1)
        image.take_snapshot(SENT)
        assert image.find_unchanged([SENT]) == SENT
        with pytest.raises(OSError, match="busy"):
            btrfs.relocate_metadata(image.root)
