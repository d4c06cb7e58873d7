"""The leader lets a node examine something, and gets its answer or the reason why there is none."""

import asyncio

import pytest

from proto.errors import RuntimeFailedError, SwarmError, UnavailableError
from proto.networking.examination import (
    ExaminationAnswer,
    ExaminationRequest,
    NetworkExamination,
    NetworkReports,
    ProgramPorts,
)

EXAMINATION = NetworkExamination(id="x", network_ids=("n",))


async def asked(session):
    """Return the next request to examine something that a node is sent."""
    async with asyncio.timeout(60):
        while not isinstance(message := await session.next(), ExaminationRequest):
            pass
    assert message.examination == EXAMINATION
    return message


def begin(world, node_id="n1"):
    """Ask a node."""
    return asyncio.create_task(world.dispatcher.examine(node_id, EXAMINATION))


def test_the_answer_of_the_node_is_passed_on(play):
    """Each caller gets the answer to its own request, whatever their order; a second is ignored."""

    async def scenario(world):
        session = await world.register("n1")
        callers = [begin(world), begin(world)]
        requests = [await asked(session), await asked(session)]
        results = [NetworkReports(), NetworkReports((None,))]
        for request, result in reversed(list(zip(requests, results, strict=True))):
            for _ in range(2):
                session.examined(ExaminationAnswer(request.number, result))
        assert [await caller for caller in callers] == results

    play(scenario)


def test_an_answer_of_another_kind_is_refused(play):
    """A hostile node cannot break the whole test of a network."""

    async def scenario(world):
        session = await world.register("n1")
        caller = begin(world)
        session.examined(ExaminationAnswer((await asked(session)).number, ProgramPorts()))
        with pytest.raises(RuntimeFailedError, match="sent an unexpected response"):
            await caller

    play(scenario)


def test_a_node_that_cannot_do_it_says_why(play):
    """The reason is made printable."""

    async def scenario(world):
        session = await world.register("n1")
        caller = begin(world)
        session.examined(ExaminationAnswer((await asked(session)).number, None, "no\x1b kernel"))
        with pytest.raises(RuntimeFailedError, match="kernel") as caught:
            await caller
        assert "\x1b" not in caught.value.message

    play(scenario)


def test_another_node_cannot_answer(play):
    """An answer counts only if it comes by the session of the node that was asked."""

    async def scenario(world):
        session, other = await world.register("n1"), await world.register("n2")
        caller = begin(world)
        number = (await asked(session)).number
        other.examined(ExaminationAnswer(number, NetworkReports((None,))))
        session.examined(ExaminationAnswer(number, NetworkReports()))
        assert await caller == NetworkReports()

    play(scenario)


def test_a_node_that_is_away_or_goes_away(play):
    """The caller hears it at once, before or after the node was asked."""

    async def scenario(world):
        with pytest.raises(UnavailableError, match="node n1 is not connected to a manager"):
            await begin(world)
        session = await world.register("n1")
        caller = begin(world)
        await asked(session)
        session.close()
        with pytest.raises(UnavailableError, match="node n1 has lost its connection"):
            await caller

    play(scenario)


def test_a_leadership_that_ends(play):
    """Its callers are answered."""

    async def scenario(world):
        session = await world.register("n1")
        caller = begin(world)
        await asked(session)
        await world.stop()
        with pytest.raises(SwarmError):
            await caller
        await world.run()

    play(scenario)
