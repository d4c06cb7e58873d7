"""Computes the configuration of a task's container from spec, image and node. Pure.

The rules are Docker's, so that a service behaves in the same way: how command and arguments are
combined with the image's entrypoint, which variables override others, and how the container is
named and labelled. If a spec is not valid on this node, this raises `InvalidError`, and the task is
REJECTED with its message.

This module translates a task to the options that all containers have; `worker.options` implements
them.

Source: moby daemon/cluster/executor/container/container.go and daemon/commit.go (facts, not code).
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterable, Mapping

import msgspec

from gotext import template
from gotext.logtag import tag_fields
from gotext.placeholders import task_fields
from proto.containers.hostaccess import Device, HostAccess, host_access_of
from proto.containers.logdrivers import with_default_format
from proto.errors import InvalidError
from proto.ids import ImageID, NodeID, container_id_of
from proto.networking.linknames import OPTION_INTERFACE, link_name_fault
from proto.networking.networks import NetworkPlace
from proto.objects import (
    NANOSECONDS,
    NODE_NETWORKS,
    ContainerSpec,
    DeviceRequest,
    Driver,
    GenericResource,
    HealthConfig,
    HostSettings,
    Mount,
    Platform,
    ResourceRequirements,
    ServiceSpec,
    StandaloneSpec,
    Task,
    TaskSpec,
    ownership_of,
)
from proto.parsing.names import NAMESPACE_LABEL, check_hostname, task_name
from proto.routing.routes import route_labels
from proto.services.choices import KEEP_VOLUMES, RUN_LABEL
from proto.sessions.logs import TaskOrigin
from worker.api import Assignment
from worker.images.api import Image, ImageConfig
from worker.options.config import (
    GRACE_SECONDS_DEFAULT,
    HOST_GATEWAY,
    INTERNAL_LABEL_PREFIX,
    STOP_SIGNAL_DEFAULT,
    ContainerPlan,
    Security,
    hosts_of,
    merged_env,
    runtime_config,
    stop_signal_of,
)
from worker.options.health import merged
from worker.options.limits import cgroup_limits
from worker.options.logs import log_of
from worker.options.mounts import (
    ANONYMOUS_LABEL,
    PlannedMount,
    VolumePath,
    VolumeRequest,
    anonymous_volume_name,
    container_mount,
    planned_of,
)
from worker.runtime.api import (
    ContainerConfig,
    ContainerLimits,
    ContainerMount,
    DeviceMapping,
    UserNamespace,
)
from worker.task.genericresources import gpu_requests, resource_devices, resource_variables
from worker.task.ownnames import list_own_hosts

__all__ = [
    "ANONYMOUS_LABEL",
    "GRACE_SECONDS_DEFAULT",
    "HOST_GATEWAY",
    "INTERNAL_LABEL_PREFIX",
    "ORIGIN_LABEL",
    "PREPARED_LABEL",
    "STOP_SIGNAL_DEFAULT",
    "NodeFacts",
    "PlannedMount",
    "Prepared",
    "Templates",
    "VolumePath",
    "VolumeRequest",
    "anonymous_volume_name",
    "argv_of",
    "check_kept_volumes",
    "container_config",
    "container_mount",
    "env_of",
    "full_name",
    "hosts_of",
    "is_checked_early",
    "is_from_compose",
    "labels_of",
    "limits_of",
    "log_of",
    "merged_env",
    "named_places",
    "named_volumes",
    "node_network_of",
    "places_of",
    "planned_mounts",
    "planned_of",
    "prepared_from",
    "prepared_label",
    "prepared_of",
    "stop_signal_of",
    "tag_fields",
    "with_places",
]

# The label that stores `Prepared`.
PREPARED_LABEL = INTERNAL_LABEL_PREFIX + "prepared"
ORIGIN_LABEL = INTERNAL_LABEL_PREFIX + "origin"
"""The label that stores `TaskOrigin`."""
_SWARM_LABEL_PREFIX = "com.docker.swarm."


class Prepared(msgspec.Struct, frozen=True, kw_only=True):
    """Facts about a container that are known once it is created; a label of it stores them.

    Attributes:
        image_id: the image from which the container was created.
        stop_signal: the signal that asks the process to stop.
        grace_seconds: how many seconds the process then has until it is killed.
        healthcheck: the health check, merged from the spec and the image; None if there is none.
        address: its address on the node's bridge; "" if it is not on it. This is not in the label,
            as the node's network has it.
    """

    image_id: ImageID = ImageID("")
    stop_signal: str = "SIGTERM"
    grace_seconds: float = 10.0
    healthcheck: HealthConfig | None = None
    address: str = ""


class NodeFacts(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about the node that templates can use, and its log driver; None is json-file."""

    id: NodeID
    hostname: str = ""
    platform: Platform = Platform()
    log_driver: Driver | None = None


# --- names and templates --------------------------------------------------------------------


def full_name(assignment: Assignment) -> str:
    """Return the name of the task and of its container."""
    task = assignment.task
    return task_name(assignment.spec.name, task.slot, task.node_id, task.id)


class Templates:
    """Expands Go templates in environment variables, the host name and mounts.

    Attributes:
        data: the fields that templates can use.
    """

    def __init__(self, assignment: Assignment, node: NodeFacts) -> None:
        """Collect the values for a task on this node."""
        spec, task = assignment.spec, assignment.task
        # The manager has checked the templates with other values, which may have been shorter.
        self._budget = template.Budget(2 * template.SERVICE_STEPS_MAX)
        self.data = task_fields(spec, task, node.hostname, node.platform)

    def expand(self, text: str) -> str:
        """Expand the template in a text.

        Raises:
            InvalidError: the template is not valid, or uses an unknown field or label.
        """
        return template.expand(text, self.data, self._budget)


# --- the parts ------------------------------------------------------------------------------


def argv_of(spec: ContainerSpec, image: ImageConfig) -> tuple[str, ...]:
    """Combine command and arguments as Docker does.

    A command replaces the image's ENTRYPOINT and removes its CMD; arguments only replace CMD. A
    command that is one empty word removes the image's ENTRYPOINT.

    Raises:
        InvalidError: the result is empty.
    """
    if spec.command:
        command = () if spec.command == ("",) else spec.command
        argv = command + spec.args
    else:
        argv = image.entrypoint + (spec.args or image.cmd)
    if not argv:
        message = (
            f"no command specified: image {spec.image} has neither ENTRYPOINT nor CMD; specify a "
            "command"
        )
        raise InvalidError(message)
    return argv


def env_of(spec: ContainerSpec, image: ImageConfig, templates: Templates) -> tuple[str, ...]:
    """Merge the environment variables of the image and the spec; those of the spec override.

    A name without a value removes the variable.
    """
    return merged_env(image.env, spec.env, templates.expand)


def labels_of(
    assignment: Assignment, image: ImageConfig, node: NodeFacts, prepared: Prepared
) -> dict[str, str]:
    """Return the labels of the image, the spec and this program; later ones count."""
    task = assignment.task
    swarm = {
        "task": "",
        "task.id": task.id,
        "task.name": full_name(assignment),
        "node.id": node.id,
        "service.id": task.service_id,
        "service.name": assignment.spec.name,
    }
    origin = TaskOrigin(
        collection=ownership_of(assignment.spec.task).collection,
        created_at=task.created_at,
        stack=assignment.spec.labels.get(NAMESPACE_LABEL, ""),
        slot=task.slot,
    )
    own = {**image.labels, **assignment.spec.task.container.labels}
    return {
        # Neither an image nor a service can give itself the labels by which containers are known.
        **{key: value for key, value in own.items() if not key.startswith(INTERNAL_LABEL_PREFIX)},
        **{_SWARM_LABEL_PREFIX + key: value for key, value in swarm.items()},
        PREPARED_LABEL: prepared_label(prepared),
        ORIGIN_LABEL: msgspec.json.encode(origin).decode(),
    }


def is_checked_early(spec: ServiceSpec) -> bool:
    """Tell whether a service is routed or has Compose's meaning."""
    return bool(route_labels(spec.labels)) or is_from_compose(spec)


def is_from_compose(spec: ServiceSpec) -> bool:
    """Tell whether a service has Compose's meaning, which sets `KEEP_VOLUMES`."""
    return KEEP_VOLUMES in spec.task.container.labels


def prepared_of(
    spec: ContainerSpec, image: ImageConfig, *, image_id: ImageID, address: str = ""
) -> Prepared:
    """Return how the container is stopped, and its health check."""
    grace_ns = spec.stop_grace_period_ns
    grace = GRACE_SECONDS_DEFAULT if grace_ns is None else grace_ns / NANOSECONDS
    return Prepared(
        image_id=image_id,
        stop_signal=stop_signal_of(spec.stop_signal or image.stop_signal),
        grace_seconds=grace,
        healthcheck=merged(spec.healthcheck, image.healthcheck),
        address=address,
    )


def prepared_label(prepared: Prepared) -> str:
    """Encode `prepared` for a label, without the address."""
    return msgspec.json.encode(msgspec.structs.replace(prepared, address="")).decode()


def prepared_from(labels: Mapping[str, str], address: str) -> Prepared | None:
    """Decode `Prepared` from a container's labels; None if the label is missing or not valid."""
    try:
        prepared = msgspec.json.decode(labels.get(PREPARED_LABEL, ""), type=Prepared)
    except msgspec.MsgspecError:
        return None
    return msgspec.structs.replace(prepared, address=address)


def limits_of(resources: ResourceRequirements) -> ContainerLimits:
    """Convert a service's limits to those of the runtime."""
    return cgroup_limits(_resource_options(resources), is_swap_explicit=_has_swap_limit(resources))


def _has_swap_limit(resources: ResourceRequirements) -> bool:
    return resources.swap_bytes is not None


def _resource_options(resources: ResourceRequirements) -> HostSettings:
    """Translate a service's resources; its swap limit excludes memory, unlike `--memory-swap`."""
    limits, swap = resources.limits, resources.swap_bytes
    if swap is not None and swap >= 0:
        swap += limits.memory_bytes
    return HostSettings(
        nano_cpus=limits.nano_cpus,
        memory=limits.memory_bytes,
        memory_reservation=resources.reservations.memory_bytes,
        memory_swap=swap or 0,
        memory_swappiness=resources.memory_swappiness,
        pids_limit=limits.pids,
    )


# --- mounts ---------------------------------------------------------------------------------


def planned_mounts(
    assignment: Assignment, image: ImageConfig, templates: Templates
) -> tuple[PlannedMount, ...]:
    """Return the spec's mounts, and an anonymous volume for each other VOLUME of the image.

    Raises:
        InvalidError: a path is relative, a template is not valid, or a target occurs twice.
    """
    mounts = [_expanded(one, templates) for one in assignment.spec.task.container.mounts]
    return planned_of(mounts, image, container_id_of(assignment.task.id))


def check_kept_volumes(assignment: Assignment, image: ImageConfig) -> None:
    """Raise `InvalidError` if the leader has yet to name the volumes of a task's image."""
    spec = assignment.spec.task.container
    if (is_kept := assignment.names_volumes) is None:
        is_kept = KEEP_VOLUMES in spec.labels and RUN_LABEL not in spec.labels
    if is_kept and (image.volumes or spec.mounts):
        from proto.volumes.anonymous import check_image_volumes  # noqa: PLC0415 -- only then

        check_image_volumes(spec, image.volumes)


def named_volumes(assignment: Assignment, templates: Templates) -> frozenset[str]:
    """Return the names of the volumes in the spec's mounts."""
    return frozenset(mount.source for mount in expand_volume_mounts(assignment, templates))


def expand_volume_mounts(
    assignment: Assignment, templates: Templates, kind: str = "volume"
) -> list[Mount]:
    """Return the spec's mounts of named volumes, or another kind, with their sources expanded."""
    mounts = []
    for mount in assignment.spec.task.container.mounts:
        if mount.type == kind and mount.source:
            # With an invalid template there will be no container, so no volume is needed.
            with contextlib.suppress(template.TemplateError):
                mounts.append(msgspec.structs.replace(mount, source=templates.expand(mount.source)))
    return mounts


def _expanded(mount: Mount, templates: Templates) -> Mount:
    expand = templates.expand
    driver = mount.volume_driver
    return msgspec.structs.replace(
        mount,
        source=expand(mount.source),
        target=expand(mount.target),
        volume_labels={key: expand(value) for key, value in mount.volume_labels.items()},
        volume_driver=Driver(
            name=driver.name,
            options={key: expand(value) for key, value in driver.options.items()},
        ),
    )


# --- the whole ------------------------------------------------------------------------------


def container_config(
    assignment: Assignment,
    image: Image,
    node: NodeFacts,
    prepared: Prepared,
    *,
    netns_path: str,
    mounts: tuple[ContainerMount, ...],
    node_address: str = "127.0.0.1",
    user_namespace: UserNamespace | None = None,
) -> ContainerConfig:
    """Compute the whole configuration of a task's container.

    Args:
        assignment: the task with the spec of its service.
        image: the container's image.
        node: the facts of this node that templates may use.
        prepared: how the container is stopped and checked, and its address.
        netns_path: the container's network namespace; see `ContainerConfig`.
        mounts: the mounts with their sources.
        node_address: the address at which the container reaches this node.
        user_namespace: see `ContainerConfig`.

    Raises:
        InvalidError: the spec asks for something that this node does not support.
    """
    task, container = assignment.spec.task, assignment.spec.task.container
    templates = Templates(assignment, node)
    places = places_of(assignment.task)
    env = env_of(container, image.config, templates)
    env = merged_env((), (*env, *resource_variables(assignment.task.generic)))
    labels = labels_of(assignment, image.config, node, prepared)
    hostname = templates.expand(container.hostname)
    check_hostname(hostname)
    access, generic = host_access_of(container.labels), assignment.task.generic
    gpus, has_gpu_devices = gpu_requests(generic) if access.gpus else ((), False)
    host = _host_options(
        task, with_default_format(task.log_driver, node.log_driver), access, generic
    )
    privileges = container.privileges
    plan = ContainerPlan(
        id=container_id_of(assignment.task.id),
        name=full_name(assignment),
        image_id=prepared.image_id,
        layers=image.layer_dirs,
        spec=StandaloneSpec(
            image=container.image,
            command=argv_of(container, image.config),
            env=env,
            labels=labels,
            working_dir=container.dir or image.config.working_dir,
            user=container.user or image.config.user,
            hostname=hostname,
            tty=container.tty,
            open_stdin=container.open_stdin,
            stdin_once=RUN_LABEL in container.labels,
            host=msgspec.structs.replace(host, device_requests=gpus),
        ),
        security=Security(
            seccomp_mode=privileges.seccomp_mode,
            seccomp_profile=privileges.seccomp_profile,
            apparmor="unconfined" if privileges.apparmor_mode == "disabled" else "default",
            no_new_privileges=privileges.no_new_privileges,
        ),
        hosts=(*hosts_of(container.hosts, node_address), *list_own_hosts(assignment.spec, places)),
        mounts=mounts,
        # The container's own name leads to the address at which others reach it.
        address=places[0].addresses[0] if places else prepared.address,
        uses_resolver=bool(places),
        netns_path=netns_path,
        user_namespace=user_namespace,
        is_swap_explicit=_has_swap_limit(task.resources),
        has_gpu_devices=has_gpu_devices,
    )
    return runtime_config(plan)


def _host_options(
    task: TaskSpec, log_driver: Driver, access: HostAccess, generic: Iterable[GenericResource]
) -> HostSettings:
    """Translate a task's options to Docker's `HostConfig`."""
    container, dns = task.container, task.container.dns_config
    devices: list[Device | DeviceMapping] = [*access.devices, *resource_devices(generic)]
    return msgspec.structs.replace(
        _resource_options(task.resources),
        group_add=container.groups,
        nameservers=dns.nameservers,
        search_domains=dns.search,
        dns_options=dns.options,
        log_driver=log_driver.name,
        log_options=log_driver.options,
        readonly_rootfs=container.read_only,
        init=container.init,
        capability_add=container.capability_add,
        capability_drop=container.capability_drop,
        sysctls=container.sysctls,
        ulimits=container.ulimits,
        oom_score_adj=container.oom_score_adj,
        privileged=access.is_privileged,
        ipc_mode="host" if "ipc" in access.shared else "",
        pid_mode="host" if "pid" in access.shared else "",
        uts_mode="host" if "uts" in access.shared else "",
        devices=tuple(
            DeviceRequest(source=device.source, target=device.target, access=device.access)
            for device in devices
        ),
    )


def places_of(task: Task) -> tuple[NetworkPlace, ...]:
    """Return the cluster's networks that a task's container joins, in order, with its addresses."""
    return tuple(
        NetworkPlace(network_id=one.network_id, addresses=one.addresses)
        for one in task.networks
        if one.network_id not in NODE_NETWORKS
    )


def named_places(assignment: Assignment) -> tuple[NetworkPlace, ...]:
    """Return `places_of` a task, with the interface names that its service has chosen."""
    options = {asked.target: asked.driver_options for asked in assignment.spec.task.networks}
    places = places_of(assignment.task)
    names = [options.get(place.network_id, {}).get(OPTION_INTERFACE, "") for place in places]
    # A spec that an earlier version has stored may have any text there.
    chosen = {name: i for i, name in enumerate(names) if not link_name_fault(name)}
    if not chosen:
        return places
    free = (name for number in itertools.count() if (name := f"eth{number}") not in chosen)
    return tuple(
        msgspec.structs.replace(place, interface=name if chosen.get(name) == i else next(free))
        for i, (place, name) in enumerate(zip(places, names, strict=True))
    )


def with_places(assignment: Assignment, places: Iterable[NetworkPlace]) -> Assignment:
    """Return an assignment whose task has the addresses that its node has chosen."""
    found = {one.network_id: one.addresses for one in places}
    networks = tuple(
        msgspec.structs.replace(one, addresses=found.get(one.network_id, one.addresses))
        for one in assignment.task.networks
    )
    task = msgspec.structs.replace(assignment.task, networks=networks)
    return msgspec.structs.replace(assignment, task=task)


def node_network_of(task: Task) -> str:
    """Return `host` or `none` if a container is on that network of the node; otherwise ""."""
    return next((one.network_id for one in task.networks if one.network_id in NODE_NETWORKS), "")
