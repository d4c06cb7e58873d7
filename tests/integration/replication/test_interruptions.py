"""Commands fail if the tasks that they stop do not return, and moves go back with all writes."""

import pytest

from tests.integration.backups.conftest import (
    create_service,
    list_running,
    run_cluster,
    set_directory_target,
    wait_for,
)
from tests.integration.replication.conftest import OPTIONS, run_in_task, wait_for_copies
from tests.support import needs

pytestmark = [pytest.mark.integration, pytest.mark.long]

FAILS_ON_W1 = "echo $NODE >>/data/starts; [ $NODE = m1 ] || exit 3"


@pytest.fixture(scope="module")
def cluster():
    """Two nodes."""
    needs.root()
    needs.program("btrfs")
    with run_cluster("return", 1, 1) as found:
        yield found


def start_on_m1(cluster, name, script="", *, is_replicated=False):
    """Run a service on m1 that may run anywhere."""
    if is_replicated:
        cluster.swarm("m1", "volume", "create", "--driver=replicated", *OPTIONS, name)
    options = ("--restart-delay=100ms", "--env=NODE={{.Node.Hostname}}", "--update-monitor=100ms")
    create_service(cluster, name, "m1", script, *options)
    cluster.swarm("m1", "service", "update", "--force", "--constraint-rm=node.hostname==m1", name)
    if is_replicated:
        wait_for_copies(cluster, name)


def read_failure(cluster, *arguments):
    """Run a command that has to fail, and return its error."""
    done = cluster.swarm("m1", *arguments, check=False)
    assert done.returncode == 1, done.stdout
    return done.stderr


def test_drain_fails_and_the_task_returns_to_the_drained_node(cluster):
    """It has what the failing tasks have written."""
    start_on_m1(cluster, "db", FAILS_ON_W1, is_replicated=True)
    assert "going back: moved to m1" in read_failure(cluster, "node", "drain", "--wait", "m1")
    assert run_in_task(cluster, "db", "uniq /data/starts").split() == ["m1", "w1", "m1"]
    cluster.swarm("m1", "service", "rm", "db")
    cluster.swarm("m1", "node", "update", "--availability=active", "m1")


def test_drain_leaves_the_task_alone_if_the_destination_lacks_its_file(cluster):
    """Only m1 has the file."""
    start_on_m1(cluster, "bound", is_replicated=True)
    cluster.host("m1").exec("touch", "/run/db.conf")
    mount = "--mount-add=type=bind,source=/run/db.conf,target=/db.conf"
    cluster.swarm("m1", "service", "update", mount, "bound")
    before = list_running(cluster, "bound")
    assert "/run/db.conf" in read_failure(cluster, "node", "drain", "--wait", "m1")
    assert list_running(cluster, "bound") == before
    cluster.swarm("m1", "service", "rm", "bound")
    cluster.swarm("m1", "node", "update", "--availability=active", "m1")


def test_local_volume_goes_back_during_a_paused_update(cluster):
    """The version that ran starts again, with what its failing tasks have written."""
    start_on_m1(cluster, "files", FAILS_ON_W1)
    broken = ("--update-order=start-first", "--entrypoint=/missing")
    read_failure(cluster, "service", "update", *broken, "files")
    assert "going back: moved to m1" in read_failure(cluster, "volume", "migrate", "files", "w1")
    assert run_in_task(cluster, "files", "uniq /data/starts").split() == ["m1", "w1", "m1"]


def test_move_needs_the_image_at_the_destination(cluster):
    """One from the cluster's store is fetched before the task stops."""
    start_on_m1(cluster, "app")
    update = ("m1", "service", "update", "app", "--image")
    cluster.swarm("m1", "image", "tag", "web:1", "127.0.0.1:1/private:1")
    cluster.swarm(*update, "127.0.0.1:1/private:1", "--no-resolve-image")
    before = list_running(cluster, "app")
    assert "private:1" in read_failure(cluster, "volume", "migrate", "app", "w1")
    assert list_running(cluster, "app") == before
    cluster.swarm("m1", "image", "tag", "web:1", "stored:1")
    cluster.swarm("m1", "image", "publish", "stored:1")
    cluster.swarm(*update, "stored:1")
    assert "moved to w1" in cluster.swarm("m1", "volume", "migrate", "app", "w1").stdout


def test_standby_fetches_a_new_image_from_the_store(cluster):
    """A worker may read it although it has no task with it."""
    start_on_m1(cluster, "ahead", is_replicated=True)
    cluster.docker("m1", "run", "--name=changed", "web:1", "sh", "-c", "echo new > /new")
    image_id = cluster.docker("m1", "commit", "changed", "ahead:1").stdout.strip()
    cluster.swarm("m1", "image", "publish", "ahead:1")
    cluster.swarm("m1", "service", "update", "--image=ahead:1", "ahead")
    wait_for(
        lambda: not cluster.swarm("w1", "image", "inspect", image_id, check=False).returncode,
        "the standby has the image",
    )
    assert wait_for_copies(cluster, "ahead") == ["m1", "w1"]
    cluster.swarm("m1", "service", "rm", "ahead")


def test_restore_fails_if_the_program_rejects_the_data(cluster, tmp_path):
    """The message says where the former content is."""
    set_directory_target(cluster, tmp_path)
    start_on_m1(cluster, "notes", "[ ! -e /data/bad ] || exit 3")
    run_in_task(cluster, "notes", "touch /data/bad")
    cluster.swarm("m1", "volume", "backup", "notes")
    error = read_failure(cluster, "volume", "restore", "notes")
    assert "the former content is in volume" in error
    assert "service notes did not start again" in error


def test_rollback_reports_the_result_of_its_restore(cluster, tmp_path):
    """The earlier version rejects its own data."""
    for version in ("old", "new"):
        (file := tmp_path / "stack.yml").write_text(f"""
services:
  db:
    image: web:1
    init: true
    command: [sh, -c, "mkdir /data/{version} && exec sleep 86400"]
    volumes: ["data:/data"]
    deploy: {{restart_policy: {{delay: 100ms}}, update_config: {{monitor: 100ms}}}}
volumes:
  data: {{driver: replicated, driver_opts: {{size: 256M}}}}
""")
        cluster.swarm("m1", "stack", "deploy", "--resolve-image=never", "--wait", "-c", file, "s")
    assert "s_db did not start again" in read_failure(
        cluster, "stack", "rollback", "--volumes", "s"
    )
