"""The reporter: what is sent again, and what is not."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from proto.errors import ResourceExhaustedError
from proto.ids import TaskID
from proto.objects import TaskStatus
from proto.services.choices import RUN_LABEL
from proto.states import TaskState
from worker.api import Assignment
from worker.backoff import SECONDS_MIN
from worker.execution.reporter import PASSING_SECONDS, Reporter

T1 = TaskID("t1")


def test_statuses_survive_a_full_disk_of_the_manager(
    play, assigned: Callable[..., Assignment]
) -> None:
    """What the manager could not store for want of room is sent again in the same session."""

    async def scenario(world) -> None:
        refusals = [ResourceExhaustedError("no room"), ResourceExhaustedError("no room")]
        accept = world.manager.update_statuses

        async def update(node_id, updates) -> None:
            if refusals and updates[-1].status.state is TaskState.RUNNING:
                raise refusals.pop()
            await accept(node_id, updates)

        world.manager.update_statuses = update
        world.manager.tasks[T1] = assigned()
        agent = await world.start()
        await world.until(T1, TaskState.RUNNING)
        assert (refusals, world.manager.sessions) == ([], 1)
        await world.stop(agent)

    play(scenario)


@pytest.mark.parametrize(("answer_seconds", "wait_seconds"), [(0, 0.25), (0.05, 1.5), (2, 3.0)])
def test_a_busy_manager_hears_later_of_steps_on_the_way(play, answer_seconds, wait_seconds) -> None:
    """It hears at once that a task runs, also if the first attempt to say so fails."""

    async def scenario(_world) -> None:
        now, sent = asyncio.get_running_loop().time, asyncio.Queue()
        refusals = []

        async def update_statuses(_node_id, _updates) -> None:
            if refusals:
                raise refusals.pop()
            began = now()
            await asyncio.sleep(answer_seconds)
            sent.put_nowait(began)

        async def delay_of(task_id, state) -> float:
            began = now()
            reporter.add(task_id, TaskStatus(state=state))
            return await sent.get() - began

        manager = SimpleNamespace(update_statuses=update_statuses)
        reporter = Reporter(
            "n1", manager, random.Random(0), SimpleNamespace(monotonic=now, wall=now)
        )
        reporter.open()
        running = asyncio.create_task(reporter.run())
        await delay_of("t0", TaskState.RUNNING)
        assert await delay_of(T1, TaskState.READY) == pytest.approx(wait_seconds)
        assert await delay_of(T1, TaskState.RUNNING) == 0
        refusals.append(ResourceExhaustedError("no room"))
        assert 0 < await delay_of(T1, TaskState.FAILED) <= SECONDS_MIN
        running.cancel()

    play(scenario)


@pytest.mark.parametrize("is_tentative", [False, True])
def test_an_update_hears_at_once_that_its_task_is_prepared(play, assigned, is_tentative) -> None:
    """Only then does it stop the old task, so a delay would add up over its batches."""

    async def scenario(world) -> None:
        now, given = asyncio.get_running_loop().time, assigned(desired=TaskState.READY)
        world.manager.tasks[T1] = replace(
            given, task=replace(given.task, is_tentative=is_tentative)
        )
        began = now()
        agent = await world.start()
        await world.until(T1, TaskState.READY)
        assert (now() - began < PASSING_SECONDS) == is_tentative
        await world.stop(agent)

    play(scenario)


def test_the_client_of_a_run_hears_at_once_that_its_task_waits(play, assigned) -> None:
    """No later status follows until it has connected."""

    async def scenario(world) -> None:
        now, given = asyncio.get_running_loop().time, assigned()
        container = replace(given.spec.task.container, labels={RUN_LABEL: "web"})
        spec = replace(given.spec, task=replace(given.spec.task, container=container))
        world.manager.tasks[T1] = replace(given, spec=spec)
        began = now()
        agent = await world.start()
        await world.until(T1, TaskState.STARTING)
        assert now() - began < PASSING_SECONDS
        await world.stop(agent)

    play(scenario)
