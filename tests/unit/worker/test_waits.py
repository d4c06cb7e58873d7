"""What a node waits for: it holds nobody else, and is told to whoever asks.

One test for each row of the table in `worker/DESIGN.md` whose other side can be pretended; those
with real programs and sockets are in `tests/integration`.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from typing import Any
from unittest import mock

import pytest
from msgspec import structs

from disk import concurrency
from disk.concurrency import ConcurrencyLimit
from proto.errors import RuntimeFailedError
from proto.ids import ContainerID, NetworkID, NodeID, SecretID, TaskID, container_id_of
from proto.networking.networks import NetworkPlace, NetworkUpdate
from proto.objects import (
    ContainerSpec,
    FileTarget,
    NetworkAddresses,
    PortConfig,
    SecretReference,
)
from proto.states import TaskState
from tests.support.simruntime import SimNetwork
from worker.agent import REGISTER_SECONDS_MAX
from worker.api import Assignment
from worker.execution.runner import PREPARATIONS_MAX
from worker.execution.waits import SHOWN_SECONDS
from worker.images.api import Image, ProgressMessage
from worker.images.transfer.shared_pulls import PULLS_MAX, SharedPulls
from worker.network.networking import Networking
from worker.runtime import threads

Assigned = Callable[..., Assignment]
T1, T2 = TaskID("t1"), TaskID("t2")
HOUR = 3600.0
C1, C2 = ContainerID("c1"), ContainerID("c2")


def message(world, task_id=T1) -> str:
    """Return what the manager knows of a task's doing."""
    status = world.manager.reported.get(task_id)
    return "" if status is None else status.message


def test_a_pull_is_shown_in_its_task(play, assigned: Assigned) -> None:
    """A task whose image does not come says which registry it waits for, and since when."""

    async def scenario(world) -> None:
        world.images.seconds = HOUR
        world.manager.tasks[T1] = assigned(container=ContainerSpec(image="far"))
        agent = await world.start()
        await world.eventually(lambda: "waiting for" in message(world))
        assert world.manager.reported[T1].state is TaskState.PREPARING
        said = message(world)
        assert said.startswith(
            "preparing: waiting for the registry docker.io to send image far since "
        )
        assert said.endswith(" UTC")
        assert world.manager.reported[T1].err == said.removeprefix("preparing: ")
        await world.stop(agent)

    play(scenario)


def test_secrets_that_do_not_come_are_shown(play, assigned: Assigned) -> None:
    """Their task says so, holds no other one, and stops when it is to stop."""

    async def scenario(world) -> None:
        secret = SecretReference(SecretID("s1"), "key", FileTarget(name="key"))
        waiting = ContainerSpec(image="web", secrets=(secret,))
        many = [TaskID(f"w{number}") for number in range(PREPARATIONS_MAX + 1)]
        for task_id in many:
            world.manager.tasks[task_id] = assigned(task_id, container=waiting)
        world.manager.tasks[T2] = assigned(T2)
        agent = await world.start()
        await world.until(T2, TaskState.RUNNING)
        await world.eventually(lambda: "waiting for its secrets" in message(world, many[0]))
        world.manager.want(many[0], TaskState.SHUTDOWN)
        await world.until(many[0], TaskState.SHUTDOWN)
        await world.stop(agent)

    play(scenario)


def test_a_node_without_managers_says_which_tasks_need_their_secrets(play, assigned) -> None:
    """After a restart it has no contents, so such a task waits; the others start."""

    async def scenario(world) -> None:
        secret = SecretReference(SecretID("s1"), "key", FileTarget(name="key"))
        for task_id, secrets in ((T1, (secret,)), (T2, ())):
            container = ContainerSpec(image="web", secrets=secrets)
            # Versions of a service's spec are stored once, so each task has a service of its own.
            one = assigned(task_id, container=container, service=f"of-{task_id}")
            world.manager.tasks[task_id] = one
        agent = await world.start()
        await world.eventually(lambda: len(world.manager.reported) == 2)
        await world.interrupt(agent)
        world.manager.is_up = False
        agent = await world.start()
        await world.eventually(lambda: any("its secrets" in one for one in agent.troubles()))
        (said,) = [one for one in agent.troubles() if "its secrets" in one]
        assert said.startswith(
            "task of-t1.1.t1: waiting for its secrets and configs from a manager since "
        )
        assert "of-t2" not in " ".join(agent.troubles())
        await world.stop(agent)

    play(scenario)


def test_a_quick_step_is_not_shown(play, assigned: Assigned) -> None:
    """Nothing is reported beyond the states while nothing takes long."""

    async def scenario(world) -> None:
        world.images.seconds = SHOWN_SECONDS / 2
        world.manager.tasks[T1] = assigned(container=ContainerSpec(image="far"))
        agent = await world.start()
        await world.until(T1, TaskState.RUNNING)
        assert world.manager.states(T1) == sorted(set(world.manager.states(T1)))
        assert message(world) == "started"
        await world.stop(agent)

    play(scenario)


def test_why_a_pull_is_tried_again_is_shown(play, assigned: Assigned) -> None:
    """The reason of the last attempt stands in the task's message."""

    async def scenario(world) -> None:
        async def pull(_ref, *, progress, **_auth) -> Image:
            progress(ProgressMessage(status="Retrying in 4 seconds: the registry answered 503"))
            await asyncio.sleep(HOUR)
            raise AssertionError

        world.images.pull = pull
        world.manager.tasks[T1] = assigned(container=ContainerSpec(image="reg.example/far"))
        agent = await world.start()
        await world.eventually(lambda: "503" in message(world))
        assert "the registry reg.example" in message(world)
        await world.stop(agent)

    play(scenario)


def test_stalled_pulls_hold_only_their_registry(play) -> None:
    """Other registries' images come while all places of one registry are taken."""

    async def scenario(_world) -> None:
        async def pull(ref: str, _auth: object, _note: object) -> Image:
            if ref.startswith("hung.example/"):
                await asyncio.sleep(HOUR)
            return Image(id=ref)

        pulls = SharedPulls(pull, lambda _: False)
        hung = [asyncio.create_task(pulls.pull(f"hung.example/i{n}")) for n in range(PULLS_MAX + 1)]
        await asyncio.sleep(1)
        async with asyncio.timeout(60):
            assert (await pulls.pull("well.example/web")).id == "well.example/web"
            assert (await pulls.pull("web")).id == "web"
        assert "to send image" in pulls.awaited("hung.example/i0")
        assert "other images of hung.example" in pulls.awaited(f"hung.example/i{PULLS_MAX}")
        for one in hung:
            one.cancel()
        await asyncio.gather(*hung, return_exceptions=True)

    play(scenario)


@pytest.mark.parametrize("step", ["create", "start"])
def test_a_hung_runtime_is_shown_and_holds_nobody(play, assigned: Assigned, step: str) -> None:
    """However many containers hang in the runtime, those that it can make are made."""

    async def scenario(world) -> None:
        works = getattr(world.runtime, step)

        async def hang(what, *more):
            key = what if isinstance(what, str) else what.id
            if not key.startswith(world.well):
                await asyncio.sleep(HOUR)
            return await works(what, *more)

        world.well = container_id_of(TaskID("well"))
        setattr(world.runtime, step, hang)
        for number in range(PREPARATIONS_MAX):
            name = f"h{number}"
            world.manager.tasks[TaskID(name)] = assigned(name, slot=number + 1)
        agent = await world.start()
        await asyncio.sleep(1)
        world.manager.assign(assigned("well", slot=99))
        await world.until(TaskID("well"), TaskState.RUNNING)
        await world.eventually(lambda: "waiting for the container runtime" in message(world, "h0"))
        setattr(world.runtime, step, works)
        for task in asyncio.all_tasks():
            if task.get_coro().__name__ in {"_prepare", "_start"}:
                task.cancel()
        await world.stop(agent)

    play(scenario)


def test_a_removal_that_hangs_is_shown_by_the_node(play, assigned: Assigned) -> None:
    """What is for no task any more stands among what hampers the node."""

    async def scenario(world) -> None:
        world.manager.tasks[T1] = assigned()
        agent = await world.start()
        await world.until(T1, TaskState.RUNNING)
        remove, gate = world.runtime.remove, asyncio.Event()

        async def hang(container_id):
            await gate.wait()
            await remove(container_id)

        world.runtime.remove = hang
        world.manager.forget(T1)
        await world.eventually(lambda: bool(agent.troubles()))
        (trouble,) = agent.troubles()
        assert trouble.startswith("waiting for container ")
        assert " to be removed since " in trouble
        gate.set()
        await world.eventually(lambda: not agent.troubles())
        await world.stop(agent)

    play(scenario)


def test_a_former_container_that_is_not_removed_is_shown(play, assigned: Assigned) -> None:
    """A task whose container has to be made again says that the old one is still there."""

    async def scenario(world) -> None:
        world.manager.tasks[T1] = assigned(desired=TaskState.READY)
        agent = await world.start()
        await world.until(T1, TaskState.READY)
        await world.stop(agent)
        world.network.attachments.clear()
        gate = hang_up(world.runtime, "remove")
        agent = await world.start()
        await world.eventually(
            lambda: "waiting for the leftovers of its container to be removed" in message(world)
        )
        gate.set()
        world.manager.want(T1, TaskState.RUNNING)
        await world.until(T1, TaskState.RUNNING)
        await world.stop(agent)

    play(scenario)


def test_an_operation_that_only_waits_does_not_hold_up_others(play) -> None:
    """After a while it does not count any more; the number of such operations has a limit."""

    async def scenario(_world) -> None:
        limit, entered = ConcurrencyLimit(1), []

        async def enter(seconds: float) -> None:
            async with limit.acquired():
                entered.append(seconds)
                await asyncio.sleep(seconds)

        jobs = [asyncio.create_task(enter(HOUR)) for _ in range(concurrency.SLOW_MAX + 5)]
        await asyncio.sleep(concurrency.SLOW_SECONDS * (concurrency.SLOW_MAX + 5))
        assert len(entered) == concurrency.SLOW_MAX + 1
        await asyncio.gather(*jobs)
        assert len(entered) == concurrency.SLOW_MAX + 5

    play(scenario)


async def test_a_step_that_hangs_in_a_thread_holds_only_its_container(monkeypatch) -> None:
    """It is given up, others are served, and its own container waits until it has returned."""
    monkeypatch.setattr(threads, "STEP_SECONDS_MAX", 0.2)
    monkeypatch.setattr(threads, "FORMER_SECONDS_MAX", 0.1)
    monkeypatch.setattr(concurrency, "SLOW_SECONDS", 0.05)
    gate, pool = threading.Event(), threads.Threads(1)
    hung = asyncio.create_task(pool.run(C1, gate.wait))
    assert await pool.run(C2, lambda: "done") == "done"
    with pytest.raises(
        RuntimeFailedError, match=r"did not respond within 0\.2 s while container c1"
    ):
        await hung
    with pytest.raises(
        RuntimeFailedError, match="earlier operation on container c1 has been waiting"
    ):
        await pool.run(C1, lambda: "raced")
    gate.set()
    async with asyncio.timeout(60):
        while True:
            try:
                assert await pool.run(C1, lambda: "undone") == "undone"
                break
            except RuntimeFailedError:
                await asyncio.sleep(0.05)
    with pytest.raises(ZeroDivisionError):
        await pool.run(C1, lambda: 1 // 0)
    await pool.close()


class Bridge:
    """A node's bridge, whose steps are those of the world's network."""

    def __init__(self, network: SimNetwork) -> None:
        self._network = network

    async def start(self, live, _avoided=()):
        """Adopt containers."""
        return await self._network.start(live, NodeID("node1"))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._network, name)


def hang_up(owner: object, step: str, *hung: object) -> asyncio.Event:
    """Let calls of a step wait until an event; only those for `hung`, if that is given."""
    works, gate = getattr(owner, step), asyncio.Event()

    async def hang(*arguments, **more):
        if not hung or arguments[0] in hung:
            await gate.wait()
        return await works(*arguments, **more)

    setattr(owner, step, hang)
    return gate


@pytest.fixture
def play_kernel(play) -> Callable[..., None]:
    """Run a scenario on a node whose network may hang; it gets the simulated kernel as well."""

    def play_it(scenario) -> None:
        async def with_kernel(world) -> None:
            kernel, overlays = world.network, mock.AsyncMock()
            world.network = Networking(
                Bridge(kernel), lambda _node_id: overlays, lambda _known: mock.AsyncMock()
            )
            await scenario(world, kernel, overlays)

        play(with_kernel)

    return play_it


def test_a_network_that_is_not_made_fails_its_task(play_kernel, assigned: Assigned) -> None:
    """The task says what hangs, then why it failed; what comes late is removed."""

    async def scenario(world, kernel, _overlays) -> None:
        container_id = container_id_of(T1)
        gate = hang_up(kernel, "attach", container_id)
        world.manager.tasks |= {T1: assigned(T1), T2: assigned(T2, slot=2)}
        agent = await world.start()
        await world.until(T2, TaskState.RUNNING)
        await world.eventually(lambda: "waiting for its network to be created" in message(world))
        assert (await world.until(T1, TaskState.REJECTED)).err == (
            f"the kernel did not respond within 60 s while container {container_id[:12]} was being "
            "connected to its networks"
        )
        await world.eventually(lambda: bool(agent.troubles()))
        assert f"waiting for container {container_id[:12]} to be removed" in agent.troubles()[0]
        world.manager.want(T2, TaskState.SHUTDOWN)
        await world.until(T2, TaskState.SHUTDOWN)
        gate.set()
        await world.eventually(lambda: not agent.troubles())
        await world.eventually(lambda: not kernel.attachments)
        await world.stop(agent)

    play_kernel(scenario)


def test_a_node_stops_although_its_kernel_hangs(play_kernel, assigned: Assigned) -> None:
    """Another agent makes the container when the kernel answers again."""

    async def scenario(world, kernel, _overlays) -> None:
        gate = hang_up(kernel, "attach")
        world.manager.tasks[T1] = assigned()
        agent = await world.start()
        await world.eventually(lambda: "waiting for its network to be created" in message(world))
        await world.stop(agent)
        agent = await world.start()
        await asyncio.sleep(SHOWN_SECONDS)
        gate.set()
        await world.until(T1, TaskState.RUNNING)
        assert list(kernel.attachments) == [container_id_of(T1)]
        await world.stop(agent)

    play_kernel(scenario)


def test_a_network_that_is_not_removed_holds_nobody(play_kernel, assigned: Assigned) -> None:
    """The node says which container it is; others stop and start, and it goes in the end."""

    async def scenario(world, kernel, _overlays) -> None:
        container_id = container_id_of(T1)
        world.manager.tasks |= {T1: assigned(T1), T2: assigned(T2, slot=2)}
        agent = await world.start()
        await world.until(T1, TaskState.RUNNING)
        await world.until(T2, TaskState.RUNNING)
        gate = hang_up(kernel, "detach", container_id)
        world.manager.want(T1, TaskState.SHUTDOWN)
        await world.until(T1, TaskState.SHUTDOWN)
        await world.eventually(lambda: bool(agent.troubles()))
        assert agent.troubles()[0].startswith(
            f"waiting for the kernel to disconnect container {container_id[:12]} since "
        )
        world.manager.want(T2, TaskState.SHUTDOWN)
        await world.eventually(lambda: list(kernel.attachments) == [container_id])
        await asyncio.sleep(HOUR)
        world.manager.forget(T1)
        gate.set()
        await world.eventually(lambda: not kernel.attachments)
        await world.stop(agent)

    play_kernel(scenario)


def test_ports_that_are_not_published_are_shown(play_kernel, assigned: Assigned) -> None:
    """The node says so, their task fails, others run, and it is tried until it works."""

    async def scenario(world, kernel, _overlays) -> None:
        ports = (PortConfig(target_port=80, published_port=8080),)
        gate = hang_up(kernel, "publish")
        world.manager.tasks |= {T1: assigned(T1, ports=ports), T2: assigned(T2, service="s2")}
        agent = await world.start()
        await world.until(T2, TaskState.RUNNING)
        await world.eventually(lambda: bool(agent.troubles()))
        assert agent.troubles()[0].startswith("waiting for the kernel to publish ports since ")
        await asyncio.sleep(HOUR)
        failed = await world.until(T1, TaskState.FAILED)
        assert "cannot publish its ports: " in failed.err
        assert "the node's published ports" in failed.err
        gate.set()
        world.manager.assign(assigned("t3", ports=ports))
        await world.until(TaskID("t3"), TaskState.RUNNING)
        assert agent.troubles() == ()
        await world.stop(agent)

    play_kernel(scenario)


def test_networks_that_do_not_change_hold_no_task(play_kernel, assigned: Assigned) -> None:
    """Tasks come and go meanwhile; later all updates are applied, those that waited together."""

    async def scenario(world, _kernel, overlays) -> None:
        agent = await world.start()
        await world.eventually(lambda: world.manager.sessions == 1)
        gate = hang_up(overlays, "update")
        applied = world.manager.applied
        for version in (1, 2):
            world.manager.tell(NetworkUpdate(version=version))
        world.manager.assign(assigned(T1))
        await world.until(T1, TaskState.RUNNING)
        await asyncio.sleep(SHOWN_SECONDS)
        (trouble,) = agent.troubles()
        assert trouble.startswith("waiting for the kernel to change the cluster's networks since ")
        assert applied == []
        gate.set()
        await world.eventually(lambda: applied[-1:] == [2])
        assert agent.troubles() == ()
        await world.stop(agent)

    play_kernel(scenario)


@pytest.mark.parametrize("step", ["join", "update"])
def test_a_container_starts_when_its_networks_are_ready(
    play_kernel, assigned: Assigned, step: str
) -> None:
    """It is made meanwhile."""

    async def scenario(world, _kernel, overlays) -> None:
        task = assigned(T1)
        place = NetworkAddresses(network_id=NetworkID("n1"), addresses=("10.0.1.2/24",))
        task = structs.replace(task, task=structs.replace(task.task, networks=(place,)))
        agent = await world.start()
        await world.eventually(lambda: world.manager.sessions == 1)
        gate = hang_up(overlays, step)
        world.manager.tell(NetworkUpdate(version=1))
        world.manager.assign(task)
        await world.eventually(lambda: container_id_of(T1) in world.runtime.configs())
        await asyncio.sleep(1.0)
        assert world.manager.reported[T1].state is TaskState.PREPARING
        gate.set()
        await world.until(T1, TaskState.RUNNING)
        await world.stop(agent)

    play_kernel(scenario)


def test_containers_whose_networks_are_not_shown(play_kernel, assigned: Assigned) -> None:
    """A start that hangs is shown and given up; the node can be closed, and a later start works."""

    async def scenario(world, kernel, _overlays) -> None:
        gate = hang_up(kernel, "start")
        world.manager.tasks[T1] = assigned()
        agent = await world.start()
        await asyncio.sleep(2 * SHOWN_SECONDS)
        (trouble,) = agent.troubles()
        assert trouble.startswith("waiting for the kernel to list the containers' networks since ")
        with pytest.raises(RuntimeFailedError, match="the node's networks were being adopted"):
            await world.stop(agent)
        await world.network.close()
        gate.set()
        agent = await world.start()
        await world.until(T1, TaskState.RUNNING)
        await world.stop(agent)

    play_kernel(scenario)


def test_managers_that_do_not_answer_are_shown(play, assigned: Assigned) -> None:
    """A node without a session says since when and why; attempts end, and the next one succeeds."""

    async def scenario(world) -> None:
        register = world.manager.register

        async def hang(*_args):
            await asyncio.sleep(HOUR)

        world.manager.register = hang
        world.manager.tasks[T1] = assigned()
        agent = await world.start()
        await world.eventually(lambda: bool(agent.troubles()))
        assert agent.troubles()[0].startswith("waiting for a manager to accept this node since ")
        await asyncio.sleep(REGISTER_SECONDS_MAX)
        assert "(no manager responded)" in agent.troubles()[0]
        world.manager.register = register
        await world.eventually(lambda: world.manager.sessions == 1, within=2 * REGISTER_SECONDS_MAX)
        await world.until(T1, TaskState.RUNNING)
        assert agent.troubles() == ()
        await world.stop(agent)

    play(scenario)


def test_a_manager_that_stores_nothing_is_shown(play, assigned: Assigned) -> None:
    """A report without an answer is given up, tried again, and named with its reason."""

    async def scenario(world) -> None:
        update = world.manager.update_statuses
        calls = []

        async def hang(*_args):
            calls.append(1)
            await asyncio.sleep(HOUR)

        world.manager.update_statuses = hang
        world.manager.tasks[T1] = assigned()
        agent = await world.start()
        await world.eventually(lambda: len(calls) > 1)
        (trouble,) = agent.troubles()
        assert trouble.startswith("waiting for the manager to store statuses since ")
        assert trouble.endswith("(timed out)")
        world.manager.update_statuses = update
        await world.until(T1, TaskState.RUNNING)
        await world.eventually(lambda: agent.troubles() == ())
        await world.stop(agent)

    play(scenario)


def test_a_hung_overlay_network_holds_only_its_containers(play_kernel) -> None:
    """Containers that are only on the node's bridge do not wait for the cluster's networks."""

    async def scenario(world, kernel, overlays) -> None:
        network = world.network
        places = (NetworkPlace(network_id=NetworkID("n1"), addresses=("10.0.1.2/24",)),)
        await network.start(frozenset(), NodeID("node1"))
        gate = hang_up(overlays, "join")
        with pytest.raises(RuntimeFailedError, match="container c1 was being connected"):
            await network.attach(C1, places)
        hang_up(overlays, "leave", C2)
        await network.attach(C2)
        await network.detach(C2)
        with pytest.raises(
            RuntimeFailedError, match="earlier operation on container c1 has been waiting"
        ):
            await network.detach(C1)
        gate.set()
        await network.detach(C1)
        assert kernel.attachments == {}

    play_kernel(scenario)
