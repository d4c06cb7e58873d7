"""A task sees the last acknowledged write, and runs on a permitted node, unless a command says so.

The stories run the real store, control API and orchestrator passes. Nodes are played by a function
that starts and stops what they are told, and keeps its own record of the data.
"""

import copy
import random
import re
from collections import Counter

import msgspec
import pytest

from manager.access.rights import ADMINISTRATOR
from manager.backups import placement, requests, settings
from manager.backups.namesakes import describe_unused
from manager.backups.sets import find_set, mark_missing, record_volume
from manager.control.deployments.request import Deployment, WantedService
from manager.control.nodes.evictions import find_evictions, settle_nodes
from manager.control.services.submission import Creation
from manager.control.stacks.revisions import Origin
from manager.dispatcher.statuses import write_status
from manager.orchestrator.nodes import Nodes
from manager.orchestrator.passes import step
from manager.orchestrator.storing import state_of, write
from manager.orchestrator.volumes import affinity
from manager.orchestrator.waits.dependencies import find_start_wait
from manager.replication import checks, local
from manager.store.volumes import holders, resolve
from manager.store.volumes.replicated.rows import find_pin, is_up
from manager.store.volumes.reports import forget_orphan, store_absence, store_report
from proto.errors import ConflictError, DeniedError, InvalidError, NotFoundError, PreconditionError
from proto.objects import (
    BackupEntry,
    BackupSet,
    Grant,
    LocalVolume,
    Mount,
    NodeAvailability,
    NodeRole,
    NodeState,
    NodeStatus,
    Placement,
    ReplicatedMode,
    VolumeContent,
    VolumeOperation,
    VolumeUser,
    spec_version_id,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.sessions.assignments import StatusUpdate
from proto.states import TaskState
from proto.volumes.backupwire import VolumeChoice
from proto.volumes.volumereports import VolumeReport
from scheduler import Needs, Usage, meets_constraints
from scheduler.filters import may_use_node
from tests.support.repetitions import choose_seeds
from tests.unit.access.conftest import SHOP, World, node_of, spec_of
from tests.unit.backups.conftest import KEYS, TARGET
from worker.copying.messages import VolumeFacts

pytestmark = pytest.mark.long

replace = msgspec.structs.replace
SEEDS = choose_seeds(4)
STEPS = 120
NAMES = ("db", "queue")
TAKES_OTHER = "tasks get that of their new node"
CONSTRAINTS = ((), (), ("node.labels.disk==ssd",), ("node.role==worker",), ("node.id!=w1",))


class Story:
    """Two services with volumes, a user and an administrator."""

    refusals = (DeniedError, PreconditionError)

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.now = 2e9
        self.world = World(clock=self)
        self.data = {}  # by service and slot: the node that has run it last
        self.may_leave = set()  # the services and nodes of which a command said so
        self.grant_id = ""
        self.lines = []
        self.counts = Counter()

    def wall(self):
        """Be the cluster's clock."""
        return self.now

    monotonic = wall

    def draw_event(self):
        """Return the next event, and what it concerns."""
        events = (
            *(self.change_node,) * 6,
            *(self.update, self.update, self.scale, self.recreate, self.roll_back),
            *(self.change_grant, self.change_settings, self.join, self.fail_task, self.cut),
        )
        event = self.rng.choice(events) if self.rng.random() < 0.98 else self.remove_node
        name = self.rng.choice(NAMES)
        return event if self.world.view.services.count("name", name) else self.create, name

    async def play(self):
        """Draw the events, and check each task that starts."""
        world = await self.world.start()
        await world.collection(SHOP)
        await world.user("alice", default_collection=SHOP)
        await world.grant("alice", "restricted-control", SHOP)
        for _ in range(STEPS):
            self.now += 1
            event, name = self.draw_event()
            try:
                warnings = await event(name) or []
            except self.refusals as error:
                self.lines.append(f"{event.__name__} {name}: refused: {error.message}")
                self.counts["refused"] += 1
            else:
                self.lines.append(f"{event.__name__} {name}: {warnings}")
                self.counts[event.__name__] += 1
                self.note(name, warnings)
            await world.mark_nodes()
            for _ in range(self.rng.randint(1, 5)):
                await self.run_pass()

    def note(self, name, warnings):
        """Only a command that says so lets tasks leave, and only the nodes that it excludes."""
        if any("with an empty volume" in text or TAKES_OTHER in text for text in warnings):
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
        return (await services.submit(Creation(spec))).warnings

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
            return [row.message for row in find_evictions(before, tx)]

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
        update = StatusUpdate(task.id, status)
        assert not await self.world.store.update(lambda tx: write_status(tx, task.node_id, update))

    async def run_pass(self):
        """Run the orchestrator over each service, and then let the nodes act."""
        store = self.world.store
        self.now += self.rng.choice((0.1, 10.0, 70.0))
        view = store.view()
        for service_id in sorted({row.service_id for row in view.spec_versions}):
            service = store.view().services.get(service_id)
            plan = step(
                state_of(store.view(), service_id),
                nodes=Nodes(view.nodes),
                usage=Usage((), lambda _task: Needs()),
                history_limit=self.rng.choice((1, 5)),
                now=self.now,
                rng=self.rng,
                obstacle=find_start_wait(store.view(), service_id, self.now),
                pin=service and find_pin(store.view(), service),
                view=store.view(),
            )
            assert await store.update(lambda tx, plan=plan: write(tx, plan))
        for task in sorted(store.view().tasks, key=lambda task: task.id):
            node, state = view.nodes.get(task.node_id), task.status.state
            if node is None or node.status.state is NodeState.DOWN or state.is_terminal:
                continue
            if task.desired_state > TaskState.RUNNING and state >= TaskState.ASSIGNED:
                await self.stop(task)
            elif task.desired_state is TaskState.RUNNING and state is TaskState.ASSIGNED:
                self.check_start(task, node)
                await self.report(task, TaskState.RUNNING)

    async def stop(self, task):
        """End a task that is to stop."""
        await self.report(task, TaskState.SHUTDOWN)

    def read_spec(self, task):
        """Return a task's version of the spec."""
        versions = self.world.view.spec_versions
        return versions.get(spec_version_id(task.service_id, task.spec_version)).spec

    def check_start(self, task, node):
        """The invariant."""
        spec = self.read_spec(task)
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


class Files(msgspec.Struct):
    """A volume on a node's disk; each write is a number that no other has."""

    created_at: float
    changed_at: float
    writes: list[int]


class DataStory(Story):
    """A stack whose volumes have contents: a database with two, and two services that share one."""

    refusals = (*Story.refusals, ConflictError, InvalidError, NotFoundError)

    def __init__(self, seed):
        super().__init__(seed)
        self.disks = {}  # by node and name
        self.last = {}  # by name: the last write that was acknowledged, restored or copied in
        self.backups = {}
        self.given_up = set()  # the names and nodes of which a command said so
        self.mounts = {"db": ("rows", "wal"), "app": ("uploads",), "worker": ("uploads",)}
        self.names = {role: role for role in self.mounts}
        self.constraints = dict.fromkeys(("db", "app"), ())
        self.split = set()  # the names of which a deployment said that each node has its own
        self.overtaken = set()  # the volumes of which a namesake was restored later
        self.serial = 0

    def draw_event(self):
        """Each event concerns the database, or the two others."""
        events = (
            *(self.deploy, self.rename, self.rename, self.constrain, self.remove_stack),
            *(self.back_up, self.back_up, self.restore, self.restore, self.restore_copy),
            *(self.fill, self.move, self.move, self.cut, self.cut, self.crash),
        )
        rare = (self.remove_node, self.join, self.join)
        event = self.rng.choice(events if self.rng.random() < 0.93 else rare)
        return event if self.serial else self.deploy, self.rng.choice(("db", "app"))

    def note(self, name, warnings):
        """`deploy` reads its own warnings."""

    def draw_number(self):
        """Return a new number."""
        self.serial += 1
        return self.serial

    def list_ready(self):
        """Return the nodes that respond."""
        view = self.world.view
        return sorted((n for n in view.nodes if is_up(view, n.id)), key=lambda node: node.id)

    async def report_volumes(self, nodes):
        """Let nodes list their volumes."""

        def store(tx):
            for node in nodes:
                for row in tx.table(LocalVolume).find("node_id", node.id):
                    if (node.id, row.name) not in self.disks:
                        store_absence(tx, row.id, tx.version)
                for name, files in self.list_files(node.id):
                    content = VolumeContent.DATA if files.writes else VolumeContent.EMPTY
                    report = VolumeReport(name, files.created_at, "/", content, files.changed_at)
                    store_report(tx, node.id, report, tx.version, is_wanted=False)
            for row in tx.table(LocalVolume):
                forget_orphan(tx, row.id)

        await self.world.store.update(store)

    def list_files(self, node_id):
        """Return a node's volumes with their names."""
        return [(name, files) for (key, name), files in self.disks.items() if key == node_id]

    def list_facts(self, node_id):
        """Describe a node's volumes; each task in its history is a user."""
        tasks = sorted(self.world.view.tasks.find("node_id", node_id), key=lambda task: task.id)
        return [
            VolumeFacts(
                name=name,
                created_at=files.created_at,
                collection="/",
                users=tuple(
                    VolumeUser(t.service_id, t.slot, f"/{name}")
                    for t in tasks
                    if name in self.list_names(t)
                ),
            )
            for name, files in self.list_files(node_id)
        ]

    def list_names(self, task):
        """Return the volumes of a task."""
        return [mount.source for mount in self.read_spec(task).task.container.mounts]

    async def deploy(self, _role):
        """Deploy the stack, with new tasks; only a warning lets them leave an excluded node."""
        specs = [
            spec_of(
                name,
                image=f"web:{self.draw_number()}",
                labels={NAMESPACE_LABEL: "shop"},
                mounts=tuple(Mount(source=name, target=f"/{name}") for name in self.mounts[role]),
                task={
                    "placement": Placement(
                        constraints=self.constraints[role.replace("worker", "app")]
                    ),
                },
            )
            for role, name in self.names.items()
        ]
        await self.report_volumes(self.list_ready())
        wanted = Deployment(stack="shop", services=tuple(map(WantedService, specs)), prunes=True)
        warnings = (await self.world.control.stacks.deploy(wanted, Origin())).warnings
        self.split |= {text.split()[1][:-1] for text in warnings if "each node has its own" in text}
        for spec in specs:
            said = " ".join(text for text in warnings if text.startswith(f"service {spec.name}:"))
            for name, others in re.findall(
                r"uses volume (\w+) [^:]*:[^)]*\), and not([^;]*)", said
            ):
                if (place := (self.last[name][0], name)) in self.overtaken and place[0] in others:
                    self.given_up.add(place)
            if any(
                words in said
                for words in (TAKES_OTHER, "empty volume", "not the one", "older data")
            ):
                nodes = [n for n in self.world.view.nodes if not meets_constraints(spec.task, n)]
                self.given_up |= {
                    (n.id, m.source) for n in nodes for m in spec.task.container.mounts
                }
        return warnings

    async def rename(self, role):
        """Give a service another name, perhaps one that it had."""
        role = self.rng.choice((role, role.replace("app", "worker")))
        self.names[role] = f"{role}{self.rng.randrange(3)}"
        return await self.deploy(role)

    async def constrain(self, role):
        """Exclude a node, or none."""
        self.constraints[role] = self.rng.choice(((), (f"node.id!={self.draw_node().id}",)))
        return await self.deploy(role)

    async def remove_stack(self, _role):
        """Remove all services; a later event deploys them again."""
        for service in self.world.control.services.all():
            await self.world.control.services.remove(service.id)

    async def crash(self, role):
        """Let a task fail."""
        await self.fail_task(self.names[role])

    async def remove_node(self, role):
        """Give up a node with its data."""
        await super().remove_node(role)
        self.given_up |= {key for key in self.disks if key[0] not in self.world.view.nodes}

    def put_files(self, node_id, name, writes):
        """Give a volume a content, which tasks have to see from now on."""
        files = self.disks.setdefault((node_id, name), Files(self.now, self.now, []))
        files.writes, files.changed_at = [*writes, self.draw_number()], self.now
        self.last[name] = (node_id, files.writes[-1])
        return files

    async def switch(self, role, name):
        """Deploy a service, or the two that share one, with another volume."""
        for user in {role, role.replace("app", "worker")}:
            self.mounts[user] = (name, *self.mounts[role][1:])
        return await self.deploy(role)

    async def fill(self, role):
        """Copy files into a new volume by hand, after a first attempt on some node."""
        name, nodes = f"filled{self.draw_number()}", self.list_ready()
        for node in self.rng.choices(nodes, k=2) if nodes else ():
            self.now += 1
            self.put_files(node.id, name, [])
        return await self.switch(role, name)

    async def back_up(self, _role):
        """Back up the volumes that services have."""

        def store(tx):
            if not len(tx.table(BackupSet)):
                settings.store_target(tx, TARGET, KEYS, self.rng)
            for node in self.list_ready():
                volumes = {facts.name: facts for facts in self.list_facts(node.id)}
                mark_missing(tx, tx, node.id, volumes)
                for name, facts in volumes.items():
                    record_volume(tx, node, facts, self.rng)
                    if (row := find_set(tx, node.id, facts)) and row.users:
                        entry = BackupEntry(f"{self.draw_number():08}", self.now, "pause")
                        self.backups[entry.id] = list(self.disks[node.id, name].writes)
                        tx.update(replace(row, entries=(entry,), foreign=()))

        await self.world.store.update(store)

    async def restore(self, role, to=""):
        """Restore a volume, on some node or the default one."""
        name, node = self.rng.choice(self.mounts[role]), self.rng.choice((None, self.draw_node()))
        choice = VolumeChoice(name=name, to=to, node=node.id if node else "")
        row, entry, node = requests.plan_restore(self.world.view, ADMINISTRATOR, choice, node)
        name, last = to or name, dict(self.last)
        files = self.put_files(node.id, name, self.backups[entry.id])
        facts = VolumeFacts(name=name, created_at=files.created_at, collection="/")
        await self.world.store.update(lambda tx: placement.adopt_volume(tx, row, node, facts))
        if unused := describe_unused(self.world.view, node.id, name):
            self.last = last
            self.overtaken.add((last[name][0], name))
        return [f"{name} of {row.node_name} on {node.id}{unused}"]

    async def restore_copy(self, role):
        """Restore a backup under a new name, and deploy that."""
        name = f"copy{self.draw_number()}"
        return [*await self.restore(role, name), *await self.switch(role, name)]

    async def move(self, role):
        """Migrate a volume with the others of its services. Some attempts fail at the end."""
        store, name = self.world.store, self.rng.choice(self.mounts[role])
        found = {node.id: self.list_facts(node.id) for node in self.list_ready()}
        source = local.find_source(store.view(), ADMINISTRATOR, name, found, None)
        arguments = ADMINISTRATOR, source, self.draw_node(), found, str(self.draw_number())
        operation = await store.update(lambda tx: local.request_migration(tx, *arguments))
        if not operation.id:
            return []
        await store.update(lambda tx: checks.end_check(tx, operation.id, "", None))
        for _ in range(30):
            if not self.list_writers(operation.source, operation.names):
                break
            await self.run_pass()
        old, new = operation.source, operation.destination
        sent = [name for name in operation.names if (new, name) not in self.disks]
        is_failed = len(sent) < len(operation.names) or self.rng.random() < 0.2
        for name in sent:
            self.disks[new, name] = copy.deepcopy(self.disks[old, name])
        await self.run_pass()
        is_failed |= bool(self.list_writers(old, operation.names))
        await store.update(lambda tx: local.end_migration(tx, operation.id, "cut" * is_failed))
        for name in sent:
            del self.disks[new if is_failed else old, name]
            if not is_failed and self.last[name][0] == old:
                self.last[name] = (new, self.last[name][1])
        await store.update(lambda tx: tx.delete(VolumeOperation, operation.id))
        return [f"{operation.names} {operation.source}>{operation.destination} {not is_failed}"]

    def list_writers(self, node_id, names):
        """Return the tasks that run on some volumes."""
        return [
            task
            for task in self.world.view.tasks.find("node_id", node_id)
            if task.status.state is TaskState.RUNNING and set(names) & set(self.list_names(task))
        ]

    async def run_pass(self):
        """Nodes report their volumes late."""
        await self.report_volumes([node for node in self.list_ready() if self.rng.random() < 0.3])
        await super().run_pass()

    async def stop(self, task):
        """Tasks take their time."""
        if self.rng.random() < 0.5:
            await super().stop(task)

    def check_start(self, task, node):
        """A task reads the last write, and adds one."""
        service, names = self.read_spec(task).name, self.list_names(task)
        self.lines.append(
            f"  {service} starts on {node.id}; {[(n, self.last.get(n)) for n in names]}"
        )
        story = "\n".join(self.lines[-30:])
        writers = {other.service_id for other in self.list_writers(node.id, names)}
        if service.startswith("db"):
            assert writers <= {task.service_id}, f"two writers:\n{story}"
        for name in names:
            writes = self.disks[node.id, name].writes if (node.id, name) in self.disks else []
            place, last = self.last.get(name, ("", 0))
            is_excused = not last or (place, name) in self.given_up or name in self.split
            assert last in writes or is_excused, f"wrong data in {name}:\n{story}"
            self.counts["checked"] += not is_excused
            self.put_files(node.id, name, writes)
            if meets_constraints(self.world.view.services.get(task.service_id).spec.task, node):
                self.given_up.discard((node.id, name))


@pytest.mark.repeated
@pytest.mark.parametrize("seed", SEEDS)
async def test_tasks_see_the_last_write(seed):
    """Through renames, restores, moves and volumes that were filled by hand."""
    story = DataStory(seed)
    await story.play()
    assert story.counts["checked"] > 0


@pytest.mark.parametrize(
    ("module", "name", "mistake", "finding"),
    [
        (resolve, "rank_candidates", lambda *_: [], "wrong data"),
        (holders, "list_removed_holders", lambda *_: (), "two writers"),
        (local, "move_homes", lambda *_: None, "wrong data"),
    ],
)
async def test_the_story_finds_planted_mistakes(monkeypatch, module, name, mistake, finding):
    """Each takes away one thing that leads a task to its data."""
    monkeypatch.setattr(module, name, mistake)

    async def play_all():
        for seed in range(20):
            await DataStory(seed).play()

    with pytest.raises(AssertionError, match=finding):
        await play_all()


@pytest.mark.repeated
@pytest.mark.parametrize("seed", SEEDS)
async def test_tasks_stay_with_their_data(seed):
    """They leave only after a command that has said so."""
    story = Story(seed)
    await story.play()
    assert story.counts["started"] > 0


async def test_the_story_finds_a_task_that_follows_rights(monkeypatch):
    """The planted mistake is that any node that does not fit releases its data."""
    monkeypatch.setattr(
        affinity, "is_released", lambda _, spec, node: not meets_constraints(spec, node)
    )

    async def play_all():
        for seed in range(10):
            await Story(seed).play()

    with pytest.raises(AssertionError, match="empty volume"):
        await play_all()
