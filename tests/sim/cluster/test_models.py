"""The models of TCP and gRPC do what the real ones do. Each test runs against both."""

import asyncio
import random
import socket
import time

import grpc
import pytest
from grpc import aio

from manager.authority.issue import issue_certificate
from manager.authority.root import create_root
from nodeport import endpoints
from pki.identity import MANAGER_ROLE, Credentials
from proto.access.csr import new_key_and_csr
from proto.v1 import ca_pb2, ca_pb2_grpc, raft_pb2, raft_pb2_grpc
from raft.limits import Limits
from tests.support.ports import free_port

from . import rpcclient, rpcserver
from .loop import ClusterLoop

LIMITS = Limits(keepalive_seconds=30, keepalive_answer_seconds=30)


@pytest.fixture(params=["real", "model"])
def run(request, monkeypatch):
    """Run a coroutine with the real or the simulated network."""
    if request.param == "real":
        return asyncio.run
    monkeypatch.setattr(endpoints, "secure_channel", rpcclient.Channel)
    monkeypatch.setattr(endpoints, "secure_server", rpcserver.Server)
    monkeypatch.setattr(endpoints, "server_credentials", lambda credentials: credentials)

    def simulate(coroutine):
        with asyncio.Runner(loop_factory=lambda: ClusterLoop(random.Random(1))) as runner:
            runner.run(coroutine)

    return simulate


def test_tcp_refuses_orders_ends_and_resets(run):
    """A socket that is closed with unread data resets its connection."""

    async def check():
        loop, address = asyncio.get_running_loop(), ("127.0.0.1", free_port())
        create = loop.network.create_socket if hasattr(loop, "network") else socket.socket
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection(*address)
        with create(socket.AF_INET) as listener:
            listener.setblocking(False)
            listener.bind(address)
            listener.listen()
            reader, writer = await asyncio.open_connection(*address)
            with (await loop.sock_accept(listener))[0] as accepted:
                writer.write(b"ab")
                assert await loop.sock_recv(accepted, 1) == b"a"
            with pytest.raises(ConnectionResetError):
                await reader.read()
            writer.close()
            reader, writer = await asyncio.open_connection(*address)
            with (await loop.sock_accept(listener))[0] as accepted:
                writer.write_eof()
                assert await loop.sock_recv(accepted, 1) == b""
                for piece in (b"a", b"b"):
                    await loop.sock_sendall(accepted, piece)
            assert await reader.read() == b"ab"
            writer.close()
            await writer.wait_closed()

    run(check())


def create_credentials():
    """Return those of a manager of a new cluster."""
    root, (key, csr) = create_root(time.time()), new_key_and_csr()
    names = {"node_id": "n", "role": MANAGER_ROLE, "cluster_id": "c"}
    certificate = issue_certificate(
        root.certificate_pem, root.key_pem, csr, **names, expiry_seconds=3600, now=time.time()
    )
    return Credentials(
        certificate_pem=certificate, key_pem=key, roots_pem=root.certificate_pem.encode()
    )


class Peer(raft_pb2_grpc.RaftServicer, ca_pb2_grpc.CAServicer):
    """A server, and a channel to it."""

    def __init__(self):
        self.credentials, self.address = create_credentials(), f"127.0.0.1:{free_port()}"
        self.was_cancelled = asyncio.Event()

    async def __aenter__(self):
        self.server = endpoints.secure_server(LIMITS)
        raft_pb2_grpc.add_RaftServicer_to_server(self, self.server)
        ca_pb2_grpc.add_CAServicer_to_server(self, self.server)
        self.server.add_secure_port(self.address, endpoints.server_credentials(self.credentials))
        await self.server.start()
        self.channel = self.dial(MANAGER_ROLE, self.credentials)
        self.stub = raft_pb2_grpc.RaftStub(self.channel)
        return self

    async def __aexit__(self, *_):
        await self.channel.close(None)
        await self.server.stop(0)

    def dial(self, name, credentials):
        return endpoints.secure_channel(self.address, name, credentials, LIMITS)

    async def Renew(self, _request, context):  # noqa: N802 -- gRPC's name
        await context.abort(grpc.StatusCode.NOT_FOUND, "no", (("kind", "missing"),))

    async def Messages(self, _requests, context):  # noqa: N802 -- gRPC's name
        await context.send_initial_metadata((("echo", dict(context.invocation_metadata())["a"]),))
        seen = b""
        while (frame := await context.read()) is not aio.EOF:
            seen += frame.messages[0]
        return raft_pb2.Outcome(refusal=seen.decode())

    async def Snapshot(self, _requests, context):  # noqa: N802 -- gRPC's name
        try:
            await context.send_initial_metadata(())
            await asyncio.Event().wait()
        finally:
            self.was_cancelled.set()


async def read_failure(call):
    """Return the name of a failed call's status."""
    with pytest.raises(aio.AioRpcError) as raised:
        await call
    return raised.value.code().name


def test_grpc_carries_messages_metadata_and_errors(run):
    """A call that has ended takes no more messages."""

    async def check():
        async with Peer() as peer:
            call = peer.stub.Messages(None, metadata=(("a", "b"),))
            assert list(await call.initial_metadata()) == [("echo", "b")]
            for data in (b"1", b"2"):
                await call.write(raft_pb2.Frame(messages=[data]))
            await call.done_writing()
            assert (await call).refusal == "12"
            with pytest.raises(asyncio.InvalidStateError):
                await call.write(raft_pb2.Frame())
            call = ca_pb2_grpc.CAStub(peer.channel).Renew(ca_pb2.RenewRequest())
            assert await read_failure(call) == "NOT_FOUND"
            assert list(await call.trailing_metadata()) == [("kind", "missing")]

    run(check())


def test_grpc_ends_calls(run):
    """By a closed channel, a deadline and a server that stops."""

    async def check():
        async with Peer() as peer:
            async with peer.dial(MANAGER_ROLE, peer.credentials) as channel:
                call = raft_pb2_grpc.RaftStub(channel).Snapshot(None)
                await call.initial_metadata()
            with pytest.raises(asyncio.CancelledError):
                await call
            await peer.was_cancelled.wait()
            assert await read_failure(peer.stub.Snapshot(None, timeout=0.1)) == "DEADLINE_EXCEEDED"
            call = peer.stub.Snapshot(None)
            await call.initial_metadata()
            await peer.server.stop(0)
            assert await read_failure(call) == "UNAVAILABLE"

    run(check())


def test_grpc_checks_both_certificates(run):
    """The server's name, the server's CA, and the client's CA."""

    async def check():
        async with Peer() as peer:
            own, other = peer.credentials, create_credentials()
            mixed = Credentials(
                certificate_pem=other.certificate_pem,
                key_pem=other.key_pem,
                roots_pem=own.roots_pem,
            )
            for wrong in (("somebody", own), (MANAGER_ROLE, other), (MANAGER_ROLE, mixed)):
                async with peer.dial(*wrong) as channel:
                    call = ca_pb2_grpc.CAStub(channel).Renew(ca_pb2.RenewRequest())
                    assert await read_failure(call) == "UNAVAILABLE"

    run(check())
