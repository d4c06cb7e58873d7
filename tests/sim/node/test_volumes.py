"""No change of nodes, rights or settings starts a task on an empty volume, or on a forbidden node.

The story runs the real store, control API and orchestrator passes. Nodes are played by a function
that starts and stops what they are told, and keeps its own record of where each slot's data is.
"""

import os
import random
from collections import Counter

import msgspec
import pytest

from manager.control.evictions import check_evictions, settle_nodes
from manager.orchestrator import homes
from manager.orchestrator.nodes import Nodes
from manager.orchestrator.step import step
from manager.orchestrator.storing import state_of, write
from proto.errors import DeniedError, PreconditionError
from proto.objects import (
    Grant,
    Mount,
    NodeAvailability,
    NodeRole,
    NodeState,
    NodeStatus,
    Placement,
    ReplicatedMode,
    spec_version_id,
)
from proto.states import TaskState
from scheduler import Needs, Usage, meets_constraints
from scheduler.filters import may_use_node
from tests.unit.access.conftest import SHOP, World, node_of, spec_of

pytestmark = pytest.mark.long

replace = msgspec.structs.replace
FIRST = int(os.environ.get("SWARM_SIM_FIRST", "0"))
SEEDS = int(os.environ.get("SWARM_SIM_SEEDS", "4"))
STEPS = 120
NAMES = ("db", "queue")
CONSTRAINTS = ((), (), ("node.labels.disk==ssd",), ("node.role==worker",), ("node.id!=w1",))


class Story:
    """Two services with volumes, a user and an administrator."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.world = World()
        self.now = 2e9
        self.data = {}  # by service and slot: the node that has run it last
        self.may_leave = set()  # the services and nodes of which a command said so
        self.grant_id = ""
        self.lines = []
        self.counts = Counter()

    async def play(self):
        """Draw the events, and check each task that starts."""
        world = await self.world.start()
        await world.collection(SHOP)
        await world.user("alice", default_collection=SHOP)
        await world.grant("alice", "restricted-control", SHOP)
        events = (
            *(self.change_node,) * 6,
            *(self.update, self.update, self.scale, self.recreate, self.roll_back),
            *(self.change_grant, self.change_settings, self.join, self.fail_task, self.cut),
        )
        for _ in range(STEPS):
            event = self.rng.choice(events) if self.rng.random() < 0.98 else self.remove_node
            name = self.rng.choice(NAMES)
            if not world.view.services.count("name", name):
                event = self.create
            try:
                warnings = await event(name) or []
            except (DeniedError, PreconditionError) as error:
                self.lines.append(f"{event.__name__} {name}: refused: {error.message}")
                self.counts["refused"] += 1
            else:
                self.lines.append(f"{event.__name__} {name}: {warnings}")
                self.note(name, warnings)
            await world.mark_nodes()
            for _ in range(self.rng.randint(1, 5)):
                await self.run_pass()

    def note(self, name, warnings):
        """Only a command that says so lets tasks leave, and only the nodes that it excludes."""
        if any("with an empty volume" in warning for warning in warnings):
            task = replace(self.world.service(name).spec.task, ownership=None)
            nodes = self.world.view.nodes
            self.may_leave |= {(name, n.id) for n in nodes if not meets_constraints(task, n)}

    def draw_node(self):
        """Return one of the nodes."""
        return self.rng.choice(sorted(self.world.view.nodes, key=lambda node: node.id))

    def draw_author(self):
        """Return the user or the administrator."""
        return self.rng.choice(("alice", "alice", ""))

    async def create(self, name):
        """Create a service, perhaps with other constraints than its predecessor."""
        placement = Placement(constraints=self.rng.choice(CONSTRAINTS))
        mounts = (Mount(source=name, target="/data"),)
        spec = spec_of(name, mounts=mounts, task={"placement": placement})
        services = self.world.as_("alice").services
        return services.warn_of_creation(await services.create(spec))

    async def recreate(self, name):
        """Remove a service; a later event creates it again."""
        await self.world.control.services.remove(name)

    async def change(self, name, **fields):
        """Update a service as a client does."""
        service = self.world.service(name)
        spec = replace(service.spec, **fields)
        spec = replace(spec, task=replace(spec.task, ownership=None))
        return await self.world.as_(self.draw_author()).services.update(name, service.version, spec)

    async def update(self, name):
        """Replace the tasks, perhaps with other constraints."""
        task = self.world.service(name).spec.task
        task = replace(task, force_update=task.force_update + 1)
        if self.rng.random() < 0.4:
            task = replace(task, placement=Placement(constraints=self.rng.choice(CONSTRAINTS)))
        return await self.change(name, task=task)

    async def scale(self, name):
        """Remove or add slots."""
        return await self.change(name, mode=ReplicatedMode(replicas=self.rng.randint(0, 2)))

    async def roll_back(self, name):
        """Return to the previous spec, with its constraints."""
        service, control = self.world.service(name), self.world.as_(self.draw_author())
        return await control.services.update(name, service.version, service.spec, rollback=True)

    async def change_node(self, _name):
        """Change a role, labels, the availability or the collection, mostly by force."""
        node, collection = self.draw_node(), ""
        spec = self.rng.choice(
            (
                replace(node.spec, role=self.rng.choice(tuple(NodeRole))),
                replace(node.spec, labels=self.rng.choice(({}, {"disk": "ssd"}))),
                replace(node.spec, availability=self.rng.choice(tuple(NodeAvailability))),
                replace(node.spec, availability=NodeAvailability.ACTIVE),
                node.spec,
            )
        )
        if spec is node.spec:
            collection = self.rng.choice((SHOP, "/Shared"))
        control, force = self.world.as_("", collection), self.rng.random() < 0.7
        warnings = await control.nodes.update(node.id, node.version, spec, force=force)
        await self.world.store.update(
            lambda tx: tx.update(replace(tx.nodes.get(node.id), role=spec.role))
        )
        return warnings

    async def change_grant(self, _name):
        """Give the user her team's nodes, or take them away."""
        world = self.world
        if len(world.view.grants) == 1:
            self.grant_id = await world.grant("alice", "scheduler", SHOP)
        else:
            await world.store.update(lambda tx: tx.delete(Grant, self.grant_id))

    async def change_settings(self, _name):
        """Open or close managers and shared nodes."""
        settings = replace(
            self.world.view.access_settings,
            schedules_on_managers=self.rng.random() < 0.5,
            schedules_on_shared=self.rng.random() < 0.8,
        )

        def change(tx):
            before = settle_nodes(tx)
            (tx.update if settings.version else tx.create)(settings)
            return check_evictions(before, tx, force=True)

        return await self.world.store.update(change)

    async def join(self, _name):
        """Add a worker."""
        node = node_of(f"w{len(self.lines) + 10}")
        await self.world.store.update(lambda tx: tx.create(node))

    async def cut(self, _name):
        """Lose a node, or get it back."""
        node = self.draw_node()
        state = NodeState.DOWN if self.rng.random() < 0.3 else NodeState.READY
        lost = replace(node, status=NodeStatus(state=state))
        await self.world.store.update(lambda tx: tx.update(lost))

    async def remove_node(self, _name):
        """Give up a node with its data."""
        node = self.draw_node()
        warnings = await self.world.control.nodes.remove(node.id, force=True)
        self.data = {slot: home for slot, home in self.data.items() if home != node.id}
        return [warning for warning in warnings if "empty" not in warning]

    async def fail_task(self, name):
        """Let the tasks of a service crash."""
        for task in self.world.view.tasks.find("service_id", self.world.service(name).id):
            if task.status.state is TaskState.RUNNING:
                await self.report(task, TaskState.FAILED)

    async def report(self, task, state):
        """Store what a node says."""
        running_at = self.now if state is TaskState.RUNNING else task.status.running_at
        status = replace(task.status, state=state, timestamp=self.now, running_at=running_at)
        await self.world.store.update(lambda tx: tx.update(replace(task, status=status)))

    async def run_pass(self):
        """Run the orchestrator over each service, and then let the nodes act."""
        store = self.world.store
        self.now += self.rng.choice((0.1, 10.0, 70.0))
        view = store.view()
        for service_id in sorted({row.service_id for row in view.spec_versions}):
            plan = step(
                state_of(store.view(), service_id),
                nodes=Nodes(view.nodes),
                usage=Usage((), lambda _task: Needs()),
                history_limit=self.rng.choice((1, 5)),
                now=self.now,
                rng=self.rng,
            )
            assert await store.update(lambda tx, plan=plan: write(tx, plan))
        for task in sorted(store.view().tasks, key=lambda task: task.id):
            node, state = view.nodes.get(task.node_id), task.status.state
            if node is None or node.status.state is NodeState.DOWN or state.is_terminal:
                continue
            if task.desired_state > TaskState.RUNNING and state >= TaskState.ASSIGNED:
                await self.report(task, TaskState.SHUTDOWN)
            elif task.desired_state is TaskState.RUNNING and state is TaskState.ASSIGNED:
                self.check_start(task, node)
                await self.report(task, TaskState.RUNNING)

    def check_start(self, task, node):
        """The invariant."""
        spec = self.world.view.spec_versions.get(
            spec_version_id(task.service_id, task.spec_version)
        ).spec
        home = self.data.get((spec.name, task.slot), node.id)
        self.lines.append(f"  {spec.name}.{task.slot} starts on {node.id}; data on {home}")
        story = "\n".join(self.lines[-30:])
        is_paused = node.spec.availability is NodeAvailability.PAUSE
        assert is_paused or may_use_node(spec.task, node), f"forbidden node:\n{story}"
        assert home == node.id or (spec.name, home) in self.may_leave, f"empty volume:\n{story}"
        if meets_constraints(self.world.service(spec.name).spec.task, node):
            self.may_leave.discard((spec.name, node.id))
        self.data[spec.name, task.slot] = node.id
        self.counts["started"] += 1


@pytest.mark.parametrize("seed", range(FIRST, FIRST + SEEDS))
async def test_tasks_stay_with_their_data(seed):
    """They leave only after a command that has said so."""
    story = Story(seed)
    await story.play()
    assert story.counts["started"] > 0


async def test_the_story_finds_a_task_that_follows_rights(monkeypatch):
    """The planted mistake is that any node that does not fit releases its data."""
    monkeypatch.setattr(
        homes, "is_released", lambda _, spec, node: not meets_constraints(spec, node)
    )

    async def play_all():
        for seed in range(10):
            await Story(seed).play()

    with pytest.raises(AssertionError, match="empty volume"):
        await play_all()
