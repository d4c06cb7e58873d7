"""Clients with certificates on another machine: the stock client, docker-py and `swarm`."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

COUNTS = "seq 1 300000"

_DOCKER_PY = """
import docker
client = docker.from_env()
print(client.info()["Swarm"]["Nodes"], [one.name for one in client.services.list()])
"""


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """Two managers and a worker with one task each; the worker's host is also the client's."""
    made = make_cluster("cc", 2, 1, is_formed=True)
    for name in ("m1", "m2", "w1"):
        made.docker(name, "import", str(rootfs), "app:1")
    command = ("sh", "-c", "while :; do echo tick; sleep 0.2; done")
    create = ("service", "create", "--name", "ticks", "--mode", "global", "--no-resolve-image")
    made.docker("m1", *create, "app:1", *command)
    return made


class Client:
    """Somebody with a certificate on the host w1."""

    def __init__(self, cluster, name):
        self.cluster = cluster
        self.folder = cluster.lab.data / f"certificate-{name}"
        made = self.on("m1", "swarm", "client", "create", name, "-o", str(self.folder))
        assert f"DOCKER_CERT_PATH={self.folder}" in made.stdout
        assert [path.stat().st_mode & 0o777 for path in self.folder.iterdir()] == [0o600] * 3

    def on(self, host, *command):
        """Run a command on a host, without the certificate."""
        found = self.cluster.host(host)
        environment = {
            **os.environ,
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "DOCKER_HOST": f"unix://{found.socket}",
            "DOCKER_CONFIG": str(self.cluster.lab.data / "docker-config"),
        }
        return subprocess.run(
            found.enter(list(command)),
            env=environment,
            capture_output=True,
            text=True,
            timeout=60,
            check=True,
        )

    def begin(self, manager, *command):
        """Begin a command on w1 that uses a manager with the certificate."""
        host = self.cluster.host("w1")
        others = ("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE")
        environment = {
            **{name: value for name, value in os.environ.items() if name not in others},
            "DOCKER_HOST": f"tcp://{manager}:2377",
            "DOCKER_TLS_VERIFY": "1",
            "DOCKER_CERT_PATH": str(self.folder),
            "DOCKER_CONFIG": str(self.cluster.lab.data / "docker-config"),
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        }
        return subprocess.Popen(
            host.enter(list(command)),
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def run(self, manager, *command, text="", code=0):
        """Run such a command to its end; return its output."""
        with self.begin(manager, *command) as process:
            output, errors = process.communicate(text, timeout=60)
        assert process.returncode == code, f"{command}: {output}{errors}"
        return output if code == 0 else output + errors

    def container(self, host):
        """Return the name of the container of a host's task."""
        ids = {node["ID"]: name for name, node in self.cluster.nodes("m1").items()}
        (task,) = [
            one for one in self.cluster.api("m1", "GET", "/tasks") if ids[one["NodeID"]] == host
        ]
        return task["Status"]["ContainerStatus"]["ContainerID"]


@pytest.fixture(scope="module")
def alice(cluster):
    """A client whose certificate lasts."""
    return Client(cluster, "alice")


@pytest.mark.capability("client certificates")
def test_the_stock_client_finds_managers_by_address_and_name(cluster, alice):
    """It verifies the manager's certificate."""
    for manager in (cluster.host("m1").address, "m1", "m2"):
        shown = alice.run(manager, "docker", "node", "ls", "--format", "{{.Hostname}}")
        assert shown.split() == ["m1", "m2", "w1"]


def test_docker_py_and_swarm_take_the_same_files(alice):
    """By the same variables; docker-py would prefer a file that is set for all of Python."""
    assert alice.run("m2", sys.executable, "-c", _DOCKER_PY) == "3 ['ticks']\n"
    assert "ticks" in alice.run("m2", "swarm", "service", "ls")


@pytest.mark.parametrize("host", ["m2", "w1"])
def test_commands_in_containers_work_over_tls(alice, host):
    """On the manager itself and on another node, with input that ends before the output begins."""
    container = alice.container(host)
    counted = alice.run("m2", "docker", "exec", "-i", container, "wc", "-l", text="a\nb\n")
    numbers = alice.run("m2", "docker", "exec", container, *COUNTS.split())

    assert counted.strip() == "2"
    assert numbers == "".join(f"{one}\n" for one in range(1, 300_001))
    alice.run("m2", "docker", "exec", container, "sh", "-c", "exit 7", code=7)


def test_swarm_ends_its_input_over_tls(alice):
    """One thread of it reads while another writes, and the input ends before the output."""
    text = "".join(f"{one}\n" for one in range(200_000))

    assert (
        alice.run("m2", "swarm", "exec", "ticks", "--", "wc", "-l", text=text).strip() == "200000"
    )
    assert alice.run("m2", "swarm", "exec", "ticks", "--", "cat", text=text) == text
    assert alice.run("m1", "swarm", "exec", "ticks", "--", *COUNTS.split()).count("\n") == 300_000


def test_a_context_is_made_along(alice):
    """Docker's client and `swarm` use it by its name."""
    alice.on("m1", "swarm", "client", "create", "carol", "--context", "prod")
    for command in ("docker", "swarm"):
        shown = alice.on(
            "w1", "env", "-u", "DOCKER_HOST", command, "--context", "prod", "node", "ls"
        )
        assert "m2" in shown.stdout
    assert not list(Path().glob("carol"))
    alice.on("m1", "swarm", "client", "revoke", "carol")


def test_revocation_cuts_every_stream(cluster, eventually):
    """Events, logs, a command's input, of both managers; nothing of it goes on."""
    bob = Client(cluster, "bob")
    container = bob.container("w1")
    commands = [
        ("m1", "docker", "events"),
        ("m2", "docker", "events"),
        ("m1", "docker", "service", "logs", "-f", "ticks"),
        ("m2", "docker", "logs", "-f", container),
        ("m2", "docker", "exec", "-i", container, "sh", "-c", "echo tick; cat"),
        ("m1", "docker", "wait", container),
    ]
    running = [bob.begin(*command) for command in commands]
    for process in running[2:5]:
        assert "tick" in process.stdout.readline()

    bob.on("m2", "swarm", "client", "revoke", "bob")

    eventually(lambda: all(process.poll() is not None for process in running), what="ended")
    assert all(process.returncode != 0 for process in running)
    for process in running:
        process.communicate()
    for manager in ("m1", "m2"):
        assert "was revoked" in bob.run(manager, "docker", "node", "ls", code=1)


def test_nodes_are_no_clients(cluster):
    """The certificate of a worker, which it has on its disk, opens nothing for users."""
    certificates = cluster.host("w1").state / "certificates"
    worker = Client.__new__(Client)
    worker.cluster, worker.folder = cluster, cluster.lab.data / "certificate-of-w1"
    worker.folder.mkdir()
    names = {
        "ca.pem": "swarm-root-ca.crt",
        "cert.pem": "swarm-node.crt",
        "key.pem": "swarm-node.key",
    }
    for name, source in names.items():
        (worker.folder / name).write_bytes((certificates / source).read_bytes())

    refusal = worker.run("m1", "docker", "node", "ls", code=1)

    assert "has the role swarm-worker" in refusal


def test_the_list_shows_who_has_a_certificate(alice):
    """As JSON, too."""
    (shown,) = alice.run("m1", "swarm", "client", "ls", "--format", "json").splitlines()

    found = json.loads(shown)
    assert (found["Name"], found["Status"]) == ("alice", "Valid")


def test_a_manager_without_a_quorum_serves_only_lists_and_inspections(cluster, eventually):
    """It cannot know of revocations. Streams end, and its own socket still does everything."""
    eve = Client(cluster, "without-quorum")
    container = eve.container("m2")
    with eve.begin("m2", "docker", "logs", "-f", "--tail", "1", container) as stream:
        assert stream.stdout.readline() == "tick\n"
        cluster.lab.cut("m2", ["m1"])
        try:
            stream.communicate(timeout=60)
            assert "ticks" in eve.run("m2", "docker", "service", "ls")
            assert "running" in eve.run("m2", "docker", "inspect", container)
            for line in (
                "docker create --privileged app:1 true",
                "docker swarm join-token manager",
                "docker swarm unlock-key",
                f"docker exec {container} true",
                f"docker logs {container}",
                f"docker cp {container}:/etc/passwd -",
                "docker save app:1",
                "docker events",
            ):
                assert "only serves list and inspect requests" in eve.run(
                    "m2", "sh", "-c", f"! {line} 2>&1"
                )
            assert cluster.docker("m2", "exec", container, "echo", "here").stdout == "here\n"
            assert "SWMTKN" in cluster.tokens("m2")["Manager"]
        finally:
            cluster.lab.heal()
    eventually(lambda: cluster.nodes("m2")["m1"]["ManagerStatus"]["Reachability"] == "reachable")
    assert eve.run("m2", "docker", "exec", container, "echo", "back") == "back\n"
