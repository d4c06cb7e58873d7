"""`swarm network doctor` and `swarm trace` name what is wrong between nodes, and nothing else."""

import contextlib
import functools
import json
import subprocess
import sys
import threading

import pytest

WELL = "3 nodes that can reach each other, no problems found\n"
ROWS = "--format={{.Networks}}|{{.Nodes}}|{{.Kind}}"


def run_swarm(cluster, *arguments, host="m1"):
    """Run a command of `swarm` on a host; return its exit code and its whole output."""
    done = subprocess.run(
        (sys.executable, "-m", "cli.start", *arguments),
        env={"SWARM_HOST": f"unix://{cluster.host(host).socket}"},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    return done.returncode, done.stdout + done.stderr


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs, eventually):
    """A manager and two workers, each with a task of the service web on the network app."""
    cluster = make_cluster("t2d", 1, 2, is_formed=True)
    cluster.swarm("m1", "update", "--encrypt-traffic=false")
    for name in ("m1", "w1", "w2"):
        cluster.docker(name, "import", str(rootfs), "bb:1")
    # Without a size of its own, the network would soon fit a link that takes less.
    size = "com.docker.network.driver.mtu=1450"
    cluster.docker("m1", "network", "create", "-d", "overlay", "--opt", size, "app")
    cluster.docker(
        *("m1", "service", "create", "-d", "--name", "web", "--mode", "global"),
        *("--network", "app", "-p", "8080:80", "bb:1", "httpd", "-f", "-p", "80"),
    )
    eventually(lambda: len(cluster.pids("m1")) == 3, what="the tasks run")
    with cluster.patience():
        # A node that has not heard of it in time may have to connect anew.
        eventually(lambda: run_swarm(cluster, "network", "doctor")[0] == 0, what="all answer")
        yield cluster


@pytest.fixture
def swarm(cluster):
    """Run a command of `swarm` on a host; return its exit code and its whole output."""
    return functools.partial(run_swarm, cluster)


@pytest.fixture
def doctor(swarm):
    """Run `swarm network doctor`."""
    return functools.partial(swarm, "network", "doctor")


@pytest.fixture
def failures(swarm):
    """Run `swarm trace` from the tasks of web, and return the hops that fail by node."""

    def run(target):
        code, said = swarm("trace", "--format", "json", "web", target)
        hops = [json.loads(line) for line in said.splitlines()]
        assert {hop["Node"] for hop in hops} == {"m1", "w1", "w2"}
        failed = [hop for hop in hops if hop["State"] != "ok"]
        assert code == (2 if failed else 0)
        return failed

    return run


@pytest.fixture
def inside(cluster):
    """Run a shell command in the network of a host."""

    def run(host, command):
        subprocess.run(cluster.host(host).enter(["sh", "-c", command]), check=True, timeout=60)

    return run


@contextlib.contextmanager
def again_and_again(act):
    """Do something all the time, as a program that disagrees with swarmd."""
    is_over = threading.Event()
    failures = []

    def work():
        try:
            while not is_over.wait(0.02):
                act()
        except Exception as error:  # noqa: BLE001 -- raised below
            failures.append(error)

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
    assert not failures


def test_nothing_is_wrong(doctor):
    """One network or all; a script sees it by the exit code and by the missing rows."""
    assert doctor("app") == (0, f"app: {WELL}")
    assert doctor() == (0, f"app: {WELL}ingress: {WELL}")
    assert doctor("--format", "json") == (0, "")


def test_an_unknown_network_and_a_worker(doctor):
    """It could not be tested, which is another exit code."""
    code, said = doctor("other")
    assert (code, "network other not found" in said) == (1, True)
    code, said = doctor("app", host="w1")
    assert (code, "not a swarm manager" in said) == (1, True)


def test_a_port_whose_tasks_are_on_one_node(cluster, doctor, eventually):
    """That node needs no rules for sending connections to others."""
    cluster.docker(
        *("m1", "service", "create", "-d", "--name", "one", "-p", "8081:80"),
        *("--constraint", "node.hostname==m1", "bb:1", "httpd", "-f", "-p", "80"),
    )
    try:
        eventually(lambda: len(cluster.pids("m1")) == 4, what="the task runs")
        assert doctor("ingress") == (0, f"ingress: {WELL}")
    finally:
        cluster.docker("m1", "service", "rm", "one")


def test_a_cut_link(cluster, doctor):
    """Both nodes are named, with what to do."""
    cluster.lab.cut("w1", ["w2"])
    try:
        code, said = doctor("--format", "json")
    finally:
        cluster.lab.heal()
    (found,) = map(json.loads, said.splitlines())
    assert code == 2
    assert found == {
        "Kind": "unreachable",
        "Networks": "app,ingress",
        "Nodes": "w1,w2",
        "Problem": f"No traffic passes between w1 ({cluster.host('w1').address}) and w2 "
        f"({cluster.host('w2').address}), not even pings.",
        "Remedy": "Check the network interfaces of these nodes, and the firewalls between them.",
    }


def test_a_firewall(doctor, inside):
    """The node is named that drops the tunnels' port."""
    hook = "type filter hook input priority 0"
    inside("w2", f"nft 'add table ip fw; add chain ip fw in {{ {hook}; }}'")
    inside("w2", "nft add rule ip fw in udp dport 4789 drop")
    try:
        assert doctor(ROWS) == (2, "app,ingress|w2|port\n")
    finally:
        inside("w2", "nft delete table ip fw")


def test_a_link_with_a_smaller_mtu(doctor, inside):
    """The node is named whose link takes less than the others send."""
    inside("w2", "ip link set eth0 mtu 1400")
    try:
        code, said = doctor("app", "--format={{.Nodes}}|{{.Kind}}|{{.Remedy}}")
    finally:
        inside("w2", "ip link set eth0 mtu 1500")
    assert (code, said.split("|")[:2]) == (2, ["w2", "mtu"])
    assert "--opt com.docker.network.driver.mtu=1350" in said


def test_a_smaller_mtu_on_the_way(cluster, doctor):
    """No node's link knows of it: the largest packet that passes is found."""

    def carry(size):
        command = ["ip", "link", "set", "w2", "mtu", str(size)]
        subprocess.run(cluster.lab.switch().enter(command), check=True)

    carry(1400)
    try:
        code, said = doctor("app", "--format={{.Nodes}}|{{.Kind}}|{{.Problem}}")
    finally:
        carry(1500)
    # Virtual links let packets pass that are larger by a VLAN's header, of 4 bytes.
    where = f"between w2 ({cluster.host('w2').address}) and the other nodes"
    problem = f"Packets of more than 1354 bytes are lost {where}, and network app sends up to 1450."
    assert (code, said) == (2, f"w2|mtu|{problem}\n")


SET_OFFLOAD = """
import ctypes, fcntl, socket, struct, sys
ETHTOOL_STXCSUM, SIOCETHTOOL = 0x17, 0x8946
value = ctypes.create_string_buffer(struct.pack("=II", ETHTOOL_STXCSUM, int(sys.argv[1])))
request = struct.pack("16sP", b"eth0", ctypes.addressof(value))
fcntl.ioctl(socket.socket(), SIOCETHTOOL, request)
"""


def test_wrong_checksums(cluster, doctor, inside):
    """The node is named whose network card damages the packets whose checksums it has to write.

    Virtual links do not write checksums. So the kernel writes them on one node, and another one
    damages those packets that stand for a network card's.
    """

    def offload(number):
        command = cluster.host("w2").enter([sys.executable, "-c", SET_OFFLOAD, number])
        subprocess.run(command, check=True, timeout=60)

    # The word "offloaded" in a packet, and the packet's checksum.
    damage = "udp dport 4789 @th,1184,32 0x6f66666c @th,448,16 set 0xdead"
    hook = "type filter hook prerouting priority -300"
    offload("0")
    inside("w1", f"nft 'add table ip card; add chain ip card in {{ {hook}; }}'")
    inside("w1", f"nft add rule ip card in ip saddr {cluster.host('w2').address} {damage}")
    try:
        assert doctor("app", ROWS) == (2, "app|w2|checksum\n")
    finally:
        inside("w1", "nft delete table ip card")
        offload("1")


def test_an_entry_that_somebody_deletes(cluster, doctor, inside, eventually):
    """It is named before swarmd has restored it."""
    (namespace,) = cluster.host("w1").run.glob("netns/1-*")
    enter = f"nsenter --net={namespace}"
    delete = (
        f"{enter} bridge fdb show | grep 'dst {cluster.host('w2').address} .*permanent' | "
        f"while read mac rest; do {enter} bridge fdb del $mac dev vx4097; done"
    )
    with again_and_again(lambda: inside("w1", delete)):
        found = (2, "app|w1|entry\n")
        eventually(lambda: doctor(ROWS) == found, what="it is found missing")
    eventually(lambda: doctor(ROWS) == (0, ""), what="swarmd restores it")


def test_a_connection_that_passes(swarm):
    """From each node by the name, the address and the tunnels to all tasks."""
    code, said = swarm("trace", "web", "web:80", "--format={{.Node}} {{.Hop}} {{.State}}")
    way = ["name", "service", "tunnel", "tunnel", "task", "task", "task", "connection"]
    assert (code, said.splitlines()) == (
        0,
        [f"{node} {hop} ok" for node in ("m1", "w1", "w2") for hop in way],
    )


def test_a_connection_over_a_cut_link(cluster, failures):
    """The tunnel is named on both sides, with what the nodes find out about it."""
    cluster.lab.cut("w1", ["w2"])
    try:
        found = failures("web:80")
    finally:
        cluster.lab.heal()
    tunnels = [hop for hop in found if hop["Hop"] == "tunnel"]
    assert [hop["Node"] for hop in tunnels] == ["w1", "w2"]
    assert all("not even pings" in hop["What"] for hop in tunnels)
    assert all("Check the network interfaces of these nodes" in hop["Remedy"] for hop in tunnels)
    assert {hop["Node"] for hop in found} == {"w1", "w2"}


def test_a_connection_that_loses_large_packets(failures, inside):
    """It is accepted, but no page would come."""
    inside("w2", "ip link set eth0 mtu 1400")
    try:
        found = failures("tasks.web:80")
    finally:
        inside("w2", "ip link set eth0 mtu 1500")
    assert [(hop["Node"], hop["Hop"]) for hop in found] == [
        ("m1", "tunnel"),
        ("w1", "tunnel"),
        ("w2", "tunnel"),
        ("w2", "tunnel"),
    ]
    assert all("has an MTU of only 1400" in hop["What"] for hop in found)


def test_a_port_on_which_nothing_listens(failures):
    """All tasks refuse it, and each says where it listens."""
    found = failures("web:81")
    assert {hop["Hop"] for hop in found} == {"task", "connection"}
    refusals = sorted(hop["What"].partition(" (")[0] for hop in found if hop["Hop"] == "task")
    assert refusals == [f"web.{node}" for node in ("m1", "w1", "w2") for _ in range(3)]
    assert all("listen on 80" in hop["What"] for hop in found if hop["Hop"] == "task")


def test_a_service_on_another_network(cluster, failures):
    """The command is named that puts both on one."""
    cluster.docker("m1", "network", "create", "-d", "overlay", "back")
    cluster.docker("m1", "service", "create", "-d", "--name", "db", "--network", "back", "bb:1")
    found = failures("db:5432")
    assert {hop["Hop"] for hop in found} == {"name"}
    assert all("service update --network-add back web" in hop["Remedy"] for hop in found)


def test_rules_in_a_container_that_somebody_deletes(cluster, failures, inside, eventually):
    """The service's address leads nowhere there."""
    (namespace,) = cluster.host("w1").run.glob("netns/" + "[0-9a-f]" * 64)
    table = "table inet swarm_services"
    delete = f"nsenter --net={namespace} nft 'add {table}; delete {table}'"
    last_hop = ("w1", "connection")

    def find_causes():
        # A trace reads the rules and then connects. A deletion in between fails only the last hop.
        return [hop for hop in failures("web:80") if (hop["Node"], hop["Hop"]) != last_hop]

    with again_and_again(lambda: inside("w1", delete)):
        found = eventually(find_causes, what="they are found missing")
    eventually(lambda: not failures("web:80"), what="swarmd restores them")
    assert {hop["Node"] for hop in found} == {"w1"}
    assert found[0]["Hop"] == "service", found
    assert "the load-balancing table" in found[0]["What"]


def test_who_cannot_ask(swarm):
    """The exit code is 1, as nothing was tested."""
    code, said = swarm("trace", "web", "web")
    assert (code, "use HOST:PORT, such as web:80" in said) == (1, True)
    code, said = swarm("trace", "nobody", "web:80")
    assert (code, "service nobody not found" in said) == (1, True)
    code, said = swarm("trace", "db", "web:80")
    assert (code, "no running task" in said) == (1, True)
