"""Computes the runtime's configuration of any container from its options. Pure.

A task (`worker.task.container`) and a standalone container (`worker.standalone.planning`) are each
translated to a `ContainerPlan`. From there on they share the code, so an option is implemented
once, in `runtime_config`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Literal

import msgspec

from gotext.logtag import tag_fields
from proto.containers.signals import parse_signal
from proto.errors import InvalidError
from proto.ids import ContainerID, ImageID
from proto.objects import Driver, HostSettings, StandaloneSpec
from proto.text import quoted
from proto.validation import texts
from resolver.rules import ADDRESS as RESOLVER_ADDRESS
from worker.options.gpus import gpu_variables
from worker.options.limits import cgroup_limits
from worker.options.logs import log_of
from worker.runtime.api import (
    UMASK_DEFAULT,
    ContainerConfig,
    ContainerMount,
    DeviceMapping,
    DeviceRule,
    UserNamespace,
)

GRACE_SECONDS_DEFAULT = 10.0
STOP_SIGNAL_DEFAULT = "SIGTERM"
HOST_GATEWAY = texts.HOST_GATEWAY
# Labels with this prefix are internal and not shown to users.
INTERNAL_LABEL_PREFIX = "swarm.worker."
_DEVICE_RULE = re.compile(r"([acb]) ([0-9]{1,7}|\*):([0-9]{1,7}|\*) ([rwm]{1,3})")


class Security(msgspec.Struct, frozen=True, kw_only=True):
    """How a container is confined, from `--security-opt` or from a service's privileges."""

    seccomp_mode: str = ""
    seccomp_profile: bytes = b""
    apparmor: str = "default"
    no_new_privileges: bool = False


class ContainerPlan(msgspec.Struct, frozen=True, kw_only=True):
    """A container of either kind, with everything that its configuration depends on.

    Attributes:
        id: the container's ID.
        name: its name.
        image_id: its image.
        layers: the directories of the image's layers.
        spec: its options as Docker's `Config` and `HostConfig`, merged with those of the image.
            The next three attributes replace the options that each kind writes in its own syntax.
        security: replaces `security_opt`.
        hosts: lines for /etc/hosts; replaces `extra_hosts`.
        mounts: its mounts with their sources; replaces `binds`, `mounts`, `tmpfs` and `volumes`.
        address: the address that its own host name resolves to.
        uses_resolver: whether it is on a network with service discovery.
        netns_path: see `ContainerConfig`.
        user_namespace: see `ContainerConfig`.
        is_swap_explicit: tasks only; see `cgroup_limits`.
        has_gpu_devices: tasks only; see `ContainerConfig`.
        is_lasting: standalone containers only, as a task never starts twice.
        joined: standalone containers only; see `ContainerConfig`.
        extra_env: standalone containers only; variables that `spec` overrides, such as those of
            links. Log options cannot select them.
        extra_labels: standalone containers only; labels that override those of `spec`. Log options
            cannot select them.
    """

    id: ContainerID
    name: str
    image_id: ImageID
    layers: tuple[str, ...]
    spec: StandaloneSpec
    security: Security
    hosts: tuple[str, ...]
    mounts: tuple[ContainerMount, ...]
    address: str
    uses_resolver: bool
    netns_path: str
    user_namespace: UserNamespace | None

    is_swap_explicit: bool = False
    has_gpu_devices: bool = False
    is_lasting: bool = False
    joined: Mapping[str, ContainerID] = {}
    extra_env: tuple[str, ...] = ()
    extra_labels: Mapping[str, str] = {}


def runtime_config(plan: ContainerPlan) -> ContainerConfig:
    """Compute the whole configuration of a container.

    Raises:
        InvalidError: an option is not valid, or this node does not support it.
    """
    spec, host, security = plan.spec, plan.spec.host, plan.security
    shared = (("ipc", host.ipc_mode), ("pid", host.pid_mode), ("uts", host.uts_mode))
    # Only the node's root can write it, and never for the node itself.
    domain = spec.domainname if host.uts_mode != "host" and plan.user_namespace is None else ""
    return ContainerConfig(
        id=plan.id,
        name=plan.name,
        layers=plan.layers,
        argv=(*spec.entrypoint, *spec.command),
        env=(*plan.extra_env, *spec.env),
        working_dir=spec.working_dir,
        user=spec.user,
        groups=host.group_add,
        hostname=spec.hostname,
        address=plan.address,
        hosts=plan.hosts,
        nameservers=nameservers_for(host, uses_resolver=plan.uses_resolver),
        search_domains=host.search_domains,
        dns_options=host.dns_options,
        netns_path=plan.netns_path,
        mounts=plan.mounts,
        limits=cgroup_limits(host, is_swap_explicit=plan.is_swap_explicit),
        log=log_of(
            Driver(name=host.log_driver, options=host.log_options),
            spec.env,
            spec.labels,
            tag_fields(plan.id, plan.name, plan.image_id, spec.image),
        ),
        tty=spec.tty,
        open_stdin=spec.open_stdin,
        is_input_once=spec.stdin_once,
        read_only=host.readonly_rootfs,
        init=bool(host.init),
        capability_add=host.capability_add,
        capability_drop=host.capability_drop,
        no_new_privileges=security.no_new_privileges,
        seccomp=_seccomp_mode(security.seccomp_mode),
        seccomp_profile=security.seccomp_profile,
        apparmor=security.apparmor,
        sysctls={**({"kernel.domainname": domain} if domain else {}), **host.sysctls},
        ulimits=tuple((one.name, one.soft, one.hard) for one in host.ulimits),
        oom_score_adj=host.oom_score_adj,
        labels={**spec.labels, **plan.extra_labels},
        is_lasting=plan.is_lasting,
        is_privileged=host.privileged,
        shared_with_host=tuple(name for name, mode in shared if mode == "host"),
        cgroup_namespace=host.cgroupns_mode,
        joined=plan.joined,
        is_joinable=host.ipc_mode == "shareable",
        masked_paths=host.masked_paths,
        readonly_paths=host.readonly_paths,
        shm_bytes=host.shm_size,
        has_shm=host.ipc_mode != "none",
        devices=tuple(DeviceMapping(one.source, one.target, one.access) for one in host.devices),
        device_rules=tuple(map(parse_device_rule, host.device_cgroup_rules)),
        gpus=gpu_variables(host.device_requests),
        has_gpu_devices=plan.has_gpu_devices,
        cgroup_parent=parse_cgroup_parent(host.cgroup_parent),
        umask=UMASK_DEFAULT if host.umask is None else host.umask,
        annotations=host.annotations,
        user_namespace=plan.user_namespace,
    )


def nameservers_for(host: HostSettings, *, uses_resolver: bool) -> tuple[str, ...]:
    """Return the name servers in a container's /etc/resolv.conf."""
    return (RESOLVER_ADDRESS,) if uses_resolver else host.nameservers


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


def stop_signal_of(text: str) -> str:
    """Return the signal that asks a container to end; its image may name none, or nonsense."""
    try:
        parse_signal(text)
    except ValueError:
        return STOP_SIGNAL_DEFAULT
    return text


def hosts_of(lines: Sequence[str], node_address: str) -> tuple[str, ...]:
    """Return lines `ADDRESS NAME…` for /etc/hosts, with the node's address for `host-gateway`."""
    split = [line.partition(" ") for line in lines]
    return tuple(
        f"{node_address if address == HOST_GATEWAY else texts.without_brackets(address)} {names}"
        for address, _, names in split
    )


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


def parse_cgroup_parent(text: str) -> str:
    """Read a value of `--cgroup-parent`, which begins at the root of the hierarchies."""
    parts = [part for part in text.split("/") if part]
    if {".", ".."} & set(parts):
        raise InvalidError(f"invalid cgroup parent {quoted(text)}: use /NAME or /NAME/NAME")
    return "".join(f"/{part}" for part in parts)


def parse_device_rule(text: str) -> DeviceRule:
    """Read a value of `--device-cgroup-rule`, such as `c 42:* rmw`."""
    match = _DEVICE_RULE.fullmatch(text)
    if match is None:
        raise InvalidError(f"invalid device cgroup rule format: '{text}'")
    major, minor = (None if number == "*" else int(number) for number in match.group(2, 3))
    return DeviceRule(match[1], major, minor, match[4])
