"""Services on overlay networks of several nodes, seen from within a container."""

import ipaddress
import signal
import subprocess
import sys
import time

import pytest

from lab.switch import CLIENT_ADDRESS

pytestmark = pytest.mark.long


class Container:
    """The one task of a service, for running commands in it."""

    def __init__(self, cluster, service):
        (task,) = [
            task
            for task in cluster.api("m1", "GET", "/tasks")
            if task["Status"]["State"] == "running"
            and task["DesiredState"] == "running"
            and task["ServiceID"] == cluster.api("m1", "GET", f"/services/{service}")["ID"]
        ]
        names = {node["ID"]: name for name, node in cluster.nodes("m1").items()}
        self.node = names[task["NodeID"]]
        self._host = cluster.host(self.node)
        self._pid = task["Status"]["ContainerStatus"]["PID"]

    def _enter(self, command):
        return self._host.enter(["nsenter", "-t", str(self._pid), "-a", *command])

    def start(self, *command):
        """Start a command in the container whose output is kept."""
        return subprocess.Popen(self._enter(command), stdout=subprocess.PIPE, text=True)

    def run(self, *command, stdin=""):
        """Run a command in the container; return what it printed, whatever became of it."""
        done = subprocess.run(
            self._enter(command),
            input=stdin,
            capture_output=True,
            text=True,
            timeout=30,
            check=False,
        )
        return done.stdout

    def resolve(self, name):
        """Return the addresses of a name."""
        lines = self.run("nslookup", name).splitlines()
        return sorted(line.split()[-1] for line in lines[2:] if line.startswith("Address"))

    def get(self, host, port=80):
        """Ask a web server for its page; return its last line."""
        said = self.run("nc", "-w", "20", host, str(port), stdin="GET / HTTP/1.0\r\n\r\n")
        return said.splitlines()[-1] if said else ""


@pytest.fixture(scope="module")
def cluster(shared_lab):
    """A manager and two workers that have the image."""
    return shared_lab


@pytest.fixture
def create(cluster, eventually):
    """Create services that end with the test, and wait until their tasks run."""
    made = []

    def make(name, replicas, *options, command=("sleep", "1000")):
        made.append(name)
        cluster.docker(
            *("m1", "service", "create", "-d", "--name", name, "--replicas", str(replicas)),
            *("--stop-grace-period", "1s", *options, "bb:1", *command),
        )

        def all_run():
            said = cluster.docker("m1", "service", "ls", "--filter", f"name={name}").stdout
            return f"{replicas}/{replicas}" in said

        eventually(all_run, what=f"{name} runs")

    yield make
    for name in made:
        cluster.docker("m1", "service", "rm", name, check=False)
    eventually(lambda: not cluster.pids("m1"), what="no task runs")


@pytest.fixture
def network(cluster, eventually):
    """Create networks that end with the test."""
    made = []

    def make(name, *options):
        cluster.docker("m1", "network", "create", "-d", "overlay", *options, name)
        made.append(name)

    yield make
    for name in made:
        eventually(
            lambda name=name: (
                cluster.docker("m1", "network", "rm", name, check=False).returncode == 0
            ),
            what=f"network {name} can be removed",
        )


SERVE = ("sh", "-c", "mkdir -p /w; hostname > /w/index.html; exec httpd -f -p 80 -h /w")


def test_what_a_node_has_a_route_to_is_avoided_or_named(cluster, network, create, eventually):
    """When managers choose a subnet; and in the node's and the task's status, until it is gone."""
    network("before")
    (config,) = cluster.api("m1", "GET", "/networks/before")["IPAM"]["Config"]
    taken = ipaddress.ip_network(config["Subnet"])
    after = ipaddress.ip_network((int(taken.broadcast_address) + 1, taken.prefixlen))
    node_id = cluster.api("w2", "GET", "/info")["Swarm"]["NodeID"]
    create("here", 1, "--network", "before", "--constraint", f"node.id=={node_id}")
    # In this order, the report that names the first network has the other route too.
    routes = [str(after), str(taken)]
    for route in routes:
        subprocess.run(
            cluster.host("w2").enter(["ip", "route", "add", "blackhole", route]), check=True
        )

    def message():
        return cluster.api("m1", "GET", f"/nodes/{node_id}")["Status"].get("Message", "")

    said = f"network before ({taken}) overlaps with "
    eventually(lambda: said in message(), what="the node's status names the network")
    (task,) = (
        one
        for one in cluster.api("m1", "GET", "/tasks")
        if one["NodeID"] == node_id and one["DesiredState"] == "running"
    )
    assert said in task["Status"]["Message"]
    network("after")
    (config,) = cluster.api("m1", "GET", "/networks/after")["IPAM"]["Config"]
    assert not ipaddress.ip_network(config["Subnet"]).overlaps(after)

    for route in routes:
        subprocess.run(cluster.host("w2").enter(["ip", "route", "del", route]), check=True)
    eventually(lambda: not message(), what="the node's status names nothing any more")


def test_tasks_have_the_addresses_that_their_user_chose(cluster, network, create, eventually):
    """One after the other by slot, wherever the tasks are; nobody else gets them."""
    network("app", "--subnet", "10.60.0.0/24")
    place = "name=app,driver-opt=swarm.ip=10.60.0.10"
    create("web", 3, "--network", place)
    create("client", 1, "--network", "app")
    client = Container(cluster, "client")

    def addresses():
        return {
            task["Slot"]: (task["NetworksAttachments"][0]["Addresses"], task["ID"])
            for task in cluster.api("m1", "GET", '/tasks?filters={"service":["web"]}')
            if task["Status"]["State"] == "running" and task["DesiredState"] == "running"
        }

    expected = {slot: [f"10.60.0.{9 + slot}/24"] for slot in (1, 2, 3)}
    first = addresses()
    assert {slot: found for slot, (found, _) in first.items()} == expected
    cluster.docker("m1", "service", "update", "-d", "--force", "web")

    def are_replaced():
        now = addresses()
        is_same = {slot: found for slot, (found, _) in now.items()} == expected
        return is_same and all(now[slot][1] != first[slot][1] for slot in now)

    eventually(are_replaced, what="the new tasks have the addresses of the old ones")
    chosen = ["10.60.0.10", "10.60.0.11", "10.60.0.12"]
    eventually(lambda: client.resolve("tasks.web") == chosen, what="all are found by name")
    for last in (10, 11, 12):
        eventually(
            lambda last=last: "1 packets received" in client.run("ping", "-c1", f"10.60.0.{last}"),
            what="the task answers at its new place",
        )

    for options, text in (
        ((place,), "is reserved for service web"),
        (("name=app,driver-opt=swarm.ip=10.61.0.1",), "is not in 10.60.0.0/24"),
        (("name=app,driver-opt=swarm.ip=10.60.0.1",), "is the gateway"),
        (("name=app,driver-opt=swarm.ip=ten",), "use the IP address of the first task"),
        ((place, "--mode", "global"), "only replicated services"),
        ((place, "--update-order", "start-first"), "use --update-order stop-first"),
    ):
        done = cluster.docker(
            *("m1", "service", "create", "-d", "--name", "other", "--network", *options, "bb:1"),
            check=False,
        )
        assert text in done.stderr, options


def test_an_address_leaves_a_node_that_is_down(cluster, network, create, eventually):
    """The next task has it at once, and keeps it when the node is back with the old one."""
    network("app", "--subnet", "10.61.0.0/24")
    place = ("--network", "name=app,driver-opt=swarm.ip=10.61.0.10")
    create("web", 1, *place, "--constraint", "node.role==worker")
    create("client", 1, "--network", "app", "--constraint", "node.role==manager")
    client, web = Container(cluster, "client"), Container(cluster, "web")
    other = next(name for name in ("w1", "w2") if name != web.node)
    other_id = cluster.api(other, "GET", "/info")["Swarm"]["NodeID"]
    cluster.lab.cut(web.node)
    try:
        eventually(
            lambda: [node_id for node_id, _ in cluster.pids("m1")].count(other_id) == 1,
            what="the task runs on the other worker",
        )
        eventually(
            lambda: "1 packets received" in client.run("ping", "-c1", "-w5", "10.61.0.10"),
            what="the next task answers",
        )
    finally:
        cluster.lab.heal()
    eventually(
        lambda: not cluster.docker(web.node, "ps", "-q").stdout, what="the old task has ended"
    )
    assert "1 packets received" in client.run("ping", "-c1", "-w5", "10.61.0.10")
    assert client.resolve("tasks.web") == ["10.61.0.10"]


@pytest.mark.capability("service discovery")
def test_services_find_one_another(cluster, network, create, eventually):
    """By name, over one address, on whichever node they are; each replica has its share."""
    network("app")
    create("web", 3, "--network", "app", "--hostname", "{{.Node.Hostname}}", command=SERVE)
    create("client", 1, "--network", "app")
    client = Container(cluster, "client")
    endpoint = cluster.api("m1", "GET", "/services/web")["Endpoint"]
    (virtual,) = endpoint["VirtualIPs"]
    assert client.resolve("web") == [virtual["Addr"].partition("/")[0]]
    assert len(client.resolve("tasks.web")) == 3
    answered = set()
    eventually(
        lambda: answered.add(client.get("web")) or answered == {"m1", "w1", "w2"},
        what="each replica answers",
    )


def test_a_network_may_have_the_addresses_of_the_nodes_bridge(cluster, network, create, eventually):
    """Every container has a link to that bridge, which does not hide the network."""
    (config,) = cluster.api("m1", "GET", "/networks/docker_gwbridge")["IPAM"]["Config"]
    network("app", "--subnet", config["Subnet"])
    options = ("--network", "app", "--mode", "global", "-p", "8080:80")
    cluster.docker("m1", "service", "create", "-d", "--name", "web", *options, "bb:1", *SERVE)
    create("client", 1, "--network", "app")
    client = Container(cluster, "client")
    eventually(lambda: len(client.resolve("tasks.web")) == 3, what="a task runs on each node")
    for address in client.resolve("tasks.web"):
        assert client.get(address)
    for name in ("m1", "w1", "w2"):
        assert client.get(cluster.host(name).address, 8080)
    cluster.docker("m1", "service", "rm", "web")


def test_a_client_may_stay_with_one_task(cluster, network, create, eventually):
    """With affinity each connection from one address goes to the same task."""
    network("app")
    create(
        *("web", 3, "--network", "app", "--hostname", "{{.Node.Hostname}}"),
        *("--label", "swarm.endpoint.affinity=source"),
        command=SERVE,
    )
    create("client", 1, "--network", "app")
    client = Container(cluster, "client")
    first = eventually(lambda: client.get("web"), what="its task answers")
    assert {client.get("web") for _ in range(12)} == {first}


def test_a_name_is_known_on_its_networks_only(cluster, network, create):
    """Two services of one name cannot be, but an alias can: each network has its own."""
    for name in ("one", "two"):
        network(name)
        create(f"db-{name}", 1, "--network", f"name={name},alias=db", command=SERVE)
        create(f"client-{name}", 1, "--network", name)
    for name, other in (("one", "two"), ("two", "one")):
        client = Container(cluster, f"client-{name}")
        assert client.resolve("db") == client.resolve(f"db-{name}") != []
        assert client.resolve(f"db-{other}") == []


def test_a_network_in_use_stays(cluster, network, create):
    """Its removal names who uses it, and does nothing."""
    network("kept")
    create("user", 1, "--network", "kept")
    refused = cluster.docker("m1", "network", "rm", "kept", check=False)
    assert "in use by service user" in refused.stderr


def test_a_dead_nodes_tasks_are_found_no_more(cluster, network, create, eventually):
    """Names and the virtual address lead to living tasks, before others take their places."""
    network("app")
    create(
        *("web", 2, "--network", "app", "--constraint", "node.role==worker"),
        *("--replicas-max-per-node", "1", "--hostname", "{{.Node.Hostname}}"),
        command=SERVE,
    )
    create("client", 1, "--network", "app", "--constraint", "node.role==manager")
    client = Container(cluster, "client")
    assert len(client.resolve("tasks.web")) == 2
    cluster.lab.kill("w1")
    try:
        eventually(lambda: len(client.resolve("tasks.web")) == 1, what="one address is left")
        assert {client.get("web") for _ in range(4)} == {"w2"}
    finally:
        cluster.lab.start("w1")
        eventually(lambda: len(client.resolve("tasks.web")) == 2, what="the node is back")
    answered = set()
    eventually(
        lambda: answered.add(client.get("web")) or answered == {"w1", "w2"},
        what="both answer",
    )


TELL = (
    "mkdir -p /w/cgi-bin; "
    "printf '#!/bin/sh\\necho\\necho $HOSTNAME $REMOTE_ADDR\\n' > /w/cgi-bin/who; "
    "chmod +x /w/cgi-bin/who; export HOSTNAME=$(hostname); exec httpd -f -p 80 -h /w"
)


def ask_who(cluster, name, address, port=8080):
    """Ask a published port from a host; return which task's node answered, and whom it saw."""
    request = "GET /cgi-bin/who HTTP/1.0\r\n\r\n"
    done = subprocess.run(
        # nc's own -w would not end a connection whose port is removed while it is open.
        cluster.host(name).enter(["timeout", "20", "busybox", "nc", address, str(port)]),
        input=request,
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )
    said = done.stdout.replace("[::ffff:", "").replace("]", "")
    return tuple(said.splitlines()[-1].split()) if said else ()


@pytest.mark.capability("routing mesh")
def test_every_node_answers_a_published_port(cluster, create, eventually):
    """With a task or without, on its address and on localhost; the task sees who asks."""
    create(
        *("web", 1, "--publish", "8080:80", "--constraint", "node.hostname==w1"),
        *("--hostname", "{{.Node.Hostname}}"),
        command=("sh", "-c", TELL),
    )
    client = cluster.host("m1").address
    for name in ("w1", "w2"):
        address = cluster.host(name).address
        eventually(
            lambda address=address: ask_who(cluster, "m1", address) == ("w1", client),
            what=f"{name} answers, and the task sees the client",
        )
    for name in ("m1", "w1", "w2"):
        # A program serves it, a moment after the rules serve the other addresses.
        eventually(
            lambda name=name: ask_who(cluster, name, "127.0.0.1")[:1] == ("w1",),
            what=f"{name} answers itself",
        )
    address, before = cluster.host("w2").address, cluster.pids("m1")
    choose = ("service", "update", "-d", "--label-add", "swarm.publish.source=masquerade", "web")
    cluster.docker("m1", *choose)
    eventually(
        lambda: ask_who(cluster, "m1", address)[1:] not in {(), (client,)},
        what="the task sees the node that was asked",
    )
    choose = ("service", "update", "-d", "--label-add", "swarm.publish.address=127.0.0.1", "web")
    cluster.docker("m1", *choose)
    eventually(lambda: not ask_who(cluster, "m1", address), what="it answers at no other address")
    assert ask_who(cluster, "w2", "127.0.0.1")[:1] == ("w1",)
    widen = ("service", "update", "-d", "--label-rm", "swarm.publish.address", "web")
    assert "swarm.accept=open-port" in cluster.docker("m1", *widen, check=False).stderr
    cluster.docker("m1", *widen, "--label-add", "swarm.accept=open-port")
    move = ("--publish-rm", "80", "--publish-add", "8090:80", "--publish-add", "8091:80")
    cluster.docker("m1", "service", "update", "-d", *move, "web")
    for port in (8090, 8091):
        eventually(
            lambda port=port: ask_who(cluster, "m1", address, port)[:1] == ("w1",),
            what=f"the task answers at its new port {port}",
        )
    eventually(lambda: not ask_who(cluster, "m1", address), what="nobody answers at the former one")
    cluster.docker("m1", "service", "update", "-d", "--publish-rm", "80", "web")
    eventually(lambda: not ask_who(cluster, "m1", address, 8090), what="nobody answers")
    assert cluster.pids("m1") == before


def test_a_service_may_be_on_its_nodes_own_network_or_on_none(cluster, create):
    """As `host` and `none` of Docker: the node's links and names, or a loopback device alone."""
    create("nodes", 1, "--network", "host", "--constraint", "node.hostname==w1")
    create("alone", 1, "--network", "none", "--constraint", "node.hostname==w1")
    node, alone = Container(cluster, "nodes"), Container(cluster, "alone")
    address = cluster.host("w1").address
    assert f"inet {address}/" in node.run("ip", "address")
    assert (
        node.run("cat", "/etc/resolv.conf")
        == cluster.host("w1").exec("cat", "/etc/resolv.conf").stdout
    )
    links = alone.run("ip", "-o", "link").splitlines()
    assert ["LOOPBACK,UP" in link for link in links] == [True]
    refused = cluster.docker(
        *("m1", "service", "create", "-d", "--network", "host", "-p", "80:80", "bb:1"), check=False
    )
    assert "it already uses the node's ports" in refused.stderr


REQUESTS = """
fail=0; n=0; end=$(($(date +%s) + SECONDS_MAX))
while [ $(date +%s) -lt $end ] || [ $n -lt 50 ]; do
  n=$((n + 1))
  printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 20 web 80 | grep -q hello || fail=$((fail + 1))
done
echo $n $fail
"""


def test_no_request_fails_while_a_service_changes(cluster, network, create, eventually):
    """Scaled up, down, and rolled: whoever asks is answered by a task that stays a while."""
    network("app")
    serve = ("httpd", "-f", "-p", "80", "-h", "/www")
    options = ("--network", "app", "--update-parallelism", "1", "--health-interval", "100ms")
    check = (
        "--health-cmd",
        "printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc localhost 80 | grep -q hello",
    )
    create("web", 3, *options, *check, command=serve)
    create("client", 1, "--network", "app")
    client = Container(cluster, "client")
    with client.start("sh", "-c", REQUESTS.replace("SECONDS_MAX", "15")) as asking:
        for replicas in (6, 2, 3):
            cluster.docker("m1", "service", "scale", "-d", f"web={replicas}")
            eventually(
                lambda count=replicas: len(client.resolve("tasks.web")) == count,
                what=f"{replicas} tasks serve",
            )
        cluster.docker("m1", "service", "update", "-d", "--force", "web")
        asked, failed = map(int, asking.communicate(timeout=300)[0].split())
    assert (asked >= 50, failed) == (True, 0)


NAME_SERVER = """
import dnslib, socket, sys
server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind((sys.argv[1], 53))
print("ready", flush=True)
while True:
    data, client = server.recvfrom(2048)
    query = dnslib.DNSRecord.parse(data)
    reply = query.reply()
    if str(query.q.qname) != "db.corp.example.":
        reply.header.rcode = dnslib.RCODE.NXDOMAIN
    elif query.q.qtype == dnslib.QTYPE.A:
        reply.add_answer(dnslib.RR(query.q.qname, rdata=dnslib.A("192.0.2.7")))
    server.sendto(reply.pack(), client)
"""


def test_a_services_own_settings_for_names(cluster, network, create):
    """Name servers, search domains, options and hosts of a service go with the cluster's names."""
    network("app")
    create("web", 1, "--network", "app")
    create(
        *("client", 1, "--network", "app", "--dns", CLIENT_ADDRESS, "--dns-search", "corp.example"),
        *("--dns-option", "timeout:2", "--host", "extra:192.0.2.9", "--host", "gw:host-gateway"),
    )
    client = Container(cluster, "client")
    command = cluster.lab.switch().enter([sys.executable, "-c", NAME_SERVER, CLIENT_ADDRESS])
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout.readline() == "ready\n"
        try:
            found = {
                name: client.run("ping", "-c", "1", "-W", "1", name).partition(")")[0]
                for name in ("web", "db", "db.corp.example", "extra", "gw")
            }
        finally:
            server.kill()
    (virtual,) = cluster.api("m1", "GET", "/services/web")["Endpoint"]["VirtualIPs"]
    gateway = client.run("ip", "route").partition("default via ")[2].split()[0]
    assert found == {
        "web": f"PING web ({virtual['Addr'].partition('/')[0]}",
        "db": "PING db (192.0.2.7",
        "db.corp.example": "PING db.corp.example (192.0.2.7",
        "extra": "PING extra (192.0.2.9",
        "gw": f"PING gw ({gateway}",
    }
    assert client.run("cat", "/etc/resolv.conf").splitlines() == [
        "nameserver 127.0.0.11",
        "search corp.example",
        "options timeout:2 ndots:0",
    ]


def test_containers_are_found_by_their_host_names(cluster, network, create, eventually):
    """Programs tell others their host name, which the service gives them or their ID."""
    network("app")
    create("es", 2, "--network", "app", "--hostname", "{{.Service.Name}}-{{.Task.Slot}}")
    create("client", 1, "--network", "app")
    client = Container(cluster, "client")
    eventually(lambda: len(client.resolve("tasks.es")) == 2, what="both are found")
    assert sorted(client.resolve("es-1") + client.resolve("es-2")) == client.resolve("tasks.es")
    eventually(lambda: client.resolve("tasks.client"), what="the managers know that it runs")
    own = client.run("hostname").strip()
    assert client.resolve(own) == client.resolve("tasks.client") != []


def test_names_outlast_a_cut_from_the_managers(cluster, network, create, eventually):
    """A node that is cut off answers what it knew, and learns at once what it missed."""
    with cluster.patience():
        network("app")
        create("web", 1, "--network", "app", "--constraint", "node.role==manager")
        create("client", 1, "--network", "app", "--constraint", "node.role==worker")
        client = Container(cluster, "client")
        before = client.resolve("tasks.web")
        cluster.lab.cut(client.node, ["m1"])
        try:
            create("more", 1, "--network", "app", "--constraint", "node.role==manager")
            cluster.docker("m1", "service", "scale", "-d", "web=2")
            answers = []
            for _ in range(30):
                answers.append(client.resolve("tasks.web"))
                time.sleep(0.2)
        finally:
            cluster.lab.heal()
        assert answers == [before] * 30 != [[]] * 30
        eventually(lambda: len(client.resolve("tasks.web")) == 2, what="both are found")
        assert client.resolve("more") != []


def test_addresses_of_both_families_and_of_tasks(cluster, network, create):
    """Without a virtual address a name leads to the tasks; an alias leads to all that have it."""
    network("app", "--ipv6", "--subnet", "fd00:99::/64", "--subnet", "10.99.0.0/24")
    create("web", 2, "--network", "name=app,alias=both", "--endpoint-mode", "dnsrr")
    create("db", 1, "--network", "name=app,alias=both")
    create("client", 1, "--network", "app")
    client = Container(cluster, "client")
    assert len(client.resolve("web")) == 4
    assert client.resolve("web") == client.resolve("tasks.web")
    assert sorted(client.resolve("web") + client.resolve("db")) == client.resolve("both")


@pytest.mark.usefixtures("long_heartbeat_period")
def test_names_go_on_without_the_daemon(cluster, network, create, eventually):
    """Containers resolve names while their node's daemon is dead, and after its restart."""
    network("app")
    create("web", 1, "--network", "app")
    create("client", 1, "--network", "app", "--constraint", "node.role==worker")
    client = Container(cluster, "client")
    found = client.resolve("web")
    assert len(found) == 1
    cluster.lab.kill_daemon(client.node)
    try:
        assert [client.resolve("web") for _ in range(5)] == [found] * 5
    finally:
        cluster.lab.start(client.node)
    assert client.resolve("web") == found
    cluster.docker("m1", "service", "scale", "-d", "web=2")
    eventually(lambda: len(client.resolve("tasks.web")) == 2, what="both tasks are found")


TALK = "while sleep 0.2; do echo $HOSTNAME; done | nc web 90 | while read -r l; do echo $l; done"


@pytest.mark.usefixtures("long_heartbeat_period")
def test_connections_go_on_while_a_task_is_drained(cluster, network, create, eventually):
    """It has left the service's name by then. A node that does not answer is named."""
    network("app")
    serve = ("nc", "-ll", "-p", "90", "-e", "/bin/cat")
    drain = ("--label", "swarm.drain.delay=1h", "--label", "swarm.drain.timeout=200ms")
    create("web", 1, "--network", "app", "--constraint", "node.hostname==w1", *drain, command=serve)
    create("client", 1, "--network", "app", "--constraint", "node.hostname==w2")
    client, task = Container(cluster, "client"), Container(cluster, "web")
    cluster.host("w2").daemon.kill(signal.SIGSTOP)
    try:
        with client.start("sh", "-c", TALK) as talking:
            said = talking.stdout.readline()
            assert said
            cluster.docker("m1", "service", "update", "-d", "--force", "web")

            def message():
                found = cluster.api("m1", "GET", "/services/web")
                return found.get("UpdateStatus", {}).get("Message", "")

            eventually(lambda: "w2 did not confirm in time" in message(), what="w2 is named")
            cluster.host("w2").daemon.kill(signal.SIGCONT)
            eventually(lambda: client.resolve("tasks.web") == [], what="no name leads to it")
            assert [talking.stdout.readline() for _ in range(20)] == [said] * 20
            assert task.run("hostname")
            cluster.docker("m1", "service", "rm", "web")
            talking.stdout.read()
    finally:
        cluster.host("w2").daemon.kill(signal.SIGCONT)
