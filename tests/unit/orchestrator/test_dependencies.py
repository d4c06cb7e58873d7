"""Services that wait for others before their first tasks start."""

import asyncio
import itertools
import random

import msgspec
import pytest

from manager.control.services.control import ServiceControl, write_update
from manager.control.services.update_commands import UpdateOrder, ordered
from manager.control.specs.service_changes import updated
from manager.orchestrator.loop import Orchestrator
from manager.orchestrator.waits.dependencies import HeardNodes, find_start_wait
from manager.store import Store
from manager.store.tasks.slots import is_wanted
from proto.ids import ClusterID, NodeID, ServiceID
from proto.objects import (
    Cluster,
    ContainerSpec,
    GlobalJobMode,
    GlobalMode,
    Mount,
    Node,
    NodeState,
    NodeStatus,
    Placement,
    ReplicatedJobMode,
    ReplicatedMode,
    Service,
    ServiceSpec,
    ServiceSpecVersion,
    TaskSpec,
    TaskStatus,
    UpdateState,
    spec_version_id,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.dependencies import DEPENDS_ON, ORDER_SECONDS_MAX
from proto.states import TaskState
from tests.unit.orchestrator.heldlog import HeldLog, settle

START = 1_700_000_000.0


class Clock:
    """Time passes when the test says so, and whoever sleeps on the loop is woken by a change."""

    now = START

    def wall(self):
        """Return the date."""
        return self.now

    def monotonic(self):
        """Return the moment."""
        return self.now


class Stack:
    """A store with one node, and the orchestrator of the manager that leads."""

    def __init__(self):
        self.clock = Clock()
        self.store = Store.open(HeldLog(), self.clock)
        self._leader = None
        # The nodes that have no session.
        self.absent = set()
        # Each leader draws other IDs.
        self._seeds = itertools.count(1)

    async def lead(self):
        """Begin as the next leader, which knows only the store."""
        await self.stop()
        loop = Orchestrator(
            self.store,
            clock=self.clock,
            rng=random.Random(next(self._seeds)),
            has_session=lambda node_id: node_id not in self.absent,
        )
        self._leader = asyncio.create_task(loop.run())
        await settle()

    async def stop(self):
        """End the leader."""
        if self._leader is not None:
            self._leader.cancel()
            await asyncio.gather(self._leader, return_exceptions=True)

    async def create(self, name, depends_on="", *, mode=None, labels=(), **more):
        """Create a service of one replica."""
        labels = {**dict(labels), **({DEPENDS_ON: depends_on} if depends_on else {})}
        spec = ServiceSpec(
            name=name, mode=mode or ReplicatedMode(replicas=1), labels=labels, **more
        )
        service = ServiceID(name)
        row_id = spec_version_id(service, 1)

        def change(tx):
            tx.create(Service(id=service, spec=spec, spec_version=1))
            tx.create(ServiceSpecVersion(id=row_id, service_id=service, spec_version=1, spec=spec))

        await self.store.update(change)
        await settle()

    async def change(self, name, **changes):
        """Change a service's spec without another version of its tasks."""

        def change(tx):
            row = tx.services.get(ServiceID(name))
            spec = msgspec.structs.replace(row.spec, **changes)
            tx.update(msgspec.structs.replace(row, spec=spec))

        await self.store.update(change)
        await settle()

    async def report(self, name, state, **status):
        """Play the node of a service's task."""

        def change(tx):
            (task,) = filter(is_wanted, tx.tasks.find("service_id", name))
            tx.update(
                msgspec.structs.replace(
                    task, status=TaskStatus(state=state, timestamp=self.clock.now, **status)
                )
            )

        await self.store.update(change)
        await settle()

    async def renew(self, name):
        """Give a service another image, as the control API does."""

        def change(tx):
            row = tx.services.get(ServiceID(name))
            task = msgspec.structs.replace(row.spec.task, force_update=row.spec_version)
            spec = msgspec.structs.replace(row.spec, task=task)
            write_update(tx, updated(tx, row, spec, version=tx.version))

        await self.store.update(change)
        await settle()

    def service(self, name):
        """Return a service."""
        return self.store.view().services.get(ServiceID(name))

    def newest(self, name):
        """Return the state of a service's newest wanted task, and why it waits."""
        tasks = [t for t in self.store.view().tasks.find("service_id", name) if is_wanted(t)]
        task = max(tasks, key=lambda task: task.version)
        return task.status.state.name, task.status.err

    def task(self, name):
        """Return the state of a service's task, and why it waits."""
        (task,) = self.store.view().tasks.find("service_id", name)
        return task.status.state.name, task.status.err


@pytest.fixture
async def stack():
    """A manager that leads, and a node."""
    stack = Stack()

    def change(tx):
        tx.create(Cluster(id=ClusterID("c1")))
        tx.create(Node(id=NodeID("n1"), status=NodeStatus(state=NodeState.READY)))

    await stack.store.update(change)
    await stack.lead()
    yield stack
    await stack.stop()


ASSIGNED = ("ASSIGNED", "")


async def test_a_service_waits_until_another_is_healthy_and_says_so(stack):
    """Also after a change of the leader, and however long it takes."""
    await stack.create("db")
    await stack.create("web", "db=healthy")
    waits = ("PENDING", "waiting for service db to be healthy")
    assert stack.task("web") == waits
    await stack.report("db", TaskState.STARTING, pid=7)
    stack.clock.now += 10 * ORDER_SECONDS_MAX
    await stack.lead()
    assert stack.task("web") == waits
    await stack.report("db", TaskState.RUNNING, pid=7)
    assert stack.task("web") == ASSIGNED


async def test_a_service_that_has_to_have_started_need_not_be_healthy(stack):
    """Its process runs while its health is still checked."""
    await stack.create("db")
    await stack.create("web", "db=started")
    await stack.report("db", TaskState.STARTING)
    stack.clock.now += 10 * ORDER_SECONDS_MAX
    await stack.lead()
    assert stack.task("web") == ("PENDING", "waiting for service db to start")
    await stack.report("db", TaskState.STARTING, pid=7)
    assert stack.task("web") == ASSIGNED


async def test_an_order_holds_nobody_up_for_long(stack):
    """Half of the files that have it were never meant to wait."""
    await stack.create("db")
    await stack.create("web", "db")
    assert stack.task("web") == ("PENDING", "waiting for service db to start, for at most 30 s")
    stack.clock.now += ORDER_SECONDS_MAX / 2
    await stack.lead()
    assert stack.task("web")[0] == "PENDING"
    stack.clock.now += ORDER_SECONDS_MAX / 2
    await stack.lead()
    assert stack.task("web") == ASSIGNED


async def test_a_leader_with_a_slow_clock_does_not_prolong_an_order(stack):
    """The time of creation is in its future."""
    await stack.create("db")
    await stack.create("web", "db")
    stack.clock.now -= 3600
    await stack.lead()
    assert stack.task("web") == ASSIGNED


async def test_a_stack_may_be_deployed_in_any_order(stack):
    """The missing part is waited for, as long as it may still be on its way."""
    await stack.create("app_web", "db=healthy", labels={NAMESPACE_LABEL: "app"})
    reason = "waiting for service db to be created, for at most 30 s"
    assert stack.task("app_web") == ("PENDING", reason)
    await stack.create("app_db", labels={NAMESPACE_LABEL: "app"})
    assert stack.task("app_web") == ("PENDING", "waiting for service db to be healthy")
    await stack.report("app_db", TaskState.RUNNING, pid=7)
    assert stack.task("app_web") == ASSIGNED


@pytest.mark.parametrize("end", ["removed", "scaled to 0", "not named any more"])
async def test_nobody_waits_for_what_will_not_come(stack, end):
    """A user took the other service away, or the condition."""
    await stack.create("db")
    await stack.create("web", "db=healthy")
    stack.clock.now += ORDER_SECONDS_MAX
    assert stack.task("web")[0] == "PENDING"
    if end == "removed":
        await stack.store.update(lambda tx: tx.delete(Service, "db"))
        await settle()
    elif end == "scaled to 0":
        await stack.change("db", mode=ReplicatedMode(replicas=0))
    else:
        await stack.change("web", labels={})
    assert stack.task("web") == ASSIGNED


async def test_a_cycle_that_was_made_in_parts_ends_by_itself(stack):
    """Compose files cannot have one, but labels that are set one after the other can."""
    for name, other in (("a", "b"), ("b", "c"), ("c", "a")):
        await stack.create(name, f"{other}=healthy")
    stack.clock.now += ORDER_SECONDS_MAX
    await stack.lead()
    assert stack.task("a") == ASSIGNED
    await stack.report("a", TaskState.RUNNING, pid=7)
    assert stack.task("c") == ASSIGNED
    await stack.report("c", TaskState.RUNNING, pid=7)
    assert stack.task("b") == ASSIGNED


async def test_a_global_service_without_a_node_holds_nobody_up_for_long(stack):
    """It has no task that could become healthy."""
    nowhere = TaskSpec(placement=Placement(constraints=("node.labels.gpu==yes",)))
    await stack.create("driver", mode=GlobalMode(), task=nowhere)
    await stack.create("web", "driver=healthy")
    reason = "waiting for service driver to be healthy, for at most 30 s"
    assert stack.task("web") == ("PENDING", reason)
    stack.clock.now += ORDER_SECONDS_MAX
    await stack.lead()
    assert stack.task("web") == ASSIGNED


async def test_a_job_that_is_done_was_there(stack):
    """Nobody may have seen it run."""
    await stack.create("migrate", mode=ReplicatedJobMode(max_concurrent=1, total_completions=1))
    await stack.create("web", "migrate=healthy")
    await stack.report("migrate", TaskState.COMPLETE, pid=7)
    assert stack.task("web") == ASSIGNED


async def test_restarts_and_further_replicas_do_not_wait(stack):
    """A failure of the database must not keep others from coming back."""
    await stack.create("db")
    await stack.report("db", TaskState.RUNNING, pid=7)
    await stack.create("web", "db=healthy")
    await stack.report("db", TaskState.FAILED)
    await stack.change("web", mode=ReplicatedMode(replicas=3))
    states = {t.status.state for t in stack.store.view().tasks.find("service_id", "web")}
    assert states == {TaskState.ASSIGNED}
    assert find_start_wait(stack.store.view(), ServiceID("web"), stack.clock.now) is None


@pytest.mark.parametrize(
    "mode", [ReplicatedJobMode(max_concurrent=1, total_completions=1), ReplicatedMode(replicas=1)]
)
async def test_a_service_waits_until_another_has_done_its_work(stack, mode):
    """A failure is not enough, however long ago it was."""
    await stack.create("migrate", mode=mode)
    await stack.create("web", "migrate=completed")
    await stack.report("migrate", TaskState.RUNNING, pid=7)
    stack.clock.now += 10 * ORDER_SECONDS_MAX
    await stack.lead()
    assert stack.task("web") == ("PENDING", "waiting for service migrate to complete")
    await stack.report("migrate", TaskState.COMPLETE, pid=7)
    assert stack.task("web") == ASSIGNED


async def test_a_job_on_each_node_has_completed_without_a_node_that_was_lost(stack):
    """Its task there will never end."""
    node = Node(id=NodeID("lost"), status=NodeStatus(state=NodeState.READY))
    await stack.store.update(lambda tx: tx.create(node))
    await stack.create("prepare", mode=GlobalJobMode())
    await stack.create("web", "prepare=completed")
    down = NodeStatus(state=NodeState.DOWN)
    await stack.store.update(
        lambda tx: tx.update(msgspec.structs.replace(tx.nodes.get("lost"), status=down))
    )
    await settle()
    await stack.report("prepare", TaskState.COMPLETE, pid=7)
    assert stack.task("web") == ASSIGNED


async def test_a_whole_service_comes_back_after_the_one_that_it_needs(stack):
    """As after a power failure; but only for a moment, if the other one does not come."""
    await stack.create("db")
    await stack.report("db", TaskState.RUNNING, pid=7)
    await stack.create("web", "db=healthy")
    await stack.report("web", TaskState.RUNNING, pid=8)
    for name in ("db", "web"):
        await stack.report(name, TaskState.FAILED)
    stack.clock.now += 10
    await stack.lead()
    waits = ("PENDING", "waiting for service db to run, for at most 30 s")
    assert stack.newest("web") == waits
    stack.clock.now += ORDER_SECONDS_MAX
    await stack.lead()
    assert stack.newest("web") == ASSIGNED


async def test_tasks_of_nodes_that_have_not_come_back_do_not_count_as_running(stack):
    """After a power failure the first node to return waits for the one with the database."""
    node = Node(id=NodeID("late"), status=NodeStatus(state=NodeState.READY))
    await stack.store.update(lambda tx: tx.create(node))
    on_late = TaskSpec(placement=Placement(constraints=("node.id==late",)))
    await stack.create("db", task=on_late)
    await stack.report("db", TaskState.RUNNING, pid=7)
    await stack.create("web", "db=healthy", mode=GlobalMode())

    def power_fails(tx):
        for task in tuple(tx.tasks.find("service_id", "web")):
            state = TaskState.RUNNING if task.node_id == "late" else TaskState.FAILED
            status = TaskStatus(state=state, timestamp=START, running_at=START)
            tx.update(msgspec.structs.replace(task, status=status))

    def waiting():
        tasks = stack.store.view().tasks.find("service_id", "web")
        return [task.status.err for task in tasks if task.desired_state is TaskState.READY]

    stack.absent.add("late")
    await stack.store.update(power_fails)
    await settle()
    stack.clock.now += 10
    await stack.lead()
    assert waiting() == ["waiting for service db to run, for at most 30 s"]
    stack.absent.clear()
    await stack.lead()
    assert waiting() == []


def test_a_node_that_comes_back_has_a_moment_to_report():
    """One that was never missed is believed at once."""
    connected = {"a"}
    heard = HeardNodes(connected.__contains__)
    assert (heard.has("a", 0.0), heard.has("b", 0.0)) == (True, False)
    connected.add("b")
    assert [heard.has("b", now) for now in (1.0, 2.0)] == [False, True]


async def test_an_update_begins_after_the_migration(stack):
    """Until the job has run again the old tasks stay; the update says what it waits for."""
    await stack.create("migrate", mode=ReplicatedJobMode(max_concurrent=1, total_completions=1))
    await stack.report("migrate", TaskState.COMPLETE, pid=7)
    await stack.create("web", "migrate=completed")
    await stack.report("web", TaskState.RUNNING, pid=8)
    for name in ("migrate", "web"):
        await stack.renew(name)
    assert stack.newest("web") == ("RUNNING", "")
    status = stack.service("web").update_status
    assert status.message.endswith("; it is waiting for service migrate to complete")
    await stack.report("migrate", TaskState.COMPLETE, pid=7)
    assert stack.newest("web") == ASSIGNED
    assert "waiting" not in stack.service("web").update_status.message


async def test_an_update_that_waits_too_long_is_paused(stack):
    """Whoever resumes it wants it without the other service."""
    await stack.create("db")
    await stack.report("db", TaskState.RUNNING, pid=7)
    await stack.create("web", "db=healthy")
    await stack.report("web", TaskState.RUNNING, pid=8)
    await stack.report("db", TaskState.STARTING)
    await stack.renew("web")
    stack.clock.now += 601
    await stack.lead()
    status = stack.service("web").update_status
    assert (status.state, stack.newest("web")) == (UpdateState.PAUSED, ("RUNNING", ""))
    assert status.message == "update paused while still waiting for service db to run"
    web = ordered(stack.service("web"), UpdateOrder.RESUME, now=stack.clock.now)
    await stack.store.update(lambda tx: tx.update(web))
    await settle()
    assert stack.newest("web") == ASSIGNED


async def test_updates_in_a_cycle_do_not_wait_for_each_other(stack):
    """Neither would ever begin."""
    await stack.create("a")
    await stack.report("a", TaskState.RUNNING, pid=7)
    await stack.create("b", "a=healthy")
    await stack.report("b", TaskState.RUNNING, pid=8)
    await stack.change("a", labels={DEPENDS_ON: "b=healthy"})
    for name in ("a", "b"):
        await stack.renew(name)
    assert [stack.newest(name) for name in ("a", "b")] == [ASSIGNED, ASSIGNED]


async def test_an_update_goes_on_waiting_when_its_service_is_scaled(stack):
    """The new replica has the new version, and the old ones stay."""
    await stack.create("db")
    await stack.report("db", TaskState.RUNNING, pid=7)
    await stack.create("web", "db=healthy")
    await stack.report("web", TaskState.RUNNING, pid=8)
    await stack.report("db", TaskState.STARTING)
    await stack.renew("web")
    await stack.change("web", mode=ReplicatedMode(replicas=2))
    tasks = list(stack.store.view().tasks.find("service_id", "web"))
    assert len(tasks) == 2
    assert all(map(is_wanted, tasks))


async def test_a_job_with_a_schedule_has_done_its_work_after_one_run(stack):
    """A change of its spec does not make others wait until the next night."""
    labels = {"swarm.job.schedule": "* * * * *"}
    mode = ReplicatedJobMode(max_concurrent=1, total_completions=1)
    await stack.create("backup", mode=mode, labels=labels)
    await stack.create("web", "backup=completed")
    assert stack.task("web") == ("PENDING", "waiting for service backup to complete")
    stack.clock.now += 60
    await stack.lead()
    await stack.report("backup", TaskState.COMPLETE, pid=7)
    await stack.renew("backup")
    assert stack.task("web") == ASSIGNED
    await stack.report("web", TaskState.RUNNING, pid=8)
    await stack.change("backup", labels={**labels, "swarm.job.schedule": "@yearly"})
    await stack.renew("web")
    assert stack.newest("web") == ASSIGNED


async def test_a_service_that_is_created_again_follows_the_removed_one_to_its_volume(stack):
    """It waits for the end of the former task, and passes by the node that it would choose."""
    replace, store = msgspec.structs.replace, stack.store
    services = ServiceControl(store, random.Random(7))
    container = ContainerSpec(image="db:1", mounts=(Mount(source="data", target="/data"),))
    spec = ServiceSpec(name="db", task=TaskSpec(container=container))
    await services.create(spec, service_id="first")
    await settle()
    await stack.report("first", TaskState.RUNNING, pid=7, running_at=START)
    (before,) = store.view().tasks
    other = Node(id=NodeID("a"), status=NodeStatus(state=NodeState.READY))
    await store.update(lambda tx: tx.create(other))

    await services.remove("db")
    await services.create(spec, service_id="second")
    await stack.lead()
    assert stack.task("second")[1].startswith("waiting for the removed service's tasks")
    ended = TaskStatus(state=TaskState.SHUTDOWN)
    await store.update(lambda tx: tx.update(replace(tx.tasks.get(before.id), status=ended)))
    await stack.lead()

    assert [task.node_id for task in store.view().tasks] == [before.node_id]
