"""A project's services behave as under Compose: names, exits and the addresses of ports."""

import json
import subprocess

import pytest

from tests.integration.cluster.conftest import _eventually as until


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """One server, with the image plain:1."""
    cluster = make_cluster("behaviour", 1, 0, is_formed=True)
    cluster.docker("m1", "import", str(rootfs), "plain:1")
    return cluster


def up(cluster, folder, name, services, **top):
    """Deploy a project, and return what the command has printed."""
    common = {"image": "plain:1", "init": True, "deploy": {"update_config": {"monitor": "100ms"}}}
    document = {"services": {key: common | keys for key, keys in services.items()}, **top}
    (path := folder / f"{name}.yaml").write_text(json.dumps(document))
    return cluster.swarm("m1", "up", "-q", "--resolve-image=never", "-c", str(path), name).stdout


def serve(text):
    """Return the command of a web server that answers a text."""
    return [
        "sh",
        "-c",
        f"mkdir -p /w; echo {text} > /w/index.html; exec httpd -f -p 80 -h /w",
    ]


def test_names_lead_to_the_task_and_to_the_own_project(cluster, tmp_path):
    """A health check asks the name of its own service."""
    cluster.docker("m1", "network", "create", "-d", "overlay", "common")
    check = {"test": "wget -qO- http://database", "interval": "200ms", "retries": 300}
    for name in ("first", "second"):
        services = {
            "database": {
                "command": serve(name),
                "healthcheck": check,
                "networks": ["common"],
            },
            "app": {"command": "sleep 1000", "networks": ["common"]},
        }
        up(cluster, tmp_path, name, services, networks={"common": {"external": True}})
    for name in ("first", "second"):
        script = "for i in 1 2 3 4 5 6; do wget -qO- http://database; done"
        assert (
            cluster.swarm("m1", "exec", f"{name}_app", "sh", "-c", script).stdout.split()
            == [name] * 6
        )


def test_only_an_unprompted_success_ends_a_service(cluster, tmp_path):
    """The next deployment starts it again, and makes no revision of that."""
    policy = {"restart_policy": {"condition": "unless-stopped"}}
    services = {
        "script": {"command": "true"},
        "worker": {"command": ["sh", "-c", "trap 'exit 0' TERM; sleep 1000 & wait"]},
        "cron": {"command": "sleep 1000", "deploy": policy},
    }

    def list_states(name):
        shown = cluster.swarm("m1", "service", "ps", "--format={{.CurrentState}}", f"ends_{name}")
        return sorted(line.split()[0] for line in shown.stdout.splitlines())

    up(cluster, tmp_path, "ends", services)
    container = cluster.docker("m1", "ps", "-qf", "name=ends_worker").stdout.strip()
    cluster.docker("m1", "stop", container)
    until(lambda: list_states("worker") == ["Failed", "Running"])
    assert list_states("script") == ["Complete"]
    up(cluster, tmp_path, "ends", services)
    until(lambda: list_states("script") == ["Complete", "Complete"])
    assert cluster.swarm("m1", "stack", "history", "-q", "ends").stdout.split() == ["1"]
    assert list_states("cron") == ["Running"]


def test_each_port_has_its_address(cluster, tmp_path):
    """The one on the loopback address stays closed to others."""
    ports = ["8080:80", "127.0.0.1:8081:80"]
    said = up(cluster, tmp_path, "mail", {"web": {"command": serve("mail"), "ports": ports}})
    host = cluster.host("m1")
    assert f"{host.address}:8080, 127.0.0.1:8081" in said

    def ask(enter, address):
        command = enter(["curl", "-sm2", f"http://{address}"])
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    outside = cluster.lab.switch().enter
    until(lambda: ask(outside, f"{host.address}:8080") == "mail\n")
    until(lambda: ask(host.enter, "127.0.0.1:8081") == "mail\n")
    assert ask(outside, f"{host.address}:8081") == ""


def test_absolute_path_is_created_once(cluster, tmp_path):
    """A path that has vanished is not replaced by an empty one."""
    path = tmp_path / "srv" / "db"
    service = {"command": "sleep 1000", "volumes": [f"{path}:/data"]}
    up(cluster, tmp_path, "paths", {"db": service})
    cluster.swarm("m1", "exec", "paths_db", "touch", "/data/row")
    assert (path / "row").is_file()
    path.rename(tmp_path / "unmounted")
    said = cluster.swarm(
        *("m1", "up", "-d", "--resolve-image=never", "-c", str(tmp_path / "paths.yaml"), "paths"),
        check=False,
    )
    assert "is gone from node m1" in said.stderr
    assert not path.exists()
