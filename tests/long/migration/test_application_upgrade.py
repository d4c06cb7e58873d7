"""Upgrades a released cluster with a stack from git, a project, replicated data and backups."""

import contextlib

import pytest

from lab.image import make_rootfs_tar
from proto.levels import FEATURE_LEVEL
from tests.integration.backups.conftest import list_running, set_directory_target, wait_for
from tests.integration.backups.test_drills import drill
from tests.integration.replication.conftest import run_in_task, wait_for_copies
from tests.long.migration.test_binding_upgrade import RELEASE, upgrade
from tests.long.migration.test_upgrade import PRESENT, has_risen, using
from tests.support.gitcluster import DOCKERFILE, run_git_lab
from tests.support.releases import extract_release, list_release_parameters

NODES = ("m1", "m2", "w1", "w2")
HOST = "shop.example.com"
COMPOSE = """
services:
  web:
    build: .
    secrets: [password]
    volumes: ["data:/data"]
    deploy:
      labels: {swarm.route: "shop.example.com:8000"}
      placement: {constraints: [node.role==worker]}
      update_config: {monitor: 1ms}
secrets:
  password: {environment: PASSWORD}
volumes:
  data: {driver: replicated, driver_opts: {size: 256M, interval: 1s, max-loss: 2m}}
"""
NOTES = """
services:
  app:
    build: .
    volumes: ["./title:/title:ro", "./data:/data"]
    deploy: {placement: {constraints: [node.hostname==m2]}, update_config: {monitor: 1ms}}
"""


@pytest.fixture(params=list_release_parameters(RELEASE))
def folder(request, tmp_path):
    """It has the release's code, the backups and their key."""
    return extract_release(request.param, tmp_path / "release")


@pytest.fixture
def cluster(folder):
    """Two managers and two workers of the release."""
    with contextlib.ExitStack() as stack:
        with using(folder):
            made = stack.enter_context(run_git_lab("appup", 2, 2))
        # On a busy machine a restart takes longer than three heartbeats.
        made.swarm("m1", "update", "--dispatcher-heartbeat", "10s")
        yield made


class Project:
    """A project of `swarm up` with a data folder, which a release without that command lacks."""

    def __init__(self, cluster, folder):
        self._cluster, self._file, self._rows = cluster, folder / "notes/compose.yaml", ["laptop"]
        self._is_supported = (folder / "cli/commands/stacks/up.py").exists()
        (folder / "notes/data").mkdir(parents=True)
        (folder / "notes/data/rows").write_text("laptop\n")
        (folder / "notes/Dockerfile").write_text(DOCKERFILE)
        (folder / "notes/page").write_text("")
        make_rootfs_tar(folder / "notes/rootfs.tar")
        self._file.write_text(NOTES)

    def edit_and_check(self, text):
        """An edit arrives, and the data has all earlier rows."""
        if self._is_supported:
            self._file.with_name("title").write_text(text)
            self._cluster.swarm("m1", "up", "--quiet", "-c", str(self._file))
            script = f"cat /title; echo; cat /data/rows; echo {text} >>/data/rows"
            assert run_in_task(self._cluster, "notes_app", script).split() == [text, *self._rows]
            self._rows.append(text)


def test_commits_backups_and_failover_work_at_each_step(cluster, folder):
    """No upgrade restarts the task. At last, the release's backup is restored after a fail-over."""
    repository = cluster.create_repository("shop", "opensesame")
    repository.commit({"compose.yml": COMPOSE, "Dockerfile": DOCKERFILE, "page": "old"})
    rows, project = [], Project(cluster, folder)

    def check_data():
        assert run_in_task(cluster, "shop_web", "cat /data/rows").split() == rows
        assert run_in_task(cluster, "shop_web", "cat /run/secrets/password") == "hidden"

    def write_and_back_up(text):
        cluster.await_page(HOST, text)
        cluster.wait_for(f"https://{HOST}/", NODES)
        run_in_task(cluster, "shop_web", f"echo {text} >>/data/rows")
        rows.append(text)
        check_data()
        project.edit_and_check(text)
        cluster.swarm("m1", "backup-target", "run")

    with using(folder):
        set_directory_target(cluster, folder)
        cluster.stack("env", "set", "shop", "PASSWORD", "--secret", data="hidden")
        follow = ("follow", "shop", "--git", repository.url, "--interval=10s", "--token-stdin")
        cluster.stack(*follow, data="opensesame")
        owner, standby = wait_for_copies(cluster, "shop_data")
        write_and_back_up("old")
        first = cluster.swarm("m1", "volume", "backups", "-q", "shop_data").stdout.split()[0]
    version = cluster.api("m1", "GET", "/version")["Version"]
    assert f'"{version}"' in (folder / "proto/version.py").read_text()

    # While m1 has the release, the others can go back to it.
    others = ("m2", owner, standby)
    steps = [(others, PRESENT), (others, folder), (("m2", "m1"), PRESENT)]
    for names, code in (*steps, ((owner,), PRESENT), ((standby,), PRESENT)):
        tasks = list_running(cluster, "shop_web")
        for name in names:
            upgrade(cluster, name, code)
        cluster.await_page(HOST, rows[-1])
        assert wait_for_copies(cluster, "shop_data") == [owner, standby]
        assert list_running(cluster, "shop_web") == tasks
        page = f"page{len(rows)}"
        assert (
            cluster.await_commit("shop", repository.commit({"page": page}))["State"] == "deployed"
        )
        write_and_back_up(page)
    assert not [name for name in NODES if "Traceback" in cluster.host(name).log.read_text()]
    assert has_risen(cluster, FEATURE_LEVEL)
    cluster.swarm("m1", "backup-target", "verify")
    drill(cluster)

    tasks = list_running(cluster, "shop_web")
    cluster.host(owner).cut_power()
    wait_for(lambda: set(list_running(cluster, "shop_web")) - set(tasks), "the fail-over", 120)
    cluster.await_page(HOST, rows[-1])
    check_data()
    cluster.swarm("m1", "volume", "restore", "--id", first, "shop_data")
    del rows[1:]
    check_data()
