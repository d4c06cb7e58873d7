"""Swarm's traffic beside the firewalls and settings of other programs, with real packets."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path
from typing import Any

import pytest

from overlay import node
from overlay.api import PublishedPort
from overlay.hostfirewall.host import FirewallOpenings, Obstacles, obstacles
from overlay.hostfirewall.manager_port_rules import Protected
from overlay.hostfirewall.manager_ports import HostFirewall
from overlay.instance import Instance
from overlay.names import link_name
from tests.netns.overlay.hosts import Cluster, eventually, overlay, play, publish

pytestmark = pytest.mark.netns

ICMP6 = "meta l4proto ipv6-icmp accept"
NFTABLES = f"""nft -f - <<END
flush ruleset
table inet filter {{
  chain input {{
    type filter hook input priority 0; policy drop; ct state established accept; {ICMP6}
  }}
  chain forward {{ type filter hook forward priority 0; limit rate 1/hour counter; reject; }}
  chain reverse {{
    type filter hook prerouting priority 10; {ICMP6}
    meta nfproto ipv6 fib saddr . mark . iif oif missing drop
  }}
}}
END"""
IPTABLES = """for t in iptables-KIND ip6tables-KIND; do
  $t -w -P FORWARD DROP; $t -w -P INPUT DROP
  $t -w -A INPUT -p ipv6-icmp -j ACCEPT
done"""
FIREWALLS = {
    "nftables": (NFTABLES, "nft list table inet filter"),
    **{
        f"iptables-{kind}": (
            IPTABLES.replace("KIND", kind),
            f"iptables-{kind} -w -S; ip6tables-{kind} -w -S",
        )
        for kind in ("nft", "legacy")
    },
}


@pytest.fixture(autouse=True)
def quick_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the time until a change is noticed."""
    monkeypatch.setattr(node, "CHECK_SECONDS", 0.2)


@pytest.mark.parametrize("firewall", FIREWALLS)
def test_traffic_passes_a_firewall_that_is_enabled_later(tmp_path: Path, firewall: str) -> None:
    """Mesh, egress and overlay work by IPv4 and IPv6, and leaving restores the firewall."""
    enable, show = FIREWALLS[firewall]

    async def scenario(cluster: Cluster) -> None:
        one, two = cluster.hosts
        network = cluster.add(overlay())
        client, web = await cluster.run(one, 10, network), await cluster.run(two, 11, network)
        await publish(cluster, (two, web))
        # The client is not on the nodes' network, so only the default route leads to it.
        cluster.ip("addr add 2001:db8:1::1/128 dev sw0 nodad")
        for host in cluster.hosts:
            cluster.ip(f"route add {host.address6} dev sw0 src 2001:db8:1::1")
            host.sh("ip -6 route add default via 2001:db8::fe")
        for host in cluster.hosts:
            host.sh(enable)
        # The daemon may have added its rules already.
        before = one.sh(f"({show}) | grep -vi -e swarm -e counter")

        async def is_open() -> bool:
            return all(
                "4789" in host.sh(show) and "swarm_mesh" in host.sh("nft list tables")
                for host in cluster.hosts
            )

        await eventually(is_open)
        async with (
            cluster.tcp_server(web, 80, "web", family=socket.AF_INET6),
            cluster.tcp_server(None, 9000, "outside", family=socket.AF_INET6),
        ):
            for address in (one.address, one.address6, two.address, two.address6):
                assert (await cluster.ask(None, address, 8080)).server == "web"
            for address in ("192.0.2.254", "2001:db8::fe"):
                assert (await cluster.ask(client, address, 9000)).server == "outside"
            assert (await cluster.ask(client, "10.0.1.11", 80)).server == "web"

        async def blocked() -> Obstacles:
            return obstacles([Instance()], [2377])

        found = await one.do(blocked())
        assert found.forwarding == ()
        assert list(found.ports.values()) == [(2377,)]
        await one.do(one.bridge._stop_checks())

        async def leave() -> None:
            FirewallOpenings(Instance()).remove()

        await one.do(leave())
        assert one.sh(f"({show}) | grep -v counter") == before
        assert len((await one.do(blocked())).forwarding) == (1 if firewall == "nftables" else 2)

    play(scenario, tmp_path)


@pytest.mark.parametrize("firewall", FIREWALLS)
def test_known_nodes_reach_a_manager_behind_a_later_firewall(tmp_path: Path, firewall: str) -> None:
    """Strangers, former nodes and explicitly denied ones do not, and the doctor still warns."""
    enable, show = FIREWALLS[firewall]

    async def scenario(cluster: Cluster) -> None:
        manager, worker = cluster.hosts
        await cluster.run(manager, 10, cluster.add(overlay()))
        protection = HostFirewall()

        async def admit(*members: str) -> None:
            await manager.do(protection.protect(Protected(ports=(2377, 2378), members=members)))

            async def is_applied() -> bool:
                return (worker.address in manager.sh(show)) == (worker.address in members)

            await eventually(is_applied)

        def probe(source: Any) -> list[bool]:
            """Nothing listens, so a connection that passes the firewall is refused."""
            return [
                "refused" in source.sh(f"timeout 1 bash -c ': </dev/tcp/{to}/2378' 2>&1 || true")
                for to in (manager.address, manager.address6)
            ]

        manager.sh(enable)
        await admit(worker.address, worker.address6)

        async def is_open() -> bool:
            return probe(worker) == [True, True]

        await eventually(is_open)
        # A restarted daemon has not read its state yet.
        await manager.do(HostFirewall().protect(Protected(ports=(2377, 2378), keeps_members=True)))
        assert worker.address in manager.sh("nft list set inet swarm_ports sw_members4")

        async def blocked() -> Obstacles:
            return obstacles([], [2377])

        assert list((await manager.do(blocked())).ports.values()) == [(2377,)]
        if firewall == "nftables":
            manager.sh(f"nft insert rule inet filter input ip6 saddr {worker.address6} drop")
        else:
            manager.sh(f"{firewall.replace('ip', 'ip6')} -w -I INPUT -s {worker.address6} -j DROP")
        assert probe(worker) == [True, False]
        await admit("192.0.2.99")
        assert probe(worker) == [False, False]

    play(scenario, tmp_path)


@pytest.mark.parametrize("bridge", ["docker0", "br-0123456789ab", "custom0"])
def test_networks_of_dockerd_stay_closed(on_node: Any, bridge: str) -> None:
    """Only its policy protects them; an uplink that is named like its bridges is open."""

    async def scenario(lab: Any) -> None:
        lab.ip("link set up0 down")
        lab.ip(f"link set up0 name {bridge} up")
        lab.sh("iptables -P FORWARD DROP; iptables -N DOCKER")
        lab.sh(f"iptables -A FORWARD -o {bridge} -j DOCKER")
        network = lab.network()
        await network.start(frozenset())
        task = await network.attach(lab.container(1))
        async with lab.tcp_server(lab.client_namespace, 80, "other"):
            asking = asyncio.create_task(lab.ask(task, lab.client, 80))

            async def is_dropped() -> bool:
                return "policy DROP 0 packets" not in lab.sh("iptables -nvL FORWARD")

            await eventually(is_dropped)
            assert not asking.done()
            lab.ip(f"link set {bridge} down")
            lab.ip(f"link set {bridge} name br-ex up")
            assert (await asking).server == "other"
        await network.destroy()
        assert "SWARM" not in lab.sh("iptables -S")

    on_node(scenario)


def test_bridge_netfilter_is_left_alone_and_may_change(on_node: Any) -> None:
    """With either value containers reach published ports of their node, and nothing else."""

    async def scenario(lab: Any) -> None:
        network = lab.network()
        await network.start(frozenset())
        web, client = [await network.attach(lab.container(number)) for number in (1, 2)]
        port = PublishedPort(
            published_port=8080, protocol="tcp", target_port=80, backends=(web.address,)
        )
        await network.publish((port,))
        inside = f"nsenter --net={client.netns_path}"
        lab.sh(f"{inside} ip route add {web.address} dev eth0")
        lab.sh(f"{inside} ip neigh add {web.address} lladdr {web.mac} dev eth0")
        lab.sh(
            f"nsenter --net={web.netns_path} nft 'add table netdev t; add chain netdev t c "
            "{ type filter hook ingress device eth0 priority 0; }; add rule netdev t c "
            f"ether saddr {client.mac} meta l4proto != tcp counter; add rule netdev t c "
            f"ether saddr {client.mac} ether type arp counter'"
        )
        both = web, client
        for value in ("1", "0", "1"):
            lab.sh(f"for f in /proc/sys/net/bridge/*-call-ip*; do echo {value} >$f; done")

            async def has_switched(value: str = value) -> bool:
                ports = [lab.ip(f"-d link show {link_name(one.container_id)}") for one in both]
                return all(("isolated on" in text) == (value == "0") for text in ports)

            await eventually(has_switched)
            async with lab.tcp_server(web, 80, "web", family=socket.AF_INET6):
                for asking in both:
                    for address in (lab.node, "fd53:7761:726d::ac12:1"):
                        assert (await lab.ask(asking, address, 8080)).server == "web"
            with lab.open_socket(client, socket.SOCK_DGRAM) as direct:
                direct.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
                for address in (web.address, "255.255.255.255"):
                    direct.sendto(b"?", (address, 9))
            assert lab.sh("cat /proc/sys/net/bridge/bridge-nf-call-iptables").strip() == value
        counters = lab.sh(f"nsenter --net={web.netns_path} nft list table netdev t")
        assert counters.count("packets 0 ") == 2

    on_node(scenario)


@pytest.mark.parametrize("rp_filter", [0, 1, 2])
def test_forged_sources_are_dropped_with_any_rp_filter(on_node: Any, rp_filter: int) -> None:
    """Of a forged datagram and an honest one after it, the node gets only the second."""

    async def scenario(lab: Any) -> None:
        lab.sh(f"echo {rp_filter} >/proc/sys/net/ipv4/conf/all/rp_filter")
        network = lab.network()
        await network.start(frozenset())
        task = await network.attach(lab.container(1))
        lab.sh(f"nsenter --net={task.netns_path} ip addr add 192.0.2.99/32 dev lo")
        with lab.open_socket(None, socket.SOCK_DGRAM) as server:
            server.bind((task.gateway, 9000))
            for source in ("192.0.2.99", task.address):
                with lab.open_socket(task, socket.SOCK_DGRAM) as sender:
                    sender.bind((source, 0))
                    sender.sendto(source.encode(), (task.gateway, 9000))
            assert await asyncio.get_running_loop().sock_recv(server, 99) == task.address.encode()

    on_node(scenario)


def test_routing_rules_have_the_protocol_that_networkd_keeps(tmp_path: Path) -> None:
    """Rules without a protocol, as earlier versions added them, are replaced."""

    async def scenario(cluster: Cluster) -> None:
        (host,) = cluster.hosts
        rule = "pref 21335 fwmark 0x53000000/0xff000000 table 21335"
        host.sh(f"ip rule add {rule}")
        await publish(cluster, (host, await host.do(host.bridge.attach(cluster.container(1)))))
        for version in (4, 6):
            (line,) = host.sh(f"ip -{version} -d rule show pref 21335").splitlines()
            assert "proto kernel" in line

    play(scenario, tmp_path, hosts=1)
