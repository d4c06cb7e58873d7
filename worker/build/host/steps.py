"""The containers of one build's `RUN` steps, and their network namespaces.

A step is a container of the runtime like any other, but no record, event or log knows it. It is on
the network `bridge`. Steps that follow each other share a namespace, which saves most of the time
of a short step; they lack the capability to change it. Steps that run at once have one each.
"""

from __future__ import annotations

import secrets

import msgspec

from overlay.api import Attachment
from proto.access.imageaccess import FULL_ACCESS, ImageAccess
from proto.ids import ContainerID
from worker.build.messages import CreateStep
from worker.network.networking import NameSettings
from worker.network.reach.policy import Scope
from worker.options.config import hosts_of
from worker.runtime.api import NEW_NAMESPACE, ExitStatus
from worker.standalone.containers import StandaloneContainers

OOM_SCORE = 1000
"""If the machine runs out of memory, steps are killed first."""


class StepContainers:
    """Creates, runs and removes the containers of one build."""

    def __init__(self, standalone: StandaloneContainers, cgroup: str) -> None:
        """Begin without containers; theirs are the cgroups below `cgroup`."""
        self._standalone = standalone
        self._runtime = standalone.runtime
        self._networks = standalone.networks
        self._cgroup = cgroup
        # The namespace of each container, if it has one of the bridge.
        self._containers: dict[ContainerID, tuple[ContainerID, Attachment] | None] = {}
        self._namespaces: set[ContainerID] = set()
        self._idle: list[tuple[ContainerID, Attachment]] = []

    async def create(self, call: CreateStep, access: ImageAccess = FULL_ACCESS) -> str:
        """Create a container, and return its directory. `remove` has to follow in any case."""
        config = call.config
        assert call.network != "host" or access.has_host_access, "the builder has checked that"
        self._containers[config.id] = None
        self._runtime.expect_process()
        users = None if call.network == "host" else await self._runtime.make_namespaces(config.id)
        netns_path, address = "" if call.network == "host" else NEW_NAMESPACE, ""
        if call.network == "default":
            place = await self._namespace(users.network_path if users else "", access)
            self._containers[config.id] = place
            netns_path, address = place[1].netns_path, place[1].address
        gateway = self._networks.gateway
        config = msgspec.structs.replace(
            config,
            netns_path=netns_path,
            address=address,
            hosts=hosts_of(config.hosts, "127.0.0.1" if gateway is None else str(gateway.ip)),
            cgroup_parent=self._cgroup,
            user_namespace=users,
            oom_score_adj=OOM_SCORE,
        )
        await self._runtime.create(config, call.files)
        return self._runtime.directory_of(config.id)

    async def _namespace(self, own: str, access: ImageAccess) -> tuple[ContainerID, Attachment]:
        """Return a namespace on the bridge: `own`, which a user namespace brings, or any."""
        if self._idle and not own:
            return self._idle.pop()
        await self._standalone.wait_until_adopted()
        name = ContainerID(secrets.token_hex(32))
        self._namespaces.add(name)
        attachment = await self._networks.attach(
            name,
            NameSettings(),
            is_on_bridge=True,
            namespace=own,
            collection=access.collection,
            scope=None if access.has_host_access else Scope(access.collection),
        )
        assert attachment is not None
        return name, attachment

    async def run(self, container_id: ContainerID) -> ExitStatus:
        """Start a container, and wait until it has exited."""
        await self._runtime.start(container_id)
        return await self._runtime.wait(container_id)

    async def remove(self, container_id: ContainerID) -> None:
        """Kill and remove a container."""
        await self._runtime.remove(container_id)
        place = self._containers.pop(container_id, None)
        if place is not None and self._runtime.has_user_ranges:
            await self._detach(place[0])
        elif place is not None:
            self._idle.append(place)

    async def _detach(self, name: ContainerID) -> None:
        await self._networks.detach(name)
        self._namespaces.discard(name)

    async def close(self) -> None:
        """Remove all containers and namespaces."""
        for container_id in list(self._containers):
            await self.remove(container_id)
        for name in list(self._namespaces):
            await self._detach(name)
