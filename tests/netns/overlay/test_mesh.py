"""Published ports that every node answers, with real traffic."""

from __future__ import annotations

import asyncio
import collections
import contextlib
import socket
from pathlib import Path

import pytest

from overlay.api import Attachment
from overlay.gwbridge.links import CHECK_SECONDS
from tests.netns.overlay.hosts import Cluster, Host, eventually, play, publish

pytestmark = pytest.mark.netns

OUTSIDE = "192.0.2.254"


async def started(cluster: Cluster, host: Host, number: int) -> Attachment:
    """Run a container without overlay networks."""
    return await host.do(host.bridge.attach(cluster.container(number)))


def test_every_node_answers_and_tasks_see_the_client(tmp_path: Path, monkeypatch) -> None:
    """Whichever node is asked, connections are spread over all tasks, none loses its address."""
    # The first checks after a change write the rules again, which restarts the round robin.
    monkeypatch.setattr("overlay.networks.CHECK_SECONDS", 3600.0)

    async def scenario(cluster: Cluster) -> None:
        _, two, three = cluster.hosts
        webs = [await started(cluster, host, n) for n, host in enumerate((two, two, three))]
        await publish(cluster, (two, webs[0]), (two, webs[1]), (three, webs[2]))
        async with contextlib.AsyncExitStack() as stack:
            for number, web in enumerate(webs):
                await stack.enter_async_context(cluster.tcp_server(web, 80, f"web{number}"))
            seen = {
                host.id: [await cluster.ask(None, host.address, 8080) for _ in range(12)]
                for host in cluster.hosts
            }

        for answers in seen.values():
            assert {answer.client for answer in answers} == {OUTSIDE}
            assert collections.Counter(answer.server for answer in answers) == {
                "web0": 4,
                "web1": 4,
                "web2": 4,
            }

    play(scenario, tmp_path, hosts=3)


def test_one_client_port_through_two_nodes(tmp_path: Path) -> None:
    """Both connections reach the same task, and each gets its own answers."""

    async def scenario(cluster: Cluster) -> None:
        one, two, three = cluster.hosts
        web = await started(cluster, three, 1)
        await publish(cluster, (three, web))
        async with cluster.tcp_server(web, 80, "web"), contextlib.AsyncExitStack() as stack:
            said = []
            for host in (one, two):
                connection = cluster.connection(None, host.address, 8080, source_port=5000)
                reader, writer = await stack.enter_async_context(connection)
                writer.write(f"{host.id}\n".encode())
                said.append(
                    ((await reader.readline()).decode(), (await reader.readline()).decode())
                )

        assert said == [(f"web {OUTSIDE}\n", f"{host.id}\n") for host in (one, two)]

    play(scenario, tmp_path, hosts=3)


def test_from_the_node_itself_and_from_containers(tmp_path: Path) -> None:
    """Localhost, the node's address, another node and a container's bridge lead to the task."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        web = await started(cluster, two, 1)
        inside = await started(cluster, one, 2)
        await publish(cluster, (two, web))
        async with cluster.tcp_server(web, 80, "web"):
            seen = [
                (await cluster.ask(where, address, 8080)).server
                for where, address in (
                    (one.namespace, "127.0.0.1"),
                    (one.namespace, one.address),
                    (one.namespace, two.address),
                    (two.namespace, one.address),
                    (two.namespace, "127.0.0.1"),
                    (inside, "172.18.0.1"),
                    (inside, two.address),
                    (web, one.address),
                    (web, two.address),
                )
            ]

        assert seen == ["web"] * 9

    play(scenario, tmp_path)


def test_a_node_with_the_task_asks_another_one(tmp_path: Path) -> None:
    """By each address that the two have: answers to the first must not look like its own."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        web = await started(cluster, two, 1)
        await publish(cluster, (two, web))
        found = {}
        for family, address in (
            (socket.AF_INET, one.address),
            (socket.AF_INET, one.second_address),
            (socket.AF_INET6, one.address6),
        ):
            async with cluster.tcp_server(web, 80, "web", family=family):
                for name, where in (("node", two.namespace), ("container", web)):
                    found[address, name] = (await cluster.ask(where, address, 8080)).server

        assert len(found) == 6
        assert set(found.values()) == {"web"}

    play(scenario, tmp_path)


def test_masqueraded_port_shows_the_node(tmp_path: Path) -> None:
    """The task sees the node that got the connection, be it its own or another."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        web = await started(cluster, two, 1)
        await publish(cluster, (two, web), source="masquerade")
        async with cluster.tcp_server(web, 80, "web"):
            seen = [(await cluster.ask(None, host.address, 8080)).client for host in (one, two)]

        assert seen == [one.mesh_address, "172.18.0.1"]

    play(scenario, tmp_path)


def test_a_published_name_server_leaves_the_nodes_own_alone(tmp_path: Path) -> None:
    """Programs on the node ask it at 127.0.0.53, wherever the published one runs."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        web = await started(cluster, two, 1)
        await publish(cluster, (two, web), number=53)
        async with contextlib.AsyncExitStack() as stack:
            await stack.enter_async_context(cluster.tcp_server(web, 80, "published"))
            for host in (one, two):
                await stack.enter_async_context(cluster.tcp_server(host.namespace, 53, "own"))
            for host in (one, two):
                assert (await cluster.ask(host.namespace, "127.0.0.53", 53)).server == "own"
                assert (await cluster.ask(host.namespace, "127.0.0.1", 53)).server == "published"

    play(scenario, tmp_path)


def test_a_port_may_answer_at_one_address_only(tmp_path: Path) -> None:
    """On each node that has it, wherever the task is; all others refuse at once."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        web = await started(cluster, two, 1)
        addresses = [
            address
            for host in (one, two)
            for address in (host.address, host.second_address, host.address6)
        ]

        async def answering() -> set[str]:
            """Return the addresses that answer nodes, a container, or somebody outside."""
            asked = [(where, a) for where in (one.namespace, two.namespace) for a in ["127.0.0.1"]]
            asked += [(where, a) for where in (one.namespace, web) for a in addresses]
            asked += [(None, a) for host in (one, two) for a in (host.address, host.address6)]
            found = set()
            for where, address in asked:
                with contextlib.suppress(ConnectionRefusedError):
                    await cluster.ask(where, address, 8080)
                    found.add(address)
            return found

        async with cluster.tcp_server(web, 80, "web", family=socket.AF_INET6):
            await publish(cluster, (two, web), address="127.0.0.1")
            assert await answering() == {"127.0.0.1"}
            await publish(cluster, (two, web), address=one.second_address)
            assert await answering() == {one.second_address}
            await publish(cluster, (two, web))
            assert await answering() == {"127.0.0.1", *addresses}

    play(scenario, tmp_path)


def test_local_port_is_refused_where_no_task_is(tmp_path: Path) -> None:
    """At once; the node with the task answers."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        web = await started(cluster, two, 1)
        await publish(cluster, (two, web), source="local")
        async with cluster.tcp_server(web, 80, "web"):
            answer = await cluster.ask(None, two.address, 8080)
            with pytest.raises(ConnectionRefusedError):
                await cluster.ask(None, one.address, 8080)

        assert answer.client == OUTSIDE

    play(scenario, tmp_path)


def test_port_without_tasks_is_refused_everywhere(tmp_path: Path) -> None:
    """Also by a node that another one still believes to have a task."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        web = await started(cluster, two, 1)
        await publish(cluster, (two, web))
        await two.do(two.bridge.publish(()))  # the task has just ended
        with pytest.raises(ConnectionRefusedError):
            await cluster.ask(None, one.address, 8080)
        await publish(cluster)
        async with cluster.tcp_server(one.namespace, 8080, "a program of the node"):
            with pytest.raises(ConnectionRefusedError):
                await cluster.ask(None, one.address, 8080)

    play(scenario, tmp_path)


def test_udp(tmp_path: Path) -> None:
    """Answers come from the address that was asked, and a client that goes on finds new tasks."""

    async def scenario(cluster: Cluster) -> None:
        one, two, three = cluster.hosts
        webs = [await started(cluster, host, n) for n, host in enumerate((two, three))]
        async with cluster.udp_server(webs[0], 80, "a"), cluster.udp_server(webs[1], 80, "b"):
            await publish(cluster, (two, webs[0]), protocol="udp")
            before = await cluster.ask_udp(None, one.address, 8080, source_port=5000)
            await publish(cluster, (three, webs[1]), protocol="udp")
            after = await cluster.ask_udp(None, one.address, 8080, source_port=5000)

        assert [(one.server, one.client) for one in (before, after)] == [
            ("a", OUTSIDE),
            ("b", OUTSIDE),
        ]

    play(scenario, tmp_path, hosts=3)


def test_changes_of_other_tables_cause_no_repair(tmp_path: Path) -> None:
    """A repair is a change too, so two daemons would repair for ever. One lost rule is noticed."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        await publish(cluster, (two, await started(cluster, two, 1)))

        def list_rules() -> str:
            return one.sh("nft --handle list table inet swarm_overlay")

        async def is_left_alone() -> bool:
            before = list_rules()
            one.sh("nft add table inet other; nft delete table inet other")
            await asyncio.sleep(1.5 * CHECK_SECONDS)
            return list_rules() == before

        async def is_repaired() -> bool:
            return "notrack" in one.sh("nft list chain inet swarm_overlay sw_untracked")

        await eventually(is_left_alone)
        one.sh("nft flush chain inet swarm_overlay sw_untracked")
        await eventually(is_repaired)

    play(scenario, tmp_path)


@pytest.mark.parametrize("fault", ["ip link delete swmesh", "nft flush ruleset", "ip rule flush"])
def test_mesh_comes_back(tmp_path: Path, fault: str) -> None:
    """By itself; and it goes with the last published port."""

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        web = await started(cluster, two, 1)
        await publish(cluster, (two, web))

        async def answers() -> bool:
            with contextlib.suppress(OSError, TimeoutError):
                async with asyncio.timeout(3):  # then another attempt is made
                    return (await cluster.ask(None, one.address, 8080)).client == OUTSIDE
            return False

        async with cluster.tcp_server(web, 80, "web"):
            assert await answers()
            one.sh(fault)
            one.sh("ip rule add pref 32766 lookup main 2>/dev/null || true")
            await eventually(answers)
        cluster.ports.clear()
        await cluster.tell()

        assert "swmesh" not in one.sh("ip link; ip rule; ip -6 rule; nft list ruleset")

    play(scenario, tmp_path)
