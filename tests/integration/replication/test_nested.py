"""Subvolumes that a container has created inside a replicated volume."""

import os
from pathlib import Path

import pytest

from proto.errors import ResourceExhaustedError
from tests.integration.replication.images import (
    MIB,
    SIZE_BYTES,
    digest,
    open_owner,
    open_standby,
    run,
    transfer,
    with_own_mounts,
)
from worker.files import kernel
from worker.replication.btrfs import syscalls
from worker.replication.image import BUILDING, LIVE, Image

pytestmark = pytest.mark.integration

FIRST, SECOND, THIRD, REPLACED = "sync.1.a", "sync.2.b", "sync.3.c", "replaced.4.d"


def create_nested(image):
    """Create a read-only subvolume with a writable one inside; return that."""
    (outer := image.data / "layers" / os.fsdecode(b"-odd \xff")).parent.mkdir()
    syscalls.create_subvolume(outer)
    syscalls.create_subvolume(inner := outer / "inner")
    (outer / "large").write_bytes(os.urandom(20 * MIB))
    (inner / "note").write_text("kept")
    (inner / "hard").hardlink_to(inner / "note")
    (inner / "soft").symlink_to("missing")
    os.mkfifo(inner / "pipe")
    os.setxattr(inner, "user.color", b"red")
    os.chown(inner, 1000, 1001)
    inner.chmod(0o2750)
    run("btrfs", "property", "set", outer, "ro", "true")
    return inner


@with_own_mounts
def test_standby_gets_nested_data_and_then_only_its_changes(tmp_path):
    """The first snapshot is a plain one, as an earlier version has taken it."""
    with open_owner(tmp_path) as owner, open_standby(tmp_path) as standby:
        inner = create_nested(owner)
        syscalls.create_snapshot(owner.root / LIVE, owner.root / FIRST)
        transfer(owner, standby, FIRST)
        assert digest(standby, FIRST) != digest(owner)
        assert owner.find_unchanged([FIRST]) == ""

        transfer(owner, standby, SECOND, FIRST)
        assert digest(standby, SECOND) == digest(owner)
        assert owner.find_unchanged([FIRST, SECOND]) == SECOND

        (inner / "note").write_text("changed")
        assert owner.find_unchanged([SECOND]) == ""
        (owner.data / "new").write_text("takes the inode number of a copy")
        assert transfer(owner, standby, THIRD, SECOND) < MIB
        assert digest(standby, THIRD) == digest(owner)
        assert owner.measure()[0] < 30 * MIB
        assert len(syscalls.list_nested(owner.root / LIVE)) == 2
        assert {path.name for path in owner.root.iterdir()} == {LIVE, FIRST, SECOND, THIRD}


@with_own_mounts
def test_flat_snapshot_is_exact_and_needs_no_cp(tmp_path, monkeypatch):
    """The Rust `cp` fails at this. A file without checksums cannot share its data with its copy."""
    (tmp_path / "cp").symlink_to("/bin/false")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    with open_owner(tmp_path) as owner:
        inner = create_nested(owner)
        (plain := inner / "plain").touch()
        run("chattr", "+C", plain)
        plain.write_bytes(os.urandom(MIB))
        owner.take_snapshot(FIRST)
        assert digest(owner, FIRST) == digest(owner)


@with_own_mounts
def test_restore_keeps_nested_data_in_the_replaced_state(tmp_path):
    """It can be restored from there, as plain directories."""
    with open_owner(tmp_path) as owner:
        owner.take_snapshot(FIRST)
        create_nested(owner)
        before = digest(owner)
        owner.begin_state(BUILDING, FIRST)
        owner.install_state(BUILDING, REPLACED)
        assert list(owner.data.iterdir()) == []
        assert Image(owner.directory).open(SIZE_BYTES, ()) == {FIRST, REPLACED}
        owner.begin_state(BUILDING, REPLACED)
        owner.install_state(BUILDING, SECOND)
        assert digest(owner) == before


@with_own_mounts
def test_state_that_an_earlier_restore_could_not_delete_becomes_a_snapshot(tmp_path):
    """Without room for that, the copy opens and keeps the data for later."""
    with open_owner(tmp_path) as owner:
        inner = create_nested(owner)
        for i in range(2000):
            (inner / str(i)).touch()
        before = digest(owner)
        syscalls.sync(owner.root)
        filler = owner.begin_state(BUILDING) / "filler"
        run("fallocate", "--length", str(owner.measure()[1] - 4 * MIB), filler)
        with pytest.raises(ResourceExhaustedError, match="raise its size"):
            owner.take_snapshot(FIRST)
        kernel.exchange_paths(str(owner.root / BUILDING), str(owner.root / LIVE))
        assert Image(owner.directory).open(SIZE_BYTES, ()) == set()

        owner.grow(2 * SIZE_BYTES)
        (kept,) = Image(owner.directory).open(SIZE_BYTES, ())
        assert kept.startswith("replaced.")
        assert digest(owner, kept) == before
        assert {path.name for path in owner.root.iterdir()} == {LIVE, kept}


@with_own_mounts
def test_more_subvolumes_than_the_kernel_lists_at_once(tmp_path):
    """It lists 255."""
    with open_owner(tmp_path) as owner:
        for i in range(300):
            syscalls.create_subvolume(owner.data / str(i))
        assert len(syscalls.list_nested(owner.root / LIVE)) == 300
        owner.delete(LIVE)
        assert not owner.has(LIVE)


@with_own_mounts
def test_link_in_place_of_a_subvolume_is_not_followed(tmp_path):
    """A task can rename directories while a snapshot is taken."""
    with open_owner(tmp_path) as owner:
        (owner.data / "link").symlink_to(owner.root)
        with pytest.raises(OSError, match="symbolic links"):
            syscalls.snapshot_nested(owner.data, Path("link", LIVE), owner.root / FIRST)
