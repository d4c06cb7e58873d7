"""gRPC streams over simulated TCP connections, in place of `grpc.aio`.

A direction that is cut holds its data back, and delivers it in order when it is healed. The client
gives a connection up when the limits of its channel say so. The server learns that only when the
link is healed, which is the worst case for it.
"""

import asyncio
import contextvars
import random
from collections import deque
from functools import partial

import grpc
from grpc import aio

from tests.sim.managers.world import LINK_SECONDS

RETRANSMIT_SECONDS = 0.2
_END = object()


class AbortError(Exception):
    """Ends a call on the server."""


class Network:
    """The streams between all machines; it shares its cuts with the replicated log's links.

    Attributes:
        services: the `DispatcherService` of each running manager.
        delays: how much longer the data of streams takes, by direction.
    """

    def __init__(self, world):
        self.world = world
        self.loop = world.loop
        self.rng = random.Random(f"{world.seed}/network")
        self.services = {}
        self.delays = {}
        self.calls = {}
        self.context = contextvars.copy_context()

    def is_open(self, first, second):
        """Tell whether packets pass in both directions."""
        return not {(first, second), (second, first)} & self.world.cuts

    def cut(self, source, target):
        """Drop all packets of one direction."""
        self.world.cuts.add((source, target))
        for call in self.calls:
            if {call.source, call.target} == {source, target}:
                call.watch_silence()

    def heal(self):
        """Remove all cuts and delays."""
        self.world.heal()
        self.delays.clear()
        for call in list(self.calls):
            call.resume()

    def reset(self, name):
        """Break the connections that a machine has opened."""
        for call in self.calls:
            if call.source == name:
                call.cancel("connection reset by peer")

    def kill(self, name):
        """Reset the connections of a manager that was killed."""
        del self.services[name]
        for call in list(self.calls):
            if call.target == name:
                call.down.put(partial(call.end, "connection reset by peer"))
        self.reset(name)

    async def probe(self, source, address):
        """Stand in for a plain TCP connection, which a stopped manager refuses."""
        while not self.is_open(source, address.partition(":")[0]):  # noqa: ASYNC110 -- as TCP does
            await asyncio.sleep(RETRANSMIT_SECONDS)
        return True


class _Pipe:
    """One direction of a connection; it carries functions to call at the other end."""

    def __init__(self, network, source, target):
        self._network = network
        self._link = (source, target)
        self._sent = deque()
        self._is_moving = False

    def put(self, arrive):
        network = self._network
        seconds = network.rng.uniform(*LINK_SECONDS) + network.delays.get(self._link, 0.0)
        self._sent.append((network.loop.time() + seconds, arrive))
        self.resume()

    def resume(self):
        if self._sent and not self._is_moving:
            self._is_moving = True
            network = self._network
            network.loop.call_at(self._sent[0][0], self._deliver, context=network.context)

    def _deliver(self):
        self._is_moving = False
        if self._link not in self._network.world.cuts:
            self._sent.popleft()[1]()
            self.resume()


class Channel:
    """The part of `aio.Channel` that the dispatcher's stub uses."""

    def __init__(self, network, source, peer, limits):
        self._new_call = partial(Call, network, source, peer.address.partition(":")[0], limits)
        self._calls = []

    def stream_stream(self, path, **_options):
        """Return the function that starts a call."""

        def start(_requests):
            self._calls.append(self._new_call(path.rpartition("/")[2]))
            return self._calls[-1]

        return start

    def get_state(self):
        """Tell whether a server has taken the connection."""
        states = grpc.ChannelConnectivity
        return states.READY if any(call._server for call in self._calls) else states.CONNECTING

    def unary_unary(self, _path, **_options):
        """Return nothing: sessions make no such calls."""

    async def close(self, _grace):
        """Cancel all calls."""
        for call in self._calls:
            call.cancel()


class Call:
    """The client's end of a stream, as `aio.StreamStreamCall`."""

    def __init__(self, network, source, target, limits, method):
        self.source, self.target = source, target
        self.up, self.down = _Pipe(network, source, target), _Pipe(network, target, source)
        self.received = asyncio.Queue()
        self._network = network
        self._limits = limits
        self._method = method
        self._server = None
        self._has_metadata = asyncio.Event()
        self._metadata = ()
        self._status = None
        self._timeouts = []
        network.calls[self] = None
        self._connect(network.loop.time() + limits.answer_seconds)

    def _connect(self, deadline):
        network, loop = self._network, self._network.loop
        if self.done():
            return
        if network.is_open(self.source, self.target):
            self.up.put(self._accept)
        elif loop.time() >= deadline:
            self.end("failed to connect")
            del network.calls[self]
        else:
            loop.call_later(RETRANSMIT_SECONDS, self._connect, deadline, context=network.context)

    def _accept(self):
        network = self._network
        if self.target not in network.services:
            self.down.put(partial(self.end, "connection refused"))
            return
        self._server = ServerContext(self)
        serve = partial(self._server.serve, getattr(network.services[self.target], self._method))
        task = network.loop.start(network.world.managers[self.target].program, serve)
        task.add_done_callback(_raise_bug)
        self._server.task = task

    def watch_silence(self, *, is_writing=False):
        """Give the connection up unless a ping or the written data is acknowledged in time."""
        network, limits = self._network, self._limits
        ping_in = 0.0 if is_writing else network.rng.uniform(0, limits.silence_seconds)
        self._timeouts.append(
            network.loop.call_later(
                ping_in + limits.answer_seconds, self.cancel, "timed out", context=network.context
            )
        )

    def ignore_pings(self, seconds):
        """Give the connection up if its server's process is stopped for too long."""
        network, limits = self._network, self._limits
        limit = network.rng.uniform(0, limits.silence_seconds) + limits.answer_seconds
        limit += limits.pause_seconds
        if limit < seconds:
            network.loop.call_later(limit, self.cancel, "ping timeout", context=network.context)

    def resume(self):
        """Go on after the link was healed."""
        while self._timeouts:
            self._timeouts.pop().cancel()
        self.up.resume()
        self.down.resume()

    def take_metadata(self, metadata):
        """Take the server's initial metadata."""
        self._metadata = metadata
        self._has_metadata.set()

    def end(self, details, code=grpc.StatusCode.UNAVAILABLE, metadata=()):
        """Take the call's status."""
        if not self.done():
            self._status = (code, details, metadata)
            self._has_metadata.set()
            self.received.put_nowait(_END)

    def cancel(self, details="cancelled"):
        """End the call at the client, and tell the server."""
        self.end(details)
        self.up.put(self._end_server)

    def _end_server(self):
        self._network.calls.pop(self, None)
        if self._server is not None:
            self._server.task.cancel()

    def done(self):
        """Tell whether the call has ended."""
        return self._status is not None

    async def initial_metadata(self):
        """Wait for the initial metadata; a call that has failed has none."""
        await self._has_metadata.wait()
        return self._metadata

    async def read(self):
        """Return the next message, or raise the call's status."""
        message = await self.received.get()
        if message is not _END:
            return message
        self.received.put_nowait(_END)
        code, details, metadata = self._status
        raise aio.AioRpcError(code, aio.Metadata(), aio.Metadata(*metadata), details)

    async def write(self, message):
        """Send a message."""
        if self.done():
            raise asyncio.InvalidStateError
        if not self._network.is_open(self.source, self.target):
            self.watch_silence(is_writing=True)
        self.up.put(lambda: self._server and self._server.received.put_nowait(message))

    async def code(self):
        """Return the code of a call that has ended."""
        return self._status[0]

    async def details(self):
        """Return its message."""
        return self._status[1]

    async def trailing_metadata(self):
        """Return its trailing metadata."""
        return self._status[2]


class ServerContext:
    """The server's end of a stream, as `aio.ServicerContext`."""

    def __init__(self, call):
        self.caller = call.source
        self.received = asyncio.Queue()
        self.task = None
        self._call = call

    async def serve(self, method):
        """Run the servicer's method, and send the status."""
        try:
            await method(None, self)
        except AbortError as error:
            self._call.down.put(partial(self._call.end, *error.args))
        else:
            self._call.down.put(partial(self._call.end, "", grpc.StatusCode.OK))

    def peer(self):
        """Return the caller's address."""
        return "ipv4:192.0.2.1:1"

    async def send_initial_metadata(self, metadata):
        """Send the initial metadata."""
        self._call.down.put(partial(self._call.take_metadata, metadata))

    async def read(self):
        """Wait for a message."""
        return await self.received.get()

    async def write(self, message):
        """Send a message."""
        call = self._call
        call.down.put(lambda: call.done() or call.received.put_nowait(message))

    async def abort(self, code, details, metadata):
        """End the call with an error."""
        raise AbortError(details, code, metadata)


def _raise_bug(task):
    if not task.cancelled():
        task.result()
