"""What a fenced container reaches. All addresses are in the test's own namespaces."""

import asyncio
import contextlib
import socket

import msgspec
import pytest
from msgspec.structs import replace

from overlay.instance import Instance
from proto.networking.reach import ReachPolicy
from tests.netns.overlay.hosts import eventually, overlay, play, publish
from tests.netns.overlay.shell import sh
from worker.network.reach import fence as fence_module
from worker.network.reach.fence import Fence
from worker.network.reach.policy import KnownPolicy, Scope

pytestmark = pytest.mark.netns

STAND_IN, OUTSIDE = "169.254.77.77", ("192.0.2.254", "2001:db8::fe")
POLICY = ReachPolicy(
    addresses=("192.0.2.1", "192.0.2.2", "2001:db8::1", "2001:db8::2"),
    mesh="198.18.0.0/15",
    ports=(("tcp", 443, 443), ("tcp", 8080, 8080), ("tcp", 9100, 9100)),
    programs=(("192.0.2.2", "tcp", 9100), ("2001:db8::2", "tcp", 9100)),
    proxy_ports=(443,),
)


async def list_reached(cluster, container, places):
    """Return those of some addresses and ports that answer."""
    found = set()
    for address, port in places:
        with contextlib.suppress(ConnectionRefusedError):
            await cluster.ask(container, address, port)
            found.add((address, port))
    return found


async def reaches_link_local(container):
    """Tell whether a container connects to its node's link-local IPv6 address."""
    ask = "timeout 2 bash -c ': </dev/tcp/fe80::77%eth1/5432' && echo open || true"
    return "open" in await asyncio.to_thread(sh, ask, container.netns_path)


@pytest.mark.parametrize("has_netfilter", [False, True])
def test_fenced_container_reaches_only_what_is_published(tmp_path, monkeypatch, has_netfilter):  # noqa: PLR0915 -- one story
    """Its neighbour reaches everything. A policy applies at once, and outlasts the daemon."""
    monkeypatch.setattr(fence_module, "CHECK_SECONDS", 0.2)

    async def scenario(cluster):  # noqa: PLR0915 -- the same
        one, two = cluster.hosts
        one.sh(f"for f in /proc/sys/net/bridge/*-call-ip*; do echo {has_netfilter:d} >$f; done")
        one.sh("ip -6 route add default via 2001:db8::fe; ip addr add fe80::77/64 dev gwbr nodad")
        cluster.ip(f"addr add {STAND_IN}/32 dev lo")
        network = cluster.add(overlay())
        fenced, free = [await cluster.run(one, number, network) for number in (10, 11)]
        web = await cluster.run(two, 12, network)
        await publish(cluster, (two, web))
        nodes = [address for host in (one, two) for address in (host.address, host.address6)]
        of_nodes = {(address, port) for address in nodes for port in (5432, 9100)}
        of_nodes |= {(fenced.gateway, 5432), (two.mesh_address, 5432)}
        link_local = {(STAND_IN, 80)}
        always = {(address, port) for address in nodes for port in (53, 443, 8080)}
        always |= {(STAND_IN, 53), *((address, 80) for address in OUTSIDE), ("10.0.1.12", 80)}
        places = always | of_nodes | link_local

        async def start():
            known = KnownPolicy(tmp_path / "reach")
            fence = Fence(Instance(), known)
            fence.add(fenced.container_id, Scope("/Shared/shop", "app"))
            await fence.start([fenced.container_id])
            return known, fence

        async def tell(policy):
            known.follow(one.id, msgspec.msgpack.encode(policy))
            await fence.apply()
            await known._saving

        async def expect(wanted, container=fenced):
            async def is_so():
                return await list_reached(cluster, container, places) == wanted

            await eventually(is_so)

        async with contextlib.AsyncExitStack() as servers:
            listening = [(h.namespace, port) for h in (one, two) for port in (53, 443, 5432, 9100)]
            for where, port in (*listening, (None, 53), (None, 80), (web, 80)):
                server = cluster.tcp_server(where, port, "server", family=socket.AF_INET6)
                await servers.enter_async_context(server)
            known, fence = await one.do(start())
            await expect(always | of_nodes)
            async with cluster.connection(fenced, two.address, 5432) as (reader, writer):
                await reader.readline()
                await one.do(tell(POLICY))
                writer.write(b"still there?\n")
                with pytest.raises(ConnectionResetError):
                    await reader.readline()
            await expect(always)
            await expect(places, free)
            assert await reaches_link_local(free)
            assert not await reaches_link_local(fenced)

            allowed = {"/Shared": ("nodes:5432",), "app": (f"{STAND_IN}:80",), "other": ("nodes",)}
            await one.do(tell(replace(POLICY, allowed=allowed)))
            wanted = always | link_local | {place for place in of_nodes if place[1] == 5432}
            await expect(wanted)
            await one.do(fence.close())
            known, fence = await one.do(start())
            one.sh("nft delete table bridge swarm_reach")
            await expect(wanted)
            await one.do(fence.start(()))
            await one.do(fence.close())
            assert "swarm_reach" not in one.sh("nft list tables")

    play(scenario, tmp_path)
