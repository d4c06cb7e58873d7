"""What becomes of a project's mounts, and what is packed."""

import io
import json
import os
import random
import subprocess
import tarfile

import pytest

from cli.commands.stacks.folder import LocalFolder
from cli.commands.stacks.origin import find_origin
from manager.control.files.control import SECRET_BYTES_MAX
from proto.deployments.projects import PACKED_BYTES_MAX, WireStoredProject, name_repository
from stack.loading.manifest import LoadSettings, load
from stack.project.planning import plan_project
from stack.project.texts import TextFolder
from stack.variables.interpolation import Variables


def plan(path, *mounts, setup="", stored=None, folder=None, overrides=None, **more):
    """Plan a project with a service for each mount, after a shell command in its folder."""
    subprocess.run(["sh", "-ec", setup], cwd=path, check=True)
    services = {f"s{i}": {"image": "web:1", "volumes": [mount]} for i, mount in enumerate(mounts)}
    text = json.dumps({"services": services, "x-mounts": overrides or {}})
    settings = LoadSettings(
        directory=str(path), home="/root", variables=Variables({}), read=str, is_compose=True
    )
    manifest = load([("compose.yaml", text)], settings)
    stored, folder = stored or WireStoredProject(), folder or LocalFolder(str(path))
    return plan_project("shop", manifest, str(path), stored, folder, **more)


def remember(found):
    """Return what the cluster has after a plan was deployed."""
    return WireStoredProject("compose", mounts=found.mounts)


def unpack(found):
    """Return the entries of the first mount's archive."""
    data = b"".join(found.manifest["secrets"][part]["data"] for part in found.mounts[0].parts)
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        return {entry.name.removeprefix("content"): entry for entry in tar}


@pytest.mark.parametrize(
    ("mount", "files", "kind"),
    [
        ("./nginx.conf:/etc/nginx/nginx.conf", "nginx.conf", "files"),
        ("./html:/usr/share/nginx/html", "html/index.html", "files"),
        ("./data:/data:ro", "data/a", "files"),
        ("./data:/docker-entrypoint-initdb.d", "data/a.sql", "files"),
        ("./db:/app/db", "db/schema.rb", "files"),
        ("./dashboards:/var/lib/grafana/dashboards", "dashboards/a.json", "files"),
        (".:/data", "db.sqlite3", "files"),
        ("./anything:/x", "", "files"),
        ("./anything:/x", "anything/.gitkeep", "files"),
        ("./db:/app/db", "db/app.sqlite db/app.sqlite-wal", "volume"),
        ("./db:/var/lib/mysql", "db/a", "volume"),
        ("./pg:/x", "pg/PG_VERSION", "volume"),
        ("./redis:/data", "redis/a", "volume"),
        ("./public/uploads:/x", "public/uploads/a", "volume"),
        ("./acme.json:/acme.json", "", "volume"),
    ],
)
def test_first_choice(tmp_path, mount, files, kind):
    """Names decide."""
    setup = f"for f in {files}; do mkdir -p $(dirname $f); echo x > $f; done"
    found = plan(tmp_path, mount, setup=setup)
    assert (found.problems, found.mounts[0].kind) == ([], kind)


def test_only_an_override_changes_the_stored_choice(tmp_path):
    """The plan says that the folder's new content is left out."""
    first = plan(tmp_path, "./site:/x", overrides={"site": "volume"})
    second = plan(tmp_path, "./site:/x", setup="mkdir site; echo>site/a", stored=remember(first))
    assert second.manifest["services"] == first.manifest["services"]
    assert "not uploaded" in second.mounts[0].note
    third = plan(tmp_path, "./site:/x", stored=remember(second), overrides={"site/": "files"})
    assert set(unpack(third)) == {"", "/a"}


def test_volume_of_a_removed_stack_is_used_again(tmp_path):
    """Although the folder now looks like files."""
    volume = plan(tmp_path, "./site:/x", overrides={"site": "volume"}).mounts[0].volume
    stored = WireStoredProject(volumes=[volume])
    (mount,) = plan(tmp_path, "./site:/x", setup="mkdir site; echo>site/a", stored=stored).mounts
    assert (mount.volume, mount.parts) == (volume, [])


def test_data_is_uploaded_once(tmp_path):
    """Later changes of the folder change no service."""
    first = plan(tmp_path, "./data:/x", setup="mkdir data; echo 1 > data/a")
    assert "uploaded this once" in first.warnings[0]
    second = plan(tmp_path, "./data:/x", setup="echo 2 > data/a", stored=remember(first))
    assert second.manifest["services"] == first.manifest["services"]
    assert all(secret["external"] for secret in second.manifest["secrets"].values())


@pytest.mark.parametrize("setup", ["touch data/postmaster.pid", "truncate -s 1T data/huge"])
def test_data_that_cannot_travel_is_refused(tmp_path, setup):
    """Nor does it travel with the folder around it."""
    found = plan(tmp_path, ".:/app", "./data:/x", setup=f"mkdir data; {setup}")
    assert "to start without it, set `x-mounts: {./data: empty}`" in found.problems[0]
    assert (found.mounts[1].parts, set(unpack(found))) == ([], {""})


def test_what_travels(tmp_path):
    """Times and owners do not count, so a fresh clone restarts nothing."""
    setup = "mkdir .git a; touch .env a/.env run; chmod 6751 run; mkfifo pipe; ln -s /etc link"
    found = plan(tmp_path, ".:/app", setup=setup)
    entries = unpack(found)
    assert set(entries) == {"", "/a", "/run", "/link"}
    assert (entries["/run"].mode, entries["/link"].linkname) == (0o751, "/etc")
    os.utime(tmp_path / "run", (1, 1))
    assert plan(tmp_path, ".:/app").manifest == found.manifest


def test_all_problems_are_reported(tmp_path):
    """A path outside the checkout gives the same answer whether it exists or not."""
    mounts = "./link:/a", "./link/none:/b", "..:/c", "./x.conf:/x.conf", "./pipe:/d", "./big:/e:ro"
    setup = "ln -s /etc link; mkfifo pipe; truncate -s 1T big"
    found = plan(tmp_path, *mounts, setup=setup, overrides={"big": "copy"})
    causes = ["must be files", *["outside the repository"] * 3, "64 MiB", "socket", "no such file"]
    assert len(found.problems) == len(causes)
    assert all(
        sum(cause in line for line in found.problems) == causes.count(cause) for cause in causes
    )


def test_parts_fit_secrets_and_share_a_limit(tmp_path):
    """Each of the two files fits alone."""
    for name in "ab":
        (tmp_path / name).write_bytes(random.Random(0).randbytes(PACKED_BYTES_MAX // 2))
    found = plan(tmp_path, "./a:/a", "./b:/b")
    assert all(len(item["data"]) < SECRET_BYTES_MAX for item in found.manifest["secrets"].values())
    assert "mount ./b: the mounted files would exceed 16 MiB" in found.problems[0]


def test_pasted_file_keeps_the_stored_files(tmp_path):
    """From the command line, a folder that has gone is an error."""
    first = plan(tmp_path, "./site:/x", setup="mkdir site; echo > site/a")
    pasted = plan(tmp_path, "./site:/x", stored=remember(first), folder=TextFolder({}))
    assert (pasted.problems, pasted.manifest["services"]) == ([], first.manifest["services"])
    assert plan(tmp_path, "./site:/x", setup="rm -r site", stored=remember(first)).problems


def test_bind_mount_that_tasks_have_written_to_stays(tmp_path):
    """Until the file says otherwise."""
    stored = WireStoredProject("stack", binds={"shop_s0": {"/x": "/srv/shop/data"}})
    (volume,) = plan(tmp_path, "./data:/x", stored=stored).manifest["services"]["s0"]["volumes"]
    assert (volume["type"], volume["source"]) == ("bind", "/srv/shop/data")
    moved = plan(tmp_path, "./data:/x", stored=stored, overrides={"data": "empty"})
    assert (moved.mounts[0].kind, moved.replaced_binds) == ("volume", ["/srv/shop/data"])


@pytest.mark.parametrize(
    "url",
    ["https://me:pw@Git.test/a/b.git", "git@git.test:a/b", "ssh://git@git.test:2222/a/b.git/"],
)
def test_clones_of_a_repository_are_one_project(tmp_path, url):
    """The origin has no password."""
    script = f"git init -q; git remote add origin {url}; mkdir app"
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=True)
    assert (
        find_origin(str(tmp_path / "app")) == name_repository(url, "./app/") == "git.test/a/b#app"
    )


@pytest.mark.parametrize(
    ("mount", "setup", "cause"),
    [
        ("./a.db:/a.db", "echo > a.db; echo > a.db-wal", "part of the database is in its -wal"),
        ("./data:/x", "ln -s gone data", "a link that leads nowhere"),
        (".\\site:/x", "mkdir site", "separate folders with /"),
    ],
)
def test_volume_that_would_lack_data_is_refused(tmp_path, mount, setup, cause):
    """It is filled only once."""
    assert cause in plan(tmp_path, mount, setup=setup).problems[0]
