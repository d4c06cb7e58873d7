"""An update waits for as long as its migration runs."""

import pytest
from msgspec.structs import replace

from manager.dispatcher.statuses import write_status
from proto.objects import RestartCondition, RestartPolicy, TaskStatus, UpdateState
from proto.sessions.assignments import StatusUpdate
from proto.states import TaskState
from tests.unit.volumes.conftest import service


def specs(version, **labels):
    """Return two migrations in a row, and the service that awaits the second."""
    once = RestartPolicy(condition=RestartCondition.NONE)
    found = [service(name, version=version, restart=once) for name in ("first", "second")]
    found.append(service("web", version=version))
    for i, before in ((1, "first"), (2, "second")):
        more = {"swarm.depends.on": f"{before}=completed", **(labels if i == 2 else {})}
        found[i] = replace(found[i], labels={**found[i].labels, **more})
    return found


async def complete(world, name):
    """Let a migration's task exit with 0."""
    (task,) = world.list_tasks(name)
    update = StatusUpdate(task.id, TaskStatus(state=TaskState.COMPLETE, timestamp=world.now))
    await world.store.update(lambda tx: write_status(tx, task.node_id, update))
    await world.settle()


@pytest.mark.parametrize(
    ("labels", "state"),
    [({}, UpdateState.COMPLETED), ({"swarm.update.timeout": "20m"}, UpdateState.PAUSED)],
)
async def test_only_a_timeout_of_its_own_ends_the_wait(world, labels, state):
    """Each migration takes half an hour."""
    for version in (0, 1):
        await world.deploy(*specs(version, **labels))
        for name in ("first", "second"):
            world.now += 1800 * version
            await world.settle()
            await complete(world, name)
    assert world.service("web").update_status.state is state
