"""One build, whatever its client: gathers the inputs, runs the builder, and cleans up."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import shutil
import socket
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, Protocol, Self

import msgspec

from engine.build import allowlist
from engine.build.archives import read_in_context, unpack_context
from engine.build.contexts import ContextStore, Sender
from engine.build.events import Events
from engine.build.link import (
    Authorize,
    Authorized,
    BuilderCall,
    Grant,
    Head,
    Outcome,
    Publish,
    Published,
    Tasks,
    decode,
    until_closed,
)
from engine.build.listing import followed_paths
from engine.build.options import Options
from engine.build.rendezvous import Rendezvous
from gotext.units import human_size
from proto.access.collections import COLLECTION_LABEL, ROOT
from proto.deployments.buildwire import is_archive
from proto.errors import DeniedError, InvalidError, PreconditionError, SwarmError
from proto.objects import RegistryAuth
from proto.text import printable, quoted
from worker.build.api import Builder, BuildResult, BuildWarning, Places, RootExport, SourceCheck
from worker.build.dockerfile.sources import bool_of, git_source
from worker.build.plan import UrlSource
from worker.files import tree
from worker.images.addresses import needs_host_access
from worker.images.work import StreamReader, Watched, in_own_thread, in_thread, sentence_of

AGENT_CONNECTIONS_MAX = 64
"""How many connections a step may have with the client's SSH agent."""
CANCELED = "the build was cancelled"
_TAR_HEADER_BYTES = 512


class Client(Protocol):
    """What a build may ask of its client."""

    def directory_key(self, name: str) -> Awaitable[str]:
        """Return what identifies a directory from one build to the next; "" is the context."""

    def directory(self, name: str, paths: list[str] | None) -> AbstractAsyncContextManager[Sender]:
        """Have a directory sent, or the part that `listing.followed_paths` describes."""

    async def secret(self, secret_id: str) -> bytes | None:
        """Return a secret; None if the client has none with this ID."""

    async def credentials(self, registry: str) -> RegistryAuth | None:
        """Return the credentials for a registry's domain."""

    async def has_agent(self, agent_id: str) -> bool:
        """Tell whether the client forwards an SSH agent with this ID."""

    async def forward_agent(
        self, agent_id: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Connect a stream with the agent until either side ends it."""


class Shared:
    """What all requests to the process share.

    Attributes:
        sessions, uploads: what arrives on one connection for a build on another.
        cancels: for each caller and `buildid`, the event that cancels the build.
    """

    def __init__(self, builder: Builder, places: Places) -> None:
        self.builder = builder
        self.places = places
        self.contexts = ContextStore(places.contexts_dir, builder.check_disk)
        builder.add_cache_source(self.contexts)
        self.sessions = Rendezvous("session")
        self.uploads = Rendezvous("context upload")
        self.cancels: dict[tuple[str, str], asyncio.Event] = {}
        self.numbers = itertools.count()


class Request:
    """A request of a client, which may run several builds.

    Attributes:
        ask_manager: calls the daemon that the client has asked, and returns its reply.
        built_tags, failure: what the audit log learns.
    """

    def __init__(
        self,
        shared: Shared,
        head: Head,
        client: socket.socket,
        ask_manager: Callable[[BuilderCall], Awaitable[bytes]],
    ) -> None:
        self.shared = shared
        self.head = head
        self.client = client
        self.ask_manager = ask_manager
        self.built_tags: list[str] = []
        self.failure = ""

    async def cancelable[T](self, build_id: str, work: Coroutine[Any, Any, T]) -> T:
        """Run a build that `POST /build/cancel` can end, if it has an ID."""
        if not build_id:
            return await work
        key, canceled = (self.head.caller, build_id), asyncio.Event()

        async def watch() -> None:
            await canceled.wait()
            raise SwarmError(CANCELED)

        self.shared.cancels[key] = canceled
        try:
            return await until_closed(work, watch())
        finally:
            self.shared.cancels.pop(key, None)

    def cancel(self, build_id: str) -> None:
        """Cancel a build of the same caller, if it still runs."""
        if not build_id:
            raise InvalidError("the ID of the build to cancel is missing")
        if (canceled := self.shared.cancels.get((self.head.caller, build_id))) is not None:
            canceled.set()


class Job:
    """The inputs of one build, which exist until its `async with` block ends."""

    def __init__(self, request: Request, options: Options, client: Client, events: Events) -> None:
        self.options = options
        self._has_store = False
        self._request = request
        self._shared = request.shared
        self._client = client
        self._events = events
        self._context: Path | None = None
        self._stack = contextlib.AsyncExitStack()

    async def __aenter__(self) -> Self:
        """Get the rights of the build, and check its options against them."""
        head, wanted = self._request.head, self.options.request
        call = Authorize(self._label, wanted.tags, wanted.push)
        reply = decode(await self._request.ask_manager(call), Authorized)
        Outcome(error=reply.error, status=reply.status).check()
        access = reply.access
        assert access is not None
        privileged = (*self.options.privileged, *allowlist.of_request(wanted))
        if privileged and not access.has_host_access:
            raise needs_host_access(f"building with {printable(', '.join(privileged), 300)}")
        own_scope = head.caller if head.is_restricted else ""
        self.options = self.options.with_request(
            access=access,
            scope=own_scope if access.collection == ROOT else access.collection,
            local=wanted.local or not reply.may_publish,
        )
        self._has_store = reply.has_store
        if wanted.tags and not wanted.local and not reply.may_publish:
            if reply.stored_names:
                raise DeniedError(
                    f"access denied: {reply.stored_names[0]} is a name of the cluster's image "
                    f"store: building it needs the permission image.publish on {access.collection}"
                )
            text = "the image stays on this node: publishing it needs the permission image.publish"
            self._events.add(BuildWarning(text=text))
        return self

    @property
    def _label(self) -> str:
        """The collection that the client's `--label` names; a Dockerfile's `LABEL` names none."""
        return self.options.request.labels.get(COLLECTION_LABEL, "")

    async def __aexit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        await self._stack.aclose()
        if isinstance(error, OSError) and not isinstance(error, ConnectionError):
            raise sentence_of(error, self._shared.places.scratch_dir) from error

    def _scratch(self) -> Path:
        directory = self._shared.places.scratch_dir / f"context-{next(self._shared.numbers)}"
        directory.mkdir()
        self._stack.push_async_callback(in_thread, lambda _: tree.remove(directory), directory)
        directory.chmod(0o755)
        return directory

    async def receive_archive(self, stream: AsyncIterator[bytes]) -> Path:
        """Take the build context from a tar archive, and return its directory."""
        directory, loop = self._scratch(), asyncio.get_running_loop()

        def unpack(stop: threading.Event) -> None:
            source = Watched(StreamReader(stream, loop, stop), stop)
            unpack_context(source, directory, self._shared.builder.check_disk)

        await in_own_thread(unpack, directory)
        async for _ in stream:
            pass  # Padding follows the end of an archive, and the client waits until it is read.
        self._context = directory
        return directory

    async def fetch_context(self) -> Path:
        """Take the build context from its URL, and return its directory."""
        with self._events.step("[internal] load remote build context"):
            self._context = await self._fetch(self.options.remote, is_main=True)
        return self._context

    async def _fetch(self, url: str, *, is_main: bool) -> Path:
        from worker.build import remote  # noqa: PLC0415 -- aiohttp would slow the first build down

        directory, may_reach_node = self._scratch(), self.options.request.access.has_host_access
        if (repository := git_source(url)) is not None:
            keep = self.options.request.build_args.get("BUILDKIT_CONTEXT_KEEP_GIT_DIR", "")
            if is_main and keep and bool_of("BUILDKIT_CONTEXT_KEEP_GIT_DIR", keep):
                repository = msgspec.structs.replace(repository, keep_git_dir=True)
            token = await remote.git_token(repository, self._client.secret)
            async with self.ssh_agent("default") as agent:
                await remote.checkout(
                    repository,
                    directory,
                    ssh_socket=agent,
                    token=token,
                    has_host_access=may_reach_node,
                )
            return directory
        if not url.startswith(("http://", "https://")):
            raise InvalidError("a remote context must be a git repository or an HTTP(S) URL")
        file = directory / "context"
        free_bytes = shutil.disk_usage(directory).free
        await remote.download(
            UrlSource(url=url, filename=file.name),
            directory,
            bytes_max=free_bytes // 2,
            has_host_access=may_reach_node,
        )
        with file.open("rb") as opened:
            if not is_archive(opened.read(_TAR_HEADER_BYTES)):
                if is_main and not self.options.request.dockerfile:
                    file.rename(directory / "Dockerfile")
                    self.options = self.options.with_request(dockerfile_name="Dockerfile")
                return directory
            opened.seek(0)
            unpacked, check_disk = self._scratch(), self._shared.builder.check_disk
            await in_thread(
                lambda stop: unpack_context(Watched(opened, stop), unpacked, check_disk), unpacked
            )
        file.unlink()
        return unpacked

    def read_dockerfile(self) -> None:
        """Take the Dockerfile from the archive or the remote context."""
        assert self._context is not None
        wanted = self.options.request.dockerfile_name
        for name in (wanted, "dockerfile") if wanted == "Dockerfile" else (wanted,):
            if (content := read_in_context(self._context, name)) is not None:
                self.options = self.options.with_request(dockerfile=content, dockerfile_name=name)
                return
        raise InvalidError(f"Cannot locate specified Dockerfile: {printable(wanted)}")

    async def build(
        self,
        export: RootExport | None = None,
        *,
        keeps_image: bool = False,
        check_source: SourceCheck | None = None,
    ) -> BuildResult:
        """Run the build; see `Builder.build`.

        Raises:
            SwarmError: it has failed, or a manager's build has not entered the cluster's store.
        """
        head, wanted = self._request.head, self.options.request
        for warning in filter(None, (head.warning, *self.options.warnings)):
            self._events.add(BuildWarning(text=warning))
        request = msgspec.structs.replace(wanted, local=wanted.local or bool(head.node))
        result = await self._shared.builder.build(
            request,
            self,
            self._events.add,
            export=export,
            keeps_image=keeps_image,
            check_source=check_source,
        )
        self._request.built_tags += result.tags
        if head.node and result.image_id:
            result = await self._transfer(result)
        if result.refusal and self._has_store:
            raise PreconditionError(
                f"the image was built, but is not in the cluster's image store: {result.refusal}"
            )
        return result

    async def _transfer(self, result: BuildResult) -> BuildResult:
        """Hand the image to the manager that has relayed the build."""
        head, wanted = self._request.head, self.options.request
        if head.operation == "native" and not wanted.tags:
            return msgspec.structs.replace(result, note=f"The image is only on node {head.node}")
        with self._events.step(f"transferring the image from node {head.node}"):
            call = Publish(result.image_id, wanted.tags, self._label, wanted.local)
            reply = decode(await self._request.ask_manager(call), Published)
        if reply.is_published:
            await self._shared.builder.mark_published(result, wanted.access)
        return msgspec.structs.replace(
            result, published=reply.is_published, note=reply.note, refusal=reply.refusal
        )

    async def context(self, name: str, paths: Sequence[str] | None) -> Path:
        """Return the directory of a context; see `BuildInputs`."""
        if not name and self._context is not None:
            return self._context
        what = f"context {name}" if name else "build context"
        with self._events.step(f"[internal] load {what}") as report:
            if name in self.options.archives:
                return await self._fetch(self.options.archives[name], is_main=False)
            if name and name not in self.options.directories:
                raise InvalidError(f"the client offers no context {quoted(name)}")
            offered, request = self.options.directories.get(name, ""), self.options.request
            # Other Dockerfiles and targets read other files, and would remove each other's.
            key = [self._request.head.caller, await self._client.directory_key(offered), name]
            key += [request.dockerfile_name, request.target]
            copy = await self._stack.enter_async_context(
                self._shared.contexts.copy_of(
                    key, f"local source for {name or 'context'}", request.scope
                )
            )
            try:
                async with self._client.directory(offered, followed_paths(paths)) as sender:
                    ignores_cache = request.no_cache or bool(request.no_cache_stages)
                    sent = await copy.update(sender, needs_stamps=ignores_cache)
            except ConnectionError as error:
                raise SwarmError(f"the client has disconnected while it sent the {what}") from error
            except OSError as error:
                raise sentence_of(error, copy.files) from error
            report(
                f"transferred {sent.files} of {sent.entries} files, {human_size(sent.size_bytes)}"
            )
            return copy.files

    async def secret(self, secret_id: str) -> bytes | None:
        """Return one of the client's secrets."""
        return await self._client.secret(secret_id)

    async def credentials(self, registry: str) -> RegistryAuth | None:
        """Return the client's credentials for a registry."""
        return await self._client.credentials(registry)

    async def stored_image(self, reference: str) -> str:
        """Ask the manager that has relayed the build for an image of the cluster's store."""
        if not self._request.head.node:
            return ""
        return decode(await self._request.ask_manager(Grant(reference, self._label)), str)

    @contextlib.asynccontextmanager
    async def ssh_agent(self, agent_id: str) -> AsyncIterator[Path | None]:
        """Provide a socket that leads to the client's agent; None if it offers none."""
        if not await self._client.has_agent(agent_id):
            yield None
            return
        path = self._shared.places.run_dir / f"agent-{next(self._shared.numbers)}"
        with socket.socket(socket.AF_UNIX) as listener:
            listener.setblocking(False)
            listener.bind(str(path))
            try:
                listener.listen(AGENT_CONNECTIONS_MAX)
                async with Tasks() as tasks:
                    tasks.spawn(self._accept(agent_id, listener, tasks))
                    yield path
            finally:
                path.unlink(missing_ok=True)

    async def _accept(self, agent_id: str, listener: socket.socket, tasks: Tasks) -> None:
        free = asyncio.Semaphore(AGENT_CONNECTIONS_MAX)
        while True:
            await free.acquire()
            connected, _ = await asyncio.get_running_loop().sock_accept(listener)
            reader, writer = await asyncio.open_unix_connection(sock=connected)

            def close(_: object, writer: asyncio.StreamWriter = writer) -> None:
                writer.close()
                free.release()

            forwarding = tasks.start(self._client.forward_agent(agent_id, reader, writer))
            forwarding.add_done_callback(close)
