"""Bridge network scenarios. Each takes an `Engine`, and records what it sees."""

import json
import re
import time

from lab.host import CLIENT_ADDRESS, HOST_ADDRESS
from tests.long.peers.docker_swarm.engines import IMAGE

OPTION = "com.docker.network.bridge."
LINKS = "ip -o -4 addr | awk '{print $2, $4}' | sort"
ROUTES = "ip route | sort"


def create(engine, name, number, *options):
    """Create the network 172.30.NUMBER.0/24."""
    return engine.docker("network", "create", "--subnet", f"172.30.{number}.0/24", *options, name)


def _fetch(address, port):
    host = f"[{address}]" if ":" in address else address
    return (
        "busybox",
        "timeout",
        "3",
        "busybox",
        "wget",
        "-qO-",
        f"http://{host}:{port}/cgi-bin/who",
    )


def _client(output):
    """Return the address that the server has seen of its client."""
    return output.strip().strip("[]").removeprefix("::ffff:") or "no answer"


def from_host(engine, address, port=80):
    """Connect from the host."""
    return _client(engine.on_host(*_fetch(address, port)))


def from_outside(engine, address, port=80):
    """Connect from another machine."""
    return _client(engine.outside(*_fetch(address, port)))


def from_container(engine, container, address, port=80):
    """Connect from a container."""
    request = "printf 'GET /cgi-bin/who HTTP/1.0\\r\\n\\r\\n'"
    return _client(engine.inside(container, f"{request} | timeout 3 nc {address} {port} | tail -1"))


def pings(engine, container, address):
    """Tell whether a container reaches an address."""
    return engine.accepts("exec", container, "ping", "-c", "1", "-W", "2", address)


def resolves(engine, container, name):
    """Return the addresses that the container's resolver gives for a name."""
    output = engine.inside(container, f"timeout 3 nslookup -type=a {name}.")
    return sorted(set(re.findall(r"Address: ([\d.]+)$", output, re.MULTILINE)))


def bridge_of(engine, name):
    """Describe a bridge as the host sees it."""
    (link,) = json.loads(engine.on_host("ip", "-d", "-j", "addr", "show", name))
    ports = json.loads(engine.on_host("ip", "-j", "link", "show", "master", name))
    return {
        "kind": link["linkinfo"]["info_kind"],
        "mtu": link["mtu"],
        "ipv4": [
            f"{a['local']}/{a['prefixlen']}" for a in link["addr_info"] if a["family"] == "inet"
        ],
        "ports": [port["ifname"][:4] for port in ports],
    }


def default_bridge(engine):
    """The predefined network."""
    engine.serve("web", "-p", "8080:80")
    engine.serve("other")
    address = engine.api.inspect_container("web")["NetworkSettings"]["IPAddress"]
    engine.see("routes", engine.inside("web", "ip route | sed 's/src.*//' | sort"))
    engine.see("interfaces", engine.inside("web", "ls /sys/class/net"))
    engine.see("host_to_container", from_host(engine, address))
    engine.see("between_containers", pings(engine, "other", address))
    engine.see("names", resolves(engine, "other", "web"))
    engine.see("published", from_outside(engine, HOST_ADDRESS, 8080))
    engine.see("own_published_port", from_container(engine, "web", HOST_ADDRESS, 8080))
    gateway = engine.once("grep node /etc/hosts", "--add-host", "node:host-gateway")
    engine.see("host_gateway", gateway.split())
    engine.see_json(
        "inspect", engine.api.inspect_network("bridge"), ignored=("Containers", "Created")
    )


def user_bridge(engine):
    """One interface, a gateway, and the same addresses everywhere."""
    network = create(engine, "app", 1, "--label", "team=a").strip()
    engine.serve(
        "web", "--network", "app", "--network-alias", "www", "--hostname", "front1", "-p", "8080:80"
    )
    engine.serve(
        "db", "--network", "app", "--ip", "172.30.1.77", "--mac-address", "02:00:00:00:00:07"
    )
    engine.serve("onhost", "--network", "host")
    engine.see("interfaces", engine.inside("web", LINKS))
    engine.see("ipv6_addresses", engine.inside("web", "grep -c eth0 /proc/net/if_inet6"))
    engine.see("routes", engine.inside("web", ROUTES))
    engine.see(
        "mac", [engine.inside(name, "cat /sys/class/net/eth0/address") for name in ("web", "db")]
    )
    engine.see(
        "hosts", sorted(engine.inside("web", "cat /etc/hosts").replace("\t", " ").splitlines())
    )
    engine.see("resolver", engine.inside("web", "grep '^nameserver' /etc/resolv.conf"))
    engine.see("bridge", bridge_of(engine, f"br-{network[:12]}"))
    engine.see(
        "names",
        [resolves(engine, "db", name) for name in ("web", "www", "front1", "web.app", "db")],
    )
    engine.see(
        "reverse_name", re.findall("name = (.*)", engine.inside("db", "nslookup 172.30.1.2"))
    )
    engine.see("host_to_container", from_host(engine, "172.30.1.77"))
    engine.see("container_to_gateway", from_container(engine, "db", "172.30.1.1"))
    engine.see("container_to_docker0", from_container(engine, "db", "172.17.0.1"))
    engine.see("between_containers", from_container(engine, "db", "web"))
    engine.see("outbound", pings(engine, "db", CLIENT_ADDRESS))
    engine.see("published.outside", from_outside(engine, HOST_ADDRESS, 8080))
    engine.see("published.loopback", from_host(engine, "127.0.0.1", 8080))
    engine.see("published.neighbour", from_container(engine, "db", HOST_ADDRESS, 8080))
    engine.see("published.itself", from_container(engine, "web", HOST_ADDRESS, 8080))
    engine.see("port", engine.docker("port", "web"))
    shown = engine.api.inspect_network("app")
    places = sorted(shown.pop("Containers").values(), key=lambda place: place["Name"])
    engine.see_json("network", {**shown, "Containers": places})
    engine.see_json("settings", engine.api.inspect_container("web")["NetworkSettings"])
    engine.see("remove_in_use", engine.accepts("network", "rm", "app"))
    engine.docker("rm", "-f", "web", "db")
    engine.docker("network", "rm", "app")
    engine.see("bridge_removed", network[:12] not in engine.on_host("ip", "link"))


def isolation(engine):
    """Networks reach each other by published ports only, and nothing is routed in from outside."""
    create(engine, "front", 1)
    create(engine, "back", 2)
    engine.serve("web", "--network", "front", "-p", "8080:80")
    engine.serve("db", "--network", "back")
    engine.serve("plain")
    engine.see("other_network", from_container(engine, "db", "172.30.1.2"))
    engine.see("from_default_bridge", from_container(engine, "plain", "172.30.1.2"))
    engine.see("names", resolves(engine, "db", "web"))
    engine.see("published", from_container(engine, "db", HOST_ADDRESS, 8080))
    engine.outside("ip", "route", "replace", "172.30.0.0/16", "via", HOST_ADDRESS)
    engine.see("routed_to_unpublished_port", from_outside(engine, "172.30.2.2"))
    engine.see("routed_to_published_port", from_outside(engine, "172.30.1.2"))
    engine.outside("ip", "route", "delete", "172.30.0.0/16")


def internal(engine):
    """No way out, but the node is a neighbour."""
    create(engine, "inner", 1, "--internal")
    engine.serve("web", "--network", "inner", "-p", "8080:80")
    engine.serve("db", "--network", "inner", "--cap-add", "NET_ADMIN")
    engine.see("routes", engine.inside("db", ROUTES))
    engine.see("between_containers", from_container(engine, "db", "web"))
    engine.see("host_to_container", from_host(engine, "172.30.1.2"))
    engine.inside("db", "ip route add default via 172.30.1.1")
    engine.see("outbound", pings(engine, "db", CLIENT_ADDRESS))
    engine.see("published", from_outside(engine, HOST_ADDRESS, 8080))
    engine.see(
        "gateway",
        engine.api.inspect_container("db")["NetworkSettings"]["Networks"]["inner"]["Gateway"],
    )


def options(engine):
    """The options of the driver."""
    named = ("-o", f"{OPTION}name=shop0", "-o", "com.docker.network.driver.mtu=1400")
    create(engine, "named", 1, *named, "-o", "com.docker.network.container_iface_prefix=net")
    engine.serve("one", "--network", "named")
    engine.see("name_and_mtu", bridge_of(engine, "shop0"))
    engine.see("interface", engine.inside("one", "ls /sys/class/net; cat /sys/class/net/net0/mtu"))
    engine.see("same_name", engine.accepts("network", "create", "-o", f"{OPTION}name=shop0", "x"))

    create(engine, "apart", 2, "-o", f"{OPTION}enable_icc=false")
    engine.serve("two", "--network", "apart", "-p", "8082:80")
    engine.serve("three", "--network", "apart")
    engine.see("icc.direct", from_container(engine, "three", "172.30.2.2"))
    engine.see("icc.published", from_container(engine, "three", HOST_ADDRESS, 8082))
    engine.see("icc.outbound", pings(engine, "three", CLIENT_ADDRESS))

    create(engine, "plain", 3, "-o", f"{OPTION}enable_ip_masquerade=false")
    engine.serve("four", "--network", "plain")
    engine.see("masquerade.without_route", pings(engine, "four", CLIENT_ADDRESS))
    engine.outside("ip", "route", "replace", "172.30.3.0/24", "via", HOST_ADDRESS)
    engine.see("masquerade.with_route", pings(engine, "four", CLIENT_ADDRESS))
    engine.outside("ip", "route", "delete", "172.30.3.0/24")

    create(engine, "local", 4, "-o", f"{OPTION}host_binding_ipv4=127.0.0.1")
    engine.serve("five", "--network", "local", "-p", "8085:80", "-p", f"{HOST_ADDRESS}:8086:80")
    engine.see("binding.port", sorted(engine.docker("port", "five").splitlines()))
    engine.see(
        "binding.outside", [from_outside(engine, HOST_ADDRESS, port) for port in (8085, 8086)]
    )
    engine.see("binding.loopback", from_host(engine, "127.0.0.1", 8085))

    create(engine, "bare", 5, "-o", f"{OPTION}inhibit_ipv4=true", "-o", f"{OPTION}name=bare0")
    engine.serve("six", "--network", "bare")
    engine.see("inhibit", [bridge_of(engine, "bare0"), engine.inside("six", ROUTES)])


def addresses(engine):
    """Ranges, gateways and reserved addresses."""
    create(engine, "own", 1, "--gateway", "172.30.1.254", "--aux-address", "printer=172.30.1.1")
    engine.serve("one", "--network", "own")
    engine.see("gateway", engine.inside("one", f"{LINKS}; {ROUTES}"))
    for name, address in (
        ("taken", "1.2"),
        ("gateway", "1.254"),
        ("aux", "1.1"),
        ("outside", "9.9"),
    ):
        run = ("run", "--rm", "--network", "own", "--ip", f"172.30.{address}", IMAGE, "true")
        engine.see(f"static.{name}", engine.accepts(*run))
    create(engine, "part", 2, "--ip-range", "172.30.2.128/25", "--gateway", "172.30.2.1")
    engine.see("range.first", engine.once(LINKS, "--network", "part"))
    engine.see("range.static", engine.once(LINKS, "--network", "part", "--ip", "172.30.2.9"))
    create(engine, "rest", 3, "--ip-range", "172.30.3.128/25")
    engine.see("range.gateway", engine.once("ip route | grep default", "--network", "rest"))
    engine.docker("network", "create", "--subnet", "172.30.4.0/30", "tiny")
    engine.serve("two", "--network", "tiny")
    engine.see("full", engine.accepts("run", "--rm", "--network", "tiny", IMAGE, "true"))
    engine.see(
        "link_local", engine.once(LINKS, "--network", "own", "--link-local-ip", "169.254.1.1")
    )
    engine.docker("network", "create", "chosen")
    (config,) = engine.api.inspect_network("chosen")["IPAM"]["Config"]
    # Docker takes the ranges in turn, so the number depends on the scenarios before.
    engine.see_json(
        "chosen", {key: re.sub(r"^172\.\d+", "172.N", text) for key, text in config.items()}
    )


def ipv6(engine):
    """A dual-stack network."""
    create(engine, "six", 1, "--ipv6", "--subnet", "fd00:30:1::/64")
    engine.serve("web", "--network", "six", "-p", "8080:80")
    engine.serve("db", "--network", "six", "--ip6", "fd00:30:1::77")
    engine.see(
        "addresses", engine.inside("db", "ip -o -6 addr show scope global | awk '{print $4}'")
    )
    engine.see("hosts", sorted(engine.inside("db", "grep -w db /etc/hosts").split()))
    engine.see("route", engine.inside("db", "ip -6 route | grep default | cut -d' ' -f1-5"))
    # Docker's bridge cannot use its address until it has checked for duplicates.
    # Until then the host gets no answer, or sends from its link-local address.
    deadline = time.monotonic() + 30
    while (seen := from_host(engine, "fd00:30:1::77")).startswith(("no answer", "fe80:")):
        assert time.monotonic() < deadline, seen
    engine.see("host_to_container", seen)
    engine.see("names", engine.inside("db", "nslookup -type=aaaa web. | grep 'Address: '"))
    engine.see("published", from_host(engine, "::1", 8080) != "no answer")
    engine.see_json("network", engine.api.inspect_network("six")["IPAM"])
    engine.see_json("endpoint", engine.api.inspect_container("db")["NetworkSettings"]["Networks"])


def connect(engine):
    """Interfaces, the default route and published ports follow the networks."""
    for number, name in enumerate(("middle", "zulu", "alpha"), 1):
        create(engine, name, number)
    engine.serve("web", "--network", "middle", "-p", "8080:80")

    def see(step):
        engine.see(f"{step}.interfaces", engine.inside("web", LINKS))
        engine.see(f"{step}.route", engine.inside("web", "ip route | grep default"))
        engine.see(f"{step}.published", from_host(engine, "127.0.0.1", 8080))

    for verb, name in (
        ("connect", "zulu"),
        ("connect", "alpha"),
        ("disconnect", "middle"),
        ("disconnect", "alpha"),
    ):
        engine.docker("network", verb, name, "web")
        see(f"{verb}_{name}")
    engine.see("hosts", engine.inside("web", "grep -w web /etc/hosts").split())
    engine.see("twice", engine.accepts("network", "connect", "zulu", "web"))
    engine.docker("network", "disconnect", "zulu", "web")
    see("alone")
    engine.see(
        "alone.networks", list(engine.api.inspect_container("web")["NetworkSettings"]["Networks"])
    )
    engine.docker("network", "connect", "middle", "web")
    see("again")
    engine.docker("create", "--name", "later", "--network", "zulu", IMAGE, "sh", "-c", LINKS)
    engine.docker("network", "connect", "--ip", "172.30.2.9", "zulu", "later")
    engine.see("created", engine.docker("start", "-a", "later"))
    engine.docker(
        "run",
        "-d",
        "--name",
        "both",
        "--network",
        "zulu",
        "--network",
        "alpha",
        "--hostname",
        "both",
        IMAGE,
        "sleep",
        "99",
    )
    engine.see("two.route", engine.inside("both", "ip route | grep default | cut -d' ' -f3"))
    engine.see("two.hosts", sorted(engine.inside("both", "grep -w both /etc/hosts").split()))


def refusals(engine):
    """Networks that cannot be created."""
    create(engine, "first", 1)
    engine.on_host("ip", "route", "replace", "10.128.0.0/9", "via", CLIENT_ADDRESS)
    for name, arguments in {
        "name_taken": ("first",),
        "predefined": ("host",),
        "overlap": ("--subnet", "172.30.1.128/25", "x"),
        "overlap_with_host": ("--subnet", "10.77.0.0/28", "--internal", "x"),
        "within_route": ("--subnet", "10.200.0.0/24", "x"),
        "host_bits": ("--subnet", "172.30.2.1/24", "x"),
        "two_subnets": ("--subnet", "172.30.2.0/24", "--subnet", "172.30.3.0/24", "x"),
        "icc": ("-o", f"{OPTION}enable_icc=maybe", "x"),
        "binding": ("-o", f"{OPTION}host_binding_ipv4=nowhere", "x"),
        "long_name": ("-o", f"{OPTION}name=a-very-long-interface", "x"),
        "name_of_interface": ("-o", f"{OPTION}name=eth0", "x"),
        "mtu": ("-o", "com.docker.network.driver.mtu=big", "x"),
        "unknown_option": ("-o", "colour=red", "x"),
        "ipam_driver": ("--ipam-driver", "nowhere", "x"),
        "driver": ("-d", "nowhere", "x"),
    }.items():
        engine.see(name, engine.accepts("network", "create", *arguments))
        engine.attempt("network", "rm", "x")


SCENARIOS = (
    default_bridge,
    user_bridge,
    isolation,
    internal,
    options,
    addresses,
    ipv6,
    connect,
    refusals,
)
