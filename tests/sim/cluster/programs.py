"""Child processes. The model of a program is a coroutine function that gets its `Process`."""

import asyncio
import signal
from pathlib import Path

from worker import children


class _Input:
    """The daemon's end of a child's standard input."""

    def __init__(self, reader):
        self._reader, self._is_closed, self.transport = reader, False, self

    def write(self, data):
        if not self._is_closed:
            self._reader.feed_data(data)

    async def drain(self):
        await asyncio.sleep(0)
        if self._is_closed:
            raise ConnectionResetError("Connection lost")

    def close(self):
        self._is_closed = True
        self._reader.feed_eof()

    abort = write_eof = close

    def is_closing(self):
        return self._is_closed

    async def wait_closed(self):
        await asyncio.sleep(0)


class Process:
    """An `asyncio.subprocess.Process` for the daemon, with which it dies.

    The model reads `command`, `variables`, `options` and `input`, calls `write` and `complain`, and
    returns the exit code. A signal cancels it.
    """

    pid = 1 << 30

    def __init__(self, model, command, variables, options):
        self.command, self.variables, self.options = list(command), variables, options
        self.input, self.stdout, self.stderr = (asyncio.StreamReader(1 << 26) for _ in range(3))
        self.stdin, self.returncode, self.signal = _Input(self.input), None, signal.SIGKILL
        self.write, self.complain = self.stdout.feed_data, self.stderr.feed_data
        self._ended = asyncio.Event()
        self._task = asyncio.create_task(model(self))
        self._task.add_done_callback(self._exit)

    def _exit(self, task):
        self.stdin.close()
        self.stdout.feed_eof()
        self.stderr.feed_eof()
        self._ended.set()
        self.returncode = -self.signal if task.cancelled() else task.result() or 0

    def send_signal(self, number):
        self.signal = number
        self._task.cancel()

    def terminate(self):
        self.send_signal(signal.SIGTERM)

    def kill(self):
        self.send_signal(signal.SIGKILL)

    async def wait(self):
        await self._ended.wait()
        return self.returncode

    async def communicate(self, data=b""):
        self.stdin.write(data or b"")
        self.stdin.close()
        await self.wait()
        return await self.stdout.read(), await self.stderr.read()


def model_programs(programs):
    """Return the models of `worker.children`; `programs` are keyed by file or module name."""

    async def start_tool(command, variables, **options):
        name = Path(command[0]).name
        assert name in programs, f"the program {name} has no model"
        return Process(programs[name], command, variables, options)

    async def start_child(program, arguments=(), **options):
        return await start_tool([program.module, *arguments], program.variables, **options)

    return {
        children.start_tool: start_tool,
        children.start_child: start_child,
        children.kill_child: Process.kill,
    }
