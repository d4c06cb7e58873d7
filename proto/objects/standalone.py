"""What users ask for when they create a container on a node, without a service.

The structs declare the Engine's objects `Config` and `HostConfig` by the rules of `notes.py`. A
node stores them for its own containers, in JSON with the fields' names. So fields may be added
anywhere, with a default.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Literal

import msgspec

from proto.objects.notes import Always, At, Int64, NumberRange
from proto.objects.spec import HealthConfig, Mount, PortConfig, Ulimit

ALL_ADDRESSES, ALL_ADDRESSES6 = "0.0.0.0", "::"  # noqa: S104 -- where a port is published

RestartName = Literal["no", "always", "unless-stopped", "on-failure"]


class PortBinding(msgspec.Struct, frozen=True):
    """A published port of a container.

    Attributes:
        port: the container's port with its protocol, `80/tcp`.
        host_ip: the node's address at which it answers; "" means all.
        host_port: the node's port; a range of which the first free one is taken; or "" for any.
    """

    port: str
    host_ip: str = ""
    host_port: str = ""


class NodePort(PortConfig, frozen=True):
    """A published port that has its number; `address` is the node's only one for it, "" for all."""

    address: str = ""


def are_addresses_apart(own: set[str], others: set[str]) -> bool:
    """Tell whether two ports with one number can answer at these addresses of a node."""
    return not any(_is_within(a, b) or _is_within(b, a) for a in own for b in others)


def _is_within(address: str, other: str) -> bool:
    return other in {"", address, ALL_ADDRESSES6 if ":" in address else ALL_ADDRESSES}


class DeviceRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A device of the node that a container may use, with letters of `rwm` for how."""

    source: Annotated[str, At("PathOnHost")] = ""
    target: Annotated[str, At("PathInContainer")] = ""
    access: Annotated[str, At("CgroupPermissions")] = "rwm"


class DriverRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Devices that a driver of the node has to provide, such as GPUs (`DeviceRequest`).

    Attributes:
        driver: its name; "" for any that has the capabilities.
        count: how many devices; -1 means all.
        device_ids: the devices, in place of a number.
        capabilities: lists of capabilities, one of which the driver has to have completely.
        options: the driver's.
    """

    driver: Always[str] = ""
    count: Always[Int64] = 0
    device_ids: Annotated[Always[tuple[str, ...]], At("DeviceIDs")] = ()
    capabilities: Always[tuple[tuple[str, ...], ...]] = ()
    options: Always[Mapping[str, str]] = {}


class DeviceRate(msgspec.Struct, frozen=True, kw_only=True):
    """A limit for a disk of the node, in bytes or operations a second."""

    path: str = ""
    rate: int = 0


class DeviceWeight(msgspec.Struct, frozen=True, kw_only=True):
    """The weight of a container for a disk of the node, if others want it as well."""

    path: str = ""
    weight: int = 0


class HostSettings(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a container gets of its node (`HostConfig` in the Engine API).

    Sizes are bytes, `cpu_period` and `cpu_quota` microseconds, `nano_cpus` billionths of a core.
    """

    binds: Always[tuple[str, ...]] = ()
    mounts: tuple[Mount, ...] = ()
    tmpfs: Mapping[str, str] = {}
    # The driver of volumes that are created for the container, unless their mounts name one.
    volume_driver: Always[str] = ""
    volumes_from: Always[tuple[str, ...]] = ()
    log_driver: Annotated[Always[str], At("LogConfig.Type")] = ""
    log_options: Annotated[Always[Mapping[str, str]], At("LogConfig.Config")] = {}
    network_mode: Always[str] = ""
    port_bindings: Always[tuple[PortBinding, ...]] = ()
    publish_all_ports: Always[bool] = False
    restart: Annotated[Always[RestartName], At("RestartPolicy.Name")] = "no"
    restarts_max: Annotated[Always[int], At("RestartPolicy.MaximumRetryCount")] = 0
    auto_remove: Always[bool] = False
    capability_add: Annotated[Always[tuple[str, ...]], At("CapAdd")] = ()
    capability_drop: Annotated[Always[tuple[str, ...]], At("CapDrop")] = ()
    links: Always[tuple[str, ...]] = ()
    nameservers: Annotated[Always[tuple[str, ...]], At("Dns")] = ()
    dns_options: Annotated[Always[tuple[str, ...]], At("DnsOptions")] = ()
    search_domains: Annotated[Always[tuple[str, ...]], At("DnsSearch")] = ()
    extra_hosts: Always[tuple[str, ...]] = ()
    group_add: Always[tuple[str, ...]] = ()
    ipc_mode: Always[str] = ""
    pid_mode: Always[str] = ""
    uts_mode: Annotated[Always[str], At("UTSMode")] = ""
    userns_mode: Always[str] = ""
    cgroupns_mode: Always[str] = ""
    isolation: Always[str] = ""
    cgroup_parent: Always[str] = ""
    oom_score_adj: Always[Int64] = 0
    privileged: Always[bool] = False
    readonly_rootfs: Always[bool] = False
    security_opt: Always[tuple[str, ...]] = ()
    # None means the default paths, and () none at all (`--security-opt systempaths=unconfined`).
    masked_paths: tuple[str, ...] | None = None
    readonly_paths: tuple[str, ...] | None = None
    sysctls: Mapping[str, str] = {}
    ulimits: Always[tuple[Ulimit, ...]] = ()
    devices: Always[tuple[DeviceRequest, ...]] = ()
    device_cgroup_rules: Always[tuple[str, ...]] = ()
    device_requests: Always[tuple[DriverRequest, ...]] = ()
    init: bool | None = None
    shm_size: Always[int] = 0
    memory: Always[int] = 0
    memory_reservation: Always[int] = 0
    # -1 means no limit of swap, and 0 twice the memory.
    memory_swap: Always[Int64] = 0
    memory_swappiness: Int64 | None = None
    oom_kill_disable: bool | None = None
    nano_cpus: Annotated[Always[int], At("NanoCpus")] = 0
    cpu_shares: Always[int] = 0
    cpu_period: Always[int] = 0
    cpu_quota: Always[Int64] = 0
    cpus: Annotated[Always[str], At("CpusetCpus")] = ""
    memory_nodes: Annotated[Always[str], At("CpusetMems")] = ""
    blkio_weight: Always[int] = 0
    blkio_weight_device: Always[tuple[DeviceWeight, ...]] = ()
    blkio_device_read_bps: Always[tuple[DeviceRate, ...]] = ()
    blkio_device_write_bps: Always[tuple[DeviceRate, ...]] = ()
    read_iops: Annotated[Always[tuple[DeviceRate, ...]], At("BlkioDeviceReadIOps")] = ()
    write_iops: Annotated[Always[tuple[DeviceRate, ...]], At("BlkioDeviceWriteIOps")] = ()
    # A negative number means no limit.
    pids_limit: Int64 | None = None
    runtime: Always[str] = ""
    umask: Annotated[int, NumberRange(0, 0o777)] | None = None
    annotations: Mapping[str, str] = {}
    # The rows and columns with which its terminal begins.
    console_size: tuple[Annotated[int, NumberRange(0, 65_535)], ...] = ()


class StandaloneSpec(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A container that a user creates on a node (`Config` in the Engine API, and `HostConfig`).

    As in a service, `entrypoint` replaces the image's ENTRYPOINT, and `command` its CMD.
    """

    hostname: Always[str] = ""
    domainname: Always[str] = ""
    user: Always[str] = ""
    attach_stdin: Always[bool] = False
    attach_stdout: Always[bool] = False
    attach_stderr: Always[bool] = False
    exposed_ports: tuple[str, ...] = ()
    tty: Annotated[Always[bool], At("Tty")] = False
    open_stdin: Always[bool] = False
    stdin_once: Always[bool] = False
    env: Always[tuple[str, ...]] = ()
    command: Annotated[Always[tuple[str, ...]], At("Cmd")] = ()
    healthcheck: HealthConfig | None = None
    image: Always[str] = ""
    volumes: Always[tuple[str, ...]] = ()
    working_dir: Always[str] = ""
    entrypoint: Always[tuple[str, ...]] = ()
    labels: Always[Mapping[str, str]] = {}
    stop_signal: str = ""
    # Whether it is on no network, whatever else its settings say.
    network_disabled: bool = False
    # That on the container's first network, as older clients write it.
    mac_address: str = ""
    # Seconds until the container is killed; -1 means never.
    stop_timeout: Int64 | None = None
    host: Annotated[HostSettings, At("HostConfig")] = HostSettings()
    # Whatever the request says about each network, by the network's name.
    endpoints: Annotated[Mapping[str, object], At("NetworkingConfig.EndpointsConfig")] = {}
