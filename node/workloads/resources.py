"""The containers, images and volumes of this node, which exist with or without a swarm."""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from pathlib import Path

import structlog

from node.settings.config import DaemonConfig
from overlay.api import Attachment
from proto.errors import SwarmError
from proto.ids import ContainerID, ImageID, TaskID
from proto.sessions.assignments import Assignment
from proto.sessions.logs import LogOptions, LogRecord
from worker.agent import Agent
from worker.diskspace import full_disk
from worker.files.tree import size_bytes
from worker.images.removal import ImageUse
from worker.images.store import ImageStore
from worker.keptlogs.keeper import KeptLogs
from worker.runtime.api import ContainerConfig, ResourceUsage
from worker.runtime.directory import ContainerDirectory, stored_configs
from worker.standalone.containers import Follower, StandaloneContainers
from worker.task.container import prepared_from
from worker.task.summary import ContainerSummary, actions_between
from worker.volume.holds import REPLICAS_DIRECTORY
from worker.volume.store import VolumeStore

TASK_SECONDS_MAX = 5.0
"""How long to wait for a task that a manager already knows and this node does not."""

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class NodeResources:
    """The node's containers, images and volumes."""

    def __init__(
        self,
        config: DaemonConfig,
        images: ImageStore,
        standalone: StandaloneContainers | None = None,
    ) -> None:
        """Keep the parts that have the resources."""
        self.standalone = standalone
        self.kept_logs: KeptLogs | None = None
        self._config = config
        self._images = images
        self._agent: Agent | None = None
        self._has_agent = asyncio.Event()
        self._followers: list[Follower] = []
        # The containers of tasks, as these have last heard of them.
        self._told: dict[TaskID, ContainerSummary] = {}
        self._releasing: asyncio.Task[None] | None = None
        self._saving: asyncio.Task[None] | None = None

    @property
    def agent(self) -> Agent | None:
        """The runtime, which runs containers."""
        return self._agent

    @agent.setter
    def agent(self, agent: Agent | None) -> None:
        self._agent = agent
        if agent is None:
            self._has_agent.clear()
            self._told.clear()
        else:
            self._has_agent.set()

    async def free_logs(self) -> int:
        """Have the logs of removed tasks give way; see `KeptLogs.give_way`."""
        return 0 if self.kept_logs is None else await self.kept_logs.give_way()

    def troubles(self) -> tuple[str, ...]:
        """Describe the node's problems, in sentences without changing numbers.

        This is called every few seconds, and also repeats a write of the image store that has
        failed.
        """
        is_saving = self._saving is not None and not self._saving.done()
        if self._images.fault and not is_saving:
            self._saving = asyncio.create_task(self._images.save_again())
        found = [full_disk(self._config.state_dir), self._images.fault]
        if self.agent is not None:
            found += self.agent.troubles()
        return tuple(sentence for sentence in found if sentence)

    async def close(self) -> None:
        """Wait for operations that are running."""
        for work in (self._releasing, self._saving):
            if work is not None:
                await work

    def images_in_use(self) -> Mapping[ImageID, ImageUse]:
        """Map each image in use to a container that uses it, if possible a running one."""
        uses: dict[ImageID, ImageUse] = {}
        if self.standalone is not None:
            for container_id, (image_id, is_running) in self.standalone.images_in_use().items():
                if is_running or image_id not in uses:
                    uses[image_id] = ImageUse(container_id=container_id, is_running=is_running)
        for config in self._unadopted():
            prepared = prepared_from(config.labels, "")
            if prepared is not None:
                uses[prepared.image_id] = ImageUse(container_id=config.id)
        if self.agent is None:
            return uses
        running = self.agent.running_containers()
        for image_id, containers in self.agent.images_in_use().items():
            chosen = min(containers, key=lambda container: (container not in running, container))
            uses.setdefault(image_id, ImageUse(container_id=chosen, is_running=chosen in running))
        return uses

    @functools.cached_property
    def volumes(self) -> VolumeStore:
        """The node's volumes, which exist without a swarm, too."""
        return VolumeStore(self._config.worker_dir)

    @property
    def replicas_dir(self) -> Path:
        """The directory with the node's copies of replicated volumes."""
        return self._config.state_dir / REPLICAS_DIRECTORY

    def volumes_in_use(self, only: str = "") -> Mapping[str, tuple[ContainerID, ...]]:
        """Map each volume in use, or at least `only`, to the containers that use it."""
        uses = dict(self.agent.volumes_in_use(only)) if self.agent is not None else {}
        if self.standalone is not None:
            for name, containers in self.standalone.volumes_in_use().items():
                uses[name] = (*uses.get(name, ()), *containers)
        unadopted = self._unadopted()
        if not unadopted:
            return uses
        for name, containers in self.volumes.users_among(unadopted).items():
            uses[name] = tuple(dict.fromkeys((*uses.get(name, ()), *containers)))
        return uses

    def _unadopted(self) -> list[ContainerConfig]:
        """Return the stored containers while the agent does not know all of them; they may run.

        Adoption takes a moment after the daemon's start, and is repeated while the network or the
        runtime does not work.
        """
        if self.agent is not None and self.agent.knows_all_containers:
            return []
        return stored_configs(self._config.containers_dir)

    def assignments(self) -> Mapping[ContainerID, Assignment]:
        """Map each container to its assignment."""
        return self.agent.assignments() if self.agent is not None else {}

    def containers(self) -> tuple[ContainerSummary, ...]:
        """Describe this node's containers."""
        own = () if self.standalone is None else self.standalone.summaries()
        return (*own, *self._task_containers())

    def container(self, name: str) -> ContainerSummary | None:
        """Describe the container with exactly this name or ID; None if there is none."""
        own = None if self.standalone is None else self.standalone.summary(name)
        if own is not None:
            return own
        return next(iter(self._task_containers(name)), None)

    def _task_containers(self, name: str | None = None) -> tuple[ContainerSummary, ...]:
        return () if self.agent is None else self.agent.containers(self._images.images, name)

    def follow(self, follower: Follower) -> None:
        """Call a function with each event of a container from now on."""
        self._followers.append(follower)
        if self.standalone is not None:
            self.standalone.follow(follower)

    def task_changed(self, task_id: TaskID) -> None:
        """Tell the followers what has happened to a task's container."""
        if self.agent is None or not self._followers:
            return
        former = self._told.pop(task_id, None)
        present = self.agent.container_of(task_id, self._images.resolve)
        if present is not None:
            self._told[task_id] = present
        shown = present or former
        if shown is None:
            return
        for action in actions_between(
            former.state if former else None, present.state if present else None
        ):
            has_code = action == "die" and shown.exit_code is not None
            for follower in self._followers:
                follower(action, shown, {"exitCode": str(shown.exit_code)} if has_code else {})

    def container_directory(self, container_id: ContainerID) -> str:
        """Return the directory with the files of a container."""
        return str(self._config.containers_dir / container_id)

    def container_config(self, container_id: ContainerID) -> ContainerConfig | None:
        """Return how a container was made."""
        directory = Path(self.container_directory(container_id))
        return ContainerDirectory(directory, directory).config()

    def container_bytes(self) -> Mapping[ContainerID, int]:
        """Measure the writable layers of containers."""
        return {
            ContainerID(directory.name): size_bytes(str(directory / "upper"))
            for directory in self._config.containers_dir.glob("[!.]*")
        }

    def standalone_containers(self) -> tuple[ContainerSummary, ...]:
        """Describe the containers without a task."""
        return () if self.standalone is None else self.standalone.summaries()

    async def measure(self, container_id: ContainerID) -> ResourceUsage | None:
        """Return what a container uses; None if it does not run."""
        if self.standalone is None:
            return None
        return await self.standalone.runtime.usage(container_id)

    async def guests(self) -> Mapping[ContainerID, Attachment]:
        """Return the stand-alone containers that are on networks of the cluster."""
        return {} if self.standalone is None else await self.standalone.guests()

    async def forget_cluster(self) -> None:
        """Let the stand-alone containers forget the cluster, whose networks are gone.

        Raises:
            SwarmError: the disk failed.
        """
        if self.standalone is not None:
            await self.standalone.forget_cluster()

    def release_images(self) -> None:
        """Remove the layers of images that were removed by force while a container used them."""
        is_busy = self._releasing is not None and not self._releasing.done()
        if self._images.has_hidden and not is_busy:
            self._releasing = asyncio.create_task(self._release_until_done())

    async def _release_until_done(self) -> None:
        """Repeat the removal while containers end, since one may be the last that used an image."""
        in_use = None
        while in_use != (now_in_use := self.images_in_use()):
            in_use = now_in_use
            try:
                await self._images.release(in_use)
            except SwarmError as error:
                # The next removal of a container or an image removes them.
                log.warning("images_not_released", error=error.message)

    async def lines(self, task_id: TaskID, options: LogOptions) -> AsyncGenerator[LogRecord]:
        """Yield the output of one of this node's tasks; nothing if the task is not here.

        A manager may know a task before this node does, so with `follow` this waits for the task.
        """
        if options.follow:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(TASK_SECONDS_MAX):
                    await self._until_here(task_id)
        if self._agent is not None and self._agent.has_task(task_id):
            async with aclosing(self._agent.logs(task_id, options)) as records:
                async for record in records:
                    yield record

    async def _until_here(self, task_id: TaskID) -> None:
        """Wait until this node's agent has a task."""
        while True:
            await self._has_agent.wait()
            agent = self._agent
            if agent is not None:
                if agent.has_task(task_id):
                    return
                await agent.task_changed(task_id)
