"""Runs the agent, which runs this node's containers while the node is in a cluster."""

from __future__ import annotations

import random
from collections.abc import Callable

from manager.controllers.supervisor import Supervisor
from manager.dispatcher.switch import DispatcherSwitch
from node.settings.config import DaemonConfig
from node.stored.identity import Identity
from node.workloads.resources import NodeResources
from proto.clock import Clock
from proto.objects import NodeDescription
from worker.agent import Agent
from worker.execution.apisockets import ApiSockets
from worker.execution.taskimages import FetchStored
from worker.images.store import ImageStore
from worker.network.networking import ContainerNetworks
from worker.proxy.proxying import NodeProxy
from worker.runtime.api import Runtime
from worker.volume.holds import VolumeGate, lack_gate


class Containers:
    """Starts and stops the agent. Changes of the node's role do not interrupt it."""

    def __init__(
        self,
        config: DaemonConfig,
        resources: NodeResources,
        *,
        images: ImageStore,
        runtime: Runtime,
        network: ContainerNetworks,
        dispatcher: DispatcherSwitch,
        describe: Callable[[], NodeDescription],
        clock: Clock,
        rng: random.Random,
        fetch_stored: FetchStored | None = None,
        api_sockets: ApiSockets | None = None,
        proxy: NodeProxy | None = None,
        gate: Callable[[], VolumeGate] = lack_gate,
    ) -> None:
        """Begin without an agent; `resources` refers to the agent while there is one."""
        self._config = config
        self._proxy = proxy
        self._gate = gate
        self._api_sockets = api_sockets
        self._fetch_stored = fetch_stored
        self._resources = resources
        self._images = images
        self._runtime = runtime
        self._network = network
        self._dispatcher = dispatcher
        self._describe = describe
        self._clock = clock
        self._rng = rng
        self._supervisor = Supervisor()

    def start(self, identity: Identity) -> None:
        """Start an agent, which adopts running containers; it is started again when it fails."""
        self._supervisor.start("agent", lambda: self._run(identity))

    async def _run(self, identity: Identity) -> None:
        self.adopt(identity)
        assert self._resources.agent is not None
        try:
            await self._resources.agent.run()
        finally:
            await self._network.close()

    def adopt(self, identity: Identity) -> None:
        """Create an agent that runs nothing, so that `remove` has an agent to work with."""
        self._resources.agent = Agent(
            self._config.worker_dir,
            identity.node_id,
            self._describe(),
            runtime=self._runtime,
            images=self._images,
            network=self._network,
            dispatcher=self._dispatcher,
            clock=self._clock,
            rng=self._rng,
            removed=self._resources.release_images,
            guests=self._resources.guests,
            log_driver=self._config.defaults.log,
            changed=self._resources.task_changed,
            measure=self._resources.measure,
            fetch_stored=self._fetch_stored,
            api_sockets=self._api_sockets,
            proxy=self._proxy,
            gate=self._gate,
        )

    async def remove(self) -> None:
        """Stop the agent, and remove all containers of the cluster and their network.

        Raises:
            SwarmError: something could not be removed; call this again.
        """
        await self._supervisor.stop()
        if self._resources.agent is not None:
            await self._resources.agent.leave()
        self._resources.agent = None
        if self._resources.kept_logs is not None:
            await self._resources.kept_logs.clear()
        await self._network.destroy()
        await self._resources.forget_cluster()

    async def stop(self) -> None:
        """Stop the agent; containers go on."""
        await self._supervisor.stop()
        self._resources.agent = None
