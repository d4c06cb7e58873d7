"""A virtual event loop whose sockets are those of `tcp.py`, and whose programs can be paused.

asyncio's own transports, TLS and servers run on it unchanged, and so does aiohttp.
"""

import asyncio
import contextvars
import functools
import heapq
import itertools
import socket

from tests.sim.node.loop import PROGRAM, VirtualLoop

from .tcp import Network, Socket

# OpenSSL's X509_V_FLAG_NO_CHECK_TIME: it would compare certificates with the real date.
NO_CHECK_TIME = 0x200000
_TURNS_AT_ONCE_MAX = 50_000
_DEBT_SECONDS_MAX = 0.005


class _Task(asyncio.Task):
    """A task whose place in a set does not depend on its address."""

    def __init__(self, coroutine, number, **options):
        self._number = number
        super().__init__(coroutine, **options)

    def __hash__(self):
        return self._number


class _Handle:
    """A callback or a timer, at a fraction of the cost of asyncio's."""

    __slots__ = ("arguments", "callback", "context", "due")

    def __init__(self, callback, arguments, context, due=0.0):
        self.callback, self.arguments, self.due = callback, arguments, due
        self.context = contextvars.copy_context() if context is None else context

    def __repr__(self):
        return repr(getattr(self.callback, "__self__", self.callback))

    def cancel(self):
        self.callback = self.arguments = None

    def cancelled(self):
        return self.callback is None

    def when(self):
        return self.due


def _pass_on(done, future):
    error = done.exception()
    if future.cancelled():
        return
    if error is None:
        future.set_result(done.result())
    else:
        future.set_exception(error)


class ClusterLoop(VirtualLoop):
    """Runs all daemons.

    Attributes:
        costs: the seconds that each callback takes, for programs on a slow CPU.
        thread_delays: the seconds that a thread's job takes at most, for some programs.
        outside: the context of what belongs to no program.
    """

    def __init__(self, rng):
        super().__init__()
        self.outside = contextvars.copy_context()
        self.network = Network(self, rng)
        self.costs, self.thread_delays = {}, {}
        self._debts = {}
        self._held, self._resumptions = {}, {}
        self._readers = {}
        self._substitutes = {}
        self._numbers = itertools.count()
        self._turns_at_once = 0
        self.create_future = functools.partial(asyncio.Future, loop=self)

    get_debug = bool

    def call_soon(self, callback, *arguments, context=None):
        """Queue a callback."""
        self._ready.append(handle := _Handle(callback, arguments, context))
        return handle

    def call_at(self, when, callback, *arguments, context=None):
        """Queue a timer."""
        handle = _Handle(callback, arguments, context, when)
        heapq.heappush(self._scheduled, (when, next(self._numbers), handle))
        return handle

    def call_later(self, delay, callback, *arguments, context=None):
        """Queue a timer."""
        handle = _Handle(callback, arguments, context, self._virtual.now + delay)
        heapq.heappush(self._scheduled, (handle.due, next(self._numbers), handle))
        return handle

    def run_in_executor(self, executor, function, *arguments):
        """Do a thread's job at one moment, even if nobody waits for it any more."""
        run_now, rng = super().run_in_executor, self.network.rng
        if not (seconds := self.thread_delays.get(PROGRAM.get())):
            return run_now(executor, function, *arguments)

        def begin():
            done = run_now(executor, function, *arguments)
            self.call_later(seconds * rng.random() ** 3 / 2, _pass_on, done, future)

        future = self.create_future()
        self.call_later(seconds * rng.random() ** 3 / 2, begin)
        return future

    def kill(self, program):
        """Let nothing of the program run any more."""
        self._graveyard += [task for task in self._tasks_of.pop(program, ()) if not task.done()]
        self._dead.add(program)

    def close(self):
        """Release the transports of killed programs, which would warn when they are collected."""
        for transport in self._transports.values():
            transport._sock = None
        super().close()

    def after(self, seconds, callback, *arguments):
        """Call a function later, whatever becomes of the present program."""
        handle = _Handle(callback, arguments, self.outside, self._virtual.now + seconds)
        heapq.heappush(self._scheduled, (handle.due, next(self._numbers), handle))
        return handle

    def pause(self, program, seconds):
        """Hold a program's callbacks back, as SIGSTOP does."""
        if program not in self._held:
            self._held[program] = {}
            self._resumptions[program] = self.after(seconds, self.resume, program)

    def is_paused(self, program):
        """Tell whether a program is held back."""
        return program in self._held

    def resume(self, program):
        """End a program's pause now, if it has one."""
        if program in self._held:
            self._resumptions.pop(program).cancel()
            self._ready.extend(self._held.pop(program).values())
            self.network.wake(program)

    def _new_task(self, _loop, coroutine, context=None, name=None, **_options):
        task = _Task(coroutine, next(self._numbers), loop=self, context=context, name=name)
        program = PROGRAM.get() if context is None else context.get(PROGRAM, 0)
        tasks = self._tasks_of.setdefault(program, set())
        tasks.add(task)
        task.add_done_callback(tasks.discard, context=self.outside)
        return task

    def _run_once(self):
        ready, timers, clock, held = self._ready, self._scheduled, self._virtual, self._held
        if readable := self.network.readable:
            for descriptor, sock in list(readable.items()):
                if sock.is_readable and descriptor in self._readers and sock.program not in held:
                    ready.append(self._readers[descriptor])
                else:
                    del readable[descriptor]
        if not ready and not self._stopping:
            self._advance()
        while timers and timers[0][0] <= clock.now:
            ready.append(heapq.heappop(timers)[2])
        self._turns_at_once += 1
        assert self._turns_at_once < _TURNS_AT_ONCE_MAX, f"a program spins: {list(ready)[:3]}"
        self._run_ready()

    def _advance(self):
        timers, clock = self._scheduled, self._virtual
        while timers[0][2].callback is None:
            heapq.heappop(timers)
        if timers[0][0] > clock.now:
            clock.now, self._turns_at_once = timers[0][0], 0

    def _run_ready(self):
        ready, held, dead, costs = self._ready, self._held, self._dead, self.costs
        for _ in range(len(ready)):
            handle = ready.popleft()
            if handle.callback is None or (program := handle.context.get(PROGRAM, 0)) in dead:
                continue
            if program in held:
                held[program][handle] = handle
                continue
            try:
                handle.context.run(handle.callback, *handle.arguments)
            except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 -- fails the run
                self.call_exception_handler({"message": "in a callback", "exception": error})
            if program in costs:
                self._debts[program] = self._debts.get(program, 0.0) + costs[program]
                if self._debts[program] > _DEBT_SECONDS_MAX:
                    self.pause(program, self._debts.pop(program))

    def _make_self_pipe(self):
        """Create nothing: no thread has to wake this loop."""

    _close_self_pipe = _make_self_pipe

    def _add_reader(self, source, callback, *arguments, context=None):
        descriptor = source if isinstance(source, int) else source.fileno()
        self._remove_reader(descriptor)
        handle = self._readers[descriptor] = _Handle(callback, arguments, context)
        self.network.readable[descriptor] = self.network.sockets[descriptor]
        return handle

    def _remove_reader(self, source):
        handle = self._readers.pop(source if isinstance(source, int) else source.fileno(), None)
        if handle is not None:
            handle.cancel()
        return handle is not None

    def _remove_writer(self, _source):
        return False

    async def sock_connect(self, sock, address):
        """Connect a model in place of the kernel's socket that a library has created."""
        if isinstance(sock, Socket):
            await self.network.connect(sock, address)
        else:
            model = self.network.create_socket(socket.AF_INET)
            await self.network.connect(model, address)
            self._substitutes[sock] = model

    async def _create_connection_transport(self, sock, *arguments, **options):
        if not isinstance(sock, Socket):
            sock.close()
            sock = self._substitutes.pop(sock)
        return await super()._create_connection_transport(sock, *arguments, **options)

    def _make_ssl_transport(self, sock, protocol, tls, *arguments, **options):
        tls.verify_flags |= NO_CHECK_TIME
        return super()._make_ssl_transport(sock, protocol, tls, *arguments, **options)

    async def start_tls(self, transport, protocol, context, **options):
        """Begin TLS on a connection."""
        context.verify_flags |= NO_CHECK_TIME
        return await super().start_tls(transport, protocol, context, **options)

    async def getaddrinfo(self, name, port, **_options):
        """Look a name up among those of the network."""
        address = self.network.names.get(name, name)
        if address not in self.network.hosts.values():
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (address, int(port or 0)))]
