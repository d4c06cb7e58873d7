"""What containers need stays, also while no agent knows them."""

import asyncio
import random
from unittest import mock

import msgspec
import pytest
import structlog

from manager.dispatcher.switch import DispatcherSwitch
from node.settings.config import DaemonConfig
from node.workloads.resources import NodeResources
from proto.clock import SystemClock
from proto.ids import container_id_of
from proto.objects import NodeDescription, ServiceSpec, Task
from tests.support.simruntime import SimNetwork, SimRuntime
from worker.agent import Agent
from worker.api import Assignment
from worker.images.store import ImageStore
from worker.runtime.api import ContainerConfig, ContainerMount
from worker.task.container import PREPARED_LABEL, prepared_label
from worker.task.events import Prepared


@pytest.fixture
async def node(tmp_path):
    """Have a node whose agent does not run yet."""
    config = DaemonConfig(state_dir=tmp_path, run_dir=tmp_path / "run")
    images = await ImageStore.open(config.images_dir, SystemClock())
    yield NodeResources(config, images), images
    await images.close()


def new_agent(tmp_path, images, runtime):
    """Make an agent without a manager."""
    clock = SystemClock()
    return Agent(
        tmp_path / "worker",
        "n1",
        NodeDescription(),
        runtime=runtime,
        images=images,
        network=SimNetwork(),
        dispatcher=DispatcherSwitch(),
        clock=clock,
        rng=random.Random(1),
    )


@pytest.mark.parametrize("is_known", [True, False])
async def test_what_containers_have_is_in_use_before_an_agent_knows_them(node, tmp_path, is_known):
    """A prune leaves it alone right after the daemon's start, and while its network is broken.

    And also while only a manager could say whose containers they are, as the node's own database
    of tasks was damaged.
    """
    resources, images = node
    volumes = resources.volumes
    (tmp_path / "srv").mkdir()
    device = {"type": "none", "o": "bind", "device": str(tmp_path / "srv")}
    for name, options in (("db", {}), ("part", {}), ("srv", device), ("free", {})):
        volumes.create(name, now=1.0, options=options)
    sources = [volumes.inspect(name).path for name in ("db", "part", "srv")]
    config = ContainerConfig(
        id="c1",
        argv=("db",),
        labels={PREPARED_LABEL: prepared_label(Prepared(image_id="sha256:1"))},
        mounts=(
            ContainerMount(type="bind", source=sources[0], target="/db"),
            ContainerMount(type="bind", source=sources[1], target="/part", subpath="a/b"),
            ContainerMount(type="bind", source=sources[2], target="/srv"),
        ),
    )
    directory = tmp_path / "containers" / "c1"
    directory.mkdir(parents=True)
    (directory / "container.json").write_bytes(msgspec.json.encode(config))

    runtime = SimRuntime(SystemClock())
    if not is_known:
        await runtime.create(config)
    for agent in (None, new_agent(tmp_path, images, runtime)):
        resources.agent = agent
        used = {"db": ("c1",), "part": ("c1",), "srv": ("c1",)}
        assert resources.volumes_in_use() == used
        assert resources.images_in_use()["sha256:1"].is_running

    running = asyncio.create_task(agent.run())
    with structlog.testing.capture_logs() as lines:
        async with asyncio.timeout(60):
            # The log has no event to wait for.
            while not any(line["event"] == "agent_started" for line in lines):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
    assert agent.knows_all_containers is is_known
    assert resources.volumes_in_use() == ({} if is_known else used)
    assert set(resources.images_in_use()) == (set() if is_known else {"sha256:1"})
    await agent.close()
    await running


async def test_use_of_one_volume_reads_no_other_records(node, tmp_path, monkeypatch):
    """Otherwise the removal of many volumes is quadratic."""
    agent = new_agent(tmp_path, node[1], SimRuntime(SystemClock()))
    for name, owner in (("owned", "c1"), ("other", "c2"), ("named", "")):
        agent.volumes.create(name, now=1.0, owner=owner)
    assert agent.volumes_in_use() == {"owned": ("c1",), "other": ("c2",)}
    monkeypatch.setattr(agent.volumes, "all", None)
    assert agent.volumes_in_use("owned") == {"owned": ("c1",)}
    assert agent.volumes_in_use("named") == agent.volumes_in_use("missing") == {}


async def test_one_container_is_found_without_describing_others(node, tmp_path, monkeypatch):
    """Nor the images that it does not use. Each exec begins with such a lookup."""
    resources, images = node
    resources.agent = agent = new_agent(tmp_path, images, SimRuntime(SystemClock()))
    for key in ("t1", "t2"):
        assignment = Assignment(
            task=Task(id=key, service_id="s1", slot=1, spec_version=1), spec=ServiceSpec(name="web")
        )
        prepared = Prepared(image_id=f"sha256:{key}")
        agent._table.machines[key] = mock.Mock(
            task_id=key, assignment=assignment, prepared=prepared
        )
    monkeypatch.setattr(
        "worker.agent.summary_of", describe := mock.Mock(side_effect=lambda m, *_: m)
    )
    monkeypatch.setattr(images, "images", find_images := mock.Mock(wraps=images.images))
    assert resources.container("web.1.t2").task_id == "t2"
    assert resources.container(container_id_of("t2")).task_id == "t2"
    assert resources.container("web") is resources.container("") is None
    assert describe.call_count == 2
    assert find_images.call_args_list[0] == mock.call({"sha256:t2"})
    assert len(resources.containers()) == 2
