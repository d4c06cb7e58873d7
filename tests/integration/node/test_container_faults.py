"""Single containers when two things happen at once, and what hostile ones leave for the node."""

import json
import threading
import time

import docker
import pytest


@pytest.fixture
def idle_node(shared_idle_node):
    """All tests of this file share one node."""
    return shared_idle_node


@pytest.fixture
def one(idle_node):
    """A running container with an anonymous volume at /data."""
    idle_node.docker("run", "-d", "--name", "one", "-v", "/data", "bb:1", "sleep", "1000")
    return idle_node


def test_a_volume_stays_as_long_as_a_container_has_it(one):
    """An anonymous one that a second container shares outlives the first."""
    one.docker("exec", "one", "sh", "-c", "echo kept > /data/file")
    one.docker("run", "-d", "--name", "two", "--volumes-from", "one", "bb:1", "sleep", "1000")
    one.docker("rm", "-fv", "one")
    assert one.docker("exec", "two", "cat", "/data/file").stdout == "kept\n"
    one.docker("restart", "-t", "0", "two")
    assert one.docker("exec", "two", "cat", "/data/file").stdout == "kept\n"
    one.docker("rm", "-fv", "two")
    assert one.docker("volume", "ls", "-q").stdout == ""


def test_a_removal_meets_starts(idle_node):
    """Whoever is first: the container is gone at the end, and nothing runs without a record."""
    for number in range(6):
        name = f"race{number}"
        idle_node.docker("create", "--name", name, "bb:1", "sleep", "1000")
        start = threading.Thread(
            target=idle_node.docker, args=("start", name), kwargs={"check": False}
        )
        start.start()
        time.sleep(number / 50)
        idle_node.docker("rm", "-f", name)
        start.join()
    assert idle_node.docker("ps", "-aq").stdout == ""
    assert idle_node.api.info()["ContainersRunning"] == 0


def test_a_stop_ends_the_restarts(idle_node, eventually):
    """Of a container that fails again and again; who waits for it hears of the end."""
    policy = ("--restart", "always")
    idle_node.docker("run", "-d", "--name", "fails", *policy, "bb:1", "false")
    fails = idle_node.api.containers.get("fails")

    def is_restarting():
        fails.reload()
        return fails.status == "restarting" and fails.attrs["RestartCount"] > 2

    eventually(is_restarting, what="it waits for its next start")
    waits = threading.Thread(target=fails.wait, kwargs={"condition": "next-exit"})
    waits.start()
    idle_node.docker("stop", "fails")
    waits.join(20)
    assert not waits.is_alive()
    fails.reload()
    assert fails.status == "exited"


def test_a_restart_keeps_what_is_removed_at_its_end(idle_node):
    """`--rm` is for the end that its user wants, not for the one within a restart."""
    idle_node.docker("run", "-d", "--rm", "--name", "brief", "bb:1", "sleep", "1000")
    idle_node.docker("restart", "-t", "0", "brief")
    assert idle_node.api.containers.get("brief").status == "running"
    idle_node.docker("stop", "-t", "0", "brief")
    with pytest.raises(docker.errors.NotFound):
        idle_node.api.containers.get("brief")


def test_copies_follow_no_link_out_of_the_container(one, tmp_path):
    """Neither when files are unpacked, nor when their modes are set, nor when they are read."""
    victim = tmp_path / "victim"
    victim.mkdir(mode=0o700)
    (victim / "secret").write_text("secret")
    one.docker("exec", "one", "ln", "-s", str(victim), "/out")
    one.docker("exec", "one", "mkfifo", "/pipe")
    inner = tmp_path / "out"
    inner.mkdir(mode=0o755)
    (inner / "new").write_text("new")
    one.docker("cp", str(inner), "one:/", check=False)
    assert victim.stat().st_mode & 0o777 == 0o700
    assert sorted(each.name for each in victim.iterdir()) == ["secret"]
    assert "secret" not in one.docker("cp", "one:/out/secret", "-", check=False).stdout
    # A pipe is copied as one; nobody waits for its writer.
    one.docker("cp", "one:/pipe", str(tmp_path / "pipe"))
    assert (tmp_path / "pipe").is_fifo()


def test_a_whole_system_is_copied_into_a_running_container(one, rootfs):
    """Its archive has directories like /sys, on which something else is mounted there."""
    one.docker("exec", "one", "sh", "-c", "rm -r /www; mkdir -p /www/cgi-bin")
    changes = set(one.docker("diff", "one").stdout.splitlines())
    assert {"D /www/index.html", "C /www/cgi-bin", "D /www/cgi-bin/who"} <= changes
    with rootfs.open("rb") as archive:
        assert one.api.containers.get("one").put_archive("/", archive)
    assert "hello" in one.docker("exec", "one", "cat", "/www/index.html").stdout


def test_copies_reach_the_volumes_of_a_stopped_container(one, tmp_path):
    """As if it ran; and a name with a slash at its end is a directory."""
    one.docker("stop", "-t", "0", "one")
    (tmp_path / "new").write_text("new")
    one.docker("cp", str(tmp_path / "new"), "one:/data/new")
    one.docker("cp", "one:/data/", str(tmp_path / "back"))
    assert (tmp_path / "back/new").read_text() == "new"
    one.docker("start", "one")
    assert one.docker("exec", "one", "cat", "/data/new").stdout == "new"
    assert "/data/new" not in one.docker("diff", "one").stdout


def test_a_filter_of_system_calls_is_the_users(idle_node, tmp_path):
    """`--security-opt seccomp=FILE` has the client send the file's text."""
    profile = tmp_path / "profile.json"
    rule = {"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}
    profile.write_text(json.dumps({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]}))
    option = ("--security-opt", f"seccomp={profile}")
    done = idle_node.docker("run", "--rm", *option, "bb:1", "mkdir", "/x", check=False)
    assert "Operation not permitted" in done.stderr
    idle_node.docker("run", "--rm", "bb:1", "mkdir", "/x")


def test_labels_are_the_users_alone(one):
    """What the daemon marks its containers with is not shown, and cannot be given."""
    assert one.api.containers.get("one").labels == {}
    one.docker("run", "-d", "--name", "two", "--label", "a=b", "bb:1", "sleep", "1000")
    assert one.api.containers.get("two").labels == {"a": "b"}


def test_a_client_that_does_not_read_holds_nobody_up(one):
    """Its container can be stopped while a copy waits for it."""
    one.docker("exec", "one", "dd", "if=/dev/zero", "of=/big", "bs=1M", "count=64")
    stream, _ = one.api.api.get_archive("one", "/big")
    next(iter(stream))
    one.docker("stop", "-t", "0", "one")
    assert one.api.containers.get("one").status == "exited"


def test_nothing_of_a_killed_daemon_hurts_its_containers(one):
    """One that is killed during a commit has paused a container: the next lets it go on."""
    pid = one.api.api.inspect_container("one")["State"]["Pid"]
    one.docker("exec", "one", "dd", "if=/dev/urandom", "of=/big", "bs=1M", "count=200")
    commit = threading.Thread(
        target=one.docker, args=("commit", "one", "made:1"), kwargs={"check": False}
    )
    commit.start()
    time.sleep(0.3)
    one.host.kill_daemon()
    commit.join()
    one.start_daemon()
    assert one.docker("exec", "one", "echo", "lives").stdout == "lives\n"
    assert one.api.api.inspect_container("one")["State"]["Pid"] == pid
