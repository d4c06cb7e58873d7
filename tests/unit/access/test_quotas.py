"""Quotas count what specs ask for, in a collection and below it."""

import pytest

from manager.access.quotas import Usage, allowances_of, check_allowances, usage_in, usage_of_tasks
from manager.control.access.collections import update_collection
from manager.control.deployments.request import Deployment, WantedService
from manager.control.stacks.revisions import Origin
from proto.errors import DeniedError
from proto.objects import (
    EndpointSpec,
    GlobalMode,
    PortConfig,
    ReplicatedJobMode,
    ReplicatedMode,
    ResourceRequirements,
    Resources,
    UpdateConfig,
)
from proto.parsing.names import NAMESPACE_LABEL
from tests.unit.access.conftest import BANK, SHOP, replace, spec_of, with_container

MIB = 2**20


def sized(name, replicas=1, *, cpus=0.0, mib=0, ports=0, **values):
    """Return a spec with limits."""
    limits = Resources(nano_cpus=int(cpus * 1e9), memory_bytes=mib * MIB)
    spec = spec_of(name, task={"resources": ResourceRequirements(limits=limits)})
    endpoint = EndpointSpec(ports=tuple(PortConfig(target_port=80 + i) for i in range(ports)))
    return replace(spec, **{"mode": ReplicatedMode(replicas), "endpoint": endpoint, **values})


async def limit(world, path=SHOP, *, by="", **limits):
    """Set a quota."""
    await world.as_(by).transact(lambda tx: update_collection(tx, path, None, limits))


def scaled(replicas):
    """Return a change of the replicas."""
    return lambda spec: replace(spec, mode=ReplicatedMode(replicas))


@pytest.mark.parametrize(
    ("quota", "size", "words"),
    [
        ({"tasks": 4}, {}, "tasks of collection /Shared/shop would come to 6, but its quota is 4"),
        ({"nano_cpus": 2 * 10**9}, {"cpus": 0.5}, "CPU .* 3, but its quota is 2"),
        ({"memory_bytes": 256 * MIB}, {"mib": 64}, "384 MiB, but its quota is 256 MiB"),
        ({"ports": 2}, {"ports": 1}, "published ports .* 3, but its quota is 2"),
    ],
)
async def test_each_quota_covers_the_collections_below(world, quota, size, words):
    """It holds for administrators too, and not for other collections."""
    await limit(world, **quota)
    await world.collection(f"{SHOP}/test")
    await world.as_("alice").services.create(sized("a", 2, **size))
    await world.as_("alice", f"{SHOP}/test").services.create(sized("b", 2, **size))
    for by in ("alice", ""):
        with pytest.raises(DeniedError, match=words):
            await world.as_(by, SHOP).services.create(sized("c", 2, **size))
    await world.as_("bob").services.create(sized("c", 2, **size))
    with pytest.raises(DeniedError, match="quota exceeded"):
        await world.update("", "c", collection=SHOP)


async def test_a_cpu_or_memory_quota_needs_limits(world):
    """A task without one could use the whole node."""
    await limit(world, memory_bytes=256 * MIB)
    with pytest.raises(DeniedError, match="needs a memory limit"):
        await world.as_("alice").services.create(sized("a", cpus=1))


async def test_a_collection_above_its_quota_can_still_be_updated_and_shrink(world):
    """But a rollback cannot make it grow again."""
    await world.as_("alice").services.create(sized("web", 5))
    await limit(world, tasks=2)
    await world.update("alice", change=with_container(image="web:2"))
    await world.update("alice", change=scaled(4))
    with pytest.raises(DeniedError, match="quota exceeded"):
        await world.roll_back("alice")
    await limit(world, tasks=None)
    await world.update("alice", change=scaled(9))


@pytest.mark.parametrize(
    ("values", "tasks"),
    [
        ({"mode": GlobalMode()}, 2),
        ({"mode": ReplicatedJobMode(3, 100)}, 3),
        ({"labels": {"swarm.autoscale": "max=7,cpu=70%"}}, 7),
    ],
)
async def test_the_most_tasks_that_a_service_can_have_count(world, values, tasks):
    """Those of a global service are on the nodes that its author may use."""
    await world.as_("alice").services.create(sized("web", cpus=1, **values))
    assert usage_in(world.view, SHOP).tasks == tasks


async def test_an_update_that_may_roll_back_keeps_its_share(world):
    """Otherwise the automatic rollback would exceed the quota."""
    await world.as_("alice").services.create(
        sized("web", 5, update=UpdateConfig(failure_action="rollback"))
    )
    await world.update("alice", change=lambda spec: scaled(1)(with_container(image="bad:1")(spec)))
    assert usage_in(world.view, SHOP).tasks == 5


async def test_a_stack_counts_as_a_whole(world):
    """Its services may trade tasks, in any order; a dry run has the same answer."""
    await limit(world, tasks=4)

    def deploy(first, second, **options):
        labels = {NAMESPACE_LABEL: "app"}
        specs = (sized("app_a", first, labels=labels), sized("app_b", second, labels=labels))
        wanted = Deployment(stack="app", services=tuple(map(WantedService, specs)))
        return world.as_("alice").stacks.deploy(wanted, Origin("alice"), **options)

    await deploy(1, 3)
    await deploy(3, 1)
    for is_dry_run in (True, False):
        with pytest.raises(DeniedError, match="quota exceeded"):
            await deploy(3, 2, is_dry_run=is_dry_run)


async def test_containers_count_with_the_services(world):
    """Those of other collections do not."""
    await limit(world, tasks=3)
    await world.as_("alice").services.create(sized("web", 2))
    container = usage_of_tasks(1, 0, 0, 0)
    check_allowances(allowances_of(world.view, SHOP), SHOP, container, Usage(), [(BANK, container)])
    with pytest.raises(DeniedError, match="quota exceeded"):
        check_allowances(
            allowances_of(world.view, SHOP), SHOP, container, Usage(), [(SHOP, container)]
        )


async def test_a_team_cannot_lift_its_own_quota(world):
    """It can set one on a collection below."""
    await world.grant("alice", "full-control", SHOP)
    with pytest.raises(DeniedError, match=r"collection\.update on collection /Shared$"):
        await limit(world, by="alice", tasks=None)
    await world.collection(f"{SHOP}/test", by="alice")
    await limit(world, f"{SHOP}/test", by="alice", tasks=1)
    assert world.view.collections.get(f"{SHOP}/test").quota.tasks == 1
