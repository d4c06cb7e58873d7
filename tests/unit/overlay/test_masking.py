"""Which peers a node takes for unreachable, and what it then sends to."""

import asyncio
import random

import pytest
from msgspec.structs import replace

from overlay.connectivity.reachability import MISSES_MAX, Reachability
from overlay.connectivity.unreachable_tasks import PeerMask
from overlay.state import NetworkState
from proto.clock import SystemClock
from proto.networking.networks import Endpoint, MeshPort, NetworkUpdate, OverlayPeer, proxy_address
from proto.objects import DATA_PATH_PORT
from proto.routing.proxy import ProxyConfig, ProxyState, ProxyUpdate, RoutedServer, Server
from worker.network.peerwatch import PeerWatch
from worker.proxy.proxying import updated

PEERS = {
    name: OverlayPeer(node_id=name, address=f"192.0.2.{i}", mesh_address=f"198.18.0.{i}")
    for i, name in enumerate("abcd", 1)
}


def describe(before, after, *, is_complete):
    """Return the update for a service whose tasks have the names of their nodes."""
    new, gone = (after, ()) if is_complete else (after - before, before - after)
    address = {name: proxy_address(PEERS[name].mesh_address, DATA_PATH_PORT) for name in new}
    weights = tuple((name, 1) for name in sorted(after))
    port = MeshPort(published_port=80, protocol="tcp", target_port=80, service_id="s")
    return NetworkUpdate(
        version=1,
        is_complete=is_complete,
        peers=tuple(PEERS.values()) if is_complete else (),
        endpoints=tuple(
            Endpoint(id=n, network_id="net", node_id=n, addresses=(n,), service_id="s") for n in new
        ),
        removed_endpoints=tuple(("net", name) for name in gone),
        ports=(replace(port, weights=weights),),
        proxy=ProxyUpdate(
            config=ProxyConfig(),
            servers=tuple(
                RoutedServer("s", 80, Server(task_id=n, address=address[n], port=1)) for n in new
            ),
            removed_servers=tuple(("s", 80, name) for name in gone),
        ),
    )


@pytest.mark.parametrize("seed", range(10))
def test_traffic_goes_to_reachable_tasks_or_else_to_all(seed):
    """That holds for VIPs, the mesh and the proxy after any sequence of changes."""
    rng, mask, state, proxy = random.Random(seed), PeerMask("a"), NetworkState(), ProxyState()
    tasks, unreachable = set(), set()
    for step in range(200):
        some = set(rng.sample("abcd", rng.randrange(5)))
        if step and rng.random() < 0.5:
            update, unreachable = NetworkUpdate(version=1), some
        else:
            update, tasks = describe(tasks, some, is_complete=step % 7 == 0), some
        update = mask.rewrite(update, unreachable)
        state.apply(update)
        if update.proxy is not None:
            proxy = updated(ProxyState() if update.is_complete else proxy, update.proxy)
        expected = (tasks - unreachable) or tasks
        assert set(state.serving("net", "s")) == expected
        assert set(dict(state.ports[80, "tcp"].weights)) == expected
        assert {server.task_id for server in proxy.servers.get(("s", 80), ())} == expected
        assert {name for name, peer in state.peers.items() if peer.is_down} == unreachable


def ping(reachability, answering, now, *, has_leader, peers=PEERS):
    """Run enough rounds for a verdict, and return it."""
    for _ in range(MISSES_MAX):
        asked = reachability.choose_peers(peers, now, has_leader=has_leader)
        found = reachability.record_round({p.node_id for p in asked} & set(answering), now)
    return "".join(sorted(found))


def test_without_a_leader_only_peers_count_that_answered_before():
    """`d` has a firewall that drops pings; the leader's word ends every verdict."""
    reachability = Reachability("a")
    assert ping(reachability, "bc", 0, has_leader=True) == ""
    assert reachability.choose_peers(PEERS, 30, has_leader=True) == []
    assert ping(reachability, "b", 40, has_leader=False) == "c"
    assert ping(reachability, "b", 4000, has_leader=False) == "c"
    assert ping(reachability, "c", 4001, has_leader=False) == "b"
    assert ping(reachability, "", 4002, has_leader=True) == ""
    assert ping(reachability, "", 5000, has_leader=True) == ""
    assert ping(reachability, "", 5001, has_leader=False) == ""


def test_held_peer_gets_traffic_only_while_it_answers():
    """A peer that the leader hears is not judged."""
    peers = PEERS | {name: replace(PEERS[name], is_held=True) for name in "bc"}
    assert ping(Reachability("a"), "b", 0, has_leader=True, peers=peers) == "c"


async def test_silent_peer_that_becomes_held_has_to_answer_first():
    """The leader puts its tasks back, although it may be dead."""
    state, answers = NetworkState(), asyncio.Queue()
    watch = PeerWatch("a", state.apply, lambda *_: answers.get(), SystemClock())
    watch.follow(describe(set(), {"a"}, is_complete=True))
    watch.follow(NetworkUpdate(version=1, peers=(replace(PEERS["b"], is_down=True),)))
    back = describe({"a"}, {"a", "b"}, is_complete=False)
    watch.follow(replace(back, peers=(replace(PEERS["b"], is_held=True),)))
    running = asyncio.create_task(watch.run())
    for answered in ((), ("b",)):
        assert set(state.serving("net", "s")) == {"a"}
        answers.put_nowait(answered)
        await asyncio.sleep(0)
    assert set(state.serving("net", "s")) == {"a", "b"}
    running.cancel()
    await asyncio.wait([running])
