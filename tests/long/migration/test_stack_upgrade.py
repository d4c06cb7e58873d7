"""A stack of the release before atomic deployments, through an upgrade and with every client."""

import json

from tests.long.migration.test_bridge_upgrade import released  # noqa: F401 -- a fixture
from tests.long.migration.test_upgrade import PRESENT, using

STACK = {
    "services": {
        "web": {
            "image": "bb:1",
            "init": True,
            "command": "sleep 10000",
            "ports": ["8080:80"],
            "secrets": ["key"],
            "deploy": {"replicas": 2, "update_config": {"monitor": "1s"}},
        }
    },
    "secrets": {"key": {"file": "key"}},
}


def test_a_stack_keeps_its_tasks(make_cluster, released, rootfs, eventually, tmp_path):  # noqa: F811
    """Its state before the first atomic deployment is a revision."""
    with using(released):
        cluster = make_cluster("stup", 3, 0, is_formed=True)
    cluster.swarm("m1", "update", "--dispatcher-heartbeat", "20s")
    for name in ("m1", "m2", "m3"):
        cluster.docker(name, "import", str(rootfs), "bb:1")
    (tmp_path / "stack.yml").write_text(json.dumps(STACK))
    (tmp_path / "key").write_text("first")
    deploy = ("stack", "deploy", "--resolve-image", "never", "-c", f"{tmp_path}/stack.yml", "app")

    def upgrade(name):
        cluster.lab.kill_daemon(name, "TERM")
        with using(PRESENT):
            cluster.lab.start(name)
        eventually(lambda: cluster.swarm(name, "node", "ls", check=False).returncode == 0)

    def is_atomic():
        return cluster.swarm("m2", *deploy).stderr == ""

    with using(released):
        cluster.swarm("m1", *deploy, "--wait", "-q")
    tasks = cluster.pids("m1")
    assert "does not support atomic deployments" in cluster.swarm("m1", *deploy).stderr
    upgrade("m2")
    # The older leader gets back what the newer follower shows.
    cluster.docker("m2", "service", "update", "-d", "--label-add", "a=b", "app_web")
    assert not is_atomic()
    assert cluster.swarm("m2", *deploy, "--dry-run").stdout == ""
    upgrade("m3")
    upgrade("m1")
    eventually(is_atomic)
    cluster.docker("m2", "service", "update", "--label-add", "a=b", "app_web")
    cluster.docker("m2", *deploy)
    with using(released):
        cluster.swarm("m2", *deploy, "--wait", "-q")
    assert cluster.pids("m1") == tasks
    (tmp_path / "key").write_text("second")
    cluster.swarm("m2", *deploy)
    cluster.swarm("m2", "stack", "rollback", "--wait", "-q", "app")
    assert cluster.swarm("m2", "exec", "app_web.1", "cat", "/run/secrets/key").stdout == "first"
