"""A cluster in memory whose nodes run what they are told, and report volumes on request."""

from functools import partial
from unittest import mock

import pytest
from msgspec.structs import replace

from manager.allocator.addresses import AddressAllocator
from manager.allocator.endpoints import allocate_places
from manager.control.deployments.request import Deployment, WantedService
from manager.control.stacks.revisions import Origin
from manager.dispatcher.statuses import write_status
from manager.doctor.volumes import check_local_volumes
from manager.orchestrator.nodes import Nodes
from manager.orchestrator.passes import step
from manager.orchestrator.storing import state_of, write
from manager.orchestrator.waits.dependencies import find_start_wait, find_update_wait
from manager.store.tasks.occupancy import usage_in
from manager.store.volumes import following
from manager.store.volumes.missing import give_up
from manager.store.volumes.replicated.rows import find_pin, is_up
from manager.store.volumes.reports import store_report
from manager.store.volumes.rows import get_volume
from manager.store.volumes.usage import describe_use
from proto.objects import (
    LocalVolume,
    Mount,
    NodeStatus,
    Placement,
    ReplicatedMode,
    TaskStatus,
    VolumeContent,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.sessions.assignments import StatusUpdate
from proto.states import TaskState
from proto.volumes.volumereports import VolumeReport
from tests.unit.access.conftest import World, spec_of


def service(name, *sources, on="", replicas=1, mode=None, labels=None, version=0, **task):
    """Return a spec of the stack shop; `on` is a node, or `!` and a node."""
    constraints = (f"node.id{'!' if on[0] == '!' else '='}={on.lstrip('!')}",) if on else ()
    mounts = tuple(
        Mount(source=source, target=f"/data{i}", volume_labels=labels or {})
        for i, source in enumerate(sources)
    )
    most = task.pop("per_node", 0)
    task = {"placement": Placement(constraints=constraints, max_replicas_per_node=most), **task}
    spec = spec_of(
        name, labels={NAMESPACE_LABEL: "shop"}, image=f"web:{version}", mounts=mounts, task=task
    )
    return replace(spec, mode=mode or ReplicatedMode(replicas=replicas))


class VolumeWorld(World):
    """It is its own clock, which advances with each step."""

    def __init__(self):
        self.now = 2e9
        self.rounds = 12  # of each `settle`
        self.slow = set()  # the IDs of the tasks that do not stop
        self.rejecting = set()  # the nodes that reject tasks
        self.clients = None  # what the proxies have reported
        super().__init__(clock=self)

    def wall(self):
        """Read the time."""
        return self.now

    monotonic = wall

    async def deploy(self, *specs, by="", prunes=True):
        """Replace the stack's services, let the cluster settle, and return the warnings."""
        self.now += 10
        wanted = Deployment(stack="shop", services=tuple(map(WantedService, specs)), prunes=prunes)
        control = self.as_(by) if by else self.control
        outcome = await control.stacks.deploy(wanted, Origin())
        await self.settle()
        return "\n".join(outcome.warnings)

    async def leave(self, *specs):
        """Deploy while volumes cannot be moved, so that constraints leave them."""
        with mock.patch.object(following, "_find_obstacle", return_value="it is pinned"):
            return await self.deploy(*specs)

    async def give_up_node(self, node):
        """Remove a node, and ask for empty volumes in the place of its own."""
        await self.control.nodes.remove(node, force=True)
        for row in list(self.view.table(LocalVolume).find("node_id", node)):
            await self.store.update(lambda tx, row=row: give_up(tx, row))
        await self.settle()

    async def remove_stack(self):
        """Remove all services."""
        for row in self.control.services.all():
            await self.control.services.remove(row.id)
        await self.settle()

    async def settle(self):
        """Run passes, and let the nodes act."""
        for _ in range(self.rounds):
            self.now += 6
            names = {row.service_id: row.spec.name for row in self.view.spec_versions}
            for service_id in sorted(names, key=lambda key: (names[key], key)):
                view = self.view
                plan = step(
                    state_of(view, service_id),
                    nodes=Nodes(view.nodes),
                    usage=usage_in(view, lambda: None),
                    history_limit=5,
                    now=self.now,
                    rng=self.rng,
                    obstacle=find_start_wait(view, service_id, self.now),
                    update_obstacle=find_update_wait(view, service_id),
                    addresses=partial(allocate_places, view, AddressAllocator(view)),
                    view=view,
                    pin=(row := view.services.get(service_id)) and find_pin(view, row),
                    clients=self.clients,
                )
                assert await self.store.update(lambda tx, plan=plan: write(tx, plan))
            await self.store.update(self._report_tasks)

    def _report_tasks(self, tx):
        for task in sorted(tx.tasks, key=lambda task: task.id):
            is_alive = TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING
            is_due = task.id not in self.slow
            if is_alive and is_due and is_up(tx, task.node_id):
                state = min(task.desired_state, TaskState.SHUTDOWN)
                if task.node_id in self.rejecting and not task.status.running_at:
                    state = TaskState.REJECTED
                status = TaskStatus(state=state, timestamp=self.now)
                assert not write_status(tx, task.node_id, StatusUpdate(task.id, status))

    async def fill(self, node, name, content=VolumeContent.DATA, collection="/", **fields):
        """Let a node report a volume that has just changed."""
        self.now += 10
        created_at = get_volume(self.view, node, name).volume_created_at or self.now
        report = VolumeReport(name, created_at, collection, content, self.now, **fields)
        await self.store.update(lambda tx: store_report(tx, node, report, tx.base, is_wanted=False))

    async def change_node(self, name, state=None, **fields):
        """Change a node's row."""
        fields |= {} if state is None else {"status": NodeStatus(state=state)}
        await self.store.update(lambda tx: tx.update(replace(tx.nodes.get(name), **fields)))

    def list_tasks(self, name):
        """Return the wanted tasks of a service, by slot."""
        tasks = self.view.tasks.find("service_id", self.service(name).id)
        wanted = (task for task in tasks if task.desired_state <= TaskState.RUNNING)
        return sorted(wanted, key=lambda task: (task.slot, task.node_id))

    def locate(self, *names):
        """Return the nodes of the tasks of services, or why they have none."""
        return [t.node_id or t.status.err for name in names for t in self.list_tasks(name)]

    def read_use(self, node, name):
        """Return what lists say about a volume."""
        use = describe_use(self.view, get_volume(self.view, node, name), lambda _: True)
        return use.state, *use.services

    def check(self):
        """Return the findings of the doctor."""
        return "\n".join(f"{c.grade}: {c.what}" for c in check_local_volumes(self.view, self.now))


@pytest.fixture
async def world():
    """The nodes m1, w1 and w2; the scheduler prefers them in this order."""
    return await VolumeWorld().start()
