"""A client's session: the connection on which the builder calls it for files and secrets."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator, Sequence
from pathlib import Path

from engine.build.archives import check_file_size
from engine.build.buildkit.filesync import DirectoryReceiver, metadata_of, send_directory
from engine.build.buildkit.rpc import Code, Connection, Headers, RpcError, Stream
from engine.build.export import tar_of
from engine.build.link import Tasks
from engine.build.listing import position_of
from proto.deployments.buildwire import PIECE_BYTES
from proto.images.references import DEFAULT_DOMAIN
from proto.objects import RegistryAuth
from proto.v1 import buildkit_pb2 as pb

ID_HEADER = "x-docker-expose-session-uuid"
KEY_HEADER = "x-docker-expose-session-sharedkey"
_CHECK_POLICY = "/moby.buildkit.v1.sourcepolicy.policysession.PolicyVerifier/CheckPolicy"
_ABSENT = frozenset({Code.NOT_FOUND, Code.UNIMPLEMENTED})


class Session:
    """Calls one client. Each method raises `RpcError` if the client fails or is gone.

    Attributes:
        key: identifies the client's machine and context directory.
    """

    def __init__(self, connection: Connection, key: str) -> None:
        self._connection = connection
        self.key = key

    @contextlib.contextmanager
    def _call(self, method: str, metadata: Headers = ()) -> Iterator[Stream]:
        with contextlib.closing(self._connection.call(method, metadata)) as stream:
            yield stream

    async def _ask(self, method: str, name: str) -> bytes | None:
        """Make a unary call; None if the client lacks the object or the whole service."""
        with self._call(method) as stream:
            await stream.send([pb.Name(name=name).SerializeToString()])
            stream.end_request()
            try:
                return await stream.only_message()
            except RpcError as error:
                if error.code in _ABSENT:
                    return None
                raise

    @contextlib.asynccontextmanager
    async def directory(
        self, name: str, paths: Sequence[str] | None, excluded: Sequence[str] = ()
    ) -> AsyncIterator[DirectoryReceiver]:
        """Have the client send a directory; it applies the paths and the patterns itself."""
        metadata = [
            *metadata_of("dir-name", [name]),
            *metadata_of("followpaths", paths or ()),
            *metadata_of("exclude-patterns", excluded),
        ]
        with self._call("/moby.filesync.v1.FileSync/DiffCopy", metadata) as stream:
            receiver = DirectoryReceiver(stream)
            yield receiver
            await receiver.finish()

    async def read_files(self, directory: str, names: Sequence[str]) -> dict[str, bytes]:
        """Return those of some small files that exist. Links within the directory are followed."""
        async with self.directory(directory, names) as receiver:
            listing = await receiver.listing()
            found = {name: i for name in names if (i := position_of(listing, name)) is not None}
            contents = {index: bytearray() for index in found.values()}
            async with contextlib.aclosing(receiver.contents(list(contents))) as batches:
                async for pieces in batches:
                    for index, data in pieces:
                        if index in contents:
                            contents[index] += data
                            check_file_size(listing[index][0], len(contents[index]))
        return {name: bytes(contents[index]) for name, index in found.items()}

    async def upload(self, url_path: str) -> AsyncIterator[bytes]:
        """Yield the archive that the client reads from its standard input."""
        with self._call("/moby.upload.v1.Upload/Pull", [("urlpath", url_path)]) as stream:
            async for message in stream.messages():
                if data := pb.Bytes.FromString(message).data:
                    yield data

    async def secret(self, secret_id: str) -> bytes | None:
        """Return a secret; None if the client has none with this ID."""
        reply = await self._ask("/moby.buildkit.secrets.v1.Secrets/GetSecret", secret_id)
        return None if reply is None else pb.Bytes.FromString(reply).data

    async def credentials(self, registry: str) -> RegistryAuth | None:
        """Return the credentials for a registry's domain."""
        host = "registry-1.docker.io" if registry == DEFAULT_DOMAIN else registry
        reply = await self._ask("/moby.filesync.v1.Auth/Credentials", host)
        found = pb.Credentials.FromString(reply or b"")
        if found.username:
            return RegistryAuth(
                username=found.username, password=found.secret, server_address=registry
            )
        return (
            RegistryAuth(identity_token=found.secret, server_address=registry)
            if found.secret
            else None
        )

    async def has_agent(self, agent_id: str) -> bool:
        """Tell whether the client forwards an SSH agent with this ID."""
        try:
            return await self._ask("/moby.sshforward.v1.SSH/CheckAgent", agent_id) is not None
        except RpcError as error:
            if error.code == Code.UNKNOWN:  # This is its answer if it forwards only other agents.
                return False
            raise

    async def has_policy(self) -> bool:
        """Tell whether the client has loaded a source policy, given that it offers to check one.

        buildx offers that for every remote context. Only a policy rejects a request without source.
        """
        try:
            await self._ask(_CHECK_POLICY, "")
        except RpcError as error:
            if error.code == Code.UNKNOWN:
                return True
            raise
        return False

    async def check_policy(self, request: pb.PolicyRequest) -> pb.PolicyResponse:
        """Have the client's source policy judge a source."""
        with self._call(_CHECK_POLICY) as stream:
            await stream.send([request.SerializeToString()])
            stream.end_request()
            return pb.PolicyResponse.FromString(await stream.only_message())

    async def forward_agent(
        self, agent_id: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Connect a stream with the client's agent."""
        metadata = [("buildkit.ssh.id", agent_id)]
        with self._call("/moby.sshforward.v1.SSH/ForwardAgent", metadata) as stream:

            async def send() -> None:
                await send_bytes(reader, stream)
                stream.end_request()

            async with Tasks() as tasks:
                tasks.spawn(send())
                await receive_bytes(stream, writer)

    async def export(self, root: Path, *, as_archive: bool, position: int = 0) -> None:
        """Send the files of a result to the output at a position, as a directory or an archive."""
        metadata = [("buildkit-attachable-exporter-id", str(position))]
        with self._call("/moby.filesync.v1.FileSend/DiffCopy", metadata) as stream:
            if not as_archive:
                await send_directory(stream, root)
                return
            for piece in tar_of(root):
                await stream.send([pb.Bytes(data=piece).SerializeToString()])
                await asyncio.sleep(0)
            stream.end_request()
            await stream.receive()


async def send_bytes(reader: asyncio.StreamReader, stream: Stream) -> None:
    """Copy from a connection to a call whose messages are pieces of bytes."""
    while data := await reader.read(PIECE_BYTES):
        await stream.send([pb.Bytes(data=data).SerializeToString()])


async def receive_bytes(stream: Stream, writer: asyncio.StreamWriter) -> None:
    """Copy in the other direction than `send_bytes`."""
    while batch := await stream.receive():
        writer.write(b"".join(pb.Bytes.FromString(message).data for message in batch))
        await writer.drain()
