"""The networks and running containers of a release without Linux bridges, after an upgrade."""

import json

from tests.long.migration.upgrading import install
from tests.support.releases import extract_release, using

RELEASE = "7c2bdb07"
SERVER = ("bb:1", "httpd", "-f", "-p", "80", "-h", "/www")
OUTSIDE = "10.77.0.254"
LAN = ("--subnet", "10.77.0.0/24", "--gateway", OUTSIDE, "--ip-range", "10.77.0.192/27")
GATEWAYS = "{{range .NetworkSettings.Networks}}{{.Gateway}}{{end}}"
CONTAINERS = {
    "web": ("--network", "app", "-p", "8080:80"),
    "db": ("--network", "app", "--network", "inner"),
    "plain": ("-p", "8081:80"),
    "both": (),
    "guest": ("--network", "front", "-p", "8082:80"),
    "sensor": ("--network", "lan", "-p", "8083:80"),
}


def test_networks_and_containers_stay(make_cluster, rootfs, eventually, tmp_path):
    """Nothing changes for running containers; a network becomes a bridge when they have left it."""
    with using(extract_release(RELEASE, tmp_path)):
        cluster = make_cluster("brup", 1, 0, is_formed=True)
    host = cluster.host("m1")

    def docker(*arguments, check=True):
        return cluster.docker("m1", *arguments, check=check)

    def pings(container, target):
        return docker("exec", container, "ping", "-c1", "-W2", target, check=False).returncode == 0

    def serves(address):
        fetch = ("busybox", "timeout", "3", "busybox", "wget", "-qO-", f"http://{address}/")
        return "hello" in host.exec(*fetch, check=False).stdout

    def bridges():
        links = json.loads(host.exec("ip", "-j", "-4", "addr").stdout)
        return {
            link["ifname"]: link["addr_info"][0]["local"]
            for link in links
            if "br" in link["ifname"]
        }

    def state():
        networks = json.loads(
            docker("network", "inspect", "app", "inner", "lan", "idle", "named").stdout
        )
        template = "{{.State.Pid}} {{json .NetworkSettings.Networks}} {{.NetworkSettings.Ports}}"
        script = "ip -o addr; ip -o link; ip route; cat /etc/hosts"
        inside = [docker("exec", name, "sh", "-c", script).stdout for name in CONTAINERS]
        return networks, docker("inspect", "-f", template, *CONTAINERS).stdout, inside

    def works():
        pairs = (("web", "db"), ("both", "web"), ("guest", "proxy"))
        pairs += tuple((name, OUTSIDE) for name in CONTAINERS)
        return all(pings(*pair) for pair in pairs) and all(
            serves(f"10.77.0.1:{port}") for port in range(8080, 8084)
        )

    docker("import", str(rootfs), "bb:1")
    for arguments in (
        ("app",),
        ("--internal", "inner"),
        ("--subnet", "172.29.0.0/24", "idle"),
        ("-o", "com.docker.network.bridge.enable_ip_masquerade=false", "named"),
        ("-d", "macvlan", *LAN, "-o", "parent=eth0", "lan"),
        ("-d", "overlay", "--attachable", "front"),
    ):
        docker("network", "create", *arguments)
    docker(
        "service",
        "create",
        "-q",
        "--name",
        "proxy",
        "--network",
        "front",
        "--endpoint-mode",
        "dnsrr",
        *SERVER,
    )
    for name, options in CONTAINERS.items():
        docker("run", "-d", "--name", name, *options, *SERVER)
    docker("network", "connect", "app", "both")
    eventually(works)
    before, ranges = state(), bridges()

    install(cluster, "m1")
    docker("run", "-d", "--name", "new", "--network", "app", *SERVER)
    assert pings("new", "web")
    assert pings("web", "new")
    docker("rm", "-f", "new")
    eventually(lambda: "10.0." in docker("inspect", "-f", GATEWAYS, "guest").stdout)
    assert state() == before
    assert works()
    assert ranges.items() <= bridges().items()
    assert set(bridges().values()) - set(ranges.values()) == {"172.29.0.1"}
    # Its option had no effect, and must not take the way out now.
    docker("run", "--rm", "--network", "named", "bb:1", "ping", "-c1", "-W2", OUTSIDE)

    for network in ("idle", "front"):
        docker("network", "connect", network, "web")
    assert all(pings("web", target) for target in ("db", "proxy", "172.29.0.1"))
    assert works()

    docker("stop", "-t", "0", "web", "db", "both")
    docker("start", "web", "db", "both")
    (app,) = json.loads(docker("network", "inspect", "app").stdout)
    assert app["IPAM"] == before[0][0]["IPAM"]
    assert bridges()[f"br-{app['Id'][:12]}"] == app["IPAM"]["Config"][0]["Gateway"]
    assert all(
        serves(place["IPv4Address"].partition("/")[0]) for place in app["Containers"].values()
    )
    assert works()
    docker("rm", "-f", *CONTAINERS)
