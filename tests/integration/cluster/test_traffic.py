"""Routes, published ports and overlay networks are encrypted by default, also behind a NAT."""

import subprocess
import time

import pytest

from overlay.wireguard.devices import find_wireguard

from .forging import forge
from .traffic import Traffic

pytestmark = pytest.mark.long

NAT = """
sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.send_redirects=0 \
  net.ipv4.conf.switch.send_redirects=0
nft 'table ip cloud {
  chain in { type nat hook prerouting priority -100
    dnat to ip daddr map { 198.51.100.1 : 10.77.0.1, 198.51.100.2 : 10.77.0.2 }; }
  chain out { type nat hook postrouting priority 100
    ct status dnat snat to ip saddr map { 10.77.0.1 : 198.51.100.1, 10.77.0.2 : 198.51.100.2 }; }
}'
"""
CLOSED = "table ip closed { chain in { type filter hook input priority 0; udp dport 4790 drop; }; }"


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """A manager and a worker, each of which advertises the address of its 1:1 NAT."""
    cluster = make_cluster("wire", 1, 1, is_formed=False)
    subprocess.run(cluster.lab.switch().enter(["sh", "-ec", NAT]), check=True)
    cluster.swarm("m1", "init", "--advertise-addr=198.51.100.1")
    token = cluster.tokens("m1")["Worker"]
    cluster.swarm("w1", "join", f"--token={token}", "--advertise-addr=198.51.100.2", "198.51.100.1")
    for name in ("m1", "w1"):
        cluster.docker(name, "import", str(rootfs), "bb:1")
    return cluster


@pytest.fixture(scope="module")
def traffic(cluster, tmp_path_factory):
    """The clients and their server."""
    return Traffic(cluster, "bb:1", tmp_path_factory.mktemp("traffic"))


def count_forged(cluster, traffic):
    """Send clear frames from the manager's address; return how many the server has ever got."""
    (place,) = [
        place
        for place in traffic.find_task("echo")["NetworksAttachments"]
        if place["Network"]["Spec"]["Name"] == "wire"
    ]
    options = cluster.api("m1", "GET", "/networks/wire")["Options"]
    vni = options["com.docker.network.driver.overlay.vxlanid_list"]
    for node in ("198.51.100.2", cluster.host("w1").address):
        command = forge(node, place["Addresses"][0].partition("/")[0], vni)
        subprocess.run(cluster.host("m1").enter(command), check=True)
    said = cluster.swarm("m1", "exec", "echo", "cat", "/proc/net/snmp").stdout
    return int(said.partition("NoPorts")[2].partition("Udp: ")[2].split()[1])


@pytest.mark.capability("encrypted traffic between nodes")
def test_traffic_is_encrypted_and_changes_over_under_open_connections(cluster, traffic):
    """Nothing is readable by default, and a clear frame is dropped."""
    with traffic.record(is_readable=False), traffic.connect():
        assert count_forged(cluster, traffic) == 0
    traffic.change_over()


def test_pair_waits_for_its_tunnel_and_never_falls_back(cluster, traffic, eventually):
    """The doctor fails until then. Afterwards a closed port and a reboot cut the traffic."""
    worker = cluster.host("w1")
    cluster.swarm("m1", "update", "--encrypt-traffic=false")
    eventually(lambda: count_forged(cluster, traffic), what="a clear frame arrives")
    worker.exec("nft", CLOSED)
    for name in ("m1", "w1"):  # They start without sessions, and describe themselves at once.
        cluster.lab.kill_daemon(name, "TERM")
        cluster.host(name).exec("ip", "link", "delete", "swtun")
        cluster.lab.start(name)
    with traffic.connect() as await_progress:
        cluster.swarm("m1", "update", "--encrypt-traffic=true")
        assert traffic.await_doctor("Allow UDP ports 4790 and 4791 between them").returncode == 2
        await_progress()
        worker.exec("nft", "delete table ip closed")
        traffic.await_switch()
    traffic.await_doctor(
        "encrypt with wireguard-go" if find_wireguard() == "program" else "is encrypted"
    )
    with traffic.record(is_readable=False):
        worker.exec("nft", CLOSED)
        cluster.lab.kill("m1")
        cluster.lab.start("m1")
        eventually(lambda: "swmesh" in cluster.host("m1").exec("ip", "link").stdout)
        assert not traffic.asks_route()
        worker.exec("nft", "delete table ip closed")
        eventually(traffic.asks_route, what="the route answers again")


def test_nothing_is_readable_through_a_rotation_and_a_reboot(cluster, traffic, eventually):
    """The devices' aliases have their age; a daemon that finds an old one takes its next step."""
    worker, now = cluster.host("w1"), int(time.monotonic())

    def restart(link, alias):
        cluster.lab.kill_daemon("w1")
        worker.exec("ip", "link", "set", link, "alias", alias)
        cluster.lab.start("w1")

    def show(*command):
        return worker.exec(*command, check=False).stdout

    with traffic.record(is_readable=False):
        eventually(lambda: traffic.find_task("caller")["Status"]["State"] == "running")
        with cluster.patience(), traffic.connect():
            restart("swtun", f"swarm tunnel {now - 90_000} used")
            eventually(lambda: "=" in show("wg", "show", "swtu2", "public-key"))
            restart("swtu2", f"swarm tunnel {now - 3_000}")
            eventually(lambda: "used" in show("ip", "link", "show", "swtu2"))
            entries = ("bridge", "fdb", "show", "dev", "swmesh")
            eventually(lambda: "198.19.128." in cluster.host("m1").exec(*entries).stdout)
        cluster.lab.kill("w1")
        cluster.lab.start("w1")
        eventually(traffic.asks_route, what="the route answers again")
        with traffic.connect():
            assert count_forged(cluster, traffic) == 0
