"""Describes the containers of this node, for `docker ps`. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

import msgspec

from proto.access.collections import ROOT
from proto.errors import InvalidError
from proto.ids import ContainerID, ImageID, TaskID, container_id_of
from proto.objects import (
    NODE_NETWORKS,
    ContainerSpec,
    Mount,
    NodePort,
    PortConfig,
    StandaloneSpec,
    TaskSpec,
    ownership_of,
)
from proto.services.causes import is_out_of_memory
from proto.services.choices import PUBLISH_ADDRESS
from worker.images.api import ImageConfig
from worker.options.health import HealthResult
from worker.task.container import (
    INTERNAL_LABEL_PREFIX,
    NodeFacts,
    Templates,
    argv_of,
    full_name,
    labels_of,
    planned_mounts,
)
from worker.task.files import drop_covered_mounts
from worker.task.machine import TaskMachine

StateWord = Literal["created", "running", "paused", "restarting", "removing", "exited", "dead"]
"""The state of a container, as Docker's clients name it."""


UP: frozenset[StateWord] = frozenset({"running", "paused", "restarting"})
"""The states in which Docker's clients take a container for a running one."""


class NetworkMembership(msgspec.Struct, frozen=True, kw_only=True):
    """A network of the node on which a stand-alone container is.

    Attributes:
        address, address6: its IPv4 and its IPv6 address with prefix length; "" if it has none, or
            does not run.
        names: what leads to it there, besides its address.
        aliases: those of the names that its user has chosen.
        links: other containers, and what this one calls them there.
        gateway_priority: the container leaves the node by the network with the highest one.
        options, wanted_addresses: what else its user has said, as in the request.
    """

    name: str
    network_id: str
    address: str = ""
    gateway: str = ""
    address6: str = ""
    gateway6: str = ""
    mac: str = ""
    names: tuple[str, ...] = ()
    aliases: tuple[str, ...] = ()
    links: tuple[str, ...] = ()
    gateway_priority: int = 0
    options: Mapping[str, object] = {}
    wanted_addresses: Mapping[str, object] = {}


class ContainerSummary(msgspec.Struct, frozen=True, kw_only=True):
    """A container of this node. Times are seconds since the epoch; 0 means not yet.

    Attributes:
        id: the ID of the container.
        name: its name; for a task's container the task's full name.
        image: the name of its image, as it was asked for.
        labels: the labels of the image and the container, and those that identify a task.
        state: whether the process has not started yet, is running, or has ended.
        task_id: the task that it belongs to; "" for a container that a user has created.
        argv: its command line; empty if it comes from an image that was removed.
        image_id: the ID of its image; "" if that is not known.
        pid: the PID of its process; 0 if it does not run.
        exit_code: that of its last run; None if it has not ended.
        error: why it could not be started or has failed; "" if it did not.
        restarts: how often it was started again by its restart policy.
        health: the result of the health checks; "" without any.
        mounts: its mounts with expanded templates; the source of a volume is its name.
        ports: the ports that the node publishes for this container alone.
        has_terminal: whether its output is that of a terminal.
        network_mode: the network that was asked for, by Docker's names.
        memberships: its networks; none for a task's container.
        spec: what its user asked for; None for a task's container.
        task_spec: the template of its task; None for a standalone container.
        collection: the one that it, or its task, belongs to.
        keeps_node_ports: whether it is a user's standalone container that reaches the nodes' ports.
        created_network_mode: what `network_mode` was at first, if it may have changed.
    """

    id: ContainerID
    name: str
    image: str
    created_at: float
    labels: Mapping[str, str]
    state: StateWord
    task_id: TaskID = TaskID("")
    argv: tuple[str, ...] = ()
    image_id: ImageID = ImageID("")
    pid: int = 0
    exit_code: int | None = None
    error: str = ""
    is_oom_killed: bool = False
    started_at: float = 0.0
    ended_at: float = 0.0
    restarts: int = 0
    health: Literal["", "starting", "healthy", "unhealthy"] = ""
    failing_streak: int = 0
    health_results: tuple[HealthResult, ...] = ()
    mounts: tuple[Mount, ...] = ()
    ports: tuple[PortConfig, ...] = ()
    has_terminal: bool = False
    network_mode: str = "default"
    memberships: tuple[NetworkMembership, ...] = ()
    spec: StandaloneSpec | None = None
    task_spec: TaskSpec | None = None
    collection: str = ROOT
    keeps_node_ports: bool = False
    created_network_mode: str = ""

    @property
    def is_up(self) -> bool:
        """Whether Docker's clients take it for a running container."""
        return self.state in UP


def summary_of(
    machine: TaskMachine, images: Mapping[ImageID, ImageConfig], node: NodeFacts
) -> ContainerSummary | None:
    """Describe a task's container; None if it does not exist yet.

    Args:
        machine: the task's machine.
        images: the configs of the node's images; that of the container may be missing.
        node: the facts about this node.
    """
    if machine.prepared is None:
        return None
    assignment, prepared = machine.assignment, machine.prepared
    image = images.get(prepared.image_id, ImageConfig())
    labels = labels_of(assignment, image, node, prepared)
    status, state = machine.status, _state_of(machine)
    asked = assignment.spec.task.container
    planned = planned_mounts(assignment, image, Templates(assignment, node))
    return ContainerSummary(
        id=container_id_of(machine.task_id),
        name=full_name(assignment),
        image=asked.image,
        created_at=assignment.task.created_at,
        task_id=machine.task_id,
        pid=status.pid if state == "running" else 0,
        exit_code=status.exit_code,
        error="" if status.exit_code is not None else status.err,
        is_oom_killed=is_out_of_memory(status),
        started_at=status.running_at or (status.timestamp if state == "running" else 0),
        ended_at=status.timestamp if state == "exited" else 0,
        ports=_ports_of(machine) if state == "running" else (),
        has_terminal=asked.tty,
        network_mode=next(
            (net.target for net in assignment.spec.task.networks if net.target in NODE_NETWORKS),
            "default",
        ),
        task_spec=assignment.spec.task,
        collection=ownership_of(assignment.spec.task).collection,
        labels={k: v for k, v in labels.items() if not k.startswith(INTERNAL_LABEL_PREFIX)},
        state=state,
        argv=_argv_of(asked, image),
        image_id=prepared.image_id,
        health="" if machine.health is None else machine.health.value,
        health_results=machine.health_results,
        failing_streak=machine.failing_streak,
        mounts=tuple(mount.shown for mount in drop_covered_mounts(assignment, planned)),
    )


def actions_between(former: StateWord | None, present: StateWord | None) -> tuple[str, ...]:
    """Name the events by which a task's container got to a state; None means that there is none."""
    if former == present:
        return ()
    if present is None:
        return ("die", "destroy") if former == "running" else ("destroy",)
    if present == "exited":
        return () if former == "created" else ("die",)
    return ("start",) if present == "running" else ("create",)


def _ports_of(machine: TaskMachine) -> tuple[PortConfig, ...]:
    """Return the ports of the node for a task alone, each with the address at which it answers."""
    address = PUBLISH_ADDRESS.of(machine.assignment.spec.labels)
    return tuple(
        NodePort(**msgspec.structs.asdict(port), address=address)
        for port in machine.status.host_ports
    )


def _argv_of(container: ContainerSpec, image: ImageConfig) -> tuple[str, ...]:
    try:
        return argv_of(container, image)
    except InvalidError:
        return ()


def _state_of(machine: TaskMachine) -> StateWord:
    if machine.has_process:
        return "running"
    return "exited" if machine.status.state.is_terminal else "created"
