"""What the data plane costs: VXLAN, services' addresses and the routing mesh beside a bare link.

Prints one JSON line. Hosts are network namespaces on one switch; clients and servers are processes
of their own, on the same cores. Each round measures every path once, so that a busy moment hits all
of them; a ratio is the median of the rounds' own ratios. Many short rounds differ less from run to
run than a few long ones.

`raw_bps`, `raw_cps`: bytes a second of one connection, and new connections a second (each is
greeted by the server and closed), between the two nodes themselves. As parts of these: `bare_*`
between two hosts that are no nodes and have no rules at all, `vxlan_*` between containers of two
nodes, `mesh_local_cps` from outside to a published port of the task's node, `mesh_remote_cps` of
another node, the task seeing the client's own address. `vip_*`: the same two containers by the
service's address, as parts of `vxlan_*`. `*_cpu` is as `*_cps`, but connections for each second
of processor time that client and server took, which a busy machine disturbs less.

`of_handmade_bps`: the throughput between the two containers, as a part of that through a VXLAN
device made by hand in each of the two hosts without rules. `of_bridged_bps`: the same if that
device is in a bridge with a veth pair to another namespace, which is the least that containers
need. `of_tracked_bps`: the same with one NAT rule in each namespace, as VIPs and published ports
need, which turns connection tracking on.
`of_*_cpu` compare bytes for each second of processor time. ONLY=throughput measures just
these, and ONLY=traffic and ONLY=programming the other paragraphs.

`program_ms`: a node is told of 10,000 endpoints on other nodes, until its kernel follows. Of a
container on a network with 1,000 services of 10 backends: `backend_ms`, the time until one changed
backend is in force, and `backend_cpu_ms`, the processor time of it. `join_ms`: a container is put
on two networks that its node does not have yet.
"""

from __future__ import annotations

import asyncio
import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

PARTS = os.environ.get("ONLY", "throughput,traffic,programming").split(",")
ROUNDS = int(os.environ.get("ROUNDS", "24"))
CONNECTIONS = 960
AT_ONCE = 32
BULK_SECONDS = 0.15
BULK_BYTES = 1 << 20
GREETED, BULK, PUBLISHED = 80, 81, 8080
ENDPOINTS, SERVICES, BACKENDS, CHANGES, JOINS = 10_000, 1_000, 10, 30, 9
ONE_NAT_RULE = (
    "add table ip t; add chain ip t c { type nat hook output priority -100; }; "
    "add rule ip t c ip daddr 10.2.0.1 dnat to 10.2.0.2"
)


# --- processes inside a host; they import nothing of ours ---


def greet(port):
    """Accept connections, say a byte, close."""
    with socket.create_server(("", port), backlog=1024) as listener:
        print(flush=True)
        while True:
            opened, _ = listener.accept()
            opened.send(b"!")
            opened.close()


def swallow(port):
    """Read each connection to its end, and answer how many bytes came."""
    buffer = bytearray(BULK_BYTES)
    with socket.create_server(("", port)) as listener:
        print(flush=True)
        while True:
            opened, _ = listener.accept()
            total = 0
            while count := opened.recv_into(buffer):
                total += count
            opened.send(str(total).encode())
            opened.close()


def connect(port, address):
    """Print how many connections a second the server greets, and the processor time they took."""
    reset = (1).to_bytes(4, sys.byteorder) + bytes(4)  # closed so, a port is free again at once
    begun, worked = time.perf_counter(), time.process_time()
    for _ in range(CONNECTIONS // AT_ONCE):
        batch = []
        for _ in range(AT_ONCE):
            opened = socket.socket()
            opened.setblocking(False)
            opened.connect_ex((address, port))
            batch.append(opened)
        for opened in batch:
            opened.settimeout(5.0)
            assert opened.recv(1) == b"!"
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, reset)
            opened.close()
    print(CONNECTIONS / (time.perf_counter() - begun), time.process_time() - worked)


def send(port, address):
    """Print the bytes a second of one connection, their number, and the processor time."""
    data = bytes(BULK_BYTES)
    with socket.create_connection((address, port), timeout=5.0) as opened:
        begun, worked = time.perf_counter(), time.process_time()
        while time.perf_counter() - begun < BULK_SECONDS:
            opened.sendall(data)
        opened.shutdown(socket.SHUT_WR)
        total = int(opened.recv(100))
        print(total / (time.perf_counter() - begun), total, time.process_time() - worked)


def start(namespace, what, *arguments):
    command = ["nsenter", f"--net={namespace}", sys.executable, "-S", __file__, what]
    return subprocess.Popen([*command, *map(str, arguments)], stdout=subprocess.PIPE, text=True)


async def results(namespace, what, port, address):
    out, _ = await asyncio.to_thread(start(namespace, what, port, address).communicate)
    return [float(word) for word in out.split()]


def running_ns(pid):
    return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0])


# --- the hosts ---


def new_namespace(path):
    from overlay.kernel import netns
    from tests.netns.overlay.conftest import in_thread

    in_thread(lambda: (netns.enter_new_namespace(), netns.pin(path)))
    return path


def bare_host(cluster, number):
    """Make a host without any rules; return its namespace."""
    from tests.netns.overlay.shell import sh

    path = new_namespace(cluster.folder / f"bare{number}")
    sh(
        f"ip link add b{number} type veth peer name eth0 netns {path}; "
        f"ip link set b{number} master sw0 up",
        cluster.switch,
    )
    sh(f"ip addr add 192.0.2.{number}/24 dev eth0; ip link set eth0 up; ip link set lo up", path)
    return path


def add_tunnels(cluster, number, other):
    """Create a host with two VXLAN devices; return its namespace, and that behind its bridge."""
    from tests.netns.overlay.shell import sh

    host, inner = bare_host(cluster, number), new_namespace(cluster.folder / f"inner{number}")
    vxlan = f"type vxlan local 192.0.2.{number} remote 192.0.2.{other} dstport 4789 dev eth0"
    sh(
        "for f in /proc/sys/net/bridge/bridge-nf-call-*; do echo 0 >$f; done; "
        f"ip link add vx1 up {vxlan} id 1; ip addr add 10.1.0.{number}/24 dev vx1; "
        f"ip link add br0 up type bridge; ip link add vx2 up master br0 {vxlan} id 2; "
        f"ip link add v0 up master br0 mtu 1450 type veth peer name eth0 mtu 1450 netns {inner}",
        host,
    )
    sh(f"ip addr add 10.2.0.{number}/24 dev eth0; ip link set eth0 up", inner)
    return host, inner


async def measure_throughput(cluster, figures):
    from overlay.kernel import netns
    from tests.netns.overlay.hosts import offer, overlay
    from tests.netns.overlay.shell import sh

    network = cluster.add(overlay(2))
    offer(cluster, "10.0.2.2", network=2)
    client = await cluster.run(cluster.hosts[0], 20, network)
    task = await cluster.run(cluster.hosts[1], 21, network, service="web")
    near, far = add_tunnels(cluster, 103, 104), add_tunnels(cluster, 104, 103)
    tracked = (*add_tunnels(cluster, 105, 106), *add_tunnels(cluster, 106, 105))
    for path in tracked:
        sh(f"nft '{ONE_NAT_RULE}'", path)
    paths = {
        "tracked": (tracked[1], tracked[3], "10.2.0.106"),
        "overlay": (client.netns_path, task.netns_path, "10.0.2.21"),
        "handmade": (near[0], far[0], "10.1.0.104"),
        "bridged": (near[1], far[1], "10.2.0.104"),
    }
    servers = {name: start(target, "swallow", BULK) for name, (_, target, _) in paths.items()}
    found = {(name, unit): [] for name in paths for unit in ("bps", "cpu")}
    try:
        for server in servers.values():
            server.stdout.readline()
        for number in range(ROUNDS * len(paths)):
            # The order turns with each round.
            name = list(paths)[(number + number // len(paths)) % len(paths)]
            (source, _, address), pid = paths[name], servers[name].pid
            before = running_ns(pid)
            rate, total, seconds = await results(source, "send", BULK, address)
            found[name, "bps"].append(rate)
            found[name, "cpu"].append(total / (seconds + (running_ns(pid) - before) / 1e9))
    finally:
        for server in servers.values():
            server.kill()
            server.communicate()
        for path in (*near, *far, *tracked):
            netns.unpin(path)
    figures["overlay_bps"] = round(statistics.median(found["overlay", "bps"]))
    for (name, unit), rates in found.items():
        if name != "overlay":
            ratios = [a / b for a, b in zip(found["overlay", unit], rates, strict=True)]
            figures[f"of_{name}_{unit}"] = round(statistics.median(ratios), 2)


async def measure_traffic(cluster, figures):
    from overlay.api import PublishedPort
    from overlay.kernel import netns
    from proto.networking.networks import MeshPort
    from tests.netns.overlay.hosts import offer, overlay

    one, two = cluster.hosts
    network = cluster.add(overlay())
    offer(cluster, "10.0.1.2")
    client = await cluster.run(one, 10, network)
    task = await cluster.run(two, 11, network, service="web")
    port = PublishedPort(
        published_port=PUBLISHED, protocol="tcp", target_port=GREETED, backends=(task.address,)
    )
    await two.do(two.bridge.publish((port,)))
    cluster.ports[PUBLISHED, "tcp"] = MeshPort(
        published_port=PUBLISHED,
        protocol="tcp",
        target_port=GREETED,
        service_id="web",
        weights=((two.id, 1),),
    )
    await cluster.tell()
    outside, target = bare_host(cluster, 101), bare_host(cluster, 102)
    servers = [
        start(where, kind, port)
        for where in (task.netns_path, two.namespace, target)
        for kind, port in (("greet", GREETED), ("swallow", BULK))
    ]
    for server in servers:
        server.stdout.readline()
    paths = {
        "raw": (one.namespace, two.address, GREETED),
        "bare": (outside, "192.0.2.102", GREETED),
        "vxlan": (client.netns_path, "10.0.1.11", GREETED),
        "vip": (client.netns_path, "10.0.1.2", GREETED),
        "mesh_local": (outside, two.address, PUBLISHED),
        "mesh_remote": (outside, one.address, PUBLISHED),
    }
    found = {}
    try:
        for number in range(ROUNDS):
            # Each path comes first as often as the others.
            first = number % len(paths)
            ordered = [*list(paths.items())[first:], *list(paths.items())[:first]]
            for name, (where, address, port) in ordered:
                before = [running_ns(server.pid) for server in servers]
                rate, client = await results(where, "connect", port, address)
                after = [running_ns(server.pid) for server in servers]
                found.setdefault(f"{name}_cps", []).append(rate)
                spent = client + (sum(after) - sum(before)) / 1e9
                found.setdefault(f"{name}_cpu", []).append(CONNECTIONS / spent)
            for name, (where, address, port) in ordered:
                if port == GREETED:
                    rate, *_ = await results(where, "send", BULK, address)
                    found.setdefault(f"{name}_bps", []).append(rate)
    finally:
        for server in servers:
            server.kill()
            server.communicate()
        for path in (outside, target):
            netns.unpin(path)
    figures |= {name: round(statistics.median(found[name])) for name in ("raw_bps", "raw_cps")}
    for name, rates in found.items():
        path, _, unit = name.rpartition("_")
        if path != "raw":
            base = found[f"{'vxlan' if path == 'vip' else 'raw'}_{unit}"]
            ratios = [rate / against for rate, against in zip(rates, base, strict=True)]
            figures[name] = round(statistics.median(ratios), 2)


def address_of(net, number):
    return f"10.{net}.{number >> 8}.{number & 255}"


async def measure_programming(cluster, figures):
    from proto.networking.networks import Endpoint, NetworkUpdate, ServiceAddress, Subnet
    from tests.netns.overlay.hosts import overlay

    def endpoint(number, net=1):
        return Endpoint(
            id=f"{number:025}",
            network_id=network.id,
            node_id=two.id,
            addresses=(address_of(net, number),),
            service_id=f"{number // BACKENDS:025}",
        )

    one, two = cluster.hosts
    cluster.networks.clear()
    cluster.endpoints.clear()
    network = cluster.add(overlay(50, subnets=(Subnet(cidr="10.0.0.0/8", gateway="10.0.0.1"),)))
    cluster.add(overlay(51))
    cluster.add(overlay(52))
    await cluster.tell()
    await cluster.start(one, 30, network)

    async def told(**changes):
        cluster.version += 1
        return await one.do(follow(NetworkUpdate(version=cluster.version, **changes)))

    async def follow(update):
        begun, worked = time.perf_counter(), time.process_time()
        await one.networks.update(update)
        return (time.perf_counter() - begun) * 1e3, (time.process_time() - worked) * 1e3

    endpoints = tuple(endpoint(number) for number in range(ENDPOINTS))
    figures["program_ms"] = round((await told(endpoints=endpoints))[0])
    services = tuple(
        ServiceAddress(
            id=f"{number:025}",
            network_id=network.id,
            names=(f"service-{number}",),
            addresses=(address_of(2, number),),
        )
        for number in range(SERVICES)
    )
    await told(services=services)
    changes = []
    for number in range(CHANGES):
        await asyncio.sleep(0.1)  # until sockets are closed
        changes.append(await told(endpoints=(endpoint(number * BACKENDS, 3),)))
    figures["backend_ms"] = round(statistics.median(taken for taken, _ in changes), 1)
    figures["backend_cpu_ms"] = round(statistics.median(worked for _, worked in changes), 1)
    joins = []
    for number in range(31, 31 + JOINS):
        attachment = await one.do(one.bridge.attach(cluster.container(number)))
        places = cluster.places(number, *list(cluster.networks.values())[1:])
        begun = time.perf_counter()
        await one.do(one.networks.join(attachment, places))
        joins.append(time.perf_counter() - begun)
        await one.do(one.networks.leave(attachment.container_id))
        await one.do(one.bridge.detach(attachment.container_id))
        await asyncio.sleep(0.1)
    figures["join_ms"] = round(statistics.median(joins) * 1e3, 1)


def main():
    import structlog

    from tests.netns.overlay.hosts import visit

    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(40))
    figures = {"name": "overlay"}

    async def measure(cluster):
        for part in (measure_throughput, measure_traffic, measure_programming):
            if part.__name__.removeprefix("measure_") in PARTS:
                await part(cluster, figures)

    with tempfile.TemporaryDirectory(prefix="swarm-bench-") as folder:
        visit(measure, Path(folder))
    print(json.dumps(figures | {"load": round(os.getloadavg()[0], 2)}))


if __name__ == "__main__":
    if len(sys.argv) > 1:
        what, port, *rest = sys.argv[1:]
        {one.__name__: one for one in (greet, swallow, connect, send)}[what](int(port), *rest)
    else:
        main()
