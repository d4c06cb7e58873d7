"""A clone of a tree has all that the original has, and nothing else."""

import asyncio
import os
import stat
import struct

import pytest

from worker.files import tree
from worker.files.cloning import clone_tree
from worker.replication.trees import digest_tree

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="owners and devices need root")
# The owner, the user 5, the group, the mask and the others. Source: linux/posix_acl_xattr.h.
ENTRIES = ((1, 7, -1), (2, 7, 5), (4, 5, -1), (16, 7, -1), (32, 0, -1))
ACL = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in ENTRIES)


@pytest.fixture
def original(tmp_path):
    """An empty directory, next to one whose default ACL nothing may inherit."""
    (tmp_path / "original").mkdir()
    os.setxattr(tmp_path, "system.posix_acl_default", ACL)
    (tmp_path / "copy").mkdir()
    return tmp_path / "original"


def clone(original, before_entry=lambda: None):
    """Return the clone of a directory."""
    copy = original.with_name("copy")
    descriptors = [os.open(path, tree.DIRECTORY_FLAGS) for path in (original, copy)]
    try:
        clone_tree(*descriptors, before_entry)
    finally:
        for descriptor in descriptors:
            os.close(descriptor)
    return copy


def test_every_kind_of_entry_keeps_its_attributes(original):
    """Links are not followed, and holes take no space."""
    (inner := original / os.fsdecode(b"-odd \xff") / "inner").mkdir(parents=True)
    (inner / "program").write_text("kept")
    (inner / "empty").touch()
    (original / "hard").hardlink_to(inner / "program")
    (original / "soft").symlink_to("/etc")
    with (original / "sparse").open("wb") as file:
        file.seek(1 << 26)
        file.write(b"end")
    os.mkfifo(inner / "pipe")
    os.mknod(inner / "device", stat.S_IFCHR | 0o640, os.makedev(1, 3))
    os.mknod(inner / "socket", stat.S_IFSOCK | 0o660)
    for path in (original, *original.iterdir(), *inner.iterdir()):
        os.chown(path, 1000, 1001, follow_symlinks=False)
        os.setxattr(path, "trusted.color", b"red", follow_symlinks=False)
    (inner / "program").chmod(0o6750)
    os.setxattr(inner, "system.posix_acl_default", ACL)

    copy = clone(original)
    assert asyncio.run(digest_tree(copy)) == asyncio.run(digest_tree(original))
    assert (copy / inner.relative_to(original) / "socket").is_socket()
    assert (copy / "sparse").stat().st_blocks < 1000


def test_a_tree_may_be_deeper_than_a_path_is_long(original):
    """A container can create one."""
    top = os.open(original, tree.DIRECTORY_FLAGS)
    with tree.Cursor(top) as cursor:
        os.close(top)
        for _ in range(100):
            os.mkdir("d" * 100, dir_fd=cursor.fd)
            cursor.enter("d" * 100)
        os.symlink("bottom", "link", dir_fd=cursor.fd)
    top = os.open(clone(original), tree.DIRECTORY_FLAGS)
    with tree.Cursor(top) as cursor:
        os.close(top)
        for _ in range(100):
            cursor.enter("d" * 100)
        assert os.readlink("link", dir_fd=cursor.fd) == "bottom"


def test_the_caller_can_end_the_copy(original):
    """That is how it limits the time."""
    (original / "file").touch()

    def give_up():
        raise TimeoutError

    with pytest.raises(TimeoutError):
        clone(original, give_up)
    assert list(original.with_name("copy").iterdir()) == []
