"""Encrypted networks: what is on the wire between the nodes is WireGuard, and nothing else."""

import re
import subprocess
import sys
import time

import pytest

from .forging import forge
from .test_networks import SERVE, Container

pytestmark = pytest.mark.long

FILTER = 'filters={"service":["%s"]}'
CAPTURE = """
import socket, sys, time
wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.ntohs(3))
wire.bind((sys.argv[1], 0))
wire.settimeout(0.1)
end = time.monotonic() + float(sys.argv[2])
print("ready", flush=True)
ports, has_text = set(), False
while time.monotonic() < end:
    try:
        frame = wire.recv(65535)
    except TimeoutError:
        continue
    has_text |= b"secret-words" in frame
    if frame[12:14] == b"\\x08\\x00" and frame[23] == 17:
        ports.add(int.from_bytes(frame[36:38], "big"))
print(sorted(ports), has_text)
"""


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """A manager and a worker that have the image."""
    cluster = make_cluster("t2e", 1, 1, is_formed=True)
    for name in ("m1", "w1"):
        cluster.docker(name, "import", str(rootfs), "bb:1")
    return cluster


@pytest.fixture(scope="module")
def client(cluster, eventually):
    """A container on an encrypted network, with a web server on the other node."""
    cluster.docker("m1", "network", "create", "-d", "overlay", "--opt", "encrypted", "closed")
    for name, node in (("web", "w1"), ("client", "m1")):
        cluster.docker(
            *("m1", "service", "create", "--name", name, "--network", "closed"),
            *("--constraint", f"node.hostname=={node}", "--stop-grace-period", "1s", "bb:1"),
            *SERVE,
        )
    client = Container(cluster, "client")
    eventually(lambda: len(client.get("web")) == 12, what="the page comes")
    return client


def captured(cluster, client):
    """Return which UDP ports are used between the nodes, and whether a text was in the clear."""
    command = cluster.lab.switch().enter([sys.executable, "-c", CAPTURE, "m1", "1.5"])
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as capture:
        assert capture.stdout.readline() == "ready\n"
        client.run("nc", "-w", "2", "tasks.web", "80", stdin="GET /secret-words HTTP/1.0\r\n\r\n")
        return capture.stdout.readline().strip()


@pytest.mark.capability("encrypted networks")
def test_nobody_between_the_nodes_can_listen(cluster, client):
    """There is WireGuard, and neither the text nor VXLAN."""
    assert captured(cluster, client) == "[4790] False"


def test_large_packets_fit(cluster, client):
    """The links allow what the tunnels carry in one piece."""
    assert "mtu 1370" in client.run("ip", "link", "show", "eth0")
    assert " 0% packet loss" in client.run("ping", "-c", "2", "-s", "1342", "tasks.web")
    assert "4790" in captured(cluster, client)


def has_key(host, link):
    """Tell whether a device is complete: its key comes last.

    One that a daemon has left without a key is made again by the next daemon, and is new then.
    """
    said = host.exec("wg", "show", link, "public-key", check=False).stdout.strip()
    return said not in {"", "(none)"}


def alias_of(host, link):
    """Return a device's alias; "" if it has none, or is gone."""
    said = host.exec("ip", "link", "show", link, check=False).stdout
    return said.partition("alias ")[2].strip()


def restart(cluster, *names, **aliases):
    """Restart daemons, which find other aliases at their devices."""
    for name in names:
        cluster.lab.kill_daemon(name)
        for link, alias in aliases.items():
            cluster.host(name).exec("ip", "link", "set", link, "alias", alias)
    for name in names:
        cluster.lab.start(name)


def leads(host, link):
    """Tell whether packets for the node with address 1 go into a device."""
    return "198.19.0.0/17" in host.exec("ip", "route", "show", "dev", link).stdout


def received(host, link):
    """Return how many bytes have come by a device."""
    return int(host.exec("wg", "show", link, "transfer").stdout.split()[1])


@pytest.fixture
def pinging(cluster, client):
    """Ping all the time from one node to the other, and lose nothing.

    A daemon that starts on a busy machine is away for longer than three heartbeats of a second.
    Then its node would count as down, and the task that is asked would be replaced.
    """
    # A pipe would be full after two minutes, and then ping stops reading answers.
    with cluster.patience(), client.start("sh", "-c", "exec ping -i 0.1 tasks.web >/pings"):
        yield
        client.run("killall", "-INT", "ping")
    said = client.run("cat", "/pings")
    sent = int(re.search(r"(\d+) packets transmitted", said)[1])
    answered = [int(number) for number in re.findall(r"seq=(\d+)", said)]
    assert answered == list(range(len(answered)))
    # The answer to the last one may still be on its way when the ping is ended.
    assert sent <= len(answered) + 1


@pytest.mark.usefixtures("pinging")
def test_a_restart_of_a_daemon_drops_nothing(cluster):
    """The tunnels keep their keys."""
    for name in ("w1", "m1"):
        cluster.lab.kill_daemon(name)
        cluster.lab.start(name)


@pytest.mark.usefixtures("pinging")
def test_changes_of_the_keys_drop_nothing(cluster, eventually):
    """Both nodes change theirs at once, and have two devices each for a while.

    The devices' aliases say since when, in seconds. A daemon that finds earlier times there takes
    its next step at once.
    """
    worker, leader, now = cluster.host("w1"), cluster.host("m1"), int(time.monotonic())
    assert "198.19.0.1/16" in leader.exec("ip", "addr", "show", "swtun").stdout

    restart(cluster, "w1", "m1", swtun=f"swarm tunnel {now - 90_000} used")
    both = (worker, leader)
    eventually(lambda: all(has_key(one, "swtu2") for one in both), what="there are second keys")
    restart(cluster, "w1", "m1", swtu2=f"swarm tunnel {now - 3_000}")
    eventually(lambda: all("used" in alias_of(one, "swtu2") for one in both), what="they are used")
    eventually(lambda: leads(leader, "swtu2"), what="also for the node with address 1")

    eventually(lambda: received(worker, "swtu2") > 5_000, what="the leader uses the worker's")
    # A device without peers has no handshakes, as if the last one were long ago. It does not
    # acknowledge the leader's last packets either, so 15 s later the leader asks for a handshake.
    # That would count as a use of the former key, and must not arrive.
    cluster.lab.kill_daemon("w1")
    chain = "chain input { type filter hook input priority 0; udp dport 4790 drop; }"
    worker.exec("nft", f"table ip unused {{ {chain}; }}")
    for peer in worker.exec("wg", "show", "swtun", "peers").stdout.split():
        worker.exec("wg", "set", "swtun", "peer", peer, "remove")
    cluster.lab.start("w1")
    eventually(lambda: not alias_of(worker, "swtun"), what="the former key is gone")
    worker.exec("nft", "delete table ip unused")

    def endpoints():
        return leader.exec("wg", "show", "swtu2", "endpoints").stdout.split()[1::2]

    eventually(lambda: endpoints() == [f"{worker.address}:4791"], what="it is known to be gone")
    restart(cluster, "m1", swtun=f"swarm tunnel {now - 2_000} used")
    eventually(lambda: not leads(leader, "swtu2"), what="the first device is used again")


def test_a_new_key_is_known_everywhere(cluster, client, eventually):
    """After the loss of a machine's memory, and of the program behind the tunnels."""
    cluster.lab.kill("w1")
    cluster.lab.start("w1")
    eventually(lambda: len(client.get("web")) == 12, what="the page comes again", within=60)
    cluster.host("m1").exec("ip", "link", "delete", "swtun")
    eventually(lambda: len(client.get("web")) == 12, what="the tunnel is mended", within=60)


def test_a_lost_device_asks_for_new_sessions(cluster, eventually):
    """It does so without anything to send: the others go on with sessions that it has lost."""
    host = cluster.host("w1")
    host.exec("ip", "link", "delete", "swtun")

    def answered():
        said = host.exec("wg", "show", "swtun", "latest-handshakes", check=False).stdout.split()
        return any(moment != "0" for moment in said[1::2])

    eventually(answered, what="the other node answers")


def test_a_half_made_tunnel_is_completed(cluster, client, eventually):
    """A daemon may be killed before the device has its address."""
    cluster.lab.kill_daemon("m1")
    half = "ip link set swtun down; ip address flush dev swtun"
    cluster.host("m1").exec("sh", "-c", half)
    cluster.lab.start("m1")
    eventually(lambda: len(client.get("web")) == 12, what="the page comes", within=60)


def test_a_node_that_joins_again_has_another_key(cluster, client, eventually):
    """The managers still know the former member, whose packets must not be taken for its own."""

    def key():
        return cluster.host("w1").exec("wg", "show", "swtun", "public-key").stdout

    former = key()
    cluster.docker("w1", "swarm", "leave")
    cluster.join("w1", "m1", cluster.tokens("m1")["Worker"])
    eventually(lambda: len(client.get("web")) == 12, what="the page comes", within=60)
    assert key() != former


@pytest.mark.parametrize("is_encrypted", [True, False])
def test_a_frame_outside_of_the_tunnels_is_dropped(cluster, eventually, is_encrypted):
    """Also if the swarm's other traffic is not encrypted."""
    cluster.swarm("m1", "update", "--encrypt-traffic=false")
    name = "secret" if is_encrypted else "plain"
    options = ("--opt", "encrypted") if is_encrypted else ()
    cluster.docker("m1", "network", "create", "-d", "overlay", *options, name)
    cluster.docker(
        *("m1", "service", "create", "--name", name, "--network", name, "--mode", "global"),
        *("--stop-grace-period", "1s", "bb:1", "sleep", "1000"),
    )
    tasks = {one["NodeID"]: one for one in cluster.api("m1", "GET", "/tasks?" + FILTER % name)}
    task = tasks[cluster.nodes("m1")["m1"]["ID"]]
    address = task["NetworksAttachments"][0]["Addresses"][0].partition("/")[0]
    container = f"{name}.{task['NodeID']}.{task['ID']}"
    network = cluster.api("m1", "GET", f"/networks/{name}")
    vni = network["Options"]["com.docker.network.driver.overlay.vxlanid_list"]
    command = forge(cluster.host("m1").address, address, vni)

    def arrived():
        """Tell how many datagrams have come to ports on which nobody listens."""
        subprocess.run(cluster.host("w1").enter(command), check=True)
        said = cluster.docker("m1", "exec", container, "cat", "/proc/net/snmp").stdout
        return int(said.partition("NoPorts")[2].partition("Udp: ")[2].split()[1])

    if is_encrypted:
        time.sleep(1.0)
        assert [arrived() for _ in range(5)] == [0] * 5
    else:
        eventually(arrived, what="a frame of another node is taken")
