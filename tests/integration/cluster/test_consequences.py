"""Harmful changes with real clients: a terminal, a laptop's files, and Docker's client."""

import json
import os
import pty
import subprocess
import sys
from pathlib import Path

import pytest

FAST = {"init": True, "deploy": {"update_config": {"monitor": "100ms"}}}


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """A manager and a worker, with the image plain:1."""
    cluster = make_cluster("harm", 1, 1, is_formed=True)
    for node in ("m1", "w1"):
        cluster.docker(node, "import", str(rootfs), "plain:1")
    return cluster


def write_stack(folder, name, **keys):
    """Write a stack with the service app; return the arguments that deploy it."""
    service = {"image": "plain:1", "command": "sleep 1000", **FAST, **keys}
    (path := folder / "compose.yaml").write_text(json.dumps({"services": {"app": service}}))
    return "--resolve-image=never", "-c", str(path), name


def answer(cluster, text, *arguments):
    """Run `swarm` in a terminal, and type an answer; return the exit code and the output."""
    program, host = Path(sys.executable).with_name("swarm"), f"unix://{cluster.host('m1').socket}"
    own, terminal = pty.openpty()
    with os.fdopen(own, "r+b", buffering=0) as stream:
        stream.write(f"{text}\n".encode())
        command = [program, "-H", host, *arguments]
        done = subprocess.run(command, stdin=terminal, stdout=terminal, timeout=120, check=False)
        os.write(terminal, b"\n")
        output = stream.read(1 << 16).decode()
        os.close(terminal)
    return done.returncode, output


@pytest.mark.capability("consequences")
def test_volume_follows_a_constraint_unless_it_is_shared(cluster):
    """Docker's client is refused too, and accepts with the label."""
    create = ("service", "create", "--no-resolve-image", "--init", "--update-monitor=100ms")
    common = ("--mount=source=rows,target=/data", "plain:1", "sleep", "1000")

    def move(source, destination):
        constraint = "--constraint-{}=node.hostname=={}"
        return (
            "service",
            "update",
            constraint.format("rm", source),
            constraint.format("add", destination),
            "db",
        )

    cluster.swarm("m1", *create, "--name=db", "--constraint=node.hostname==m1", *common)
    cluster.swarm("m1", "exec", "db", "sh", "-c", "echo orders > /data/rows")
    assert "moves along" in cluster.swarm("m1", *move("m1", "w1")).stderr
    assert cluster.swarm("m1", "exec", "db", "cat", "/data/rows").stdout == "orders\n"
    assert len(cluster.api("w1", "GET", "/containers/json")) == 1
    cluster.swarm("m1", *create, "--name=reader", *common)
    refusal = cluster.docker("m1", *move("w1", "m1"), check=False)
    assert "service reader mounts it too" in refusal.stderr
    assert "the label swarm.accept=leave-data" in refusal.stderr
    cluster.docker("m1", *move("w1", "m1"), "--label-add=swarm.accept=leave-data")
    assert cluster.swarm("m1", "exec", "db", "ls", "/data").stdout == ""


def test_laptops_files_replace_no_stored_value(cluster, tmp_path):
    """Neither through `env_file`, nor through another line of `.env`."""
    deploy = (
        "up",
        *write_stack(tmp_path, "shop", env_file=".env", environment={"URL": "${URL:-none}"}),
    )

    def read():
        return cluster.swarm("m1", "exec", "shop_app", "sh", "-c", "echo $KEY $MODE $URL").stdout

    cluster.swarm("m1", "stack", "env", "set", "shop", "KEY", "--secret", data="production")
    cluster.swarm("m1", "stack", "env", "set", "shop", "MODE=live")
    (dotenv := tmp_path / ".env").write_text("KEY=laptop\r\nURL=db://${KEY}\r\n", "utf-8-sig")
    cluster.swarm("m1", *deploy)
    assert read() == "production live db://production\n"
    dotenv.write_text("MODE=debug\nURL=db\n")
    assert (
        ".env overrides the stack's variable MODE"
        in cluster.swarm("m1", *deploy, check=False).stderr
    )
    cluster.swarm("m1", *deploy, "--accept=override-variable")
    assert read() == "production debug db\n"


def test_terminal_is_asked_once_and_dockers_deployment_undoes_nothing(cluster, tmp_path):
    """A no changes nothing."""
    (tmp_path / "data").mkdir()
    files = write_stack(tmp_path, "ports", ports=["5432:5432"], volumes=["./data:/data"])
    assert "--accept open-port" in cluster.swarm("m1", "up", *files, check=False).stderr
    code, output = answer(cluster, "n", "up", *files)
    assert code == 1
    assert "ports" not in cluster.swarm("m1", "stack", "ls").stdout
    assert "port 5432 opens PostgreSQL to everybody" in output
    assert answer(cluster, "y", "up", "--quiet", *files)[0] == 0
    assert answer(cluster, "n", "up", "--quiet", *files)[0] == 0
    assert "port 5432 opens PostgreSQL" in cluster.swarm("m1", "doctor", check=False).stdout
    refusal = cluster.docker("m1", "stack", "deploy", *files, check=False)
    assert "would lose sight of its data at /data" in refusal.stderr
    cluster.swarm("m1", "exec", "-T", "ports_app", "sh", "-c", "echo row > /data/row")
    cluster.swarm("m1", "down", "--yes", "-p", "ports")
    for client in (cluster.docker, cluster.swarm):
        refusal = client("m1", "stack", "deploy", *files, check=False)
        assert "would not get its data in volume ports_data-" in refusal.stderr


def test_dockers_deployment_lifts_no_restriction(cluster, tmp_path):
    """Its client drops a port's address and `network_mode`."""
    for name, keys, harm in (
        ("local", {"ports": ["127.0.0.1:8070:80"]}, "open-port"),
        ("offline", {"network_mode": "none"}, "drop-restriction"),
    ):
        deploy = ("stack", "deploy", *write_stack(tmp_path, name, **keys))
        cluster.swarm("m1", *deploy, "--wait")
        assert f"swarm.accept={harm}" in cluster.docker("m1", *deploy, check=False).stderr
    assert "eth0" not in cluster.swarm("m1", "exec", "offline_app", "ip", "link").stdout
    cluster.swarm("m1", "stack", "rm", "local", "offline")


def test_host_mode_port_follows_its_new_address(cluster, eventually):
    """It answers on no address while its task is being replaced."""
    create = ("service", "create", "--no-resolve-image", "--init", "--name=edge")
    options = ("--constraint=node.hostname==m1", "--publish=published=8071,target=80,mode=host")
    cluster.swarm("m1", *create, *options, "plain:1", "httpd", "-f", "-h", "/www")
    host = cluster.host("m1")

    def answers(address):
        return host.exec("curl", "-fsm", "3", f"http://{address}:8071", check=False).returncode == 0

    eventually(lambda: answers(host.address))
    cluster.swarm("m1", "service", "update", "-d", "--publish-address=127.0.0.1", "edge")
    eventually(lambda: not answers(host.address))
    eventually(lambda: answers("127.0.0.1"))
    cluster.swarm("m1", "service", "rm", "edge")


def test_up_removes_only_what_its_own_files_have_dropped(cluster, tmp_path):
    """And `--publish-rm` does not leave its number published."""
    service = {"image": "plain:1", "command": "sleep 1000", **FAST}

    def up(file, *options, **services):
        text = json.dumps({"services": {key: service | keys for key, keys in services.items()}})
        (tmp_path / file).write_text(text)
        cluster.swarm("m1", "up", "-d", "--resolve-image=never", "-f", tmp_path / file, *options)
        names = cluster.swarm("m1", "stack", "services", "own", "--format={{.Name}}").stdout
        return " ".join(sorted(name.removeprefix("own_") for name in names.split()))

    web, debug = {"ports": ["8090:80"]}, {"profiles": ["debug"]}
    up("a.yml", "-p", "own", "--profile=debug", web=web, admin={}, old={}, debug=debug)
    assert up("b.yml", "-p", "own", other={}) == "admin debug old other web"
    assert up("a.yml", "-p", "own", web=web, old={}, debug=debug) == "debug old other web"
    assert up("a.yml", "-p", "own", "--prune=false", web=web) == "debug old other web"
    assert up("a.yml", "-p", "own", web=web) == "other web"
    update = ("service", "update", "-d", "own_web", "--publish-rm")
    assert "would stay published" in cluster.swarm("m1", *update, "8090", check=False).stderr
    cluster.swarm("m1", *update, "target=80,protocol=tcp,mode=ingress")
    assert not cluster.api("m1", "GET", "/services/own_web")["Endpoint"].get("Ports")
