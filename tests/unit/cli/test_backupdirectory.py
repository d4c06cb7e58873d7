"""Scheduled backups: the newest has the images, and the state is saved even if they fail."""

import os
import signal
from types import SimpleNamespace

import pytest

from cli.commands.backups.backup import BACKUP
from cli.errors import CommandError, DaemonError
from cli.files import backupdirectory, backupfile
from cli.parsing.flags import Flags
from proto.volumes.backups import FRAME_LENGTH
from worker.diskspace import RESERVE_BYTES_MAX, RESERVE_PERCENT

STATE, IMAGES = b"state" * 10, b"i" * 5000


class Daemon:
    """Sends backups as the daemon does."""

    def __init__(self):
        self.images, self.omitted, self.error = [], None, None
        self.midway = lambda: None

    def get(self, _path, _query):
        """List the images."""
        return self.images

    def post(self, path, query):
        """Record that a backup was stored."""
        assert (path, query) == ("/backup/v1/confirm", {"scheduled": "1"})

    def stream(self, _method, _path, query, headers):
        """Yield a body."""
        assert headers
        if self.error:
            raise self.error
        if not query["images"]:
            self.omitted = query["omitted"]
            yield STATE
            return
        if int(query["room"]) < len(STATE + IMAGES):
            raise DaemonError(507, "they are too large")
        yield FRAME_LENGTH.pack(len(STATE)) + STATE
        self.midway()
        yield IMAGES


class Schedule:
    """Runs one backup a day, on a disk with `capacity` bytes for them."""

    def __init__(self, folder):
        self.directory, self.key = folder / "backups", folder / "key.pub"
        self.key.write_bytes(backupfile.new_key_pair()[1])
        self.daemon, self.day, self.capacity, self.warnings = Daemon(), 0, 100_000, []

    def spare_bytes(self, directory):
        """Return what is left of the capacity."""
        return self.capacity - sum(path.stat().st_size for path in directory.iterdir())

    def run(self, *, images=True):
        """Take a backup; return for each one, the newest first, whether it has images."""
        self.day += 1
        console = SimpleNamespace(
            engine=self.daemon, now=self.day * 86_400, line=len, warn=self.warnings.append
        )
        flags = Flags({"keep": 3, "images": images, "recipient": str(self.key)})
        BACKUP.run(console, flags, [str(self.directory)])
        return self.kept()

    def kept(self):
        """Check that each backup is complete, and return which ones have images."""
        found = []
        for path in backupdirectory.list_backups(self.directory):
            line, _, body = path.read_bytes().partition(b"\n")
            found.append(backupfile.read_header(line).has_images)
            assert body == (FRAME_LENGTH.pack(len(STATE)) + STATE + IMAGES if found[-1] else STATE)
            assert path.stat().st_mode & 0o777 == 0o600
        return found


@pytest.fixture
def schedule(tmp_path, monkeypatch):
    """An empty directory."""
    made = Schedule(tmp_path)
    monkeypatch.setattr(backupdirectory, "spare_bytes", made.spare_bytes)
    return made


def test_only_the_newest_backup_has_images(schedule):
    """Other files stay, except the partial file of a killed backup."""
    assert schedule.run() == [True]
    (schedule.directory / "mine").touch()
    (schedule.directory / f".{backupdirectory.backup_name(0)}.123").touch()
    assert [schedule.run() for _ in range(3)][-1] == [True, False, False]
    assert len(list(schedule.directory.iterdir())) == 4
    assert (schedule.directory / "mine").exists()
    assert schedule.warnings == []


def test_disk_with_room_for_one_copy_gets_the_new_images(schedule):
    """The older backup makes room."""
    schedule.capacity = 7000
    assert [schedule.run(), schedule.run()] == [[True], [True, False]]


def test_state_is_backed_up_if_the_images_do_not_fit(schedule):
    """The daemon learns why, and the older images stay."""
    schedule.run()
    schedule.capacity = 3000
    assert schedule.run() == [False, True]
    assert schedule.daemon.omitted == "they are too large"
    assert "they are too large" in schedule.warnings[0]
    assert schedule.run(images=False) == [False, False, True]
    assert schedule.daemon.omitted is None


def test_state_is_backed_up_if_the_disk_fills_or_the_unit_times_out(schedule):
    """No partial file is left."""
    schedule.daemon.midway = lambda: setattr(schedule, "capacity", 1000)
    assert schedule.run() == [False]
    assert "too little free space" in schedule.daemon.omitted
    schedule.capacity = 100_000
    schedule.daemon.midway = lambda: os.kill(os.getpid(), signal.SIGTERM)
    assert schedule.run() == [False, False]
    assert "timed out" in schedule.daemon.omitted
    assert len(list(schedule.directory.iterdir())) == 2


def test_failed_backup_changes_nothing(schedule):
    """Neither without a quorum, nor while another backup runs."""
    before = [schedule.run() for _ in range(3)][-1]
    with (
        backupdirectory.lock_directory(schedule.directory),
        pytest.raises(CommandError, match="another backup"),
    ):
        schedule.run()
    schedule.daemon.error = DaemonError(503, "no quorum")
    with pytest.raises(DaemonError, match="no quorum"):
        schedule.run()
    assert schedule.kept() == before


def test_last_copy_of_a_missing_image_stays(schedule):
    """The backups after the loss do not have it."""
    schedule.run()
    schedule.daemon.images = [{"Copies": [], "LastName": "shop:1", "Digest": "sha256:1"}]
    assert [schedule.run(), schedule.run()] == [[True, True], [True, False, True]]


def test_images_leave_room_for_builds():
    """The backups and the daemon's state are usually on one disk."""
    assert backupdirectory.FREE_PERCENT == 2 * RESERVE_PERCENT
    assert backupdirectory.FREE_BYTES_MAX == 2 * RESERVE_BYTES_MAX


def test_backups_from_the_future_displace_none(schedule):
    """Three real ones stay beside them."""
    schedule.day = 100
    schedule.run()
    schedule.run()
    schedule.day = 0
    assert [len(schedule.run()) for _ in range(4)] == [3, 4, 5, 5]
