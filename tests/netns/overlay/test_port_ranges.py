"""Ranges of published ports, on a node's bridge and in the mesh, with real traffic."""

import asyncio
import socket
from pathlib import Path

import pytest

from overlay.api import PublishedPort
from overlay.instance import Instance, is_own_table
from overlay.node import BridgeNetwork
from proto.errors import ConflictError
from proto.networking.networks import MeshPort
from tests.netns.overlay.hosts import eventually, visit

pytestmark = pytest.mark.netns

OUTSIDE = "192.0.2.254"


def span(backend, first, count, target, *, step=1, protocol="tcp", address=""):
    """Return consecutive ports that lead to a container."""
    return tuple(
        PublishedPort(
            published_port=first + i,
            protocol=protocol,
            target_port=target + i * step,
            backends=(backend.address,),
            address=address,
        )
        for i in range(count)
    )


def descriptors():
    """Count the open files of this process."""
    return len(list(Path("/proc/self/fd").iterdir()))


@pytest.mark.capability("port ranges")
def test_ranges_answer_on_every_node_without_a_rule_or_socket_for_each_port(tmp_path):
    """Also shifted ones, by IPv6 and UDP, after a restart, and after the rules were flushed."""

    async def scenario(cluster):
        one, two = cluster.hosts
        web = await two.do(two.bridge.attach(cluster.container(1)))
        ports = (
            *span(web, 10_000, 10_000, 10_000),
            *span(web, 20_001, 10_000, 10_000),
            *span(web, 31_000, 100, 19_999, step=0),
            *span(web, 10_000, 10_000, 10_000, protocol="udp"),
        )
        before = descriptors()
        await two.do(two.bridge.publish(ports))
        for first, count, protocol in (
            (10_000, 10_000, "tcp"),
            (20_001, 10_000, "tcp"),
            (31_000, 100, "tcp"),
            (10_000, 10_000, "udp"),
        ):
            cluster.ports[first, protocol] = MeshPort(
                published_port=first,
                protocol=protocol,
                target_port=first,
                service_id="web",
                weights=((two.id, 1),),
                count=count,
            )
        await cluster.tell()
        assert descriptors() - before < 100
        tables = [line.split()[-1] for line in two.sh("nft list tables").splitlines()]
        assert all(map(is_own_table, tables))
        assert len(one.sh("nft list ruleset").splitlines()) < 600

        async def assert_served():
            for host in cluster.hosts:
                for number in (19_999, 30_000, 31_050):
                    for address, client in (
                        (host.address, f"::ffff:{OUTSIDE}"),
                        (host.address6, "2001:db8::fe"),
                    ):
                        assert (await cluster.ask(None, address, number)).client == client
                    for address in ("127.0.0.1", "::1"):
                        assert (await cluster.ask(host.namespace, address, number)).server == "web"
                assert (await cluster.ask_udp(None, host.address, 15_000)).client == OUTSIDE
                with pytest.raises(ConnectionRefusedError):
                    await cluster.ask(None, host.address, 20_000)

        async with (
            cluster.tcp_server(web, 19_999, "web", family=socket.AF_INET6),
            cluster.udp_server(web, 15_000, "web"),
        ):
            await assert_served()

            # The next daemon adopts the ranges, and restores them when they are removed.
            await two.do(two.bridge.close())
            two.bridge = BridgeNetwork(two.run)
            await two.do(two.bridge.start(frozenset({web.container_id})))
            await assert_served()
            for host in cluster.hosts:
                host.sh("nft flush ruleset")

            async def is_repaired():
                rules = [
                    await asyncio.to_thread(h.sh, "nft -t list ruleset") for h in cluster.hosts
                ]
                return "chain sw_relay" in rules[1] and all(
                    "swarm_mesh_ranges" in text and "mesh_relay" in text for text in rules
                )

            await eventually(is_repaired)
            await assert_served()

        await two.do(two.bridge.publish(()))
        cluster.ports.clear()
        await cluster.tell()
        assert "_ranges" not in two.sh("nft list tables")

    visit(scenario, tmp_path)


def test_range_splits_joins_and_conflicts_with_other_bridges(tmp_path):
    """Two bridges share a range only at different addresses."""

    async def scenario(cluster):
        (host,) = cluster.hosts
        first, second = [await host.do(host.bridge.attach(cluster.container(n))) for n in (1, 2)]
        whole = span(first, 9_000, 100, 80, step=0, address=host.address)
        split = (*whole[:5], *span(second, 9_005, 1, 80), *whole[6:])
        async with cluster.tcp_server(first, 80, "first"), cluster.tcp_server(second, 80, "second"):
            for ports, middle in ((whole, "first"), (split, "second"), (whole, "first")):
                await host.do(host.bridge.publish(ports))
                seen = [
                    (await cluster.ask(None, host.address, n)).server for n in (9_004, 9_005, 9_099)
                ]
                assert seen == ["first", middle, "first"]
            with pytest.raises(ConnectionRefusedError):
                await cluster.ask(host.namespace, host.second_address, 9_005)

        other = BridgeNetwork(host.folder / "bridge", instance=Instance().of_bridge())
        await host.do(other.start(frozenset()))
        try:
            for ports in (span(second, 9_050, 1, 80), span(second, 9_099, 50, 80)):
                with pytest.raises(ConflictError, match="of this node is published by"):
                    await host.do(other.publish(ports))
            await host.do(other.publish(span(second, 9_000, 100, 80, address=host.second_address)))
        finally:
            await host.do(other.destroy())

    visit(scenario, tmp_path, hosts=1)
