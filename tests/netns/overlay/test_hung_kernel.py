"""Steps of the kernel that do not end: other containers go on, and nothing remains of late ones.

What hangs is pretended by a step that waits for the test.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from typing import Any
from unittest import mock

import pytest

from disk import concurrency
from overlay.gwbridge import links
from overlay.hostfirewall import manager_ports
from overlay.hostfirewall.manager_port_rules import Protected
from overlay.hostfirewall.manager_ports import HostFirewall
from overlay.node import ATTACHES_AT_ONCE_MAX
from proto.errors import RuntimeFailedError
from proto.ids import NodeID
from tests.netns.overlay.hosts import eventually
from tests.netns.overlay.test_lifecycle import STEPS, web_port
from worker.network import networking
from worker.network.networking import Networking

pytestmark = pytest.mark.netns

OnNode = Callable[[Any], None]


@pytest.fixture(autouse=True)
def impatience(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let what hangs count as such at once."""
    monkeypatch.setattr(concurrency, "SLOW_SECONDS", 0.01)


async def given_up(work: Any) -> str:
    """Let a call run into its time limit, which is short for it alone; return the message."""
    with (
        mock.patch.object(networking, "STEP_SECONDS_MAX", 0.05),
        pytest.raises(RuntimeFailedError) as caught,
    ):
        await work
    return caught.value.message


def on_bridge(lab: Any, **options: Any) -> Networking:
    """Make the networking of a node without overlay networks."""
    bridge = lab.network(**options)
    return Networking(bridge, lambda _id: mock.AsyncMock(), lambda _known: mock.AsyncMock())


@pytest.mark.parametrize("step", STEPS)
def test_attaches_that_hang(on_node: OnNode, step: str) -> None:
    """As many as may run at once hang: others come and go, and later all addresses are free."""

    async def scenario(lab: Any) -> None:
        gate, is_hung = threading.Event(), True

        def hang(done: str) -> None:
            if is_hung and done == step:
                gate.wait()

        network = on_bridge(lab, pool="10.9.0.0/29", after_step=hang)
        await network.start(frozenset(), NodeID("node1"))
        hung = [lab.container(number) for number in range(ATTACHES_AT_ONCE_MAX)]
        said = await given_up(asyncio.gather(*(network.attach(one) for one in hung)))
        assert said.startswith("the kernel did not respond within 0.05 s while container ")
        assert said.endswith(" was being connected to its networks")

        is_hung = False
        other = await network.attach(lab.container(9))
        await network.publish((web_port(other.address),))
        async with lab.tcp_server(other, 80, "web"):
            assert (await lab.ask(lab.client_namespace, lab.node, 8080)).server == "web"
        await network.publish(())
        await network.detach(lab.container(9))

        removals = asyncio.gather(*(network.detach(one) for one in hung))
        gate.set()
        await removals
        assert (lab.files(), lab.mounts(), lab.links()) == ([], [], ["gwbr"])
        for number in range(5):  # all that the pool has
            await network.attach(lab.container(number))

    on_node(scenario)


@pytest.mark.parametrize("step", STEPS)
def test_an_attach_that_outlives_its_network(on_node: OnNode, step: str) -> None:
    """The node's network was closed and started meanwhile: no address is given out twice."""

    async def scenario(lab: Any) -> None:
        gate, is_hung = threading.Event(), True

        def hang(done: str) -> None:
            if is_hung and done == step:
                gate.wait()

        network = on_bridge(lab, after_step=hang)
        await network.start(frozenset(), NodeID("node1"))
        await given_up(network.attach(lab.container(0)))
        is_hung = False
        await network.close()
        assert await network.start(frozenset(), NodeID("node1")) == {}
        other = await network.attach(lab.container(1))

        again = asyncio.create_task(network.attach(lab.container(0)))
        gate.set()
        assert (await again).address != other.address
        assert lab.files() == sorted([lab.container(0), lab.container(1)])

    on_node(scenario)


def test_a_removal_that_hangs(on_node: OnNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """Others are removed meanwhile, and the daemon's part can be closed and started again."""

    async def scenario(lab: Any) -> None:
        gate, tear_down = threading.Event(), links.tear_down
        hung, other, late = (lab.container(number) for number in range(3))

        def hang(run: Any, container_ids: Any) -> None:
            if hung in container_ids:
                gate.wait()
            tear_down(run, container_ids)

        monkeypatch.setattr(links, "tear_down", hang)
        network = on_bridge(lab)
        await network.start(frozenset(), NodeID("node1"))
        for one in (hung, other):
            await network.attach(one)
        said = await given_up(network.detach(hung))
        assert said.endswith(" was being disconnected from its networks")
        await network.detach(other)
        assert lab.files() == [hung]
        await network.close()
        assert (await network.start(frozenset({hung}), NodeID("node1"))).keys() == {hung}
        await network.attach(late)

        removal = asyncio.create_task(network.detach(hung))
        gate.set()
        await removal
        assert lab.files() == [late]

    on_node(scenario)


def test_ports_that_hang(on_node: OnNode) -> None:
    """Containers come and go while nftables does not answer; closing waits for a while only."""

    async def scenario(lab: Any) -> None:
        bridge = lab.network()
        network = Networking(bridge, lambda _id: mock.AsyncMock(), lambda _known: mock.AsyncMock())
        await network.start(frozenset(), NodeID("node1"))
        made = await network.attach(lab.container(0))
        rules = bridge._nft
        with rules._lock:  # as a command does that has no answer
            said = await given_up(network.publish((web_port(made.address),)))
            assert said.endswith("while the node's published ports were being changed")
            await network.attach(lab.container(1))
            await network.detach(lab.container(0))
            with mock.patch.object(networking, "STEP_SECONDS_MAX", 0.05):
                await network.close()
        assert await network.start(frozenset({lab.container(1)}), NodeID("node1"))

    on_node(scenario)


def test_rules_for_swarm_ports_that_hang(on_node: OnNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whoever opens these ports goes on without the rules, which are set when that is possible."""

    async def scenario(lab: Any) -> None:
        host = HostFirewall()
        protected = Protected(ports=(2377,), members=(), managers=(), is_open_to_containers=True)
        await host.protect(protected)
        lab.sh("nft flush ruleset")
        with host._nft._lock:  # as a command does that has no answer
            monkeypatch.setattr(manager_ports, "RULES_SECONDS_MAX", 0.05)
            with pytest.raises(RuntimeFailedError, match="while the rules for swarm ports were"):
                await host.protect(protected)
            with pytest.raises(RuntimeFailedError, match="has been waiting for the kernel since "):
                await host.protect(protected)

        async def is_protected() -> bool:
            return "2377" in lab.sh("nft list ruleset")

        await eventually(is_protected)

    on_node(scenario)
