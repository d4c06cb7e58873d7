"""A thread that polls an asynchronous stream."""

import asyncio
import threading
from concurrent.futures import Future

import pytest

from worker.images.work import StreamReader


def read_after_missed_poll(monkeypatch, finish):
    """Read from a stream whose outcome arrives just after a poll has timed out."""

    class Late(Future):
        def result(self, timeout=None):
            if not self.done():
                finish(self)
                raise TimeoutError
            return super().result(timeout)

    def submit(coroutine, _loop):
        coroutine.close()
        return Late()

    monkeypatch.setattr(asyncio, "run_coroutine_threadsafe", submit)
    return StreamReader(None, None, threading.Event()).read(10)


def test_data_that_arrives_just_after_a_poll_is_read(monkeypatch):
    """The end of a poll is no failure of the upload."""
    assert read_after_missed_poll(monkeypatch, lambda late: late.set_result(b"data")) == b"data"


def test_timeout_of_the_stream_is_raised(monkeypatch):
    """It is not taken for the end of a poll."""
    with pytest.raises(TimeoutError, match="stalled"):
        read_after_missed_poll(
            monkeypatch, lambda late: late.set_exception(TimeoutError("stalled"))
        )
