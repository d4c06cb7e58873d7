"""The table of the fields of a standalone container. Pure.

Rules that depend on the node, or on several fields, are in `worker.standalone.planning`.
"""

from __future__ import annotations

from collections.abc import Mapping

from proto.containers import capabilities
from proto.containers.selinux import asks_for_label
from proto.errors import InvalidError
from proto.objects import DeviceRate, DeviceRequest, DeviceWeight
from proto.text import quoted
from proto.validation import texts
from proto.validation.fields import Field
from proto.validation.mounts import (
    MOUNTS_MAX,
    check_mount,
    check_tmpfs_options,
    check_volume_driver,
)


def _check_bind(text: str) -> None:
    for path in text.split(":"):
        texts.check_path(path)


def _check_tmpfs(entry: tuple[str, str]) -> None:
    target, options = entry
    texts.check_path(target)
    # `size` has Docker's units here, and is parsed with the mounts.
    others = (option for option in options.split(",") if not option.startswith("size="))
    percentages = (option for option in options.split(",") if option.endswith("%"))
    check_tmpfs_options(",".join((*others, *percentages)))


def _check_device(device: DeviceRequest) -> None:
    texts.check_path(device.source)
    texts.check_path(device.target)
    if set(device.access) - set("rwm"):
        raise InvalidError(f"the permissions {quoted(device.access)} must be letters of rwm")


def _check_disk(disk: DeviceRate | DeviceWeight) -> None:
    texts.check_path(disk.path)


def _check_cgroup_parent(text: str) -> None:
    texts.check_line(text)
    texts.check_path(text)


def _check_capability(name: str) -> None:
    capabilities.normalized((name,))


def _check_security_option(text: str) -> None:
    asks_for_label((text,))
    if text.startswith("apparmor"):
        texts.check_line(text)


def _check_annotation(entry: tuple[str, str]) -> None:
    if not entry[0]:
        raise InvalidError("an annotation has no name")


def _check_endpoint(entry: tuple[str, object]) -> None:
    """Check the names of a container on a network; the rest is read with its networks."""
    settings = entry[1] if isinstance(entry[1], Mapping) else {}
    for member, names in settings.items():
        if member.lower() == "aliases" and isinstance(names, list):
            for name in names:
                texts.check_alias(str(name))


CONTAINER_FIELDS = (
    Field("Hostname", "hostname"),
    Field("Domainname", "domainname", texts.check_alias),
    Field("User", "user", texts.check_line),
    Field("ExposedPorts", "exposed_ports"),
    Field("Env", "env", texts.check_argument),
    Field("Cmd", "command", texts.check_argument),
    Field("Entrypoint", "entrypoint", texts.check_argument),
    Field("Healthcheck.Test", "healthcheck.test", texts.check_argument),
    Field("Image", "image"),
    Field("Volumes", "volumes", texts.check_path, MOUNTS_MAX),
    Field("WorkingDir", "working_dir", texts.check_path),
    Field("Labels", "labels"),
    Field("StopSignal", "stop_signal"),
    Field("MacAddress", "mac_address"),
    Field("NetworkingConfig.EndpointsConfig", "endpoints", _check_endpoint),
    Field("HostConfig.Binds", "host.binds", _check_bind, MOUNTS_MAX),
    Field("HostConfig.Mounts", "host.mounts", check_mount, MOUNTS_MAX),
    Field("HostConfig.Tmpfs", "host.tmpfs", _check_tmpfs, MOUNTS_MAX),
    Field("HostConfig.VolumeDriver", "host.volume_driver", check_volume_driver),
    Field("HostConfig.VolumesFrom", "host.volumes_from"),
    Field("HostConfig.LogConfig.Type", "host.log_driver"),
    Field("HostConfig.LogConfig.Config", "host.log_options"),
    Field("HostConfig.NetworkMode", "host.network_mode"),
    Field("HostConfig.PortBindings", "host.port_bindings"),
    Field("HostConfig.CapAdd", "host.capability_add", _check_capability),
    Field("HostConfig.CapDrop", "host.capability_drop", _check_capability),
    Field("HostConfig.Links", "host.links", texts.check_line),
    Field("HostConfig.Dns", "host.nameservers", texts.check_nameserver),
    Field("HostConfig.DnsOptions", "host.dns_options", texts.check_line),
    Field("HostConfig.DnsSearch", "host.search_domains", texts.check_dns_words),
    Field("HostConfig.ExtraHosts", "host.extra_hosts", texts.check_extra_host),
    Field("HostConfig.GroupAdd", "host.group_add", texts.check_line, texts.GROUPS_MAX),
    Field("HostConfig.IpcMode", "host.ipc_mode"),
    Field("HostConfig.PidMode", "host.pid_mode"),
    Field("HostConfig.UTSMode", "host.uts_mode"),
    Field("HostConfig.UsernsMode", "host.userns_mode"),
    Field("HostConfig.CgroupnsMode", "host.cgroupns_mode"),
    Field("HostConfig.Isolation", "host.isolation"),
    Field("HostConfig.CgroupParent", "host.cgroup_parent", _check_cgroup_parent),
    Field("HostConfig.SecurityOpt", "host.security_opt", _check_security_option),
    Field("HostConfig.MaskedPaths", "host.masked_paths", texts.check_path, MOUNTS_MAX),
    Field("HostConfig.ReadonlyPaths", "host.readonly_paths", texts.check_path, MOUNTS_MAX),
    Field("HostConfig.Sysctls", "host.sysctls", texts.check_sysctl),
    Field("HostConfig.Ulimits", "host.ulimits"),
    Field("HostConfig.Devices", "host.devices", _check_device),
    Field("HostConfig.DeviceCgroupRules", "host.device_cgroup_rules"),
    Field("HostConfig.DeviceRequests", "host.device_requests"),
    Field("HostConfig.CpusetCpus", "host.cpus"),
    Field("HostConfig.CpusetMems", "host.memory_nodes"),
    Field("HostConfig.BlkioWeightDevice", "host.blkio_weight_device", _check_disk),
    Field("HostConfig.BlkioDeviceReadBps", "host.blkio_device_read_bps", _check_disk),
    Field("HostConfig.BlkioDeviceWriteBps", "host.blkio_device_write_bps", _check_disk),
    Field("HostConfig.BlkioDeviceReadIOps", "host.read_iops", _check_disk),
    Field("HostConfig.BlkioDeviceWriteIOps", "host.write_iops", _check_disk),
    Field("HostConfig.Runtime", "host.runtime"),
    Field("HostConfig.Annotations", "host.annotations", _check_annotation),
    Field("HostConfig.ConsoleSize", "host.console_size"),
)
