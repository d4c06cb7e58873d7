"""What the copies of a node share."""

from __future__ import annotations

from collections.abc import Callable, Collection
from pathlib import Path

from proto.clock import Clock, counting_suspension
from proto.ids import ContainerID, NodeID, TaskID, container_id_of
from worker.agent import Agent
from worker.diskspace import MakeRoom, make_no_room
from worker.replication.fences import Fences
from worker.replication.image import Moment
from worker.replication.peers import Security
from worker.runtime.linux.procfs import boot_id
from worker.standalone.containers import StandaloneContainers
from worker.volume.store import VolumeStore


class ReplicationHost:
    """The parts of a node.

    Attributes:
        node_id: returns the node's ID; "" while it is in no cluster.
        clock: its monotonic time is that since the boot.
        addresses: those of the nodes with which it shares volumes.
        waiting: the tasks that wait for a volume, and have no container.
        leaving_seconds: the extension that a daemon which is about to stop asks for and grants.
        is_shutting_down: whether its tasks have ended for that, so that it asks for none.
        changed: is called when a report would differ.
    """

    def __init__(
        self,
        *,
        find_agent: Callable[[], Agent | None],
        node_id: Callable[[], NodeID],
        standalone: StandaloneContainers | None,
        security: Security,
        volumes: VolumeStore,
        directories: tuple[Path, Path],
        clock: Clock,
        make_room: MakeRoom = make_no_room,
    ) -> None:
        """Use the agent that the node has at each moment, and its state and run directories."""
        self.find_agent = find_agent
        self.node_id = node_id
        self.standalone = standalone
        self.security = security
        self.state_dir, self.run_dir = directories
        self.volumes = volumes
        self.make_room = make_room
        self.clock = counting_suspension(clock)
        self.fences = Fences(self.run_dir, self.clock, self._is_running)
        self.addresses: dict[NodeID, str] = {}
        self.waiting: set[TaskID] = set()
        self.leaving_seconds = 0.0
        self.is_shutting_down = False
        self.changed: Callable[[], None] = lambda: None
        self.boot_id = boot_id()

    def now(self) -> Moment:
        """Return the present time."""
        return Moment(self.boot_id, self.clock.monotonic(), self.clock.wall())

    def _is_running(self, task_id: TaskID) -> bool:
        agent = self.find_agent()
        if agent is None or not agent.knows_all_containers:
            return True
        return any(m.task_id == task_id and not m.status.state.is_terminal for m in agent.tasks)

    def is_used(self, name: str) -> bool:
        """Tell whether a container may have a volume open."""
        agent = self.find_agent()
        if agent is None or not agent.knows_all_containers:
            return True
        return bool(self.find_container(name)) or any(
            mount.source == name
            and not machine.status.state.is_terminal
            and machine.task_id not in self.waiting
            for machine, mount in agent.list_volume_mounts()
        )

    def list_running(self, names: Collection[str]) -> list[ContainerID]:
        """Return the containers of the running tasks that mount any of some volumes."""
        agent = self.find_agent()
        mounts = () if agent is None else agent.list_volume_mounts()
        tasks = {
            task.task_id for task, mount in mounts if mount.source in names and task.has_process
        }
        return sorted(map(container_id_of, tasks))

    def find_container(self, name: str) -> str:
        """Return the name of a standalone container with a volume, even a stopped one; or ""."""
        if self.standalone is None:
            return ""
        found = map(self.standalone.summary, self.standalone.volumes_in_use().get(name, ()))
        return next((container.name for container in found if container is not None), "")
