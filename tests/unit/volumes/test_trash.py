"""A node's trash on a real directory, and what gives way."""

import asyncio
from pathlib import Path

import pytest

from proto.clock import SystemClock
from proto.errors import ConflictError
from proto.objects import Mount, RemovalReason
from proto.volumes.shadowing import describe_shadowing
from proto.volumes.trash import TrashEntry
from proto.volumes.volumereports import VolumeOrders
from worker.trash import keeper
from worker.trash.choices import choose_for_room, choose_surplus
from worker.trash.store import Trash
from worker.volume.orders import store_orders
from worker.volume.store import VolumeStore

NAME = RemovalReason.NAME


@pytest.fixture
def volumes(tmp_path):
    """An empty store."""
    return VolumeStore(tmp_path)


def fill(volumes, name, size=10, **options):
    """Create a volume with one file."""
    Path(volumes.create(name, now=5.0, **options).mountpoint, "rows").write_bytes(b"x" * size)


def remove(volumes, name, **options):
    """Remove a volume by its name, and return its entry."""
    trash = Trash(volumes)
    trash.finish(entry := trash.put(name, NAME, **options))
    return entry


@pytest.mark.parametrize("name", ["db", "a-b-1", "n" * 255])
def test_restore_gives_back_the_same_volume(volumes, name):
    """The daemon's clean-up at its start leaves the trash alone."""
    fill(volumes, name, labels={"tier": "gold"}, collection="/Shared/shop")
    before = volumes.inspect(name)
    remove(volumes, name)
    assert (volumes.all(), volumes.has_rests()) == ([], False)
    volumes.sweep()
    (entry,) = (trash := Trash(volumes)).list_entries()
    trash.restore(entry, entry.name, entry.collection)
    assert (volumes.all(), trash.list_entries()) == ([before], [])
    assert Path(before.path, "rows").stat().st_size == 10


def test_restore_into_a_taken_name_changes_nothing(volumes):
    """Both volumes keep their files."""
    fill(volumes, "db", 1)
    entry = remove(volumes, "db")
    fill(volumes, "db", 2)
    with pytest.raises(ConflictError, match="--name"):
        Trash(volumes).restore(entry, "db", "/")
    Trash(volumes).restore(entry, "old", "/")
    assert [Path(volume.path, "rows").stat().st_size for volume in volumes.all()] == [2, 1]


def test_volume_with_a_damaged_record_is_kept_and_comes_back_usable(volumes):
    """Only an administrator sees it."""
    fill(volumes, "db", collection="/Shared/shop")
    (volumes.root / "db" / "volume.json").write_text("{")
    entry = remove(volumes, "db")
    Trash(volumes).restore(entry, entry.name, entry.collection)
    volume = volumes.inspect("db")
    assert (volume.collection, Path(volume.path, "rows").stat().st_size) == ("/", 10)


@pytest.mark.parametrize("case", ["purged", "empty", "preview", "off", "options"])
def test_skipped_volume_leaves_only_the_reason(volumes, case):
    """The options of a mount may hold a password."""
    options = (
        {"type": "cifs", "device": "//nas/a", "o": "password=hunter2"} if case == "options" else {}
    )
    fill(volumes, "db", options=options, collection="/Shared/pr-1")
    if case == "empty":
        (volumes.root / "db" / "_data" / "rows").unlink()
    previews = ("/Shared/pr-1",) if case == "preview" else ()
    store_orders(volumes, VolumeOrders(trash_seconds=60.0 * (case != "off"), previews=previews))
    remove(volumes, "db", is_purged=case == "purged")
    (entry,) = Trash(volumes).list_entries()
    assert (entry.name, entry.created_at, entry.reason, entry.is_kept) == ("db", 5.0, NAME, False)
    (record,) = volumes.root.glob("*/*")
    assert "hunter2" not in record.read_text()


def test_interrupted_purge_is_completed_and_never_restored(volumes):
    """The daemon has died after the rename."""
    fill(volumes, "db")
    Trash(volumes).give_up(remove(volumes, "db"))
    (entry,) = (trash := Trash(volumes)).list_entries()
    assert (entry.is_kept, trash.is_unfinished(entry)) == (False, True)
    trash.finish(entry)
    assert not trash.is_unfinished(entry)


def describe(key, removed_at, **fields):
    """Return an entry of ten bytes."""
    return TrashEntry(id=key, name=key, reason=NAME, removed_at=removed_at, size_bytes=10, **fields)


@pytest.mark.parametrize(
    ("missing", "expected"), [(0, ""), (10, "c"), (11, "ca"), (30, "cab"), (31, "")]
)
def test_request_takes_its_own_collection_first_and_nothing_in_vain(missing, expected):
    """The others go oldest first."""
    entries = [describe("b", 2), describe("a", 1), describe("c", 3, collection="/Shared/shop")]
    assert "".join(e.id for e in choose_for_room(entries, missing, "/Shared/shop")) == expected


def test_restarts_of_a_task_do_not_push_a_named_volume_out():
    """Anonymous volumes go first, although they are newer."""
    entries = [describe("db", 1), *(describe(key, 2, is_anonymous=True) for key in "ab")]
    assert [entry.id for entry in choose_surplus(entries, 2)] == ["a"]


async def test_room_is_made_by_measured_sizes_with_an_event(volumes, tmp_path, monkeypatch):
    """The disk has nothing to spare."""
    monkeypatch.setattr(keeper, "spare_bytes", lambda _directory: 0)
    for name, collection in (("theirs", "/"), ("ours", "/Shared/shop")):
        fill(volumes, name, 1 << 20, collection=collection)
        remove(volumes, name)
    events = []
    own = keeper.TrashKeeper(volumes, None, SystemClock(), lambda *event: events.append(event))
    await own.make_room(tmp_path, 3 << 20, "/Shared/shop")
    await own.make_room(tmp_path, 1 << 20, "/Shared/shop")
    assert [(action, entry.name, cause) for action, entry, cause in events] == [
        ("purge", "ours", "request")
    ]
    assert [entry.name for entry in await own.list_kept()] == ["theirs"]


async def test_volume_removed_under_a_clock_years_behind_survives_a_restart(volumes, monkeypatch):
    """Its stored time is then long past."""
    fill(volumes, "db")
    with monkeypatch.context() as patch:
        patch.setattr(SystemClock, "wall", lambda _: 1e9)
        remove(volumes, "db")
    own = keeper.TrashKeeper(volumes, None, SystemClock(), lambda *_: None)
    await own._expire(await own._list())
    assert [entry.name for entry in await own.list_kept()] == ["db"]


@pytest.mark.parametrize(
    ("mounts", "count"),
    [
        ([Mount(source="db", target="/var/lib/")], 1),
        ([Mount(source="db", target="/var/lib"), Mount(source="own", target="/var/lib/data/")], 0),
        ([Mount(source="db", target="/var"), Mount(type="tmpfs", target="/var/lib")], 0),
        ([Mount(source="db", target="/var/li")], 0),
        ([Mount(source="db", target="/var/lib", read_only=True)], 0),
    ],
)
def test_only_a_volume_directly_below_a_named_mount_gets_a_warning(mounts, count):
    """The image has a VOLUME at /var/lib/data."""
    assert len(list(describe_shadowing(mounts, ["/var/lib/data"]))) == count


@pytest.mark.parametrize(
    ("shortage", "spare", "is_pending", "left"),
    [
        (1 << 19, 1, False, {"new"}),
        (3 << 20, 1, False, {"old"}),
        (9 << 20, 1, False, {"old", "new"}),
        (1 << 19, 1, True, {"old", "new"}),
        (9 << 20, -1 << 19, True, {"new"}),
    ],
    ids=["oldest", "only the needed one", "in vain", "uploads first", "full"],
)
async def test_short_disk_takes_only_what_helps(  # noqa: PLR0917 -- a table
    volumes, monkeypatch, shortage, spare, is_pending, left
):
    """`old` has 1 MiB, and `new` 4 MiB."""
    for name, size in (("old", 1 << 20), ("new", 4 << 20)):
        fill(volumes, name, size)
        remove(volumes, name)
        await asyncio.sleep(0.002)
    monkeypatch.setattr(keeper, "measure_shortage", lambda _: shortage)
    monkeypatch.setattr(keeper, "spare_bytes", lambda _: spare)

    async def free_first():
        return 0, is_pending

    own = keeper.TrashKeeper(volumes, None, SystemClock(), lambda *_: None, free_first)
    await own._relieve_disks(await own.list_kept())
    assert {entry.name for entry in await own.list_kept()} == left
