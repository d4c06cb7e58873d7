"""Which of a project's files are writable, and which of them a copy with data gets."""

import json
import os
import subprocess

import pytest
from msgspec.structs import replace

from cli.commands.stacks.folder import LocalFolder
from proto.containers.archives import WRITABLE_LABEL
from proto.deployments.projects import CopyState, WireStoredProject
from proto.volumes.copies import digest_content, find_family, list_ancestors
from stack.loading.manifest import LoadSettings, load
from stack.project import editing
from stack.project.archive import Entry
from stack.project.editing import add_roles, plan_edits
from stack.project.planning import plan_project
from stack.project.texts import TextFolder
from stack.variables.interpolation import Variables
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
    """The services are the same as before, and an edit is refused."""
    setup = "mkdir site; echo x > site/a; echo k > site/a.key; echo e > site/.env"
    first = plan(tmp_path, "./site:/x", setup=setup)
    assert (unpack(first)["/a.key"].size, "left out: .env" in first.warnings[0]) == (0, True)
    stored = remember(first)
    pasted = plan(tmp_path, "./site:/x", stored=stored, folder=TextFolder({}))
    stored = replace(stored, copies={find_family(first.mounts[0].volume): CopyState()})
    silent = plan(tmp_path, "./site:/x", stored=stored)
    assert pasted.manifest["services"] == silent.manifest["services"] == first.manifest["services"]
    assert not silent.problems
    (problem,) = plan(tmp_path, "./site:/x", stored=stored, setup="echo y > site/a").problems
    assert "its edits cannot arrive" in problem


def compare(state, texts, ignored=None, settled=None):
    """Plan the edits of some files, by their paths."""
    folders = sorted({up for name in texts for up in list_ancestors(name)})
    entries = [Entry(name, 0o40755) for name in folders]
    entries += (Entry(name, 0o100644, len(text)) for name, text in texts.items())

    def read(entry):
        return texts[entry.name]

    edits = plan_edits(add_roles(entries, ignored or (), read), ignored, state, settled or {}, read)
    sent = {entry.name: entry.role for entry in edits.entries if not entry.is_folder}
    return edits._replace(entries=sent)


def test_a_file_that_both_have_changed_needs_a_choice():
    """The nearest one counts. Equal files need none."""
    first, second = (digest_content([text]) for text in (b"1", b"2"))
    delivered, changed = {"lib/a": first, "same": first}, {"lib/a": second, "same": second}
    state = CopyState("v", True, delivered, ["", "lib"], changed | {"lock": first}, ["lock"])
    texts = {"lib/a": b"3", "same": b"1", "lock": b"1"}
    assert compare(state, texts).conflicts == ["lib/a"]
    kept = compare(state, texts, settled={"lib": "keep"})
    assert (kept.entries["lib/a"], kept.kept, kept.conflicts) == ("kept", ["lib/a"], [])
    replaced = compare(state, texts, settled={"lib": "keep", "lib/a": "replace"})
    assert (replaced.entries["lib/a"], replaced.replaced) == ("", ["lib/a"])


@pytest.mark.parametrize("ignored", [None, {"page.sh", "wal/2", "css/a"}])
def test_a_new_file_arrives_unless_it_may_be_this_machines_data(ignored):
    """Then nothing arrives until the user has chosen, or git has the file."""
    state = CopyState("v", True, {}, ["", "wal"], {}, ["app.log", "wal/1"])
    texts = dict.fromkeys(("css/a", "page.sh", "wal/2"), b"x")
    assert compare(state, texts, ignored).conflicts == ["wal/2"]
    kept = compare(state, texts, ignored, {"": "keep"})
    assert (list(kept.entries), kept.kept, kept.conflicts) == (["css/a", "page.sh"], ["wal/2"], [])
    for edits in (compare(state, texts, ignored, {"wal": "replace"}), compare(state, texts, set())):
        assert (edits.entries.keys(), edits.conflicts) == (texts.keys(), [])


def test_what_git_ignores_and_tasks_create_too_stays_behind():
    """Such as a cache and a log."""
    state = CopyState("v", True, {}, [""], {}, ["__pycache__", "app.log"])
    texts = dict.fromkeys(("__pycache__/a.pyc", "app.log"), b"x")
    assert compare(state, texts, set(texts)) == ({}, list(texts), [], [])
    assert compare(state, texts).conflicts == list(texts)


SQLITE = b"SQLite format 3\0".ljust(512, b"\0")


def test_only_its_content_makes_a_file_a_database():
    """One that tasks have is never replaced, and one that they lack is a new file."""
    zone = digest_content([b"www A 1"])
    state = CopyState("v", True, {"zone.db": zone}, [""], {}, ["bolt.db", "rows"])
    texts = {"zone.db": b"www A 2", "bolt.db": b"\0\1", "rows": SQLITE, "rows-shm": b"x"}
    edits = compare(state, texts | {"geo": SQLITE}, set(), {"": "replace"})
    assert edits == ({"zone.db": "", "geo": ""}, ["bolt.db", "rows", "rows-shm"], [], [])
    assert compare(state, {"geo": SQLITE}).conflicts == ["geo"]


def test_an_unchanged_project_with_a_database_restarts_nothing(tmp_path):
    """The first edit leaves the database out."""
    (tmp_path / "site").mkdir()
    (tmp_path / "site/app.db").write_bytes(SQLITE)
    first = plan(tmp_path, "./site:/x", setup="echo 1 > site/a")
    state = CopyState("v", True, {"a": digest_content([b"1\n"])}, [""], {}, ["app.db"])
    stored = replace(remember(first), copies={find_family(first.mounts[0].volume): state})
    assert plan(tmp_path, "./site:/x", stored=stored).manifest == first.manifest
    edited = plan(tmp_path, "./site:/x", stored=stored, setup="echo 2 > site/a")
    assert set(unpack(edited)) == {"", "/a"}


@pytest.mark.parametrize("has_zone", [True, False])
def test_the_last_releases_guess_of_a_database_restarts_nothing(tmp_path, monkeypatch, has_zone):
    """Its first archive had the text file as a database, and later ones lacked it."""
    (tmp_path / "site").mkdir()
    (tmp_path / "site/rows").write_bytes(SQLITE)
    with monkeypatch.context() as patch:
        patch.setattr(editing, "_is_database", lambda entry, _read: entry.name == "zone.db")
        first = plan(tmp_path, "./site:/x", setup="echo 1 > site/zone.db" * has_zone)
    files, changed = {"rows": digest_content([SQLITE])}, {"zone.db": digest_content([b"1\n"])}
    state = CopyState("v", True, files, [""], changed | {"rows": "used"}, ["zone.db"])
    stored = replace(remember(first), copies={find_family(first.mounts[0].volume): state})
    same = plan(tmp_path, "./site:/x", stored=stored, setup="echo 1 > site/zone.db")
    assert (same.problems, same.manifest) == ([], first.manifest)
    edited = plan(tmp_path, "./site:/x", stored=stored, setup="echo 2 > site/zone.db")
    assert "{./site/zone.db: replace}" in edited.problems[0]


def plan_services(path, services, stored=None):
    """Plan a project whose services have some keys."""
    text = json.dumps({"services": {n: {"image": "web:1"} | keys for n, keys in services.items()}})
    settings = LoadSettings(
        directory=str(path), home="/root", variables=Variables({}), read=str, is_compose=True
    )
    manifest, stored = load([("compose.yaml", text)], settings), stored or WireStoredProject()
    return plan_project("shop", manifest, str(path), stored, LocalFolder(str(path)))


@pytest.mark.parametrize("mode", ["rw", "ro"])
def test_what_other_mounts_cover_is_not_sent(tmp_path, mode):
    """Unless one service sees it, or tasks have it already and it still fits."""
    for name in ("modules", "tmp"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "a").write_text("x")
    app = {"volumes": [f".:/app:{mode}", "/app/modules"], "tmpfs": ["/app/tmp"]}
    first = plan_services(tmp_path, {"app": app})
    assert set(unpack(first)) == {""}
    assert plan_services(tmp_path, {"app": app}, remember(first)).manifest == first.manifest
    whole = plan_services(tmp_path, {"app": app, "lint": {"volumes": [f".:/src:{mode}"]}})
    assert set(unpack(whole)) == {"", "/modules", "/modules/a", "/tmp", "/tmp/a"}
    later = plan_services(tmp_path, {"app": app}, remember(whole))
    assert later.manifest["services"]["app"] == whole.manifest["services"]["app"]
    os.truncate(tmp_path / "modules/a", 1 << 30)
    assert plan_services(tmp_path, {"app": app}, remember(whole)).manifest == first.manifest


def test_keys_are_writable_without_ro(tmp_path):
    """In a folder and on their own."""
    (tmp_path / "conf").mkdir()
    for name in ("conf/a.key", ".env"):
        (tmp_path / name).write_text("x")
    services = {m: {"volumes": [f"./conf:/conf:{m}", f"./.env:/.env:{m}"]} for m in ("rw", "ro")}
    found = plan_services(tmp_path, services).manifest["services"]
    labels = [found[mode]["labels"][WRITABLE_LABEL].split() for mode in services]
    assert labels == [["/conf/a.key", "/.env"], []]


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
