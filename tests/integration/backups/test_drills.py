"""Drills with real containers, restic and a directory as the target."""

import json
import socket
import time

import pytest

from tests.integration.backups.conftest import (
    create_service,
    find_content,
    is_busy,
    list_running,
    run_cluster,
    set_directory_target,
    wait_for,
)

pytestmark = pytest.mark.integration

CHECK = "swarm.backup.check=sh -e /data/check"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A manager and a worker, and the directory with the target and its key."""
    with run_cluster("drills", 1, 1) as cluster:
        set_directory_target(cluster, directory := tmp_path_factory.mktemp("drills"))
        yield cluster, directory


def back_up(cluster, name, check, *options, labels=()):
    """Back up a service's volume that has the script of its own check."""
    create_service(cluster, name, "w1", "", *options, labels=(CHECK, *labels))
    (find_content(cluster, "w1", name) / "check").write_text(check)
    cluster.swarm("m1", "volume", "backup", name)


def drill(cluster, *arguments, check=True):
    """Return all that the command prints; without `check`, it has to fail."""
    done = cluster.swarm("m1", "backup-target", "drill", *map(str, arguments), check=check)
    assert check or done.returncode
    return done.stdout + done.stderr


def get_set(cluster, name):
    """Return the JSON of a volume's backups."""
    return cluster.api("m1", "GET", f"/backups/v1/volumes?name={name}")[0]


def list_objects(cluster):
    """Return the names of all services and volumes."""
    names = [row["Spec"]["Name"] for row in cluster.api("m1", "GET", "/services")]
    for host in ("m1", "w1"):
        names += [row["Name"] for row in cluster.api(host, "GET", "/volumes")["Volumes"]]
    return sorted(names)


def wait_for_check(cluster):
    """Wait until a check command runs."""
    wait_for(
        lambda: "running the check" in json.dumps(cluster.api("m1", "GET", "/backups/v1/jobs")),
        "the check runs",
    )


def test_check_gets_an_isolated_copy_and_nothing_changes(site):
    """It has the log's volume too, but no network, no socket, and no writable original."""
    cluster, directory = site
    for name in ("plain", "run"):
        (directory / name).mkdir()
        (directory / name / "file").write_text("original")
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(directory / "run/s"))
    check = """set -x
        test "$(ls /sys/class/net | grep eth)" = ""; test "$COLOUR" = red
        grep backed /log/entry; grep original /plain/file; test ! -e /shared/s
        if touch /plain/new; then exit 1; fi
        rm /log/entry; touch /data/mark"""
    back_up(
        *(cluster, "shop", check, "--env", "COLOUR=red", "--mount", "source=log,target=/log"),
        *("--mount", f"type=bind,source={directory}/plain,target=/plain"),
        *("--mount", f"type=bind,source={directory}/run,target=/shared"),
    )
    entry = find_content(cluster, "w1", "log") / "entry"
    entry.write_text("backed up")
    cluster.swarm("m1", "backup-target", "run")
    entry.write_text("later")
    assert "No backup was ever restored" in cluster.swarm("m1", "doctor", check=False).stdout
    wait_for(lambda: not is_busy(cluster), "the prunes end")

    def look():
        files = {path: path.stat().st_mtime_ns for path in (directory / "target").rglob("*")}
        return files, list_objects(cluster), list_running(cluster, "shop")

    before = look()
    printed = drill(cluster, "--identity", directory / "key")
    assert "The private key opens all records." in printed
    assert "was decoded (services: 1" in printed
    assert "was restored on w1; its check has passed, with copies of log" in printed
    assert look() == before
    assert entry.read_text() == "later"
    assert not (find_content(cluster, "w1", "shop") / "mark").exists()
    report = cluster.swarm("m1", "doctor", check=False).stdout
    assert "volume shop on w1 was last restored" in report
    assert "swarm-restore" not in report
    cluster.swarm("m1", "backup-key", str(directory / "other"))
    assert "opens no record" in drill(cluster, "--identity", directory / "other", check=False)


@pytest.mark.long
def test_failed_check_of_a_dump_alerts_until_a_drill_passes(site):
    """The dump is replayed first, and the check sees the result."""
    cluster, _ = site
    labels = ("swarm.backup.dump=cat /data/check", "swarm.backup.restore=cat >/data/check")
    back_up(cluster, "dumped", "echo page 7 is corrupt; exit 3", labels=labels)
    before = list_objects(cluster)
    assert "exited with 3: page 7 is corrupt" in drill(cluster, "dumped", check=False)
    wait_for(lambda: "drill of volume dumped" in cluster.swarm("m1", "alert", "ls").stdout, "alert")
    wait_for(lambda: list_objects(cluster) == before, "the copy is removed")
    assert not get_set(cluster, "dumped")["RestoredAt"]
    (find_content(cluster, "w1", "dumped") / "check").write_text("true")
    cluster.swarm("m1", "volume", "backup", "dumped")
    assert "its check has passed" in drill(cluster, "dumped")
    assert get_set(cluster, "dumped")["Problems"] == []
    cluster.swarm("m1", "service", "rm", "dumped")
    assert "deploy its service first" in drill(cluster, "dumped", check=False)
    assert "this dump was not replayed" in drill(cluster)


@pytest.mark.long
def test_no_cache_and_no_state_hides_a_lost_file(site):
    """The node has made the backup, and the cluster knows its password."""
    cluster, directory = site
    back_up(cluster, "lossy", "true")
    wait_for(lambda: not is_busy(cluster), "the prune ends")
    target = directory / "target"
    packs = list(target.glob("repositories/lossy-*/data/*/*"))
    assert len(packs) == 2
    for paths in ([packs[0]], [packs[1]], list(target.glob("*records/lossy-*"))):
        contents = {path: path.read_bytes() for path in paths}
        for path in paths:
            path.unlink()
        assert "run swarm backup-target verify" in drill(cluster, "lossy", check=False)
        for path, content in contents.items():
            path.write_bytes(content)
    assert "its check has passed" in drill(cluster, "lossy")


@pytest.mark.long
@pytest.mark.parametrize("fault", ["cancel", "w1", "m1"])
def test_interrupted_drill_leaves_nothing(site, fault):
    """It is cancelled, or the daemon of the node or the leader is killed; then it runs again."""
    cluster, _ = site
    back_up(cluster, name := f"cut-{fault}", "sleep 6")
    before = list_objects(cluster)
    drill(cluster, "--detach", name)
    wait_for_check(cluster)
    if fault == "cancel":
        cluster.swarm("m1", "backup-target", "cancel", "--all")
    else:
        cluster.lab.kill_daemon(fault)
        time.sleep(10)  # Longer than the pause before the next attempt.
        cluster.lab.start(fault)
    wait_for(lambda: not is_busy(cluster), "the drill ends", 120)
    wait_for(lambda: list_objects(cluster) == before, "the copy is removed")
    assert get_set(cluster, name)["Problems"] == []
    assert bool(get_set(cluster, name)["RestoredAt"]) == (fault != "cancel")


@pytest.mark.long
def test_drill_never_fills_a_small_disk(tmp_path):
    """The copy goes to another node if it may, and a check that keeps writing is ended."""
    with run_cluster("drillfit", 1, 1, is_formed=False) as cluster:
        host = cluster.host("w1")
        cluster.lab.kill_daemon("w1", "TERM")
        host.exec("mount", "-t", "tmpfs", "-o", "size=200m", "none", str(host.state))
        cluster.lab.start("w1")
        cluster.swarm("w1", "image", "load", "--input", str(cluster.lab.data / "web.tar"))
        cluster.init("m1")
        cluster.join("w1", "m1", cluster.tokens("m1")["Worker"])
        set_directory_target(cluster, tmp_path)
        create_service(cluster, "db", "w1", labels=(CHECK,))

        def store(script):
            cluster.swarm("m1", "exec", "db", "sh", "-c", script)
            cluster.swarm("m1", "volume", "backup", "db")

        store("echo 'while head -c 4m /dev/zero >>/data/x; do usleep 100000; done' >/data/check")
        assert "that a drill leaves free" in drill(cluster, "db", check=False)
        store("echo true >/data/check; head -c 90000000 /dev/urandom >/data/rows")
        assert "does not fit on w1: it needs 90MB" in drill(cluster, "db", check=False)
        cluster.swarm("m1", "service", "update", "--constraint-rm", "node.hostname==w1", "db")
        assert "restored on m1; its check has passed" in drill(cluster, "db")
        assert list_objects(cluster) == ["db", "db"]


@pytest.mark.long
def test_dump_is_replayed_with_the_name_slot_and_subpath_of_its_service(site):
    """A job that sorts first also writes to the volume, and would end at once."""
    cluster, _ = site
    create = ("m1", "service", "create", "--no-resolve-image", "--constraint", "node.hostname==w1")
    cluster.swarm(
        *(*create, "--name", "a-init", "--mode", "replicated-job", "--entrypoint", "sh"),
        *("--mount", "source=part1,target=/1", "--mount", "source=part2,target=/2", "web:1"),
        *("-c", "mkdir -m 777 /1/sub /2/sub"),
    )
    commands = ("dump=cat $FILE", "restore=cat >$FILE", "check=grep second /data/parts-2")
    labels = "".join(f",volume-label=swarm.backup.{command}" for command in commands)
    cluster.swarm(
        *(*create, "--name", "parts", "--replicas", "2", "--init", "--user", "1000"),
        *("--env", "FILE=/data/{{.Service.Name}}-{{.Task.Slot}}", "--env", 'TEXT={{"{{"}}.X}}'),
        *("--mount", "source=part{{.Task.Slot}},target=/data,volume-subpath=sub" + labels),
        *("--entrypoint", "sleep", "web:1", "86400"),
    )
    file = find_content(cluster, "w1", "part2") / "sub/parts-2"
    file.write_text("second")
    cluster.swarm("m1", "volume", "backup", "part2")
    file.write_text("mistake")
    assert "its check has passed" in drill(cluster, "part2")
    cluster.swarm("m1", "volume", "restore", "part2")
    assert file.read_text() == "second"


@pytest.mark.long
def test_drill_moves_on_when_its_node_dies(site):
    """This is the last test with that node. The cluster remembers no scratch volume of it."""
    cluster, _ = site
    back_up(cluster, "mobile", "sleep 4")
    cluster.swarm("m1", "service", "update", "--constraint-rm", "node.hostname==w1", "mobile")
    drill(cluster, "--detach", "mobile")
    wait_for_check(cluster)
    cluster.lab.kill("w1")
    wait_for(lambda: not is_busy(cluster), "the drill ends", 90)
    assert get_set(cluster, "mobile")["RestoredAt"]
    done = cluster.swarm("m1", "node", "rm", "--force", "w1")
    assert "swarm-restore" not in done.stdout + done.stderr
