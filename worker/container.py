"""Computes the configuration of a task's container from spec, image and node. Pure.

The rules are Docker's, so that a service behaves in the same way: how command and arguments are
combined with the image's entrypoint, which variables override others, and how the container is
named and labelled. If a spec is not valid on this node, this raises `InvalidError`, and the task is
REJECTED with its message.

Source: moby daemon/cluster/executor/container/container.go and daemon/commit.go (facts, not code).
"""

from __future__ import annotations

import contextlib
import hashlib
import posixpath
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Literal

import msgspec

from gotext import template
from gotext.placeholders import task_fields
from proto.errors import InvalidError
from proto.hostaccess import host_access_of
from proto.ids import ContainerID, ImageID, NodeID, container_id_of
from proto.logdrivers import log_settings_of
from proto.names import check_hostname, clean_target, task_name
from proto.networks import NetworkPlace
from proto.objects import (
    NANOSECONDS,
    NODE_NETWORKS,
    ContainerSpec,
    Driver,
    HealthConfig,
    Mount,
    Platform,
    ResourceRequirements,
    Task,
)
from proto.signals import parse_signal
from proto.text import quoted
from resolver.rules import ADDRESS as RESOLVER_ADDRESS
from worker.api import Assignment
from worker.genericresources import gpu_settings, resource_devices, resource_variables
from worker.images.api import Image, ImageConfig
from worker.options.health import merged
from worker.runtime.api import (
    ContainerConfig,
    ContainerLimits,
    ContainerMount,
    DeviceMapping,
    LogConfig,
    LogOrigin,
    UserNamespace,
)

GRACE_SECONDS_DEFAULT = 10.0
STOP_SIGNAL_DEFAULT = "SIGTERM"
ANONYMOUS_LABEL = "com.docker.volume.anonymous"
"""The label by which Docker's clients know volumes whose names nobody has chosen."""
HOST_GATEWAY = "host-gateway"
# The label that stores `Prepared`. Labels with this prefix are internal and not shown to users.
INTERNAL_LABEL_PREFIX = "swarm.worker."
PREPARED_LABEL = INTERNAL_LABEL_PREFIX + "prepared"
_SWARM_LABEL_PREFIX = "com.docker.swarm."

# The files of /proc over which a mount is allowed. Some tools use this to show a container its own
# limits.
_PROC_TARGETS = frozenset(
    "/proc/" + name
    for name in (
        "cpuinfo",
        "diskstats",
        "loadavg",
        "meminfo",
        "net/dev",
        "slabinfo",
        "stat",
        "swaps",
        "sys/crypto/fips_enabled",
        "sys/kernel/ns_last_pid",
        "uptime",
    )
)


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


class VolumeRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A volume that a container needs; an anonymous one is removed with the container."""

    name: str
    is_anonymous: bool = False
    driver: str = ""
    options: Mapping[str, str] = {}
    labels: Mapping[str, str] = {}
    subpath: str = ""
    is_copied_up: bool = True


class PlannedMount(msgspec.Struct, frozen=True, kw_only=True):
    """A mount with expanded templates; `volume` is the volume for its source, if it needs one."""

    mount: Mount
    volume: VolumeRequest | None = None

    @property
    def shown(self) -> Mount:
        """The mount as clients see it: the source of a volume is its name."""
        if self.volume is None:
            return self.mount
        return msgspec.structs.replace(self.mount, source=self.volume.name)


class VolumePath(msgspec.Struct, frozen=True, kw_only=True):
    """The path of a volume's content, and the path of the directory with its records."""

    path: str
    record: str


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


def merged_env(
    image: Sequence[str], own: Sequence[str], expand: Callable[[str], str] = str
) -> tuple[str, ...]:
    """Merge the variables of an image with a container's own, whose values `expand` converts."""
    values: dict[str, str | None] = {}
    for entry in image:
        name, _, value = entry.partition("=")
        values[name] = value
    for entry in own:
        name, separator, value = entry.partition("=")
        values[name] = expand(value) if separator else None
    return tuple(name if value is None else f"{name}={value}" for name, value in values.items())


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
    own = {**image.labels, **assignment.spec.task.container.labels}
    return {
        # Neither an image nor a service can give itself the labels by which containers are known.
        **{key: value for key, value in own.items() if not key.startswith(INTERNAL_LABEL_PREFIX)},
        **{_SWARM_LABEL_PREFIX + key: value for key, value in swarm.items()},
        PREPARED_LABEL: prepared_label(prepared),
    }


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


def stop_signal_of(text: str) -> str:
    """Return the signal that asks a container to end; its image may name none, or nonsense."""
    try:
        parse_signal(text)
    except ValueError:
        return STOP_SIGNAL_DEFAULT
    return text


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
    """Convert a service's limits to those of the runtime.

    A service has a limit of swap alone, and the runtime needs that of memory and swap together.
    Without a limit of swap, a container may use as much swap as memory. Source: Docker's
    `--memory-swap`.
    """
    limits, swap = resources.limits, resources.swap_bytes
    if swap is None and limits.memory_bytes:
        swap = limits.memory_bytes
    if swap is not None and swap >= 0:
        swap += limits.memory_bytes
    return ContainerLimits(
        nano_cpus=limits.nano_cpus,
        memory_bytes=limits.memory_bytes,
        memory_reservation_bytes=resources.reservations.memory_bytes,
        swap_bytes=swap,
        memory_swappiness=resources.memory_swappiness,
        pids=limits.pids,
    )


def log_of(
    driver: Driver | None,
    env: Sequence[str] = (),
    labels: Mapping[str, str] | None = None,
    tag_fields: Mapping[str, str] | None = None,
) -> LogConfig:
    """Convert the log driver and its options, for a container with these variables and labels.

    The option `tag` is a template, which can use `tag_fields`.

    The monitor cannot shorten the file that it writes. So if one file is to be kept, there are two
    of half its size. Otherwise the newest lines would be lost when the file is replaced.

    Raises:
        InvalidError: this node does not support the driver or an option.
    """
    settings = log_settings_of(driver)
    details = settings.details(env, labels or {})
    known = dict(tag_fields or {})
    tag = known.get("ID", "")
    if settings.tag:
        tag = template.expand(settings.tag, template.Struct(known), template.Budget())
        details = tuple(sorted({**dict(details), "tag": tag}.items()))
    max_bytes, files_max = settings.max_bytes, settings.files_max
    if max_bytes and files_max == 1:
        max_bytes, files_max = max(1, max_bytes // 2), 2
    origin = LogOrigin(
        tag=tag,
        container_name=known.get("Name", ""),
        image_name=known.get("ImageName", ""),
        image_id=known.get("ImageFullID", ""),
    )
    return LogConfig(
        driver=settings.driver,
        target=settings.target,
        origin=origin if settings.target else None,
        max_bytes=max_bytes,
        files_max=files_max,
        details=details,
        options=driver.options if driver else {},
    )


def tag_fields(
    container_id: ContainerID, name: str, image_id: ImageID, image_name: str
) -> Mapping[str, str]:
    """Return what the log option `tag` can name. Source: moby daemon/logger/loginfo.go."""
    return {
        "ID": container_id[:12],
        "FullID": container_id,
        "Name": name,
        "ImageID": image_id.removeprefix("sha256:")[:12],
        "ImageFullID": image_id,
        "ImageName": image_name,
        "DaemonName": "docker",
    }


# --- mounts ---------------------------------------------------------------------------------


def anonymous_volume_name(container_id: ContainerID, target: str) -> str:
    """Return a volume's name of 64 hex digits, which is always the same for a container's mount."""
    return hashlib.sha256(f"volume {container_id} {target}".encode()).hexdigest()


def planned_mounts(
    assignment: Assignment, image: ImageConfig, templates: Templates
) -> tuple[PlannedMount, ...]:
    """Return the spec's mounts, and an anonymous volume for each other VOLUME of the image.

    Raises:
        InvalidError: a path is relative, a template is not valid, or a target occurs twice.
    """
    mounts = [_expanded(one, templates) for one in assignment.spec.task.container.mounts]
    return planned_of(mounts, image, container_id_of(assignment.task.id))


def planned_of(
    mounts: Iterable[Mount], image: ImageConfig, container_id: ContainerID
) -> tuple[PlannedMount, ...]:
    """Return a container's mounts, and an anonymous volume for each other VOLUME of its image.

    Raises:
        InvalidError: a path is relative, or a target occurs twice.
    """
    planned: dict[str, PlannedMount] = {}
    for mount in mounts:
        one = _planned(mount, container_id)
        target = clean_target(one.mount.target)
        if target in planned:
            raise InvalidError(f"duplicate mount point: {target}")
        planned[target] = one
    for path in image.volumes:
        # An image's VOLUME may be written as /data/. An anonymous volume there would hide the
        # service's own at /data, and what the container writes would be deleted with it.
        target = clean_target(path)
        if target not in planned:
            planned[target] = _planned(Mount(type="volume", target=path), container_id)
    return tuple(planned.values())


def named_volumes(assignment: Assignment, templates: Templates) -> frozenset[str]:
    """Return the names of the volumes in the spec's mounts."""
    names = set()
    for mount in assignment.spec.task.container.mounts:
        if mount.type == "volume" and mount.source:
            # With an invalid template there will be no container, so no volume is needed.
            with contextlib.suppress(template.TemplateError):
                names.add(templates.expand(mount.source))
    return frozenset(names)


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


def _planned(mount: Mount, container_id: ContainerID) -> PlannedMount:
    _check_target(mount)
    match mount.type:
        case "volume":
            request = VolumeRequest(
                name=mount.source or anonymous_volume_name(container_id, mount.target),
                is_anonymous=not mount.source,
                driver=mount.volume_driver.name,
                options=mount.volume_driver.options,
                labels=mount.volume_labels,
                subpath=mount.volume_subpath,
                is_copied_up=not mount.volume_no_copy,
            )
            return PlannedMount(mount=mount, volume=request)
        case "bind" if not mount.source.startswith("/"):
            message = f"invalid mount source, must be an absolute path: {mount.source!r}"
            raise InvalidError(message)
        case "bind" | "tmpfs":
            return PlannedMount(mount=mount)


def _check_target(mount: Mount) -> None:
    """Refuse a target that would hide the container's root or the kernel's files in /proc.

    Source: runc libcontainer/rootfs_linux.go (checkProcMount); an image's VOLUME is no exception.
    """
    if not mount.target.startswith("/"):
        shown = quoted(mount.target)
        raise InvalidError(f"invalid mount target, must be an absolute path: {shown}")
    if "\0" in mount.target:
        # The runtime reads the path only up to there, which may be another target than the whole.
        raise InvalidError(f"invalid mount target {quoted(mount.target)}: it contains a NUL")
    path = clean_target(mount.target)
    if path == "/":
        message = f"invalid mount target {quoted(mount.target)}: it cannot be the root directory"
        raise InvalidError(message)
    if path != "/proc" and not path.startswith("/proc/"):
        return
    is_kernels = path == posixpath.normpath(mount.source) or path in _PROC_TARGETS
    if mount.type != "bind" or not is_kernels:
        raise InvalidError(
            f"invalid mount target {quoted(mount.target)}: it would hide kernel files in /proc; "
            "choose another target"
        )


def container_mount(planned: PlannedMount, volume: VolumePath | None) -> ContainerMount:
    """Return the mount for the runtime, with the path of its volume if it has one."""
    mount = planned.mount
    if planned.volume is not None:
        assert volume is not None
        is_copied = planned.volume.is_copied_up and not planned.volume.subpath
        return ContainerMount(
            type="bind",
            target=mount.target,
            source=volume.path,
            subpath=planned.volume.subpath,
            read_only=mount.read_only,
            fill_record=volume.record if is_copied else "",
        )
    return ContainerMount(
        type="tmpfs" if mount.type == "tmpfs" else "bind",
        target=mount.target,
        source=mount.source,
        read_only=mount.read_only,
        options=mount,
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
    privileges, dns = container.privileges, container.dns_config
    places = places_of(assignment.task)
    env = env_of(container, image.config, templates)
    env = merged_env(env, resource_variables(assignment.task.generic))
    labels = labels_of(assignment, image.config, node, prepared)
    hostname = templates.expand(container.hostname)
    check_hostname(hostname)
    container_id, name = container_id_of(assignment.task.id), full_name(assignment)
    fields = tag_fields(container_id, name, prepared.image_id, container.image)
    access = host_access_of(container.labels)
    gpus, has_gpu_devices = gpu_settings(assignment.task.generic) if access.gpus else ((), False)
    return ContainerConfig(
        id=container_id,
        name=name,
        layers=image.layer_dirs,
        argv=argv_of(container, image.config),
        env=env,
        working_dir=container.dir or image.config.working_dir,
        user=container.user or image.config.user,
        groups=container.groups,
        hostname=hostname,
        # The container's own name leads to the address at which others reach it.
        address=places[0].addresses[0] if places else prepared.address,
        hosts=hosts_of(container.hosts, node_address),
        nameservers=(RESOLVER_ADDRESS,) if places else dns.nameservers,
        search_domains=dns.search,
        dns_options=dns.options,
        netns_path=netns_path,
        mounts=mounts,
        limits=limits_of(task.resources),
        log=log_of(task.log_driver or node.log_driver, env, labels, fields),
        tty=container.tty,
        open_stdin=container.open_stdin,
        read_only=container.read_only,
        init=bool(container.init),
        capability_add=container.capability_add,
        capability_drop=container.capability_drop,
        no_new_privileges=privileges.no_new_privileges,
        seccomp=_seccomp_mode(privileges.seccomp_mode),
        seccomp_profile=privileges.seccomp_profile,
        apparmor="unconfined" if privileges.apparmor_mode == "disabled" else "default",
        sysctls=container.sysctls,
        ulimits=tuple((u.name, u.soft, u.hard) for u in container.ulimits),
        oom_score_adj=container.oom_score_adj,
        labels=labels,
        is_privileged=access.is_privileged,
        shared_with_host=access.shared,
        devices=(
            *(DeviceMapping(*one) for one in access.devices),
            *resource_devices(assignment.task.generic),
        ),
        gpus=gpus,
        has_gpu_devices=has_gpu_devices,
        user_namespace=user_namespace,
    )


def hosts_of(lines: Sequence[str], node_address: str) -> tuple[str, ...]:
    """Return lines `ADDRESS NAME…` for /etc/hosts, with the node's address for `host-gateway`."""
    split = [line.partition(" ") for line in lines]
    return tuple(
        f"{node_address if address == HOST_GATEWAY else address} {names}"
        for address, _, names in split
    )


def places_of(task: Task) -> tuple[NetworkPlace, ...]:
    """Return the cluster's networks that a task's container joins, in order, with its addresses."""
    return tuple(
        NetworkPlace(network_id=one.network_id, addresses=one.addresses)
        for one in task.networks
        if one.network_id not in NODE_NETWORKS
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


def _seccomp_mode(mode: str) -> Literal["default", "unconfined", "custom"]:
    match mode:
        case "" | "default":
            return "default"
        case "unconfined":
            return "unconfined"
        case "custom":
            return "custom"
        case _:
            raise InvalidError(f"unknown seccomp mode {mode!r}: use default, unconfined or custom")
