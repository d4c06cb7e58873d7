"""`ResolverProcess`: starts and controls the resolver, which runs in a process of its own.

The daemon starts the process for the first container; the process ends some time after the last
container was detached. A restarted daemon connects to the running process. After an upgrade the
process of the old version goes on until the new one has a copy of the names. If the process ends
unexpectedly, the daemon starts another one and sends it the copy and all containers.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable
from pathlib import Path
from typing import override

import structlog

from overlay.kernel.netns import in_new_thread, uncancelled
from proto.errors import RuntimeFailedError, SwarmError, reason_of
from proto.ids import ContainerID
from proto.networking.networks import NetworkUpdate
from proto.system.backoff import Backoff
from resolver import requests, rules
from resolver.api import Asker, Resolver
from resolver.changes import parts
from resolver.running import LOG, GoneError, Opener, Running, find, remove, spawn, version
from resolver.sockets import open_in

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

RESTART_SECONDS_MIN, RESTART_SECONDS_MAX = 0.1, 5.0
CHECK_SECONDS = 2.0
"""How often the daemon checks that DNS queries from each container still reach the resolver.

If somebody deletes the rules in a container's namespace, they are back after twice this at most.
"""


class ResolverProcess(Resolver):
    """The resolver of one node.

    Args:
        run: the directory for the resolver's socket, on a file system that a reboot empties.
        copy: returns everything that the node knows of its networks now, which a new process is
            sent; None while the node knows nothing. It already contains an update when `update` is
            called with that update.
    """

    def __init__(self, run: Path, copy: Callable[[], NetworkUpdate | None]) -> None:
        self._run = run
        self._copy = copy
        self._version = version()
        self._opener = Opener(run)
        self._process: Running | None = None
        self._askers: dict[ContainerID, Asker] = {}
        # The containers for which the process has sockets.
        self._answered: set[ContainerID] = set()
        # The containers that could not be attached again, for which a warning is in the log.
        self._unreachable: set[ContainerID] = set()
        # Processes of other versions, and the containers that they still answer.
        self._former: dict[Running, set[ContainerID]] = {}
        self._lock = asyncio.Lock()
        self._keeper: asyncio.Task[None] | None = None
        self._was_ended = asyncio.Event()
        self._ended: set[Running] = set()
        self._restart_backoff = Backoff(RESTART_SECONDS_MIN, RESTART_SECONDS_MAX)

    @override
    async def start(self, live: frozenset[ContainerID]) -> None:
        """Find the resolver that an earlier daemon started, and detach containers not in `live`.

        Raises:
            RuntimeFailedError: the directory cannot be used.
        """
        async with self._lock:
            try:
                found = await uncancelled(in_new_thread(lambda: find(self._run)))
            except OSError as error:
                raise _failure(f"look for the resolver in {self._run}", error) from error
            for process, known in found.items():
                self._watch(process)
                if process.version == self._version:
                    self._process = process
                    self._answered = set(known)
                    await self._forget(known - live)
                else:
                    self._former[process] = set(known & live)
        self._keeper = asyncio.create_task(self._keep())
        log.info(
            "resolver_found",
            is_running=self._process is not None,
            containers=len(self._answered),
            former=len(self._former),
        )

    @override
    async def update(self, update: NetworkUpdate) -> None:
        """Change the copy of the cluster's names. On return, new answers follow the change.

        While there is no container there is no process either, and nothing to do: a process gets
        a complete copy when it starts.

        Raises:
            RuntimeFailedError: the process ended, and the daemon could not start another one.
        """
        async with self._lock:
            if self._process is not None:
                try:
                    await self._ask(self._process, lambda process: _tell(process, update))
                except GoneError:
                    await self._start_process()
            await self._relieve_former()

    @override
    async def attach(self, asker: Asker) -> None:
        """Begin to answer a container, or change how an attached one is answered. Idempotent.

        Raises:
            RuntimeFailedError: the container's namespace is gone, or the kernel refused a socket
                or a rule.
        """
        async with self._lock:
            if asker.container_id not in self._left_to_former():
                await self._attach(asker)
            self._askers[asker.container_id] = asker
            await self._relieve_former()

    @override
    async def detach(self, container_id: ContainerID) -> None:
        """Stop answering a container. Call this before you remove its namespace. Idempotent."""
        async with self._lock:
            self._askers.pop(container_id, None)
            for left in self._former.values():
                left.discard(container_id)
            await self._forget(frozenset({container_id}))
            await self._relieve_former()

    @override
    async def counts(self) -> tuple[int, int]:
        """Return how many queries came from containers, and how many of them were forwarded.

        Raises:
            RuntimeFailedError: the process does not answer.
        """
        async with self._lock:
            if self._process is None:
                return 0, 0
            reply: list[bytes] = []
            try:
                await self._ask(
                    self._process, lambda process: reply.append(process.request(requests.COUNTS))
                )
            except GoneError as error:
                raise _failure("count the queries of the resolver", error) from error
        queries, forwarded = map(int, reply[0].split())
        return queries, forwarded

    @override
    async def close(self) -> None:
        """Disconnect from the resolver because the daemon ends. The resolver goes on answering."""
        if self._keeper is not None:
            self._keeper.cancel()
            await asyncio.wait([self._keeper])
            self._keeper = None
        async with self._lock:
            for process in (self._process, *self._former):
                if process is not None:
                    self._let_go(process)
            self._askers.clear()
            self._opener.close()

    @override
    async def destroy(self) -> None:
        """End the resolver because the node leaves the cluster, even if another daemon started it.

        Raises:
            RuntimeFailedError: the directory for the socket cannot be used.
        """
        await self.close()
        try:
            await uncancelled(in_new_thread(lambda: remove(self._run)))
        except OSError as error:
            raise _failure(f"remove the resolver in {self._run}", error) from error

    async def _attach(self, asker: Asker) -> None:
        """Attach a container to the process, and start the process if there is none."""
        process = self._process or await self._start_process()
        try:
            await self._ask(process, lambda process: self._introduce(process, asker))
        except GoneError:
            # It may have ended just now, for want of containers.
            process = await self._start_process()
            try:
                await self._ask(process, lambda process: self._introduce(process, asker))
            except GoneError as error:
                raise _failure("reach the resolver", error) from error

    def _introduce(self, process: Running, asker: Asker) -> None:
        """Send the process a container's sockets and settings.

        The calling thread enters the container's namespace and must end afterwards.
        """
        # Our own address among the servers would make each query come back.
        servers = tuple(server for server in asker.servers if server != rules.ADDRESS)
        has_channel = asker.has_own_servers and bool(servers)
        path = Path(asker.netns_path)
        with contextlib.ExitStack() as stack:
            passed: tuple[socket.socket, ...] = ()
            try:
                # First: the process that this may start must not be in the container's namespace.
                if has_channel:
                    passed = (stack.enter_context(self._opener.channel_for(path)),)
                if asker.container_id not in self._answered:
                    passed = (*map(stack.enter_context, open_in(path)), *passed)
            except OSError as error:
                what = f"answer the DNS queries of container {asker.container_id[:12]}"
                raise _failure(what, error) from error
            process.request(
                requests.ATTACH,
                asker.container_id,
                asker.networks,
                asker.search_domains,
                servers,
                not asker.is_internal,
                asker.links,
                has_channel,
                passed=passed,
            )
        self._answered.add(asker.container_id)
        self._unreachable.discard(asker.container_id)

    async def _forget(self, gone: frozenset[ContainerID]) -> None:
        known = sorted(gone & self._answered)
        if self._process is not None and known:
            with contextlib.suppress(GoneError):
                await self._ask(
                    self._process, lambda process: process.request(requests.DETACH, *known)
                )
        self._answered -= gone
        self._unreachable -= gone

    async def _start_process(self) -> Running:
        """Start a process, and send it the copy of the names and all containers.

        Raises:
            RuntimeFailedError: the process could not be started.
        """
        assert self._process is None
        try:
            process = await uncancelled(in_new_thread(lambda: spawn(self._run, self._version)))
        except OSError as error:
            raise _failure("start the resolver", error) from error
        self._process = process
        self._watch(process)
        copy = self._copy()
        try:
            if copy is not None:
                await self._ask(process, lambda process: _tell(process, copy))
            for container_id in sorted(self._askers.keys() - self._left_to_former()):
                await self._attach_again(process, self._askers[container_id])
        except GoneError as error:
            raise _failure("start the resolver", error) from error
        log.info("resolver_started", pid=process.pid, containers=len(self._answered))
        return process

    async def _attach_again(self, process: Running, asker: Asker) -> None:
        try:
            await self._ask(process, lambda process: self._introduce(process, asker))
        except SwarmError as error:
            # The container may just be ending. That must not keep the others from being attached.
            if asker.container_id not in self._unreachable:
                self._unreachable.add(asker.container_id)
                log.warning(
                    "container_not_answered",
                    container_id=asker.container_id,
                    reason=reason_of(error),
                )
        else:
            log.info("container_answered_again", container_id=asker.container_id)

    def _left_to_former(self) -> set[ContainerID]:
        """Return the containers that a process of another version still answers."""
        return set().union(*self._former.values())

    async def _relieve_former(self) -> None:
        """Take over from processes of other versions, as soon as there is a copy of the names."""
        if not self._left_to_former() <= self._askers.keys() or self._copy() is None:
            return
        for process, left in list(self._former.items()):
            for container_id in sorted(left):
                await self._attach(self._askers[container_id])
            process.end()
            self._let_go(process)

    async def _ask(self, process: Running, function: Callable[[Running], object]) -> None:
        """Call a function that sends the process requests, in a thread because it blocks.

        Raises:
            GoneError: the process ended or did not answer, and was let go.
        """
        try:
            await uncancelled(in_new_thread(lambda: function(process)))
        except GoneError:
            # A process that hangs would still receive queries that the next one should answer.
            await uncancelled(in_new_thread(process.kill))
            self._let_go(process)
            raise

    def _watch(self, process: Running) -> None:
        asyncio.get_running_loop().add_reader(process.pidfd, self._note_end, process)

    def _note_end(self, process: Running) -> None:
        """Note that a process ended, and wake the task that starts the next one.

        The connection stays open until then, because a thread may be using it now.
        """
        asyncio.get_running_loop().remove_reader(process.pidfd)
        self._ended.add(process)
        self._was_ended.set()

    async def _keep(self) -> None:
        """Restart the process when it ends, and attach containers again that lost their rules."""
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CHECK_SECONDS):
                    await self._was_ended.wait()
            self._was_ended.clear()
            async with self._lock:
                has_lost = self._process in self._ended and bool(self._askers)
                for process in list(self._ended):
                    self._let_go(process)
            if has_lost:
                log.warning("resolver_ended", remedy=f"see {self._run / LOG}")
                # If the process ends each time at once, the pause between two starts grows.
                await asyncio.sleep(self._restart_backoff.next_seconds())
            async with self._lock:
                if self._askers:
                    try:
                        await self._repair()
                    except (GoneError, RuntimeFailedError) as error:
                        log.warning("resolver_not_reached", reason=reason_of(error))

    async def _repair(self) -> None:
        if self._process is None:
            await self._start_process()
            return
        reply: list[bytes] = []
        process = self._process
        await self._ask(process, lambda process: reply.append(process.request(requests.CHECK)))
        self._answered -= {ContainerID(one) for one in reply[0].decode().split()}
        lost = self._askers.keys() - self._answered - self._left_to_former()
        for container_id in sorted(lost):
            await self._attach_again(process, self._askers[container_id])
        self._restart_backoff.reset()

    def _let_go(self, process: Running) -> None:
        if process is self._process:
            self._process = None
            self._answered.clear()
        elif self._former.pop(process, None) is None:
            return
        self._ended.discard(process)
        asyncio.get_running_loop().remove_reader(process.pidfd)
        process.close()


def _tell(process: Running, update: NetworkUpdate) -> None:
    for request in parts(update):
        process.request(requests.UPDATE, *request)


def _failure(what: str, error: Exception) -> RuntimeFailedError:
    return RuntimeFailedError(f"cannot {what}: {reason_of(error)}")
