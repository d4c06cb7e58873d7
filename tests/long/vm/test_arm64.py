"""An arm64 VM with the arm64 package works for an x86-64 manager: `make vm-arm64`.

The lab installs the package while it builds the disk. The arm64 apt, the package's scripts and its
Python run under qemu's user-mode emulator there, which is several times faster than a VM.
These tests have a lab of their own. With SWARM_VM_LAB=NAME it is NAME-arm, and stays up.
"""

import pytest

from tests.long.vm.cluster import HOSTS, MESH_PORT, eventually, on_both, open_lab, read_kept_name

MACHINES = {"m1": "x86_64", "w1": "aarch64"}
TASK_PORT = 8082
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
    options = ("--arch=amd64,arm64", "--managers=1", "--workers=1")
    with open_lab("arm", *options, kept=read_kept_name("-arm")) as lab:
        yield lab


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


def test_task_on_the_arm64_node_answers_through_both_nodes(mixed):
    """The manager's routing mesh forwards the request to it."""
    create = ("service", "create", "--detach", "--no-resolve-image", "--name=machine")
    options = ("--constraint=node.hostname==w1", f"--publish={TASK_PORT}:80")
    serve = "uname -m >/www/index.html; exec httpd -f -p 80 -h /www"
    mixed.swarm("m1", *create, *options, "--init", "web:1", "sh", "-c", serve)
    try:
        addresses = [mixed.host(host).address for host in HOSTS]
        eventually(lambda: [mixed.fetch(ip, TASK_PORT) for ip in addresses], ["aarch64\n"] * 2)
    finally:
        mixed.swarm("m1", "service", "rm", "machine")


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
