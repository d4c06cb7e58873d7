"""BuildKit's services Control and LLBBridge, on one connection of `POST /grpc`.

buildx opens a `Control.Solve` without a frontend, which names the session and the output. It then
builds with `LLBBridge.Solve`, and ends the first call with `LLBBridge.Return`. All calls of a build
use one connection, and may arrive in any order.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Awaitable, Callable, Mapping

import structlog
from google.protobuf.message import DecodeError

from engine.build.buildkit.frontend import (
    HOST_GATEWAY_MARK,
    cache_filters_of,
    definition_of,
    exporter_of,
    file_outputs_of,
    options_of_frontend,
)
from engine.build.buildkit.policy import SourcePolicy
from engine.build.buildkit.remotefiles import RemoteFiles
from engine.build.buildkit.rpc import Code, Connection, RpcError, Stream
from engine.build.buildkit.session import ID_HEADER, KEY_HEADER, Session, receive_bytes, send_bytes
from engine.build.buildkit.solve import POLICY_SUFFIX, SessionClient, solve
from engine.build.buildkit.status import Vertexes, usage_of
from engine.build.events import Events
from engine.build.job import Request
from engine.build.link import UNEXPECTED, Link, Tasks, linked, socket_pair, until_closed
from engine.build.options import unsupported
from proto.errors import DeniedError, InvalidError, SwarmError
from proto.images.platform import architecture_of
from proto.images.references import parse_tagged
from proto.v1 import buildkit_pb2 as pb
from proto.version import swarm_version
from worker.build.api import BuildResult

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

SOLVES_MAX = 1000
"""How many builds of a connection may be open, or wait for their progress to be read."""
_CONTROL, _GATEWAY = "/moby.buildkit.v1.Control/", "/moby.buildkit.v1.frontend.LLBBridge/"
_CAPABILITIES = (
    "solve.base", "solve.inlinereturn", "return", "returnmap", "importcaches", "proto.refarray",
    "reference.output", "frontend.inputs", "frontend.caps", "gateway.solve.metadata",
    "gateway.solve.evaluate", "gateway.evaluate", "readfile", "statfile",
)  # fmt: skip
# Clients need these to describe a remote context, and to ask for several outputs.
_LLB_CAPABILITIES = (
    "constraints", "platform", "meta.description", "file.base", "source.http", "source.git",
    "source.git.fullurl", "source.git.keepgitdir", "source.git.httpauth", "source.git.subdir",
    "source.git.knownsshhosts", "source.git.mountsshsock", "source.git.checksum",
    "source.git.skipsubmodules", "source.git.mtime", "source.git.fetchbycommit",
    "exporter.multiple",
)  # fmt: skip
_HOST_GATEWAY_LABEL = "org.mobyproject.buildkit.worker.moby.host-gateway-ip"


class _Solve:
    """The calls that belong to one `ref`."""

    def __init__(self) -> None:
        self.request = pb.SolveRequest()
        self.opened, self.returned, self.ended = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self.is_reported = False
        self.events = Events()
        self.files = RemoteFiles()
        self.result: BuildResult | None = None
        self.failure: RpcError | None = None


async def serve_session(request: Request, link: Link, headers: Mapping[str, str]) -> None:
    """Offer a session to the caller's builds until its connection ends."""
    connection = Connection(link.reader, link.writer, None)
    session = Session(connection, headers.get(KEY_HEADER, ""))
    with request.shared.sessions.offered(request.head.caller, headers.get(ID_HEADER, ""), session):
        await connection.run()


class Control:
    """Serves the calls of one connection."""

    def __init__(self, request: Request) -> None:
        self._request = request
        self._solves: dict[str, _Solve] = {}
        self._methods: dict[str, Callable[[Stream], Awaitable[None]]] = {
            _CONTROL + "ListWorkers": self._list_workers,
            _CONTROL + "Info": self._info,
            _CONTROL + "Solve": self._solve,
            _CONTROL + "Status": self._status,
            _CONTROL + "Session": self._session,
            _CONTROL + "DiskUsage": self._disk_usage,
            _CONTROL + "Prune": self._prune,
            _GATEWAY + "Ping": self._ping,
            _GATEWAY + "Solve": self._gateway_solve,
            _GATEWAY + "Evaluate": self._evaluate,
            _GATEWAY + "StatFile": self._stat_file,
            _GATEWAY + "ReadFile": self._read_file,
            _GATEWAY + "Return": self._return,
        }

    async def serve(self, stream: Stream) -> None:
        """Serve one call; see `rpc.Handler`."""
        path = stream.headers.get(":path", "")
        if path not in self._methods:
            raise RpcError(Code.UNIMPLEMENTED, unsupported(f"the method {path}").message)
        try:
            await self._methods[path](stream)
        except RpcError:
            raise
        except SwarmError as error:
            raise RpcError(Code.UNKNOWN, error.message) from error
        except DecodeError:
            raise RpcError(Code.UNKNOWN, "the client has sent a malformed message") from None
        except ConnectionError:
            raise RpcError(Code.UNAVAILABLE, "the client has disconnected") from None
        except Exception as error:
            log.exception("build_call_failed", method=path)
            raise RpcError(Code.UNKNOWN, UNEXPECTED) from error

    def _worker(self) -> pb.Worker:
        own = architecture_of(os.uname().machine)
        return pb.Worker(
            id=self._request.head.node or os.uname().nodename,
            labels={_HOST_GATEWAY_LABEL: HOST_GATEWAY_MARK},
            platforms=[pb.Platform(os="linux", architecture=own.name, variant=own.variant)],
            version=pb.Version(package="swarm", version=swarm_version()),
        )

    async def _list_workers(self, stream: Stream) -> None:
        await stream.only_message()
        await stream.send([pb.Workers(workers=[self._worker()]).SerializeToString()])

    async def _info(self, stream: Stream) -> None:
        await stream.only_message()
        await stream.send([pb.Info(version=self._worker().version).SerializeToString()])

    async def _ping(self, stream: Stream) -> None:
        await stream.only_message()
        pong = pb.Pong(
            capabilities=[pb.Capability(id=name, enabled=True) for name in _CAPABILITIES],
            llb_capabilities=[pb.Capability(id=name, enabled=True) for name in _LLB_CAPABILITIES],
            workers=[self._worker()],
        )
        await stream.send([pong.SerializeToString()])

    def _solve_of(self, ref: str) -> _Solve:
        if ref not in self._solves and len(self._solves) >= SOLVES_MAX:
            raise InvalidError(f"this connection has more than {SOLVES_MAX} builds")
        return self._solves.setdefault(ref, _Solve())

    def _gateway_of(self, stream: Stream) -> _Solve:
        return self._solve_of(stream.headers.get("buildkit-controlapi-buildid", ""))

    def _forget(self, ref: str, state: _Solve) -> None:
        if state.is_reported and state.ended.is_set():
            self._solves.pop(ref, None)

    async def _solve(self, stream: Stream) -> None:
        asked = pb.SolveRequest.FromString(await stream.only_message())
        state = self._solve_of(asked.ref)
        if state.opened.is_set():
            raise InvalidError("a build with this reference exists already")
        state.request = asked
        state.opened.set()
        try:
            if asked.frontend or asked.definition.operations:
                await self._build(state, asked.frontend, asked.frontend_attributes, {})
            else:
                serving = state.files.serve(self._request, asked.session, state.events)
                await until_closed(state.returned.wait(), serving)
            if state.failure is not None:
                raise state.failure
        finally:
            state.ended.set()
            state.events.close()
            self._forget(asked.ref, state)
        await stream.send([pb.SolveResponse(exported=_exported(state.result)).SerializeToString()])

    async def _gateway_solve(self, stream: Stream) -> None:
        asked = pb.GatewaySolveRequest.FromString(await stream.only_message())
        state = self._gateway_of(stream)
        await state.opened.wait()
        response = pb.GatewaySolveResponse()
        if not asked.frontend and state.request.internal and not asked.evaluate:
            # buildx is looking for files in a remote context. Nothing is built; see `_file`.
            state.files.definition = asked.definition
            response.result.reference.id = "unbuilt"
            await stream.send([response.SerializeToString()])
            return

        async def canceled() -> None:
            await state.ended.wait()
            raise RpcError(Code.CANCELED, "context canceled")

        building = self._build(state, asked.frontend, asked.frontend_attributes, asked.inputs)
        image_id = (await until_closed(building, canceled())).image_id
        response.result.reference.id = image_id or "files"
        if image_id:
            response.result.reference.definition.CopyFrom(definition_of(image_id))
        await stream.send([response.SerializeToString()])

    async def _build(
        self,
        state: _Solve,
        frontend: str,
        attributes: Mapping[str, str],
        inputs: Mapping[str, pb.Definition],
    ) -> BuildResult:
        request = self._request
        try:
            if not frontend:
                raise unsupported("a build from LLB", "use a Dockerfile")
            exporter = exporter_of(state.request)
            if state.request.cache.exports:  # `exporter_of` accepts only the inline cache.
                attributes = {**attributes, "build-arg:BUILDKIT_INLINE_CACHE": "1"}
            options = options_of_frontend(
                frontend, attributes, inputs, exporter, state.request.entitlements
            )
            sessions = request.shared.sessions
            session = await sessions.find(request.head.caller, state.request.session, Session)
            has_policy = state.request.source_policy_session and await session.has_policy()
            state.result = await solve(
                request,
                SessionClient(request, session, attributes, options.request.tags),
                options,
                state.events,
                exporter=exporter.type,
                has_own_dockerfile="dockerfilekey" in attributes,
                file_outputs=file_outputs_of(state.request),
                policy=SourcePolicy(session, options) if has_policy else None,
            )
        except SwarmError as error:
            request.failure = error.message
            raise
        return state.result

    async def _evaluate(self, stream: Stream) -> None:
        await stream.only_message()  # A result has been built when the client gets it.
        await stream.send([b""])

    async def _stat_file(self, stream: Stream) -> None:
        status = pb.FileStatus(mode=0o644, size=len(await self._file(stream)))
        await stream.send([pb.FileStatusResponse(status=status).SerializeToString()])

    async def _read_file(self, stream: Stream) -> None:
        await stream.send([pb.Bytes(data=await self._file(stream)).SerializeToString()])

    async def _file(self, stream: Stream) -> bytes:
        """Read a file of a remote context. It shows no policy: `solve` rejects one that has."""
        path = pb.FileRequest.FromString(await stream.only_message()).path
        if path.endswith(POLICY_SUFFIX):
            raise RpcError(Code.NOT_FOUND, f"{path}: no such file or directory")
        files = self._gateway_of(stream).files
        if not files.definition.operations:
            raise unsupported("reading a file of a result", "use --output")
        return await files.read(path)

    async def _return(self, stream: Stream) -> None:
        returned = pb.ReturnRequest.FromString(await stream.only_message())
        state = self._gateway_of(stream)
        if returned.HasField("error"):
            error = returned.error
            code = error.code or Code.UNKNOWN
            state.failure = RpcError(code, error.message, error.SerializeToString())
        await stream.send([b""])
        state.returned.set()

    async def _status(self, stream: Stream) -> None:
        ref = pb.Name.FromString(await stream.only_message()).name
        state, vertexes = self._solve_of(ref), Vertexes(ref)
        try:
            while taken := await state.events.take():
                await stream.send(each.SerializeToString() for each in vertexes.progress_of(taken))
        finally:
            state.is_reported = True
            self._forget(ref, state)

    async def _session(self, stream: Stream) -> None:
        """Serve a session whose connection runs inside this call."""
        stream.send_headers()
        own, other = socket_pair()
        with own, other:
            async with linked(own) as inner, linked(other) as outer, Tasks() as tasks:
                tasks.spawn(send_bytes(outer.reader, stream))
                tasks.spawn(serve_session(self._request, inner, stream.headers))
                await receive_bytes(stream, outer.writer)

    async def _cache_request(
        self, stream: Stream, action: str, subtrees: tuple[str, ...]
    ) -> pb.PruneRequest:
        if not subtrees:
            raise DeniedError(f"access denied: the caller lacks the permission {action}")
        return pb.PruneRequest.FromString(await stream.only_message())

    async def _disk_usage(self, stream: Stream) -> None:
        subtrees = self._request.head.listed
        if cache_filters_of((await self._cache_request(stream, "build.list", subtrees)).filters):
            raise unsupported("filtering the disk usage")
        records = await self._request.shared.builder.cache_records(subtrees)
        await stream.send([pb.Usage(records=map(usage_of, records)).SerializeToString()])

    async def _prune(self, stream: Stream) -> None:
        subtrees, shared = self._request.head.pruned, self._request.shared
        asked = await self._cache_request(stream, "build.prune", subtrees)
        filters = cache_filters_of(asked.filters)
        if asked.keep_nanoseconds:
            filters["until"] = [f"{asked.keep_nanoseconds}ns"]
        targets = [asked.used_bytes_max] if asked.used_bytes_max else []
        if asked.free_bytes_min:
            used = sum(record.size_bytes for record in await shared.builder.cache_records(subtrees))
            free = shutil.disk_usage(shared.places.contexts_dir).free
            targets.append(used + free - asked.free_bytes_min)
        keep_bytes = max(0, asked.reserved_bytes, min(targets, default=0))
        removed = await shared.builder.prune(
            everything=asked.all, keep_bytes=keep_bytes, filters=filters, subtrees=subtrees
        )
        await stream.send(usage_of(record).SerializeToString() for record in removed)


def _exported(result: BuildResult | None) -> dict[str, str]:
    """Return what --metadata-file gets. As with dockerd, the digest is the image's ID."""
    if result is None or not result.image_id:
        return {}
    digests = dict.fromkeys(
        ("containerimage.digest", "containerimage.config.digest"), result.image_id
    )
    names = ",".join(parse_tagged(tag).full() for tag in result.tags)
    return {**digests, **({"image.name": names} if names else {})}
