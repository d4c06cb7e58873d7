"""What a node accepts of a task's archives, and when it seeds a volume."""

import gzip
import itertools
import os
import tarfile

import pytest

from proto.containers.archives import Archive
from proto.errors import InvalidError, RuntimeFailedError
from tests.support.taskarchives import FOLDER, link_to, open_archive, pack_entries, pack_folder
from worker.backups.swapping import write_receipt
from worker.runtime.api import ContainerMount
from worker.runtime.project.seeding import seed_volume
from worker.runtime.project.unpacking import Owner, unpack_archive
from worker.task import archives
from worker.volume.record import Volume

ME = Owner(os.getuid(), os.getgid())
SEED = pack_folder({"a": b"seed", "d": FOLDER, "d/b": b"seed"})
INVALID = {
    "parent": pack_folder({"../outside/x": b""}),
    "other top": pack_entries(("outside/x", b"")),
    "top link": pack_entries(("content", link_to("outside"))),
    "through a link": pack_folder({"l": link_to("../outside"), "l/x": b""}),
    "over a link": pack_entries(
        ("content", FOLDER), ("content/l", link_to("../outside/x")), ("content/l", b"")
    ),
    "hard link": pack_folder({"h": {"type": tarfile.LNKTYPE, "linkname": "outside"}}),
    "device": pack_folder({"d": {"type": tarfile.CHRTYPE}}),
    "nul": pack_folder({"é\0": b""}),
    "deep": pack_folder({"d/" * i + "d": FOLDER for i in range(201)}),
    "no top": pack_entries(("content/a", b"")),
    "empty": pack_entries(),
    "cut": SEED[:-4],
    "no gzip": b"sesame",
    "no tar": gzip.compress(b"sesame" * 200),
}


@pytest.mark.parametrize("case", INVALID)
def test_an_invalid_archive_writes_nothing_outside(tmp_path, case):
    """The error names the mount."""
    (tmp_path / "outside").mkdir()
    with pytest.raises(InvalidError, match='cannot unpack the files for "/app"'):
        unpack_archive(open_archive("/app", INVALID[case]), tmp_path / "0", ME)
    assert not list((tmp_path / "outside").iterdir())


def test_names_modes_and_links_are_kept(tmp_path):
    """Names need not be UTF-8, and times are those of the unpacking."""
    folder = "\udcff" + "é" * 100
    entries = {folder: FOLDER | {"mode": 0o3777}, f"{folder}/l": link_to("/missing")}
    unpack_archive(open_archive("/app", pack_folder(entries)), tmp_path / "0", ME)
    status = (tmp_path / "0" / folder).stat()
    assert (status.st_mode & 0o7777, status.st_mtime > 0) == (0o1777, True)
    assert str((tmp_path / "0" / folder / "l").readlink()) == "/missing"


@pytest.mark.parametrize(
    ("limit", "value"),
    [("ENTRIES_MAX", 3), ("UNPACKED_BYTES_MAX", 8), ("_STREAM_BYTES_MAX", 10240)],
)
def test_the_archives_of_a_task_share_the_limits(tmp_path, monkeypatch, limit, value):
    """The first one fits exactly."""
    monkeypatch.setattr(archives, limit, value)
    first, second = archives.open_archives([Archive("/a", ("p",))] * 2, {"p": SEED})
    unpack_archive(first, tmp_path / "0", ME)
    with pytest.raises(InvalidError, match=f"more than {value} "):
        unpack_archive(second, tmp_path / "1", ME)


@pytest.fixture
def volume(tmp_path):
    """An empty volume."""
    (tmp_path / "_data").mkdir()
    return tmp_path / "_data"


@pytest.fixture
def seed(volume, tmp_path):
    """Seeds the volume, and returns its files."""
    numbers = itertools.count()

    def run(packed=SEED, owner=ME, after_step=lambda _: None, **fields):
        mount = ContainerMount("bind", "/data", str(volume), seed_record=str(tmp_path), **fields)
        archive = open_archive("/data", packed, is_seed=True)
        seed_volume(archive, mount, tmp_path / str(next(numbers)), owner, after_step)
        return {path.name: path.read_text() for path in volume.rglob("*") if path.is_file()}

    return run


def test_a_volume_is_seeded_once(seed, volume):
    """What a task has deleted does not come back."""
    assert seed(pack_folder({"a": b"seed"})) == {"a": "seed"}
    (volume / "a").unlink()
    assert seed() == {}


def test_a_written_volume_is_not_seeded(seed, volume):
    """It needs no mark for that, as after a migration."""
    (volume / "own").write_text("data")
    assert seed() == {"own": "data"}


def test_a_restored_volume_is_not_seeded(seed, volume):
    """Its backup was empty."""
    write_receipt(Volume(name="data", mountpoint=str(volume)), "job")
    assert seed() == {}


@pytest.mark.parametrize("step", ["volume marked", "volume entry", "volume filled"])
def test_the_next_task_completes_an_interrupted_seed(seed, volume, step):
    """It replaces no file, and a task without the seed does not start on half of it."""

    def crash(done):
        if done == step:
            raise SystemExit

    with pytest.raises(SystemExit):
        seed(after_step=crash)
    with pytest.raises(RuntimeFailedError, match="was interrupted"):
        seed(b"")
    (volume / "a").write_text("own")
    assert seed() == {"a": "own", "b": "seed"}


def test_a_subpath_cannot_leave_the_volume(seed, tmp_path):
    """The link is part of the seed."""
    with pytest.raises(RuntimeFailedError, match="inside its volume"):
        seed(pack_folder({"l": link_to("..")}), subpath="l/new")
    assert not (tmp_path / "new").exists()


@pytest.mark.skipif(ME.uid != 0, reason="only root can give files to other users")
@pytest.mark.parametrize("packed", [SEED, b""], ids=["files", "empty"])
def test_a_volume_belongs_to_its_first_writer(seed, volume, packed):
    """A web server that only reads may start before the application, and so may root."""
    seed(packed, Owner(101, 101), read_only=True)
    seed(packed, Owner(0, 0))
    seed(packed, Owner(1000, 1000))
    seed(packed, Owner(2000, 2000))
    assert {path.stat().st_uid for path in (volume, *volume.rglob("*"))} == {1000}
