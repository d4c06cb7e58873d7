"""Which data a project uploads, and what stops that."""

import os
import sqlite3
import subprocess
import sys

import pytest
from msgspec.structs import replace

from cli.commands.stacks.datafolder import LocalSurveyor
from proto.deployments.projects import WireMount, WireStoredProject
from stack.project.sources import Source
from tests.unit.stack import test_project

CURRENT = WireStoredProject()


def plan(path, *mounts, stored=CURRENT, **more):
    """Plan as `swarm up` does."""
    return test_project.plan(path, *mounts, stored=stored, surveyor=LocalSurveyor(), **more)


def test_plan_has_the_size_and_names_what_is_left_out(tmp_path):
    """No secret has the data, and the next deployment changes nothing."""
    setup = "mkdir -p data/.git data/a; truncate -s 1T data/a/big; mkfifo data/pipe; >data/a/.env"
    first = plan(tmp_path, "./data:/x", setup=setup)
    assert (first.problems, first.manifest["secrets"], len(first.uploads)) == ([], {}, 1)
    assert first.mounts[0].note.endswith("with 2 files, 1.1TB")
    assert first.warnings[0].endswith("leaves out pipe")
    second = plan(tmp_path, "./data:/x", stored=test_project.remember(first))
    assert (second.manifest, second.uploads) == (first.manifest, [])
    assert not plan(tmp_path, "./data:/x", overrides={"data": "empty"}).uploads


@pytest.mark.parametrize("can_upload", [True, False])
def test_data_lacks_only_the_projects_own_git_and_env(tmp_path, can_upload):
    """An application may keep its own. A deployment from git sends a seed."""
    setup = "mkdir -p .git wiki/.git; touch .env .git/HEAD wiki/.env wiki/.git/HEAD"
    make = plan if can_upload else test_project.plan
    found = make(tmp_path, ".:/x", setup=setup, overrides={".": "volume"})
    assert found.mounts[0].note.endswith("with 2 files, 0B")


def test_folder_of_which_nothing_travels_is_no_upload(tmp_path):
    """The cluster would wait for its data."""
    found = plan(tmp_path, "./data:/x", setup="mkdir data; mkfifo data/pipe")
    assert (found.problems, found.uploads, "pipe" in found.warnings[0]) == ([], [], True)


def test_empty_folder_keeps_its_mode(tmp_path):
    """An ordinary one needs no secret."""
    assert not plan(tmp_path, "./data:/x", setup="mkdir -m 755 data").mounts[0].parts
    assert (
        test_project.unpack(plan(tmp_path, "./data:/x", setup="chmod 777 data"))[""].mode == 0o777
    )


@pytest.mark.parametrize(
    ("setup", "is_running"),
    [
        ("echo 17 > PG_VERSION", False),
        ("mkdir 18; echo 1 > 18/postmaster.pid", True),
        ("echo 1 > WiredTiger; touch mongod.lock", False),
        ("echo 1 > mongod.lock", True),
        ("echo > ibdata1", False),
    ],
)
def test_server_folder_goes_up_only_after_a_clean_stop(tmp_path, setup, is_running):
    """The refusal has the way out."""
    found = plan(tmp_path, "./data:/x", setup=f"mkdir data; cd data; {setup}")
    assert len(found.uploads) == (not is_running)
    assert ["is running" in line and "empty" in line for line in found.problems] == [
        True
    ] * is_running


@pytest.mark.parametrize(
    "script",
    [
        "c = sqlite3.connect('a'); c.executescript('pragma journal_mode=wal; create table t(a)')",
        "f = open('ibdata1', 'w'); fcntl.lockf(f, fcntl.LOCK_EX)",
        "f = open('bolt.db', 'w'); fcntl.flock(f, fcntl.LOCK_EX)",
    ],
)
def test_locked_database_is_refused_until_its_process_has_gone(tmp_path, script):
    """What a killed process leaves goes up whole, with the WAL."""
    (tmp_path / "data").mkdir()
    command = [sys.executable, "-c", f"import fcntl, sqlite3; {script}; print(flush=True); input()"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, cwd=tmp_path / "data", **pipes) as process:
        process.stdout.readline()
        problems = plan(tmp_path, "./data:/x").problems
        process.kill()
    assert "a database is running in it" in problems[0]
    (upload,) = plan(tmp_path, "./data:/x").uploads
    assert upload.survey.files == len(list((tmp_path / "data").iterdir()))


def test_unreadable_file_stops_the_deployment(tmp_path, monkeypatch):
    """Root can read all files, so the answer of the kernel is replaced."""
    monkeypatch.setattr(os, "access", lambda path, _mode: not path.endswith("key"))
    (problem,) = plan(tmp_path, "./data:/x", setup="mkdir data; echo > data/key").problems
    assert all(text in problem for text in ("cannot read data/key", "sudo", "./data: empty"))


def test_single_sqlite_file_is_refused_unless_the_stack_has_it(tmp_path):
    """Other single files travel."""
    database = sqlite3.connect(tmp_path / "app.db")
    database.execute("create table t(a)")
    database.close()
    (problem,) = plan(tmp_path, "./app.db:/app/app.db").problems
    assert "write `- ./data:/app/data` instead" in problem
    volume = f"shop_{Source('', './app.db').name_object('shop')}"
    stored = WireStoredProject(
        "compose", mounts=[WireMount("./app.db", "volume", volume, "app.db")]
    )
    assert not plan(tmp_path, "./app.db:/app/app.db", stored=stored).problems
    assert plan(tmp_path, "./bolt.db:/bolt.db", setup="echo bolt > bolt.db").uploads
    assert "./new.db: volume" in plan(tmp_path, "./new.db:/new.db").problems[0]
    assert not plan(tmp_path, "./new.db:/new.db", overrides={"new.db": "volume"}).problems


SITE = "mkdir -p site/uploads site/lib/cache; echo a > site/lib/cache/a; echo b > site/uploads/b"
LARGE = f"{SITE}; truncate -s 1G site/uploads/b"


def test_large_data_in_writable_files_gets_its_own_volume(tmp_path):
    """It stays mounted once the folder is small or gone, and after `stack rm`."""
    first = plan(tmp_path, "./site:/x", setup=LARGE)
    assert (first.problems, [upload.source for upload in first.uploads]) == ([], ["./site/uploads"])
    assert set(test_project.unpack(first)) == {"", "/lib", "/lib/cache", "/lib/cache/a"}
    services = first.manifest["services"]
    assert [mount["target"] for mount in services["s0"]["volumes"]] == ["/x", "/x/uploads"]
    removed = replace(CURRENT, volumes=[first.uploads[0].volume])
    again = plan(tmp_path, "./site:/x", setup="rm site/uploads/b", stored=removed)
    stored = replace(removed, meaning="compose", mounts=first.mounts)
    later = plan(tmp_path, "./site:/x", setup="rmdir site/uploads", stored=stored)
    assert again.manifest["services"] == later.manifest["services"] == services
    assert plan(tmp_path, "./site:/x", stored=removed).manifest["services"] == services


def test_files_that_fit_or_are_in_git_or_have_been_deployed_stay_files(tmp_path):
    """Edits to them have to arrive, and a new volume would hide what tasks wrote."""
    small = plan(tmp_path, "./site:/x", setup=f"{SITE}; truncate -s 2M site/uploads/b")
    assert (small.problems, len(small.mounts)) == ([], 1)
    tracked = plan(tmp_path, "./site:/x", setup=LARGE, list_ignored=lambda _path: set())
    grown = plan(tmp_path, "./site:/x", stored=test_project.remember(small))
    assert ["exceed" in found.problems[0] for found in (tracked, grown)] == [True, True]
