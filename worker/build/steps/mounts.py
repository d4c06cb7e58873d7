"""Prepares the mounts of a `RUN` step, which last as long as an exit stack."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import socket
import threading
from contextlib import AsyncExitStack
from pathlib import Path

from proto.deployments.buildwire import SECRET_BYTES_MAX
from proto.errors import InvalidError
from proto.objects import Mount
from proto.system.waiting import until_first
from proto.text import quoted
from worker.build import plan
from worker.build.cache import keys
from worker.build.cache.entries import CACHE_MOUNT, Entry
from worker.build.files import modes, overlay, paths
from worker.build.files.copy import Copier
from worker.build.files.scan import Selection, clean, not_found
from worker.build.steps.session import Session
from worker.build.steps.sources import Sources
from worker.runtime.api import ContainerFile, ContainerMount

"""The size of a build secret."""
AGENT_CONNECTIONS_MAX = 64
"""The connections of one step to an SSH agent that are served at once."""
_AGENT_CHUNK_BYTES = 1 << 16
_AGENT_VARIABLE = "SSH_AUTH_SOCK"


class StepMounts:
    """What the container of one step is given.

    Attributes:
        mounts: its mounts.
        files: its secrets.
        env: variables that the step's own override.
    """

    def __init__(self, session: Session, sources: Sources, stack: AsyncExitStack) -> None:
        """Begin without mounts; `stack` undoes them."""
        self.mounts: list[ContainerMount] = []
        self.files: list[ContainerFile] = []
        self.env: list[str] = []
        self._session = session
        self._sources = sources
        self._stack = stack

    async def prepare(self, wanted: tuple[plan.Mount, ...], *, ignores_cache: bool) -> None:
        """Prepare all mounts. This waits for cache mounts that other steps have locked.

        Raises:
            InvalidError: a source, or a required secret or agent, is missing.
        """
        for mount in wanted:
            if isinstance(mount, plan.BindMount):
                await self._bind(mount)
            elif isinstance(mount, plan.TmpfsMount):
                options = Mount(tmpfs_size_bytes=mount.size_bytes, tmpfs_options=(("exec",),))
                self.mounts.append(ContainerMount("tmpfs", mount.target, options=options))
            elif isinstance(mount, plan.SecretMount):
                await self._secret(mount)
            elif isinstance(mount, plan.SshMount):
                await self._agent(mount)
        caches: dict[str, list[plan.CacheMount]] = {}
        for mount in wanted:
            if isinstance(mount, plan.CacheMount):
                caches.setdefault(await self._key_of(mount), []).append(mount)
        # All steps lock in the same order, so none waits for another that waits for it.
        for key, mounts in sorted(caches.items()):
            directory = await self._cache(key, mounts[0], ignores_cache=ignores_cache)
            self.mounts += (
                ContainerMount("bind", mount.target, directory, read_only=mount.read_only)
                for mount in mounts
            )

    async def _bind(self, mount: plan.BindMount) -> None:
        mounted = self._sources.mounted(mount.source, is_writable=not mount.read_only)
        directory = await self._stack.enter_async_context(mounted)
        with overlay.opened(directory) as root:
            path = paths.resolve(root, clean(mount.path))
            if paths.lstat(root, path) is None:
                raise not_found(clean(mount.path))
            if path == paths.ROOT:
                os.fchmod(root, 0o755)  # Not every context's directory is open to all users.
        source = str(directory / path)
        # The device cgroup keeps a step from opening a device that a source holds.
        self.mounts.append(ContainerMount("bind", mount.target, source, read_only=mount.read_only))

    async def _secret(self, mount: plan.SecretMount) -> None:
        data = await self._session.inputs.secret(mount.id)
        if data is None:
            if mount.required:
                raise InvalidError(
                    f"secret {mount.id}: not found; pass it with --secret id={mount.id},src=FILE"
                )
            return
        if len(data) > SECRET_BYTES_MAX:
            raise InvalidError(f"secret {mount.id} is larger than {SECRET_BYTES_MAX >> 20} MiB")
        if mount.target:
            self.files.append(ContainerFile(mount.target, data, mount.uid, mount.gid, mount.mode))
        if mount.env:
            if b"\0" in data or data.decode(errors="replace").encode() != data:
                raise InvalidError(
                    f"secret {mount.id} is not text, as the variable {quoted(mount.env)} needs"
                )
            self.files.append(ContainerFile("", data, variable=mount.env))

    async def _agent(self, mount: plan.SshMount) -> None:
        """Relay a socket with the mount's owner and mode to the client's agent."""
        agent = await self._stack.enter_async_context(self._session.inputs.ssh_agent(mount.id))
        if agent is None:
            if mount.required:
                raise InvalidError(
                    f"no SSH key {quoted(mount.id)} from the client; pass --ssh {mount.id}"
                )
            return
        place = await self._stack.enter_async_context(self._session.temporary())
        listener = self._stack.enter_context(socket.socket(socket.AF_UNIX))
        with overlay.opened(place) as directory:  # The path may be too long for an address.
            listener.bind(paths.of_descriptor(directory, "agent"))
        listener.listen()
        listener.setblocking(False)
        os.chown(place / "agent", mount.uid, mount.gid)
        (place / "agent").chmod(mount.mode)
        relay = asyncio.create_task(_relay_all(listener, agent))
        self._stack.push_async_callback(asyncio.wait, {relay})
        self._stack.callback(relay.cancel)
        self.mounts.append(ContainerMount("bind", mount.target, str(place / "agent")))
        self.env = self.env or [f"{_AGENT_VARIABLE}={mount.target}"]

    async def _key_of(self, mount: plan.CacheMount) -> str:
        first = await self._sources.content(mount.source, Selection(mount.path, is_literal=True))
        scope = self._session.request.scope
        return keys.digest(scope, mount.id, first, mount.uid, mount.gid, mount.mode)

    async def _cache(self, key: str, mount: plan.CacheMount, *, ignores_cache: bool) -> str:
        """Return the directory of a cache mount. A private one that is in use has a sibling."""
        session, cache = self._session, self._session.cache
        if mount.sharing == "private":
            siblings = (f"{key}-{number}" if number else key for number in itertools.count())
            key = next(name for name in siblings if not cache.lock(f"use {name}").locked())
        if mount.sharing != "shared":
            await self._stack.enter_async_context(cache.lock(f"use {key}"))
        async with cache.lock(key):
            entry = cache.find(key)
            if entry is None or (ignores_cache and not session.holds(entry)):
                entry = await self._new_cache(key, mount)
            session.hold(entry)
        self._stack.callback(setattr, entry, "directory_bytes", None)
        return str(cache.root_of(entry))

    async def _new_cache(self, key: str, mount: plan.CacheMount) -> Entry:
        session = self._session
        entry = session.cache.new_entry(CACHE_MOUNT, key, f"cached mount {mount.target}")
        entry.scope = session.request.scope
        async with session.temporary() as place:
            files = place / "root"
            files.mkdir()
            if not isinstance(mount.source, plan.Scratch):
                await self._fill(files, mount)
            os.chown(files, mount.uid, mount.gid)
            files.chmod(mount.mode)
            session.cache.add(entry, files)
            session.hold(entry)
        return entry

    async def _fill(self, files: Path, mount: plan.CacheMount) -> None:
        scan = await self._sources.scan(mount.source, Selection(mount.path, is_literal=True))
        async with self._sources.mounted(mount.source) as directory:

            def write(stop: threading.Event) -> None:
                with overlay.opened(directory) as source, overlay.opened(files) as root:
                    copier = Copier(root, "/", modes.mode_change(""), files.parent, stop)
                    copier.copy(source, scan.matches[0], None)

            work = self._session.in_thread(write)
            await self._session.disk.guard(work, needed_bytes=scan.size_bytes)


async def _relay_all(listener: socket.socket, agent: Path) -> None:
    loop = asyncio.get_running_loop()
    slots = asyncio.Semaphore(AGENT_CONNECTIONS_MAX)

    async def pump(source: socket.socket, target: socket.socket) -> None:
        while data := await loop.sock_recv(source, _AGENT_CHUNK_BYTES):
            await loop.sock_sendall(target, data)

    async def requests(step: socket.socket, client: socket.socket) -> None:
        await pump(step, client)
        client.shutdown(socket.SHUT_WR)
        await asyncio.Event().wait()  # The responses may still be on their way.

    async def relay(step: socket.socket) -> None:
        # The step sees a broken connection as the end of its own.
        with step, socket.socket(socket.AF_UNIX) as client, contextlib.suppress(OSError):
            client.setblocking(False)
            await loop.sock_connect(client, str(agent))
            await until_first(requests(step, client), pump(client, step))
        slots.release()

    async with asyncio.TaskGroup() as group:
        while await slots.acquire():
            group.create_task(relay((await loop.sock_accept(listener))[0]))
