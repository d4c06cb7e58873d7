"""What the work on one order may use: the node, and the leader that waits for the result."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from proto.channel.messages import Progress
from proto.channel.sockets import SILENCE_SECONDS_MAX, Channel
from proto.clock import Clock
from proto.errors import ConflictError, UnavailableError
from proto.objects import Mount, is_job
from proto.objects.backups import is_bind_name
from proto.services.restarts import is_moved
from proto.volumes.bindlabels import overlaps
from proto.world import draw_secret
from worker.agent import Agent
from worker.backups.activity import (
    Activity,
)
from worker.backups.messages import (
    Answer,
    FetchLog,
    FromLeader,
    NeedRepository,
    Ping,
    Request,
    StopTasks,
)
from worker.backups.restic import DIRECTORY, Restic
from worker.backups.spool import Spool
from worker.diskspace import MakeRoom, make_no_room
from worker.standalone.containers import StandaloneContainers
from worker.task.machine import TaskMachine
from worker.task.summary import ContainerSummary

PROGRESS_SECONDS = 0.5
LOOK_SECONDS = 0.05


def _writes_to(mount: Mount, path: str) -> bool:
    if mount.type != "bind" or not mount.keeps_writes:
        return False
    return overlaps(os.path.realpath(mount.source), os.path.realpath(path))


class Host(NamedTuple):
    """The parts of a node in a swarm."""

    agent: Agent
    standalone: StandaloneContainers
    state_dir: Path
    run_dir: Path
    clock: Clock
    make_room: MakeRoom = make_no_room

    def find_tasks(self, name: str, *others: str) -> list[TaskMachine]:
        """Return the tasks with any of some volumes that have not ended.

        For a bind mount, these are the tasks that can write to it.
        """
        is_bind = is_bind_name(name)
        found = {
            machine.task_id: machine
            for machine, mount in self.agent.list_volume_mounts("bind" if is_bind else "volume")
            if (_writes_to(mount, name) if is_bind else mount.source in (name, *others))
            and not machine.status.state.is_terminal
        }
        return list(found.values())

    async def wait_until_unused(self, name: str) -> None:
        """Return when all tasks with a volume have ended."""
        while self.find_tasks(name):  # noqa: ASYNC110 -- several tasks
            await asyncio.sleep(LOOK_SECONDS)

    def find_standalone(self, name: str) -> list[ContainerSummary]:
        """Return the standalone containers with a volume that are up."""
        if is_bind_name(name):
            running = (container for container in self.standalone.summaries() if container.is_up)
            return [c for c in running if any(_writes_to(mount, name) for mount in c.mounts)]
        found = map(self.standalone.summary, self.standalone.volumes_in_use().get(name, ()))
        return [container for container in found if container is not None and container.is_up]

    def check_stoppable(self, name: str) -> None:
        """Raise `ConflictError` if a container with a volume would not start again after a stop."""
        for container in self.find_standalone(name):
            raise ConflictError(f"container {container.name} uses the volume: stop it first")
        for machine in self.find_tasks(name):
            spec = machine.assignment.spec
            if is_job(spec.mode):
                raise ConflictError(f"job {spec.name} uses the volume: wait for its end")
            if not is_moved(spec.task.restart):
                raise ConflictError(
                    f"service {spec.name} uses the volume, and has the restart condition none: "
                    "stop it first"
                )


class Attachment(NamedTuple):
    """A connection to a repository; whoever has used it sets the event."""

    repository: socket.socket
    is_done: asyncio.Event


class Session:
    """A connection with the leader, after its order."""

    def __init__(
        self,
        host: Host,
        channel: Channel[FromLeader],
        awaited: dict[str, asyncio.Future[Attachment]],
    ) -> None:
        """Register in `awaited`, by token, the connections that this session asks for."""
        self.host = host
        self.activity = Activity()
        self.leader_idle_seconds = 0.0
        self.committed_at = 0.0
        """The time of the last commit that this order has replayed."""
        self._channel = channel
        self._awaited = awaited
        self._answers: asyncio.Queue[Answer] = asyncio.Queue()
        self._progress = Progress()

    async def listen(self) -> None:
        """Take the leader's answers; raise `UnavailableError` when it is lost."""
        while True:
            if isinstance(message := await self._channel.receive(), Answer):
                self._answers.put_nowait(message)
            elif isinstance(message, Ping):
                self.leader_idle_seconds = message.idle_seconds

    async def send_progress(self) -> None:
        """Report the present step, until cancelled."""
        while True:
            await asyncio.sleep(PROGRESS_SECONDS)
            await self._channel.send(replace(self._progress, activity=self.activity.count))

    def begin_step(self, step: str) -> None:
        """Name what the node does from now on."""
        self._progress = Progress(step)
        self.activity.note()

    def report(self, done_bytes: int, total_bytes: int) -> None:
        """Note how far the step has got."""
        if (done_bytes, total_bytes) != (self._progress.done_bytes, self._progress.total_bytes):
            self.activity.note()
        self.show(done_bytes, total_bytes)

    def show(self, done_bytes: int, total_bytes: int) -> None:
        """Note an estimate of that, which also grows while nothing happens."""
        self._progress = Progress(self._progress.step, done_bytes, total_bytes)

    async def ask(self, request: Request) -> str:
        """Return the text of the leader's answer."""
        return (await self.request(request)).text

    async def request(self, request: Request | FetchLog) -> Answer:
        """Return the leader's answer. If it refuses, it ends the connection."""
        await self._channel.send(request)
        return await self._answers.get()

    def open_restic(self, password: str, name: str = "") -> Restic:
        """Return the commands for the repository of this order, or of one of its volumes."""
        return Restic(self.host.state_dir, password, partial(self._connect, name))

    async def open_spool(self, name: str, stack: contextlib.AsyncExitStack) -> Spool:
        """Return a spool for the repository of a volume, which lasts until `stack` is closed."""
        spool = Spool(self.host.state_dir / DIRECTORY, partial(self._connect, name), stack)
        await spool.prepare()
        return spool

    @contextlib.asynccontextmanager
    async def _connect(self, name: str) -> AsyncIterator[socket.socket]:
        token = draw_secret(16).hex()
        arrival = self._awaited[token] = asyncio.get_running_loop().create_future()
        try:
            await self.ask(NeedRepository(token, name))
            await asyncio.wait([arrival], timeout=SILENCE_SECONDS_MAX)
            if not arrival.done():
                raise UnavailableError("the leader has not connected this node with the target")
            yield arrival.result().repository
        finally:
            del self._awaited[token]
            if arrival.done():
                arrival.result().is_done.set()

    @contextlib.asynccontextmanager
    async def stop_tasks(self, name: str, *others: str) -> AsyncIterator[None]:
        """Stop the tasks with any of some volumes; their successors start after the block."""
        host, names = self.host, (name, *others)
        with contextlib.ExitStack() as holds:
            for volume in names:
                host.check_stoppable(volume)
                holds.enter_context(host.agent.holds.hold(volume))
            for machine in host.find_tasks(*names):
                if machine.has_process and machine.assignment is not None:
                    await host.agent.check_task(machine.assignment, needs_image=False)
            if stopped := {machine.task_id for machine in host.find_tasks(*names)}:
                self.begin_step("stopping the tasks")
                await self.ask(StopTasks(tuple(sorted(stopped))))
                while any(machine.task_id in stopped for machine in host.find_tasks(*names)):  # noqa: ASYNC110 -- several tasks
                    await asyncio.sleep(LOOK_SECONDS)
            yield
