"""Which node is asked for the output of a task that a manager subscribes to."""

import asyncio
import contextlib

import msgspec
import pytest

from manager.dispatcher import machine, subscriptions
from proto.errors import NotLeaderError
from proto.sessions.assignments import Numbered, SessionInfo
from proto.sessions.logs import LogOptions, LogRequest


def request(number=1, task="t1"):
    """Make a subscription."""
    return LogRequest(
        id=f"request{number}",
        task_id=task,
        options=LogOptions(follow=True),
        manager_id="m1",
        address="10.0.0.1:2378",
    )


class Answers(list):
    """Takes answers."""

    def __call__(self, obstacle):
        """Note one."""
        self.append(obstacle)

    @property
    def last(self):
        """Return what was said last."""
        return self[-1]


async def settle():
    """Let the dispatcher follow the store."""
    await asyncio.sleep(0.05)


async def messages(session):
    """Return the messages that a node is sent now."""
    result = []
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(0.01):
            while True:
                result.append(await session.next())
    return result


async def requests(session):
    """Return the subscriptions of which a node is notified now."""
    return [message for message in await messages(session) if isinstance(message, LogRequest)]


def test_the_node_of_the_task_is_asked_once(play):
    """After it was sent its tasks; no other node is asked."""

    async def scenario(world):
        await world.assign("t1", node="n1")
        one, other = await world.register("n1"), await world.register("n2")
        answers = Answers()
        (await world.dispatcher.log_subscriptions()).subscribe(request(), answers)
        assert answers == [""]
        info, tasks, asked = await messages(one)
        assert isinstance(info, SessionInfo)
        assert isinstance(tasks, Numbered)
        assert asked == request()
        assert await requests(other) == []

    play(scenario)


def test_a_node_that_is_away_is_named_and_asked_when_it_comes(play):
    """As often as it comes: it knows by the ID whether it is at it already."""

    async def scenario(world):
        await world.assign("t1", node="n1")
        answers = Answers()
        (await world.dispatcher.log_subscriptions()).subscribe(request(), answers)
        assert answers.last == "node n1 is not connected to a manager"
        session = await world.register("n1")
        assert answers.last == ""
        assert await requests(session) == [request()]
        session.close()
        assert answers.last == "node n1 (n1) is not connected to a manager"
        session = await world.register("n1")
        assert await requests(session) == [request()]
        await asyncio.sleep(10)  # it falls silent
        assert "is not connected to a manager" in answers.last

    play(scenario)


def test_a_task_that_gets_a_node_later(play):
    """Its node is told then; a task that is removed is said to be gone."""

    async def scenario(world):
        session = await world.register("n1")
        await world.assign("t1", node="")
        answers = Answers()
        (await world.dispatcher.log_subscriptions()).subscribe(request(), answers)
        assert answers.last == "task t1 is not assigned to a node yet"
        task = world.store.view().tasks.get("t1")
        await world.change(msgspec.structs.replace(task, node_id="n1"))
        await settle()
        assert answers.last == ""
        assert await requests(session) == [request()]
        await world.store.update(lambda tx: tx.delete("tasks", "t1"))
        await settle()
        assert answers.last == "task t1 no longer exists"

    play(scenario)


def test_a_subscription_that_ended_is_not_repeated(play):
    """And leaves nothing; to remove it twice is no fault."""

    async def scenario(world):
        await world.assign("t1", node="n1")
        subscribers = await world.dispatcher.log_subscriptions()
        subscribers.subscribe(request(1), Answers())
        subscribers.subscribe(request(2), Answers())
        for _ in range(2):
            subscribers.unsubscribe("request1")
        session = await world.register("n1")
        assert [asked.id for asked in await requests(session)] == ["request2"]
        subscribers.unsubscribe("request2")
        assert world.dispatcher.machine.subscription_count == 0

    play(scenario)


def test_subscriptions_end_with_the_leadership(play):
    """`ended` says so to whoever had them; the next leadership has none."""

    async def scenario(world):
        subscribers = await world.dispatcher.log_subscriptions()
        subscribers.subscribe(request(), Answers())
        assert not subscribers.ended.is_set()
        await world.stop()
        assert subscribers.ended.is_set()
        await world.run()
        assert await world.dispatcher.log_subscriptions() is not subscribers

    play(scenario)


def test_who_does_not_lead_takes_no_subscriptions(play):
    """The refusal names the leader."""

    async def scenario(world):
        world.store.follow()
        with pytest.raises(NotLeaderError):
            await world.dispatcher.log_subscriptions()

    play(scenario)


def test_there_is_a_limit(play, monkeypatch):
    """A sentence, and what was one too many is not kept."""

    async def scenario(world):
        for module in (machine, subscriptions):
            monkeypatch.setattr(module, "SUBSCRIPTIONS_MAX", 2)
        subscribers = await world.dispatcher.log_subscriptions()
        subscribers.subscribe(request(1), Answers())
        subscribers.subscribe(request(2), Answers())
        answers = Answers()
        subscribers.subscribe(request(3), answers)
        assert answers.last == "the logs of 2 tasks are already being streamed"
        subscribers.unsubscribe("request3")
        subscribers.unsubscribe("request1")
        subscribers.subscribe(request(3), answers)
        assert answers.last == "task t1 no longer exists"

    play(scenario)
