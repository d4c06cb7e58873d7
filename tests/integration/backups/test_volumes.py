"""Backups and restores of real volumes, on a worker and on the leader."""

import json
import os
import stat
import subprocess
from pathlib import Path

import pytest

from tests.integration.access.teams import grant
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
from tests.support.bundles import Bundle

pytestmark = [pytest.mark.integration, pytest.mark.long]

# The two files differ by at most one at any moment. Between them lies one that takes time to read.
COUNTER = (
    "head -c 20000000 /dev/urandom > /data/m; i=0;"
    "while :; do i=$((i+1)); echo $i >> /data/a; echo $i >> /data/z; usleep 5000; done &"
)
CHECKED = ("--health-cmd", "true", "--health-interval", "200ms", "--health-timeout", "2s")


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A manager and a worker, and the directory with the target and the key."""
    with run_cluster("backup", 1, 1) as cluster:
        set_directory_target(cluster, directory := tmp_path_factory.mktemp("backups"))
        yield cluster, directory


def count_lines(path):
    """Return how many lines a file has."""
    return path.read_bytes().count(b"\n")


def describe_tree(top):
    """Return all that a restore has to bring back."""
    return {
        str(path.relative_to(top)): (
            *(status.st_mode, status.st_uid, status.st_gid, status.st_mtime_ns),
            status.st_nlink if stat.S_ISREG(status.st_mode) else 0,
            path.readlink() if path.is_symlink() else path.is_file() and path.read_bytes(),
            {key: os.getxattr(path, key) for key in os.listxattr(path, follow_symlinks=False)},
        )
        for path in (top, *top.rglob("*"))
        for status in [path.lstat()]
    }


def test_restore_brings_all_attributes_back_and_keeps_the_former_content(site):
    """An idle volume is not paused. Plain restic reads the backup, with the key alone."""
    cluster, directory = site
    create_service(cluster, "files", "w1")
    content = find_content(cluster, "w1", "files")
    (file := content / "ü \n'$x").write_text("text")
    os.link(file, content / "hard")
    (content / "soft").symlink_to("/etc/shadow")
    os.mkfifo(content / "fifo")
    with (content / "sparse").open("wb") as sparse:
        sparse.seek(20 << 20)
        sparse.write(b"end")
    for path in (content, file, content / "sparse"):
        os.chown(path, 999, 998)
        path.chmod(0o2750)
        os.setxattr(path, "user.note", b"kept")
    expected, (task,) = describe_tree(content), list_running(cluster, "files")
    cluster.swarm("m1", "volume", "backup", "files")
    file.write_text("mistake")
    former = cluster.swarm("m1", "volume", "restore", "files").stdout.split()[-1]
    assert describe_tree(content) == expected
    assert (content / "sparse").stat().st_blocks < 1000
    assert (find_content(cluster, "w1", former) / "hard").read_text() == "mistake"
    wait_for(lambda: set(list_running(cluster, "files")) - {task}, "the next task runs")
    assert cluster.swarm("m1", "exec", "files", "cat", "/data/hard").stdout == "text"

    (row,) = cluster.api("m1", "GET", "/backups/v1/volumes?name=files")
    record = max((directory / "target/records").glob("files-*"))
    arguments = ("backup-target", "password", "--identity", str(directory / "key"), str(record))
    password = cluster.swarm("m1", *arguments).stdout.strip()
    repository = directory / "target/repositories" / row["Directory"]
    restic = ("restic", "--no-lock", "--no-cache", "-r", repository)
    read = subprocess.run(
        (*restic, "dump", row["Backups"][0]["ID"], "/_data/hard"),
        env={**os.environ, "RESTIC_PASSWORD": password},
        capture_output=True,
        check=True,
    )
    assert read.stdout == b"text"
    logs = [cluster.host(name).log.read_text() for name in ("m1", "w1")]
    assert [password in log for log in logs] == [False, False]
    cluster.swarm("m1", "service", "rm", "files")


@pytest.mark.capability("backups")
def test_pause_gives_one_moment_and_fails_no_health_check(site):
    """The task that was paused is the one that goes on."""
    cluster, _ = site
    create_service(cluster, "busy", "w1", COUNTER, *CHECKED, "--health-retries", "1")
    tasks, content = list_running(cluster, "busy"), find_content(cluster, "w1", "busy")
    wait_for((content / "z").exists, "it counts")
    assert "tasks paused for" in cluster.swarm("m1", "volume", "backup", "busy").stdout
    cluster.swarm("m1", "volume", "restore", "busy", "--to", "copy")
    copy = find_content(cluster, "w1", "copy")
    assert count_lines(copy / "a") - count_lines(copy / "z") in {0, 1}
    assert count_lines(content / "a") > count_lines(copy / "a")
    assert list_running(cluster, "busy") == tasks
    cluster.swarm("m1", "service", "rm", "busy")


def test_pause_that_is_too_short_is_inconsistent_and_stop_is_not(site):
    """The stock client changes the labels of the existing volume."""
    cluster, _ = site
    create_service(cluster, "slow", "m1", COUNTER, labels=["swarm.backup.max-pause=1ms"])
    (task,) = list_running(cluster, "slow")
    failed = cluster.swarm("m1", "volume", "backup", "slow", check=False)
    assert (failed.returncode, "is inconsistent" in failed.stderr) == (1, True)
    refused = cluster.swarm("m1", "volume", "restore", "slow", check=False)
    assert "has no consistent backup" in refused.stderr
    wait_for(lambda: "volume/slow" in cluster.swarm("m1", "alert", "ls").stdout, "the alert")
    cluster.docker("m1", "volume", "create", "--label", "swarm.backup.method=stop", "slow")
    assert "tasks stopped for" in cluster.swarm("m1", "volume", "backup", "slow").stdout
    wait_for(lambda: set(list_running(cluster, "slow")) - {task}, "the next task runs")
    assert [bool(backup["Flaw"]) for backup in list_backups(cluster, "slow")] == [False, True]
    cluster.swarm("m1", "service", "rm", "slow")


def test_failed_dump_does_not_count_and_a_good_one_is_replayed_on_a_new_volume(site):
    """A restore command that fails changes nothing, and leaves nothing behind."""
    cluster, directory = site
    labels = (
        "swarm.backup.dump=cat /data/rows; test ! -e /data/broken || { echo no db >&2; exit 3; }",
        "swarm.backup.restore=test ! -e /data/rows && cat > /data/rows && ! grep -q bad /data/rows",
        "swarm.backup.keep=last=2",
    )
    create_service(cluster, "db", "w1", labels=labels)
    content = find_content(cluster, "w1", "db")
    for rows in ("old", "good", "bad"):
        (content / "rows").write_text(rows)
        cluster.swarm("m1", "volume", "backup", "db")
    (content / "broken").touch()
    failed = cluster.swarm("m1", "volume", "backup", "db", check=False)
    assert "the dump command has exited with 3: no db" in failed.stderr
    _, good = list_backups(cluster, "db")
    failed = cluster.swarm("m1", "volume", "restore", "db", check=False)
    assert "the restore command has exited with 1" in failed.stderr
    assert (content / "broken").exists()
    cluster.swarm("m1", "volume", "restore", "db", "--id", good["ID"][:8])
    assert {path.name: path.read_text() for path in content.iterdir()} == {"rows": "good"}
    listed = (
        cluster.swarm("w1", "volume", "ls").stdout + cluster.swarm("m1", "service", "ls").stdout
    )
    assert "swarm-restore" not in listed
    (snapshots,) = (directory / "target/repositories").glob("db-*/snapshots")
    wait_for(lambda: len(list(snapshots.iterdir())) == 2, "the expired backup is deleted")

    wait_for(lambda: not is_busy(cluster), "the prune has ended")
    pack = max(snapshots.parent.glob("data/*/*"))
    pack.write_bytes(bytes(pack.stat().st_size))
    failed = cluster.swarm("m1", "backup-target", "verify", check=False)
    assert (failed.returncode, failed.stderr.count("restic check has failed")) == (1, 1)
    assert "volume db on w1 do not verify" in cluster.swarm("m1", "doctor", check=False).stdout
    cluster.swarm("m1", "service", "rm", "db")
    cluster.swarm("m1", "volume", "rm-backups", "--force", "db")
    assert list((directory / "target").glob("*/db-*")) == []


def test_member_backs_up_and_restores_only_volumes_of_their_collection(site):
    """Commands in labels need the permission to run commands, however they get there."""
    cluster, _ = site
    cluster.swarm("m1", "collection", "create", "/Shared/shop")
    cluster.swarm("m1", "user", "create", "member")
    grant(cluster, "member", "restricted-control", "/Shared/shop")
    folder = cluster.lab.data / "bundle"
    cluster.swarm("m1", "client", "create", "member", "--user", "member", "-o", str(folder))

    def post(path, **body):
        return Bundle(folder).ask(cluster.host("m1"), "POST", path, body)

    at = "?collection=/Shared/shop&node=w1"
    commands = {"swarm.backup.dump": "id", "swarm.backup.restore": "cat"}
    mounts = [
        {"Type": "volume", "Source": "own", "Target": "/d", "VolumeOptions": {"Labels": commands}}
    ]
    template = {"ContainerSpec": {"Image": "web:1", "Mounts": mounts}}
    for status, text in (
        post(f"/volumes/create{at}", Name="own", Labels=commands),
        post(f"/services/create{at}", Name="own", TaskTemplate=template),
        post(f"/containers/create{at}", Image="web:1", HostConfig={"Mounts": mounts}),
    ):
        assert (status, "lacks the permission container.exec" in text) == (403, True), text
    assert post(f"/volumes/create{at}", Name="own")[0] == 201
    cluster.swarm("w1", "volume", "create", "foreign")
    (find_content(cluster, "w1", "own") / "note").write_text("own")
    assert post("/backups/v1/volumes/backup", Name="foreign")[0] == 404
    assert post("/backups/v1/volumes/backup", Name="own")[0] == 202
    wait_for(lambda: list_backups(cluster, "own"), "the backup")
    for name in ("foreign", "own-copy"):
        assert post("/backups/v1/volumes/restore", Name="own", To=name)[0] == 202
    wait_for(lambda: not is_busy(cluster), "the restores")
    assert list(find_content(cluster, "w1", "foreign").iterdir()) == []
    assert (find_content(cluster, "w1", "own-copy") / "note").read_text() == "own"
    assert cluster.api("w1", "GET", "/volumes/own-copy")["Collection"] == "/Shared/shop"
    status, text = post("/backups/v1/volumes/restore", Name="own", To="own-copy")
    assert (status, "own-copy exists on w1" in text) == (409, True)
    forced = cluster.swarm("m1", "volume", "restore", "own", "--to", "own-copy", "--force")
    assert "the former content is in volume own-copy-before-" in forced.stdout
    shown = Bundle(folder).ask(cluster.host("m1"), "GET", "/backups/v1/status")[1]
    expected = {"HasTarget": True, "IsRestored": False, "IsIsolated": False, "Omitted": []}
    assert json.loads(shown) == expected | {"Excluded": [], "IsOnSameDisk": True, "Paused": ""}
    listed = Bundle(folder).ask(cluster.host("m1"), "GET", "/backups/v1/volumes")[1]
    assert [row["Name"] for row in json.loads(listed)] == ["own"]


def test_frozen_task_resumes_when_its_daemon_is_killed(site):
    """It needs no new daemon for that. The interrupted backup does not count."""
    cluster, _ = site
    create_service(cluster, "frozen", "w1", COUNTER)
    counter = find_content(cluster, "w1", "frozen") / "z"
    (container,) = cluster.docker(
        "w1", "ps", "-q", "--no-trunc", "-f", "name=frozen"
    ).stdout.split()
    top = Path("/sys/fs/cgroup")
    (state,) = (
        *top.glob(f"freezer/**/*{container}*/freezer.state"),
        *(top.glob(f"**/*{container}*/cgroup.freeze") if not (top / "freezer").exists() else ()),
    )
    cluster.swarm("m1", "volume", "backup", "--detach", "frozen")
    wait_for(lambda: state.read_text().strip() in {"FROZEN", "1"}, "the task is frozen")
    cluster.lab.kill_daemon("w1")
    lines = count_lines(counter)
    wait_for(lambda: count_lines(counter) > lines, "the task runs again", 30)
    cluster.lab.start("w1")
    assert list_backups(cluster, "frozen") == []
    wait_for(
        lambda: not cluster.swarm("m1", "volume", "backup", "frozen", check=False).returncode,
        "a backup",
    )
    assert len(list_backups(cluster, "frozen")) == 1
    cluster.swarm("m1", "service", "rm", "frozen")
