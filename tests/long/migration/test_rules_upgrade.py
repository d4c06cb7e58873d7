"""Traffic while the nftables rules of 0.4 get their present names, and get the former ones back."""

import subprocess
from contextlib import ExitStack

import pytest

from lab.lab import Lab
from tests.integration.proxy.conftest import ProxyCluster
from tests.long.migration.test_upgrade import PRESENT, prepare_downgrade, using
from tests.support.labnames import own_name
from tests.support.releases import extract_release
from tests.support.rulenames import list_unprefixed

RELEASE = "de48d22e"
NODES = ("m1", "w1")
STREAM = r"#!/bin/sh\necho Content-Type: text/plain; echo; while echo tick; do sleep 0.2; done\n"
SERVE = f"printf '{STREAM}' >/www/cgi-bin/s; chmod +x /www/cgi-bin/s; exec httpd -f -p 80 -h /www"
SERVER = ("bb:1", "sh", "-c", SERVE)
CURL = ("curl", "--silent", "--show-error", "--noproxy", "*")


@pytest.fixture
def release(tmp_path):
    """The code of 0.4."""
    return extract_release(RELEASE, tmp_path / "code")


def create(cluster, name, node, *options):
    """Create a web server on a node, and wait until it runs."""
    cluster.swarm(
        *("m1", "service", "create", "--no-resolve-image", "--name", name, "--network=back"),
        *("--stop-signal=KILL", "--update-monitor=1s", f"--constraint=node.hostname=={node}"),
        *(*options, *SERVER),
    )


@pytest.fixture
def cluster(release, rootfs):
    """`web` runs on w1 and `client` on m1; w1 also has a container on a bridge network."""
    with using(release):
        cluster = ProxyCluster(own_name("nfup"), 1, 1, is_formed=True)
    try:
        cluster.swarm("m1", "update", "--dispatcher-heartbeat", "20s")
        for node in NODES:
            cluster.docker(node, "import", str(rootfs), "bb:1")
        cluster.enable()
        cluster.swarm("m1", "network", "create", "-d", "overlay", "back")
        # nftables lists a set of two ports in another form than one port.
        published = ("--publish=8080:80", "--publish=8070:80")
        create(cluster, "web", "w1", *published, "--route=web.test:80")
        create(cluster, "client", "m1")
        cluster.docker("w1", "network", "create", "own")
        cluster.docker("w1", "run", "-d", "--network=own", "-p", "9070-9090:70-90", *SERVER)
        cluster.wait_for("https://web.test/")
        yield cluster
    finally:
        Lab(cluster.lab.name).down()


def list_rules(cluster, node):
    """Return the JSON of the rules of a node, and of each of its containers."""
    host = cluster.host(node)
    paths = host.run.glob("netns/" + "[0-9a-f]" * 64)
    enters = [(), *(("nsenter", f"--net={path}") for path in paths)]
    return [host.exec(*enter, "nft", "-j", "list", "ruleset").stdout for enter in enters]


def find_vip(cluster, service):
    """Return a service's VIP on the network `back`."""
    addresses = cluster.api("m1", "GET", f"/services/{service}")["Endpoint"]["VirtualIPs"]
    back = cluster.api("m1", "GET", "/networks/back")["Id"]
    return next(one["Addr"].partition("/")[0] for one in addresses if one["NetworkID"] == back)


def list_clients(cluster):
    """Return curl's command and the server's URL for each way to a server."""
    outside = cluster.lab.switch().enter(list(CURL))
    manager, worker = (cluster.host(node).address for node in NODES)
    (namespace,) = cluster.host("m1").run.glob("netns/" + "[0-9a-f]" * 64)
    inside = cluster.host("m1").enter(["nsenter", f"--net={namespace}", *CURL])
    proxy = ("--cacert", str(cluster.lab.data / "proxy-ca.pem"), "--connect-to", f"::{manager}:")
    return {
        "port": (outside, f"http://{worker}:8080"),
        "mesh": (outside, f"http://{manager}:8080"),
        "range": (outside, f"http://{worker}:9080"),
        "vip": (inside, f"http://{find_vip(cluster, 'web')}"),
        "route": ([*outside, *proxy, "--http1.1", "-HConnection: close"], "https://web.test"),
    }


def check_new_service(cluster, eventually, name, client_node, *, by_name):
    """A container of 0.4 reaches it, and its port answers on both nodes."""
    port = 8081 + NODES.index(client_node)
    create(cluster, name, "w1", f"--publish={port}:80")
    label = "--filter=name=" + {"m1": "client", "w1": "web"}[client_node]
    container = cluster.docker(client_node, "ps", "-q", label).stdout.strip()
    target = name if by_name else find_vip(cluster, name)
    fetch = (
        "exec",
        container,
        "sh",
        "-c",
        rf"printf 'GET / HTTP/1.0\n\n' | nc -w3 {target} 80",
    )
    eventually(lambda: "hello" in cluster.docker(client_node, *fetch, check=False).stdout)
    cluster.wait_for(f"http://node:{port}/")


def test_connections_survive_the_upgrade_from_0_4_and_the_way_back(
    cluster, release, eventually, tmp_path
):
    """Each way has one long connection, and 20 new ones a second, of which none may fail."""
    clients = {}

    def check_traffic():
        sizes = {path: path.stat().st_size for path in clients}

        def has_grown():
            for path, client in clients.items():
                assert client.poll() is None, f"{path.name}: {path.read_text()[-200:]}"
            return all(path.stat().st_size > size for path, size in sizes.items())

        eventually(has_grown)

    def install(node, code):
        host = cluster.host(node)
        cluster.lab.kill_daemon(node, "TERM")
        if code is release:
            prepare_downgrade(host)
        sessions = host.log.read_text().count("session_opened")
        with using(code):
            cluster.lab.start(node)
        eventually(lambda: host.log.read_text().count("session_opened") > sessions)
        check_traffic()

    with ExitStack() as stack:
        for way, (curl, url) in list_clients(cluster).items():
            many = ("--fail", "--fail-early", "--max-time", "10", "--rate", "20/s")
            for kind, options in (
                ("long", (f"{url}/cgi-bin/s",)),
                ("new", (*many, f"{url}/?[1-10000]")),
            ):
                path = tmp_path / f"{way}-{kind}"
                output = stack.enter_context(path.open("w"))
                command = [*curl, "--no-buffer", "--max-time", "500", *options]
                clients[path] = subprocess.Popen(command, stdout=output, stderr=output)
                stack.callback(clients[path].wait)
                stack.callback(clients[path].kill)
        check_traffic()
        tasks = cluster.pids("m1")

        for node in NODES:
            assert all(map(list_unprefixed, list_rules(cluster, node)))
            install(node, PRESENT)
        check_new_service(cluster, eventually, "later", "m1", by_name=True)
        for node in NODES:
            assert not any(map(list_unprefixed, list_rules(cluster, node)))
            assert "rules_not_renamed" not in cluster.host(node).log.read_text()

        install("w1", release)
        # 0.4 does not take over the DNS of running tasks from the resolver of another version.
        check_new_service(cluster, eventually, "last", "w1", by_name=False)
        assert '"sw_' not in "".join(list_rules(cluster, "w1"))
        check_traffic()
        assert tasks.items() <= cluster.pids("m1").items()
