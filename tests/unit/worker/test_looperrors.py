"""Only bugs leave a traceback in the log, with every version of Python."""

import asyncio

import pytest
from structlog.testing import capture_logs

from worker.looperrors import report_loop_error


async def test_error_after_a_cancelled_wait_has_no_traceback(caplog):
    """Another caller still gets the error."""
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(report_loop_error)
    work = loop.create_future()
    asyncio.shield(work).cancel()
    await asyncio.sleep(0)
    loop.call_soon(work.set_exception, ConnectionError("secret"))
    with capture_logs() as lines, pytest.raises(ConnectionError):
        await asyncio.shield(work)
    assert not caplog.records
    assert [line["error"] for line in lines] == ["ConnectionError"]


async def test_failed_callback_has_a_traceback(caplog):
    """Nobody else would report it."""
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(report_loop_error)
    loop.call_soon(int, "x")
    await asyncio.sleep(0)
    assert "Traceback" in caplog.text
