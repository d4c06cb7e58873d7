"""Ports that programs of the node keep, and networks that grow, with a real daemon."""

import json

import pytest

from lab.host import HOST_ADDRESS

KEPT = "port in use by a program of the node, which keeps it"


def serving(text, port):
    """Return the command of a web server that answers with a text."""
    return ("sh", "-c", f"mkdir /w; echo {text} >/w/index.html; exec httpd -f -h /w -p {port}")


def test_users_are_told_of_ports_that_programs_keep(idle_node, eventually):
    """By `service create`, `service ps` and the doctor; until the program has ended."""
    node = idle_node

    def page(port):
        url = f"http://{HOST_ADDRESS}:{port}"
        return node.host.exec("curl", "-s", "-m", "3", url, check=False).stdout.strip()

    def errors(name):
        return node.docker("service", "ps", "--no-trunc", "--format", "{{.Error}}", name).stdout

    ports = {"ingress": 2222, "host": 2223}
    for mode, port in ports.items():
        node.docker(
            "run", "-d", "--name", mode, "--network", "host", "bb:1", *serving("node", port)
        )
        eventually(lambda port=port: page(port) == "node")
    node.docker("run", "-d", "--name", "alone", "-p", "2224:80", "bb:1", *serving("node", 80))
    node.init()
    assert (
        f"{KEPT}: *:2224/tcp on "
        in node.create("late", "-p", "2224:80", command=serving("task", 80)).stderr
    )
    for mode, port in ports.items():
        option = f"mode={mode},published={port},target=80"
        done = node.create(mode, "-p", option, command=serving("task", 80))
        assert KEPT in done.stderr
        assert f":{port}/tcp on " in done.stderr
        node.wait_running(mode, 1)
        eventually(lambda mode=mode: KEPT in errors(mode))
        assert page(port) == "node"
    eventually(lambda: "2224/tcp" in errors("late"))
    assert page(2224) == "node"
    report = " ".join(node.host.exec("swarm", "doctor", check=False).stdout.split())
    assert f"Service ingress: {KEPT}" in report
    assert f"Service late: {KEPT}" in report

    node.docker("rm", "-f", "alone", *ports)
    for mode, port in ports.items():
        eventually(lambda port=port: page(port) == "task")
        eventually(lambda mode=mode: KEPT not in errors(mode))

    node.create("local", "-p", "8080:80", "--label", "swarm.publish.address=127.0.0.1")
    assert "127.0.0.1:8080->80/tcp" in node.host.exec("swarm", "service", "ls").stdout


@pytest.mark.capability("growing networks")
def test_full_network_gains_subnets_without_restarting_tasks(idle_node, eventually):
    """For tasks and for VIPs; old and new tasks reach each other."""
    node = idle_node
    node.init("--default-addr-pool", "10.99.0.0/16", "--default-addr-pool-mask-length", "29")
    node.docker("network", "create", "-d", "overlay", "--attachable", "app")
    node.create("old", "--network", "app", command=serving("old", 80))
    first = node.wait_running("old", 1)
    node.create("many", "--network", "app", "--replicas", "8", command=serving("many", 80))
    node.wait_running("many", 8)
    node.create("new", "--network", "app", command=serving("new", 80))
    node.wait_running("new", 1)

    (network,) = json.loads(node.docker("network", "inspect", "app").stdout)
    assert [config["Subnet"] for config in network["IPAM"]["Config"]] == [
        "10.99.0.8/29",
        "10.99.0.16/29",
        "10.99.0.24/29",
    ]
    assert node.running("old") == first
    for client, server in (("old", "new"), ("new", "old"), ("old", "many")):
        container = node.tasks(client)[0]["Status"]["ContainerStatus"]["ContainerID"]
        for name in (server, f"tasks.{server}"):
            fetch = ("exec", container, "timeout", "3", "wget", "-qO-", f"http://{name}")
            eventually(
                lambda fetch=fetch, server=server: (
                    node.docker(*fetch, check=False).stdout.strip() == server
                )
            )

    # A bridge may overlap with a subnet in which the container gets no address.
    node.docker("network", "create", "--subnet", "10.99.0.16/29", "near")
    node.docker(
        "run", "-d", "--name", "near", "--network", "near", "-p", "80", "bb:1", "sleep", "999"
    )
    routes = node.docker("exec", "near", "ip", "route").stdout

    def check_refusal():
        refusal = "cannot be on both network near and network app"
        assert refusal in node.docker("network", "connect", "app", "near", check=False).stderr
        assert node.docker("exec", "near", "ip", "route").stdout == routes

    check_refusal()
    # Without tasks on it, the node learns the network's subnets only as a container joins.
    node.docker("service", "rm", "old", "many", "new")
    eventually(lambda: len(node.docker("ps", "-aq").stdout.split()) == 1)
    check_refusal()
    both = ("--network", "near", "--network", "app")
    assert "overlap" in node.docker("run", "--rm", *both, "bb:1", "true", check=False).stderr
