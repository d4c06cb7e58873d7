"""Runs blocking code in a real thread, in lockstep with the loop: only one of the two ever runs."""

import asyncio
import contextlib
import contextvars
import io
import queue
import threading
from types import SimpleNamespace

_own = threading.local()


class _KilledError(BaseException):
    """Unwinds a thread whose process has ended."""


@contextlib.contextmanager
def _swap_attributes(values):
    """Give modules the attributes of a process, and keep its changes for its next turn."""

    def swap():
        for (module, name), value in values.items():
            values[module, name] = getattr(module, name)
            setattr(module, name, value)

    swap()
    yield
    swap()


class _Thread(threading.Thread):
    def __init__(self, function, attributes):
        super().__init__(daemon=True)
        self._function, self._attributes = function, attributes
        self._variables = contextvars.copy_context()
        self.requests, self.responses = queue.SimpleQueue(), queue.SimpleQueue()
        self.result = self.error = None

    def run(self):
        _own.thread = self
        self.responses.get()
        try:
            self.result = self._variables.run(self._function)
        except BaseException as error:  # noqa: BLE001 -- `run_blocking` raises it
            self.error = error
        self.requests.put(None)

    def resume(self, result=None, error=None):
        """Return what the thread waits for next, or None at its end."""
        with _swap_attributes(self._attributes):
            self.responses.put((result, error))
            return self.requests.get()


def wait_for(function, *arguments):
    """Block the thread while the loop awaits a call."""
    _own.thread.requests.put(lambda: function(*arguments))
    result, error = _own.thread.responses.get()
    if error:
        raise error
    return result


async def run_blocking(function, attributes=()):
    """Return the result of a function that blocks only in `wait_for`.

    `attributes` are the values that only it sees, by their modules and names.
    """
    thread = _Thread(function, dict(attributes))
    contextvars.Context().run(thread.start)  # The thread is the simulator's, not the daemon's.
    request = thread.resume()
    try:
        while request:
            try:
                response = await request(), None
            except Exception as error:  # noqa: BLE001 -- `wait_for` raises it
                response = None, error
            request = thread.resume(*response)
    finally:
        while request:
            request = thread.resume(error=_KilledError())
        thread.join()
    if thread.error:
        raise thread.error
    return thread.result


class BlockingSocket(io.RawIOBase):
    """A thread's view of a connected socket of `tcp.py`, which its creator closes."""

    def __init__(self, connected, timeout_seconds=None):
        self._socket, self._timeout_seconds = connected, timeout_seconds
        self.sendall, self.shutdown = connected.send, connected.shutdown

    def makefile(self, _mode):
        return io.BufferedReader(self)

    def readable(self):
        return True

    async def _receive(self, size):
        async with asyncio.timeout(self._timeout_seconds):
            return await asyncio.get_running_loop().sock_recv(self._socket, size)

    def recv(self, size):
        return wait_for(self._receive, size)

    def readinto(self, buffer):
        data = self.recv(len(buffer))
        buffer[: len(data)] = data
        return len(data)


def share_stream(stream):
    """Return a socket for http.client, which may close it before it has read the response."""
    return SimpleNamespace(sendall=stream.sendall, makefile=stream.makefile, close=tuple)
