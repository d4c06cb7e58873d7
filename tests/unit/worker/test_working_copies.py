"""A working copy gets the project's edits, and loses nothing that a task has written."""

import os
import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proto.containers.archives import IGNORED, ONCE
from worker.files import copies
from worker.runtime.api import ArchiveEntry, ContainerArchive, ContainerMount
from worker.runtime.archives.delivering import deliver_files, merge_files
from worker.runtime.archives.unpacking import Owner


class CrashError(Exception):
    """The daemon has ended."""


def deliver(volume, files, *, roles=None, replaced=(), crashes=False, targets=(), starts=True):
    """Deliver texts by their paths; the path "" makes it a single file."""

    def extract(write):
        folders = {str(p) for name in files for p in Path(name).parents} - {"."}
        for name in () if "" in files else ("", *sorted(folders)):
            write(ArchiveEntry(name, "folder", 0o755))
        for name, text in sorted(files.items()):
            role = (roles or {}).get(name, "")
            write(ArchiveEntry(name, "file", 0o644, [memoryview(text.encode())], role=role))

    def step(_name):
        if crashes:
            raise CrashError

    archive = ContainerArchive("/m", b"", extract=extract, is_copy=True, replaced=replaced)
    mount = ContainerMount("bind", "/m", str(volume), "file" if "" in files else "folder")
    deliver_files(archive, mount, targets, Owner(os.getuid(), os.getgid()), step)
    if starts:
        merge_files(archive, mount, step)


def read(top):
    """Return the texts in a folder."""
    return {str(p.relative_to(top)): p.read_text() for p in top.rglob("*") if p.is_file()}


NAMES = st.sampled_from(["a", "b", "d/a", "d/e/a"])
EDITION = st.dictionaries(NAMES, st.sampled_from(["1", "22", ""]))
STEP = st.tuples(st.just("deliver"), EDITION, st.booleans()) | st.tuples(
    st.just("write"), NAMES, st.sampled_from(["task", None])
)


@settings(max_examples=60, deadline=None)
@given(EDITION, st.lists(STEP, max_size=6))
def test_a_copy_equals_a_three_way_merge_despite_crashes(first, steps):
    """A file follows the project while it is as it was delivered."""
    with tempfile.TemporaryDirectory() as name:
        volume, base, expected = Path(name), dict(first), dict(first)
        with pytest.raises(CrashError):
            deliver(volume, first, crashes=True)
        assert not copies.holds_data(name)
        deliver(volume, first)
        has_differed = False
        for kind, subject, option in steps:
            if kind == "write":
                (path := volume / "folder" / subject).parent.mkdir(parents=True, exist_ok=True)
                path.write_text(option) if option else path.unlink(missing_ok=True)
                expected[subject] = option
            else:
                try:
                    deliver(volume, subject, crashes=option)
                except CrashError:
                    deliver(volume, subject)
                same = (n for n in {*base, *subject} if expected.get(n) == base.get(n))
                expected |= {n: subject.get(n) for n in list(same)}
                base = subject
            expected = {n: text for n, text in expected.items() if text is not None}
            assert read(volume / "folder") == expected
            has_differed = has_differed or expected != base
            assert copies.holds_data(name) == has_differed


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
    deliver(volume, {"d/a": "2", "d/new": "2", "b": "2"}, replaced=("d",))
    deliver(volume, {})
    assert read(outside) == {"a": "1"}
    assert sorted(copies.describe_copy(str(volume)).created) == ["b", "d", "former"]
