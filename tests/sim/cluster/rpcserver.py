"""The model of `grpc.aio`'s server, for `nodeport.endpoints.secure_server`."""

import asyncio
import inspect
import socket
from functools import partial
from types import SimpleNamespace

from grpc import aio

from .rpcwire import Wire, is_trusted

_BREAK_SHARE = 0.2
_NOTICE_SECONDS = 0.001


class Server:
    """Runs the real interceptors and handlers."""

    def __init__(self, limits, interceptors=()):
        self.limits, self._interceptors = limits, interceptors
        self.credentials = self._socket = self._server = None
        self.wires, self._handlers = {}, {}

    def add_generic_rpc_handlers(self, _handlers):
        """Ignore them: the generated code also registers each by its name."""

    def add_registered_method_handlers(self, service, handlers):
        self._handlers |= {f"/{service}/{name}": handler for name, handler in handlers.items()}

    def add_secure_port(self, address, credentials):
        host, _, port = address.rpartition(":")
        self.credentials = credentials
        self._socket = asyncio.get_running_loop().network.create_socket(socket.AF_INET)
        try:
            self._socket.bind((host.strip("[]"), int(port)))
            self._socket.listen()
        except OSError as error:
            self._socket.close()
            raise RuntimeError(f"Failed to bind to address {address}") from error
        return int(port)

    async def start(self):
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(lambda: _Wire(self), sock=self._socket)

    async def stop(self, grace):
        self._server.close()
        for wire in self.wires:
            wire.send("goaway")
        if tasks := [call.task for wire in self.wires for call in wire.calls.values()]:
            await asyncio.wait(tasks, timeout=grace or 0)
        for wire in list(self.wires):
            wire.transport.close()
        if tasks:
            await asyncio.wait(tasks)

    async def find_handler(self, path, metadata):
        async def find(details):
            return self._handlers[details.method]

        for interceptor in reversed(self._interceptors):
            find = partial(interceptor.intercept_service, find)
        return await find(SimpleNamespace(method=path, invocation_metadata=metadata))


class _Wire(Wire):
    def __init__(self, server):
        limits = server.limits
        super().__init__(
            limits.server_keepalive_seconds,
            limits.server_keepalive_answer_seconds,
            limits.pause_seconds,
        )
        self.server, self.calls, self.chain = server, {}, b""
        self._is_broken = False

    def send(self, *frame):
        if not self._is_broken:
            super().send(*frame)

    def check_writable(self):
        """On a connection that breaks, gRPC may fail a write before it cancels the handler."""
        network = self._loop.network
        if self._socket.host in network.fragile and network.rng.random() < _BREAK_SHARE:
            self._is_broken = True
            self._loop.call_later(_NOTICE_SECONDS, self.transport.abort)
        if self._is_broken:
            raise aio.InternalError("the batch has failed")

    def connection_made(self, transport):
        super().connection_made(transport)
        self.server.wires[self] = None

    def on_hello(self, chain):
        if is_trusted(chain, self.server.credentials.roots_pem):
            self.chain = chain
            self.send("hello", self.server.credentials.certificate_pem)
        else:
            self.transport.abort()

    def on_open(self, number, *head):
        call = self.calls[number] = _Context(self, number, *head)
        call.task.add_done_callback(lambda _: self.calls.pop(number))

    def on_call(self, number, method, *fields):
        if call := self.calls.get(number):
            getattr(call, method)(*fields)

    def connection_lost(self, error):
        super().connection_lost(error)
        del self.server.wires[self]
        for call in self.calls.values():
            call.cancel()


class _Context:
    def __init__(self, wire, number, path, metadata, request):
        self._wire, self._metadata = wire, metadata
        self._send = partial(wire.send, "call", number)
        self._messages, self._handler = asyncio.Queue(), None
        self._is_cancelled = False
        self.task = asyncio.create_task(self._serve(path, request))

    async def _serve(self, path, request):
        handler = self._handler = await self._wire.server.find_handler(path, self._metadata)
        serve = handler.unary_unary or handler.stream_unary or handler.stream_stream
        result = serve(self if request is None else handler.request_deserializer(request), self)
        try:
            if inspect.isasyncgen(result):
                async for message in result:
                    self._send_message(message)
            elif (message := await result) is not None:
                self._send_message(message)
        except aio.AbortError:
            return
        except Exception as error:  # noqa: BLE001 -- the simulation fails with it
            self.task.get_loop().call_exception_handler({"message": path, "exception": error})
            self._send("end", "UNKNOWN", "Unexpected error")
        else:
            self._send("end", "OK", "")

    def cancel(self):
        if not self._is_cancelled:
            self._is_cancelled = True
            self.task.cancel()

    def take_message(self, data):
        self._messages.put_nowait(data)

    def __aiter__(self):
        return self

    async def __anext__(self):
        if (message := await self.read()) is aio.EOF:
            raise StopAsyncIteration
        return message

    async def read(self):
        if (data := await self._messages.get()) is None:
            self._messages.put_nowait(None)
            return aio.EOF
        return self._handler.request_deserializer(data)

    async def write(self, message):
        self._wire.check_writable()
        self._send_message(message)

    def _send_message(self, message):
        self._send("take_message", self._handler.response_serializer(message))

    async def send_initial_metadata(self, metadata):
        self._wire.check_writable()
        self._send("take_metadata", tuple(metadata))

    async def abort(self, code, details="", trailing_metadata=()):
        self._wire.check_writable()
        self._send("end", code.name, details, tuple(trailing_metadata))
        raise aio.AbortError

    def invocation_metadata(self):
        return self._metadata

    def auth_context(self):
        return {"x509_pem_cert": [self._wire.chain]}

    def peer(self):
        return "ipv4:{}:{}".format(*self._wire.transport.get_extra_info("peername"))
