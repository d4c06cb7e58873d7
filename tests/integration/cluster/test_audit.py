"""The audit log of a real cluster, as `swarm audit` shows it."""

import json
import subprocess
import sys
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.integration.cluster.test_clients import Client

PASSWORD = "correct-horse"


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs, eventually):
    """Three managers, of which m1 leads, and a worker with a task."""
    made = make_cluster("aud", 3, 1, is_formed=True)
    made.docker("w1", "import", str(rootfs), "app:1")
    service = ("--name", "web", "-d", "--constraint", "node.hostname==w1", "--no-resolve-image")
    made.docker("m1", "service", "create", *service, "app:1", "sleep", "1000")
    eventually(lambda: made.pids("m1"))
    return made


def audit(cluster, host, *options):
    """Return the records that a host shows."""
    shown = cluster.swarm(host, "audit", "--format", "json", *options).stdout
    return [json.loads(line) for line in shown.splitlines()]


def results(records, *fields):
    """Return some fields of the records of finished requests."""
    finished = [record for record in records if record["Result"] != "running"]
    return [tuple(record[field] for field in fields) for record in finished]


@pytest.mark.capability("the audit log")
def test_a_client_is_followed_through_the_leader_and_the_relay(cluster, tmp_path):
    """Each request is shown once, on any manager, with its result and without any secret."""
    alice = Client(cluster, "alice")
    container = alice.container("w1")
    secret_id = alice.run("m2", "swarm", "secret", "create", "db", "-", text=PASSWORD).strip()
    alice.run("m3", "swarm", "secret", "create", "db", "-", text=PASSWORD, code=1)
    alice.run("m2", "docker", "exec", "-e", f"A={PASSWORD}", container, "echo", PASSWORD)
    (tmp_path / "file").write_text(PASSWORD)
    alice.run("m3", "docker", "cp", str(tmp_path / "file"), f"{container}:/file")
    alice.run("m2", "docker", "secret", "rm", secret_id[:8])
    alice.run("m2", "swarm", "client", "revoke", "alice")
    alice.run("m3", "swarm", "service", "ls", code=1)

    records = audit(cluster, "m1", "--since", "10m")
    client_id = next(record["UserID"] for record in records if record["User"] == "alice")
    own = [record for record in records if record["UserID"] == client_id]
    assert own == audit(cluster, "m3", "--user", client_id)
    name = cluster.api("w1", "GET", f"/containers/{container}/json")["Name"][1:]
    assert results(own, "Node", "Action", "Object", "ObjectID", "Result")[:7] == [
        ("m2", "secret.create", "db", secret_id, "ok"),
        ("m3", "secret.create", "db", "", "failed"),
        ("m2", "container.exec", name, container, "ok"),
        ("m2", "container.exec", name, container, "ok"),
        ("m3", "container.copy-to", name, container, "ok"),
        ("m2", "secret.remove", "db", secret_id, "ok"),
        ("m2", "client.revoke", "alice", client_id, "ok"),
    ]
    assert {record["Source"] for record in own} == {cluster.host("w1").address}
    assert {"step": "create", "program": "echo"} in [record["Details"] for record in own]
    assert (own[-1]["Result"], own[-1]["Status"]) == ("denied", 403)
    assert "was revoked" in own[-1]["Reason"]
    assert f'"by": "{client_id}"' in next(
        line for line in cluster.host("m1").log.read_text().splitlines() if "client_revoked" in line
    )
    on_worker = results(audit(cluster, "w1", "--user", "alice"), "Action")
    assert on_worker == [("container.exec",)] * 2 + [("container.copy-to",)]
    tokens = cluster.tokens("m1").values()
    for host in ("m1", "m2", "m3", "w1"):
        path = cluster.host(host).state / "audit/audit.log"
        assert path.stat().st_mode & 0o777 == 0o600
        assert not [text for text in (PASSWORD, *tokens) if text in path.read_text()]


def test_a_workers_socket_is_recorded_on_that_worker_only(cluster):
    """With the user of the socket, and with an error that comes after the status 200."""
    cluster.docker("w1", "volume", "create", "data")
    cluster.swarm("w1", "image", "load", data="no archive", check=False)
    fields = ("User", "UserKind", "Action", "Object", "Result")
    assert results(audit(cluster, "w1"), *fields)[-2:] == [
        ("root", "local", "volume.create", "data", "ok"),
        ("root", "local", "image.load", "", "failed"),
    ]
    assert "volume.create" not in cluster.swarm("m1", "audit").stdout


@contextmanager
def following(cluster, host):
    """Yield the lines that `swarm audit --follow` has printed so far, with its warnings."""
    program = Path(sys.executable).with_name("swarm")
    command = [program, "-H", f"unix://{cluster.host(host).socket}", "audit", "--follow"]
    lines = []
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as client:
        reader = threading.Thread(target=lambda: lines.extend(client.stdout))
        reader.start()
        try:
            yield lines
        finally:
            client.terminate()
            reader.join(60)


def test_a_manager_that_is_killed_is_named_and_its_records_come_back(cluster, eventually):
    """Meanwhile the leader's copies stand in. A request that the crash cut off has no result."""

    def count(*texts):
        return sum(all(text in line for text in texts) for line in lines)

    with following(cluster, "m1") as lines:
        cluster.swarm("m3", "config", "create", "before", "-", data="x")
        eventually(lambda: count("before", " ok ") == 1, within=30, what=lines)
        socket = f"unix://{cluster.host('m3').socket}"
        with subprocess.Popen(
            ["docker", "-H", socket, "service", "logs", "-f", "web"], stderr=subprocess.DEVNULL
        ):
            eventually(lambda: count("service.logs") == 1)
            cluster.host("m3").kill_daemon()
        eventually(lambda: count("cannot read the audit log of manager m3") == 1)

        done = cluster.swarm("m2", "audit", "--format", "{{.Node}} {{.Object}}", check=False)
        assert done.returncode == 1
        assert "manager m3" in done.stderr
        assert "m1 before" in done.stdout.splitlines()

        cluster.host("m3").start_daemon()
        eventually(lambda: cluster.is_manager("m3"))
        cluster.swarm("m3", "config", "create", "after", "-", data="x")
        eventually(lambda: count(" m3 ", "after", " ok "))
        assert count("before", " ok ") == 1
    found = results(audit(cluster, "m1"), "Node", "Action", "Object", "Result")
    assert found.count(("m3", "config.create", "before", "ok")) == 1
    assert ("m1", "config.create", "before", "ok") not in found
    assert ("m3", "service.logs", "web", "unknown") in found
