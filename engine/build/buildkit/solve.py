"""Runs one build whose inputs come from a BuildKit session."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterable, Mapping
from pathlib import Path

from engine.build.archives import read_in_context
from engine.build.buildkit.filesync import DirectoryReceiver
from engine.build.buildkit.frontend import FILE_EXPORTERS
from engine.build.buildkit.policy import SourcePolicy
from engine.build.buildkit.rpc import Code, RpcError
from engine.build.buildkit.session import Session
from engine.build.buildkit.status import source_details
from engine.build.events import Events
from engine.build.job import Job, Request
from engine.build.options import Options, unsupported
from proto.deployments.dockerignore import DockerIgnore
from proto.errors import DockerfileError, InvalidError
from proto.images.references import parse_tagged
from proto.objects import RegistryAuth
from proto.text import printable
from worker.build.api import BuildResult
from worker.build.plan import ContextSource

POLICY_SUFFIX = ".rego"
_UPLOAD_URL = "http://buildkit-session"
_IGNORE_FILE = ".dockerignore"


class SessionClient:
    """A BuildKit client, as a `job.Client`."""

    def __init__(
        self,
        request: Request,
        session: Session,
        attributes: Mapping[str, str],
        tags: Iterable[str] = (),
    ) -> None:
        """Begin with the build's session, the frontend's options and the image's names."""
        self._repositories = sorted({parse_tagged(tag).familiar_name for tag in tags})
        self.session = session
        self._request = request
        self._attributes = attributes
        self._own_ignore_file: tuple[str, bytes] | None = None

    async def _session_of(self, directory: str) -> Session:
        """Return the session with a directory: the targets of `buildx bake` share some."""
        other = self._attributes.get(f"local-sessionid:{directory}")
        if other is None:
            return self.session
        return await self._request.shared.sessions.find(self._request.head.caller, other, Session)

    async def read_dockerfile(self, name: str) -> tuple[str, bytes]:
        """Return the name and content of the Dockerfile, and keep its own ignore file."""
        names = [name, "dockerfile"] if name == "Dockerfile" else [name]
        session = await self._session_of("dockerfile")
        files = await session.read_files("dockerfile", [*names, name + _IGNORE_FILE])
        if name + _IGNORE_FILE in files:
            self._own_ignore_file = (name + _IGNORE_FILE, files[name + _IGNORE_FILE])
        for candidate in names:
            if candidate in files:
                return candidate, files[candidate]
        raise InvalidError(
            f"failed to read dockerfile: open {printable(name)}: no such file or directory"
        )

    async def directory_key(self, name: str) -> str:
        """Return what identifies a directory.

        The client's key has only the last part of its path, so image names tell projects apart.
        """
        key = self._attributes.get(f"sharedkey:localdir:{name}", self.session.key)
        return " ".join([key, *self._repositories])

    @contextlib.asynccontextmanager
    async def directory(
        self, name: str, paths: list[str] | None
    ) -> AsyncIterator[DirectoryReceiver]:
        """Have a directory sent, without what its ignore file excludes."""
        offered = name or "context"
        session = await self._session_of(offered)
        if name or self._own_ignore_file is None:
            files = await session.read_files(offered, [_IGNORE_FILE])
            file, data = _IGNORE_FILE, files.get(_IGNORE_FILE, b"")
        else:
            file, data = self._own_ignore_file
        ignored = await asyncio.to_thread(DockerIgnore.parse, data, file)
        async with session.directory(offered, paths, ignored.patterns) as receiver:
            yield receiver

    async def secret(self, secret_id: str) -> bytes | None:
        """Return a secret."""
        return await self.session.secret(secret_id)

    async def credentials(self, registry: str) -> RegistryAuth | None:
        """Return the credentials for a registry."""
        return await self.session.credentials(registry)

    async def has_agent(self, agent_id: str) -> bool:
        """Tell whether the client forwards an agent."""
        return await self.session.has_agent(agent_id)

    async def forward_agent(
        self, agent_id: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Connect a stream with an agent."""
        await self.session.forward_agent(agent_id, reader, writer)


async def _fetch_context(job: Job, policy: SourcePolicy | None) -> None:
    if policy is not None:
        await policy.check(ContextSource())
    directory = await job.fetch_context()
    rules = job.options.request.dockerfile_name + POLICY_SUFFIX
    if read_in_context(directory, rules) is not None:
        raise unsupported(f"the source policy {printable(rules)} of a remote context")


async def solve(
    request: Request,
    client: SessionClient,
    options: Options,
    events: Events,
    *,
    exporter: str,
    has_own_dockerfile: bool = False,
    upload: AsyncIterator[bytes] | None = None,
    file_outputs: Mapping[int, str] | None = None,
    policy: SourcePolicy | None = None,
) -> BuildResult:
    """Build.

    Args:
        request: the request that runs it.
        client: provides the inputs.
        options: what to build.
        events: gets the progress.
        exporter: the type of the output.
        has_own_dockerfile: whether the session has the Dockerfile although the context is remote.
        upload: the context's archive, if it comes on a connection of its own.
        file_outputs: the types of all outputs that get files, by position; by default `exporter`.
        policy: the client's source policy.

    Raises:
        SwarmError: the build has failed; an `RpcError` has the lines of the instruction.
    """
    if options.remote.startswith(_UPLOAD_URL):
        upload = client.session.upload(options.remote.removeprefix(_UPLOAD_URL))
    has_own_dockerfile = has_own_dockerfile or not options.remote
    if has_own_dockerfile:
        name = options.request.dockerfile_name
        with events.step(f"[internal] load build definition from {name}"):
            name, content = await client.read_dockerfile(name)
        options = options.with_request(dockerfile=content, dockerfile_name=name)
    async with Job(request, options, client, events) as job:
        if upload is not None:
            with events.step("[internal] load remote build context"):
                await job.receive_archive(upload)
        elif options.remote:
            await _fetch_context(job, policy)
        if not has_own_dockerfile:
            job.read_dockerfile()
        outputs = file_outputs or ({0: exporter} if exporter in FILE_EXPORTERS else {})

        async def export(root: Path) -> None:
            for position, kind in outputs.items():
                await client.session.export(root, as_archive=kind == "tar", position=position)

        try:
            result = await job.build(
                export if outputs else None,
                keeps_image=exporter not in FILE_EXPORTERS,
                check_source=None if policy is None else policy.check,
            )
        except DockerfileError as error:
            details = source_details(error, job.options.request.dockerfile, Code.UNKNOWN)
            raise RpcError(Code.UNKNOWN, error.message, details) from error
    for line in result.note.splitlines():
        with events.step(line):
            pass  # Only the names of steps stay on a terminal.
    return result
