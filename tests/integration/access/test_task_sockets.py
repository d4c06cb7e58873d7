"""Tasks that call the API with a service account, on a manager and on a worker."""

import contextlib
import json
import os
import select
import socket
import subprocess
import sys

import docker
import pytest

from tests.integration.access.teams import (
    BANK,
    SHOP,
    SLEEP,
    Caller,
    administrator,
    cluster_with_teams,
    grant,
    label,
    user,
)
from tests.integration.cluster.conftest import _eventually as eventually
from tests.support import needs
from worker.execution.apisockets import TASK_CONNECTIONS_MAX

pytestmark = pytest.mark.integration

QUICK = ("--detach", "--no-resolve-image", "--stop-grace-period", "0s")
SERVE = ("sh", "-c", "echo hello; exec httpd -f -p 80 -h /www")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Three managers and a worker with user namespaces; `proxy` has a socket on m1 and w1."""
    with cluster_with_teams("ts", 3, 1, tmp_path_factory.mktemp("image")) as made:
        made.host("w1").root.chmod(0o711)
        restart_worker(made)
        made.swarm("m1", "service-account", "create", "router")
        grant(made, "router", "full-control", SHOP)
        admin = administrator(made)
        create(admin, "shop", "m2", SHOP, "--publish", "8080:80", SLEEP[0], *SERVE)
        create(admin, "bank", "w1", BANK, *SLEEP)
        for host in ("m1", "w1"):
            options = ("--user", "1000", "--constraint", f"node.hostname=={host}")
            made.swarm(
                *("m1", "service", "create", *QUICK, "--name", f"proxy-{host}", *options),
                *("--api-account", "router", *SLEEP),
            )
        yield made


def restart_worker(cluster):
    """Kill the worker's daemon, and start it with user namespaces."""
    cluster.host("w1").kill_daemon()
    cluster.host("w1").start_daemon("--userns-remap", "default")


def create(client, name, host, collection, *rest):
    """Create a service with one task on a node."""
    place = ("--constraint", f"node.hostname=={host}")
    client("service", "create", *QUICK, "--name", name, *label(collection), *place, *rest)


def running_task(cluster, service):
    """Wait for the task of a service."""

    def found():
        filters = json.dumps({"service": [service]}).replace(" ", "")
        tasks = cluster.api("m1", "GET", f"/tasks?filters={filters}")
        return next((task for task in tasks if task["Status"]["State"] == "running"), None)

    return eventually(found, what=f"{service} runs")


def container_of(cluster, service):
    """Return the ID of the container of a service's task."""
    return running_task(cluster, service)["Status"]["ContainerStatus"]["ContainerID"]


def socket_of(cluster, host, service="", path="/var/run/docker.sock"):
    """Return the very file that a task's container sees."""
    pid = running_task(cluster, service or f"proxy-{host}")["Status"]["ContainerStatus"]["PID"]
    return f"/proc/{cluster.host(host).init_pid}/root/proc/{pid}/root{path}"


def client_of(cluster, host):
    """Return the stock client for a task's socket."""
    return Caller(cluster, ["docker", "-H", f"unix://{socket_of(cluster, host)}"])


def services(client):
    """Return the names that a client sees; None if it gets an error."""
    done = client.run("service", "ls", "--format", "{{.Name}}")
    return None if done.returncode else done.stdout.split()


@pytest.mark.capability("API sockets of tasks")
def test_a_task_on_a_worker_has_the_rights_of_its_account(cluster):
    """It sees and changes its account's collection, and nothing else."""
    client = client_of(cluster, "w1")
    assert services(client) == ["shop"]
    client("service", "update", "--detach", "--label-add", "routed=yes", "shop")
    assert client.inspect("service", "shop")["Spec"]["Labels"]["routed"] == "yes"
    assert client.error("service", "rm", "bank") == client.error("service", "rm", "nope").replace(
        "nope", "bank"
    )
    assert "router lacks the permission" in client.error("swarm", "update", "--autolock")


@pytest.mark.parametrize("host", ["m1", "w1"])
def test_streams_and_commands_work_through_the_socket(cluster, host):
    """Events and logs with docker-py; a command with much input, whose end it must get."""
    path = socket_of(cluster, host)
    container = container_of(cluster, "shop")
    with contextlib.closing(docker.DockerClient(f"unix://{path}", version="auto")) as api:
        assert [service.name for service in api.services.list()] == ["shop"]
        eventually(lambda: b"".join(api.services.get("shop").logs(stdout=True)) == b"hello\n")
        with contextlib.closing(api.events(decode=True, filters={"type": "service"})) as events:
            for name in ("bank", "shop"):
                administrator(cluster)("service", "update", "-d", "--label-add", host, name)
            assert next(events)["Actor"]["Attributes"]["name"] == "shop"
    data = os.urandom(1 << 20).hex()
    assert client_of(cluster, host)("exec", "-i", container, "cat", data=data) == data


def test_any_user_of_the_container_may_connect(cluster):
    """Also in a user namespace; on the node, only root can reach the file."""
    task = running_task(cluster, "proxy-w1")
    pid = task["Status"]["ContainerStatus"]["PID"]
    script = (
        "import os, socket, sys\n"
        "os.chdir(sys.argv[1])\n"
        "os.setuid(os.stat('/proc/' + sys.argv[2]).st_uid); assert os.getuid() > 65536\n"
        "s = socket.socket(socket.AF_UNIX); s.connect('docker.sock')\n"
        "s.sendall(b'GET /_ping HTTP/1.0\\r\\n\\r\\n'); print(s.recv(15).decode())"
    )
    inside = [sys.executable, "-c", script, f"/proc/{pid}/root/var/run", str(pid)]
    host = cluster.host("w1")
    assert subprocess.check_output(host.enter(inside), text=True) == "HTTP/1.0 200 OK\n"
    assert (host.socket.parent / "tasks").stat().st_mode & 0o777 == 0o700


def test_connections_beyond_the_limit_wait(cluster):
    """And are served as soon as another one ends."""
    path = socket_of(cluster, "m1")
    with contextlib.ExitStack() as stack:
        opened = []
        for _ in range(TASK_CONNECTIONS_MAX + 1):
            connection = stack.enter_context(socket.socket(socket.AF_UNIX))
            connection.settimeout(60)
            connection.connect(path)
            connection.sendall(b"GET /_ping HTTP/1.1\r\nHost: swarm\r\n\r\n")
            opened.append(connection)
        *served, last = opened
        assert {connection.recv(15) for connection in served} == {b"HTTP/1.1 200 OK"}
        assert select.select([last], [], [], 0.2)[0] == []
        served[0].close()
        assert last.recv(15) == b"HTTP/1.1 200 OK"


def test_a_user_without_host_access_does_not_enter_a_task_with_a_socket(cluster):
    """The manager decides that before it relays. The socket is no obstacle to copying files."""
    admin = administrator(cluster)
    cluster.swarm("m1", "role", "create", "shell", "--from", "view-only", "--action=container.exec")
    erin = user(cluster, "erin", "shell", "/")
    plain, proxy = (container_of(cluster, name) for name in ("bank", "proxy-w1"))
    assert erin("exec", plain, "echo", "in") == "in"
    assert "a container with an API socket" in erin.error("exec", proxy, "true")
    assert "root" in admin("cp", f"{proxy}:/etc/passwd", "-")


def test_a_teams_task_is_reached_by_its_published_port_only(cluster):
    """From another collection's task on another node; they share no ingress network."""
    bank = ("exec", container_of(cluster, "bank"), "timeout", "5")
    admin, url = administrator(cluster), f"{cluster.host('w1').address}:8080"
    eventually(lambda: "hello from swarm" in admin.run(*bank, "wget", "-qO-", url).stdout)
    assert "eth1" not in admin(*bank, "ip", "link")


def test_only_the_tasks_node_gets_a_tunnel(cluster):
    """Not an administrator, not a worker for another node's task, and no task without account."""
    needs.program("curl")
    own, foreign = (running_task(cluster, f"proxy-{host}")["ID"] for host in ("w1", "m1"))
    assert "only the node" in cluster.refused("m1", "POST", f"/tasks/v1/{own}/api")

    def answer(task_id):
        folder = cluster.host("w1").state / "certificates"
        options = ("--cert", folder / "swarm-node.crt", "--key", folder / "swarm-node.key")
        url = f"https://{cluster.host('m3').address}:2377/tasks/v1/{task_id}/api"
        command = ["curl", "-sk", "--noproxy", "*", "-X", "POST", *map(str, options), url]
        return subprocess.check_output(cluster.host("w1").enter(command), text=True, timeout=60)

    assert "is not assigned to node" in answer(foreign)
    assert "has no service account" in answer(running_task(cluster, "bank")["ID"])


def test_the_socket_ends_with_its_task_and_streams_with_the_grant(cluster):
    """The path comes from a label, as a compose file sets it."""
    admin = administrator(cluster)
    cluster.swarm("m1", "service-account", "create", "viewer")
    grant_id = grant(cluster, "viewer", "view-only", SHOP)
    labels = {"swarm.api.account": "viewer", "swarm.api.socket": "/api.sock"}
    deploy = {"placement": {"constraints": ["node.hostname==w1"]}}
    service = {"image": SLEEP[0], "command": SLEEP[1:], "labels": labels, "deploy": deploy}
    compose = json.dumps({"version": "3.8", "services": {"ui": service | {"init": True}}})
    admin("stack", "deploy", "-d", "--resolve-image", "never", "-c", "-", "dash", data=compose)
    path = socket_of(cluster, "w1", "dash_ui", "/api.sock")
    running_task(cluster, "shop")
    follow = ["docker", "-H", f"unix://{path}", "service", "logs", "--raw", "-f", "shop"]
    with subprocess.Popen(follow, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as logs:
        try:
            assert logs.stdout.readline() == b"hello\n"
            cluster.swarm("m1", "grant", "rm", grant_id)
            logs.wait(60)
        finally:
            logs.kill()

    def sockets():
        return [path.name for path in (cluster.host("w1").socket.parent / "tasks").iterdir()]

    assert len(sockets()) == 2
    admin("stack", "rm", "dash")
    eventually(lambda: sockets() == [running_task(cluster, "proxy-w1")["ID"]])


def test_the_socket_survives_a_restart_and_the_loss_of_its_manager(cluster):
    """The task stays the same."""
    task_id, client = running_task(cluster, "proxy-w1")["ID"], client_of(cluster, "w1")
    on_manager = client_of(cluster, "m1")
    restart_worker(cluster)
    eventually(lambda: services(client) == ["shop"])
    lost = eventually(lambda: client.run("info", "--format", "{{.Name}}").stdout).strip()
    cluster.lab.kill_daemon(lost)
    try:
        eventually(lambda: services(client) == ["shop"])
    finally:
        cluster.lab.start(lost)
    eventually(lambda: services(on_manager) == ["shop"])
    assert running_task(cluster, "proxy-w1")["ID"] == task_id
