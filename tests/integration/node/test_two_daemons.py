"""Two daemons on one machine, each with its own directories and a swarm of its own."""

import subprocess
import sys
from pathlib import Path

import pytest

from lab.host import HOST_ADDRESS
from overlay.instance import Instance

PAGE = "hello from swarm\n"


@pytest.fixture
def second(node, rootfs, eventually):
    """Start another daemon on the node's host, with an image; returns a client for it."""
    host = node.host
    swarmd = str(Path(sys.executable).parent / "swarmd")
    state, run = host.root / "second", host.root / "second-run"
    command = [swarmd, "--state-dir", str(state), "--run-dir", str(run)]
    command += ["--cgroup-parent", f"{host.cgroup_parent}/second"]
    with (
        (host.root / "second.log").open("wb") as log,
        subprocess.Popen(host.enter(command), env=host.environment, stdout=log, stderr=log),
    ):

        def docker(*arguments, check=True):
            return host.exec("docker", "-H", f"unix://{run}/docker.sock", *arguments, check=check)

        eventually(lambda: docker("version", check=False).returncode == 0, what="the second daemon")
        docker("import", str(rootfs), "bb:1")
        yield docker
        docker("swarm", "leave", "--force", check=False)
        host.exec("kill", (run / "swarmd.pid").read_text().strip())


def test_each_has_a_swarm_of_its_own(node, second, eventually):
    """What one has is refused to the other by name; services of both answer, also when one ends."""
    host = node.host
    web = ("httpd", "-f", "-h", "/www")
    taken = second("swarm", "init", "--advertise-addr", HOST_ADDRESS, check=False)
    assert "0.0.0.0:2377: address already in use by the swarmd with" in taken.stderr
    listen = f"{HOST_ADDRESS}:3377"
    second("swarm", "init", "--advertise-addr", listen, "--listen-addr", listen)
    node.create("web", "--publish", "8080:80", command=web)
    node.wait_running("web", 1)

    def create(name, port):
        options = ("--detach", "--name", name, "--publish", f"{port}:80")
        second("service", "create", *options, "bb:1", *web)

    def answers(port):
        url = f"http://{HOST_ADDRESS}:{port}/"
        return host.exec("/bin/busybox", "wget", "-qO-", url, check=False).stdout == PAGE

    create("other", 8081)
    eventually(lambda: answers(8080) and answers(8081), what="both services answer")
    create("same", 8080)

    def refusal():
        told = second("service", "ps", "--no-trunc", "--format", "{{.Error}}", "same").stdout
        return "port 8080/tcp of this node is published by the swarmd with" in told

    eventually(refusal, what="the port that is taken is named")
    create("third", 8082)
    eventually(lambda: answers(8082), what="a service beside the one that is refused")
    links = host.exec("ip", "-br", "link").stdout
    (mesh,) = (line.split()[0] for line in links.splitlines() if line.startswith("swmesh-"))
    port = second("info", "--format", "{{.Swarm.Cluster.DataPathPort}}").stdout.strip()
    assert f"dstport {port} " in host.exec("ip", "-d", "link", "show", mesh).stdout

    second("swarm", "leave", "--force")
    left = {line.split()[0] for line in host.exec("ip", "-br", "link").stdout.splitlines()}
    assert {name for name in left if "gwbr" in name} == {"gwbr", Instance().of_bridge().bridge}
    assert answers(8080)


def test_each_has_bridge_networks_of_its_own(node, second):
    """Neither takes the other's subnets or bridge names, or removes its bridges at a restart."""
    name = ("-o", "com.docker.network.bridge.name=shop0")
    node.docker("network", "create", *name, "app")
    assert "shop0 exists" in second("network", "create", *name, "app", check=False).stderr
    second("network", "create", "app")
    second("run", "-d", "--name", "web", "--network", "app", "bb:1", "sleep", "1000")
    node.host.kill_daemon()
    node.start_daemon()
    address = second("inspect", "-f", "{{.NetworkSettings.Networks.app.IPAddress}}", "web").stdout
    ping = (
        "run",
        "--rm",
        "--network",
        "app",
        "bb:1",
        "ping",
        "-c",
        "1",
        "-W",
        "1",
        address.strip(),
    )
    assert node.docker(*ping, check=False).returncode == 1
    second(*ping)
    second("rm", "-f", "web")
