"""Containers as machines of the network outside, and their MAC addresses."""

import json
import subprocess

import docker
import pytest

from lab.host import CLIENT_ADDRESS

pytestmark = pytest.mark.long

MAC = "02:42:ac:11:65:43"
SLEEP = ("bb:1", "sleep", "1000")
PING = ("ping", "-c", "1", "-W", "2")
LAN = (
    *("--subnet", "10.77.0.0/24", "--gateway", CLIENT_ADDRESS, "--ip-range", "10.77.0.192/27"),
    *("--aux-address", "printer=10.77.0.193", "-o", "parent=eth0"),
)


def place(node, container, network):
    """Return what clients are told of a container on a network."""
    return node.api.containers.get(container).attrs["NetworkSettings"]["Networks"][network]


def links(node):
    """List the links of the host by name, with their kinds."""
    said = subprocess.run(
        node.host.enter(["ip", "-d", "-j", "link"]), capture_output=True, text=True, check=True
    )
    return {
        one["ifname"]: one.get("linkinfo", {}).get("info_kind", "")
        for one in json.loads(said.stdout)
    }


def client(node, *command):
    """Run a command on another machine of the network."""
    done = subprocess.run(
        node.host.enter_client(["busybox", *command]), capture_output=True, text=True, check=False
    )
    return done.returncode == 0


def test_containers_have_the_mac_addresses_that_users_choose(shared_idle_node):
    """On any network, also after a restart of the daemon; nobody else gets the same one."""
    node = shared_idle_node
    node.docker("network", "create", "front")
    node.docker("run", "-d", "--name", "one", "--mac-address", MAC, *SLEEP)
    front = ("--network", f"name=front,mac-address={MAC}")
    node.docker("run", "-d", "--name", "two", *front, *SLEEP)

    def macs():
        endpoints = ("one", "bridge"), ("two", "front")
        shown = [place(node, *endpoint)["MacAddress"] for endpoint in endpoints]
        read = ("cat", "/sys/class/net/eth0/address")
        real = [node.docker("exec", name, *read).stdout.strip() for name in ("one", "two")]
        return {*shown, *real}

    assert macs() == {MAC}
    node.host.kill_daemon()
    node.start_daemon()
    assert macs() == {MAC}
    for options, text in (
        (("--mac-address", MAC), f"MAC address {MAC} is in use on network bridge"),
        (front, "is in use on network front"),
        (("--mac-address", "01:42:ac:11:65:43"), "multicast"),
        (("--mac-address", MAC, "--network", "host"), "conflicting options"),
    ):
        done = node.docker("run", "--rm", *options, "bb:1", "true", check=False)
        assert text in done.stderr, options
    with pytest.raises(docker.errors.APIError, match="not a valid mac address"):
        node.api.api.connect_container_to_network("one", "front", mac_address="02:42")
    other = "02:42:ac:11:65:44"
    node.api.api.connect_container_to_network("one", "front", mac_address=other)
    assert place(node, "one", "front")["MacAddress"] == other
    node.docker("exec", "one", *PING, "two")


@pytest.mark.capability("macvlan networks")
def test_containers_are_machines_of_the_network_outside(idle_node):
    """With names among themselves, the network's gateway, and nothing left afterwards."""
    assert "macvlan" in idle_node.api.info()["Plugins"]["Network"]
    before = links(idle_node)
    idle_node.docker("network", "create", "-d", "macvlan", *LAN, "lan")
    shown = idle_node.api.networks.get("lan").attrs
    assert (shown["Driver"], shown["Scope"]) == ("macvlan", "local")
    assert shown["Options"] == {"parent": "eth0"}
    assert shown["IPAM"]["Config"][0]["Gateway"] == CLIENT_ADDRESS
    web = ("bb:1", "httpd", "-f", "-p", "80", "-h", "/etc")
    idle_node.docker("run", "-d", "--name", "web", "--network", "lan", "-p", "8080:80", *web)
    idle_node.docker("run", "-d", "--name", "db", "--network", "lan", *SLEEP)
    assert place(idle_node, "web", "lan")["IPAddress"] == "10.77.0.194"

    def is_whole():
        idle_node.docker("exec", "db", *PING, "web")
        idle_node.docker("exec", "db", *PING, CLIENT_ADDRESS)
        assert client(idle_node, "wget", "-qO-", "http://10.77.0.194/hostname")
        assert client(idle_node, "wget", "-qO-", "http://10.77.0.1:8080/hostname")
        routes = idle_node.docker("exec", "db", "ip", "route").stdout
        assert f"default via {CLIENT_ADDRESS} dev eth0" in routes

    is_whole()
    idle_node.host.kill_daemon()
    idle_node.start_daemon()
    is_whole()
    idle_node.docker("restart", "-t", "0", "web")
    is_whole()
    done = idle_node.docker("network", "rm", "lan", check=False)
    assert "has active endpoints" in done.stderr
    own = ("--network", "lan", "--ip", "10.77.0.1")
    done = idle_node.docker("run", "--rm", *own, "bb:1", "true", check=False)
    assert "Address already in use: 10.77.0.1" in done.stderr
    idle_node.docker("rm", "-f", "web", "db")
    assert "lan" in idle_node.docker("network", "prune", "-f").stdout
    after = {name: kind for name, kind in links(idle_node).items() if not name.startswith("gwbr")}
    assert after == before


def test_addresses_of_other_machines_outside_stay_theirs(idle_node):
    """A container that took the address of another node would cut it from its cluster."""
    outside = ("--subnet", "10.77.0.0/24", "--ip-range", "10.77.0.252/30", "-o", "parent=eth0")
    outside += ("--gateway", "10.77.0.2", "--aux-address", "a=10.77.0.252")
    idle_node.docker("network", "create", "-d", "macvlan", *outside, "lan")
    idle_node.docker("run", "-d", "--name", "one", "--network", "lan", *SLEEP)
    assert place(idle_node, "one", "lan")["IPAddress"] == "10.77.0.253"
    run = ("run", "--rm", "--network", "lan")
    for options, text in (
        (("--ip", CLIENT_ADDRESS), f"Address already in use: {CLIENT_ADDRESS}"),
        ((), "no free IP address in 10.77.0.252/30"),
    ):
        done = idle_node.docker(*run, *options, "bb:1", "true", check=False)
        assert text in done.stderr
    idle_node.docker("restart", "-t", "0", "one")
    idle_node.docker("exec", "one", *PING, CLIENT_ADDRESS)
    idle_node.docker("rm", "-f", "one")
    idle_node.docker("network", "rm", "lan")

    idle_node.init()
    idle_node.docker("network", "create", "--config-only", *outside, "conf")
    create = ("network", "create", "--scope", "swarm", "-d", "macvlan", "--attachable")
    idle_node.docker(*create, "--config-from", "conf", "lan")
    done = idle_node.docker(*run, "--ip", CLIENT_ADDRESS, "bb:1", "true", check=False)
    assert f"Address already in use: {CLIENT_ADDRESS}" in done.stderr
    idle_node.docker(*run, "--ip", "10.77.0.253", "bb:1", *PING, CLIENT_ADDRESS)


def test_a_running_container_changes_to_the_network_outside(shared_idle_node):
    """And back; its way out follows, and is the network's that its user prefers."""
    node = shared_idle_node
    node.docker("network", "create", "-d", "macvlan", *LAN, "lan")
    node.docker("network", "create", "front")
    server = ("-p", "8080:80", "bb:1", "httpd", "-f", "-h", "/www")
    node.docker("run", "-d", "--name", "one", "--network", "front", *server)

    def way_out():
        routes = node.docker("exec", "one", "ip", "route").stdout.splitlines()
        node.docker("exec", "one", *PING, CLIENT_ADDRESS)
        return next(line.split()[2] for line in routes if line.startswith("default"))

    bridged = way_out()
    node.docker("network", "connect", "--ip", "10.77.0.200", "lan", "one")
    assert client(node, *PING, "10.77.0.200")
    assert way_out() == bridged
    published = ("timeout", "5", "busybox", "wget", "-qO-", "http://10.77.0.1:8080/")
    assert client(node, *published)
    node.docker("network", "disconnect", "lan", "one")
    first = ("--ip", "10.77.0.200", "--gw-priority", "1")
    node.docker("network", "connect", *first, "lan", "one")
    assert way_out() == CLIENT_ADDRESS
    assert place(node, "one", "lan")["GwPriority"] == 1
    assert client(node, *published)
    node.docker("network", "disconnect", "lan", "one")
    node.docker("network", "connect", "--ip", "10.77.0.200", "lan", "one")
    node.docker("network", "disconnect", "front", "one")
    assert way_out() == CLIENT_ADDRESS
    node.docker("network", "connect", "bridge", "one")
    assert client(node, *PING, "10.77.0.200")
    assert way_out() != CLIENT_ADDRESS
    node.docker("network", "disconnect", "lan", "one")
    assert not client(node, *PING, "10.77.0.200")
    way_out()
    node.docker("network", "connect", "lan", "one")
    node.docker("rm", "-f", "one")
    node.docker("network", "rm", "lan")


def test_networks_without_a_parent_are_alone(idle_node):
    """They have a link of their own, which goes with them, also after a killed daemon."""
    before = links(idle_node)
    idle_node.docker("network", "create", "-d", "macvlan", "--ipv6", "alone")
    own = f"dm-{idle_node.api.networks.get('alone').id[:12]}"
    assert own in links(idle_node)
    for name in ("one", "two"):
        idle_node.docker("run", "-d", "--name", name, "--network", "alone", *SLEEP)
    idle_node.docker("exec", "one", *PING, "two")
    idle_node.docker("exec", "one", "ping", "-6", "-c", "1", "-W", "2", "two")
    assert idle_node.docker("exec", "one", *PING, CLIENT_ADDRESS, check=False).returncode == 1
    idle_node.docker("rm", "-f", "one", "two")
    idle_node.host.kill_daemon()
    subprocess.run(idle_node.host.enter(["ip", "link", "delete", own]), check=True)
    idle_node.start_daemon()
    assert own in links(idle_node)
    idle_node.docker("network", "rm", "alone")
    after = {name: kind for name, kind in links(idle_node).items() if not name.startswith("gwbr")}
    assert after == before


def test_nothing_is_left_of_containers_that_ended_without_a_daemon(shared_idle_node, eventually):
    """Neither links nor namespaces, also if nobody starts another container."""
    node = shared_idle_node
    node.docker("network", "create", "-d", "macvlan", *LAN, "lan")
    for network in ("bridge", "lan"):
        node.docker("run", "-d", "--name", network, "--network", network, *SLEEP)
    pids = [str(node.api.containers.get(name).attrs["State"]["Pid"]) for name in ("bridge", "lan")]
    directories = [node.host.run / name for name in ("bridge", "netns")]
    assert all(any(directory.iterdir()) for directory in directories)
    node.host.kill_daemon()
    subprocess.run(node.host.enter(["kill", "-9", *pids]), check=True)
    node.start_daemon()

    def is_clean():
        has_links = any(name.startswith("sw") for name in links(node))
        return not has_links and not any(path for one in directories for path in one.iterdir())

    eventually(is_clean, what="links and namespaces are gone")


def test_networks_outside_that_cannot_be(shared_idle_node):
    """Each is refused when it is created, with what to do."""
    node = shared_idle_node
    node.docker("network", "create", "-d", "macvlan", *LAN, "lan")
    create = ("network", "create", "-d", "macvlan", "--subnet", "10.8.0.0/24")
    for options, text in (
        (("-o", "parent=eth7"), "parent interface eth7 was not found"),
        (("-o", "parent=eth0.5000"), "with a number from 1 to 4094"),
        (("-o", "parent=lo"), "loopback interface is not a valid macvlan parent link"),
        (("-o", "parent=eth0", "-o", "macvlan_mode=x"), 'mode "x" is not valid'),
        (("-o", "parent=eth0", "-o", "macvlan_mode=passthru"), "lan is already using parent"),
        (("--scope", "swarm"), "create them on each node with --config-only"),
    ):
        done = node.docker(*create, *options, "x", check=False)
        assert text in done.stderr, options
    done = node.docker("network", "create", "-d", "macvlan", *LAN, "x", check=False)
    assert "overlaps" in done.stderr
    drivers = node.api.info()["Plugins"]["Network"]
    done = node.docker("network", "create", "-d", "ipvlan", "x", check=False)
    assert ("ipvlan" in drivers) == (done.returncode == 0)
    assert done.returncode == 0 or "kernel does not support ipvlan" in done.stderr


def test_one_port_leads_elsewhere_at_another_address(idle_node):
    """Whichever networks the containers are on; without an address a port is taken everywhere."""
    second = "10.77.0.2"
    add = ["ip", "address", "add", f"{second}/24", "dev", "eth0"]
    subprocess.run(idle_node.host.enter(add), check=True)
    idle_node.docker("network", "create", "front")
    web = ("bb:1", "httpd", "-f", "-p", "80", "-h", "/etc")
    places = (
        ("one", "10.77.0.1", "bridge"),
        ("two", second, "bridge"),
        ("three", "127.0.0.1", "front"),
    )
    for name, address, network in places:
        options = ("--hostname", name, "--network", network, "-p", f"{address}:8080:80")
        idle_node.docker("run", "-d", "--name", name, *options, *web)
    for name, address, _ in places:
        fetch = idle_node.host.enter(["busybox", "wget", "-qO-", f"http://{address}:8080/hostname"])
        done = subprocess.run(fetch, capture_output=True, text=True, check=True)
        assert done.stdout.strip() == name
        assert idle_node.docker("port", name).stdout == f"80/tcp -> {address}:8080\n"
    for port in ("8080:80", f"{second}:8080:80"):
        done = idle_node.docker("run", "--rm", "-p", port, "bb:1", "true", check=False)
        assert "port is already allocated" in done.stderr
    idle_node.docker("rm", "-f", "two")
    idle_node.docker("run", "--rm", "-p", f"{second}:8080:80", "bb:1", "true")


def test_services_on_networks_that_each_node_makes(idle_node, eventually):
    """By the settings that it has under a name; without them its tasks say what is missing."""
    idle_node.docker("network", "create", "--config-only", *LAN, "conf")
    idle_node.docker("network", "create", "-d", "macvlan", "--config-from", "conf", "own")
    idle_node.docker("run", "--rm", "--network", "own", "bb:1", *PING, CLIENT_ADDRESS)
    idle_node.docker("network", "rm", "own")
    idle_node.init()
    create = ("network", "create", "--scope", "swarm", "-d", "macvlan", "--attachable")
    idle_node.docker(*create, "--config-from", "conf", "lan")
    idle_node.docker(*create, "--config-from", "nowhere", "lost")
    shown = idle_node.api.networks.get("lan").attrs
    assert (shown["Driver"], shown["Scope"]) == ("macvlan", "swarm")
    assert shown["ConfigFrom"] == {"Network": "conf"}
    web = ("httpd", "-f", "-p", "80", "-h", "/etc")
    idle_node.create("web", "--network", "lan", "--replicas", "2", command=web)
    idle_node.wait_running("web", 2)
    for number in (194, 195):
        assert client(idle_node, "wget", "-qO-", f"http://10.77.0.{number}/hostname")
    done = idle_node.docker("network", "rm", "conf", check=False)
    assert "is in use by network lan" in done.stderr
    alone = ("--network", "lan", "--ip", "10.77.0.200")
    idle_node.docker("run", "-d", "--name", "one", *alone, *SLEEP)
    assert client(idle_node, *PING, "10.77.0.200")
    idle_node.docker("exec", "one", *PING, "web")
    idle_node.host.kill_daemon()
    idle_node.start_daemon()
    eventually(lambda: idle_node.docker("node", "ls", check=False).returncode == 0)
    idle_node.docker("exec", "one", *PING, "web")
    assert place(idle_node, "one", "lan")["IPAddress"] == "10.77.0.200"

    idle_node.create("lost", "--network", "lost")

    def errors():
        return [error for _, error in idle_node.states("lost") if "does not exist on this" in error]

    eventually(errors, what="the task says which settings are missing")
    idle_node.docker("service", "rm", "web", "lost")
    idle_node.docker("rm", "-f", "one")
    eventually(lambda: idle_node.docker("network", "rm", "lan", check=False).returncode == 0)
