"""Stacks that are built from a source folder, on a manager and a worker."""

import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

SWARM = str(Path(sys.executable).with_name("swarm"))
COMPOSE = """
x-service: &service
  init: true
  command: sleep 999
  deploy: {mode: global, update_config: {parallelism: 0, monitor: 1ms}}
services:
  web: {<<: *service, build: web}
  api: {<<: *service, build: {context: api, secrets: [token]}}
secrets:
  token: {environment: TOKEN}
"""


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """The lab. Only the manager has the base image."""
    made = make_cluster("sbld", 1, 1, is_formed=True)
    made.docker("m1", "import", rootfs, "web:1")
    return made


@pytest.fixture
def folder(tmp_path):
    """The sources of two services."""
    files = {
        "compose.yml": COMPOSE,
        ".env": "TOKEN=sesame",
        "web/Dockerfile": "FROM web:1\nCOPY page /",
        "web/page": "one",
        "api/Dockerfile": "FROM web:1\nRUN --mount=type=secret,id=token,dst=/t wc -c </t >/page",
    }
    for name, text in files.items():
        path = tmp_path / "app" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return tmp_path / "app"


def client(cluster, *words):
    """Return the command line of a client outside the lab."""
    return [SWARM, "-H", f"unix://{cluster.host('m1').socket}", "stack", *words]


def pages(cluster, service):
    """Return the file /page of the service's container on each node, by container."""
    found = {}
    for host in ("m1", "w1"):
        for container in cluster.docker(host, "ps", "-qf", f"name={service}").stdout.split():
            done = cluster.docker(host, "exec", container, "cat", "/page", check=False)
            found[container] = done.stdout.strip()
    return found


@pytest.mark.capability("stacks from source")
def test_deploy_edit_and_roll_back(cluster, folder):
    """Only the service whose image has changed restarts, and a failed build changes nothing."""

    def stack(*words, status=0):
        command = client(cluster, *words, "shop")
        done = subprocess.run(
            command, cwd=folder, capture_output=True, text=True, check=False, timeout=120
        )
        assert done.returncode == status, done.stderr
        return done.stdout + done.stderr

    assert "using the cluster's image store" in stack("deploy", "--wait")
    api = pages(cluster, "shop_api")
    assert list(api.values()) == ["6", "6"]
    assert list(pages(cluster, "shop_web").values()) == ["one", "one"]
    assert cluster.api("m1", "GET", "/secrets") == []
    stack("deploy", "--dry-run")

    (folder / "web/page").write_text("two")
    stored = cluster.api("m1", "GET", "/imagestore/v1/images")
    plan = stack("deploy", "--dry-run", "--quiet", status=2)
    assert "shop_web" in plan
    assert "shop_api" not in plan
    assert cluster.api("m1", "GET", "/imagestore/v1/images") == stored
    stack("deploy", "--wait", "--accept=leave-data")  # A build's request has that parameter too.
    web = pages(cluster, "shop_web")
    assert list(web.values()) == ["two", "two"]

    (folder / "web/page").write_text("three")
    (folder / "api/Dockerfile").write_text("FROM web:1\nRUN echo broken; false")
    said = stack("deploy", "--quiet", status=1)
    assert "Dockerfile:2" in said
    assert "The build of service api has failed" in said
    assert pages(cluster, "shop_web") == web

    stack("rollback", "--wait")
    assert list(pages(cluster, "shop_web").values()) == ["one", "one"]
    assert pages(cluster, "shop_api") == api
    stack("rm")


def test_watch_survives_errors_and_follows_edits(cluster, folder, eventually):
    """It begins with a missing Dockerfile."""
    (folder / "web/Dockerfile").rename(folder / "later")
    log = folder.with_name("log")
    command = client(cluster, "deploy", "--watch", "--quiet", "-c", "compose.yml", "dev")
    with (
        log.open("w") as output,
        subprocess.Popen(
            command,
            cwd=folder,
            stdout=output,
            stderr=output,
        ) as watch,
    ):
        try:
            eventually(lambda: "Watching for changes" in log.read_text())
            assert "service web: cannot read the Dockerfile" in log.read_text()
            (folder / "later").rename(folder / "web/Dockerfile")
            eventually(lambda: "All services are running" in log.read_text())

            (folder / "web/unread").write_text("no build reads this")
            (folder / "web/page").write_text("two")
            eventually(lambda: list(pages(cluster, "dev_web").values()) == ["two"] * 2)
            assert f"Changed: {folder}/web/page" in log.read_text()
            assert "unread" not in log.read_text()

            # The whole directory is replaced, as some tools do.
            shutil.copytree(folder, folder.with_name("new"))
            (folder.with_name("new") / "web/page").write_text("edited")
            shutil.rmtree(folder)
            folder.with_name("new").rename(folder)
            eventually(lambda: list(pages(cluster, "dev_web").values()) == ["edited"] * 2)
            (folder / "compose.yml").write_text(COMPOSE.replace("build: web", "build: gone"))
            eventually(lambda: "service web: unable to prepare context" in log.read_text())
            watch.send_signal(signal.SIGINT)
            watch.wait(60)
        finally:
            watch.kill()
    assert watch.returncode == 0
    assert "The stack keeps running" in log.read_text()
