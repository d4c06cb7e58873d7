"""The agent's handle, while the leadership moves."""

import asyncio

import pytest

from manager.dispatcher.switch import DispatcherSwitch
from proto.errors import NotLeaderError, UnavailableError
from proto.objects import (
    Listener,
    Node,
    NodeDescription,
    PortConfig,
    Service,
    ServiceEndpoint,
    ServiceSpec,
)
from proto.sessions.assignments import CompleteAssignments


class Client:
    """A client whose sessions the test ends."""

    def __init__(self):
        self.ended = asyncio.get_running_loop().create_future()
        self.reason = ""
        self.reports = []

    def interrupt(self, reason):
        """End the session."""
        self.reason = reason
        if not self.ended.done():
            self.ended.set_result(None)

    async def register(self, node_id, description):
        """Open a session."""
        return Node(id=node_id, description=description)

    async def assignments(self, _node_id):
        """Yield nothing but the beginning."""
        yield CompleteAssignments(())
        await self.ended
        raise UnavailableError(self.reason)

    async def update_statuses(self, node_id, updates):
        """Remember."""
        self.reports.append((node_id, updates))


async def first(switch):
    """Open a session and read its first message; return the rest of it."""
    await switch.register("n1", NodeDescription(hostname="h"))
    messages = switch.assignments("n1")
    assert isinstance(await anext(messages), CompleteAssignments)
    return messages


def test_without_anybody_a_registration_waits(play):
    """There is nothing better to do; other calls are refused."""

    async def scenario(_world):
        switch = DispatcherSwitch()
        with pytest.raises(UnavailableError):
            await switch.update_statuses("n1", [])
        waiting = asyncio.create_task(switch.register("n1", NodeDescription()))
        await asyncio.sleep(100)
        assert not waiting.done()
        switch.use(Client())
        assert (await waiting).id == "n1"

    play(scenario)


def test_while_it_leads_its_own_dispatcher_is_used(play):
    """In process, with what changes about the node."""

    async def scenario(world):
        told = []
        switch = DispatcherSwitch(told.append)
        switch.use(Client())
        switch.lead(world.dispatcher)
        messages = await first(switch)
        await world.assign("t1")
        assert [a.task.id for a in (await anext(messages)).updated] == ["t1"]
        assert [session.node.id for session in told] == ["n1"]
        await messages.aclose()
        assert world.dispatcher.machine.session_count == 0

    play(scenario)


def test_the_leader_watches_its_programs_only_while_ports_are_published(play):
    """Otherwise an idle machine is left alone."""

    async def scenario(world):
        looks = []

        def describe():
            looks.append(world.clock.monotonic())
            return NodeDescription(hostname="h", listeners=(Listener(port=22),))

        async def drain():
            async for _ in messages:
                pass

        switch = DispatcherSwitch(describe=describe)
        switch.lead(world.dispatcher)
        messages = await first(switch)
        reading = asyncio.create_task(drain())
        await asyncio.sleep(400)
        looks.clear()
        await asyncio.sleep(100)
        assert looks == []
        endpoint = ServiceEndpoint(ports=(PortConfig(target_port=80, published_port=22),))
        service = Service(id="svc", spec=ServiceSpec(name="web"), endpoint=endpoint)
        await world.store.update(lambda tx: tx.create(service))
        await world.assign("t1")
        await asyncio.sleep(22)
        assert len(looks) == 4
        reading.cancel()
        await asyncio.gather(reading, return_exceptions=True)

    play(scenario)


def test_a_session_ends_when_the_leadership_comes(play):
    """The client's session is left for the dispatcher's."""

    async def scenario(world):
        switch, client = DispatcherSwitch(), Client()
        switch.use(client)
        messages = await first(switch)
        await switch.update_statuses("n1", ["x"])
        assert client.reports == [("n1", ["x"])]
        switch.lead(world.dispatcher)
        with pytest.raises(UnavailableError, match="the leader changed"):
            await anext(messages)
        await first(switch)
        assert world.dispatcher.machine.is_present("n1")

    play(scenario)


def test_a_session_ends_when_the_leadership_goes(play):
    """The dispatcher's session ends with the reason, and the next one is the client's."""

    async def scenario(world):
        switch, client = DispatcherSwitch(), Client()
        switch.use(client)
        switch.lead(world.dispatcher)
        messages = await first(switch)
        world.store.follow()
        with pytest.raises(NotLeaderError):
            await anext(messages)
        switch.lead(None)
        await first(switch)
        await switch.update_statuses("n1", [])
        assert client.reports == [("n1", [])]

    play(scenario)


def test_a_registration_that_is_overtaken_is_refused(play):
    """If the leadership moves while it is under way, the session would be with the wrong one."""

    async def scenario(world):
        switch = DispatcherSwitch()
        switch.lead(world.dispatcher)
        waiting = asyncio.create_task(switch.register("n1", NodeDescription()))
        await asyncio.sleep(0)
        switch.lead(None)
        with pytest.raises(UnavailableError, match="the leader changed"):
            await waiting
        assert world.dispatcher.machine.session_count == 0

    play(scenario)


def test_the_search_for_a_leader_ends_when_this_manager_leads(play):
    """After a forced new cluster it would go on dialling managers that are gone."""

    class Searching(Client):
        async def register(self, _node_id, _description):
            await self.ended

    async def scenario(world):
        switch = DispatcherSwitch()
        switch.use(Searching())
        searching = asyncio.create_task(switch.register("n1", NodeDescription()))
        await asyncio.sleep(1)
        switch.lead(world.dispatcher)
        with pytest.raises(UnavailableError, match="the leader changed"):
            await searching

    play(scenario)
