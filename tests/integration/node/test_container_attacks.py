"""Hostile containers, a runtime that hangs, and a daemon that is killed in the middle of a stop."""

import base64
import concurrent.futures
import fcntl
import json
import os
import shutil
import signal
from pathlib import Path

from lab.host import HOST_ADDRESS

SLEEP = ("bb:1", "sleep", "1000")
HANGING = """#!/bin/sh
for word; do
    if [ "$word" = "$(cat {0}/step)" ]; then touch {0}/hangs; exec sleep 1000; fi
done
exec {1} "$@"
"""


def status(node, name):
    """Return the state of a container."""
    return node.api.api.inspect_container(name)["State"]["Status"]


def test_a_removal_gives_up_a_start_that_hangs(
    bare_node, rootfs, tmp_path, monkeypatch, eventually
):
    """In both steps of the runtime; nor does such a start at the daemon's own hold up others."""
    node, step, hangs = bare_node, tmp_path / "step", tmp_path / "hangs"
    step.write_text("none")
    (tmp_path / "crun").write_text(HANGING.format(tmp_path, shutil.which("crun")))
    (tmp_path / "crun").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    node.start_daemon("--runtime", "crun")
    node.docker("import", str(rootfs), "bb:1")
    edits = {"hooks": [{"hookName": "poststart", "path": "/bin/true"}]}
    described = {
        "cdiVersion": "0.6.0",
        "kind": "a.test/kind",
        "devices": [{"name": "c", "containerEdits": edits}],
    }
    node.host.exec("sh", "-c", 'mkdir /run/cdi; echo "$0" > /run/cdi/a.json', json.dumps(described))
    device = ("--device", "a.test/kind=c")
    with concurrent.futures.ThreadPoolExecutor() as pool:
        for word in ("create", "start"):
            step.write_text(word)
            run = pool.submit(
                node.docker, "run", "-d", "--name", "one", *device, *SLEEP, check=False
            )
            eventually(hangs.exists, what="the runtime hangs")
            node.docker("rm", "-f", "one")
            assert "was removed before the runtime had started it" in run.result().stderr
            hangs.unlink()
    step.write_text("none")
    made = node.docker("run", "-d", "--restart", "always", *SLEEP).stdout.strip()
    node.docker("kill", made)
    node.host.kill_daemon()
    step.write_text(made)
    node.start_daemon("--runtime", "crun")
    eventually(hangs.exists, what="the runtime hangs")
    node.docker("run", "--rm", "bb:1", "true")
    node.docker("rm", "-f", made)
    assert node.docker("ps", "-aq").stdout == ""
    assert str(node.host.state) not in node.host.exec("cat", "/proc/mounts").stdout


def test_what_a_user_has_ended_stays_so(shared_idle_node, eventually):
    """If it waits for its restart, if it is paused, and if only the next daemon sees its end."""
    node, policy = shared_idle_node, ("--restart", "unless-stopped")
    node.docker("run", "-d", "--name", "fails", *policy, "bb:1", "false")
    eventually(lambda: status(node, "fails") == "restarting")
    node.docker("kill", "fails")
    node.docker("run", "-d", "--name", "deaf", *policy, *SLEEP)
    node.docker("pause", "deaf")
    node.docker("kill", "-s", "TERM", "deaf")
    assert status(node, "deaf") == "running"
    pid = node.api.api.inspect_container("deaf")["State"]["Pid"]
    node.host.kill_daemon()
    node.host.exec("sh", "-c", f"kill -9 {pid}")
    node.start_daemon()
    node.docker("run", "--rm", "bb:1", "true")  # This waits until all were taken over.
    eventually(lambda: {status(node, "deaf"), status(node, "fails")} == {"exited"})


def test_a_container_cannot_spoil_what_is_said_of_it(shared_idle_node):
    """Neither by names that are no UTF-8, nor by a lease on a file that the daemon reads."""
    node = shared_idle_node
    node.docker("run", "-d", "--name", "one", "--cap-add", "NET_ADMIN", *SLEEP)
    script = r"""odd=$(printf 'e\377\034x'); touch /$odd /etc/passwd; ln -s $odd /link
    ip link set eth0 down; ip link set eth0 name $odd"""
    node.docker("exec", "one", "sh", "-ec", script)
    one, shown = node.api.containers.get("one"), "e\ufffd\x1cx"
    assert f"/{shown}" in [change["Path"] for change in one.diff()]
    archive, described = one.get_archive("/link")
    assert b"e\xff\x1cx" in b"".join(archive)
    assert described["linkTarget"].endswith(shown)
    assert list(one.stats(stream=False, one_shot=True)["networks"]) == [shown]
    root = f"/proc/{node.host.init_pid}/root{one.attrs['GraphDriver']['Data']['MergedDir']}"
    with Path(root, "etc/passwd").open("r+b") as file:
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # Nothing happens at this one.
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        done = node.docker("exec", "one", "true", check=False)
    assert "has a lease on it" in done.stdout + done.stderr


def test_a_copy_takes_no_mount_away(shared_idle_node, tmp_path):
    """Not by its own name, and not among other files."""
    node, new = shared_idle_node, tmp_path / "www"
    (tmp_path / "kept").write_text("kept")
    new.mkdir()
    for name in ("index.html", "z z"):
        (new / name).write_text("new")
    node.docker("run", "-d", "--name", "one", "-v", f"{tmp_path}/kept:/www/z z:ro", *SLEEP)
    for source, target in ((new / "z z", "one:/www/z z"), (new, "one:/")):
        assert "it is mounted" in node.docker("cp", str(source), target, check=False).stderr
    assert node.docker("exec", "one", "cat", "/www/z z").stdout == "kept"


def test_a_port_answers_at_its_addresses_alone(idle_node, eventually):
    """Those of one family, or a single one; the next daemon knows that, too."""
    node = idle_node
    node.host.exec("ip", "address", "add", "fd00:5::1/64", "dev", "eth0", "nodad")
    ports = ("-p", "0.0.0.0:81:80", "-p", "0.0.0.0:82:80", "-p", "[::]:82:80")
    ports += ("-p", "[::]:83:80", "-p", "[::1]:84:80", "-p", "127.0.0.1:84:80")
    ports += ("-p", "[fd00:5::1]:85:80")
    node.docker("run", "-d", "--name", "web", *ports, "bb:1", "httpd", "-f", "-h", "/www")
    addresses = [HOST_ADDRESS, "127.0.0.1", "[fd00:5::1]", "[::1]"]

    def answering(port):
        get = ("busybox", "wget", "-Y", "off", "-qO-")
        pages = {
            one: node.host.exec(*get, f"http://{one}:{port}", check=False) for one in addresses
        }
        return [one for one, done in pages.items() if "hello" in done.stdout]

    expected = {
        82: addresses,
        81: addresses[:2],
        83: addresses[2:],
        84: ["127.0.0.1", "[::1]"],
        85: ["[fd00:5::1]"],
    }
    for is_restarted in (False, True):
        if is_restarted:
            node.host.kill_daemon()
            node.start_daemon()
        # A daemon answers before it has taken its containers over, so each port may come late.
        for port, at in expected.items():
            eventually(lambda port=port, at=at: answering(port) == at, what=f"{port} at {at}")
    node.host.exec("busybox", "httpd", "-p", "[fd00:5::1]:86")
    for port in ("127.0.0.1:81:80", "[::1]:83:80", "85:80", "86:80"):
        assert "allocated" in node.docker("run", "-d", "-p", port, *SLEEP, check=False).stderr
    node.docker("network", "create", "other")
    server = ("bb:1", "httpd", "-f", "-h", "/www")
    node.docker("run", "-d", "--network", "other", "-p", "0.0.0.0:83:80", *server)
    eventually(lambda: answering(83) == addresses)


def test_clients_find_what_they_know_of_dockerd(shared_idle_node):
    """Volumes, exposed ports, the domain, settings of a commit; and streams have an end."""
    node = shared_idle_node
    names = ("--name", "one", "--hostname", "a", "--domainname", "b.test")
    node.docker("create", *names, "-v", "data:/data", "--expose", "99", "-e", "A=1", *SLEEP)
    one = node.api.containers.get("one")
    assert one.attrs["Mounts"][0]["Source"] == node.api.volumes.get("data").attrs["Mountpoint"]
    assert node.docker("logs", "-f", "one").stdout == ""
    one.start()
    assert node.docker("ps", "--format", "{{.Ports}}").stdout == "99/tcp\n"
    said = one.exec_run(["sh", "-c", "hostname -f; cat /proc/sys/kernel/domainname"]).output
    assert said == b"a.b.test\nb.test\n"
    config = one.commit(conf={"Cmd": ["true"], "Env": ["B=2"]}).attrs["Config"]
    assert (config["Cmd"], sorted(config["Env"])) == (["true"], ["A=1", "B=2"])
    stats = one.stats(decode=True)
    assert next(stats)["memory_stats"]
    one.remove(force=True)
    assert len(list(zip(stats, range(60), strict=False))) < 60


def test_a_file_server_that_cannot_be_had_is_named(shared_idle_node):
    """Its password is not, and the volume can be removed afterwards."""
    node = shared_idle_node
    for server, said in (("127.0.0.1", "mount :/export (nfs)"), ("a..b", 'server "a..b"')):
        options = {"type": "nfs", "device": ":/export", "o": f"addr={server},password=hidden"}
        volume = node.api.volumes.create("far", driver_opts=options)
        done = node.docker("run", "--rm", "-v", "far:/far", "bb:1", "true", check=False)
        assert said in done.stderr
        assert "hidden" not in done.stderr + node.host.log.read_text()
        volume.remove()


def test_later_containers_are_confined_as_the_first(idle_node):
    """They get the filter that crun compiled for the first, unchanged, through the annotation."""
    made = [idle_node.docker("run", "-d", "--cap-add", "SYS_PTRACE", *SLEEP).stdout for _ in "ab"]
    states = [idle_node.host.run / "crun" / one.strip() for one in made]
    first, later = ((state / "seccomp.bpf").read_bytes() for state in states)
    assert later == first
    annotations = json.loads((states[1] / "config.json").read_text())["annotations"]
    assert base64.b64decode(annotations["run.oci.seccomp_bpf_data"]) == first


def test_a_container_in_the_network_of_another_has_its_names(node):
    """That one may be a task, or have got a new name; and the host can end while it is paused."""
    node.docker("network", "create", "front")
    node.docker("run", "-d", "--name", "one", "--network", "front", "-h", "first", *SLEEP)
    script = "hostname; nslookup -type=a two."
    node.docker(
        "create", "--name", "side", "--network", "container:one", "bb:1", "sh", "-c", script
    )
    node.docker("rename", "one", "two")
    assert node.docker("start", "-a", "side").stdout.startswith("first\n")
    node.create("web", command=("httpd", "-f", "-h", "/www"))
    name = f"web.1.{next(iter(node.wait_running('web', 1)))}"
    joined = ("--network", f"container:{name}", "--pid", f"container:{name}")
    script = "cat /proc/1/comm; until wget -qO- 127.0.0.1; do sleep 0.1; done"
    assert node.docker("run", *joined, "bb:1", "sh", "-c", script).stdout.startswith("httpd\nhello")
    assert "by a task" in node.docker("create", "--name", name, *SLEEP, check=False).stderr
    node.docker("pause", "two")


def test_tasks_commands_and_volumes_have_events(node, eventually, tmp_path):
    """And a copy follows links to their end, if it is asked to."""

    def actions(wanted):
        span = ("--since", "1", "--until", "0s", "--format", "{{.Action}}")
        lines = node.docker("events", *span, "--filter", wanted).stdout.splitlines()
        return list(dict.fromkeys(line.partition(":")[0] for line in lines))

    node.create("web")
    name = f"web.1.{next(iter(node.wait_running('web', 1)))}"
    node.docker("exec", name, "sh", "-c", "ln -s ../www/index.html /tmp/a; ln -s /tmp/a /b")
    node.docker("cp", "-L", f"{name}:/b", str(tmp_path / "page"))
    assert "hello" in (tmp_path / "page").read_text()
    node.docker("service", "rm", "web")
    node.api.volumes.create("data").remove()
    eventually(lambda: "destroy" in actions("type=container"))
    assert actions("type=container") == [
        *("create", "start", "exec_create", "exec_start", "exec_die"),
        *("archive-path", "die", "destroy"),
    ]
    assert actions("event=exec_start") == ["exec_start"]
    eventually(lambda: actions("volume=data") == ["create", "destroy"])
