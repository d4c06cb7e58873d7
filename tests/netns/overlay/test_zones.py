"""Containers of different collections on one NAT bridge."""

import asyncio
import ipaddress
import socket
import struct

import pytest

from overlay import node
from overlay.api import PublishedPort
from overlay.instance import Instance
from overlay.names import ipv6_of
from tests.netns.overlay.hosts import eventually
from tests.netns.overlay.shell import sh

pytestmark = pytest.mark.netns

OPEN = Instance(is_open=True)
COLLECTIONS = {"a1": "/a", "a2": "/a", "b": "/b", "root1": "/", "root2": "/"}
PORT = 7


def confine(lab, network):
    """Name the collections of all containers."""
    for number, collection in enumerate(COLLECTIONS.values()):
        if collection != "/":
            network.confine(lab.container(number), collection)


async def start(lab, instance, *, has_netfilter):
    """Return a bridge, and its containers by name."""
    lab.sh(f"for f in /proc/sys/net/bridge/bridge-nf-call-ip*; do echo {has_netfilter:d} >$f; done")
    network = lab.network(instance=instance)
    await network.start(frozenset())
    confine(lab, network)
    return network, {
        name: await network.attach(lab.container(i)) for i, name in enumerate(COLLECTIONS)
    }


def address6(place):
    """Return a container's IPv6 address."""
    return str(ipv6_of(ipaddress.IPv4Interface(place.address)).ip)


def gateway_mac(lab):
    """Return the MAC address of the bridge."""
    return lab.ip("-br link show gwbr").split()[2]


async def heard(lab, places, address_of):
    """Let each container send a datagram to each other one; return the pairs that arrive.

    Senders know all MAC addresses, so that it takes more than blocking ARP.
    """
    loop, found = asyncio.get_running_loop(), set()
    family = socket.AF_INET6 if ":" in address_of(places["b"]) else socket.AF_INET
    sockets = {n: lab.open_socket(p, socket.SOCK_DGRAM, 0, family) for n, p in places.items()}
    for opened in sockets.values():
        opened.bind(("", PORT))

    async def listen(name):
        while True:
            found.add(((await loop.sock_recv(sockets[name], 100)).decode(), name))

    listeners = [asyncio.create_task(listen(name)) for name in places]
    for sender, opened in sockets.items():
        for receiver in places.keys() - {sender}:
            opened.sendto(sender.encode(), (address_of(places[receiver]), PORT))
    await asyncio.sleep(0.3)
    for listener in listeners:
        listener.cancel()
    await asyncio.wait(listeners)
    for opened in sockets.values():
        opened.close()
    return found


def set_neighbours(places, mac_of):
    """Tell each container by which MAC address it reaches the others."""
    for place in places.values():
        commands = [
            f"ip neigh replace {address} lladdr {mac_of(other)} dev eth0"
            for other in places.values()
            for address in (other.address, address6(other))
            if other is not place
        ]
        sh("; ".join(commands), place.netns_path)


WITHIN = {("a1", "a2"), ("a2", "a1"), ("root1", "root2"), ("root2", "root1")}


async def assert_only_within(lab, places, address_of=lambda place: place.address):
    """Wait until all allowed pairs were heard; no other may be."""
    found = set()

    async def is_complete():
        found.update(await heard(lab, places, address_of))
        return found >= WITHIN

    await eventually(is_complete)
    assert found == WITHIN


@pytest.mark.parametrize("has_netfilter", [False, True])
def test_containers_reach_only_their_own_collection(on_node, has_netfilter):
    """Not by the bridge, and not by the node as a router; published ports are for all."""

    async def scenario(lab):
        network, places = await start(lab, OPEN, has_netfilter=has_netfilter)
        await assert_only_within(lab, places)
        set_neighbours(places, lambda other: other.mac)
        await assert_only_within(lab, places)
        if not has_netfilter:  # With it, the bridge never passes IPv6 between containers.
            await assert_only_within(lab, places, address6)
        by_node = gateway_mac(lab)
        set_neighbours(places, lambda _other: by_node)
        await assert_only_within(lab, places)
        assert await heard(lab, places, address6) == set()

        port = PublishedPort(
            published_port=8080, protocol="tcp", target_port=80, backends=(places["b"].address,)
        )
        await network.publish((port,))
        async with (
            lab.tcp_server(places["b"], 80, "b"),
            lab.tcp_server(lab.client_namespace, 80, "x"),
        ):
            for client in (places["a1"], places["root1"], lab.client_namespace):
                assert (await lab.ask(client, lab.node, 8080)).server == "b"
            assert (await lab.ask(places["a1"], lab.client, 80)).server == "x"

    on_node(scenario)


def claims(sender, victim, gateway, mac):
    """Return frames by which a container says to the node that it has another's addresses."""
    source, target = (bytes.fromhex(text.replace(":", "")) for text in (sender.mac, mac))
    arp = struct.pack("!HHBBH", 1, 0x800, 6, 4, 1) + source + socket.inet_aton(victim.address)
    arp += bytes(6) + socket.inet_aton(gateway)
    own, theirs, node6 = (
        ipv6_of(ipaddress.IPv4Interface(text)).packed
        for text in (sender.address, victim.address, gateway)
    )
    body = b"\x20\0\0\0" + theirs + b"\x02\x01" + source
    words = own + node6 + struct.pack("!II", len(body) + 4, 58) + b"\x88\0\0\0" + body
    checksum = 0xFFFF - sum(struct.unpack(f"!{len(words) // 2}H", words)) % 0xFFFF
    advertisement = struct.pack("!IHBB", 6 << 28, len(body) + 4, 58, 255) + own + node6
    advertisement += b"\x88\0" + struct.pack("!H", checksum) + body
    return [
        target + source + b"\x81\0\0\0" * tags + payload
        for payload in (b"\x08\x06" + arp, b"\x86\xdd" + advertisement)
        for tags in range(3)
    ]


@pytest.mark.parametrize("instance", [OPEN, Instance()], ids=["default", "gateway"])
def test_no_container_takes_the_addresses_of_another_collection(on_node, instance):
    """ARP and neighbour advertisements, also in VLAN tags; the root collection is the control."""

    async def scenario(lab):
        network, places = await start(lab, instance, has_netfilter=False)
        gateway = str(network.gateway.ip)

        async def taken(sender, victim):
            """Return the victim's addresses that the node sends to the other one afterwards."""
            sender, victim = places[sender], places[victim]
            addresses = [victim.address, address6(victim)]
            for address in addresses:
                lab.ip(f"neigh replace {address} lladdr {victim.mac} dev gwbr nud stale")
            with lab.open_socket(sender, socket.SOCK_RAW, 0, socket.AF_PACKET) as opened:
                opened.bind(("eth0", 0))
                for frame in claims(sender, victim, gateway, gateway_mac(lab)):
                    opened.send(frame)
            # This is handled after the frames.
            async with lab.tcp_server(None, PORT, "node"):
                await lab.ask(sender, gateway, PORT)
            return [text for text in addresses if sender.mac in lab.ip(f"neigh show {text}")]

        async def control():
            return len(await taken("root1", "root2")) == 2

        await eventually(control)
        for pair in (("a1", "b"), ("a1", "root2"), ("root1", "b")):
            assert await taken(*pair) == [], pair

    on_node(scenario)


def test_rules_are_adopted_and_repaired_and_end_with_the_last_container(on_node, monkeypatch):
    """A node without collections has no table."""
    monkeypatch.setattr(node, "CHECK_SECONDS", 0.05)

    async def scenario(lab):
        async def has_rules():
            return "swarm_zones" in lab.sh("nft list tables bridge")

        first, places = await start(lab, OPEN, has_netfilter=False)
        await first.close()
        network = lab.network(instance=OPEN)
        confine(lab, network)
        await network.start(frozenset(place.container_id for place in places.values()))
        await assert_only_within(lab, places)

        lab.sh("nft delete table bridge swarm_zones")
        await eventually(has_rules)
        await assert_only_within(lab, places)

        for name in ("a1", "a2", "b"):
            assert await has_rules()
            await network.detach(places[name].container_id)
        assert not await has_rules()

    on_node(scenario)
