"""Which of a project's files are writable, and which of them a copy with data gets."""

import os
import subprocess

import pytest
from msgspec.structs import replace

from cli.commands.stacks.folder import LocalFolder
from proto.deployments.projects import CopyState, WireStoredProject
from proto.volumes.copies import digest_content, find_family
from stack.project.archive import Entry
from stack.project.editing import plan_edits
from stack.project.texts import TextFolder
from tests.unit.stack.test_project import plan, remember, unpack


@pytest.mark.parametrize(
    ("mount", "setup", "subpath"),
    [
        ("./a.conf:/a.conf", "echo x > a.conf", "file"),
        ("./a.conf:/a.conf:ro", "echo x > a.conf", ""),
        ("./addons:/x", "", "folder"),
        ("./addons:/x", "mkdir addons", "folder"),
        ("./.env:/x", "echo x > .env", ""),
        ("./a.pem:/x", "echo '-----BEGIN EC PRIVATE KEY-----' > a.pem", ""),
        ("./a.pem:/x", "echo '-----BEGIN CERTIFICATE-----' > a.pem", "file"),
    ],
)
def test_the_mode_decides(tmp_path, mount, setup, subpath):
    """Only variables and keys stay in memory."""
    (found,) = plan(tmp_path, mount, setup=setup).mounts
    assert (found.kind, found.subpath, bool(found.volume)) == ("files", subpath, bool(subpath))


def test_files_of_an_earlier_release_stay_as_they_are(tmp_path):
    """Byte for byte, whoever owns them, until the file asks."""
    stored = WireStoredProject(read_only_mounts=["./site"])
    first = plan(tmp_path, "./site:/x", setup="mkdir site; echo x > site/a", stored=stored)
    if not os.geteuid():
        os.chown(tmp_path / "site/a", 33, 33)
    stored = replace(remember(first), read_only_mounts=["./site"])
    assert plan(tmp_path, "./site:/x", stored=stored).manifest == first.manifest
    asked = plan(tmp_path, "./site:/x", stored=stored, overrides={"./site": "writable"})
    assert asked.mounts[0].volume


def test_a_paste_or_a_silent_node_keeps_the_files_and_their_keys(tmp_path):
    """The services are the same as before."""
    setup = "mkdir site; echo x > site/a; echo k > site/a.key; echo e > site/.env"
    first = plan(tmp_path, "./site:/x", setup=setup)
    assert (unpack(first)["/a.key"].size, "left out: .env" in first.warnings[0]) == (0, True)
    stored = remember(first)
    pasted = plan(tmp_path, "./site:/x", stored=stored, folder=TextFolder({}))
    stored = replace(stored, copies={find_family(first.mounts[0].volume): CopyState()})
    silent = plan(tmp_path, "./site:/x", stored=stored, setup="echo y > site/a")
    assert pasted.manifest["services"] == silent.manifest["services"] == first.manifest["services"]
    assert "NOT delivered" in silent.warnings[-1]


@pytest.mark.parametrize(
    ("ignored", "left_out"),
    [(None, ["app.db", "wal/2"]), ({"wal/2"}, ["app.db", "wal/2"]), (set(), ["app.db"])],
)
def test_the_laptops_data_stays_there(ignored, left_out):
    """A new file arrives where tasks write only if git has it."""
    folders = [Entry(name, 0o40755) for name in ("", "lib", "wal")]
    files = [Entry(name, 0o100644, 1) for name in ("app.db", "lib/a", "lib/new", "same", "wal/2")]
    first, second, own = (digest_content([text]) for text in (b"1", b"2", b"x"))
    delivered, changed = {"lib/a": first, "same": own}, {"lib/a": second, "same": second}
    state = CopyState("v", True, delivered, ["", "lib", "wal"], changed, ["wal/1"])
    edits = plan_edits(folders + files, ignored, state, {}, lambda _: b"x")
    assert (edits.left_out, edits.conflicts) == (left_out, ["lib/a"])
    assert not plan_edits(
        folders + files, ignored, state, {"lib": "keep"}, lambda _: b"x"
    ).conflicts


def test_a_clone_without_the_keys_keeps_them(tmp_path):
    """An empty file removes one."""
    first = plan(tmp_path, "./site:/x", setup="mkdir site; echo k > site/a.key")
    stored = remember(first)
    second = plan(tmp_path, "./site:/x", setup="mv site/a.key site/b", stored=stored)
    assert (second.mounts[1], "tasks keep theirs" in second.warnings[0]) == (first.mounts[1], True)
    assert len(plan(tmp_path, "./site:/x", setup="touch site/a.key", stored=stored).mounts) == 1


def test_a_folder_conflicts_only_if_the_project_changes_it():
    """An entrypoint may replace one with a link."""
    state = CopyState("v", True, {}, ["", "link", "up"], {}, ["link", "up/own"])
    entries = [Entry("", 0o40755), Entry("link", 0o40755), Entry("up", 0o100644)]
    assert plan_edits(entries, set(), state, {}, bytes).conflicts == ["up"]


def test_renamed_files_and_new_folders_arrive_beside_data():
    """Outside git too. Any other file arrives on request."""
    state = CopyState("v", True, {"old": digest_content([b"new"])}, [""], {}, ["debug.log"])
    entries = [Entry("", 0o40755), Entry("css", 0o40755)]
    entries += (Entry(name, 0o100644, 1) for name in ("css/a", "new", "other"))
    for settled, left_out in (({}, ["other"]), ({"other": "keep"}, [])):
        edits = plan_edits(entries, None, state, settled, lambda entry: entry.name.encode())
        assert edits.left_out == left_out


def test_a_name_that_is_not_utf8_is_refused(tmp_path):
    """A node could not record it."""
    found = plan(tmp_path, "./site:/x", setup="mkdir site; touch site/$(printf 'a\\377')")
    assert '"a?" is not UTF-8' in found.problems[0]


def test_git_says_what_it_ignores(tmp_path):
    """Of a folder and of a file."""
    (tmp_path / "site").mkdir()
    for name in ("site/a.log", "site/b", ".gitignore"):
        (tmp_path / name).write_text("*.log")
    assert LocalFolder().list_ignored(str(tmp_path / "site")) is None
    subprocess.run(["git", "init", "-q", str(tmp_path)], check=True)
    found = [LocalFolder().list_ignored(f"{tmp_path}/site{name}") for name in ("", "/a.log", "/b")]
    assert found == [{"a.log"}, {""}, set()]
