"""What Restricted Control allows for a node's own containers, volumes and networks. Pure.

These rules look at one request. `engine.gate.local` checks the objects that it refers to.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from manager.access.allowlist import ANY, LABELLED, NESTED, AllowList, Found, Only, Rule, allowed
from manager.access.servicelist import (
    ADDED_CAPABILITIES,
    PLAIN_VOLUME,
    PROCESS_LIMIT,
    SAFE_LOG_DRIVERS,
    SHARED_RULES,
    sysctl_violations,
)
from proto.networking.linknames import OPTION_INTERFACE
from proto.networking.mtu import OPTION_MTU
from proto.objects import HostSettings, Mount, NetworkSpec, PortBinding, StandaloneSpec
from proto.text import printable

_CPU_SHARES_DEFAULT, _DISK_WEIGHT_DEFAULT = 1024, 500
# Without a driver they go to the node's default one, which may take an address or a file.
_LOG_OPTIONS = frozenset(
    {
        *("compress", "env", "env-regex", "format", "labels", "labels-regex"),
        *("max-buffer-size", "max-file", "max-size", "mode", "tag"),
    }
)
_TMPFS_OPTIONS = frozenset(
    {"exec", "gid", "noatime", "nodev", "noexec", "nosuid", "nr_inodes", "ro", "rw", "size", "uid"}
)
_SECURITY_OPTIONS = frozenset(
    {
        "no-new-privileges",
        *(f"no-new-privileges{sign}{value}" for sign in "=:" for value in ("true", "false")),
        *("seccomp=builtin", "apparmor=docker-default"),
    }
)
_BRIDGE_OPTIONS = frozenset(
    {
        OPTION_MTU,
        "com.docker.network.bridge.enable_icc",
        "com.docker.network.container_iface_prefix",
    }
)


def _names(noun: str, safe: frozenset[str]) -> Found:
    def find(given: Mapping[str, str]) -> Iterator[str]:
        return (f"the {noun} {printable(name, 100)}" for name in given if name not in safe)

    return Found(find)


def _not_host(namespace: str) -> Only:
    return Only(f"the host's {namespace} namespace", lambda mode: mode != "host")


_DEVICES = Only("devices")
# The node drops frames from other containers with that address; see `overlay.bridges.zones`.
_MAC = Only("choosing a MAC address", lambda address: not address)
_VOLUME_DRIVER = Only("a volume driver", lambda name: name in {"", "local"})

CONTAINERS = AllowList(
    {
        **SHARED_RULES,
        Mount: {
            **SHARED_RULES[Mount],
            "volume_driver": PLAIN_VOLUME,
            "tmpfs_options": Only(
                "tmpfs options that affect the host",
                lambda options: all(words and words[0] in _TMPFS_OPTIONS for words in options),
            ),
        },
        StandaloneSpec: {
            **allowed(
                "hostname domainname user attach_stdin attach_stdout attach_stderr exposed_ports "
                "tty open_stdin stdin_once env command image volumes working_dir entrypoint "
                "stop_signal network_disabled stop_timeout"
            ),
            "labels": LABELLED,
            "mac_address": _MAC,
            "healthcheck": NESTED,
            "host": NESTED,
            "endpoints": ANY,  # They are JSON until the node reads them; see `ENDPOINT_FIELDS`.
        },
        HostSettings: {
            **allowed(
                "publish_all_ports restart restarts_max auto_remove capability_drop nameservers "
                "dns_options search_domains extra_hosts group_add readonly_rootfs init shm_size "
                "memory memory_reservation memory_swap memory_swappiness nano_cpus cpu_period "
                "cpu_quota cpus memory_nodes umask console_size links"
            ),
            # Other spellings of mounts. They are checked as the `Mount`s that they stand for.
            **allowed("binds tmpfs volumes_from"),
            **dict.fromkeys(("mounts", "port_bindings", "ulimits"), NESTED),
            **dict.fromkeys(("devices", "device_cgroup_rules", "device_requests"), _DEVICES),
            **dict.fromkeys(
                (
                    *("blkio_weight_device", "blkio_device_read_bps", "blkio_device_write_bps"),
                    *("read_iops", "write_iops"),
                ),
                Only("limits for the host's disks"),
            ),
            **dict.fromkeys(("masked_paths", "readonly_paths"), Only("other masked paths")),
            "volume_driver": _VOLUME_DRIVER,
            "log_driver": Only(
                "a log driver that sends logs elsewhere", lambda name: name in SAFE_LOG_DRIVERS
            ),
            "log_options": _names("log option", _LOG_OPTIONS),
            "network_mode": _not_host("network"),
            "ipc_mode": _not_host("IPC"),
            "pid_mode": _not_host("PID"),
            "uts_mode": _not_host("UTS"),
            "userns_mode": _not_host("user"),
            "cgroupns_mode": _not_host("cgroup"),
            "capability_add": ADDED_CAPABILITIES,
            "privileged": Only("privileged mode"),
            "isolation": Only("another isolation", lambda isolation: isolation == "default"),
            "cgroup_parent": Only("a cgroup parent"),
            "oom_score_adj": Only("a negative OOM score adjustment", lambda score: score >= 0),
            "oom_kill_disable": Only("disabling the OOM killer", lambda is_off: not is_off),
            "security_opt": Only("security options", _SECURITY_OPTIONS.issuperset),
            "sysctls": Found(sysctl_violations),
            "cpu_shares": Only(
                f"more than {_CPU_SHARES_DEFAULT} CPU shares", lambda n: n <= _CPU_SHARES_DEFAULT
            ),
            "blkio_weight": Only(
                f"a disk weight above {_DISK_WEIGHT_DEFAULT}", lambda n: n <= _DISK_WEIGHT_DEFAULT
            ),
            "pids_limit": PROCESS_LIMIT,
            # Both names stand for the node's only runtime.
            "runtime": Only("another runtime", lambda name: name in {"runc", "crun"}),
            "annotations": Only("annotations, which configure the runtime"),
        },
        PortBinding: allowed("port host_ip host_port"),
    }
)
"""The allow list for `StandaloneSpec`, for the `HostSettings` of an update, and for `Mount`."""

OWN_NETWORKS = AllowList(
    {
        NetworkSpec: {
            **allowed("name has_ipv4 has_ipv6 is_internal is_attachable scope"),
            "labels": LABELLED,
            "driver": Only("a network on an interface of the host", lambda name: name == "bridge"),
            "options": _names("network option", _BRIDGE_OPTIONS),
            # The node would send its own traffic for these addresses to the network.
            "subnets": Only("choosing the subnet of a network on the node"),
            "is_ingress": Only("the ingress network"),
            **dict.fromkeys(("is_config_only", "config_from"), Only("a configuration network")),
        }
    }
)
"""The allow list for the `NetworkSpec` of a network of one node."""

# The structs with the following fields belong to packages above this one.

ENDPOINT_FIELDS: Mapping[str, Rule] = {
    **allowed("aliases links gw_priority"),
    "mac_address": _MAC,
    "driver_opts": _names("endpoint option", frozenset({OPTION_INTERFACE})),
    "ipam_config": NESTED,
}
ENDPOINT_ADDRESS_FIELDS: Mapping[str, Rule] = allowed("address address6 link_local")

EXEC_FIELDS: Mapping[str, Rule] = {
    **allowed(
        "cmd env user working_dir attach_stdin attach_stdout attach_stderr tty detach_keys "
        "console_size"
    ),
    "privileged": Only("privileged mode"),
}

VOLUME_FIELDS: Mapping[str, Rule] = {
    "Name": ANY,
    "Labels": LABELLED,
    "Driver": _VOLUME_DRIVER,
    "DriverOpts": Only("volume options", lambda options: not options),
    "ClusterVolumeSpec": Only("a cluster volume"),
}
