"""The jobs of `swarm run`: where they run, what they have, and what they leave alone."""

import pytest
from msgspec.structs import replace

from manager.alerts.health import find_unhealthy
from manager.control.services.runs import (
    ENDED_SECONDS,
    RunRequest,
    create_run,
    list_idle_runs,
    remove_run,
)
from manager.store.volumes.rows import get_volume
from proto.errors import ConflictError, NotFoundError, PreconditionError
from proto.ids import new_id
from proto.objects import EndpointSpec, NodeState, PortConfig
from tests.unit.access.conftest import with_container
from tests.unit.volumes.conftest import service

ONE = {"swarm.volume.writers": "one"}


async def run(world, name, **asked):
    """Create a run, and let it start."""
    run_id = new_id(world.rng)
    row = await world.store.update(lambda tx: create_run(tx, run_id, name, RunRequest(**asked)))
    await world.settle()
    return row


async def scale(world, name, replicas):
    """Change only the number of replicas."""
    row = world.service(name)
    spec = replace(row.spec, mode=replace(row.spec.mode, replicas=replicas))
    await world.control.services.update(name, row.version, spec)
    await world.settle()


async def test_run_goes_to_the_data_of_a_stopped_service_and_binds_nothing(world):
    """The name of the volume and a variable depend on the slot."""
    spec = with_container(env=("SLOT={{.Service.Name}}.{{.Task.Slot}}", "A=a"), args=("serve",))(
        service("db", "rows-{{.Task.Slot}}", on="w2")
    )
    await world.deploy(replace(spec, endpoint=EndpointSpec(ports=(PortConfig(target_port=80),))))
    await world.fill("w2", "rows-1")
    row = world.service("db")
    free = replace(row.spec.task, placement=service("db").task.placement)
    await world.control.services.update("db", row.version, replace(row.spec, task=free))
    await scale(world, "db", 0)
    before = get_volume(world.view, "w2", "rows-1").bindings
    job = await run(world, "db", entrypoint=("sh",), env=("A={{",))
    container = job.spec.task.container
    assert world.locate(job.spec.name) == ["w2"]
    assert (container.mounts[0].source, container.args) == ("rows-1", ())
    assert container.env == ("SLOT=db.1", 'A={{"{{"}}')
    assert (job.spec.labels, job.endpoint.ports, job.endpoint.virtual) == ({}, (), ())
    assert get_volume(world.view, "w2", "rows-1").bindings == before


async def test_single_writer_holds_in_both_directions(world):
    """Also while the task of a removed run is still stopping."""
    await world.deploy(service("db", "rows", labels=ONE), service("tool", "rows", replicas=0))
    for name in ("db", "tool"):
        with pytest.raises(ConflictError, match="rows allows one writer, and service db has it"):
            await run(world, name)
    await scale(world, "db", 0)
    job = await run(world, "db")
    with pytest.raises(ConflictError, match="another command of swarm run"):
        await run(world, "tool")
    await scale(world, "db", 1)
    assert world.locate("db") == ["waiting for a command of swarm run to stop writing to rows"]
    world.slow = {task.id for task in world.list_tasks(job.spec.name)}
    await world.store.update(lambda tx: remove_run(tx, job.id))
    await world.settle()
    assert "to stop and release its volumes" in world.locate("db")[0]
    world.slow = set()
    await world.settle()
    assert world.locate("db") == ["m1"]


async def test_run_never_starts_without_the_data(world):
    """Its node is down."""
    await world.deploy(service("db", "rows", on="w1"))
    await world.fill("w1", "rows")
    await world.change_node("w1", NodeState.DOWN)
    with pytest.raises(PreconditionError, match="is on node w1: "):
        await run(world, "db")


async def test_run_outlasts_deployments_raises_no_alert_and_goes_with_its_service(world):
    """It is in no stack."""
    await world.deploy(service("web"))
    job = await run(world, "web")
    (task,) = world.list_tasks(job.spec.name)
    await world.deploy(service("web", version=1))
    assert (world.list_tasks(job.spec.name), list_idle_runs(world.view)) == ([task], {})
    world.rejecting = {"m1", "w1", "w2"}
    failed = await run(world, "web")
    assert list_idle_runs(world.view) == {failed.id: ENDED_SECONDS}
    assert find_unhealthy(world.view) == []
    with pytest.raises(NotFoundError):
        await world.store.update(lambda tx: remove_run(tx, job.run_of))
    await world.control.services.remove("web")
    assert world.control.services.all() == []
