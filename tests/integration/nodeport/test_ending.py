"""A session that ends during a write logs no traceback."""

import asyncio
import logging
from unittest.mock import AsyncMock

import pytest
from grpc import aio

from manager.dispatcher.loop import OpenSession
from nodeport import errors, streams
from nodeport.sessions import service, wire
from proto.objects import NodeDescription
from proto.sessions.assignments import FileContent, FileUpdate
from proto.v1 import dispatcher_pb2_grpc

pytestmark = pytest.mark.integration

ROUNDS = 10
"""Whether gRPC first fails the write or first cancels the handler is a race."""


async def say_hello(channel):
    """Start a session's call, and return it."""
    call = dispatcher_pb2_grpc.DispatcherStub(channel).Session(None)
    await call.initial_metadata()
    await call.write(wire.hello(NodeDescription(), "", "instance"))
    return call


def logged_errors(caplog):
    """Return the errors that gRPC and asyncio have logged."""
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR]


async def test_a_write_that_fails_before_the_call_is_cancelled_logs_no_traceback(  # noqa: PLR0917
    manager, authority, dial, eventually, monkeypatch, caplog
):
    """On a broken connection the final status cannot be sent either. This order is the rare one."""
    broken = AsyncMock(spec=aio.ServicerContext)
    broken.write.side_effect = broken.abort.side_effect = aio.InternalError("the batch failed")
    monkeypatch.setattr(service, "write", lambda _, message: streams.write(broken, message))
    monkeypatch.setattr(service, "abort", lambda _, error: errors.abort(broken, error))

    call = await say_hello(dial(manager, authority.issue("w1")))
    await eventually(lambda: broken.abort.await_count or logged_errors(caplog))
    call.cancel()

    assert not manager.dispatcher.has_session("w1")
    await manager.stop()
    assert logged_errors(caplog) == []


@pytest.mark.parametrize("is_leadership_lost", [False, True])
async def test_a_session_that_ends_during_a_write_logs_no_traceback(  # noqa: PLR0917
    manager, authority, dial, eventually, monkeypatch, caplog, is_leadership_lost
):
    """The manager writes without a pause to a node that stops reading, and then disconnects."""
    endless = FileUpdate((FileContent("file", bytes(200_000)),))

    async def next_message(session):
        await asyncio.sleep(0)
        session._check_open()
        return endless

    monkeypatch.setattr(OpenSession, "next", next_message)
    credentials = authority.issue("w1")
    for left in reversed(range(ROUNDS)):
        channel = dial(manager, credentials)
        call = await say_hello(channel)
        assert (await call.read()).HasField("files")
        if is_leadership_lost and not left:
            manager.store.follow()
        await channel.close()
        await eventually(lambda: not manager.dispatcher.has_session("w1"))
    await manager.stop()

    assert logged_errors(caplog) == []
