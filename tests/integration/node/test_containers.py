"""Single containers, by the stock client and docker-py, on a node that is in no swarm."""

import asyncio
import concurrent.futures
import contextlib
import json
import os
import signal
import subprocess
import time
from pathlib import Path

import aiohttp
import docker
import pytest

from lab.host import HOST_ADDRESS
from tests.integration.node.client import Client

AT_ONCE = 8
RUNS = int(os.environ.get("SWARM_CONTAINER_RUNS", "40"))


@pytest.fixture
def idle_node(shared_idle_node):
    """These tests share a node."""
    return shared_idle_node


@pytest.fixture
def one(idle_node):
    """A running container of a user."""
    idle_node.docker("run", "-d", "--name", "one", "bb:1", "sleep", "1000")
    return idle_node


def state(node, name):
    """Return a container's state and its exit code."""
    found = node.api.api.inspect_container(name)["State"]
    return found["Status"], found["ExitCode"]


def test_each_of_many_prints_its_line_and_ends(idle_node):
    """Several at a time; nothing of what is written just before the end is lost, or left."""

    def run(number):
        command = ("sh", "-c", f"echo {number}; exit {number % 7}")
        done = idle_node.docker("run", "--rm", "bb:1", *command, check=False)
        return done.stdout, done.returncode, done.stderr

    with concurrent.futures.ThreadPoolExecutor(AT_ONCE) as pool:
        found = list(pool.map(run, range(RUNS)))
    assert found == [(f"{number}\n", number % 7, "") for number in range(RUNS)]
    assert idle_node.docker("ps", "-aq").stdout == ""


@pytest.mark.capability("standalone containers")
def test_what_comes_in_goes_out(idle_node):
    """A megabyte, and both streams apart; a closed input ends the program."""
    data = "0123456789abcde\n" * (1 << 16)
    # Most of the input is still under way when the container has ended.
    done = idle_node.docker("run", "-i", "--rm", "bb:1", "head", "-n", "1", stdin="y\n" * 5_000_000)
    assert done.stdout == "y\n"
    done = idle_node.docker("run", "-i", "--rm", "bb:1", "cat", stdin=data)
    assert done.stdout == data
    done = idle_node.docker(
        *("run", "--log-opt", "tag={{.Name}}", "bb:1"),
        *("sh", "-c", "echo out; echo err >&2; exit 3"),
        check=False,
    )
    assert (done.stdout, done.stderr, done.returncode) == ("out\n", "err\n", 3)
    (left,) = idle_node.api.containers.list(all=True)
    assert left.logs(stdout=True, stderr=False) == b"out\n"
    unlogged = ("run", "--name", "unlogged", "--log-driver", "none", "bb:1", "echo", "out")
    assert idle_node.docker(*unlogged).stdout == "out\n"
    with pytest.raises(docker.errors.APIError, match="driver does not support reading") as raised:
        idle_node.api.containers.get("unlogged").logs()
    assert raised.value.status_code == 501


def test_docker_py_gets_output_that_comes_at_once(one):
    """It forgets what it reads together with the head of an answer."""
    one.docker("run", "--name", "old", "bb:1", "echo", "hello")
    api = one.api.api
    found = [api.attach("old", stream=False, logs=True) for _ in range(AT_ONCE)]
    found += [api.exec_start(api.exec_create("one", "echo hello")) for _ in range(AT_ONCE)]
    assert found == [b"hello\n"] * 2 * AT_ONCE


def test_a_container_keeps_what_it_has_written(one, eventually):
    """Over a stop and a start; its signal and its time for the end are its own."""
    one.docker("exec", "one", "sh", "-c", "echo kept > /file; chmod 700 /")
    one.docker("stop", "-t", "0", "one")
    assert state(one, "one") == ("exited", 137)
    one.docker("start", "one")
    assert one.docker("exec", "one", "sh", "-c", "cat /file; stat -c %a /").stdout == "kept\n700\n"
    one.docker("restart", "-t", "0", "one")
    assert one.docker("exec", "one", "cat", "/file").stdout == "kept\n"
    done = one.docker("rm", "one", check=False)
    assert "stop the container before removing or force remove" in done.stderr
    one.docker("rm", "-f", "one")
    command = ("sh", "-c", "trap 'exit 5' USR1; echo ready; while :; do sleep 0.1; done")
    one.docker("run", "-d", "--name", "two", "--stop-signal", "USR1", "bb:1", *command)
    two = one.api.containers.get("two")
    eventually(lambda: two.logs() == b"ready\n", what="it listens for the signal")
    one.docker("stop", "two")
    assert state(one, "two") == ("exited", 5)
    assert one.docker("wait", "two").stdout == "5\n"


def test_a_container_survives_its_daemon(one, eventually):
    """It runs on, and one that has ended meanwhile is started again if its user wants that."""
    again = ("--restart", "unless-stopped")
    one.docker("run", "-d", "--name", "again", *again, "bb:1", "sleep", "1000")
    one.docker("run", "-d", "--name", "stopped", *again, "bb:1", "sleep", "1000")
    one.docker("stop", "-t", "0", "stopped")
    pids = {name: one.api.api.inspect_container(name)["State"]["Pid"] for name in ("one", "again")}
    one.host.kill_daemon()
    subprocess.run(one.host.enter(["kill", "-9", str(pids["again"])]), check=True)
    one.start_daemon()
    eventually(lambda: state(one, "again")[0] == "running", what="it was started again")
    found = one.api.api.inspect_container("one")["State"]
    assert (found["Status"], found["Pid"]) == ("running", pids["one"])
    assert state(one, "stopped") == ("exited", 137)
    one.docker("stop", "-t", "0", "one")
    assert state(one, "one") == ("exited", 137)


def test_restart_policies(idle_node, eventually):
    """A failing container is started again so often; with `--rm` that makes no sense."""
    policy = ("--restart", "on-failure:2")
    idle_node.docker("run", "-d", "--name", "fails", *policy, "bb:1", "sh", "-c", "echo x; exit 2")
    eventually(lambda: state(idle_node, "fails") == ("exited", 2), what="it has given up")
    assert idle_node.api.api.inspect_container("fails")["RestartCount"] == 2
    assert idle_node.docker("logs", "fails").stdout == "x\n" * 3
    with pytest.raises(docker.errors.APIError, match="can't create 'AutoRemove' container"):
        idle_node.api.containers.create(
            "bb:1", "true", auto_remove=True, restart_policy={"Name": "always"}
        )


def test_what_cannot_be_run_says_why(idle_node):
    """With the exit codes of a shell, and nothing is left of it."""
    with pytest.raises(docker.errors.NotFound, match="wanted linux/arm64, actual: linux/amd"):
        idle_node.api.api.create_container("bb:1", "true", platform="linux/arm64")
    for command, code, text in (
        ("nosuch", 127, 'exec: "nosuch": executable file not found in $PATH'),
        ("/etc/passwd", 126, "permission denied"),
    ):
        done = idle_node.docker("run", "--rm", "bb:1", command, check=False)
        assert done.returncode == code
        assert text in done.stderr
    for options, text in (
        (("--name", "a b"), "Invalid container name"),
        (("--memory", "1m"), "Minimum memory limit allowed is 6MB"),
        (("--gpus", "all"), "could not select device driver"),
        (("--device", "vendor.com/net=1"), "unresolvable CDI devices vendor.com/net=1"),
        (("-v", "a:b:c:d"), "invalid volume specification"),
        (("--security-opt", "what=x"), "invalid --security-opt"),
        (("--network", "nosuch"), "nosuch"),
    ):
        done = idle_node.docker("run", "--rm", *options, "bb:1", "true", check=False)
        assert done.returncode == 125
        assert text in done.stderr
    assert idle_node.docker("ps", "-aq").stdout == ""
    device = {"path": "/dev/vendor1", "hostPath": "/dev/zero"}
    described = {"name": "1", "containerEdits": {"deviceNodes": [device]}}
    text = json.dumps({"cdiVersion": "0.6.0", "kind": "vendor.com/net", "devices": [described]})
    write = 'mkdir -p /run/cdi && printf %s "$0" > /run/cdi/vendor.json'
    idle_node.host.exec("sh", "-c", write, text)
    run = ("run", "--rm", "--device", "vendor.com/net=1", "bb:1")
    assert idle_node.docker(*run, "head", "-c", "1", "/dev/vendor1").stdout == "\0"


def test_pause_and_signals(one):
    """A paused container is shown, refuses commands, and can be killed."""
    one.docker("pause", "one")
    assert "(Paused)" in one.docker("ps").stdout
    assert "is paused" in one.docker("exec", "one", "true", check=False).stderr
    one.docker("unpause", "one")
    one.docker("exec", "one", "true")
    one.docker("pause", "one")
    one.docker("kill", "one")
    assert one.docker("wait", "one").stdout == f"{128 + signal.SIGKILL}\n"


def test_a_cgroup_namespace_hides_where_a_container_is(idle_node):
    """Its cgroup is the root there; without one it sees the node's path."""
    for mode, is_root in (("private", True), ("host", False)):
        run = ("run", "--name", mode, "--cgroupns", mode, "bb:1", "cat", "/proc/self/cgroup")
        paths = {line.split(":")[2] for line in idle_node.docker(*run).stdout.splitlines()}
        assert ("/" in paths and len(paths) == 1) == is_root, paths
        host = idle_node.api.containers.get(mode).attrs["HostConfig"]
        assert host["CgroupnsMode"] == mode
        assert host["Isolation"] == ""
        assert host["Runtime"] == idle_node.api.info()["DefaultRuntime"]
    done = idle_node.api.api.create_host_config(cgroupns="wrong")
    with pytest.raises(docker.errors.APIError, match="invalid cgroup namespace mode: wrong"):
        idle_node.api.api.create_container("bb:1", "true", host_config=done)


def test_ports_and_networks_of_containers(idle_node, eventually):
    """A published port answers on the node; a second container with it is refused."""
    web = ("bb:1", "httpd", "-f", "-p", "80", "-h", "/etc")
    idle_node.docker("run", "-d", "--name", "web", "-p", "8080:80", *web)
    assert idle_node.docker("port", "web").stdout.splitlines() == [
        *("80/tcp -> 0.0.0.0:8080", "80/tcp -> [::]:8080")
    ]
    ask = ("sh", "-c", 'printf "GET /hostname HTTP/1.0\\r\\n\\r\\n" | nc 127.0.0.1 $0')
    name = idle_node.api.containers.get("web").id[:12]
    for network, port in (("host", "8080"), ("container:web", "80")):
        said = idle_node.docker("run", "--rm", "--network", network, "bb:1", *ask, port).stdout
        assert said.splitlines()[-1] == name
    idle_node.docker("run", "-d", "--name", "private", "-p", "127.0.0.1:8081:80", *web)
    assert idle_node.docker("port", "private").stdout == "80/tcp -> 127.0.0.1:8081\n"
    far = ("sh", "-c", f"nc -w 1 {HOST_ADDRESS} $0 < /dev/null")
    for port, is_open in (("8080", True), ("8081", False)):
        near = idle_node.docker("run", "--rm", "--network", "host", "bb:1", *ask, port)
        assert "200 OK" in near.stdout
        done = idle_node.docker("run", "--rm", "bb:1", *far, port, check=False)
        assert (done.returncode == 0) == is_open
    # The container of the host's network has 80, and a program of the node would have it as well.
    idle_node.docker("run", "-d", "--name", "near", "--network", "host", *web)
    listens = ("exec", "near", "wget", "-qO-", "http://127.0.0.1/hostname")
    eventually(lambda: idle_node.docker(*listens, check=False).returncode == 0, what="it listens")
    done = idle_node.docker("run", "--rm", "-p", "80:80", *web, check=False)
    assert "0.0.0.0:80 failed: port is already allocated" in done.stderr
    done = idle_node.docker("run", "--rm", "-p", "192.0.2.1:8082:80", *web, check=False)
    assert "cannot assign requested address" in done.stderr
    done = idle_node.docker("run", "--rm", "-p", "8080:80", *web, check=False)
    assert "port is already allocated" in done.stderr


def test_volumes_of_containers(idle_node):
    """Anonymous ones go with `--rm` and `rm -v`; named ones stay, and can be shared."""
    idle_node.docker("run", "--rm", "-v", "/data", "bb:1", "true")
    assert idle_node.docker("volume", "ls", "-q").stdout == ""
    writes = ("sh", "-c", "echo a > /data/file; sleep 1000")
    idle_node.docker("run", "-d", "--name", "first", "-v", "named:/data", "bb:1", *writes)
    reads = ("sh", "-c", "until [ -s /data/file ]; do sleep 0.1; done; cat /data/file; > /data/x")
    done = idle_node.docker(
        "run", "--rm", "--volumes-from", "first:ro", "bb:1", *reads, check=False
    )
    assert done.stdout == "a\n"
    assert "Read-only file system" in done.stderr
    done = idle_node.docker("volume", "rm", "named", check=False)
    assert "in use" in done.stderr
    idle_node.docker("rm", "-fv", "first")
    idle_node.docker("volume", "rm", "named")


@pytest.mark.capability("health checks")
def test_health_and_events(idle_node, eventually):
    """A health check runs in the container, and others hear of its result."""
    start = time.time()
    check = ("--health-cmd", "test -e /ok", "--health-interval", "100ms", "--health-retries", "1")
    idle_node.docker("run", "-d", "--name", "sick", *check, "bb:1", "sleep", "1000")
    sick = idle_node.api.containers.get("sick")

    def is_now(word):
        sick.reload()
        return sick.attrs["State"]["Health"]["Status"] == word

    eventually(lambda: is_now("unhealthy"), what="it is unhealthy")
    sick.exec_run("touch /ok")
    eventually(lambda: is_now("healthy"), what="it is healthy")
    found = idle_node.api.events(since=start, until=int(time.time()) + 1, decode=True)
    with contextlib.closing(found) as events:
        found = [one for one in events if one["Type"] in {"container", "network"}]
    assert [one["Action"] for one in found[:3]] == ["create", "connect", "start"]
    joined = {"container": sick.id, "name": "bridge", "type": "bridge"}
    assert found[1]["Actor"]["Attributes"] == joined
    actions = [one["Action"] for one in found]
    assert "health_status: healthy" in actions


def test_a_container_shows_its_parts(one):
    """Its files, the layers of its file system, and its network, for whoever looks from outside."""
    one.docker("exec", "one", "touch", "/written")
    found = one.api.api.inspect_container("one")
    layers = found["GraphDriver"]["Data"]
    assert Path(layers["UpperDir"], "written").exists()
    assert Path(layers["LowerDir"].split(":")[0], "bin").is_dir()
    assert found["Id"][:12] in Path(found["HostsPath"]).read_text()
    inside = ["nsenter", f"--net={found['NetworkSettings']['SandboxKey']}", "ip", "address"]
    seen = subprocess.run(one.host.enter(inside), capture_output=True, text=True, check=True).stdout
    assert found["NetworkSettings"]["Networks"]["bridge"]["IPAddress"] in seen


def test_the_tasks_of_a_swarm_beside_them(bare_node, rootfs, eventually):
    """Both are listed; a task's container that is stopped is replaced, and cannot be renamed."""
    node = bare_node
    node.start_daemon()
    node.docker("import", str(rootfs), "bb:1")
    node.init()
    node.docker("run", "-d", "--name", "own", "bb:1", "sleep", "1000")
    script = "trap 'exit 7' USR1; touch /ready; sleep 1000 & wait"
    options = ("--restart-delay", "0s", "--stop-signal", "USR1", "--stop-grace-period", "60s")
    node.create("web", *options, command=("sh", "-c", script))
    (before,) = node.wait_running("web", 1)
    assert len(node.api.containers.list()) == 2
    (task,) = node.api.containers.list(filters={"is-task": "true"})
    with pytest.raises(docker.errors.APIError, match="belongs to a task"):
        task.rename("other")
    node.docker("exec", task.id, "touch", "/etc/new")
    assert {"C /etc", "A /etc/new"} <= set(node.docker("diff", task.id).stdout.splitlines())
    eventually(lambda: task.exec_run("ls /ready").exit_code == 0, what="it has its handler")
    assert "Invalid signal" in node.docker("kill", "-s", "NO", task.id, check=False).stderr
    task.stop()
    eventually(
        lambda: [one for one in node.running("web") if one != before], what="it was replaced"
    )
    assert node.api.api.inspect_task(before)["Status"]["ContainerStatus"]["ExitCode"] == 7
    node.docker("swarm", "leave", "--force")
    assert [one.name for one in node.api.containers.list()] == ["own"]
    assert node.docker("exec", "own", "echo", "still").stdout == "still\n"


def test_a_browser_attaches_by_a_websocket(idle_node):
    """Input goes in, and both streams come out as they are; it ends with the container."""
    script = "read line; echo got $line; echo end >&2"
    idle_node.docker("run", "-d", "-i", "--name", "one", "bb:1", "sh", "-c", script)
    status, answer = Client(idle_node.host.socket).ask("GET", "/containers/one/attach/ws?stream=1")
    assert (status, b"requires a WebSocket" in answer) == (400, True)

    async def talk():
        connector = aiohttp.UnixConnector(str(idle_node.host.socket))
        query = "stream=1&stdin=1&stdout=1&stderr=1"
        async with (
            aiohttp.ClientSession(connector=connector) as session,
            session.ws_connect(f"http://docker/containers/one/attach/ws?{query}") as websocket,
        ):
            await websocket.send_str("a line\n")
            return b"".join([message.data async for message in websocket])

    assert asyncio.run(asyncio.wait_for(talk(), 30)) == b"got a line\nend\n"
