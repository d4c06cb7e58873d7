"""Containers with links on top of a node's link, as machines of the network outside."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
import structlog

from overlay.api import Attachment
from overlay.instance import Instance
from overlay.kernel.netns import in_new_thread
from overlay.macvlan.devices import ParentLinks, supported_drivers
from proto.errors import ConflictError, InvalidError
from proto.networking.networks import NetworkPlace, OverlayNetwork, ParentLink, Subnet
from tests.netns.overlay.hosts import Cluster, eventually, overlay, visit
from tests.netns.overlay.shell import sh

pytestmark = pytest.mark.netns


def outside(number: int = 1, mode: str = "bridge", name: str = "up0", **options: Any) -> Any:
    """Make a network of the driver macvlan; its gateway is the client on the switch."""
    parent = ParentLink(driver="macvlan", name=name, mode=mode)
    return overlay(number, parent=parent, **options)


def links(attachment: Attachment) -> dict[str, str]:
    """Map the names of a container's links to their kinds."""
    listed = json.loads(sh("ip -d -j link", attachment.netns_path))
    return {one["ifname"]: one.get("linkinfo", {}).get("info_kind", "") for one in listed}


def default_routes(attachment: Attachment) -> list[str]:
    """List by which links a container leaves its networks."""
    return [one["dev"] for one in json.loads(sh("ip -j route show default", attachment.netns_path))]


def test_containers_are_machines_of_the_network_outside(tmp_path: Path) -> None:
    """They reach each other on all nodes, and the world by the network's own gateway."""

    async def scenario(cluster: Cluster) -> None:
        sh("ip addr add 10.0.1.1/24 dev sw0; ip addr add fd00:1::1/64 dev sw0 nodad")
        one, two = cluster.hosts
        subnets = (Subnet("10.0.1.0/24", "10.0.1.1"), Subnet("fd00:1::/64", "fd00:1::1"))
        network = cluster.add(outside(subnets=subnets))
        first = await cluster.run(one, 10, network)
        second = await cluster.run(one, 11, network)
        third = await cluster.run(two, 12, network)
        assert links(first) == {"lo": "", "eth0": "macvlan", "eth1": "veth"}
        assert default_routes(first) == ["eth0"]
        async with cluster.tcp_server(first, 80, "web"):
            for client in (second, third, None):
                answer = await cluster.ask(client, "10.0.1.10", 80)
                assert answer.server == "web"
        async with cluster.tcp_server(None, 80, "outside"):
            answer = await cluster.ask(first, "192.0.2.254", 80)
        assert (answer.server, answer.client) == ("outside", "10.0.1.10")
        sh("ping -6 -c 1 -W 2 fd00:1::c || busybox ping -6 -c 1 -W 2 fd00:1::c", first.netns_path)

        await cluster.stop(one, first)
        assert one.namespaces() == []

    visit(scenario, tmp_path)


async def reaches(client: Attachment, address: str) -> bool:
    """Tell whether a container finds another one by ARP, which asks the whole network."""
    command = f"busybox ping -c 1 -W 1 {address} >/dev/null && echo yes || true"
    return bool(await in_new_thread(lambda: sh(command, client.netns_path)))


def test_the_mode_decides_who_reaches_whom_on_a_node(tmp_path: Path) -> None:
    """All of them reach other machines."""

    async def scenario(cluster: Cluster) -> None:
        sh("ip addr add 10.0.1.1/24 dev sw0; ip addr add 10.0.2.1/24 dev sw0")
        (host,) = cluster.hosts
        for number, mode in ((1, "bridge"), (2, "private")):
            network = cluster.add(outside(number, mode))
            first = await cluster.run(host, 10 * number, network)
            await cluster.run(host, 10 * number + 1, network)
            assert await reaches(first, f"10.0.{number}.1")
            is_reached = await reaches(first, f"10.0.{number}.{10 * number + 1}")
            assert is_reached == (mode == "bridge")

    visit(scenario, tmp_path, hosts=1)


def test_one_container_has_the_parent_in_mode_passthru(tmp_path: Path) -> None:
    """The next one is refused until it has gone; the link has the MAC address that was chosen."""

    async def scenario(cluster: Cluster) -> None:
        (host,) = cluster.hosts
        host.sh("ip link add nic type veth peer name far; ip link set nic up; ip link set far up")
        network = cluster.add(outside(mode="passthru", name="nic"))
        first = await cluster.run(host, 10, network)
        assert "02:42:0a:00:01:0a" in sh("ip link show eth0", first.netns_path)
        with pytest.raises(ConflictError, match="already has a container in passthru mode"):
            await cluster.run(host, 11, network)
        await cluster.stop(host, first)
        await cluster.start(host, 11, network)

    visit(scenario, tmp_path, hosts=1)


def test_a_running_container_joins_and_leaves(tmp_path: Path) -> None:
    """By the NAT bridge it goes out as long as another of its networks does."""

    async def scenario(cluster: Cluster) -> None:
        (host,) = cluster.hosts
        network, other = cluster.add(outside()), cluster.add(overlay(2))
        attachment = await cluster.run(host, 10, network)

        async def join(*networks: OverlayNetwork) -> list[str]:
            cluster.know(host, 10, *networks)
            await cluster.tell()
            await host.do(host.networks.join(attachment, cluster.places(10, *networks)))
            return default_routes(attachment)

        assert await join(network) == ["eth0"]
        assert await join(network, other) == ["eth2"]
        assert links(attachment) == {"lo": "", "eth0": "macvlan", "eth1": "veth", "eth2": "veth"}
        assert await join(other) == ["eth1"]
        assert links(attachment) == {"lo": "", "eth0": "veth", "eth1": "veth"}
        assert await join(other, network) == ["eth2"]
        assert await join(network) == ["eth0"]
        assert links(attachment) == {"lo": "", "eth0": "macvlan", "eth1": "veth"}

    visit(scenario, tmp_path, hosts=1)


def test_a_parent_that_goes_and_comes_back(tmp_path: Path) -> None:
    """Containers that need it do not start meanwhile; others go on, and it is mended by itself."""

    async def scenario(cluster: Cluster) -> None:
        (host,) = cluster.hosts
        make = "ip link add nic type veth peer name far; ip link set far up; ip link set nic up"
        host.sh(make)
        network, other = cluster.add(outside(name="nic")), cluster.add(overlay(2))
        attachment = await cluster.run(host, 10, other, network)
        host.sh("ip link delete nic")
        assert links(attachment) == {"lo": "", "eth0": "veth", "eth2": "veth"}
        with pytest.raises(ConflictError, match="parent interface nic was not found"):
            await cluster.run(host, 11, network)
        sh("ip link delete eth0", attachment.netns_path)

        async def has(*names: str) -> bool:
            return set(names) == links(attachment).keys()

        await eventually(lambda: has("lo", "eth0", "eth2"))
        host.sh(make)
        await eventually(lambda: has("lo", "eth0", "eth1", "eth2"))

    visit(scenario, tmp_path, hosts=1)


def test_a_network_without_a_parent_has_its_own(tmp_path: Path) -> None:
    """It is there as long as the network is known, made again if somebody removes it."""

    async def scenario(cluster: Cluster) -> None:
        (host,) = cluster.hosts
        network = cluster.add(outside(name="dm-0123456789ab", is_internal=True))
        first = await cluster.run(host, 10, network)
        second = await cluster.run(host, 11, network)
        assert default_routes(first) == []
        assert await reaches(first, "10.0.1.11")
        host.sh("ip link delete dm-0123456789ab")

        async def is_mended() -> bool:
            return "eth0" in links(first) and "eth0" in links(second)

        await eventually(is_mended)
        assert await reaches(first, "10.0.1.11")
        for attachment in (first, second):
            await cluster.stop(host, attachment)
        assert "dm-0123456789ab" in host.sh("ip link")
        cluster.networks.clear()
        await cluster.tell()
        assert "dm-0123456789ab" not in host.sh("ip link")

    visit(scenario, tmp_path, hosts=1)


def test_the_next_daemon_finds_the_links(tmp_path: Path) -> None:
    """They go on; a container that has ended meanwhile is forgotten."""

    async def scenario(cluster: Cluster) -> None:
        (host,) = cluster.hosts
        network, other = cluster.add(outside()), cluster.add(overlay(2))
        first = await cluster.run(host, 10, other, network)
        second = await cluster.run(host, 11, network)
        third = await cluster.run(host, 12, network)
        before = [sh("ip addr; ip route", one.netns_path) for one in (first, second)]
        await host.restart(without=third)
        await cluster.tell()
        await host.do(host.networks.join(first, cluster.places(10, other, network)))
        assert [sh("ip addr; ip route", one.netns_path) for one in (first, second)] == before
        assert len(list(host.run.glob("2-*"))) == 2
        sh("ip link delete eth1", first.netns_path)

        async def is_mended() -> bool:
            return links(first).get("eth1") == "macvlan"

        await eventually(is_mended)
        await cluster.stop(host, first)
        await cluster.stop(host, second)
        assert not list(host.run.glob("2-*"))

    visit(scenario, tmp_path, hosts=1)


def test_a_container_that_hides_its_link_harms_no_other(tmp_path: Path) -> None:
    """It may have the right to change its links. It is mentioned once, and others are mended."""

    async def scenario(cluster: Cluster) -> None:
        (host,) = cluster.hosts
        network, other = cluster.add(outside()), cluster.add(overlay(2))
        first = await cluster.run(host, 10, network)
        second = await cluster.run(host, 11, network, other)
        with structlog.testing.capture_logs() as lines:
            sh("ip link set eth0 down; ip link set eth0 name own", first.netns_path)
            sh("ip link set own up", first.netns_path)

            def count(event: str) -> int:
                return sum(line["event"] == event for line in lines)

            async def was_tried_again() -> bool:
                return count("container_link_not_made") > 1

            await eventually(was_tried_again)
            sh("ip link delete eth0; ip link delete eth1", second.netns_path)

            async def is_mended() -> bool:
                return links(second).keys() == {"lo", "eth0", "eth1", "eth2"}

            await eventually(is_mended)
            said = [
                one["container_ids"] for one in lines if one["event"] == "container_links_missing"
            ]
        assert said.count([first.container_id]) == 1

    visit(scenario, tmp_path, hosts=1)


def test_two_containers_cannot_have_one_mac_behind_a_parent(tmp_path: Path) -> None:
    """Also on different networks: the parent link could not tell them apart."""

    async def scenario(cluster: Cluster) -> None:
        (host,) = cluster.hosts
        networks = cluster.add(outside()), cluster.add(outside(2))
        await cluster.run(host, 10, networks[0])
        attachment = await host.do(host.bridge.attach(cluster.container(11)))
        place = NetworkPlace(
            network_id=networks[1].id, addresses=("10.0.2.11/24",), mac="02:42:0a:00:01:0a"
        )
        with pytest.raises(ConflictError, match="has the MAC address 02:42:0a:00:01:0a"):
            await host.do(host.networks.join(attachment, (place,)))
        assert "macvlan" not in links(attachment).values()

    visit(scenario, tmp_path, hosts=1)


def test_vlans_need_the_kernel(tmp_path: Path) -> None:
    """One that is missing is made; where the kernel has none the message says so."""

    async def scenario(cluster: Cluster) -> None:
        (host,) = cluster.hosts
        parent = ParentLink(driver="macvlan", name="up0.50", mode="bridge")
        parents = ParentLinks(Instance())

        async def claim() -> None:
            await in_new_thread(lambda: parents.claim(parent))

        network = outside(name="up0.50")
        has_vlans = sh(
            "ip link add v0 type veth peer name v1; "
            "ip link add link v0 name v0.5 type vlan id 5 2>/dev/null && echo yes || true"
        )
        if not has_vlans:
            with pytest.raises(InvalidError, match="kernel does not support VLANs"):
                await host.do(claim())
            return
        await host.do(claim())
        cluster.add(network)
        await cluster.run(host, 10, network)
        assert "vlan protocol 802.1Q id 50" in host.sh("ip -d link show up0.50")
        cluster.networks.clear()
        await cluster.tell()
        assert "up0.50" not in host.sh("ip link")

    visit(scenario, tmp_path, hosts=1)


def test_the_drivers_are_those_of_the_kernel(tmp_path: Path) -> None:
    """As the program ip finds them."""

    async def scenario(_cluster: Cluster) -> None:
        sh("ip link add v0 type veth peer name v1")
        for driver in ("macvlan", "ipvlan"):
            made = f"ip link add link v0 name x0 type {driver} 2>/dev/null && ip link delete x0"
            has_driver = bool(sh(f"{made} && echo yes || true"))
            found = await in_new_thread(supported_drivers)
            assert (driver in found) == has_driver

    visit(scenario, tmp_path, hosts=1)
