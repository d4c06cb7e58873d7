"""User-defined bridge networks on one real node, which all tests share."""

import json
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import docker
import pytest

from lab.host import CLIENT_ADDRESS, HOST_ADDRESS
from tests.integration.node.conftest import NodeUnderTest, eventually
from tests.support import needs

pytestmark = pytest.mark.long

OPTION = "com.docker.network.bridge."
IFNAME = "com.docker.network.endpoint.ifname"
SERVER = ("httpd", "-f", "-p", "80", "-h", "/www")
# Answers every query by UDP with 192.0.2.7, for at most ten minutes.
NAME_SERVER = r"""
import os, signal, socket, sys
server = socket.socket(socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET, socket.SOCK_DGRAM)
server.bind((sys.argv[1], 53))
if child := os.fork():
    print(child)
    raise SystemExit
os.closerange(0, 3)
signal.alarm(600)
while True:
    query, client = server.recvfrom(512)
    question = query[12 : query.index(0, 12) + 5]
    record = bytes.fromhex("c00c 0001 0001 00000001 0004 c0000207")
    server.sendto(query[:2] + bytes.fromhex("8180 0001 0001 0000 0000") + question + record, client)
"""


class Node(NodeUnderTest):
    """A node with shortcuts for networks, web servers, and what they see of their clients."""

    def network(self, name, number, options=None, *, subnets=(), **settings):
        """Create the network 172.30.NUMBER.0/24; return the usual name of its bridge."""
        pools = [{"Subnet": text} for text in (f"172.30.{number}.0/24", *subnets)]
        settings = {"driver": "bridge", "ipam": {"Config": pools}, "options": options, **settings}
        return f"br-{self.api.api.create_network(name, **settings)['Id'][:12]}"

    def serve(self, name, network, **options):
        """Start a web server, and wait until it listens."""
        server = self.api.containers.run(
            "bb:1", SERVER, name=name, network=network, detach=True, **options
        )
        eventually(lambda: ":80 " in self.inside(server.id, "netstat -ltn"))

    def inside(self, name, script):
        """Return the output of a script in a container."""
        return self.docker("exec", name, "sh", "-c", script, check=False).stdout.strip()

    def interfaces(self, name):
        """Return the IPv4 addresses of a container by interface."""
        lines = map(str.split, self.inside(name, "ip -o -4 addr").splitlines())
        return {words[1]: words[3] for words in lines if words[1] != "lo"}

    def way_out(self, name):
        """Return the gateway of a container's default route; "" if it has none."""
        return self.inside(name, "ip route | grep default | cut -d' ' -f3")

    def pings(self, name, address):
        """Tell whether a container reaches an address or a name."""
        return " 0% packet loss" in self.inside(name, f"ping -c 1 -W 1 {address}")

    def client(self, source, address, port=80):
        """Return the address by which a server knows a container, "host" or "outside"."""
        script = (
            f"printf 'GET /cgi-bin/who HTTP/1.0\\r\\n\\r\\n' | busybox nc -w 1 {address} {port}"
        )
        if source in {"host", "outside"}:
            enter = self.host.enter if source == "host" else self.host.enter_client
            command = enter(["sh", "-c", script])
            output = subprocess.run(command, capture_output=True, text=True, check=False).stdout
        else:
            output = self.inside(source, script)
        is_served = "200 OK" in output
        return output.split()[-1].strip("[]").removeprefix("::ffff:") if is_served else None

    def sh(self, script):
        """Run a script on the host."""
        return self.host.exec("sh", "-ec", script).stdout

    def outside(self, *command):
        """Run a command on the other machine."""
        subprocess.run(self.host.enter_client(command), check=True)

    def serve_names(self, container, address):
        """Start a name server in a container's network namespace."""
        path = self.api.api.inspect_container(container)["NetworkSettings"]["SandboxKey"]
        self.host.exec("nsenter", f"--net={path}", sys.executable, "-c", NAME_SERVER, address)

    def resolves_outside(self, name):
        """Tell whether a container gets the answer of `NAME_SERVER`."""
        return "192.0.2.7" in self.inside(name, "timeout 5 nslookup -type=a db.corp.example.")


@pytest.fixture(scope="module")
def shared_node(rootfs):
    """A node with a daemon and an image."""
    needs.program("docker")
    root = Path(tempfile.mkdtemp(prefix="swt-"))
    node = Node(root)
    try:
        node.host.start()
        node.start_daemon()
        node.docker("import", str(rootfs), "bb:1")
        yield node
    finally:
        node.close_client()
        node.host.stop()
        shutil.rmtree(root, ignore_errors=True)


@pytest.fixture
def node(shared_node):
    """The shared node; afterwards nothing of its containers and networks may be left."""
    yield shared_node
    for container in shared_node.api.containers.list(all=True):
        container.remove(force=True)
    shared_node.api.networks.prune()
    links = json.loads(shared_node.sh("ip -j link"))
    assert [
        link for link in links if link.get("ifalias", "").startswith(("swarm bridge", "swarm port"))
    ] == []
    assert "swarm_bridges" not in shared_node.sh("nft list tables")
    assert list((shared_node.host.run / "netns").glob("c-*")) == []


@pytest.mark.capability("bridge networks")
def test_a_network_is_a_bridge_of_the_node(node):
    """With a gateway, one interface for everything, names, and isolation from other networks."""
    bridge = node.network("front", 1)
    node.network("back", 2)
    assert "172.30.1.1/24" in node.sh(f"ip -br addr show {bridge}")
    node.serve("web", "front", ports={"80/tcp": 8080})
    node.serve("app", "front")
    node.serve("db", "back", cap_add=["NET_ADMIN"])
    node.serve("onhost", "host")
    node.serve("plain", "bridge", ports={"80/tcp": 8081})
    assert node.client("plain", HOST_ADDRESS, 8081) == "172.17.0.1"
    assert node.interfaces("web") == {"eth0": "172.30.1.2/24"}
    assert '"front"' in node.sh(
        f"curl -sf --unix-socket {node.host.socket} http://x/v1.41/networks/"
    )
    assert node.client("host", "172.30.1.2") == "172.30.1.1"
    assert node.client("app", "web") == "172.30.1.3"
    assert node.client("app", "172.30.1.1") == node.client("app", "172.17.0.1") == "172.30.1.3"
    assert node.pings("app", CLIENT_ADDRESS)
    assert node.client("outside", HOST_ADDRESS, 8080) == CLIENT_ADDRESS
    for source in ("app", "web", "db"):
        assert node.client(source, HOST_ADDRESS, 8080) == "172.30.1.1"
    assert node.client("host", "127.0.0.1", 8080) == "172.30.1.1"
    assert node.client("db", "172.30.1.2") is None
    node.outside("ip", "route", "replace", "172.30.0.0/16", "via", HOST_ADDRESS)
    assert node.client("outside", "172.30.1.2") is None
    node.outside("ip", "route", "delete", "172.30.0.0/16")
    # A container cannot send with the address of another machine.
    count = (
        "chain inet forged input { type filter hook input priority 0; ip saddr 10.77.0.8 counter; }"
    )
    node.sh(f"nft 'add table inet forged; add {count}'")
    node.inside("db", "ip address add 10.77.0.8/32 dev lo")
    assert "1 packets transmitted" in node.inside("db", "ping -c 1 -W 1 -I 10.77.0.8 172.30.2.1")
    assert "packets 0 " in node.sh("nft list table inet forged; nft delete table inet forged")


@pytest.mark.parametrize("netfilter", [0, 1])
def test_containers_can_be_kept_apart(node, netfilter):
    """Published ports still connect them, whether or not bridged frames pass the IP rules."""
    settings = "/proc/sys/net/bridge/bridge-nf-call-ip*"
    node.sh(f"for f in {settings}; do [ ! -e $f ] || echo {netfilter} >$f; done")
    node.network("apart", 1, {f"{OPTION}enable_icc": "false"})
    node.serve("web", "apart", ports={"80/tcp": 8080})
    node.serve("app", "apart")
    assert node.client("app", "172.30.1.2") is None
    assert not node.pings("app", "fd53:7761:726d::ac1e:102")
    for source in ("app", "web"):
        assert node.client(source, HOST_ADDRESS, 8080) == "172.30.1.1"
    assert node.pings("app", CLIENT_ADDRESS)


def test_options_of_the_driver(node):
    """The name, the MTU, the address for ports, and the source of outbound connections."""
    node.sh("ip address add 10.77.0.9/32 dev eth0")
    options = {
        f"{OPTION}name": "shop0",
        f"{OPTION}host_binding_ipv4": "127.0.0.1",
        "com.docker.network.driver.mtu": "1200",
        "com.docker.network.container_iface_prefix": "net",
        "com.docker.network.host_ipv4": "10.77.0.9",
    }
    node.network("shop", 1, options)
    node.serve("web", "shop", ports={"80/tcp": 8080})
    assert node.inside("web", "cat /sys/class/net/net0/mtu") == "1200"
    assert "mtu 1200" in node.sh("ip link show shop0")
    assert node.docker("port", "web").stdout == "80/tcp -> 127.0.0.1:8080\n"
    assert node.client("host", "127.0.0.1", 8080)
    assert node.client("outside", HOST_ADDRESS, 8080) is None
    node.serve("other", "bridge", ports={"80/tcp": 8081})
    assert node.client("web", HOST_ADDRESS, 8081) == "10.77.0.9"
    node.sh("ip address delete 10.77.0.9/32 dev eth0")
    for name, text in (("shop0", "same bridge name"), ("eth0", "an interface named eth0 exists")):
        with pytest.raises(docker.errors.APIError, match=text):
            node.network("again", 2, {f"{OPTION}name": name})
    assert node.api.networks.list(names=["again"]) == []
    assert "colour" in node.api.api.create_network("odd", "bridge", {"colour": "red"})["Warning"]


def test_networks_that_are_routed(node):
    """Without masquerading, and with the ports that are open to a machine with a route."""
    node.network("plain", 1, {f"{OPTION}enable_ip_masquerade": "false"})
    node.network("routed", 2, {f"{OPTION}gateway_mode_ipv4": "routed"})
    node.network("trusting", 3, {f"{OPTION}trusted_host_interfaces": "eth0"})
    node.network("open", 4, {f"{OPTION}gateway_mode_ipv4": "nat-unprotected"})
    for number, network in enumerate(("plain", "routed", "trusting"), 1):
        node.serve(network, network, ports={"80/tcp": 8080 + number})
    node.serve("closed", "routed")
    node.serve("open", "open")
    assert not node.pings("plain", CLIENT_ADDRESS)
    node.outside("ip", "route", "replace", "172.30.0.0/16", "via", HOST_ADDRESS)
    assert node.pings("plain", CLIENT_ADDRESS)
    reached = [
        bool(node.client("outside", f"172.30.{end}")) for end in ("1.2", "2.2", "2.3", "3.2", "4.2")
    ]
    node.outside("ip", "route", "delete", "172.30.0.0/16")
    assert reached == [False, True, False, True, True]


def test_internal_networks(node):
    """No route helps a container out; in the mode `isolated` the node is no neighbour either."""
    node.network("inner", 1, internal=True)
    bridge = node.network("alone", 2, {f"{OPTION}gateway_mode_ipv4": "isolated"}, internal=True)
    node.serve("db", "inner", cap_add=["NET_ADMIN"], ports={"80/tcp": 8080})
    node.serve("vault", "alone")
    assert node.way_out("db") == ""
    assert (
        node.client("host", "172.30.1.2")
        == node.client("outside", HOST_ADDRESS, 8080)
        == "172.30.1.1"
    )
    node.inside("db", "ip route add default via 172.30.1.1")
    node.outside("ip", "route", "replace", "172.30.0.0/16", "via", HOST_ADDRESS)
    assert not node.pings("db", CLIENT_ADDRESS)
    node.outside("ip", "route", "delete", "172.30.0.0/16")
    assert "inet" not in node.sh(f"ip address show {bridge}")
    assert node.interfaces("vault") == {"eth0": "172.30.2.2/24"}


def test_ipv6(node):
    """Published ports and the way out, with both families, IPv4 alone, and IPv6 alone."""
    node.sh("ip address replace fd77::1/64 dev eth0 nodad")
    node.outside("ip", "address", "replace", "fd77::fe/64", "dev", "switch", "nodad")
    node.network("four", 1)
    node.network("both", 2, subnets=["fd00:2::/64"], enable_ipv6=True)
    node.docker("network", "create", "--ipv4=false", "--ipv6", "--subnet", "fd00:3::/64", "six")
    server = node.host.exec(sys.executable, "-c", NAME_SERVER, HOST_ADDRESS).stdout.strip()
    for number, network in enumerate(("four", "both", "six"), 1):
        node.serve(network, network, ports={"80/tcp": 8080 + number}, dns=[HOST_ADDRESS])
        eventually(lambda port=8080 + number: node.client("outside", "fd77::1", port) == "fd77::fe")
        assert node.pings(network, "fd77::fe")
        assert node.resolves_outside(network)
    node.host.exec("kill", server)
    node.serve_names("six", "fd00:3::2")
    node.serve("asker", "six", dns=["fd00:3::2"])
    assert node.resolves_outside("asker")
    node.api.containers.get("asker").remove(force=True)
    assert node.client("host", "fd00:2::2") == "fd00:2::1"
    assert not node.pings("six", "fd00:2::2")
    assert node.interfaces("six") == {}
    assert node.docker("port", "six").stdout == "80/tcp -> [::]:8083\n"
    assert node.client("host", "::1", 8083) == "fd00:3::1"
    node.docker("network", "connect", "four", "six")
    assert node.client("outside", HOST_ADDRESS, 8083) == CLIENT_ADDRESS
    node.docker("network", "disconnect", "four", "six")
    assert node.docker("port", "six").stdout == "80/tcp -> [::]:8083\n"
    assert node.client("outside", "fd77::1", 8083) == "fd77::fe"
    (place,) = node.api.api.inspect_network("six")["Containers"].values()
    assert (place["IPv4Address"], place["IPv6Address"]) == ("", "fd00:3::2/64")
    with pytest.raises(docker.errors.APIError, match=r"400 .*IPv6Address.*omit the zone"):
        node.api.api.connect_container_to_network("four", "six", ipv6_address="fd00:3::7%eth0")


def test_interfaces_routes_and_ports_follow_the_networks(node):
    """By priority, then by name. Interfaces that stay keep their names."""
    for number, name in enumerate(("middle", "zulu", "alpha"), 1):
        node.network(name, number)
    loose = {"net.ipv4.conf.all.rp_filter": "2"}
    node.serve("web", "middle", ports={"80/tcp": 8080}, sysctls=loose)

    def gateway():
        assert node.client("host", "127.0.0.1", 8080) == node.way_out("web")
        return node.way_out("web")

    # This connection has to survive that its replies leave by another network.
    client = node.host.enter_client(["busybox", "nc", "-w", "30", HOST_ADDRESS, "8080"])
    with subprocess.Popen(client, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as waiting:
        eventually(lambda: "ESTABLISHED" in node.inside("web", "netstat -tn"))
        node.docker("network", "connect", "alpha", "web")
        assert b"200 OK" in waiting.communicate(b"GET / HTTP/1.0\r\n\r\n")[0]
    assert gateway() == "172.30.3.1"
    sysctl = "com.docker.network.endpoint.sysctls=net.ipv4.conf.IFNAME.log_martians=1"
    wishes = ("--gw-priority", "5", "--driver-opt", f"{IFNAME}=uplink", "--driver-opt", sysctl)
    node.docker("network", "connect", *wishes, "zulu", "web")
    assert gateway() == "172.30.2.1"
    assert node.inside("web", "cat /proc/sys/net/ipv4/conf/uplink/log_martians") == "1"
    node.docker("network", "disconnect", "middle", "web")
    expected = {"eth1": "172.30.3.2/24", "uplink": "172.30.2.2/24"}
    assert node.interfaces("web") == expected
    for name, text in (
        ("eth1", "already has an interface"),
        ("uplink", "the same"),
        ("a b", "400"),
    ):
        with pytest.raises(docker.errors.APIError, match=text):
            node.api.api.connect_container_to_network("web", "middle", driver_opt={IFNAME: name})
    assert node.interfaces("web") == expected
    node.docker("network", "disconnect", "zulu", "web")
    assert gateway() == "172.30.3.1"

    node.api.containers.create("bb:1", SERVER, name="later", network="zulu")
    node.docker("network", "connect", "--ip", "172.30.2.9", "zulu", "later")
    node.api.api.start("later")
    assert node.interfaces("later") == {"eth0": "172.30.2.9/24"}


def test_what_other_programs_change_is_repaired(node):
    """Rules, a bridge and a veth, under a firewall that drops by default; also after a restart."""
    front = node.network("front", 1)
    node.network("back", 2, {f"{OPTION}name": "back0"})
    node.serve("web", "front", ports={"80/tcp": 8080})
    node.serve("app", "front")
    node.serve("db", "back")
    node.host.kill_daemon()
    assert node.client("outside", HOST_ADDRESS, 8080) == CLIENT_ADDRESS
    node.start_daemon()
    node.serve("late", "front")
    assert node.pings("web", "late")
    (port,) = json.loads(node.sh("ip -j link show master back0"))
    chain = "chain inet host forward { type filter hook forward priority 0; policy drop; }"
    node.sh(f"nft 'flush ruleset; add table inet host; add {chain}'")
    node.sh(f"ip link delete {front}; ip link delete {port['ifname']}")
    eventually(lambda: node.client("outside", HOST_ADDRESS, 8080) == CLIENT_ADDRESS)
    eventually(lambda: node.pings("app", "web") and node.pings("db", CLIENT_ADDRESS))
    assert node.interfaces("db") == {"eth0": "172.30.2.2/24"}
    assert node.client("db", "172.30.1.2") is None
    node.sh("nft delete table inet host")


def test_bridge_and_overlay_networks_at_once(node):
    """With the names of both, the container's own name server, and after the swarm has ended."""
    node.network("back", 1)
    node.network("inner", 2, internal=True)
    node.init()
    node.docker("network", "create", "-d", "overlay", "--attachable", "front")
    node.create("proxy", "--network", f"name=front,driver-opt={IFNAME}=mesh0", command=SERVER)
    node.create("plain", "--network", "bridge", command=SERVER)
    node.serve("db", "back")
    node.serve("web", "back", ports={"80/tcp": 8080})
    node.docker("network", "connect", "front", "web")
    assert list(node.interfaces("web")) == ["eth0", "eth1"]
    eventually(lambda: node.client("web", "proxy"))
    assert node.client("web", "db") == "172.30.1.3"
    assert node.client("outside", HOST_ADDRESS, 8080) == CLIENT_ADDRESS
    assert "refused" in node.inside("db", f"nc -w 1 {HOST_ADDRESS} 2377 || echo refused")

    node.wait_running("plain", 1)
    tasks = {
        name: node.docker("ps", "-qf", f"name={name}.1").stdout.strip()
        for name in ("proxy", "plain")
    }
    assert "mesh0" in node.interfaces(tasks["proxy"])
    assert node.pings(tasks["plain"], "172.17.0.1")
    shown = node.api.api.inspect_network("docker_gwbridge")
    assert shown["Options"][f"{OPTION}name"] == "gwbr"
    addresses = {place["IPv4Address"] for place in shown["Containers"].values()}
    assert addresses == {node.interfaces(task)["eth0"] for task in tasks.values()}
    key = node.api.api.inspect_container("web")["NetworkSettings"]["SandboxKey"]
    assert f"1-{node.api.networks.get('front').id[:10]}" in node.sh(f"ls $(dirname {key})")

    # The node cannot reach this name server, and the internal network alone has no way out.
    node.serve("names", "front")
    address = node.interfaces("names")["eth0"].partition("/")[0]
    node.serve_names("names", address)
    node.serve("hidden", "inner", dns=[address])
    assert not node.resolves_outside("hidden")
    node.docker("network", "connect", "front", "hidden")
    assert node.resolves_outside("hidden")
    assert node.pings("hidden", CLIENT_ADDRESS)

    node.host.kill_daemon()
    node.start_daemon()
    node.serve("late", "back")
    eventually(lambda: node.pings("web", "late") and node.client("web", "proxy"))
    assert node.resolves_outside("hidden")
    node.docker("swarm", "leave", "--force")
    assert node.client("web", "db") == "172.30.1.3"


def test_subnets_are_kept_across_reboots(bare_node, rootfs):
    """Also if a better one is free then."""
    node = bare_node

    def subnets():
        found = json.loads(node.host.exec("ip", "-j", "-4", "addr").stdout)
        return {
            link["ifname"]: link["addr_info"][0]["local"]
            for link in found
            if "br" in link["ifname"]
        }

    node.host.exec("ip", "route", "add", "172.16.0.0/14", "dev", "eth0")
    node.start_daemon()
    node.docker("import", str(rootfs), "bb:1")
    node.docker("network", "create", "app")
    node.init()
    web = ("--restart", "always", "--network", "app", "--name", "web", "bb:1", *SERVER)
    node.docker("run", "-d", *web)
    before = eventually(lambda: len(found := subnets()) == 3 and found)
    assert sorted(before.values()) == ["172.20.0.1", "172.21.0.1", "192.168.240.1"]
    node.host.restart()
    node.start_daemon()
    eventually(lambda: subnets() == before)
    ping = ("exec", "web", "ping", "-c", "1", "-W", "1", CLIENT_ADDRESS)
    eventually(lambda: node.docker(*ping, check=False).returncode == 0)
