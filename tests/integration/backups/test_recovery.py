"""The loss of a node, and of the whole cluster."""

import pytest

from tests.integration.backups.conftest import (
    create_service,
    find_content,
    is_busy,
    list_backups,
    list_running,
    run_cluster,
    set_directory_target,
    wait_for,
)

pytestmark = pytest.mark.integration

# A start on an empty volume leaves a trace.
STORE = "test -e /data/note || echo empty >> /data/starts"


@pytest.fixture
def cluster():
    """A manager and two workers."""
    with run_cluster("recover", 1, 2) as made:
        yield made


def list_files(directory):
    """Return the files below a directory with their times."""
    return {path: path.stat().st_mtime_ns for path in directory.rglob("*")}


def test_one_command_restores_everything_and_a_trial_is_harmless(cluster, tmp_path):
    """First a worker's volume moves to the manager, and then all of it to an empty machine."""
    cluster.swarm("w2", "leave")
    (context := tmp_path / "app").mkdir()
    (context / "Dockerfile").write_text("FROM web:1\nRUN echo built > /stamp\n")
    cluster.swarm("m1", "build", "--quiet", "--tag", "app:1", str(context))
    cluster.swarm("m1", "service", "create", "--detach", "--name", "app", "app:1")
    cluster.swarm("m1", "node", "update", "--label-add", "db=yes", "w1")
    create_service(cluster, "db", "", STORE, "--constraint", "node.labels.db==yes")
    content = find_content(cluster, "w1", "db")
    wait_for((content / "starts").exists, "the first start")
    (content / "note").write_text("kept")
    (content / "starts").unlink()
    assert "has no backup target" in cluster.swarm("m1", "volume", "backups").stderr
    assert "volume db on w1 (pause)" in set_directory_target(cluster, tmp_path)
    cluster.swarm("m1", "backup-target", "run")

    cluster.lab.kill("w1")
    cluster.swarm("m1", "node", "update", "--label-add", "db=yes", "m1")
    wait_for(
        lambda: "Down" in cluster.swarm("m1", "node", "inspect", "--pretty", "w1").stdout,
        "w1 is down",
    )
    cluster.swarm("m1", "volume", "restore", "db", "--node", "m1")
    wait_for(lambda: not cluster.swarm("m1", "exec", "db", "true", check=False).returncode, "db")
    assert [path.name for path in find_content(cluster, "m1", "db").iterdir()] == ["note"]
    cluster.swarm("m1", "backup-target", "run")
    assert len(list_backups(cluster, "db")) == 2

    wait_for(lambda: not is_busy(cluster), "the prunes have ended")
    before = list_files(tmp_path / "target")
    restore = (
        "restore",
        "--from",
        str(tmp_path / "target"),
        "--identity",
        str(tmp_path / "key"),
    )
    plan = cluster.swarm("w2", *restore, "--dry-run")
    assert "when a node meets the constraints of service db" in plan.stdout
    assert "would stop: a manager of this cluster is still responding (m1 at" in plan.stderr
    assert "add --trial" in cluster.swarm("w2", *restore, check=False).stderr
    assert cluster.state("w2") == "inactive"
    waiting = cluster.swarm("w2", *restore, "--trial", check=False)
    assert waiting.returncode == 1
    assert "constraints of service db" in waiting.stderr
    cluster.swarm("w2", "node", "update", "--label-add", "db=yes", "w2")
    wait_for(lambda: not cluster.swarm("w2", *restore, check=False).returncode, "it resumes")
    for name, path, text in (("db", "/data/note", "kept"), ("app", "/stamp", "built\n")):
        wait_for(
            lambda name=name: not cluster.swarm("w2", "exec", name, "true", check=False).returncode,
            name,
        )
        assert cluster.swarm("w2", "exec", name, "cat", path).stdout == text
    assert [path.name for path in find_content(cluster, "w2", "db").iterdir()] == ["note"]
    assert "only reads" in cluster.swarm("w2", "backup-target", "run", check=False).stderr
    assert "backup-target takeover" in cluster.swarm("w2", "doctor", check=False).stdout
    assert list_files(tmp_path / "target") == before
    assert len(list_running(cluster, "db")) >= 1

    cluster.swarm("w2", "backup-target", "takeover")
    refused = cluster.swarm("m1", "volume", "backup", "db", check=False)
    assert "another cluster has taken the backup target over" in refused.stderr
    cluster.swarm("w2", "backup-target", "run")
    assert len(list_backups(cluster, "db", "w2")) == 3
