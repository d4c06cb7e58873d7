"""Leaving a cluster removes all containers, wherever the agent's start has come to."""

import asyncio
import random

import pytest

from manager.dispatcher.switch import DispatcherSwitch
from node.settings.config import DaemonConfig
from node.stored.identity import Identity
from node.workloads.containers import Containers
from node.workloads.resources import NodeResources
from proto.clock import SystemClock
from proto.objects import NodeDescription
from tests.support.simruntime import SimNetwork, SimRuntime, SimScript
from worker.images.store import ImageStore
from worker.runtime.api import ContainerConfig
from worker.task.container import PREPARED_LABEL, prepared_label
from worker.task.events import Prepared

IDENTITY = Identity(
    node_id="n1",
    cluster_id="c1",
    role="worker",
    advertise_addr="10.0.0.1:2377",
    listen_addr="0.0.0.0:2377",
)


@pytest.mark.parametrize("seconds", [0.0, 0.001, 0.002, 0.004, 0.01, 0.1])
async def test_a_node_leaves_while_its_agent_starts(tmp_path, seconds):
    """The agent neither goes on with containers that are removed, nor stops the removal."""
    config = DaemonConfig(state_dir=tmp_path, run_dir=tmp_path / "run")
    clock = SystemClock()
    images = await ImageStore.open(config.images_dir, clock)
    runtime = SimRuntime(clock, lambda _: SimScript(create_seconds=0, start_seconds=0))
    labels = {PREPARED_LABEL: prepared_label(Prepared(image_id="sha256:1"))}
    await runtime.create(ContainerConfig(id="c" * 64, argv=("db",), labels=labels))
    containers = Containers(
        config,
        NodeResources(config, images),
        images=images,
        runtime=runtime,
        network=SimNetwork(),
        dispatcher=DispatcherSwitch(),
        describe=NodeDescription,
        clock=clock,
        rng=random.Random(1),
    )
    containers.start(IDENTITY)
    await asyncio.sleep(seconds)
    await containers.remove()
    assert runtime.configs() == {}
    await images.close()
