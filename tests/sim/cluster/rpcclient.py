"""The model of `grpc.aio`'s channels and calls, for `nodeport.endpoints.secure_channel`."""

import asyncio
import itertools
import socket
from functools import partial

from grpc import ChannelConnectivity as State
from grpc import StatusCode, aio

from .rpcwire import Wire, is_trusted

_CONNECT_SECONDS, _RECONNECT_SECONDS = 20.0, 1.0


class Channel:
    """Connects with the first call, and again after it has lost its connection."""

    def __init__(self, address, server_name, credentials, limits):
        self.address, self.server_name = address, server_name
        self.credentials, self.limits = credentials, limits
        self.numbers = itertools.count()
        self.calls, self.wire = {}, None
        self._state, self._changed = State.IDLE, asyncio.Event()
        self._connecting = None
        self._failure = ""

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        await self.close()

    def unary_unary(self, path, request_serializer, response_deserializer, **_options):
        return partial(_Call, self, path, request_serializer, response_deserializer)

    stream_stream = stream_unary = unary_unary

    def get_state(self, *, try_to_connect=False):
        state = self._state
        if try_to_connect and state is State.IDLE:
            self._enter(State.CONNECTING)
            self._connecting = asyncio.create_task(self._connect())
        return state

    async def wait_for_state_change(self, state):
        while self._state is state:
            await self._changed.wait()

    async def close(self, _grace=None):
        self._enter(State.SHUTDOWN)
        for call in list(self.calls.values()):
            call.cancel()
        if self._connecting is not None:
            self._connecting.cancel()
        if self.wire is not None:
            self.wire.transport.close()

    def begin(self, call):
        """Send a call, fail it, or keep it until the connection is made."""
        match self.get_state(try_to_connect=True):
            case State.READY:
                call.open(self.wire)
            case State.TRANSIENT_FAILURE:
                call.end("UNAVAILABLE", self._failure)
            case State.SHUTDOWN:
                raise aio.UsageError("Channel is closed.")

    def forget(self, wire):
        """Use a connection for no further call."""
        if self.wire is wire and self._state is State.READY:
            self._enter(State.IDLE)

    def _enter(self, state):
        self._state = state
        self._changed.set()
        self._changed.clear()

    async def _connect(self):
        for attempt in itertools.count():
            try:
                async with asyncio.timeout(_CONNECT_SECONDS):
                    await self._shake_hands()
            except OSError as error:
                self._failure = f"failed to connect to all addresses; last error: {error}"
                self._enter(State.TRANSIENT_FAILURE)
            else:
                self._enter(State.READY)
            for call in [call for call in self.calls.values() if call.wire is None]:
                self.begin(call)
            if self._state is State.READY:
                return
            await asyncio.sleep(min(_RECONNECT_SECONDS * 1.6**attempt, 120))

    async def _shake_hands(self):
        loop = asyncio.get_running_loop()
        host, _, port = self.address.rpartition(":")
        is_local = host == "unix-abstract"
        sock = loop.network.create_socket(socket.AF_UNIX if is_local else socket.AF_INET)
        # TCP_USER_TIMEOUT also limits the wait for the answer to a SYN.
        async with asyncio.timeout(self.limits.keepalive_answer_seconds):
            await loop.sock_connect(sock, b"\0" + port.encode() if is_local else (host, int(port)))
        transport, self.wire = await loop.create_connection(lambda: _Wire(self), sock=sock)
        self.wire.send("hello", self.credentials.certificate_pem)
        try:
            await self.wire.answered.wait()
        except asyncio.CancelledError:
            transport.abort()
            raise
        if transport.is_closing():
            raise OSError("the handshake failed")


class _Wire(Wire):
    def __init__(self, channel):
        limits = channel.limits
        super().__init__(
            limits.keepalive_seconds, limits.keepalive_answer_seconds, limits.pause_seconds
        )
        self._channel = channel
        self.answered = asyncio.Event()

    def on_hello(self, chain):
        if not is_trusted(chain, self._channel.credentials.roots_pem, self._channel.server_name):
            self.transport.abort()
        self.answered.set()

    def on_call(self, number, method, *fields):
        if call := self._channel.calls.get(number):
            getattr(call, method)(*fields)

    def on_goaway(self):
        self._channel.forget(self)

    def connection_lost(self, error):
        super().connection_lost(error)
        self.answered.set()
        self._channel.forget(self)
        for call in [call for call in self._channel.calls.values() if call.wire is self]:
            call.end("UNAVAILABLE", "Socket closed")


class _Call:
    def __init__(self, channel, path, encode, decode, request=None, *, metadata=(), timeout=None):
        self._channel, self._encode, self._decode = channel, encode, decode
        self._number, self.wire = next(channel.numbers), None
        self._head = path, tuple(metadata or ()), None if request is None else encode(request)
        self._opened, self._answered, self._ended = (asyncio.Event() for _ in range(3))
        self._messages = asyncio.Queue()
        self._metadata, self._status, self._callbacks = aio.Metadata(), None, []
        self._is_cancelled = False
        channel.calls[self._number] = self
        if timeout is not None:
            status = "DEADLINE_EXCEEDED", "Deadline Exceeded"
            timer = asyncio.get_running_loop().call_later(timeout, self._abandon, *status)
            self.add_done_callback(lambda _: timer.cancel())
        channel.begin(self)

    def open(self, wire):
        self.wire = wire
        wire.send("open", self._number, *self._head)
        self._opened.set()

    def take_metadata(self, metadata):
        self._metadata = aio.Metadata(*metadata)
        self._answered.set()

    def take_message(self, data):
        self._answered.set()
        self._messages.put_nowait(self._decode(data))

    def end(self, code, details, metadata=()):
        del self._channel.calls[self._number]
        self._status = StatusCode[code], details, aio.Metadata(*metadata)
        self._messages.put_nowait(aio.EOF)
        for event in (self._opened, self._answered, self._ended):
            event.set()
        for callback in self._callbacks:
            callback(self)

    def _abandon(self, code, details):
        if self.wire is not None:
            self.wire.send("call", self._number, "cancel")
        self.end(code, details)

    def cancel(self):
        if self.done():
            return False
        self._is_cancelled = True
        self._abandon("CANCELLED", "Locally cancelled by application!")
        return True

    def cancelled(self):
        return self.done() and self._status[0] is StatusCode.CANCELLED

    def done(self):
        return self._status is not None

    def add_done_callback(self, callback):
        if self.done():
            callback(self)
        else:
            self._callbacks.append(callback)

    def _raise_status(self):
        code, details, metadata = self._status
        if self._is_cancelled:
            raise asyncio.CancelledError
        if code is not StatusCode.OK:
            raise aio.AioRpcError(code, self._metadata, metadata, details)

    async def _wait(self, awaitable):
        """As in gRPC, a caller that is cancelled while it reads or writes cancels the call."""
        try:
            return await awaitable
        except asyncio.CancelledError:
            self.cancel()
            raise

    async def initial_metadata(self):
        await self._answered.wait()
        return self._metadata

    async def read(self):
        message = await self._wait(self._messages.get())
        if message is aio.EOF:
            self._messages.put_nowait(message)
            self._raise_status()
        return message

    async def write(self, message):
        if self.done():
            raise asyncio.InvalidStateError("RPC already finished.")
        await self._wait(self._opened.wait())
        if self.done():
            self._raise_status()
        self.wire.send("call", self._number, "take_message", self._encode(message))

    async def done_writing(self):
        await self._opened.wait()
        if not self.done():
            self.wire.send("call", self._number, "take_message", None)

    async def _read_status(self, index):
        await self._ended.wait()
        return self._status[index]

    def code(self):
        return self._read_status(0)

    def details(self):
        return self._read_status(1)

    def trailing_metadata(self):
        return self._read_status(2)

    def __await__(self):
        yield from self._wait(self._ended.wait()).__await__()
        self._raise_status()
        return self._messages._queue[0]
