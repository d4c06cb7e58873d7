"""An arm64 VM is installed by the README's steps, and works for an x86-64 manager.

These tests have a lab of their own. With SWARM_VM_LAB=NAME it is NAME-arm, and stays up.
"""

import os
import re

import pytest

from lab.lab import known_names
from tests.long.vm.cluster import APT, HOSTS, MESH_PORT, Cluster, eventually, on_both
from tests.support import needs
from tests.support.labnames import own_name, remove_leftovers

MACHINES = {"m1": "x86_64", "w1": "aarch64"}
FILES = {
    "Dockerfile": "FROM web:1\nRUN uname -m >/www/index.html\n",
    "compose.yml": f"""
services:
  web:
    build: .
    ports: ["{MESH_PORT}:80"]
    deploy: {{mode: global}}
""",
}
# A library that was stripped with the wrong alignment, or built for x86-64, fails to load.
LOAD_LIBRARIES = """
/usr/lib/swarm/bin/python3 -I - <<'END'
import ctypes, pathlib
for path in pathlib.Path("/usr/lib/swarm/lib").rglob("*.so"):
    ctypes.CDLL(path)
    print(path.name)
END
"""


@pytest.fixture(scope="module")
def mixed():
    """The cluster. Each node has `web:1` for its own architecture."""
    needs.root()
    remove_leftovers()
    kept = os.environ.get("SWARM_VM_LAB")
    lab = Cluster(f"{kept}-arm" if kept else own_name("arm"))
    if lab.name not in known_names():
        options = ["--vm", "--accel=tcg", "--arch=amd64,arm64", "--no-install"]
        if packages := os.environ.get("SWARM_PACKAGES"):
            options.append(f"--package={packages}")
        lab.lab("up", "--managers=1", "--workers=1", *options, seconds=7200)
    try:
        if lab.host("w1").daemon_status() == "no daemon":
            install = f"{APT} update; {APT} install ./swarm-orchestrator_*.deb"
            on_both(lambda host: lab.sh(host, install))
            lab.sh("w1", re.search(r"swarm join --token .*", lab.sh("m1", "swarm init"))[0])
            on_both(lambda host: lab.sh(host, "swarm image load --input images/web.tar"))
        yield lab
    finally:
        if not kept:
            lab.lab("down")


def test_arm64_node_joins_an_x86_manager(mixed):
    """No unit has failed, and the doctor finds nothing that the other node does not have too."""

    def read_nodes():
        return {
            node["Description"]["Hostname"]: node["Description"]["Platform"]["Architecture"]
            for node in mixed.get("m1", "/nodes")
            if node["Status"]["State"] == "ready"
        }

    eventually(read_nodes, MACHINES)
    assert mixed.sh("w1", "systemctl --failed --no-legend") == ""
    found = on_both(lambda host: {check["What"] for check in mixed.complaints(host)})
    assert found["w1"] <= found["m1"]


def test_compiled_modules_of_the_arm64_package_load(mixed):
    """The daemon uses only some of them."""
    assert "aarch64" in mixed.sh("w1", LOAD_LIBRARIES)


def test_arm64_container_is_confined(mixed):
    """The seccomp filter names the right system calls."""
    script = "uname -m; grep Seccomp: /proc/self/status; unshare --user true || echo denied"
    said = mixed.docker("w1", "run", "--rm", "web:1", "sh", "-c", script)
    assert said.split() == ["aarch64", "Seccomp:", "2", "denied"]


def test_stack_from_source_runs_on_both_architectures(mixed, tmp_path):
    """Each node builds for its own, and the routing mesh reaches the other one's task."""
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    file = str(tmp_path / "compose.yml")
    mixed.swarm("m1", "stack", "deploy", "--wait", "--compose-file", file, "app")
    service = mixed.get("m1", "/services/app_web?insertDefaults=1")
    platforms = service["Spec"]["TaskTemplate"]["Placement"]["Platforms"]
    assert sorted(row["Architecture"] for row in platforms) == ["amd64", "arm64"]
    for host in HOSTS:
        address = mixed.host(host).address
        eventually(
            lambda address=address: {mixed.fetch(address, MESH_PORT).strip() for _ in range(10)},
            set(MACHINES.values()),
        )
