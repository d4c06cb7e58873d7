"""Two daemons in one network namespace, each with directories of its own."""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path

import pytest

from overlay.api import PublishedPort
from overlay.instance import Instance, derived_suffix
from overlay.node import BridgeNetwork
from proto.errors import ConflictError
from tests.netns.overlay.hosts import (
    Cluster,
    eventually,
    overlay,
    play,
    publish,
    second_cluster,
)

OTHER = Instance(derived_suffix("/srv/other"), "/srv/other")


def _port(number: int, backend: str) -> PublishedPort:
    return PublishedPort(published_port=number, protocol="tcp", target_port=80, backends=(backend,))


def test_each_has_its_containers_and_ports(on_node) -> None:
    """Clients and the other's containers reach both; what one removes was its own."""

    async def scenario(lab) -> None:
        first = lab.network()
        second = BridgeNetwork(lab.folder / "other", instance=OTHER)
        await first.start(frozenset())
        await second.start(frozenset())
        try:
            one = await first.attach(lab.container(1))
            two = await second.attach(lab.container(2))
            await first.publish((_port(8080, one.address),))
            await second.publish((_port(8081, two.address),))
            async with lab.tcp_server(one, 80, "one"), lab.tcp_server(two, 80, "two"):
                client = lab.client_namespace
                assert (await lab.ask(client, lab.node, 8080))[:2] == ("one", lab.client)
                assert (await lab.ask(client, lab.node, 8081))[:2] == ("two", lab.client)
                assert (await lab.ask(one, lab.node, 8081)).server == "two"
                assert (await lab.ask(two, lab.node, 8080)).server == "one"
                assert (await lab.ask(None, "127.0.0.1", 8081)).server == "two"

                # A start removes leftovers: of its own only.
                await first.close()
                first = lab.network()
                assert list(await first.start(frozenset({one.container_id}))) == [one.container_id]
                assert (await lab.ask(client, lab.node, 8081)).server == "two"

                await second.destroy()
                assert (await lab.ask(client, lab.node, 8080)).server == "one"
                assert OTHER.suffix not in lab.sh("ip link; nft list ruleset")
        finally:
            await second.close()

    on_node(scenario)


def test_bridges_that_start_at_once_get_different_subnets(on_node) -> None:
    """At boot, those of tasks and of standalone containers do."""

    async def scenario(lab) -> None:
        first = lab.network()
        second = BridgeNetwork(lab.folder / "other", instance=OTHER)
        try:
            await asyncio.gather(first.start(frozenset()), second.start(frozenset()))
            assert first.gateway.network != second.gateway.network
        finally:
            await second.close()

    on_node(scenario)


def test_marks_that_could_be_taken_for_each_other_are_refused(on_node) -> None:
    """Of suffixes that are derived a few have the same mark: the second needs another name."""

    async def scenario(lab) -> None:
        names = (Instance(str(number), "/srv/third") for number in range(10_000))
        alike = next(one for one in names if one.mark == OTHER.mark)
        second = BridgeNetwork(lab.folder / "other", instance=OTHER)
        await second.start(frozenset())
        try:
            third = BridgeNetwork(lab.folder / "third", instance=alike)
            with pytest.raises(ConflictError, match=r"/srv/other .* with another --instance"):
                await third.start(frozenset())
        finally:
            await second.destroy()

    on_node(scenario)


def test_a_port_is_published_by_one_daemon(on_node) -> None:
    """The second is told who has it, keeps its others, and gets it when it is free."""

    async def scenario(lab) -> None:
        first = lab.network()
        second = BridgeNetwork(lab.folder / "other", instance=OTHER)
        await first.start(frozenset())
        await second.start(frozenset())
        try:
            one = await first.attach(lab.container(1))
            two = await second.attach(lab.container(2))
            own = _port(8081, two.address)
            await first.publish((_port(8080, one.address),))
            await second.publish((own,))
            async with lab.tcp_server(one, 80, "one"), lab.tcp_server(two, 80, "two"):
                client = lab.client_namespace
                with pytest.raises(ConflictError, match=r"8080/tcp .* default state directory"):
                    await second.publish((own, _port(8080, two.address)))
                assert (await lab.ask(client, lab.node, 8080)).server == "one"
                assert (await lab.ask(client, lab.node, 8081)).server == "two"

                await first.publish(())
                await second.publish((own, _port(8080, two.address)))
                assert (await lab.ask(client, lab.node, 8080)).server == "two"
        finally:
            await second.destroy()

    on_node(scenario)


def test_a_port_is_for_tasks_or_for_a_container(on_node) -> None:
    """They are on two bridges of one daemon, and users know nothing of that."""

    async def scenario(lab) -> None:
        first = lab.network()
        second = BridgeNetwork(lab.folder / "bridge", instance=Instance().of_bridge())
        await first.start(frozenset())
        await second.start(frozenset())
        try:
            one = await first.attach(lab.container(1))
            await first.publish((_port(8080, one.address),))
            with pytest.raises(ConflictError, match="by a service, or by another container"):
                await second.refuse_taken(frozenset({("tcp", 8080)}))
        finally:
            await second.destroy()

    on_node(scenario)


def test_one_name_for_two_is_refused(on_node) -> None:
    """The second is told whose the bridge is, and touches nothing."""

    async def scenario(lab) -> None:
        first = lab.network()
        await first.start(frozenset())
        before = lab.sh("ip -o link; nft list ruleset")
        second = BridgeNetwork(lab.folder / "other", instance=Instance("", "/srv/other"))
        with pytest.raises(ConflictError, match="default state directory; start this daemon with"):
            await second.start(frozenset())
        assert lab.sh("ip -o link; nft list ruleset") == before

    on_node(scenario)


def test_two_clusters_on_the_same_machines(tmp_path: Path) -> None:
    """Each has its published port, and its networks, whose identifiers are the same."""

    async def scenario(first: Cluster) -> None:
        second = second_cluster(first, OTHER)
        try:
            for host in second.hosts:
                await host.start()
            async with contextlib.AsyncExitStack() as stack:
                clients = {}
                for name, cluster in (("first", first), ("second", second)):
                    numbers = (11, 12) if cluster is first else (21, 22)
                    network = cluster.add(overlay())
                    one, two = cluster.hosts
                    clients[name] = await cluster.run(one, numbers[0], network)
                    web = await cluster.run(two, numbers[1], network)
                    await stack.enter_async_context(cluster.tcp_server(web, 80, name))
                    await publish(cluster, (two, web), number={"first": 8080, "second": 8081}[name])
                asked = first.hosts[0].address
                assert (await first.ask(None, asked, 8080))[:2] == ("first", "192.0.2.254")
                assert (await first.ask(None, asked, 8081))[:2] == ("second", "192.0.2.254")
                assert (await first.ask(clients["first"], "10.0.1.12", 80)).server == "first"
                assert (await first.ask(clients["second"], "10.0.1.22", 80)).server == "second"
        finally:
            for host in second.hosts:
                await host.do(host.networks.destroy())
                await host.do(host.bridge.destroy())

    play(scenario, tmp_path)


def test_the_mesh_leaves_a_port_to_the_other_daemon(tmp_path: Path) -> None:
    """Two clusters publish 8080: who was first answers on every node, until it ends."""

    async def scenario(first: Cluster) -> None:
        second = second_cluster(first, OTHER)
        try:
            for host in second.hosts:
                await host.start()
            asked = first.hosts[0].address
            one = await first.hosts[1].do(first.hosts[1].bridge.attach(first.container(1)))
            two = await second.hosts[1].do(second.hosts[1].bridge.attach(first.container(2)))
            async with first.tcp_server(one, 80, "one"), first.tcp_server(two, 80, "two"):
                await publish(first, (first.hosts[1], one))
                with pytest.raises(ConflictError, match="8080/tcp"):
                    await publish(second, (second.hosts[1], two))
                second.ports = dict(first.ports)
                await second.tell()
                assert (await first.ask(None, asked, 8080)).server == "one"

                await publish(first)
                first.ports.clear()
                await first.tell()
                await publish(second, (second.hosts[1], two))

                async def is_second() -> bool:
                    try:
                        return (await first.ask(None, asked, 8080)).server == "two"
                    except OSError:
                        return False

                await eventually(is_second)
        finally:
            for host in second.hosts:
                await host.do(host.networks.destroy())
                await host.do(host.bridge.destroy())

    play(scenario, tmp_path)


@pytest.mark.parametrize("port", [4787, 4789, 4791])
def test_a_data_path_port_for_two_clusters_is_refused(tmp_path: Path, port: int) -> None:
    """The second is told who has it, and its containers get no network that could not work.

    The same holds for the ports of the encrypted tunnels, which are the two after it.
    """

    async def scenario(first: Cluster) -> None:
        second = second_cluster(first, OTHER)
        second.port = port
        host = second.hosts[0]
        second.add(overlay())
        second.know(host, 21, overlay())
        await first.tell()
        await host.start()
        try:
            with pytest.raises(
                ConflictError, match=rf"{port} .*default state directory; .*--data-path"
            ):
                await host.do(host.networks.update(second.state()))
            with pytest.raises(ConflictError, match=f"UDP port {port}"):
                await second.start(host, 21, overlay())
        finally:
            await host.do(host.networks.destroy())
            await host.do(host.bridge.destroy())

    play(scenario, tmp_path)
