"""Containers without a service on the cluster's attachable networks, from every kind of node."""

import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from .forging import forge

pytestmark = pytest.mark.long

SERVE = ("sh", "-c", "mkdir -p /w; hostname > /w/index.html; exec httpd -f -p 80 -h /w")


class Client:
    """The docker client of one node."""

    def __init__(self, cluster, node):
        self.cluster, self.node = cluster, node

    def __call__(self, *arguments, check=True):
        """Run a command, and return what it printed."""
        return self.cluster.docker(self.node, *arguments, check=check).stdout.strip()

    def refused(self, *arguments):
        """Run a command that has to fail, and return the sentence."""
        done = self.cluster.docker(self.node, *arguments, check=False)
        assert done.returncode != 0, done.stdout
        return done.stderr.strip()

    def resolve(self, container, name):
        """Return the addresses of a name, as a container finds them."""
        lines = self("exec", container, "nslookup", name, check=False).splitlines()
        return sorted(line.split()[-1] for line in lines[2:] if line.startswith("Address"))

    def get(self, container, host):
        """Ask a web server for its page from a container."""
        command = f"printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 5 {host} 80 | tail -n 1"
        return self("exec", container, "sh", "-c", command, check=False)

    def address(self, container, network="app"):
        """Return a container's address on a network."""
        (found,) = json.loads(self("inspect", container))
        return found["NetworkSettings"]["Networks"][network]["IPAddress"]


@pytest.fixture(scope="module")
def cluster(shared_lab):
    """A manager and two workers that have the image, and an attachable network."""
    cluster = shared_lab
    cluster.docker("m1", "network", "create", "-d", "overlay", "--attachable", "app")
    cluster.docker(
        *("m1", "service", "create", "--name", "web", "--network", "app", "--replicas", "2"),
        *("--stop-grace-period", "1s", "bb:1", *SERVE),
    )
    return cluster


@pytest.fixture
def clients(cluster):
    """Clients of a manager and of a worker; the containers of a test end with it."""
    found = [Client(cluster, name) for name in ("m1", "w1")]
    yield found
    for one in found:
        for container in one("ps", "-aq", "--filter", "name=^one-").split():
            one("rm", "-f", container)


def run(client, name, *options, command=("sleep", "1000")):
    """Start a container on the network."""
    client("run", "-d", "--name", name, "--network", "app", *options, "bb:1", *command)


@pytest.mark.capability("attachable networks")
def test_they_find_services_and_one_another(cluster, clients):
    """By names, across nodes, in both directions."""
    for client in clients:
        run(client, f"one-{client.node}", "--network-alias", f"also-{client.node}", command=SERVE)
    manager, worker = clients
    (virtual,) = cluster.api("m1", "GET", "/services/web")["Endpoint"]["VirtualIPs"]
    for client, other in ((manager, worker), (worker, manager)):
        own, its = f"one-{client.node}", f"one-{other.node}"
        assert client.resolve(own, "web") == [virtual["Addr"].partition("/")[0]]
        assert len(client.get(own, "web")) == 12
        assert client.resolve(own, its) == [other.address(its)]
        assert client.resolve(own, f"also-{other.node}") == [other.address(its)]
        assert client.get(own, its) == other("exec", its, "hostname")
        inspected = json.loads(client("network", "inspect", "app"))[0]["Containers"]
        assert own in {one["Name"] for one in inspected.values()}


def test_who_may_not_join_is_told_why(clients):
    """Networks for services only, the ingress network, unknown ones, taken addresses."""
    manager, worker = clients
    manager("network", "create", "-d", "overlay", "closed")
    for number, (network, reason) in enumerate(
        {
            "closed": "Create it with --attachable",
            "ingress": "cannot join network ingress",
            "typo": "network typo not found",
        }.items()
    ):
        for client in clients:
            options = ("run", "--name", f"one-{number}", "--network", network, "bb:1", "true")
            assert reason in client.refused(*options)
    manager("network", "rm", "closed")
    run(manager, "one-first")
    taken = manager.address("one-first")
    said = worker.refused("run", "--network", "app", "--ip", taken, "--rm", "bb:1", "true")
    assert f"Address already in use: {taken}" in said
    said = worker.refused("run", "--network", "app", "--ip", "192.0.2.1", "--rm", "bb:1", "true")
    assert "is not in the subnet" in said
    worker("network", "create", "own")
    run(worker, "one-both")
    worker("network", "connect", "own", "one-both")
    assert worker.resolve("one-both", "web") != []
    worker("network", "disconnect", "own", "one-both")
    worker("network", "rm", "own")


def test_a_network_with_a_container_stays(cluster, clients, eventually):
    """It is free when the container has ended; its removal names who is on it."""
    manager, worker = clients
    manager("network", "create", "-d", "overlay", "--attachable", "short")
    worker("run", "-d", "--name", "one-user", "--network", "short", "bb:1", "sleep", "1000")
    assert "in use by container" in manager.refused("network", "rm", "short")
    worker("stop", "-t", "0", "one-user")
    eventually(
        lambda: cluster.docker("m1", "network", "rm", "short", check=False).returncode == 0,
        what="the managers know that it has ended",
    )
    assert "network short not found" in worker.refused("start", "one-user")


def test_a_name_may_begin_an_id(clients):
    """Of a network of the node; the swarm's network with the whole name is meant."""
    manager, worker = clients
    name = worker("network", "create", "own")[:2]
    manager("network", "create", "-d", "overlay", "--attachable", name)
    worker("run", "-d", "--name", "one-short", "--network", name, "bb:1", "sleep", "1000")
    (found,) = json.loads(worker("inspect", "one-short"))
    assert set(found["NetworkSettings"]["Networks"]) == {name}
    worker("network", "rm", "own")


def test_a_container_works_on_while_the_managers_are_asked(cluster, clients):
    """It stands still only while its links are changed."""
    _, worker = clients
    tick = "while true; do echo x >> /ticks; sleep 0.2; done"
    worker("run", "-d", "--name", "one-busy", "bb:1", "sh", "-c", tick)
    cluster.lab.kill_daemon("m1")
    with ThreadPoolExecutor() as pool:
        connecting = pool.submit(worker, "network", "connect", "app", "one-busy")
        time.sleep(1.0)
        before = worker("exec", "one-busy", "cat", "/ticks").count("x")
        time.sleep(2.0)
        assert worker("exec", "one-busy", "cat", "/ticks").count("x") > before
        cluster.lab.start("m1")
        connecting.result()
    assert worker.resolve("one-busy", "web") != []


def gateway(client):
    """Return the address by which the container leaves its node."""
    return client("exec", "one-plain", "ip", "route").partition("default via ")[2].split()[0]


def test_a_running_container_joins_and_leaves(clients):
    """It keeps its other networks, and its way out."""
    for client in clients:
        client("run", "-d", "--name", "one-plain", "bb:1", "sleep", "1000")
        way_out = gateway(client)
        client("network", "connect", "--alias", "late", "app", "one-plain")
        assert client.resolve("one-plain", "late") == [client.address("one-plain")]
        assert len(client.get("one-plain", "web")) == 12
        assert gateway(client) == way_out
        client("network", "disconnect", "app", "one-plain")
        assert client.resolve("one-plain", "web") == []
        assert gateway(client) == way_out
        client("rm", "-f", "one-plain")


@pytest.mark.usefixtures("long_heartbeat_period")
def test_a_restart_of_the_daemon_is_not_noticed(cluster, clients):
    """Packets go on, and so do names; the container can be started again afterwards."""
    manager, worker = clients
    run(manager, "one-far", command=SERVE)
    run(worker, "one-near")
    far = manager.address("one-far")
    worker("exec", "-d", "one-near", "sh", "-c", f"ping -i 0.1 -c 40 {far} > /pings")
    cluster.lab.kill_daemon("w1")
    cluster.lab.start("w1")
    assert worker.resolve("one-near", "one-far") == [far]
    assert worker.get("one-near", "one-far") == manager("exec", "one-far", "hostname")
    said = worker("exec", "one-near", "sh", "-c", "while pidof ping; do sleep 1; done; cat /pings")
    assert " 0% packet loss" in said
    worker("restart", "-t", "0", "one-near")
    assert worker.resolve("one-near", "one-far") == [far]


def test_an_address_may_be_chosen(clients):
    """A container has it again after each start."""
    _, worker = clients
    run(worker, "one-fixed", "--ip", "10.80.1.200", "--network-alias", "one-other")
    for _ in range(5):
        worker("restart", "-t", "0", "one-fixed")
        assert worker.address("one-fixed") == "10.80.1.200"
    told = json.loads(
        worker("inspect", "-f", "{{json .NetworkSettings.Networks.app}}", "one-fixed")
    )
    assert (told["Aliases"], told["IPAMConfig"]) == (["one-other"], {"IPv4Address": "10.80.1.200"})


def test_a_dead_nodes_containers_are_found_no_more(cluster, clients, eventually):
    """Their addresses stay theirs; after its start the node starts them again."""
    manager, worker = clients
    run(manager, "one-here")
    run(worker, "one-there", "--restart", "always", command=SERVE)
    assert manager.resolve("one-here", "one-there") == [worker.address("one-there")]
    cluster.lab.kill("w1")
    eventually(lambda: manager.resolve("one-here", "one-there") == [], what="the name is gone")
    cluster.lab.start("w1")
    eventually(lambda: len(manager.get("one-here", "one-there")) == 12, what="it serves again")


def test_a_node_that_leaves_takes_its_containers_off(cluster, clients, eventually):
    """They go on without that network; after another join they can have it again."""
    manager, worker = clients
    run(manager, "one-here")
    run(worker, "one-there")
    run(worker, "one-free")
    worker("swarm", "leave")
    assert worker("exec", "one-there", "echo", "on") == "on"
    worker("network", "disconnect", "-f", "app", "one-free")
    worker("restart", "-t", "0", "one-free")
    eventually(lambda: manager.resolve("one-here", "one-there") == [], what="the name is gone")
    assert "network app not found" in worker.refused("restart", "-t", "0", "one-there")
    cluster.join("w1", "m1", cluster.tokens("m1")["Worker"])
    worker("start", "one-there")
    assert manager.resolve("one-here", "one-there") == [worker.address("one-there")]


def test_they_cannot_pretend_to_be_a_node(cluster, clients, eventually):
    """What they send is masqueraded as their node's, which may send frames of networks."""
    manager, worker = clients
    network = cluster.api("m1", "GET", "/networks/app")
    vni = network["Options"]["com.docker.network.driver.overlay.vxlanid_list"]
    run(manager, "one-victim")
    for name, options in (("one-plain", ()), ("one-abroad", ("--network", "app"))):
        worker("run", "-d", "--name", name, *options, "bb:1", "sleep", "1000")
    node = cluster.host("m1").address
    command = forge(node, manager.address("one-victim"), vni)

    def datagrams():
        said = manager("exec", "one-victim", "cat", "/proc/net/snmp")
        return int(said.partition("NoPorts")[2].partition("Udp: ")[2].split()[1])

    def control():
        subprocess.run(cluster.host("w1").enter(command), check=True)
        return datagrams()

    eventually(control, what="a frame of the node itself arrives")
    time.sleep(0.5)  # Frames that were sent before the first one was counted arrive.
    before = datagrams()
    for name in ("one-plain", "one-abroad"):
        (state,) = json.loads(worker("inspect", name))
        inside = ["nsenter", "-t", str(state["State"]["Pid"]), "-n", *command]
        subprocess.run(cluster.host("w1").enter(inside), check=False)
        for port in (2377, 2378):
            connect = f"nc -w 2 {node} {port} < /dev/null && echo open"
            assert "open" not in worker("exec", name, "sh", "-c", connect, check=False)
    assert datagrams() == before


def test_an_internal_network_has_no_way_out(clients):
    """Also for a container that makes itself a route."""
    manager, worker = clients
    manager("network", "create", "-d", "overlay", "--attachable", "--internal", "inner")
    options = ("--cap-add", "NET_ADMIN", "--network", "inner")
    worker("run", "-d", "--name", "one-inner", *options, "bb:1", "sleep", "1000")
    way = "ip route add default via $(ip route | grep eth1 | cut -d\\  -f1) dev eth1"
    worker("exec", "one-inner", "sh", "-c", way, check=False)
    said = worker("exec", "one-inner", "ping", "-c", "1", "-W", "2", "10.77.0.254", check=False)
    assert "100% packet loss" in said or "unreachable" in said
    worker("rm", "-f", "one-inner")


def test_they_have_the_mac_addresses_that_users_choose(clients, eventually):
    """Other nodes send frames there; nobody else gets the same one."""
    manager, worker = clients
    mac = "02:42:ac:11:65:43"
    run(worker, "one-mac", "--mac-address", mac)
    run(manager, "one-other")
    (found,) = json.loads(worker("inspect", "one-mac"))
    assert found["NetworkSettings"]["Networks"]["app"]["MacAddress"] == mac
    assert worker("exec", "one-mac", "cat", "/sys/class/net/eth0/address") == mac
    # Each node learns of the other's container a moment after it runs.
    eventually(lambda: manager.resolve("one-other", "one-mac"), what="its name is known")
    eventually(lambda: worker.resolve("one-mac", "one-other"), what="the other name is known")
    manager("exec", "one-other", "ping", "-c", "1", "-W", "2", "one-mac")
    worker("exec", "one-mac", "ping", "-c", "1", "-W", "2", "one-other")
    options = ("--network", "app", "--mac-address", mac)
    said = manager.refused("run", "--name", "one-third", *options, "bb:1", "true")
    assert f"MAC address {mac} is in use on network app" in said
