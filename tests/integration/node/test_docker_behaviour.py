"""Details of containers and tasks that programs and tools for Docker rely on; all on one node."""

import json
import subprocess
import tempfile
from pathlib import Path

import pytest

from tests.integration.node.client import Client, open_socket
from tests.integration.node.conftest import NodeUnderTest, eventually
from tests.support import needs

SLEEP = ("bb:1", "sleep", "1000")
DAEMON_OPTIONS = ("--log-opt", "format=json")
UPGRADE = "Host: x\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n"


@pytest.fixture(scope="module")
def node(rootfs):
    """A manager whose default log format is JSON."""
    needs.program("docker")
    node = NodeUnderTest(Path(tempfile.mkdtemp(prefix="swt-")))
    try:
        node.host.start()
        node.start_daemon(*DAEMON_OPTIONS)
        node.docker("import", str(rootfs), "bb:1")
        node.init()
        yield node
    finally:
        node.close_client()
        node.host.stop()


def task_container(node, name):
    """Return the ID of the container of a service's only task."""
    node.wait_running(name, 1)
    return node.tasks(name)[0]["Status"]["ContainerStatus"]["ContainerID"]


def entries_of(node, container):
    """Return the complete entries of a container's JSON files, oldest first."""
    newest = Path(node.api.api.inspect_container(container)["LogPath"])
    older = sorted(newest.parent.glob(f"{newest.name}.*"), key=lambda path: -int(path.suffix[1:]))
    try:
        data = b"".join(path.read_bytes() for path in (*older, newest))
    except FileNotFoundError:
        return []  # It is being rotated.
    return [json.loads(line) for line in data.split(b"\n")[:-1]]


@pytest.mark.parametrize("command", [("stop", "-t", "1"), ("rm", "-f")])
def test_container_ends_while_clients_do_not_read(node, command):
    """One client is attached to the container, and one to a command in it."""
    script = "until [ -e /go ]; do sleep 0.1; done; yes"
    container = node.docker("run", "-d", "bb:1", "sh", "-c", script).stdout.strip()
    query = "stream=1&stdout=1"
    with open_socket(node.host.socket) as attached, open_socket(node.host.socket) as executing:
        attached.sendall(
            f"POST /containers/{container}/attach?{query} HTTP/1.1\r\n{UPGRADE}\r\n".encode()
        )
        assert b"101" in attached.recv(4096)
        exec_id = node.api.api.exec_create(container, ["sh", "-c", "touch /go; yes"])["Id"]
        executing.sendall(f"POST /exec/{exec_id}/start HTTP/1.1\r\n{UPGRADE}\r\n".encode())
        log = (
            Path(node.api.api.inspect_container(container)["LogPath"]).with_name("logspool") / "log"
        )
        sizes = [0]

        def is_blocked():
            sizes.append(log.stat().st_size)
            return sizes[-1] and sizes[-10:] == [sizes[-1]] * 10

        eventually(is_blocked, what="the monitor waits for the client")
        node.docker(*command, container)
        assert container not in node.docker("ps", "-q", "--no-trunc").stdout


def test_slow_client_gets_all_output_of_a_container_that_has_exited(node):
    """The client only reads after the exit."""
    container = node.docker("create", "--log-driver", "none", "bb:1", "seq", "50000").stdout.strip()
    command = ["docker", "-H", f"unix://{node.host.socket}", "start", "-a", container]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as client:
        eventually(lambda: node.api.containers.get(container).status == "exited", what="the exit")
        assert client.stdout.read().split() == [b"%d" % number for number in range(1, 50_001)]


def test_timed_out_health_check_leaves_no_process(node):
    """Not even a zombie, although the first process reaps none."""
    check = "[ -e /once ] && exit 0; touch /once; (setsid sleep 500; true) | sleep 501 || exit 1"
    options = ("--health-cmd", check, "--health-interval", "200ms", "--health-timeout", "2s")
    container = node.docker("run", "-d", *options, *SLEEP).stdout.strip()
    eventually(lambda: node.api.containers.get(container).health == "healthy", what="a later check")
    processes = node.docker("exec", container, "ps", "-o", "stat,comm").stdout
    assert [line.split() for line in processes.splitlines() if "sleep" in line] == [["S", "sleep"]]
    node.docker("rm", "-f", container)


def test_standard_files_exist_and_are_not_changes(node):
    """Also with a read-only root."""
    container = node.docker("run", "-d", "--read-only", *SLEEP).stdout.strip()
    script = "ls /.dockerenv; readlink /etc/mtab"
    assert (
        node.docker("exec", container, "sh", "-c", script).stdout == "/.dockerenv\n/proc/mounts\n"
    )
    changes = node.docker("diff", container).stdout
    assert "dockerenv" not in changes
    assert "/etc" not in changes


@pytest.mark.parametrize(("own", "other"), [("0", "1000"), ("1000", "1001")])
def test_command_of_another_user_opens_its_streams(node, own, other):
    """With and without a terminal."""
    container = node.docker("run", "-d", "-u", own, *SLEEP).stdout.strip()
    for flags in (("-t",), ()):
        done = node.docker("exec", *flags, "-u", other, container, "sh", "-c", "id -u >/dev/stdout")
        assert done.stdout.strip() == other
    eventually(lambda: not list((node.host.run / "exec").iterdir()), what="no file is left")


def test_input_that_arrives_with_the_request_is_kept(node):
    """The client does not wait for the response."""
    container = node.docker("run", "-d", *SLEEP).stdout.strip()
    exec_id = node.api.api.exec_create(container, ["head", "-n", "1"], stdin=True)["Id"]
    head = f"POST /exec/{exec_id}/start HTTP/1.1\r\n{UPGRADE}Content-Type: application/json\r\n"
    answer = Client(node.host.socket).raw(f"{head}Content-Length: 2\r\n\r\n{{}}early\n".encode())
    assert b"Upgrade: tcp" in answer
    assert answer.endswith(b"early\n")


def test_inspect_shows_the_options_of_a_task(node):
    """The task also inherits the node's log format beside its own log options."""
    options = ("--sysctl", "net.core.somaxconn=99", "--host", "db:10.0.0.1", "--ulimit", "core=0")
    node.create("shown", *options, "--log-driver", "json-file", "--log-opt", "max-size=1m")
    container = task_container(node, "shown")
    shown = node.api.api.inspect_container(container)
    host = shown["HostConfig"]
    assert host["Sysctls"] == {"net.core.somaxconn": "99"}
    assert host["ExtraHosts"] == ["db:10.0.0.1"]
    assert host["Ulimits"] == [{"Name": "core", "Soft": 0, "Hard": 0}]
    assert shown["LogPath"].endswith(f"/containers/{container}/{container}-json.log")
    # Docker's client always sends a value for `Init`.
    node.api.services.create("bb:1", ["sleep", "1000"], name="plain")
    plain = node.api.api.inspect_container(task_container(node, "plain"))
    assert plain["HostConfig"].get("Init") is None


def test_small_differences(node):
    """A volume's name, the backing file system, docker-py's runtime, and SELinux labels."""
    api = node.api.api
    assert api.create_volume("v")["Name"] == "v"
    assert dict(api.info()["DriverStatus"])["Backing Filesystem"] not in {"", "<unknown>"}
    label = ["label=level:s0:c0,c3"]
    config = api.create_host_config(security_opt=label)
    created = api.create_container("bb:1", ["true"], runtime="runc", host_config=config)
    assert "SELinux" in created["Warnings"][0]
    api.start(created)
    host = api.inspect_container(created)["HostConfig"]
    assert (host["Runtime"], host["SecurityOpt"]) == ("runc", label)


@pytest.mark.capability("JSON logs")
def test_json_log_has_each_line_once_across_kills_rotation_and_restarts(node):
    """The daemon is killed and stopped while the container writes."""
    script = "for i in $(seq 0 39); do seq ${i}000 ${i}999; sleep 0.15; done; printf end"
    options = ("--log-opt", "max-size=50k", "--log-opt", "max-file=999999999", "--log-opt", "tag=t")
    container = node.docker("run", "-d", *options, "bb:1", "sh", "-c", script).stdout.strip()
    for signal in ("KILL", "TERM"):
        eventually(lambda: entries_of(node, container), what="lines are copied")
        node.host.kill_daemon(signal)
        node.start_daemon(*DAEMON_OPTIONS)
    wanted = [*(f"{number}\n" for number in range(40_000)), "end"]

    def has_copied(lines):
        return [entry["log"] for entry in entries_of(node, container)] == lines

    eventually(lambda: has_copied(wanted), what="each line is there once")
    node.docker("start", container)
    eventually(lambda: has_copied(wanted * 2), what="the second run is added")
    entry = entries_of(node, container)[0]
    assert entry == {"log": "0\n", "stream": "stdout", "attrs": {"tag": "t"}, "time": entry["time"]}
    assert node.docker("logs", "--tail", "2", container).stdout == "39999\nend"
    directory = Path(node.api.api.inspect_container(container)["LogPath"]).parent
    assert [path.name for path in directory.glob("*log")] == [f"{container}-json.log"]


def test_json_log_is_completed_for_a_container_that_ended_without_a_daemon(node, tmp_path):
    """Its output was far beyond `max-size` by then."""
    script = "until [ -e /data/go ]; do sleep 0.1; done; seq 5000"
    options = ("--log-opt", "max-size=20k", "--log-opt", "max-file=100", "-v", f"{tmp_path}:/data")
    container = node.docker("run", "-d", *options, "bb:1", "sh", "-c", script).stdout.strip()
    node.host.kill_daemon()
    (tmp_path / "go").touch()
    eventually((node.host.run / "ends" / container / "exit").exists, what="the container has ended")
    node.start_daemon(*DAEMON_OPTIONS)
    wanted = [f"{number}\n" for number in range(1, 5001)]
    eventually(lambda: [entry["log"] for entry in entries_of(node, container)] == wanted)
