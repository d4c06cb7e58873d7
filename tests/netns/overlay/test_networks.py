"""Containers on overlay networks of several nodes, with real traffic."""

from __future__ import annotations

import asyncio
import collections
import contextlib
import socket
import threading
from pathlib import Path

import pytest
import structlog

from overlay.api import PublishedPort
from overlay.vxlan import segment
from proto.ids import NodeID
from proto.networking.networks import Endpoint, NetworkUpdate, OverlayPeer, Subnet
from tests.netns.overlay.conftest import Answer
from tests.netns.overlay.hosts import Cluster, eventually, offer, overlay, play, publish
from tests.netns.overlay.shell import sh

pytestmark = pytest.mark.netns

DUAL = (
    Subnet(cidr="10.0.9.0/24", gateway="10.0.9.1"),
    Subnet(cidr="fd00:9::/64", gateway="fd00:9::1"),
)


def test_containers_of_two_nodes_reach_each_other(tmp_path: Path) -> None:
    """By TCP, the server seeing the client's own address."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        client = await cluster.run(one, 10, cluster.add(overlay()))
        server = await cluster.run(two, 11, overlay())
        async with cluster.tcp_server(server, 80, "web"):
            answer = await cluster.ask(client, "10.0.1.11", 80)

        assert (answer.server, answer.client, answer.resent) == ("web", "10.0.1.10", 0)

    play(scenario, tmp_path)


def test_a_node_with_an_address_of_the_other_ip_version_harms_no_other(tmp_path: Path) -> None:
    """A worker may report any address for its data path; the others say so, and go on."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        network = cluster.add(overlay())
        client = await cluster.run(one, 10, network)
        server = await cluster.run(two, 11, network)
        await publish(cluster, (two, server))
        odd = OverlayPeer(node_id=NodeID("odd"), address="2001:db8::99", mesh_address="198.18.0.99")
        endpoint = Endpoint(
            id="odd", network_id=network.id, node_id=odd.node_id, addresses=("10.0.1.99",)
        )
        cluster.version += 1
        told = NetworkUpdate(version=cluster.version, peers=(odd,), endpoints=(endpoint,))
        with structlog.testing.capture_logs() as lines:
            for host in cluster.hosts:
                await host.do(host.networks.update(told))
        warned = [line["node_ids"] for line in lines if line["event"] == "nodes_not_reachable"]
        assert warned == [["odd"], ["odd"]]
        later = await cluster.run(two, 12, network)
        async with cluster.tcp_server(later, 80, "later"), cluster.tcp_server(server, 80, "web"):
            answer = await cluster.ask(client, "10.0.1.12", 80)
            from_outside = await cluster.ask(None, one.address, 8080)

        assert (answer.server, from_outside.server) == ("later", "web")

    play(scenario, tmp_path)


def test_a_container_leaves_a_network_whose_removal_takes_long(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its link into that goes at once, so that the next one can have the name."""
    is_free, demolish = threading.Event(), segment.demolish

    def late(descriptor: int) -> None:
        is_free.wait(30)
        demolish(descriptor)

    monkeypatch.setattr(segment, "demolish", late)

    async def scenario(cluster: Cluster) -> None:
        (host,) = cluster.hosts
        networks = cluster.add(overlay()), cluster.add(overlay(2))
        container = await cluster.run(host, 10, *networks)
        try:
            await host.do(host.networks.join(container, cluster.places(10, networks[0])))
            lines = sh("ip -brief link", container.netns_path).splitlines()
        finally:
            is_free.set()
        host.running[container.container_id] = container, frozenset({networks[0].id})
        names = sorted(line.split("@")[0].split()[0] for line in lines)
        assert names == ["eth0", "eth1", "lo"]

    play(scenario, tmp_path, hosts=1)


def test_dual_stack(tmp_path: Path) -> None:
    """An IPv6 address and an IPv6 virtual address lead across nodes, as those of IPv4 do."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        network = cluster.add(overlay(9, subnets=DUAL))
        offer(cluster, "10.0.9.2", "fd00:9::2", network=9)
        client = await cluster.run(one, 10, network)
        server = await cluster.run(two, 11, network, service="web")
        async with cluster.tcp_server(server, 80, "web", family=socket.AF_INET6):
            seen = [
                (await cluster.ask(client, address, 80)).client
                for address in ("10.0.9.11", "10.0.9.2", "fd00:9::b", "fd00:9::2")
            ]

        assert seen == ["::ffff:10.0.9.10", "::ffff:10.0.9.10", "fd00:9::a", "fd00:9::a"]

    play(scenario, tmp_path)


def test_container_on_two_networks_has_its_links_in_order(tmp_path: Path) -> None:
    """`eth0` and `eth1` lead into the networks, `eth2` out; each network works."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        both = [cluster.add(overlay(1)), cluster.add(overlay(2))]
        client = await cluster.run(one, 10, *both)
        server = await cluster.run(two, 11, *reversed(both))
        async with cluster.tcp_server(server, 80, "web"):
            answers = [await cluster.ask(client, f"10.0.{one}.11", 80) for one in (1, 2)]
        shown = sh("ip -br -4 addr", client.netns_path).splitlines()[1:]
        route = sh("ip route show default", client.netns_path)

        assert [answer.client for answer in answers] == ["10.0.1.10", "10.0.2.10"]
        assert sorted((line.split("@")[0], line.split()[2]) for line in shown) == [
            ("eth0", "10.0.1.10/24"),
            ("eth1", "10.0.2.10/24"),
            ("eth2", f"{client.address}/16"),
        ]
        assert route.split()[:5] == ["default", "via", "172.18.0.1", "dev", "eth2"]

    play(scenario, tmp_path)


def test_virtual_address_leads_to_every_backend(tmp_path: Path) -> None:
    """Connections from one of the backends are spread over all, itself included."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        network = cluster.add(overlay())
        offer(cluster, "10.0.1.2")
        first = await cluster.run(one, 10, network, service="web")
        second = await cluster.run(two, 11, network, service="web")
        async with (
            cluster.tcp_server(first, 80, "first"),
            cluster.tcp_server(second, 80, "second"),
            cluster.udp_server(first, 53, "first"),
            cluster.udp_server(second, 53, "second"),
        ):
            seen = {(await cluster.ask(first, "10.0.1.2", 80)).server for _ in range(40)}
            udp = {(await cluster.ask_udp(first, "10.0.1.2", 53)).server for _ in range(40)}

        assert seen == udp == {"first", "second"}

    play(scenario, tmp_path)


def test_service_with_affinity_gives_a_client_one_backend(tmp_path: Path) -> None:
    """Each client has its own, always the same."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        network = cluster.add(overlay())
        offer(cluster, "10.0.1.2", has_affinity=True)
        webs = [await cluster.run(two, 10 + number, network, service="web") for number in range(3)]
        clients = [await cluster.run(one, 20 + number, network) for number in range(4)]
        async with contextlib.AsyncExitStack() as stack:
            for number, web in enumerate(webs):
                await stack.enter_async_context(cluster.tcp_server(web, 80, f"web{number}"))
            seen = [
                {(await cluster.ask(client, "10.0.1.2", 80)).server for _ in range(10)}
                for client in clients
            ]

        assert [len(servers) for servers in seen] == [1, 1, 1, 1]
        assert len(set.union(*seen)) > 1

    play(scenario, tmp_path)


def test_service_without_backend_refuses_at_once(tmp_path: Path) -> None:
    """Instead of letting the client wait."""

    async def scenario(cluster: Cluster) -> None:
        offer(cluster, "10.0.1.2")
        client = await cluster.run(cluster.hosts[0], 10, cluster.add(overlay()))

        with pytest.raises(ConnectionRefusedError):
            await cluster.ask(client, "10.0.1.2", 80)

    play(scenario, tmp_path)


def test_backends_change_under_load_without_a_failed_connection(tmp_path: Path) -> None:
    """Backends come and go 60 times or more while clients connect: none fails or has to repeat."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        network = cluster.add(overlay())
        offer(cluster, "10.0.1.2")
        webs = [await cluster.run(two, 10 + number, network, service="web") for number in range(3)]
        client = await cluster.run(one, 20, network)
        endpoints = [cluster.endpoints[network.id, web.container_id] for web in webs]
        answers: list[Answer] = []
        is_over = asyncio.Event()

        async def ask() -> None:
            while not is_over.is_set():
                answers.append(await cluster.ask(client, "10.0.1.2", 80))

        async with contextlib.AsyncExitStack() as stack:
            for number, web in enumerate(webs):
                await stack.enter_async_context(cluster.tcp_server(web, 80, f"web{number}"))
            group = await stack.enter_async_context(asyncio.TaskGroup())
            for _ in range(4):
                group.create_task(ask())
            rounds = 0
            while rounds < 20 or len(answers) < 100:
                rounds += 1
                for serving in (1, 2, 3):
                    changed = tuple(
                        cluster.serving(endpoint, is_serving=number < serving)
                        for number, endpoint in enumerate(endpoints)
                    )
                    await cluster.tell(*changed)
            is_over.set()

        assert {answer.resent for answer in answers} == {0}

    play(scenario, tmp_path)


def test_clients_of_a_removed_backend_are_told(tmp_path: Path) -> None:
    """A TCP client gets a reset, a UDP client that goes on sending another backend."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        network = cluster.add(overlay())
        offer(cluster, "10.0.1.2")
        first = await cluster.run(two, 10, network, service="web")
        client = await cluster.run(one, 20, network)
        async with (
            cluster.tcp_server(first, 80, "a"),
            cluster.udp_server(first, 53, "a"),
            cluster.connection(client, "10.0.1.2", 80) as (reader, writer),
        ):
            assert (await reader.readline()).split()[0] == b"a"
            before = await cluster.ask_udp(client, "10.0.1.2", 53, source_port=5000)
            second = await cluster.run(two, 11, network, service="web")
            async with cluster.udp_server(second, 53, "b"):
                await cluster.stop(two, first)

                async def is_reset() -> bool:
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(0.1):
                            writer.write(b"?\n")
                            return await reader.read() == b""
                    return False

                with pytest.raises(ConnectionResetError):
                    await eventually(is_reset)
                after = await cluster.ask_udp(client, "10.0.1.2", 53, source_port=5000)

        assert (before.server, after.server) == ("a", "b")

    play(scenario, tmp_path)


def test_an_address_moves_to_the_node_of_its_client(tmp_path: Path) -> None:
    """The client knows its MAC address already, so the new container has not sent a frame."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        network = cluster.add(overlay())
        client = await cluster.run(one, 10, network)
        answers = []
        for host in (two, one, two):
            server = await cluster.run(host, 11, network)
            async with cluster.tcp_server(server, 80, host.id):
                answers.append(await cluster.ask(client, "10.0.1.11", 80))
            await cluster.stop(host, server)

        assert [(answer.server, answer.resent) for answer in answers] == [
            (host.id, 0) for host in (two, one, two)
        ]

    play(scenario, tmp_path)


def test_network_goes_with_its_last_container_and_comes_again(tmp_path: Path) -> None:
    """Fifty times under the same name and VXLAN identifier; nothing is left over."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        network = cluster.add(overlay())
        server = await cluster.run(two, 11, network)
        seen: collections.Counter[str] = collections.Counter()
        async with cluster.tcp_server(server, 80, "web"):
            for _ in range(50):
                client = await cluster.run(one, 10, network)
                seen[(await cluster.ask(client, "10.0.1.11", 80)).server] += 1
                assert one.namespaces() == ["1-001network"]
                await cluster.stop(one, client)
                assert one.namespaces() == []

        assert seen == {"web": 50}
        assert "vx" not in one.sh("ip link")

    play(scenario, tmp_path)


def test_container_on_internal_networks_has_no_way_out(tmp_path: Path) -> None:
    """It begins nothing, not even with a route of its own, and its published port works."""

    async def scenario(cluster: Cluster) -> None:
        one = cluster.hosts[0]
        closed = await cluster.run(one, 10, cluster.add(overlay(1, is_internal=True)))
        port = PublishedPort(
            published_port=8080, protocol="tcp", target_port=80, backends=(closed.address,)
        )
        await one.do(one.bridge.publish((port,)))
        async with (
            cluster.tcp_server(closed, 80, "closed"),
            cluster.tcp_server(None, 81, "world"),
            cluster.tcp_server(one.namespace, 81, "node"),
        ):
            published = await cluster.ask(None, one.address, 8080)
            with pytest.raises(OSError, match="unreachable"):
                await cluster.ask(closed, "192.0.2.254", 81)
            sh("ip route add default via 172.18.0.1", closed.netns_path)
            for address in ("192.0.2.254", one.address, "172.18.0.1"):
                with pytest.raises(TimeoutError):
                    async with asyncio.timeout(0.3):
                        await cluster.ask(closed, address, 81)
            # Programs may write any source into their packets.
            sh("ip address add 172.18.0.200/16 dev eth1", closed.netns_path)
            forged = "ip route replace default via 172.18.0.1 src 172.18.0.200"
            sh(forged, closed.netns_path)
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.5):
                    await cluster.ask(closed, "192.0.2.254", 81)

        assert (published.server, published.client) == ("closed", "172.18.0.1")

    play(scenario, tmp_path)
