"""The space of a copy: holes, metadata and `fstrim`; and what btrfs cannot do."""

import os
import random

import pytest

from proto.errors import PreconditionError, ResourceExhaustedError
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
from worker.replication.btrfs import syscalls as btrfs
from worker.replication.btrfs.chunks import Step
from worker.replication.btrfs.extents import holds_exclusively
from worker.replication.btrfs.space import Space
from worker.replication.image import LIVE, Image
from worker.runtime.linux import syscalls
from worker.volume.store import DATA

pytestmark = [pytest.mark.integration, pytest.mark.long]

FIRST, SECOND = "sync.1.a", "sync.2.b"


def punch_hole(path, offset, length):
    """Free a part of a file."""
    run("fallocate", "--punch-hole", f"--offset={offset}", f"--length={length}", path)


def write_files(image, prefix, size_bytes, count=100_000):
    """Write files of one size."""
    for i in range(count):
        (image.data / f"{prefix}{i}").write_bytes(b"x" * size_bytes)


def thin_out(image):
    """Fill a copy, and delete three quarters of its files."""
    with pytest.raises(OSError, match="No space"):
        write_files(image, "large", MIB)
    btrfs.sync(image.root)
    for path in list(image.data.iterdir()):
        if int(path.name.removeprefix("large")) % 4:
            path.unlink()
    btrfs.sync(image.root)


def balance(image):
    """Take all steps that are due, each as a new daemon would; return them."""
    steps = []
    while step := Image(image.directory).space.balance():
        steps.append(step)
        assert len(steps) < 16
    return steps


def measure_reserved(image):
    """Return what an image takes of its disk."""
    return (image.directory / "image").stat().st_blocks * 512


@with_own_mounts
def test_punched_hole_takes_no_space_on_a_standby(tmp_path):
    """The zeros would not fit beside the former snapshot."""
    with open_owner(tmp_path) as owner, open_standby(tmp_path) as standby:
        (owner.data / "disk").write_bytes(b"x" * 150 * MIB)
        transfer(owner, standby, FIRST)
        punch_hole(owner.data / "disk", 0, 150 * MIB)
        transfer(owner, standby, SECOND, FIRST)
        assert digest(standby, SECOND) == digest(owner)
        assert (standby.root / SECOND / DATA / "disk").stat().st_blocks == 0


@with_own_mounts
def test_files_with_zeros_and_holes_stay_equal_while_the_owner_changes(tmp_path):
    """Random changes, also at the end of files and within sectors."""
    rng, parent = random.Random(1), ""
    with open_owner(tmp_path) as owner, open_standby(tmp_path) as standby:
        source, target = owner, standby
        for i in range(12):
            for _ in range(30):
                (path := source.data / str(rng.randrange(8))).touch()
                unit = rng.choice((4096, 3001))
                offset, length = unit * rng.randrange(60), unit * rng.randrange(1, 40)
                with path.open("r+b") as file:
                    file.seek(offset)
                    match rng.randrange(6):
                        case 0:
                            punch_hole(path, offset, length)
                        case 1:
                            file.truncate()
                        case 2:
                            os.posix_fallocate(file.fileno(), offset, length)
                        case 3:
                            run("cp", "--reflink=always", path, source.data / "clone")
                        case _:
                            file.write(rng.choice((bytes, rng.randbytes))(length))
            transfer(source, target, name := f"sync.{i}.a", parent)
            assert digest(target, name) == digest(source)
            if i % 2:
                source.delete(LIVE)
                target.begin_state(LIVE, name)
                source, target = target, source
            parent = name


@with_own_mounts
def test_new_copy_has_room_for_metadata(tmp_path):
    """It keeps that while it is mounted again and filled with data."""
    with open_owner(tmp_path) as owner:
        syscalls.unmount_all(str(owner.root))
        # The loop device keeps its lock while another program, such as udev, has it open.
        run("flock", "--timeout=60", owner.directory / "image", "true")
        owner.open(SIZE_BYTES, ())
        assert btrfs.measure_allocation(owner.root).metadata_bytes >= SIZE_BYTES // 10
        thin_out(owner)
        assert owner.measure()[1] > 100 * MIB


@with_own_mounts
def test_earlier_copy_whose_data_has_taken_all_chunks_recovers(tmp_path, monkeypatch):
    """It has only the metadata chunk of mkfs.btrfs, and no room for another."""
    monkeypatch.setattr(Space, "balance", lambda _: None)
    with open_owner(tmp_path) as owner:
        monkeypatch.undo()
        for i, mebibytes in enumerate([4] * 22 + [154]):
            with (owner.data / str(i)).open("wb") as file:
                os.posix_fallocate(file.fileno(), 0, mebibytes * MIB)
        for i in range(22):
            if i % 5:
                (owner.data / str(i)).unlink()
        btrfs.sync(owner.root)
        assert btrfs.measure_allocation(owner.root).unallocated_bytes <= 2 * MIB
        assert balance(owner)
        write_files(owner, "small", 1900, 3000)
        assert owner.measure()[1] > 20 * MIB


@with_own_mounts
def test_copy_that_was_full_gets_room_for_metadata_in_time(tmp_path):
    """That is no change of its state, and the next increment is small."""
    with open_owner(tmp_path) as owner, open_standby(tmp_path) as standby:
        thin_out(owner)
        transfer(owner, standby, FIRST)
        assert set(balance(owner)) == {Step.COMPACT_DATA}
        assert owner.find_unchanged([FIRST]) == FIRST
        assert transfer(owner, standby, SECOND, FIRST) < MIB
        write_files(owner, "small", 1900, 15_000)


@pytest.mark.parametrize("size_bytes", [SIZE_BYTES, SIZE_BYTES + 8 * MIB])
@with_own_mounts
def test_copy_without_room_for_metadata_recovers(tmp_path, size_bytes):
    """A balance alone fails by then. The copy may grow while it has a loan."""
    with open_owner(tmp_path) as owner:
        thin_out(owner)
        with pytest.raises(OSError, match="No space"):
            write_files(owner, "small", 1900)
        btrfs.sync(owner.root)
        before = digest(owner)
        assert owner.space.balance() == Step.BORROW
        owner.grow(size_bytes)
        assert owner.measure_size() == size_bytes
        assert Step.REPAY in balance(owner)
        assert (owner.directory / "image").stat().st_size == size_bytes

        syscalls.unmount_all(str(owner.root))
        run("btrfs", "check", owner.directory / "image")
        owner.open(size_bytes, ())
        assert digest(owner) == before
        write_files(owner, "more", 1900, 5000)


@with_own_mounts
def test_trimmed_image_is_reserved_again_once_its_disk_has_room(tmp_path):
    """The copy opens meanwhile."""
    run("mount", "-t", "tmpfs", "-o", "size=400M", "disk", tmp_path)
    with open_owner(tmp_path) as owner:
        write_files(owner, "kept", MIB, 3)
        before = digest(owner)
        assert owner.space.reserve() == 0
        run("fstrim", owner.root)
        assert measure_reserved(owner) < SIZE_BYTES / 2
        run("fallocate", "--length=200M", tmp_path / "other")
        (again := Image(owner.directory)).open(SIZE_BYTES, ())
        with pytest.raises(ResourceExhaustedError, match="not reserved"):
            again.space.reserve()
        (tmp_path / "other").unlink()
        assert again.space.reserve() > 0
        assert measure_reserved(owner) >= SIZE_BYTES
        assert digest(owner) == before


@with_own_mounts
def test_files_with_chattr_flags_arrive_without_them(tmp_path):
    """The manual says so. The flags block neither a transfer nor a deletion."""
    with open_owner(tmp_path) as owner, open_standby(tmp_path) as standby:
        (path := owner.data / "log").touch()
        run("chattr", "+C", path)
        path.write_bytes(b"x" * MIB)
        run("chattr", "+a", path)
        transfer(owner, standby, FIRST)
        assert digest(standby, FIRST) == digest(owner)
        assert set(run("lsattr", standby.root / FIRST / DATA / "log").split()[0]) == {"-"}
        owner.delete(LIVE)


@with_own_mounts
def test_kernel_without_small_sectors_is_named(tmp_path, monkeypatch):
    """An image without a file system stands for one that the kernel rejects."""
    (sizes := tmp_path / "sizes").write_text("16384\n")
    (tmp_path / "image").write_bytes(bytes(MIB))
    with pytest.raises(OSError, match="Invalid argument"):
        Image(tmp_path).open(SIZE_BYTES, ())
    monkeypatch.setattr("worker.replication.image._SECTOR_SIZES", sizes)
    with pytest.raises(PreconditionError, match="sectors of 4 KiB"):
        Image(tmp_path).open(SIZE_BYTES, ())


@with_own_mounts
def test_snapshot_holds_only_what_the_volume_has_replaced(tmp_path):
    """New files beside the old ones make it no larger."""
    with open_owner(tmp_path) as image:
        write_files(image, "table", MIB, 8)
        image.take_snapshot(FIRST)
        write_files(image, "new", MIB, 8)
        btrfs.sync(image.root)
        assert not holds_exclusively(image.root / FIRST, 1)
        write_files(image, "table", MIB, 4)
        btrfs.sync(image.root)
        assert holds_exclusively(image.root / FIRST, 4 * MIB)
        assert not holds_exclusively(image.root / FIRST, 4 * MIB + 1)
