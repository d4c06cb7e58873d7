"""A cluster in memory whose tasks behave as the names of their images say."""

import pytest
from msgspec.structs import replace

from manager.control.stacks.revisions import Origin
from manager.dispatcher.statuses import write_status
from manager.store.volumes.replicated.rows import is_up
from manager.store.volumes.rows import find_spec
from proto.objects import NodeState, ResourceRequirements, Resources, TaskStatus
from proto.sessions.assignments import StatusUpdate
from proto.states import TaskState
from tests.unit.volumes.conftest import VolumeWorld, service

ENDS = {"crashes": TaskState.FAILED, "exits": TaskState.COMPLETE}


def app(name, version, *volumes, labels=None, update=None, endpoint=None, **rest):
    """Return a spec. A version may begin with missing, crashes, exits, deaf or unhealthy."""
    spec = service(name, *volumes, version=version, **rest)
    return replace(spec, labels=spec.labels | (labels or {}), update=update, endpoint=endpoint)


class ServingWorld(VolumeWorld):
    """`events` has each start and stop of a process."""

    def __init__(self):
        super().__init__()
        self.events = []
        self.ends = dict(ENDS)

    def read_version(self, task):
        """Return the tag of a task's image."""
        return find_spec(self.view, task).task.container.image.partition(":")[2]

    def _report_tasks(self, tx):
        for task in sorted(tx.tasks, key=lambda task: task.id):
            old, version = task.status.state, self.read_version(task)
            if task.id in self.slow:
                continue
            if not TaskState.ASSIGNED <= old <= TaskState.RUNNING or not is_up(tx, task.node_id):
                continue
            state, kind = min(task.desired_state, TaskState.SHUTDOWN), version.partition("-")[0]
            name = f"{find_spec(tx, task).name} {version}"
            if kind == "missing":
                state = TaskState.REJECTED
            elif state is TaskState.RUNNING:
                self.events += [f"start {name}"] * (old < TaskState.STARTING)
                state = TaskState.STARTING if kind == "unhealthy" else self.ends.get(kind, state)
            elif old is TaskState.RUNNING:
                self.events.append(f"stop {name}")
            if state is not old:
                self.report(tx, task, state)

    def report(self, tx, task, state):
        """Store a task's new state."""
        err = {TaskState.REJECTED: "No such image", TaskState.FAILED: "exit 1"}.get(state, "")
        status = TaskStatus(state=state, timestamp=self.now, err=err)
        if self.read_version(task) == "deaf":
            status = replace(status, closed_ports=(80,))
        assert not write_status(tx, task.node_id, StatusUpdate(task.id, status))

    async def lose_tasks(self, how="crash"):
        """End all processes: they crash, are stopped as by a backup, or their nodes go down."""
        alive = [
            t for t in self.view.tasks if t.status.state in {TaskState.STARTING, TaskState.RUNNING}
        ]
        if how == "down":
            await self._set_nodes(NodeState.DOWN)
            await self.settle()
            await self._set_nodes(NodeState.READY)
        for task in alive if how == "crash" else ():
            await self.store.update(lambda tx, task=task: self.report(tx, task, TaskState.FAILED))
        for task in alive if how == "stop" else ():
            stopped = replace(task, desired_state=TaskState.SHUTDOWN)
            await self.store.update(lambda tx, stopped=stopped: tx.update(stopped))
        await self.settle()

    async def _set_nodes(self, state):
        for node in self.view.nodes:
            await self.change_node(node.id, state)

    async def roll_back(self, number=0):
        """Roll the stack back."""
        await self.control.stacks.roll_back("shop", number, {}, Origin())
        await self.settle()

    def list_running(self, name):
        """Return the versions that run under a service's name, also after its removal."""
        tasks = (task for task in self.view.tasks if task.status.state is TaskState.RUNNING)
        return sorted(self.read_version(t) for t in tasks if find_spec(self.view, t).name == name)

    def read_status(self, name):
        """Return the message of a service's update."""
        return self.service(name).update_status.message

    def take_events(self):
        """Return the events since the last call."""
        events, self.events = self.events, []
        return events


@pytest.fixture
async def world():
    """The nodes m1, w1 and w2, with 4 GB each."""
    world = await ServingWorld().start()
    for node in world.view.nodes:
        description = replace(node.description, resources=Resources(memory_bytes=4 << 30))
        await world.change_node(node.id, description=description)
    return world


def reserve(gigabytes):
    """Return the resources of a task."""
    return ResourceRequirements(reservations=Resources(memory_bytes=gigabytes << 30))
