"""What goes wrong on real nodes: things deleted, in the way, restarted, moved, out of date.

After each scenario `play` compares every node's kernel with what the managers said.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
from collections.abc import Iterator
from pathlib import Path

import pytest

from overlay.api import Attachment, PublishedPort
from overlay.gwbridge.links import CHECK_SECONDS
from overlay.kernel import netns
from overlay.kernel.conntrack import NETLINK_NETFILTER
from overlay.kernel.netlink import NetlinkSocket
from overlay.kernel.rtnetlink import NLM_F_CREATE, NLM_F_EXCL, Message, attribute, nested
from proto.errors import ConflictError, UnavailableError
from tests.netns.overlay.conftest import in_thread
from tests.netns.overlay.hosts import Cluster, Host, eventually, offer, overlay, play
from tests.netns.overlay.shell import sh
from tests.support.repetitions import choose_cases

pytestmark = pytest.mark.netns

OUTSIDE = "192.0.2.254"
# What is broken drops packets: an attempt is given up, and another is made.
_ATTEMPT_SECONDS_MAX = 3.0


def test_restarted_daemon_drops_no_packet(tmp_path: Path) -> None:
    """Datagrams go on being answered while another daemon adopts the networks, connections too."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        network = cluster.add(overlay())
        offer(cluster, "10.0.1.2")
        server = await cluster.run(two, 11, network, service="web")
        client = await cluster.run(one, 10, network)
        gone = await cluster.run(one, 12, cluster.add(overlay(2)), network)
        answered = 0
        is_over = asyncio.Event()
        async with (
            cluster.tcp_server(server, 80, "web"),
            cluster.udp_server(server, 53, "web"),
            cluster.connection(client, "10.0.1.2", 80) as (reader, writer),
            asyncio.TaskGroup() as group,
        ):
            await reader.readline()

            async def ask() -> None:
                nonlocal answered
                while not is_over.is_set():
                    await cluster.ask_udp(client, "10.0.1.2", 53)
                    answered += 1

            group.create_task(ask())
            await one.restart(without=gone)
            fresh = await cluster.ask(client, "10.0.1.2", 80)
            await cluster.tell()
            writer.write(b"still here\n")
            echoed = await reader.readline()
            while answered <= 10:  # noqa: ASYNC110 -- a lost one is never answered
                await asyncio.sleep(0.01)
            is_over.set()

        assert (fresh.server, fresh.client) == ("web", "10.0.1.10")
        assert echoed == b"still here\n"
        assert one.namespaces() == ["1-001network"]
        assert "sw" + gone.container_id[:12] not in sh("ip link", one.run / "1-001network")

    play(scenario, tmp_path)


async def _answers(cluster: Cluster, client: Attachment, server: Attachment) -> bool:
    try:
        async with cluster.tcp_server(server, 80, "web"), asyncio.timeout(_ATTEMPT_SECONDS_MAX):
            return (await cluster.ask(client, "10.0.1.2", 80)).server == "web"
    except OSError, TimeoutError:
        return False


def test_tunnels_that_fail_hold_no_other_network_up(tmp_path: Path) -> None:
    """Of a new node and its container a client learns at once, on a network in the clear."""

    async def scenario(cluster: Cluster) -> None:
        one, _, new = cluster.hosts
        cluster.members.remove(new)
        clear, closed = cluster.add(overlay()), cluster.add(overlay(2))
        offer(cluster, "10.0.1.2")
        client = await cluster.run(one, 10, clear)
        await cluster.run(one, 12, closed)

        cluster.add(overlay(2, is_encrypted=True))
        cluster.members.append(new)
        cluster.know(new, 11, clear, service="web")
        with pytest.raises(UnavailableError, match="does not support encrypted networks"):
            await cluster.tell()
        server = await cluster.start(new, 11, clear)
        assert await _answers(cluster, client, server)

        cluster.add(closed)
        await cluster.tell()

    play(scenario, tmp_path, hosts=3)


OVERLAY_FAULTS = {
    "rules of a container": ("client", "nft flush ruleset"),
    "a container's link": ("client", "ip link delete eth0"),
    "all links of a container": ("client", "ip link delete eth0; ip link delete eth1"),
    "an entry": ("network", "bridge fdb del 02:42:0a:00:01:0b dev vx4097 self"),
    "the VXLAN device": ("network", "ip link delete vx4097"),
    "the bridge": ("network", "ip link delete br0"),
    "the network's namespace": ("host", "umount -l {network}; rm {network}"),
    "everything at once": (
        "host",
        (
            "nft flush ruleset; umount -l {network}; rm {network}; ip link delete gwbr; "
            "nsenter --net={client} nft flush ruleset"
        ),
    ),
}


def test_a_wait_puts_no_repair_off(tmp_path: Path) -> None:
    """Only the work of a check counts for the pause after it, which was 25 times this wait."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        network = cluster.add(overlay())
        offer(cluster, "10.0.1.2")
        server = await cluster.run(two, 11, network, service="web")
        client = await cluster.run(one, 10, network)

        async def hold() -> None:
            async with one.networks._lock:
                await asyncio.sleep(2 * CHECK_SECONDS)

        await one.do(hold())
        # The check that has waited ends before this.
        await asyncio.sleep(0.5)
        sh(f"nsenter --net={client.netns_path} nft flush ruleset")
        await eventually(lambda: _answers(cluster, client, server))

    play(scenario, tmp_path)


@pytest.mark.parametrize("fault", sorted(OVERLAY_FAULTS))
def test_overlay_comes_back(tmp_path: Path, fault: str) -> None:
    """By itself, whatever somebody deleted of it."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        network = cluster.add(overlay())
        offer(cluster, "10.0.1.2")
        server = await cluster.run(two, 11, network, service="web")
        client = await cluster.run(one, 10, network)
        assert await _answers(cluster, client, server)
        where, command = OVERLAY_FAULTS[fault]
        places = {
            "client": Path(client.netns_path),
            "network": one.run / "1-001network",
            "host": one.namespace,
        }
        sh(command.format(**places), places[where])

        async def fails() -> bool:
            if not await _answers(cluster, client, server):
                return True
            # It was mended before anybody could see it: a part of it may be gone no more.
            sh(f"set +e; {command.format(**places)}; true", places[where])
            return False

        await eventually(fails)
        await eventually(lambda: _answers(cluster, client, server))

    play(scenario, tmp_path)


BRIDGE_FAULTS = {
    "rules": "nft flush ruleset",
    "our table": "nft delete table ip swarm",
    "the bridge": "ip link delete gwbr",
    "its address": "ip addr flush dev gwbr",
    "a container's link": "ip link delete sw{container}",
    "a port": "ip link set sw{container} nomaster",
}


@pytest.mark.parametrize("fault", sorted(BRIDGE_FAULTS))
def test_bridge_comes_back(tmp_path: Path, fault: str) -> None:
    """A published port answers again by itself, and its container reaches the world."""

    async def scenario(cluster: Cluster) -> None:
        one = cluster.hosts[0]
        web = await cluster.run(one, 10, cluster.add(overlay()))
        port = PublishedPort(
            published_port=8080, protocol="tcp", target_port=80, backends=(web.address,)
        )
        await one.do(one.bridge.publish((port,)))

        async def works() -> bool:
            with contextlib.suppress(OSError, TimeoutError):
                async with asyncio.timeout(_ATTEMPT_SECONDS_MAX):
                    inward = await cluster.ask(None, one.address, 8080)
                    outward = await cluster.ask(web, OUTSIDE, 81)
                return (inward.client, outward.client) == (OUTSIDE, one.address)
            return False

        async with cluster.tcp_server(web, 80, "web"), cluster.tcp_server(None, 81, "world"):
            assert await works()
            command = BRIDGE_FAULTS[fault].format(container=web.container_id[:12])
            one.sh(command)
            while await works():  # It was mended before anybody could see it.
                one.sh(f"set +e; {command}; true")
            await eventually(works)

    play(scenario, tmp_path)


@pytest.mark.repeated
def test_many_networks(tmp_path: Path) -> None:
    """A container on each of many networks; each reaches the other node, and all go at once."""
    count = choose_cases(100, 250)
    asked = (1, count // 2, count)

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        networks = [cluster.add(overlay(number)) for number in range(1, count + 1)]
        server = await cluster.run(two, 252, *(networks[number - 1] for number in asked))
        for number, network in enumerate(networks, 2):
            cluster.know(one, number, network)
        await cluster.tell()
        clients = [await cluster.start(one, n, network) for n, network in enumerate(networks, 2)]
        async with cluster.tcp_server(server, 80, "web"):
            seen = [
                (await cluster.ask(clients[number - 1], f"10.0.{number}.252", 80)).server
                for number in asked
            ]
        assert (seen, len(one.namespaces())) == (["web"] * 3, count)
        await asyncio.gather(*(one.leave(client) for client in clients))

        assert one.namespaces() == []

    play(scenario, tmp_path)


def test_foreign_device_with_the_identifier_is_named(tmp_path: Path) -> None:
    """The container is refused with the remedy, others go on, and once it is gone all is well."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        network, other = cluster.add(overlay(1)), cluster.add(overlay(2))
        one.sh("ip link add old type vxlan id 4097 dstport 4789 local 192.0.2.1")
        server = await cluster.run(two, 11, network, other)
        client = await cluster.run(one, 10, other)
        with pytest.raises(ConflictError, match=r'identifier 4097 is in use .*"ip -d link'):
            await cluster.run(one, 12, network)
        async with cluster.tcp_server(server, 80, "web"):
            await cluster.ask(client, "10.0.2.11", 80)
            one.sh("ip link delete old")
            late = await cluster.run(one, 12, network)
            answer = await cluster.ask(late, "10.0.1.11", 80)

        assert answer.client == "10.0.1.12"

    play(scenario, tmp_path)


def test_another_program_on_the_port_is_named(tmp_path: Path) -> None:
    """The container is refused with the remedy; nothing of it remains."""

    async def scenario(cluster: Cluster) -> None:
        one = cluster.hosts[0]
        async with cluster.udp_server(one.namespace, 4789, "other"):
            with pytest.raises(ConflictError, match="another program on this node uses UDP port"):
                await cluster.run(one, 10, cluster.add(overlay()))

        assert one.namespaces() == []

    play(scenario, tmp_path)


def test_node_changes_its_address(tmp_path: Path) -> None:
    """Containers of both nodes go on reaching each other."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        network = cluster.add(overlay())
        client = await cluster.run(one, 10, network)
        server = await cluster.run(two, 11, network)
        two.sh("ip addr del 192.0.2.2/24 dev up0; ip addr add 192.0.2.77/24 dev up0")
        two.address = "192.0.2.77"
        await cluster.tell()
        async with cluster.tcp_server(server, 80, "web"), cluster.tcp_server(client, 80, "back"):
            seen = [
                (await cluster.ask(client, "10.0.1.11", 80)).server,
                (await cluster.ask(server, "10.0.1.10", 80)).server,
            ]

        assert seen == ["web", "back"]

    play(scenario, tmp_path)


@pytest.mark.parametrize("mtu", [1400, 9000])
def test_packets_are_as_large_as_the_underlay_takes(tmp_path: Path, mtu: int) -> None:
    """Links have its MTU less 50, and a megabyte arrives."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        for host in cluster.hosts:
            host.sh(f"ip link set up0 mtu {mtu}")
            sh(f"ip link set h{host.number} mtu {mtu}", cluster.switch)
        network = cluster.add(overlay())
        client = await cluster.run(one, 10, network)
        server = await cluster.run(two, 11, network)
        line = b"x" * 1_000_000 + b"\n"
        async with (
            cluster.tcp_server(server, 80, "web"),
            cluster.connection(client, "10.0.1.11", 80) as (reader, writer),
        ):
            await reader.readline()
            writer.write(line)
            echoed = await reader.readline()

        assert echoed == line
        assert f"mtu {mtu - 50} " in sh("ip link show eth0", client.netns_path)

    play(scenario, tmp_path)


def test_packets_fit_the_node_that_takes_the_smallest(tmp_path: Path) -> None:
    """Whoever sends larger datagrams to it would lose them, also when its link has changed."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        network = cluster.add(overlay())
        client = await cluster.run(one, 10, network)
        server = await cluster.run(two, 11, network)
        for mtu in (1400, 1500):
            two.sh(f"ip link set up0 mtu {mtu}")
            one.mtu, two.mtu = 1500, mtu
            await cluster.tell()
            for container in (client, server):
                assert f"mtu {mtu - 50} " in sh("ip link show eth0", container.netns_path)

    play(scenario, tmp_path)


def test_two_clusters_on_one_underlay(tmp_path: Path) -> None:
    """With the same identifiers and port: nothing arrives of a node that is no member."""

    async def scenario(cluster: Cluster) -> None:
        one, two, other = cluster.hosts
        cluster.members = [other, two]  # as the other cluster believes
        network = cluster.add(overlay())
        cluster.know(two, 11, network)
        await other.do(other.networks.update(cluster.state()))
        cluster.members = [one, two]
        server = await cluster.run(two, 11, network)
        client = await cluster.run(one, 10, network)
        stranger = await cluster.start(other, 12, network)
        ear = cluster.open_socket(server, socket.SOCK_DGRAM)
        ear.bind(("", 53))
        with ear:
            for where, text in ((stranger, b"stranger"), (client, b"client")):
                with cluster.open_socket(where, socket.SOCK_DGRAM) as mouth:
                    mouth.sendto(text, ("10.0.1.11", 53))
            async with asyncio.timeout(120):
                heard = await asyncio.get_running_loop().sock_recv(ear, 100)

        assert heard == b"client"

    play(scenario, tmp_path, hosts=3)


def test_backend_leaves_gracefully(tmp_path: Path) -> None:
    """New connections go elsewhere at once; one that is open goes on until the container ends."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        network = cluster.add(overlay())
        offer(cluster, "10.0.1.2")
        old = await cluster.run(two, 10, network, service="web")
        client = await cluster.run(one, 20, network)
        async with (
            cluster.tcp_server(old, 80, "old"),
            cluster.connection(client, "10.0.1.2", 80) as (reader, writer),
        ):
            await reader.readline()
            new = await cluster.run(two, 11, network, service="web")
            async with cluster.tcp_server(new, 80, "new"):
                leaving = cluster.endpoints[network.id, old.container_id]
                await cluster.tell(cluster.serving(leaving, is_serving=False))
                seen = {(await cluster.ask(client, "10.0.1.2", 80)).server for _ in range(20)}
                writer.write(b"still here\n")
                echoed = await reader.readline()
                await cluster.stop(two, old)
                seen |= {(await cluster.ask(client, "10.0.1.2", 80)).server for _ in range(20)}

        assert (seen, echoed) == ({"new"}, b"still here\n")

    play(scenario, tmp_path)


def test_an_attempt_to_reach_a_dead_node_ends_elsewhere(tmp_path: Path) -> None:
    """A client that is connecting while the node dies is answered by another task."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        network = cluster.add(overlay())
        offer(cluster, "10.0.1.2")
        dead = await cluster.run(two, 10, network, service="web")
        client = await cluster.run(one, 20, network)
        sh(f"ip link set h{two.number} nomaster", cluster.switch)
        asking = asyncio.create_task(cluster.ask(client, "10.0.1.2", 80))
        await asyncio.sleep(0.2)
        assert not asking.done()
        new = await cluster.run(one, 11, network, service="web")
        async with cluster.tcp_server(new, 80, "new"):
            gone = cluster.endpoints[network.id, dead.container_id]
            cluster.endpoints[network.id, dead.container_id] = cluster.serving(
                gone, is_serving=False
            )
            cluster.down.append(two)
            await cluster.tell()
            assert (await asking).server == "new"
        sh(f"ip link set h{two.number} master sw0", cluster.switch)

    play(scenario, tmp_path)


def test_node_that_comes_back_forgets_what_is_gone(tmp_path: Path) -> None:
    """It missed a container that ended and one that took its address over, on another node."""

    async def scenario(cluster: Cluster) -> None:
        one, two, three = cluster.hosts
        network = cluster.add(overlay())
        offer(cluster, "10.0.1.2")
        client = await cluster.run(one, 10, network)
        former = await cluster.run(two, 11, network, service="web")
        cluster.members = [two, three]
        await cluster.stop(two, former)
        present = await cluster.run(three, 11, network, service="web")
        cluster.members = cluster.hosts
        await cluster.tell()
        async with cluster.tcp_server(present, 80, "web"):
            answers = [await cluster.ask(client, f"10.0.1.{number}", 80) for number in (2, 11)]

        assert [answer.server for answer in answers] == ["web", "web"]

    play(scenario, tmp_path, hosts=3)


def fill_connection_table(host: Host) -> None:
    """Have the node's kernel track as many connections as it can, none of which it may forget."""

    def tuple_of(kind: int, ports: tuple[int, int], *addresses: bytes) -> bytes:
        source, destination = (struct.pack("!H", port) for port in ports)
        protocol = attribute(1, b"\x11") + attribute(2, source) + attribute(3, destination)
        places = attribute(1, addresses[0]) + attribute(2, addresses[1])
        return nested(kind, nested(1, places), nested(2, protocol))

    def entries() -> Iterator[Message]:
        count = int(Path("/proc/sys/net/netfilter/nf_conntrack_max").read_text()) + 1
        there = socket.inet_aton("203.0.113.1")
        # Seen in both directions and confirmed; kept for an hour.
        state = attribute(3, struct.pack("!I", 2 | 4 | 8)) + attribute(7, struct.pack("!I", 3600))
        for number in range(count):
            here, port = struct.pack("!I", (10 << 24) + (number >> 15)), 1 + (number & 0x7FFF)
            tuples = tuple_of(1, (port, 9), here, there) + tuple_of(2, (9, port), there, here)
            body = struct.pack("=BBH", socket.AF_INET, 0, 0) + tuples + state
            yield Message(1 << 8, NLM_F_CREATE | NLM_F_EXCL, body)

    def fill() -> None:
        netns.enter_namespace(host.namespace)
        with NetlinkSocket(NETLINK_NETFILTER) as netfilter:
            netfilter.attempt(list(entries()))

    in_thread(fill)


def test_full_connection_table(tmp_path: Path) -> None:
    """A node that can track no more connections still carries those between containers."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        network = cluster.add(overlay())
        offer(cluster, "10.0.1.2")
        server = await cluster.run(two, 11, network, service="web")
        client = await cluster.run(one, 10, network)
        async with cluster.tcp_server(server, 80, "web"), cluster.tcp_server(None, 81, "world"):
            await asyncio.to_thread(fill_connection_table, one)
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.5):
                    await cluster.ask(client, "192.0.2.254", 81)
            answers = [await cluster.ask(client, "10.0.1.2", 80) for _ in range(20)]

        assert {answer.server for answer in answers} == {"web"}

    play(scenario, tmp_path)
