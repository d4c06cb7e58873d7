"""A project that 0.3 has deployed keeps its tasks and choices. The tests build on each other."""

import json
import os

import pytest

from lab.image import make_web_archive
from proto.levels import FEATURE_LEVEL
from tests.integration.backups.conftest import wait_for
from tests.integration.replication.conftest import run_in_task
from tests.long.migration.test_binding_upgrade import upgrade
from tests.long.migration.test_upgrade import has_risen, using
from tests.support.releases import extract_release

RELEASE = "fa885199"
SERVICES = {
    "web": {"volumes": ["./site:/site", "./data:/data", "./a.conf:/a.conf", "named:/named"]},
    "worker": {"volumes": ["/anonymous"], "user": "1000"},
}


def up(cluster, folder, *options, check=True, **top):
    """Deploy the project."""
    common = {"image": "web:1", "init": True, "command": "sleep 1000"}
    services = {name: common | keys for name, keys in SERVICES.items()}
    document = {"services": services, "volumes": {"named": {}}, **top}
    (path := folder / "compose.yaml").write_text(json.dumps(document))
    command = ("up", "-q", "--resolve-image=never", f"-c{path}", *options, "shop")
    return cluster.swarm("m1", *command, check=check)


def list_tasks(cluster):
    """Return the IDs of all tasks of the project."""
    return sorted(cluster.swarm("m1", "stack", "ps", "-q", "shop").stdout.split())


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    """A folder with files of another owner, and data."""
    folder = tmp_path_factory.mktemp("shop")
    for name in ("site/index", "data/rows", "a.conf"):
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text("first")
    os.chown(folder / "site/index", 33, 33)
    return folder


@pytest.fixture(scope="module")
def cluster(make_cluster, project, tmp_path_factory):
    """One server, upgraded after the client of 0.3 has deployed the project."""
    folder = extract_release(RELEASE, tmp_path_factory.mktemp("release"))
    make_web_archive(folder / "web.tar")
    with using(folder):
        cluster = make_cluster("cpup", 1, 0, is_formed=True)
        cluster.swarm("m1", "image", "load", "--input", folder / "web.tar")
        assert "./site: read-only files" in up(cluster, project).stdout
    run_in_task(cluster, "shop_web", "echo -n +row >> /data/rows")
    upgrade(cluster, "m1")
    wait_for(lambda: has_risen(cluster, FEATURE_LEVEL), "the level has risen")
    return cluster


def test_an_unchanged_project_restarts_nothing(cluster, project):
    """A dry run says what it could gain."""
    tasks = list_tasks(cluster)
    planned = up(cluster, project, "--dry-run")
    for gain in ("./site: writable}", "restart: on-failure"):
        assert gain in planned.stdout + planned.stderr
    up(cluster, project)
    assert list_tasks(cluster) == tasks


def test_its_files_become_writable_on_request(cluster, project):
    """They stay so without the key, and the data stays too."""
    up(cluster, project, **{"x-mounts": {"./site": "writable"}})
    run_in_task(cluster, "shop_web", "echo -n up > /site/upload")
    (project / "site/index").write_text("second")
    up(cluster, project)
    shown = run_in_task(cluster, "shop_web", "cat /site/index /site/upload /data/rows")
    assert shown == "secondupfirst+row"
