"""The shared loop in virtual time, which fails a test that waits for ever."""

import asyncio
from functools import wraps
from types import SimpleNamespace

import pytest

from manager.reconciler.loop import Reconciler, Retry, WorkQueue
from manager.reconciler.schedule import DONE, IDLE, RETRY
from manager.store.watch import Watch
from proto.errors import UnavailableError
from tests.sim.node.loop import START, VirtualLoop

POLICY = Retry("failed", 1, 4)


def in_virtual_time(test):
    """Run an async test, and cancel the tasks that it leaves."""

    @wraps(test)
    def run(**fixtures):
        with asyncio.Runner(loop_factory=VirtualLoop) as runner:
            runner.run(test(**fixtures))

    return run


def now():
    """Return the seconds since the test's start."""
    return round(asyncio.get_running_loop().time() - START, 3)


async def start(work, seconds=0.0):
    """Let work run for a while, and return its task."""
    task = asyncio.create_task(work)
    await asyncio.sleep(seconds)
    return task


def create_watch():
    """Return a watch that the test publishes to."""
    return Watch((), committed=lambda: None, enter=lambda _: None, leave=lambda _: None)


@in_virtual_time
async def test_changes_during_a_run_and_its_pause_cause_one_run():
    """An idle loop then has no timer, and ends with its store."""
    runs, seen, watch = [], [], create_watch()

    async def reconcile():
        runs.append(now())
        await asyncio.sleep(1)
        return IDLE

    def is_relevant(events):
        seen.extend(events)
        return any(events)

    task = await start(
        Reconciler(reconcile, POLICY, pause_seconds=2, is_relevant=is_relevant).run(watch)
    )
    for at, event in (0.5, 1), (0.6, 2), (2, 3), (10, 0), (20, 4):
        await asyncio.sleep(at - now())
        watch.publish((event,))
    await asyncio.sleep(5)
    turns = asyncio.get_running_loop().turns
    await asyncio.sleep(3600)
    assert asyncio.get_running_loop().turns - turns == 2  # Those of the sleep.
    watch.close()
    await task
    assert (runs, seen) == ([0, 3, 20], [1, 2, 3, 0, 4])


@in_virtual_time
async def test_backoff_grows_in_spite_of_wake_ups_until_a_success():
    """Errors count as `RETRY` does."""
    runs, results = [], [OSError("a"), UnavailableError("b"), RETRY, RETRY, 10, RETRY, DONE]

    async def reconcile():
        runs.append(now())
        if isinstance(result := results.pop(0), Exception):
            loop.wake()
            raise result
        return result

    loop = Reconciler(reconcile, POLICY)
    await loop.run(delay_seconds=5)
    assert runs == [5, 6, 8, 12, 16, 26, 27]


@in_virtual_time
async def test_a_wake_up_in_each_turn_does_not_postpone_the_run():
    """Nodes of a large cluster report that often."""
    results = [IDLE, DONE]

    async def reconcile():
        return results.pop(0)

    loop = Reconciler(reconcile, POLICY)
    task = await start(loop.run(), 1)
    for _ in range(10):
        asyncio.get_running_loop().call_soon(loop.wake)
        await asyncio.sleep(0)
    assert task.done()


@in_virtual_time
async def test_a_failing_clean_up_does_not_undo_the_cancellation():
    """A former leader would go on working."""

    async def reconcile():
        try:
            await asyncio.sleep(10)
        finally:
            raise UnavailableError("no leader")

    task = await start(Reconciler(reconcile, POLICY).run(), 1)
    task.cancel()
    await asyncio.sleep(0.5)
    assert task.cancelled()


@in_virtual_time
async def test_a_failing_key_frees_its_place_and_a_new_version_ends_its_backoff():
    """The urgent key goes first."""
    runs = []

    async def reconcile(key):
        runs.append((now(), key))
        return RETRY if key == "bad" else IDLE

    queue = WorkQueue(reconcile, POLICY, runs_max=1)
    queue.set_keys({"bad": 1, "good": 1, "urgent": 1}, urgent={"urgent"})
    await start(queue.run(), 2)
    queue.set_keys({"bad": 2, "good": 1})
    await asyncio.sleep(0.5)
    queue.set_keys({"good": 1})
    await asyncio.sleep(60)
    assert runs == [(0, "urgent"), (0, "bad"), (0, "good"), (1, "bad"), (2, "bad")]


@in_virtual_time
async def test_a_cancelled_run_cleans_up_undisturbed():
    """Its successor waits for that, and so does the end of the loop."""
    events = []

    async def clean_up():
        await asyncio.sleep(5)
        events.append((now(), "clean"))

    async def reconcile(_key):
        events.append((now(), "start"))
        try:
            await asyncio.sleep(100)
        finally:
            await clean_up()

    queue = WorkQueue(reconcile, POLICY)
    task = await start(queue.run())
    for keys in {"a": 1}, {}, {"a": 1}, {"a": 2}:
        queue.set_keys(keys, cancel=True)
        await asyncio.sleep(1)
    for _ in range(2):
        await asyncio.sleep(3)
        task.cancel()
    await asyncio.wait([task])
    assert events == [(0, "start"), (6, "clean"), (6, "start"), (12, "clean")]
    assert (now(), task.cancelled()) == (12, True)


@in_virtual_time
async def test_a_bug_ends_the_queue_and_its_other_runs():
    """The supervisor gets the exception."""

    async def reconcile(key):
        await asyncio.sleep(key)
        raise RuntimeError(key)

    queue = WorkQueue(reconcile, POLICY)
    queue.set_keys({1: None, 9: None})
    with pytest.raises(RuntimeError, match="1"):
        await queue.run()
    assert (now(), len(asyncio.all_tasks())) == (1, 1)


@in_virtual_time
async def test_a_queue_in_a_group_ends_with_its_last_key(monkeypatch):
    """It can start again. A key that is no ID stays out of the log."""
    logged = []
    monkeypatch.setattr(
        "manager.reconciler.loop.log",
        SimpleNamespace(warning=lambda _, **fields: logged.append(fields)),
    )

    async def reconcile(_key):
        raise UnavailableError("down")

    queue = WorkQueue(reconcile, POLICY)
    for key in "id", ("user", "password"):
        async with asyncio.TaskGroup() as group:
            queue.wake(key)
            queue.start_in(group)
            await asyncio.sleep(0.5)
            queue.set_keys({})
    assert (now(), logged) == (1, [{"error": "down", "key": "id"}, {"error": "down"}])
