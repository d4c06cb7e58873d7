"""Published ports serve unusual clients, and never cut off a program of the node."""

import asyncio
import contextlib
import socket

import pytest

from overlay.gwbridge.links import HALF_CLOSED_SECONDS
from overlay.macvlan.arp import Claim
from proto.networking.networks import Subnet
from tests.netns.overlay.hosts import eventually, offer, overlay, play, publish, visit
from tests.netns.overlay.shell import sh

pytestmark = pytest.mark.netns

OUTSIDE = "192.0.2.254"
GATEWAY = "172.18.0.1"


async def ask_from(cluster, source, address, kind):
    """Return whom the server sees when a client with this address asks port 8080."""
    loop = asyncio.get_running_loop()
    with cluster.open_socket(None, kind) as client:
        client.bind((source, 0))
        async with asyncio.timeout(30):
            await loop.sock_connect(client, (address, 8080))
            if kind == socket.SOCK_DGRAM:
                await loop.sock_sendall(client, b"?")
            return (await loop.sock_recv(client, 100)).decode().split()[1]


async def until(answer, server):
    """Wait until this server answers."""

    async def is_so():
        with contextlib.suppress(OSError):
            async with asyncio.timeout(1):  # then another attempt is made
                return (await answer()).server == server
        return False

    await eventually(is_so)


@pytest.mark.parametrize("protocol", ["tcp", "udp"])
def test_clients_inside_the_ranges_of_overlays_and_bridges(tmp_path, protocol):
    """They keep their address where replies can be routed back to it."""

    async def scenario(cluster):
        one, two = cluster.hosts
        web = await cluster.run(two, 10, cluster.add(overlay()))
        await publish(cluster, (two, web), protocol=protocol)

        async def knows_the_mesh():
            return "198.18.0.0/15" in await asyncio.to_thread(one.sh, "nft list table ip swarm")

        await eventually(knows_the_mesh)
        is_tcp = protocol == "tcp"
        kind = socket.SOCK_STREAM if is_tcp else socket.SOCK_DGRAM
        expected = {
            "10.0.200.77": "10.0.200.77",
            "10.0.1.77": "10.0.1.77" if is_tcp else GATEWAY,
            "10.0.1.10": GATEWAY,  # the task's own address
            "172.18.0.77": GATEWAY,
            web.address: GATEWAY,
        }
        async with (cluster.tcp_server if is_tcp else cluster.udp_server)(web, 80, "web"):
            for source, seen in expected.items():
                sh(f"ip addr add {source}/32 dev sw0")
                assert await ask_from(cluster, source, two.address, kind) == seen
                through = await ask_from(cluster, source, one.address, kind)
                assert through == (one.mesh_address if source.startswith("172.") else seen)
            sh("ip addr add 198.18.7.7/32 dev sw0")
            assert await ask_from(cluster, "198.18.7.7", one.address, kind) == "198.18.7.7"

    play(scenario, tmp_path)


def test_udp_flows_that_began_before_the_port_was_published(tmp_path):
    """By IPv4 and IPv6, through a node with a task and one without."""

    async def scenario(cluster):
        one, two = cluster.hosts
        web = await two.do(two.bridge.attach(cluster.container(1)))
        loop = asyncio.get_running_loop()
        with (
            cluster.open_socket(web, socket.SOCK_DGRAM, 0, socket.AF_INET6) as server,
            cluster.open_socket(None, socket.SOCK_DGRAM, 0, socket.AF_INET6) as client,
        ):
            server.bind(("::", 80))
            nodes = [a for host in (one, two) for a in (f"::ffff:{host.address}", host.address6)]
            for node in nodes:
                client.sendto(b"early", (node, 8080))

            async def are_tracked():
                flows = [h.sh("cat /proc/net/nf_conntrack") for h in cluster.hosts]
                return all(text.count("dport=8080") == 2 for text in flows)

            await eventually(are_tracked)
            await publish(cluster, (two, web), protocol="udp")
            for node in nodes:
                client.sendto(node.encode(), (node, 8080))
                assert await asyncio.wait_for(loop.sock_recv(server, 100), 30) == node.encode()

    play(scenario, tmp_path)


def test_mtu_of_1280_and_half_closed_connections(tmp_path):
    """Large packets pass the mesh and an overlay by both IP versions; tracking lasts an hour."""

    async def scenario(cluster):
        one, two = cluster.hosts
        for host in cluster.hosts:
            host.sh("ip link set up0 mtu 1280")
            host.mtu = 1280
        sh("ip link set sw0 mtu 1280")
        subnets = (Subnet("10.0.1.0/24", "10.0.1.1"), Subnet("fd00:1::/64", "fd00:1::1"))
        network = cluster.add(overlay(subnets=subnets))
        client, web = await cluster.run(one, 10, network), await cluster.run(two, 11, network)
        await publish(cluster, (two, web))
        line = b"x" * 50_000 + b"\n"
        async with cluster.tcp_server(web, 80, "web", family=socket.AF_INET6):
            for where, address, port in (
                (None, one.address, 8080),
                (None, one.address6, 8080),
                (client, "10.0.1.11", 80),
                (client, "fd00:1::b", 80),
            ):
                async with cluster.connection(where, address, port) as (reader, writer):
                    writer.write(line)
                    async with asyncio.timeout(30):
                        await reader.readline()
                        assert await reader.readline() == line
        setting = "cat /proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait"
        assert int(one.sh(setting)) == HALF_CLOSED_SECONDS
        assert int(sh(f"nsenter --net={client.netns_path} {setting}")) == HALF_CLOSED_SECONDS

    play(scenario, tmp_path)


@pytest.mark.capability("programs keep their ports")
def test_program_of_the_node_keeps_its_port_for_as_long_as_it_listens(tmp_path):
    """Started before or after the service, at all addresses or at one."""

    async def scenario(cluster):
        one, two = cluster.hosts
        web = await two.do(two.bridge.attach(cluster.container(1)))

        def asking(where, address):
            return lambda: cluster.ask(where, address, 8080)

        async with cluster.tcp_server(web, 80, "web", family=socket.AF_INET6):
            async with cluster.tcp_server(two.namespace, 8080, "program"):
                await publish(cluster, (two, web))
                assert (await asking(None, two.address)()).server == "program"
                assert (await asking(two.namespace, "127.0.0.1")()).server == "program"
                # It has only IPv4, and only on its node.
                assert (await asking(None, two.address6)()).server == "web"
                assert (await asking(None, one.address)()).server == "web"
            await until(asking(None, two.address), "web")

            async with cluster.tcp_server(one.namespace, 8080, "later", family=socket.AF_INET6):
                await until(asking(None, one.address6), "later")
                assert (await asking(one.namespace, "::1")()).server == "later"
            await until(asking(None, one.address6), "web")

            with cluster.open_socket(one.namespace, socket.SOCK_STREAM) as local:
                local.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                local.bind(("127.0.0.1", 8080))
                local.listen()

                async def is_kept():
                    return "127.0.0.1 tcp dport" in await asyncio.to_thread(
                        one.sh, "nft list ruleset"
                    )

                await eventually(is_kept)
                async with cluster.connection(one.namespace, "127.0.0.1", 8080):
                    accepting = asyncio.get_running_loop().sock_accept(local)
                    (await asyncio.wait_for(accepting, 30))[0].close()
                assert (await asking(None, one.address)()).server == "web"

    play(scenario, tmp_path)


def test_udp_flow_moves_between_a_program_and_the_service(tmp_path):
    """Although its client keeps the same port."""

    async def scenario(cluster):
        one, two = cluster.hosts
        web = await two.do(two.bridge.attach(cluster.container(1)))

        def ask():
            return cluster.ask_udp(None, one.address, 8080, source_port=4000)

        async with cluster.udp_server(web, 80, "web"):
            await publish(cluster, (two, web), protocol="udp")
            assert (await ask()).server == "web"
            async with cluster.udp_server(one.namespace, 8080, "program"):
                await until(ask, "program")
            await until(ask, "web")

    play(scenario, tmp_path)


def test_ipv6_client_of_a_program_that_listens_on_ipv4_only(tmp_path, monkeypatch):
    """It is relayed, but only until the program listens on IPv6 too."""
    # On a busy machine the relay's attempt over IPv6 would time out, and succeed a request later.
    monkeypatch.setattr("overlay.ports.ipv4_only._IPV6_SECONDS_MAX", 5.0)

    async def scenario(cluster):
        one, two = cluster.hosts
        web = await two.do(two.bridge.attach(cluster.container(1)))
        await publish(cluster, (two, web))
        async with cluster.tcp_server(web, 80, "four"):
            for host in (one, two):
                assert (await cluster.ask(None, host.address6, 8080))[:2] == ("four", GATEWAY)
            assert (await cluster.ask(two.namespace, two.address6, 8080)).server == "four"
        async with cluster.tcp_server(web, 80, "six", family=socket.AF_INET6):
            assert (await cluster.ask(None, two.address6, 8080)).server == "six"
            assert (await cluster.ask(None, two.address6, 8080)).client == "2001:db8::fe"

    play(scenario, tmp_path)


def test_running_containers_reach_a_subnet_that_their_network_gains(tmp_path):
    """On the same node and on others, directly and by a VIP."""

    async def scenario(cluster):
        one, two = cluster.hosts
        first, second = overlay().subnets[0], Subnet("10.0.9.0/24", "10.0.9.1")
        old = await cluster.run(one, 10, cluster.add(overlay()), service="web")
        cluster.add(overlay(subnets=(first, second)))
        offer(cluster, "10.0.9.2")
        new = [
            await cluster.run(host, 20 + host.number, overlay(subnets=(second,)))
            for host in (one, two)
        ]
        async with contextlib.AsyncExitStack() as stack:
            for number, container in enumerate((old, *new)):
                await stack.enter_async_context(cluster.tcp_server(container, 80, str(number)))
            assert (await cluster.ask(old, "10.0.9.21", 80))[:2] == ("1", "10.0.1.10")
            assert (await cluster.ask(old, "10.0.9.22", 80))[:2] == ("2", "10.0.1.10")
            assert (await cluster.ask(new[1], "10.0.1.10", 80))[:2] == ("0", "10.0.9.22")
            for client in (old, *new):
                assert (await cluster.ask(client, "10.0.9.2", 80)).server == "0"

    visit(scenario, tmp_path)


def test_only_one_node_gets_an_address_that_several_want(tmp_path):
    """The winner answers for it from then on."""

    async def scenario(cluster):
        async def release(claim):
            claim.release()

        claims = [(host, Claim("up0", ["192.0.2.77"])) for host in cluster.hosts]
        lost = await asyncio.gather(*(host.do(claim.probe()) for host, claim in claims))
        assert sorted(map(len, lost)) == [0, 1, 1]
        loser = next(host for (host, _), found in zip(claims, lost, strict=True) if found)
        assert await loser.do(Claim("up0", ["192.0.2.77"]).probe()) == {"192.0.2.77"}
        assert await loser.do(Claim("up0", [OUTSIDE]).probe()) == {OUTSIDE}
        for host, claim in claims:
            await host.do(release(claim))

    visit(scenario, tmp_path, hosts=3)


def test_late_udp_reply_does_not_block_a_flow_that_returns_to_the_service(tmp_path):
    """It arrives when a program has the port, so the node has forgotten its flow."""

    async def scenario(cluster):
        one, two = cluster.hosts
        web = await two.do(two.bridge.attach(cluster.container(1)))

        def ask():
            return cluster.ask_udp(None, one.address, 8080, source_port=4000)

        async with cluster.udp_server(web, 80, "web"):
            await publish(cluster, (two, web), protocol="udp")
            client = (await ask()).client
        async with cluster.udp_server(one.namespace, 8080, "program"):
            await until(ask, "program")
            with cluster.open_socket(web, socket.SOCK_DGRAM) as late:
                late.bind(("0.0.0.0", 80))
                late.sendto(b"late", (client, 4000))
        async with cluster.udp_server(web, 80, "web"):
            await until(ask, "web")

    play(scenario, tmp_path)
