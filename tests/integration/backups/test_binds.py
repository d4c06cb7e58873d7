"""Bind mounts and the volumes of standalone containers are backed up, or named."""

import json
import re
import shlex
import shutil
from functools import partial

import pytest

from tests.integration.backups.conftest import (
    find_content,
    is_busy,
    list_backups,
    list_running,
    run_cluster,
    set_directory_target,
    wait_for,
)

pytestmark = pytest.mark.integration

WRITER = "trap exit TERM; while :; do echo $((i+=1)) > /data/new; mv /data/new /data/count; usleep 20000; done"  # noqa: E501
REPORTS = (
    *(("backup-target", verb) for verb in ("run", "verify", "inspect", "drill")),
    ("volume", "backups"),
)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """A single server with a target."""
    with run_cluster("binds", 1, 0) as made:
        set_directory_target(made, tmp_path_factory.mktemp("backups"))
        yield made


def _list_warnings(cluster):
    return [cluster.swarm("m1", *command).stderr for command in REPORTS]


@pytest.mark.capability("a bind mount is backed up, and restored into a new volume")
def test_bind_mounts_of_a_service(cluster, tmp_path):
    """The label restarts no task, and the restore leaves the node's files alone."""
    data, cache, single = tmp_path / "-my data", tmp_path / "cache", tmp_path / "app.db"
    data.mkdir()
    cache.mkdir()
    (data / "note").write_text("first")
    single.write_text("rows")
    mounts = {data: "/data", cache: "/cache", single: "/app.db", tmp_path: "/all,readonly"}
    cluster.swarm(
        *("m1", "service", "create", "--detach", "--name", "db", "--no-resolve-image"),
        *(f"--mount=type=bind,source={source},target={path}" for source, path in mounts.items()),
        *("--entrypoint", "sh", "web:1", "-c", WRITER),
    )
    tasks = wait_for(lambda: list_running(cluster, "db"), "db runs")
    update = ("m1", "service", "update", "--detach", "--label-add")
    refused = cluster.swarm(*update, "swarm.backup.include=/typo", "db", check=False)
    assert "mounts nothing" in refused.stderr
    cluster.swarm(*update, "swarm.backup.exclude=/cache", "db")
    done = cluster.swarm("m1", "backup-target", "run")
    assert f"bind mount {data} on m1: backup" in done.stdout
    assert "tasks paused for" in done.stdout
    assert [str(path) in done.stdout for path in (data, cache, single)] == [True, False, True]
    cluster.swarm("m1", "backup-target", "drill", str(data))
    assert not any(str(tmp_path) in text for text in _list_warnings(cluster))

    (data / "note").write_text("second")
    restore = ("m1", "volume", "restore")
    assert "into a new volume" in cluster.swarm(*restore, str(data), check=False).stderr
    cluster.swarm(*restore, "--to", "files", str(data))
    cluster.swarm(*restore, "--to", "file", str(single))
    assert (find_content(cluster, "m1", "files") / "note").read_text() == "first"
    assert (find_content(cluster, "m1", "file") / "app.db").read_text() == "rows"
    for options in ((), ("--force",)):
        assert cluster.swarm(*restore, *options, "--to", "file", str(data), check=False).returncode
    assert (data / "note").read_text() == "second"
    assert list_running(cluster, "db") == tasks
    cluster.swarm("m1", "service", "rm", "db")


def test_standalone_containers(cluster, tmp_path):
    """Named volumes need no label, anonymous ones their own, and bind mounts the container's."""
    (kept := tmp_path / "kept").mkdir()
    (other := tmp_path / "other").mkdir()
    (kept / "note").write_text("kept")
    cluster.swarm(
        *("m1", "container", "run", "--detach", "--name", "wiki", "--init"),
        *("-v", "pages:/pages", "-v", "/loose", "-v", f"{kept}:/kept", "-v", f"{other}:/other"),
        *("--label", "swarm.backup.include=/kept", "web:1"),
    )
    cluster.swarm("m1", "exec", "wiki", "sh", "-c", "echo a | tee /pages/a /loose/a")
    for text in _list_warnings(cluster):
        assert "pages" not in text
        assert f"container wiki: bind mount {other} on m1" in text
        assert str(kept) not in text
    mounts = json.loads(cluster.swarm("m1", "container", "inspect", "wiki").stdout)[0]["Mounts"]
    (loose,) = (mount["Name"] for mount in mounts if mount["Destination"] == "/loose")
    cluster.swarm("m1", "volume", "create", "--label", "swarm.backup=true", loose)
    said = cluster.swarm("m1", "backup-target", "run").stderr
    assert ("pages" in said, "/loose" in said) == (False, False)
    assert [len(list_backups(cluster, name)) for name in ("pages", loose)] == [2, 1]
    cluster.swarm("m1", "volume", "create", "--label", "swarm.backup=false", "pages")
    assert "pages" not in cluster.swarm("m1", "backup-target", "run").stderr
    cluster.swarm("m1", "container", "rm", "--force", "wiki")
    assert "wiki" not in cluster.swarm("m1", "backup-target", "run").stderr
    cluster.swarm("m1", "volume", "restore", "--to", "back", str(kept))
    assert (find_content(cluster, "m1", "back") / "note").read_text() == "kept"


def test_paths_come_back_with_the_cluster_which_resumes_its_backups(tmp_path):
    """The new machine has another name. A path that has files there needs a decision."""
    with run_cluster("paths", 1, 1) as cluster:
        cluster.swarm("w1", "leave")
        paths = [tmp_path / name for name in ("missing", "empty", "filled")]
        for path in paths:
            path.mkdir()
            (path / "note").write_text(path.name)
        cluster.swarm(
            *("m1", "service", "create", "--name", "db", "--no-resolve-image", "--init"),
            *(f"--mount=type=bind,source={path},target=/{path.name}" for path in paths),
            "web:1",
        )
        cluster.swarm("m1", "backup-key", str(tmp_path / "other"))
        same = ("backup-target", "set", str(tmp_path), f"--recipient={tmp_path}/other.pub")
        assert "--accept same-disk" in cluster.swarm("m1", *same, check=False).stderr
        assert not (tmp_path / "swarm-backups.json").exists()
        set_directory_target(cluster, tmp_path)
        assert "is on the same disk" in cluster.swarm("m1", "backup-target", "run").stderr
        assert "Backups go to" not in cluster.swarm("m1", "doctor", check=False).stdout
        wait_for(lambda: not is_busy(cluster), "the prunes have ended")
        cluster.swarm("m1", "leave", "--force")
        cluster.lab.kill("m1")
        shutil.rmtree(paths[0])
        (paths[1] / "note").unlink()
        (paths[2] / "note").write_text("newer")

        source = ("--from", str(tmp_path / "target"), "--identity", str(tmp_path / "key"))
        said = cluster.swarm("w1", "restore", *source, check=False).stderr
        assert f"{paths[2]} on w1 has files, which may be outdated" in said
        assert not list_running(cluster, "db", "w1")
        cluster.swarm("w1", "volume", "restore", "--cancel", "--node", "m1", str(paths[2]))
        assert [(path / "note").read_text() for path in paths] == ["missing", "empty", "newer"]
        wait_for(lambda: list_running(cluster, "db", "w1"), "db runs")
        status = partial(cluster.api, "w1", "GET", "/backups/v1/status")
        wait_for(lambda: not status()["IsRestored"], "backups resume")
        cluster.swarm("w1", "backup-target", "run")
        assert len(list_backups(cluster, paths[0], "w1")) == 2
        assert list_backups(cluster, paths[2], "w1")


def test_path_of_a_removed_node_is_restored_and_its_service_follows(tmp_path):
    """The wait and the doctor print the command, which leaves an outdated copy alone."""
    with run_cluster("lostpath", 1, 1) as cluster:
        (path := tmp_path / "db").mkdir()
        (path / "note").write_text("rows")
        set_directory_target(cluster, tmp_path)
        create = ("m1", "service", "create", "--no-resolve-image", "--init", "--name")
        mount = f"--mount=type=bind,source={path},target=/var/lib/postgresql/data"
        cluster.swarm(*create, "db", "--constraint=node.role==worker", mount, "web:1")
        cluster.swarm("m1", "service", "update", "--constraint-rm=node.role==worker", "db")
        second = (*create, "other", "--constraint=node.hostname==w1", mount, "web:1")
        assert "--accept two-writers" in cluster.swarm(*second, check=False).stderr
        cluster.swarm("m1", "backup-target", "run")
        cluster.lab.kill("w1")
        assert str(path) in cluster.swarm("m1", "node", "rm", "--force", "w1").stderr
        doctor = cluster.swarm("m1", "doctor", check=False).stdout
        assert "whose node w1 has been removed" in " ".join(doctor.split())

        def find_command():
            tasks = cluster.swarm("m1", "service", "ps", "--no-trunc", "db").stdout
            return re.search(r"`swarm (volume restore [^`]+)`", tasks)

        command = shlex.split(wait_for(find_command, "the task names the restore")[1])
        assert "has files" in cluster.swarm("m1", *command, check=False).stderr
        assert not list_running(cluster, "db", "m1")
        shutil.rmtree(path)
        cluster.swarm("m1", *command)
        wait_for(lambda: list_running(cluster, "db"), "db runs")
        assert (
            cluster.swarm("m1", "exec", "db", "cat", "/var/lib/postgresql/data/note").stdout
            == "rows"
        )
        cluster.swarm("m1", "backup-target", "run")
        assert len(list_backups(cluster, path)) == 2
