"""A working copy gets the project's edits, and loses nothing that a task has written."""

import json
import os
from pathlib import Path

import pytest

from proto.containers.archives import IGNORED, KEPT, ONCE
from proto.errors import RuntimeFailedError
from proto.volumes.copies import digest_content
from worker.runtime.api import ArchiveEntry, ContainerArchive, ContainerMount
from worker.runtime.project import copies
from worker.runtime.project.delivering import deliver_files, merge_files
from worker.runtime.project.owners import Writer
from worker.runtime.project.unpacking import Owner

ME = Writer("web", Owner(os.getuid(), os.getgid()))
needs_root = pytest.mark.skipif(ME.user.uid != 0, reason="only root can give files to other users")


def deliver(volume, files, *, roles=None, replaced=(), version=1, writer=ME, **more):
    """Deliver texts by their paths; the path "" makes it a single file."""

    def extract(write):
        folders = {str(p) for name in files for p in Path(name).parents} - {"."}
        for name in () if "" in files else ("", *sorted(folders)):
            write(ArchiveEntry(name, "folder", 0o755))
        for name, text in sorted(files.items()):
            role = (roles or {}).get(name, "")
            write(ArchiveEntry(name, "file", 0o644, [memoryview(text.encode())], role=role))

    archive = ContainerArchive("/m", b"", extract=extract, is_copy=True, replaced=replaced)
    top = "file" if "" in files else "folder"
    mount = ContainerMount("bind", "/m", str(volume), top, more.get("read_only", False))
    deliver_files(archive, mount, more.get("targets", ()), writer.user, lambda _step: None)
    if more.get("starts", True):
        merge_files(archive, mount, {"secret": version}, writer)


def read(top):
    """Return the texts in a folder."""
    return {str(p.relative_to(top)): p.read_text() for p in top.rglob("*") if p.is_file()}


def test_a_task_that_is_only_prepared_changes_no_file(tmp_path):
    """Its predecessor runs on, and may never be replaced."""
    deliver(tmp_path, {"a": "1", "b": "1"})
    deliver(tmp_path, {"a": "2", "c": "2"}, starts=False)
    assert read(tmp_path / "folder") == {"a": "1", "b": "1", "c": "2"}


def test_a_file_becomes_a_folder_and_back(tmp_path):
    """Also one that git ignores."""
    for files in ({"a": "1"}, {"a/b/c": "2"}, {"a": "3"}):
        deliver(tmp_path, files, roles={"a": IGNORED})
        assert read(tmp_path / "folder") == files
    assert not copies.holds_data(str(tmp_path))


def test_what_is_no_data(tmp_path):
    """Owners, modes, times, empty folders and mount points."""
    deliver(tmp_path, {"a": "1"}, targets=["/m/x/secret"])
    (tmp_path / "folder/a").chmod(0o600)
    os.utime(tmp_path / "folder/a", (1, 1))
    (tmp_path / "folder/x").mkdir()
    (tmp_path / "folder/x/secret").touch()
    assert not copies.holds_data(str(tmp_path), is_exact=True)
    (tmp_path / "folder/x/installed").touch()
    assert copies.describe_copy(str(tmp_path)).created == ["x"]
    assert copies.holds_data(str(tmp_path))


def test_databases_come_once_and_ignored_files_stay(tmp_path):
    """Another clone of the project lacks both."""
    roles = {"app.db": ONCE, "photo": IGNORED}
    deliver(tmp_path, {"photo": "p"}, roles=roles)
    deliver(tmp_path, {"app.db": "1", "photo": "p"}, roles=roles)
    assert copies.holds_data(str(tmp_path))
    deliver(tmp_path, {"app.db": "2"}, roles=roles)
    deliver(tmp_path, {})
    assert read(tmp_path / "folder") == {"app.db": "1", "photo": "p"}


@pytest.mark.parametrize(("name", "place"), [("", "file"), ("a", "folder/a")])
def test_a_replaced_file_is_saved(tmp_path, name, place):
    """A single file keeps the inode that containers have mounted."""
    deliver(tmp_path, {name: "first"})
    (path := tmp_path / place).write_text("task")
    inode = path.stat().st_ino
    deliver(tmp_path, {name: "2"}, replaced=("",))
    assert (path.read_text(), list(read(tmp_path / "replaced").values())) == ("2", ["task"])
    assert name or path.stat().st_ino == inode


def test_a_folder_with_data_gives_way_to_a_file_only_on_request(tmp_path):
    """It is saved then."""
    deliver(tmp_path, {"d/a": "1"})
    (tmp_path / "folder/d/own").write_text("task")
    deliver(tmp_path, {"d": "2"}, starts=False)
    assert read(tmp_path / "folder") == {"d/a": "1", "d/own": "task"}
    deliver(tmp_path, {"d": "2"}, replaced=("d",))
    assert read(tmp_path / "folder") == {"d": "2"}
    assert list(read(tmp_path / "replaced").values()) == ["task"]


def test_no_link_of_a_task_is_followed(tmp_path):
    """It stays, and counts as a change."""
    (volume := tmp_path / "volume").mkdir()
    (outside := tmp_path / "outside").mkdir()
    (outside / "a").write_text("1")
    deliver(volume, {"d/a": "1", "b": "1"})
    (volume / "folder/d").rename(volume / "folder/former")
    (volume / "folder/d").symlink_to(outside)
    (volume / "folder/b").unlink()
    (volume / "folder/b").symlink_to(outside / "a")
    deliver(volume, {"d/a": "2", "d/new": "2", "b": "2"})
    deliver(volume, {})
    assert sorted(copies.describe_copy(str(volume)).created) == ["b", "d", "former"]
    deliver(volume, {"d/a": "2", "b": "2"}, replaced=("",))
    assert read(volume / "folder") == {"b": "2", "d/a": "2", "former/a": "1"}
    assert read(outside) == {"a": "1"}


def test_a_conflict_stops_an_edit_until_the_user_chooses(tmp_path):
    """The choice can be changed later, since only what has arrived is on record."""
    deliver(tmp_path, {"ini": "1", "code": "1"})
    (tmp_path / "folder/ini").write_text("task")
    edit = {"ini": "2", "code": "2"}
    for _ in range(2):
        with pytest.raises(RuntimeFailedError, match="have changed /m/ini, so the edit cannot"):
            deliver(tmp_path, edit, version=2)
        assert read(tmp_path / "folder") == {"ini": "task", "code": "1"}
    deliver(tmp_path, edit, roles={"ini": KEPT}, version=3)
    assert read(tmp_path / "folder") == {"ini": "task", "code": "2"}
    deliver(tmp_path, edit, replaced=("ini",), version=2)
    assert read(tmp_path / "folder") == edit


def test_no_conflict_stops_a_rollback_or_a_restored_copy(tmp_path):
    """The task's version stays. This copy has never had the earlier files."""
    deliver(tmp_path, {"ini": "2", "code": "2"}, version=2)
    (tmp_path / "folder/ini").write_text("task")
    deliver(tmp_path, {"ini": "1", "code": "1"}, version=1)
    assert read(tmp_path / "folder") == {"ini": "task", "code": "1"}
    (tmp_path / "folder").rename(tmp_path / "former")
    (tmp_path / "former").copy(tmp_path / "folder")
    deliver(tmp_path, {"ini": "3", "code": "3"}, version=3)
    assert read(tmp_path / "folder") == {"ini": "task", "code": "3"}


def test_a_file_with_a_databases_log_beside_it_stays(tmp_path):
    """Its rows are in that log until the next checkpoint."""
    deliver(tmp_path, {"geo": "1"})
    (tmp_path / "folder/geo-wal").write_text("rows")
    deliver(tmp_path, {"geo": "2"})
    deliver(tmp_path, {})
    assert read(tmp_path / "folder") == {"geo": "1", "geo-wal": "rows"}


def test_the_manifest_of_the_last_release_opens(tmp_path):
    """It has recorded an edit that never arrived, which `replace` now delivers."""
    (tmp_path / "folder").mkdir()
    for name, text in (("a", "1"), ("ini", "task")):
        (tmp_path / "folder" / name).write_text(text)
    files = {"a": [digest_content([b"1"]), 0o644, 1, 0, False]}
    files["ini"] = [digest_content([b"2"]), 0o644, -1, 0, False]
    stored = {"files": files, "folders": [""], "mount_points": [], "reader": None}
    (tmp_path / "folder.json").write_text(json.dumps(stored))
    deliver(tmp_path, {"a": "1", "ini": "2"})
    assert read(tmp_path / "folder") == {"a": "1", "ini": "task"}
    deliver(tmp_path, {"a": "2", "ini": "2"}, replaced=("ini",), version=2)
    assert read(tmp_path / "folder") == {"a": "2", "ini": "2"}


def _list_owners(volume):
    return {path.stat().st_uid for path in (volume / "folder", *(volume / "folder").rglob("*"))}


@needs_root
def test_the_files_go_to_the_first_writer_that_is_not_root(tmp_path):
    """Neither root nor a further service takes them away."""
    for service, uid, expected in (("proxy", 101, 101), ("setup", 0, 0), ("app", 7, 7)):
        writer = Writer(service, Owner(uid, uid))
        deliver(tmp_path, {"d/a": "1"}, writer=writer, read_only=service == "proxy")
        assert _list_owners(tmp_path) == {expected}
    for service, uid in (("setup", 0), ("other", 8), ("other", 9)):
        deliver(tmp_path, {"d/a": "1"}, writer=Writer(service, Owner(uid, uid)))
        assert _list_owners(tmp_path) == {7}


@needs_root
def test_the_files_follow_a_services_user_when_it_starts(tmp_path):
    """So does what it has written. Until then its predecessor needs them."""
    deliver(tmp_path, {"a": "1"}, writer=Writer("app", Owner(7, 7)))
    (tmp_path / "folder/upload").touch()
    os.chown(tmp_path / "folder/upload", 7, 7)
    for starts, expected in ((False, 7), (True, 8)):
        deliver(tmp_path, {"a": "1"}, writer=Writer("app", Owner(8, 8)), starts=starts)
        assert _list_owners(tmp_path) == {expected}


@needs_root
@pytest.mark.parametrize(("has_data", "expected"), [(False, 1000), (True, 101)])
def test_a_system_user_that_has_not_written_gives_way(tmp_path, has_data, expected):
    """A web server often mounts a folder without `:ro`, and starts before the application."""
    for service, uid in (("proxy", 101), ("app", 1000), ("proxy", 101)):
        deliver(tmp_path, {"a": "1"}, writer=Writer(service, Owner(uid, uid)))
        if has_data:
            (tmp_path / "folder/a").write_text("task")
    assert _list_owners(tmp_path) == {expected}


def test_a_file_that_is_a_mount_point_keeps_its_inode(tmp_path):
    """A container has it mounted before the edit arrives."""
    deliver(tmp_path, {"d/a": "1"}, targets=["/m/d/a"])
    with (tmp_path / "folder/d/a").open() as mounted:
        deliver(tmp_path, {"d/a": "2"}, version=2)
        assert mounted.read() == "2"


def test_an_edit_that_a_reader_has_delivered_is_judged_again_by_the_writer(tmp_path):
    """The former writer may stop later. What the new one writes is no conflict."""
    deliver(tmp_path, {"ini": "1", "code": "1"})
    deliver(tmp_path, edit := {"ini": "2", "code": "2"}, version=2, read_only=True)
    (tmp_path / "folder/ini").write_text("saved")
    with pytest.raises(RuntimeFailedError, match="have changed /m/ini,"):
        deliver(tmp_path, edit, version=2)
    deliver(tmp_path, edit, version=2, read_only=True)
    deliver(tmp_path, {"ini": "1", "code": "1"})
    assert read(tmp_path / "folder") == {"ini": "saved", "code": "1"}
    assert copies.describe_copy(str(tmp_path)).files["ini"] == digest_content([b"1"])
    for read_only in (True, False):
        deliver(tmp_path, edit := {"ini": "1", "code": "3"}, version=3, read_only=read_only)
    (tmp_path / "folder/code").write_text("task")
    deliver(tmp_path, edit, version=3)
    assert read(tmp_path / "folder") == {"ini": "saved", "code": "task"}
