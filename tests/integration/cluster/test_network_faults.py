"""Networks while nodes, links and the kernel's settings fail and services change all the time.

Afterwards every node is compared with the cluster's state: names, tasks, services' addresses and
published ports from a container's and from a node's point of view. SWARM_FAULTS sets the number of
faults, SWARM_SEED their order.
"""

import os
import random
import subprocess
import threading
import time

import pytest

from lab.engine import HostEngine

pytestmark = pytest.mark.long

HOSTS = ("m1", "m2", "m3", "w1", "w2")
SEED = int(os.environ.get("SWARM_SEED", "1"))
COUNT = int(os.environ.get("SWARM_FAULTS", "9"))
SETTLED_WITHIN_SECONDS = 120
SERVE = ("httpd", "-f", "-p", "80", "-h", "/www")


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs, eventually):
    """Three managers and two workers, with a client on each and a web server on some."""
    cluster = make_cluster("t2nf", 3, 2, is_formed=True)
    for name in HOSTS:
        cluster.docker(name, "import", str(rootfs), "bb:1")
    cluster.docker("m1", "network", "create", "-d", "overlay", "app")
    create = ("m1", "service", "create", "-d", "--network", "app", "--stop-grace-period", "1s")
    cluster.docker(*create, "--mode", "global", "--name", "client", "bb:1", "sleep", "100000")
    cluster.docker(*create, "--replicas", "4", "--name", "web", "-p", "8080:80", "bb:1", *SERVE)
    eventually(lambda: len(cluster.pids("m1")) == len(HOSTS) + 4, what="all tasks run")
    return cluster


class Faults:
    """What can happen to a host; each method does it and undoes what does not heal by itself."""

    def __init__(self, cluster, rng, eventually):
        """Draw times with `rng`."""
        self._cluster, self._lab, self._rng = cluster, cluster.lab, rng
        self._eventually = eventually

    def _inside(self, host, command):
        subprocess.run(self._cluster.host(host).enter(["sh", "-c", command]), check=True)

    def _last(self, seconds):
        time.sleep(self._rng.uniform(0.5, seconds))

    def cut_off(self, host):
        """Nothing passes in either direction, for as long as some take for a failure."""
        self._lab.cut(host)
        self._last(8)
        self._lab.heal()

    def deaf_to_another(self, host):
        """It hears nothing of one other, which hears it."""
        address = self._cluster.host(next(one for one in HOSTS if one != host)).address
        rule = f"type filter hook input priority -300; ip saddr {address} drop;"
        self._inside(host, f"nft 'table inet fault {{ chain input {{ {rule} }}; }}'")
        self._last(8)
        self._inside(host, "nft delete table inet fault")

    def daemon_killed(self, host):
        """Its containers run on."""
        self._lab.kill_daemon(host)
        self._last(3)
        self._lab.start(host)

    def leader_killed(self, _host):
        """Whichever that is; after an earlier fault there may be none for a moment."""
        shown = ("node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}")

        def leaders():
            said = self._cluster.docker("m1", *shown, check=False).stdout.splitlines()
            return [line.split()[0] for line in said if line.endswith("Leader")]

        self.daemon_killed(self._eventually(leaders)[0])

    def power_lost(self, host):
        """With its containers."""
        self._lab.kill(host)
        self._last(5)
        self._lab.start(host)

    def rules_flushed(self, host):
        """Those of the node, by a firewall's restart for example."""
        self._inside(host, "nft flush ruleset")

    def links_deleted(self, host):
        """Those of all containers, but not the host's own."""
        listed = "ip -o link show type veth | cut -d' ' -f2 | cut -d@ -f1 | grep ^sw"
        self._inside(host, f"for one in $({listed}); do ip link delete $one || true; done")

    def bridge_deleted(self, host):
        """The one that leads to the outside."""
        self._inside(host, "ip link delete $(ip -o link show type bridge | cut -d: -f2 | head -1)")

    def networks_deleted(self, host):
        """The namespaces of the overlay networks."""
        places = self._cluster.host(host).run / "netns"
        self._inside(host, f"for one in {places}/1-*; do umount -l $one && rm $one || true; done")


FAULTS = (
    *(Faults.cut_off, Faults.deaf_to_another, Faults.daemon_killed, Faults.leader_killed),
    *(Faults.power_lost, Faults.rules_flushed, Faults.links_deleted, Faults.bridge_deleted),
    Faults.networks_deleted,
)


def change_services(cluster, rng, is_over):
    """Scale and update the web server by any manager, whether it answers or not."""
    while not is_over.wait(rng.uniform(0.1, 1.0)):
        scale = ("scale", "-d", f"web={rng.randrange(2, 8)}")
        update = ("update", "-d", "--force", "--update-parallelism", "3", "web")
        command = ("service", *rng.choice((scale, update)))
        cluster.docker(rng.choice(HOSTS[:3]), *command, check=False)


def differences(cluster):
    """Compare what containers and nodes find with the cluster's state; return what differs."""
    api = HostEngine(cluster.host("m1").socket)
    names = {node["ID"]: node["Description"]["Hostname"] for node in api("GET", "/nodes", None)}
    services = {one["ID"]: one["Spec"]["Name"] for one in api("GET", "/services", None)}
    wanted = [one for one in api("GET", "/tasks", None) if one["DesiredState"] == "running"]
    if waiting := [one["Status"] for one in wanted if one["Status"]["State"] != "running"]:
        return waiting
    addresses = {name: [] for name in services.values()}
    clients = {}
    for task in wanted:
        name = services[task["ServiceID"]]
        (place,) = (p for p in task["NetworksAttachments"] if p["Network"]["Spec"]["Name"] == "app")
        addresses[name].append(place["Addresses"][0].partition("/")[0])
        if name == "client":
            clients[names[task["NodeID"]]] = task["Status"]["ContainerStatus"]["PID"]
    if clients.keys() != set(HOSTS):
        return [f"there are clients on {sorted(clients)} only"]
    return [
        text for host, pid in clients.items() for text in seen_from(cluster, host, pid, addresses)
    ]


def seen_from(cluster, host, pid, addresses):
    """Yield what a host, or the container with this PID on it, finds different from the state."""
    inside = ("nsenter", "-t", str(pid), "-a")
    for name, expected in addresses.items():
        lines = said(cluster, host, *inside, "nslookup", f"tasks.{name}").splitlines()[2:]
        resolved = sorted(line.split()[-1] for line in lines if line.startswith("Address"))
        if resolved != sorted(expected):
            yield f"{host}: tasks.{name} is {resolved}, not {expected}"
    nodes = [f"{cluster.host(name).address}:8080" for name in HOSTS]
    for who, places in ((inside, (*addresses["web"], *(["web"] * 4))), (("busybox",), nodes)):
        for place in places:
            if "hello" not in said(cluster, host, *who, "wget", "-qO-", f"http://{place}/"):
                yield f"{host}: {place} does not answer {who[0]}"


def said(cluster, host, *command):
    """Run a command on a host for three seconds at most; return what it printed."""
    entered = cluster.host(host).enter(["timeout", "3", *command])
    return subprocess.run(entered, capture_output=True, text=True, check=False).stdout


def test_networks_are_right_after_any_faults(cluster, eventually):
    """Each kind at least once by default, on hosts drawn at random, one after the other."""
    rng = random.Random(SEED)
    faults = Faults(cluster, rng, eventually)
    is_over = threading.Event()
    changing = threading.Thread(
        target=change_services, args=(cluster, random.Random(SEED), is_over)
    )
    changing.start()
    history = []
    try:
        while len(history) < COUNT:
            for fault in rng.sample(FAULTS, len(FAULTS)):
                host = rng.choice(HOSTS)
                history.append(f"{fault.__name__} {host}")
                fault(faults, host)
                time.sleep(rng.uniform(0.0, 2.0))
    finally:
        is_over.set()
        changing.join()
    eventually(lambda: cluster.docker("m1", "node", "ls", check=False).returncode == 0)
    left = []

    def is_right():
        left[:] = differences(cluster)
        return not left

    try:
        eventually(is_right, within=SETTLED_WITHIN_SECONDS)
    except AssertionError:
        pytest.fail(f"after {history}: {left}")
