"""The client's stream and the node's staging, without a connection between them."""

import contextlib
import os
import stat
from types import SimpleNamespace

import pytest

from cli.commands.stacks.datafolder import LocalSurveyor
from cli.commands.stacks.upload import _check_unchanged, _encode_folder
from cli.errors import CommandError
from proto.errors import ConflictError, InvalidError
from proto.volumes.uploads import END, KEPT_SECONDS, Header, encode_header
from stack.project.data import Upload
from worker.runtime.api import ContainerMount
from worker.runtime.linux import procfs
from worker.runtime.mounts import rootfs
from worker.runtime.project.claims import claim_volumes
from worker.runtime.spec.users import ProcessUser
from worker.upload.staging import Staging, remove_abandoned
from worker.volume.record import Volume
from worker.volume.store import VolumeStore

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
FOLDER = stat.S_IFDIR | 0o755


class Site:
    """A laptop's folder and a node."""

    def __init__(self, path):
        self.path, self.folder = path, path / "data"
        self.folder.mkdir()
        self.volumes = VolumeStore(path / "node")
        self.staging = Staging(self.volumes, "v", "/")
        self.data = self.volumes.root / "v/_data"

    def plan(self):
        """Return the upload of the folder."""
        arguments = str(self.folder), frozenset()
        return Upload("./data", "v", *arguments, LocalSurveyor().survey(*arguments))

    def send(self, limit=None, stream=None, piece_bytes=7):
        """Send the stream or its start, and return its size."""
        attempt, files = self.staging.begin(1.0)
        bar = SimpleNamespace(advance=lambda _size: None)
        stream = (stream or b"".join(_encode_folder(self.plan(), files, bar)))[:limit]
        with contextlib.closing(self.staging.open_receiver(attempt, 1.0)) as receiver:
            receiver.write(stream[i : i + piece_bytes] for i in range(0, len(stream), piece_bytes))
            if limit is None:
                receiver.finish()
                self.staging.complete(attempt, 1.0)
        self.staging.release_contents(attempt, 1.0)
        self.staging.install(attempt, Volume(name="v", created_at=1.0))
        self.staging.discard()
        return len(stream)

    def start(self, uid, *, read_only=False, target="/x"):
        """Prepare the volume for a container, whose image has only /node and /data."""
        records = dict.fromkeys(("claim_record", "fill_record"), str(self.data.parent))
        mount = ContainerMount("bind", target, str(self.data), read_only=read_only, **records)
        with rootfs.opened(self.path, ".") as root:
            claim_volumes(root, [mount], ProcessUser(uid=uid, gid=uid))


@pytest.fixture
def site(tmp_path):
    """Both are empty."""
    return Site(tmp_path)


def test_tree_arrives_with_its_attributes(site):
    """The first writer gets the client's files, also after a reader."""
    (site.folder / "a/b").mkdir(parents=True)
    (odd := site.folder / os.fsdecode(b"a/\xff\n")).write_text("odd")
    (site.folder / "twin").hardlink_to(odd)
    (site.folder / "a/b/other").touch()
    (site.folder / "link").symlink_to("/etc")
    os.chown(site.folder / "a/b/other", 33, 34)
    odd.chmod(0o6751)
    (site.folder / "a").chmod(0o2750)
    site.send(piece_bytes=1)
    site.start(33, read_only=True)
    site.start(5, read_only=True)
    assert (site.data / "twin").stat().st_uid == 33
    site.start(70)
    site.start(71)
    for original in (site.folder, *site.folder.rglob("*")):
        old, new = original.lstat(), (site.data / original.relative_to(site.folder)).lstat()
        mode = old.st_mode & ~0o6000 if stat.S_ISREG(old.st_mode) else old.st_mode
        assert (new.st_mode, new.st_mtime_ns, new.st_nlink) == (mode, old.st_mtime_ns, old.st_nlink)
        assert (new.st_uid, new.st_gid) == ((33, 34) if original.name == "other" else (70, 70))
    assert ((site.data / "twin").read_text(), str((site.data / "link").readlink())) == (
        "odd",
        "/etc",
    )


@pytest.mark.parametrize("is_changed", [False, True])
def test_interrupted_upload_is_no_volume_and_resumes(site, is_changed):
    """A file that has changed is sent again, even with its former size and time."""
    (file := site.folder / "big").write_bytes(b"a" * 10_000)
    with pytest.raises(ConflictError, match="incomplete"):
        site.send(limit=9_000)
    site.volumes.sweep()
    assert not site.volumes.all()
    if is_changed:
        (other := site.path / "other").write_bytes(b"b" * 10_000)
        os.utime(other, ns=(file.stat().st_mtime_ns,) * 2)
        other.rename(file)
    assert (site.send() > 2_000) == is_changed
    assert (site.data / "big").read_bytes() == file.read_bytes()


def test_change_after_the_plan_is_noticed(site):
    """The copy would not be of one moment."""
    upload = site.plan()
    _check_unchanged(upload)
    (site.folder / "new").touch()
    with pytest.raises(CommandError, match="has changed during the upload"):
        _check_unchanged(upload)


def test_only_an_empty_volume_of_the_collection_is_filled(site):
    """It keeps its identity."""
    (site.folder / "a").write_text("first")
    volume = site.volumes.create("v", now=0.5)
    with pytest.raises(ConflictError, match="is taken"):
        Staging(site.volumes, "v", "/Shared").check_name()
    site.send()
    (site.folder / "a").write_text("second")
    with pytest.raises(ConflictError, match="has data"):
        site.send()
    assert ((site.data / "a").read_text(), site.volumes.inspect("v")) == ("first", volume)


@pytest.mark.parametrize(
    "headers",
    [
        [Header(1, b"..", FOLDER)],
        [Header(1, b"a/b", FOLDER)],
        [Header(0, b"again", FOLDER)],
        [Header(1, b"link", stat.S_IFLNK, link=b".."), Header(2, b"below", FOLDER)],
        [Header(1, b"device", stat.S_IFCHR)],
        [Header(1, b"file", stat.S_IFREG, stamp="../a")],
        [Header(1, b"file", stat.S_IFREG, stamp="aa", size=5, offset=5)],
    ],
)
def test_malformed_stream_is_rejected(site, headers):
    """It leaves no volume."""
    with pytest.raises(InvalidError):
        site.send(stream=b"".join(map(encode_header, [Header(0, b"", FOLDER), *headers])) + END)
    assert not site.volumes.all()


def test_attempt_ends_with_the_next_one_a_day_or_a_reboot(site, monkeypatch):
    """Nothing stays for ever."""
    first, second = (site.staging.begin(1.0)[0] for _ in range(2))
    with pytest.raises(ConflictError):
        site.staging.renew(first, 1.0)
    remove_abandoned(site.volumes, KEPT_SECONDS)
    site.staging.renew(second, 1.0)
    remove_abandoned(site.volumes, KEPT_SECONDS + 2)
    assert not list(site.volumes.root.glob("*/*"))
    site.staging.begin(1.0)
    monkeypatch.setattr(procfs, "boot_id", lambda: "another")
    remove_abandoned(site.volumes, 1.0)
    assert not list(site.volumes.root.glob("*/*"))


def test_new_volume_belongs_to_its_first_writer_unless_the_image_has_its_path(site):
    """One with content keeps its owner."""
    site.volumes.create("v", now=0.5)
    site.start(5, read_only=True)
    site.start(6, target="/data")
    (site.data / "file").touch()
    site.start(7)
    assert site.data.stat().st_uid == 0
    (site.data / "file").unlink()
    site.start(8)
    site.start(9)
    assert site.data.stat().st_uid == 8


def test_root_keeps_the_clients_files_only_until_another_user_writes(site):
    """What its entrypoint has given away stays with that user."""
    for name in ("own", "given"):
        (site.folder / name).touch()
    site.send()
    for uid, is_reader in ((33, True), (0, False), (33, True)):
        site.start(uid, read_only=is_reader)
    assert (site.data / "own").stat().st_uid == 0
    os.chown(site.data / "given", 999, 999)
    for uid in (70, 0, 71):
        site.start(uid)
    assert [(site.data / name).stat().st_uid for name in ("", "own", "given")] == [70, 70, 999]
